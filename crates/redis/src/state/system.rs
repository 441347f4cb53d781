//! The system keyspace: the kernel's own tables, which no command can name.
//!
//! It is one more database, after those of the clients, so snapshots and expiry cover it. Entries cannot select it: it
//! changes only through a [`SystemRequest`], whose entry has a flag that sessions never set. Its tables are ordered
//! by field name.

use super::table::QuotaSize;
use super::value::{Hash, ValueVariant};
use super::{Keyspace, StoreState};
use crate::STORE_DATABASES;
use crate::entry::{EntryError, StoreEntry};
use crate::session::BatchFailure;
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

/// The index of the system keyspace in `StoreState::databases`.
pub(super) const SYSTEM: usize = STORE_DATABASES;

/// The maximum size of the changes that are remembered. A reader that falls further behind reads the table again.
const TRACKED_BYTES_MAX: usize = 4 << 20;

/// The updates of a table in their order, each with the fields that it has written.
pub type TableChanges = Vec<Vec<FieldChange>>;

#[derive(PartialEq, Debug)]
pub struct FieldChange {
    pub field: Box<[u8]>,
    pub old: Option<Box<[u8]>>,
    pub new: Option<Box<[u8]>>,
}

pub(super) struct TrackedTable {
    name: Box<str>,
    changes: TableChanges,
    bytes: usize,
}

impl TrackedTable {
    fn push(&mut self, update: Vec<FieldChange>) {
        for FieldChange { field, old, new } in &update {
            let values: usize = old.iter().chain(new).map(|it| it.len()).sum();
            self.bytes += <Box<[u8]>>::ENTRY + field.len() + values;
        }
        self.changes.extend((!update.is_empty()).then_some(update));
    }
}

/// An atomic change of one table, which takes effect only if all its conditions hold.
#[derive(Clone, Default, Serialize, Deserialize)]
#[must_use]
pub struct TableUpdate {
    table: String,
    conditions: Vec<(String, FieldCondition)>,
    /// The fields to write. A value of `None` deletes the field.
    writes: Vec<(String, Option<Vec<u8>>)>,
    ttl_ms: Option<u64>,
    is_for_client: bool,
}

#[derive(Clone, Serialize, Deserialize)]
pub enum FieldCondition {
    Absent,
    Present,
    Equals(Vec<u8>),
}

impl TableUpdate {
    pub fn new(table: &str) -> Self {
        Self {
            table: table.into(),
            ..Self::default()
        }
    }

    pub fn require(mut self, field: &str, condition: FieldCondition) -> Self {
        self.conditions.push((field.into(), condition));
        self
    }

    pub fn put(mut self, field: &str, value: impl Into<Vec<u8>>) -> Self {
        self.writes.push((field.into(), Some(value.into())));
        self
    }

    pub fn delete(mut self, field: &str) -> Self {
        self.writes.push((field.into(), None));
        self
    }

    /// Makes the whole table expire after `ttl_ms`.
    pub const fn expire_after_ms(mut self, ttl_ms: u64) -> Self {
        self.ttl_ms = Some(ttl_ms);
        self
    }

    /// Marks the update as caused by a client. Such updates may use only part of the system reserve.
    pub const fn for_client(mut self) -> Self {
        self.is_for_client = true;
        self
    }

    pub const fn is_empty(&self) -> bool {
        self.conditions.is_empty() && self.writes.is_empty()
    }
}

/// The contents of a system entry, serialised with `postcard`.
#[derive(Serialize, Deserialize)]
pub enum SystemRequest {
    TableUpdate {
        update: TableUpdate,
        /// The number of bytes by which the store may exceed its quota.
        reserve: u64,
    },
}

/// The result of a system request. It is `Ok(false)` if one of the request's conditions did not hold.
pub type SystemResult = Result<bool, SystemError>;

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SystemError {
    #[error("the store and its reserve are full; delete keys, objects or services")]
    Full,
    #[error("the change is too large for the store")]
    TooLong,
    #[error("{}", .0.text())]
    Unavailable(BatchFailure),
}

