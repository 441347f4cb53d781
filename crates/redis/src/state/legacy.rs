//! Migrates the kernel's state out of database 0, where old versions kept it.
//!
//! Old entries replay under the old rules. The first entry of `SYSTEM_VERSION` moves the keys before it runs, so all
//! replicas migrate at the same index, and no client write of this version is mistaken for kernel state.

use super::system::SYSTEM;
use super::value::{Hash, Item, Value};
use super::{Keyspace, StoreState, WriteContext};
use crate::entry::{SYSTEM_VERSION, StoreEntry};
use crate::error::RedisError;
use alloc::vec::Vec;

/// The prefix of the kernel's old keys. Each table is named after its old key, without this prefix.
const PREFIX: &[u8] = b"rayos:";
const JOIN_PREFIX: &[u8] = b"rayos:join:";
pub(crate) const DISTSTORE: &[u8] = b"rayos:diststore";
/// The keys of the hashes in which old kernels kept their state. Their order determines the versions that they get when
/// a flush is replayed.
const HASHES: [&[u8]; 5] = [
    b"rayos:schedule:wishes",
    b"rayos:schedule:plans",
    b"rayos:schedule:reports",
    DISTSTORE,
    b"rayos:mesh",
];

impl StoreState {
    /// Creates an empty state for gathered values, which counts as migrated. Old entries must not be applied to it.
    pub(crate) fn migrated() -> Self {
        Self {
            is_migrated: true,
            is_gathered: true,
            ..Self::default()
        }
    }

    pub(super) fn migrate_before(&mut self, entry: &StoreEntry<'_>) {
        if entry.version >= SYSTEM_VERSION {
            self.migrate();
        }
    }

    pub(super) fn migrate(&mut self) {
        if core::mem::replace(&mut self.is_migrated, true) {
            return;
        }
        let names = self.databases[0].items().iter().map(|(name, _)| name);
        let names = names.filter(|name| HASHES.contains(name) || name.starts_with(JOIN_PREFIX));
        for name in names.map(Vec::from).collect::<Vec<_>>() {
            let Some(item) = self.databases[0].remove(&name) else {
                continue;
            };
            let (table, expires) = match item.value {
                Value::Hash(hash) if !name.starts_with(JOIN_PREFIX) => {
                    let mut table = Hash::ordered_by_name();
                    for (field, value) in hash.into_entries() {
                        table.insert(&field, value);
                    }
                    (table, Item::NEVER)
                }
                Value::Bytes(_) if name.starts_with(JOIN_PREFIX) && item.expires != Item::NEVER => {
                    let mut token = Hash::ordered_by_name();
                    token.insert(b"unused", [].into());
                    (token, item.expires)
                }
                // The kernel did not write this value, so it stays in database 0 as client data.
                value => {
                    self.databases[0].put(&name, value, item.expires);
                    continue;
                }
            };
            let tables = &mut self.databases[SYSTEM];
            // Readers cache a table by its version, so the version must never decrease.
            tables.changes = tables.changes.max(item.version);
            tables.put(&name[PREFIX.len()..], Value::Hash(table), expires);
        }
    }

    pub(super) fn needs_migration(&self) -> bool {
        !self.is_migrated
            && HASHES
                .iter()
                .any(|name| self.databases[0].items().contains(name))
    }

    pub(super) fn legacy_table(&self, name: &str) -> Option<&Item> {
        self.databases[0].get(&[PREFIX, name.as_bytes()].concat(), self.clock)
    }

    /// Refuses a read of the kernel's old keys. Reads bypass the log, so they can arrive before the migration.
    pub(super) fn check_legacy_read<'a>(
        &self,
        mut args: impl Iterator<Item = &'a [u8]>,
    ) -> Result<(), RedisError> {
        match self.needs_migration() && args.any(|arg| HASHES.contains(&arg)) {
            true => Err(RedisError::Other("NOPERM No permissions to access a key")),
            false => Ok(()),
        }
    }
}

impl WriteContext<'_> {
    pub(crate) const fn is_legacy(&self) -> bool {
        !self.state.is_migrated
    }
}

/// Replays a flush from an old entry. Such flushes left the kernel's keys in place.
pub(super) fn clear(keys: &mut Keyspace) {
    let spared = HASHES.map(|key| Some((key, keys.remove(key)?)));
    keys.clear();
    for (key, item) in spared.into_iter().flatten() {
        keys.put(key, item.value, item.expires);
    }
}

/// Replays a restore from an old entry. Such restores left the catalog in place.
pub(super) fn replace(keys: &mut Keyspace, restored: Keyspace) {
    let catalog = keys.remove(DISTSTORE);
    keys.replace(restored);
    keys.remove(DISTSTORE);
    if let Some(item) = catalog {
        keys.put(DISTSTORE, item.value, item.expires);
    }
}
