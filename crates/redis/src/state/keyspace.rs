//! One database: its keys, their expiry times, and snapshot state.

use super::ChangedKeys;
use super::eviction::AccessStamp;
use super::prefixes::PrefixCounter;
use super::snapshot::KeyspaceSnapshot;
use super::table::{Table, key_hash};
use super::value::{Item, Value, ValueVariant};
use super::watch::AbsentKeys;
use crate::entry::{VISIT_WORK, WorkBudget};
use crate::error::RedisError;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::collections::btree_map::Entry;
use alloc::vec::Vec;

#[derive(Default)]
pub struct Keyspace {
    pub(super) items: Table<Item>,
    /// The number of indexed keys with each expiry time and hash. It is a function of `items`, so snapshots omit it.
    expiring: BTreeMap<(u64, u64), u32>,
    /// The number of changes so far, which is also the version of the most recently changed item.
    pub(super) changes: u64,
    /// The change count at the last `SWAPDB`, which changes all keys without giving each a new version.
    pub(super) swapped_at: u64,
    pub(super) absent: AbsentKeys,
    /// Every change of the size of `items` must be recorded here.
    pub(super) prefixes: PrefixCounter,
    pub(super) snapshot: Option<KeyspaceSnapshot>,
    /// The keys that have changed. They are tracked only while a `kv watch` is active.
    pub(super) changed_keys: Option<ChangedKeys>,
    /// Cleared tables, whose memory is freed incrementally.
    pub(super) cleared: Vec<Table<Item>>,
}

