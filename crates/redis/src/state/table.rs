//! A map ordered by key hash, which a cursor can iterate.
//!
//! This makes `SCAN` stateless: the cursor is the hash of the next entry, valid on every node and connection. An entry
//! that exists throughout a scan is returned, whatever else is added or removed.
//!
//! In the tables of the system keyspace, every name has the hash 0. They are therefore ordered by name.

use crate::entry::VISIT_WORK;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use core::borrow::Borrow;
use core::cmp::Ordering;
use core::ops::Bound;
use rayos_base::prng::Prng;

/// Width of a key hash. JavaScript clients store cursors in numbers, which are exact only up to 53 bits.
pub(super) const HASH_BITS: u32 = 48;
/// The largest table in which `pick` chooses a random index, so that all entries are equally likely.
const COUNTED_MAX: usize = 1024;
/// The number of candidates that `pick` considers in a large table.
///
/// The candidates are the entries that follow a random hash. Using several reduces the bias caused by uneven gaps
/// between hashes.
const SPREAD: u64 = 64;
/// The bit of `Table::bytes` that marks a table ordered by name. A field of its own would enlarge every key's value.
const BY_NAME: usize = 1 << (usize::BITS - 1);

/// The size that a value counts against the quota; it must be the same on all nodes.
pub trait QuotaSize {
    /// The overhead per entry in bytes. It covers the map's bookkeeping and two allocations.
    const ENTRY: usize;
    /// Returns the value's size in bytes, excluding the `ENTRY` overhead.
    fn weight(&self) -> usize {
        0
    }
}

/// The 48-bit hash by which names are ordered.
pub(crate) fn key_hash(name: &[u8]) -> u64 {
    let start = 0x9e37_79b9_7f4a_7c15 ^ name.len() as u64;
    let hash = name.chunks(8).fold(start, |hash, chunk| {
        let mut word = [0; 8];
        word[..chunk.len()].copy_from_slice(chunk);
        let mixed = hash.rotate_left(23) ^ u64::from_le_bytes(word);
        let product = u128::from(mixed) * 0xd6e8_feb8_6659_fd93;
        product as u64 ^ (product >> 64) as u64
    });
    hash >> (64 - HASH_BITS)
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Name {
    hash: u64,
    bytes: Box<[u8]>,
}

/// Lets the map compare a `Name` with a borrowed hash and name, so that lookups do not allocate.
trait HashedKey {
    fn key(&self) -> (u64, &[u8]);
}

impl HashedKey for Name {
    fn key(&self) -> (u64, &[u8]) {
        (self.hash, &self.bytes)
    }
}

impl HashedKey for (u64, &[u8]) {
    fn key(&self) -> (u64, &[u8]) {
        *self
    }
}

impl Ord for dyn HashedKey + '_ {
    fn cmp(&self, other: &Self) -> Ordering {
        self.key().cmp(&other.key())
    }
}

impl PartialOrd for dyn HashedKey + '_ {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for dyn HashedKey + '_ {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl Eq for dyn HashedKey + '_ {}

impl<'a> Borrow<dyn HashedKey + 'a> for Name {
    fn borrow(&self) -> &(dyn HashedKey + 'a) {
        self
    }
}

#[derive(Clone)]
pub struct Table<V> {
    entries: BTreeMap<Name, V>,
    bytes: usize,
}

impl<V> Default for Table<V> {
    fn default() -> Self {
        Self {
            entries: BTreeMap::new(),
            bytes: 0,
        }
    }
}

impl<V: QuotaSize> Table<V> {
    pub const fn ordered_by_name() -> Self {
        Self {
            entries: BTreeMap::new(),
            bytes: BY_NAME,
        }
    }

    const fn is_ordered_by_name(&self) -> bool {
        self.bytes & BY_NAME != 0
    }

    fn key<'a>(&self, name: &'a [u8]) -> (u64, &'a [u8]) {
        if self.is_ordered_by_name() {
            (0, name)
        } else {
            (key_hash(name), name)
        }
    }

