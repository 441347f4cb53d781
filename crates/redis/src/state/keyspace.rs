//! One database: its keys, their expiry times, and snapshot state.

use super::ChangedKeys;
use super::eviction::AccessStamp;
use super::snapshot::KeyspaceSnapshot;
use super::table::{Table, key_hash};
use super::value::{Item, Value, ValueVariant};
use super::watch::AbsentKeys;
use crate::error::RedisError;
use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

#[derive(Default)]
pub struct Keyspace {
    pub(super) items: Table<Item>,
    /// Expiry time and key hash of each key that expires.
    expiring: BTreeSet<(u64, u64)>,
    /// The number of changes so far, which is also the version of the most recently changed item.
    pub(super) changes: u64,
    /// The change count at the last `SWAPDB`, which changes all keys without giving each a new version.
    pub(super) swapped_at: u64,
    pub(super) absent: AbsentKeys,
    pub(super) snapshot: Option<KeyspaceSnapshot>,
    /// The keys that have changed. They are tracked only while a `kv watch` is active.
    pub(super) changed_keys: Option<ChangedKeys>,
    /// Cleared tables, whose memory is freed incrementally.
    pub(super) cleared: Vec<Table<Item>>,
}

/// Bytes per entry of `expiring`.
const EXPIRY_ENTRY_BYTES: usize = 32;

impl Keyspace {
    pub fn size_bytes(&self) -> usize {
        self.items.size_bytes() + EXPIRY_ENTRY_BYTES * self.expiring.len()
    }

    /// Number of keys, including expired ones that are not deleted yet, as `DBSIZE` counts them.
    pub fn len(&self) -> usize {
        self.items.len()
    }

    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    pub(crate) fn expiring(&self) -> usize {
        self.expiring.len()
    }

    pub(crate) const fn items(&self) -> &Table<Item> {
        &self.items
    }

    /// Returns when keys next need to be deleted. While a cleared table is being freed, that time is always already
    /// due.
    pub(crate) fn next_expiry(&self) -> Option<u64> {
        let next = self.expiring.first().map(|(expires, _)| *expires);
        if self.cleared.is_empty() {
            next
        } else {
            Some(0)
        }
    }

    /// Frees up to `count` keys of a cleared table.
    pub(crate) fn free_cleared(&mut self, count: usize) {
        if let Some(table) = self.cleared.last_mut() {
            (0..count).for_each(|_| table.remove_first());
            if table.is_empty() {
                self.cleared.pop();
            }
        }
    }

    pub(crate) fn get(&self, key: &[u8], now: u64) -> Option<&Item> {
        self.items.get(key).filter(|item| item.expires > now)
    }

    /// Changes a value, starting from an empty one if the key is absent. If `act` fails, it must not have changed
    /// anything. A value left without elements is deleted.
    pub(crate) fn change<T: ValueVariant, R>(
        &mut self,
        key: &[u8],
        now: u64,
        act: impl FnOnce(&mut T) -> Result<R, RedisError>,
    ) -> Result<R, RedisError> {
        if self.get(key, now).is_none() {
            let mut value = T::default();
            let result = act(&mut value)?;
            self.put(key, value.into_value(), Item::NEVER);
            return Ok(result);
        }
        self.before_change(key);
        let version = self.next_version();
        let changed = self.items.change(key, |item| {
            let result = act(T::of_mut(&mut item.value).ok_or(RedisError::WrongType)?)?;
            item.version = version;
            Ok((result, item.value.is_empty()))
        });
        let (result, is_empty) = changed.unwrap_or(Err(RedisError::NoSuchKey))?;
        if is_empty {
            self.remove(key);
        }
        Ok(result)
    }

    /// Sets a value, replacing any existing one; an empty value deletes the key.
    pub(crate) fn put(&mut self, key: &[u8], value: Value, expires: u64) {
        if value.is_empty() {
            self.remove(key);
            return;
        }
        self.before_change(key);
        let version = self.next_version();
        let item = Item {
            value,
            version,
            expires,
            access: AccessStamp::default(),
        };
        self.insert(key, item);
    }

    /// Inserts an item with its version unchanged. Also used to load snapshots.
    pub(super) fn insert(&mut self, key: &[u8], item: Item) {
        let expires = item.expires;
        let old = self.items.insert(key, item);
        self.absent.forget(key);
        if let Some(old) = old.as_ref().filter(|old| old.access.0 != 0) {
            self.items.change(key, |item| item.access = old.access);
        }
        self.reschedule(key, old.map_or(Item::NEVER, |old| old.expires), expires);
    }

    pub(crate) fn remove(&mut self, key: &[u8]) -> Option<Item> {
        self.before_change(key);
        let item = self.items.remove(key)?;
        self.reschedule(key, item.expires, Item::NEVER);
        Some(item)
    }

    pub(super) fn remove_matching(&mut self, matches: &dyn Fn(&[u8], &Item) -> bool) {
        let found = self.items.iter().filter(|(key, item)| matches(key, item));
        for key in found.map(|(key, _)| key.to_vec()).collect::<Vec<_>>() {
            self.remove(&key);
        }
    }