impl StoreState {
    /// Returns a table's version and contents, or `None` if it has no fields.
    pub fn table(&self, name: &str) -> Option<(u64, &Hash)> {
        let item = self.databases[SYSTEM].get(name.as_bytes(), self.clock)?;
        Some((item.version, Hash::of(&item.value)?))
    }

    /// Returns what updates have changed in a table since the last call, or `None` if that is not known. One table is
    /// tracked at a time, and only on this node.
    pub fn take_table_changes(&mut self, name: &str) -> Option<TableChanges> {
        match &mut self.tracked_table {
            Some(tracked) if *tracked.name == *name => {
                tracked.bytes = 0;
                Some(core::mem::take(&mut tracked.changes))
            }
            other => {
                *other = Some(TrackedTable {
                    name: name.into(),
                    changes: TableChanges::new(),
                    bytes: 0,
                });
                None
            }
        }
    }

    pub fn table_names(&self) -> impl Iterator<Item = &str> {
        let tables = self.databases[SYSTEM].items().iter();
        tables.filter_map(|(name, _)| str::from_utf8(name).ok())
    }

    pub(super) fn apply_system(
        &mut self,
        entry: &StoreEntry<'_>,
    ) -> Result<SystemResult, EntryError> {
        let SystemRequest::TableUpdate { update, reserve } = entry.system_request()?;
        Ok(self.update(update, entry.stamp.quota, reserve))
    }

    fn update(&mut self, update: TableUpdate, quota: u64, reserve: u64) -> SystemResult {
        let table = self.table(&update.table);
        let old = |field: &str| {
            table
                .and_then(|it| it.1.get(field.as_bytes()))
                .map(|it| &**it)
        };
        let holds = |(field, condition): &(String, FieldCondition)| match condition {
            FieldCondition::Absent => old(field).is_none(),
            FieldCondition::Present => old(field).is_some(),
            FieldCondition::Equals(value) => old(field) == Some(value.as_slice()),
        };
        if !update.conditions.iter().all(holds) {
            return Ok(false);
        }

        let mut added_bytes = 0;
        let mut added_fields = 0;
        for (field, new) in &update.writes {
            let size = |value: &[u8]| (<Box<[u8]>>::ENTRY + field.len() + value.len()) as i64;
            added_bytes += new.as_deref().map_or(0, size) - old(field).map_or(0, size);
            added_fields += i64::from(new.is_some()) - i64::from(old(field).is_some());
        }

        let share = match (update.is_for_client, added_fields > 0) {
            (true, true) => reserve / 2,
            // An update that adds no field may use more of the reserve, because freeing space may first require writing
            // a longer record.
            (true, false) => reserve / 4 * 3,
            (false, _) => reserve,
        };
        // Clients can overshoot their quota, but the excess does not count against the reserve.
        let clients: usize = self.databases[..SYSTEM]
            .iter()
            .map(Keyspace::size_bytes)
            .sum();
        let tables = &mut self.databases[SYSTEM];
        let used = quota.min(clients as u64) + tables.size_bytes() as u64;
        if added_bytes > 0 && used + added_bytes as u64 > quota.saturating_add(share) {
            return Err(SystemError::Full);
        }

        let name = update.table.as_bytes();
        let tracked = self.tracked_table.as_mut();
        let tracked = tracked.filter(|it| *it.name == *update.table);
        let mut changes = Vec::new();
        let changed = tables.change(name, self.clock, |table: &mut Hash| {
            if table.is_empty() {
                *table = Hash::ordered_by_name();
            }
            for (field, value) in update.writes {
                let old = match value {
                    Some(value) => table.insert(field.as_bytes(), value.into()),
                    None => table.remove(field.as_bytes()),
                };
                if tracked.is_some() {
                    let new = table.get(field.as_bytes()).cloned();
                    let field = field.into_bytes().into();
                    changes.push(FieldChange { field, old, new });
                }
            }
            Ok(())
        });

        if let Some(tracked) = tracked {
            tracked.push(changes);
        }
        self.tracked_table
            .take_if(|it| it.bytes > TRACKED_BYTES_MAX);

        if let Some(ttl_ms) = update.ttl_ms {
            tables.set_expiry(name, self.clock.saturating_add(ttl_ms));
        }
        Ok(changed.is_ok())
    }
}