    /// The entries from `name` on, in the table's order.
    pub fn iter_from_name<'a>(
        &'a self,
        name: &[u8],
    ) -> impl Iterator<Item = (&'a [u8], &'a V)> + use<'a, V> {
        let first = self.key(name);
        let range = (Bound::Included(&first as &dyn HashedKey), Bound::Unbounded);
        let entries = self.entries.range::<dyn HashedKey, _>(range);
        entries.map(|(name, value)| (&*name.bytes, value))
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Bytes that the table counts against the quota.
    pub const fn size_bytes(&self) -> usize {
        self.bytes & !BY_NAME
    }

    pub fn get(&self, name: &[u8]) -> Option<&V> {
        self.entries.get(&self.key(name) as &dyn HashedKey)
    }

    pub fn contains(&self, name: &[u8]) -> bool {
        self.get(name).is_some()
    }

    /// Inserts a value, and returns the previous one.
    pub fn insert(&mut self, name: &[u8], value: V) -> Option<V> {
        let key = self.key(name);
        self.bytes += value.weight();
        if let Some(old) = self.entries.get_mut(&key as &dyn HashedKey) {
            self.bytes -= old.weight();
            return Some(core::mem::replace(old, value));
        }
        self.bytes += name.len() + V::ENTRY;
        let name = Name {
            hash: key.0,
            bytes: name.into(),
        };
        self.entries.insert(name, value)
    }

    pub fn remove(&mut self, name: &[u8]) -> Option<V> {
        let old = self.entries.remove(&self.key(name) as &dyn HashedKey)?;
        self.bytes -= name.len() + V::ENTRY + old.weight();
        Some(old)
    }

    pub(crate) fn remove_first(&mut self) {
        if let Some((name, old)) = self.entries.pop_first() {
            self.bytes -= name.bytes.len() + V::ENTRY + old.weight();
        }
    }

    pub(crate) fn change<R>(&mut self, name: &[u8], act: impl FnOnce(&mut V) -> R) -> Option<R> {
        let key = self.key(name);
        let value = self.entries.get_mut(&key as &dyn HashedKey)?;
        let before = value.weight();
        let result = act(value);
        self.bytes = self.bytes - before + value.weight();
        Some(result)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &V)> {
        self.entries
            .iter()
            .map(|(name, value)| (&*name.bytes, value))
    }

    pub(crate) fn into_entries(self) -> impl Iterator<Item = (Box<[u8]>, V)> {
        self.entries
            .into_iter()
            .map(|(name, value)| (name.bytes, value))
    }

    /// The entries from `hash` on, each with its hash.
    pub fn iter_from(&self, hash: u64) -> impl Iterator<Item = (u64, &[u8], &V)> {
        let first = (hash, &b""[..]);
        let range = (Bound::Included(&first as &dyn HashedKey), Bound::Unbounded);
        let entries = self.entries.range::<dyn HashedKey, _>(range);
        entries.map(|(name, value)| (name.hash, &*name.bytes, value))
    }

    /// Visits about `count` entries from `cursor` on. Returns the next cursor, or 0 at the end.
    pub(crate) fn scan<'a>(
        &'a self,
        cursor: u64,
        count: usize,
        visit: &mut dyn FnMut(&'a [u8], &'a V),
    ) -> u64 {
        let mut last = None;
        for (visited, (hash, name, value)) in self.iter_from(cursor).enumerate() {
            // Entries with the same hash must be returned together.
            if visited >= count && last != Some(hash) {
                return hash;
            }
            last = Some(hash);
            visit(name, value);
        }
        0
    }

    /// Upper bound on the average work of `pick`.
    pub(crate) fn pick_work(&self) -> usize {
        VISIT_WORK * self.len().min(COUNTED_MAX) / 2
    }

    /// A random entry.
    pub(crate) fn pick(&self, prng: &mut Prng) -> Option<(&[u8], &V)> {
        if self.len() <= COUNTED_MAX {
            return self.iter().nth(prng.below(self.len() as u64) as usize);
        }
        let from = prng.below(1 << HASH_BITS);
        let entries = self.iter_from(from).map(|(_, name, value)| (name, value));
        entries.chain(self.iter()).nth(prng.below(SPREAD) as usize)
    }

    /// Returns `count` distinct random entries, or all entries if the table has fewer than `count`.
    pub(crate) fn sample<'a>(
        &'a self,
        count: usize,
        prng: &'a mut Prng,
    ) -> impl Iterator<Item = (&'a [u8], &'a V)> {
        let mut left = self.len() as u64;
        let mut wanted = left.min(count as u64);
        self.iter().filter(move |_| {
            let is_taken = prng.below(left) < wanted;
            left -= 1;
            wanted -= u64::from(is_taken);
            is_taken
        })
    }
}