    pub(crate) fn set_expiry(&mut self, key: &[u8], expires: u64) {
        self.before_change(key);
        let version = self.next_version();
        let old = self.items.change(key, |item| {
            item.version = version;
            core::mem::replace(&mut item.expires, expires)
        });
        if let Some(old) = old {
            self.reschedule(key, old, expires);
        }
    }

    /// Changes a key's access stamp. Its version stays.
    pub(super) fn touch(&mut self, key: &[u8], change: impl FnOnce(AccessStamp) -> AccessStamp) {
        self.items.change(key, |item| {
            if let Some(snapshot) = &mut self.snapshot {
                snapshot.preserve_access(key, item);
            }
            item.access = change(item.access);
        });
    }

    pub(super) fn find_hash(&self, hash: u64) -> Option<(u64, &[u8], &Item)> {
        self.items.iter_from(hash).next().filter(|it| it.0 == hash)
    }

    /// The keys that expire, the earliest first.
    pub(super) fn by_expiry(&self) -> impl Iterator<Item = (u64, &[u8], &Item)> {
        self.expiring.iter().filter_map(|it| self.find_hash(it.1))
    }

    /// The version of a key that has expired but is not deleted yet.
    pub(super) fn expired_version(&self, key: &[u8], now: u64) -> Option<u64> {
        self.expiring.first().filter(|it| it.0 <= now)?;
        Some(self.items.get(key).filter(|it| it.expires <= now)?.version)
    }

    /// Exchanges the keys of two databases. A running snapshot follows the keys.
    pub(super) fn swap(&mut self, other: &mut Self) {
        core::mem::swap(self, other);
        core::mem::swap(&mut self.changed_keys, &mut other.changed_keys);
        let version = self.changes.max(other.changes) + 1;
        for keys in [self, other] {
            (keys.changes, keys.swapped_at, keys.absent) =
                (version, version, AbsentKeys::default());
            keys.changed_keys
                .iter_mut()
                .for_each(|it| it.is_cleared = true);
        }
    }

    pub(crate) fn clear(&mut self) {
        if let Some(changed_keys) = &mut self.changed_keys {
            changed_keys.is_cleared = true;
        }
        let items = core::mem::take(&mut self.items);
        match &mut self.snapshot {
            // A running snapshot still needs the table that it began with.
            Some(snapshot) if snapshot.cleared.is_none() => snapshot.cleared = Some(items),
            _ => self.free_later(Some(items)),
        }
        self.expiring.clear();
    }

    /// Replaces all keys by those of `other`, whose versions are newer.
    pub(super) fn replace(&mut self, other: Self) {
        self.clear();
        self.items = other.items;
        self.expiring = other.expiring;
        self.changes = other.changes;
        self.absent = other.absent;
    }

    /// Deletes at most `max` expired keys, and returns the number deleted.
    pub(crate) fn expire(
        &mut self,
        now: u64,
        max: usize,
        on_expired: &mut dyn FnMut(&[u8]),
    ) -> usize {
        let mut count = 0;
        while count < max
            && let Some(&(expires, hash)) =
                self.expiring.first().filter(|(expires, _)| *expires <= now)
        {
            let colliding = self
                .items
                .iter_from(hash)
                .take_while(|(other, ..)| *other == hash);
            let expired = colliding.filter(|(.., item)| item.expires <= now);
            let names: Vec<Box<[u8]>> = expired.map(|(_, name, _)| name.into()).collect();
            for name in &names {
                self.remove(name);
                on_expired(name);
            }
            self.expiring.remove(&(expires, hash));
            count += names.len().max(1);
        }
        count
    }

    /// Ends the snapshot of this database.
    pub(super) fn end_snapshot(&mut self) {
        let cleared = self.snapshot.take().and_then(|snapshot| snapshot.cleared);
        self.free_later(cleared);
    }

    /// Keeps `table` so that it can be freed incrementally.
    pub(super) fn free_later(&mut self, table: Option<Table<Item>>) {
        self.cleared.extend(table.filter(|table| !table.is_empty()));
    }

    pub(super) fn cleared_bytes(&self) -> usize {
        self.cleared.iter().map(Table::size_bytes).sum()
    }

    pub(super) const fn next_version(&mut self) -> u64 {
        self.changes += 1;
        self.changes
    }

    fn reschedule(&mut self, key: &[u8], old: u64, new: u64) {
        if old == new {
            return;
        }
        let hash = key_hash(key);
        if old != Item::NEVER {
            // Two keys with the same hash and expiry time share one entry. If that entry is removed, the other key is
            // deleted only when it is accessed after its expiry.
            self.expiring.remove(&(old, hash));
        }
        if new != Item::NEVER {
            self.expiring.insert((new, hash));
        }
    }

    /// Records that `key` is changing, for watchers. Also saves the old value if a running snapshot has not written the
    /// key yet.
    fn before_change(&mut self, key: &[u8]) {
        if let Some(changed_keys) = &mut self.changed_keys {
            let version = self.items.get(key).map_or(0, |item| item.version);
            changed_keys.keys.entry(key.into()).or_insert(version);
        }
        if let Some(snapshot) = &mut self.snapshot
            && let Some(item) = self.items.get(key)
        {
            snapshot.preserve(key, item);
        }
    }
}
