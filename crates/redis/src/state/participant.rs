//! A shard's part in two-phase commit: locks, prepared work and decisions.
//!
//! Invariants: prepared work can always run. A decision to commit is kept until all participants have committed, so a
//! transaction without one is aborted. A transaction that was once reported as aborted is never committed.

use super::StoreState;
use super::table::Weight;
use crate::budget::{hard_quota, stored_bytes};
use crate::entry::{EntryError, SYSTEM_VERSION, StoreEntry};
use crate::sharding::{
    Blob, ShardId, ShardResponse, ShardWork, SlotBlockSet, TransactionId, block_of, keys_of,
};
use crate::{STORE_GATHERED_BYTES_MAX, commands};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
pub struct ParticipantState {
    /// Prepared transactions, each with its primary shard and its work.
    pub prepared: BTreeMap<TransactionId, (ShardId, ShardWork)>,
    /// Transactions that were decided here, each with its other participants.
    pub committed: BTreeMap<TransactionId, Vec<ShardId>>,
    /// A lock covers the key in all databases.
    locks: BTreeSet<Vec<u8>>,
    is_all_locked: bool,
    /// For each node, the newest transaction that can no longer commit. One number replaces a record for each abort.
    fences: BTreeMap<u8, TransactionId>,
}

impl ParticipantState {
    pub fn is_empty(&self) -> bool {
        self.prepared.is_empty() && self.committed.is_empty()
    }

    pub(super) fn blocks(&self, entry: &StoreEntry<'_>) -> bool {
        // In old logs, the kernel's keys (which belong to no block) were not locked by a prepared `FLUSHALL`.
        let is_locked = |key| {
            self.locks.contains(key)
                || self.is_all_locked
                    && (entry.version >= SYSTEM_VERSION || block_of(key).is_some())
        };
        !self.prepared.is_empty() && (entry.keys().any(is_locked) || entry.is_global())
    }

    pub(super) fn has_locks_in(&self, blocks: &SlotBlockSet) -> bool {
        self.is_all_locked || self.locks.iter().any(|key| blocks.has_key(key))
    }

    pub(super) fn unlock(&mut self, id: TransactionId) -> Option<ShardWork> {
        let (_, work) = self.prepared.remove(&id)?;
        let entry = StoreEntry::parse(&work.entry.0).ok()?;
        for key in entry.keys() {
            self.locks.remove(key);
        }
        self.is_all_locked &= !entry.is_global();
        Some(work)
    }

    pub(super) fn try_commit(&mut self, id: TransactionId, others: Vec<ShardId>) -> bool {
        self.unlock(id);
        let is_open = self.fences.get(&id.node).is_none_or(|fence| id > *fence);
        if is_open {
            self.committed.insert(id, others);
        }
        is_open
    }

    pub(super) fn resolve(&mut self, id: TransactionId) -> ShardResponse {
        if self.committed.contains_key(&id) {
            return ShardResponse::Committed;
        }
        let fence = self.fences.entry(id.node).or_insert(id);
        *fence = id.max(*fence);
        ShardResponse::Aborted
    }

    pub(super) fn forget(&mut self, finished: &[TransactionId]) {
        for id in finished {
            self.committed.remove(id);
        }
    }
}

impl StoreState {
    /// Returns the rejection if the work can neither run nor be prepared.
    pub(super) fn check(
        &self,
        id: Option<TransactionId>,
        work: &ShardWork,
        quota: u64,
    ) -> Result<Option<ShardResponse>, EntryError> {
        let entry = StoreEntry::parse(&work.entry.0)?;
        let prepared = self.transactions().map(|it| &it.prepared);
        let has_locks = id
            .zip(prepared)
            .is_some_and(|(id, all)| all.contains_key(&id));
        let rejection = self.rejection(&entry, work.epoch).filter(|_| !has_locks);
        if rejection.is_some() || !entry.is_transaction {
            return Ok(rejection);
        }
        if !self.is_unchanged(entry.watched) {
            return Ok(Some(ShardResponse::Conflict));
        }
        let growing = entry
            .commands
            .filter(|args| commands::find(args.at(0)).is_some_and(|it| it.may_grow));
        let growth = growing.map(stored_bytes).sum::<u64>() + work.items.0.len() as u64;
        let promised = prepared
            .into_iter()
            .flat_map(BTreeMap::values)
            .map(|it| &it.1);
        let bytes: usize = promised
            .chain([work])
            .map(|it| it.entry.0.len() + it.items.0.len())
            .sum();
        let is_full = self.bytes() + bytes as u64 > quota
            || self.bytes() + growth > hard_quota(entry.version, quota);
        Ok((growth > 0 && is_full).then_some(ShardResponse::Full))
    }

    pub(super) fn prepare_work(
        &mut self,
        id: TransactionId,
        primary: ShardId,
        work: ShardWork,
        wants_items: bool,
    ) -> Result<ShardResponse, EntryError> {
        let (entry, mut items) = (StoreEntry::parse(&work.entry.0)?, Blob::default());
        self.migrate_before(&entry);
        if wants_items {
            let keys = || entry.commands.flat_map(keys_of);
            let values =
                keys().filter_map(|key| self.database(entry.database)?.get(key, self.clock));
            if values.map(Weight::weight).sum::<usize>() > STORE_GATHERED_BYTES_MAX {
                return Ok(ShardResponse::TooLarge);
            }
            keys().for_each(|key| self.dump(entry.database, key, &mut items.0));
        }
        let (clock, transactions) = (self.clock, &mut self.shard().transactions);
        transactions.locks.extend(entry.keys().map(Vec::from));
        transactions.is_all_locked |= entry.is_global();
        transactions.prepared.insert(id, (primary, work));
        Ok(ShardResponse::Prepared { items, clock })
    }
}