/// Bytes per entry of `expiring`.
const EXPIRY_ENTRY_BYTES: usize = 32;
/// Of the keys with one hash, only the first few are in `expiring`, because finding a key there means searching them.
/// Only keys that were made to collide are affected. They expire on time, but are freed once they move up.
const INDEXED_PER_HASH: usize = 8;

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
        let next = self.expiring.keys().next().map(|(expires, _)| *expires);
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
        let Some(item) = self.get(key, now) else {
            let mut value = T::default();
            let result = act(&mut value)?;
            self.put(key, value.into_value(), Item::NEVER);
            return Ok(result);
        };

        if T::of(&item.value).is_some() {
            self.before_change(key);
        }
        let version = self.next_version();
        let size = self.items.size_bytes();
        let changed = self.items.change(key, |item| {
            let result = act(T::of_mut(&mut item.value).ok_or(RedisError::WrongType)?);
            match (&result, &mut self.snapshot) {
                (Ok(_), _) => item.version = version,
                (Err(_), Some(snapshot)) => snapshot.on_unchanged(key, item),
                (Err(_), None) => {}
            }
            Ok((result?, item.value.is_empty()))
        });
        self.prefixes.record(key, size, self.items.size_bytes());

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
        let size = self.items.size_bytes();
        let old = self.items.insert(key, item);
        self.prefixes.record(key, size, self.items.size_bytes());
        self.absent.forget(key);
        if let Some(old) = old.as_ref().filter(|old| old.access.0 != 0) {
            self.items.change(key, |item| item.access = old.access);
        }
        self.reschedule(key, old.map(|old| old.expires), Some(expires));
    }

    pub(crate) fn remove(&mut self, key: &[u8]) -> Option<Item> {
        self.before_change(key);
        let size = self.items.size_bytes();
        let item = self.items.remove(key)?;
        self.prefixes.record(key, size, self.items.size_bytes());
        self.reschedule(key, Some(item.expires), None);
        Some(item)
    }

    pub(super) fn remove_matching(&mut self, matches: &dyn Fn(&[u8], &Item) -> bool) {
        // One name at a time, because the names together may be as large as the data.
        let mut next = self.items.iter().next().map(|(key, _)| key.to_vec());
        while let Some(from) = next {
            next = self
                .items
                .iter_from_name(&from)
                .find(|(key, item)| matches(key, item))
                .map(|(key, _)| key.to_vec());
            if let Some(key) = &next {
                self.remove(key);
            }
        }
    }

    pub(crate) fn set_expiry(&mut self, key: &[u8], expires: u64) {
        self.before_change(key);
        let version = self.next_version();
        let old = self.items.change(key, |item| {
            item.version = version;
            core::mem::replace(&mut item.expires, expires)
        });
        if old.is_some() {
            self.reschedule(key, old, Some(expires));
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

    /// All keys that have this hash. A client can choose many of them.
    pub(super) fn with_hash(&self, hash: u64) -> impl Iterator<Item = (u64, &[u8], &Item)> {
        self.items
            .iter_from(hash)
            .take_while(move |it| it.0 == hash)
    }

    /// The keys that expire, the earliest first. Colliding keys that are passed over are charged to `budget`.
    pub(super) fn by_expiry<'a>(
        &'a self,
        budget: &WorkBudget,
    ) -> impl Iterator<Item = (u64, &'a [u8], &'a Item)> {
        self.expiring.keys().flat_map(move |&(expires, hash)| {
            self.with_hash(hash)
                .take(INDEXED_PER_HASH)
                .filter(move |(.., item)| {
                    if item.expires != expires {
                        budget.record(VISIT_WORK);
                    }
                    item.expires == expires
                })
        })
    }

    /// Whether the expiry index lists this key.
    pub(super) fn is_scheduled(&self, hash: u64, item: &Item) -> bool {
        self.expiring.contains_key(&(item.expires, hash))
    }

    /// The version of a key that has expired but is not deleted yet.
    pub(super) fn expired_version(&self, key: &[u8], now: u64) -> Option<u64> {
        self.expiring.keys().next().filter(|it| it.0 <= now)?;
        Some(self.items.get(key).filter(|it| it.expires <= now)?.version)
    }

    /// Exchanges the keys of two databases. A running snapshot follows the keys.
    pub(super) fn swap(&mut self, other: &mut Self) {
        core::mem::swap(self, other);
        core::mem::swap(&mut self.changed_keys, &mut other.changed_keys);
        let version = self.changes.max(other.changes) + 1;
        for keys in [self, other] {
            keys.changes = version;
            keys.swapped_at = version;
            keys.absent = AbsentKeys::default();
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
        self.prefixes.recount(&self.items);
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
        self.prefixes.recount(&self.items);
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
            && let Some(&(expires, hash)) = self.expiring.keys().next()
            && expires <= now
        {
            let expired = self.with_hash(hash).find(|it| it.2.expires == expires);
            let (_, name, _) = invariant!(some expired, "the index lists only existing keys");
            let name = Box::<[u8]>::from(name);
            self.remove(&name);
            on_expired(&name);
            count += 1;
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

    /// Updates the index after a key's expiry time has changed. `None` means that the key is absent.
    fn reschedule(&mut self, key: &[u8], old: Option<u64>, new: Option<u64>) {
        if old == new || (new == Some(Item::NEVER) && self.expiring.is_empty()) {
            return;
        }
        let hash = key_hash(key);
        let mut expiries = [Item::NEVER; INDEXED_PER_HASH + 1];
        let mut rank = 0;
        for (expires, (_, name, item)) in expiries.iter_mut().zip(self.with_hash(hash)) {
            *expires = item.expires;
            rank += usize::from(name < key);
        }
        if rank < INDEXED_PER_HASH {
            // A new key pushes the last indexed one out, and a deleted key lets the next one in.
            let leaving = old.unwrap_or(expiries[INDEXED_PER_HASH]);
            let entering = new.unwrap_or(expiries[INDEXED_PER_HASH - 1]);
            self.replace_in_index(hash, leaving, entering);
        }
    }

    fn replace_in_index(&mut self, hash: u64, old: u64, new: u64) {
        if old != Item::NEVER
            && let Entry::Occupied(mut keys) = self.expiring.entry((old, hash))
        {
            *keys.get_mut() -= 1;
            if *keys.get() == 0 {
                keys.remove();
            }
        }
        if new != Item::NEVER {
            *self.expiring.entry((new, hash)).or_default() += 1;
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

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_base::prng::Prng;
    use rayos_base::seeds::seeds;

    /// One of any number of keys with the same hash: its second word undoes the first round of `key_hash`.
    fn colliding(number: u64) -> Vec<u8> {
        let start: u64 = 0x9e37_79b9_7f4a_7c15 ^ 16;
        let product = u128::from(start.rotate_left(23) ^ number) * 0xd6e8_feb8_6659_fd93;
        let state = product as u64 ^ (product >> 64) as u64;
        [number.to_le_bytes(), state.rotate_left(23).to_le_bytes()].concat()
    }

    fn put(keys: &mut Keyspace, key: &[u8], expires: u64) {
        keys.put(key, Value::Bytes(Default::default()), expires);
    }

    #[test]
    fn finding_the_next_key_to_expire_passes_few_colliding_keys() {
        let mut keys = Keyspace::default();
        for number in 0..1000 {
            put(&mut keys, &colliding(number), 1000 - number);
        }
        assert_eq!(keys.with_hash(key_hash(&colliding(0))).count(), 1000);
        while !keys.is_empty() {
            let budget = WorkBudget::default();
            assert!(keys.by_expiry(&budget).next().is_some());
            assert!(budget.spent() < INDEXED_PER_HASH * VISIT_WORK);
            assert_eq!(keys.expire(1000, 1, &mut |_| {}), 1);
        }
    }

    #[test]
    fn the_index_of_colliding_keys_does_not_depend_on_their_history_for_any_seed() {
        for seed in seeds(0..4) {
            let mut prng = Prng::new(seed);
            let mut keys = Keyspace::default();
            for _ in 0..500 {
                let key = colliding(prng.below(14));
                let expires = [1, 2, 3, Item::NEVER][prng.below(4) as usize];
                match prng.below(4) {
                    0 => drop(keys.remove(&key)),
                    1 => keys.set_expiry(&key, expires),
                    _ => put(&mut keys, &key, expires),
                }
                let mut expected = BTreeMap::new();
                for (hash, _, item) in keys.items.iter_from(0).take(INDEXED_PER_HASH) {
                    if item.expires != Item::NEVER {
                        *expected.entry((item.expires, hash)).or_default() += 1;
                    }
                }
                assert_eq!(keys.expiring, expected);
            }
        }
    }
}
