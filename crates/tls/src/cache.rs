//! A small cache that never blocks.
//!
//! A lookup finds nothing if another core is using the cache.

use alloc::collections::VecDeque;
use spin::mutex::SpinMutex;

/// Maximum number of entries. A full cache evicts the oldest.
const ENTRIES_MAX: usize = 32;

#[derive(Debug)]
pub struct Cache<K, V>(SpinMutex<VecDeque<(K, V)>>);

impl<K: PartialEq, V> Cache<K, V> {
    pub const fn new() -> Self {
        Self(SpinMutex::new(VecDeque::new()))
    }

    pub fn put(&self, key: K, value: V) {
        if let Some(mut entries) = self.0.try_lock() {
            if entries.len() == ENTRIES_MAX {
                entries.pop_front();
            }
            entries.push_back((key, value));
        }
    }

    /// Removes the newest entry with that key.
    pub fn take(&self, key: &K) -> Option<V> {
        let mut entries = self.0.try_lock()?;
        let index = entries.iter().rposition(|(other, _)| other == key)?;
        entries.remove(index).map(|(_, value)| value)
    }
}
