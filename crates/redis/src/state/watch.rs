//! Notices that an absent watched key was created and deleted again.
//!
//! An absent key has no version. The replica that serves the `WATCH` hands out a token instead, and forgets it when the
//! key is created. `EXEC` asks again before it proposes the transaction, whose entry then requires that the key is
//! still absent. So logs and snapshots hold no tokens.
//!
//! A token is the database's change count. If a replica has lost it, any change aborts the transaction.

use super::StoreState;
use super::table::key_hash;
use crate::STORE_ABSENT_WATCHED_MAX;
use alloc::collections::BTreeMap;
use core::cell::RefCell;

/// The bit that tells a token from a version.
pub(crate) const ABSENT: u64 = 1 << 63;

/// Tokens by key hash, in a young and an old generation.
#[derive(Default)]
pub(super) struct AbsentKeys(RefCell<[BTreeMap<u64, u64>; 2]>);

impl AbsentKeys {
    pub(super) fn forget(&mut self, key: &[u8]) {
        for tokens in self.0.get_mut().iter_mut().filter(|it| !it.is_empty()) {
            tokens.remove(&key_hash(key));
        }
    }
}

impl StoreState {
    /// Returns the key's version, or a token if it is absent.
    pub(crate) fn watch(&self, database: u8, key: &[u8], now_ms: u64) -> u64 {
        let version = self.key_version(database, key, now_ms);
        let Some(keys) = self.database(database).filter(|_| version == 0) else {
            return version;
        };
        let all = || self.databases.iter().map(|it| it.absent.0.borrow_mut());
        if all().map(|it| it[0].len()).sum::<usize>() >= STORE_ABSENT_WATCHED_MAX {
            all().for_each(|mut it| it[1] = core::mem::take(&mut it[0]));
        }
        let [young, old] = &mut *keys.absent.0.borrow_mut();
        let hash = key_hash(key);
        ABSENT
            | *young
                .entry(hash)
                .or_insert(old.remove(&hash).unwrap_or(keys.changes))
    }
}
