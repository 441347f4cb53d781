//! The state as one shard: block ownership, two-phase commit and transfers.
//!
//! Invariant: a command runs only on keys that the shard owns, that are not moving, and that are not locked.
//!
//! Invariants: prepared work can always run. A decision to commit is kept until all participants have committed, so a
//! transaction with no recorded decision counts as aborted. A transaction that was once reported as aborted is never
//! committed.
//!
//! Invariant: at most one shard serves a block. Once a transfer has ended here, its steps have no effect.

use super::eviction::AccessStamp;
use super::snapshot::write_item;
use super::table::QuotaSize;
use super::{SnapshotLoader, StoreState};
use crate::arguments::Arguments;
use crate::clients::RedisClients;
use crate::entry::{self, EntryError, EntryStamp, StoreEntry, hard_quota, stored_bytes};
use crate::error::{RedisError, RedisResult};
use crate::notify::EventClass;
use crate::resp::RespReplies;
use crate::sharding::{
    BLOCK_COUNT, Blob, ExportCursor, ShardDirectory, ShardId, ShardOperation, ShardResponse,
    ShardWork, SlotBlockSet, SlotTransfer, TransactionId, TransferChunk, keys_of, runs_script,
    slot_of, uses_all_keys,
};
use crate::{STORE_DATABASES, STORE_GATHERED_BYTES_MAX, STORE_REPLY_BYTES_MAX, commands};
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::ops::ControlFlow::{self, Break, Continue};
use rayos_base::sorted::SortedMap;
use serde::{Deserialize, Serialize};

/// Maximum time between the parts of a long operation.
const PART_TIMEOUT_MS: u64 = 5000;

/// The target size of a transfer chunk. It is chosen so that a chunk usually fits in one entry and is quick to collect.
const CHUNK_BYTES: usize = 40 * 1024;
const CHUNK_VISITS: usize = 8192;

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Shard {
    /// The blocks that this shard serves.
    pub owned: SlotBlockSet,
    /// The sequence number of the last transfer that this shard completed. `is_moving` is set once a later transfer has
    /// begun.
    pub epoch: u64,
    pub is_moving: bool,
    pub transactions: ParticipantState,
    /// The long operations that have only partly arrived, as `(name, time of the latest part, bytes so far)`.
    parts: Vec<(u64, u64, Blob)>,
    /// The shard directory, which only the first shard holds.
    directory: Option<ShardDirectory>,
    boots: u64,
}

#[derive(Default, Serialize, Deserialize)]
pub struct ParticipantState {
    /// Prepared transactions, each with its primary shard and its work.
    pub prepared: BTreeMap<TransactionId, (ShardId, ShardWork)>,
    /// Transactions that were decided here, each with its other participants.
    pub committed: BTreeMap<TransactionId, Vec<ShardId>>,
    /// The locked keys. A lock covers its key in all databases.
    locks: BTreeSet<Vec<u8>>,
    is_all_locked: bool,
    /// For each node, the newest transaction that can no longer commit. This avoids keeping a record of each abort.
    fences: SortedMap<u8, TransactionId>,
}

impl Shard {
    /// Whether `key` is neither locked nor moving.
    pub(super) fn can_change(&self, key: &[u8]) -> bool {
        let is_locked = self.transactions.is_all_locked || self.transactions.locks.contains(key);
        !is_locked && (!self.is_moving || self.owned.has_key(key))
    }
}

impl ParticipantState {
    pub fn is_empty(&self) -> bool {
        self.prepared.is_empty() && self.committed.is_empty()
    }

    pub(super) fn blocks(&self, entry: &StoreEntry<'_>) -> bool {
        let is_locked = |key| self.is_all_locked || self.locks.contains(key);
        !self.prepared.is_empty() && (entry.keys().any(is_locked) || entry.locks_all_keys())
    }

    pub(super) fn blocks_command(&self, args: Arguments<'_>) -> bool {
        !self.prepared.is_empty()
            && (uses_all_keys(args) || keys_of(args).any(|key| self.locks.contains(key)))
    }

    /// Whether a script of `entry` could meet a lock. It may use any key, or in a split store any key of its slot.
    fn blocks_scripts(&self, entry: &StoreEntry<'_>, is_split: bool) -> bool {
        let mut scripts = entry.commands.filter(|args| runs_script(*args)).peekable();
        if self.prepared.is_empty() || scripts.peek().is_none() {
            return false;
        }
        let slots: BTreeSet<_> = scripts.flat_map(keys_of).map(slot_of).collect();
        !is_split || self.locks.iter().any(|key| slots.contains(&slot_of(key)))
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
        self.is_all_locked &= !entry.locks_all_keys();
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
    /// A new shard, which owns nothing.
    pub fn new_shard() -> Self {
        Self {
            shard: Some(Box::default()),
            ..Self::default()
        }
    }

    pub fn directory(&self) -> Option<&ShardDirectory> {
        self.shard.as_ref()?.directory.as_ref()
    }

    pub fn is_split(&self) -> bool {
        self.directory().is_some_and(ShardDirectory::is_split)
    }

    /// The number of the last transfer that this shard has completed, and the blocks that it serves.
    pub fn ownership(&self) -> Option<(u64, SlotBlockSet)> {
        let shard = self.shard.as_ref()?;
        Some((shard.epoch, shard.owned))
    }

    pub fn transactions(&self) -> Option<&ParticipantState> {
        Some(&self.shard.as_ref()?.transactions)
    }

    pub(super) fn shard(&mut self) -> &mut Shard {
        self.shard.get_or_insert_with(|| {
            Box::new(Shard {
                owned: SlotBlockSet::ALL,
                ..Shard::default()
            })
        })
    }

    /// Returns whether this shard can run `entry` without the router. The shard must own all the entry's keys, and none
    /// of them may be locked.
    pub fn can_run(&self, entry: &StoreEntry<'_>) -> bool {
        self.shard.as_ref().is_none_or(|shard| {
            self.rejection(entry, shard.epoch).is_none() && !(self.is_split() && entry.is_global())
        })
    }

    /// Returns the response that rejects the entry, or `None` if it can run now.
    pub(super) fn rejection(&self, entry: &StoreEntry<'_>, epoch: u64) -> Option<ShardResponse> {
        let shard = self.shard.as_ref()?;
        let is_owned = |key| shard.owned.has_key(key);
        let has_changed = shard.is_moving || shard.epoch != epoch;
        if !entry.keys().all(is_owned) || has_changed && entry.is_global() {
            return Some(ShardResponse::Moved);
        }
        let locks = &shard.transactions;
        (locks.blocks(entry) || locks.blocks_scripts(entry, self.has_other_shards()))
            .then_some(ShardResponse::Busy)
    }

    /// Checks a key that a pattern of `SORT` names, and that `can_run` has therefore not seen.
    pub(crate) fn check_pattern_read(&self, key: &[u8]) -> RedisResult {
        if self.has_other_shards() {
            return Err(RedisError::Other(
                "ERR BY and GET patterns of SORT are denied while the store is split",
            ));
        }
        if self.transactions().is_some_and(|it| it.locks.contains(key)) {
            return Err(RedisError::Other(
                "TRYAGAIN A key of the pattern is locked by a transaction",
            ));
        }
        Ok(())
    }

    pub(super) fn has_other_shards(&self) -> bool {
        let owned = self.shard.as_ref().map(|it| it.owned);
        self.is_gathered || owned.is_some_and(|it| it != SlotBlockSet::ALL)
    }

    /// Applies an entry that holds an operation. Only the responding node needs the commands' replies.
    pub fn apply_operation(
        &mut self,
        entry: &[u8],
        clients: &mut RedisClients,
        wants_replies: bool,
    ) -> Result<ShardResponse, EntryError> {
        let (mut stamp, _) = entry::parse_part(entry)?;
        self.clock = self.clock.max(stamp.now_ms);

        let operation = match ShardOperation::parse(entry)? {
            ShardOperation::Part {
                name,
                offset,
                bytes,
                is_last,
            } => {
                let Some(whole) = self.add_part(name, offset, &bytes.0, stamp.quota) else {
                    return Ok(ShardResponse::Busy);
                };
                if !is_last {
                    let clock = self.clock;
                    self.shard().parts.push((name, clock, whole));
                    return Ok(ShardResponse::Done);
                }
                ShardOperation::parse(&whole.0)?
            }
            operation => operation,
        };

        stamp.quota = self.config.cap(stamp.quota);
        let work = match self.change(operation, stamp, clients)? {
            Break(response) => return Ok(response),
            Continue(work) => work,
        };
        let mut replies = Vec::new();
        self.run_work(&work, stamp, clients, wants_replies.then_some(&mut replies))?;
        Ok(ShardResponse::Executed(Blob(replies)))
    }

    /// Discards an entry. If the entry would have finished a transaction, the prepared work is discarded too.
    ///
    /// Otherwise the transaction's keys would stay locked, and recovery would propose the entry again.
    pub fn skip_entry(&mut self, entry: &[u8]) {
        if entry::is_shard_operation(entry)
            && let Ok(ShardOperation::Finish { id, .. }) = ShardOperation::parse(entry)
        {
            self.shard().transactions.unlock(id);
        }
    }

    /// Applies an operation. The result is either the final response, or checked work that the caller must run.
    fn change(
        &mut self,
        operation: ShardOperation,
        stamp: EntryStamp,
        clients: &mut RedisClients,
    ) -> Result<ControlFlow<ShardResponse, ShardWork>, EntryError> {
        Ok(Break(match operation {
            ShardOperation::Run(work) => match self.check(None, &work, stamp, clients)? {
                Some(rejection) => rejection,
                None => return Ok(Continue(work)),
            },
            ShardOperation::Prepare {
                id,
                primary,
                work,
                wants_items,
            } => match self.check(Some(id), &work, stamp, clients)? {
                Some(rejection) => rejection,
                None => self.prepare_work(id, primary, work, wants_items)?,
            },
            ShardOperation::Decide {
                id,
                others,
                work,
                finished,
            } => {
                self.shard().transactions.forget(&finished);
                match self.check(Some(id), &work, stamp, clients)? {
                    Some(rejection) => rejection,
                    None if self.shard().transactions.try_commit(id, others) => {
                        return Ok(Continue(work));
                    }
                    None => ShardResponse::Aborted,
                }
            }
            ShardOperation::Finish { id, is_committed } => {
                match self.shard().transactions.unlock(id) {
                    Some(work) if is_committed => return Ok(Continue(work)),
                    _ => ShardResponse::Done,
                }
            }
            ShardOperation::Resolve(id) => self.shard().transactions.resolve(id),
            ShardOperation::Forget(id) => {
                self.shard().transactions.forget(&[id]);
                ShardResponse::Done
            }
            ShardOperation::Freeze(transfer) => self.freeze(&transfer),
            ShardOperation::Import(transfer, chunk) => self.import(&transfer, &chunk)?,
            ShardOperation::Adopt(transfer) => self.adopt(&transfer),
            ShardOperation::Release(transfer) => self.release(&transfer),
            ShardOperation::Hello => {
                self.shard().boots += 1;
                ShardResponse::Welcome {
                    boot: self.shard().boots,
                    version: self.directory_version(),
                }
            }
            ShardOperation::Publish(directory) => self.publish(directory),
            read => self.query_shard(&read, stamp, clients)?,
        }))
    }

    fn directory_version(&self) -> u64 {
        self.directory().map_or(0, |it| it.version)
    }

    fn publish(&mut self, directory: ShardDirectory) -> ShardResponse {
        let is_whole = directory.owners.len() == BLOCK_COUNT && directory.goal.len() == BLOCK_COUNT;
        if !is_whole || directory.version != self.directory_version() + 1 {
            return ShardResponse::Conflict;
        }
        self.shard().directory = Some(directory);
        ShardResponse::Done
    }

    /// Removes a long operation's buffer and returns it with this part appended. `None` if the sender has to start
    /// again.
    fn add_part(&mut self, name: u64, offset: usize, bytes: &[u8], quota: u64) -> Option<Blob> {
        let clock = self.clock;
        let parts = &mut self.shard().parts;
        let index = parts.iter().position(|it| it.0 == name);
        let mut whole = index.map_or_else(Blob::default, |index| parts.remove(index).2);
        parts.retain(|it| clock - it.1 < PART_TIMEOUT_MS);
        let others: usize = parts.iter().map(|it| it.2.0.len()).sum();
        if whole.0.len() != offset || others as u64 > quota / 8 {
            // The store's clock never goes back, so it stands still after a leader's clock was too far ahead. Age the
            // buffered parts on each rejection, so that abandoned ones still expire.
            parts
                .iter_mut()
                .for_each(|it| it.1 = it.1.saturating_sub(10));
            return None;
        }
        whole.0.extend_from_slice(bytes);
        Some(whole)
    }

    /// Runs work that has passed its checks, and writes one reply for each command.
    pub fn run_work(
        &mut self,
        work: &ShardWork,
        mut stamp: EntryStamp,
        clients: &mut RedisClients,
        mut out: Option<&mut Vec<u8>>,
    ) -> Result<(), EntryError> {
        /// Maximum ratio of a key's stored size to the size of its command.
        const GROWTH: u64 = 32;
        /// For short commands that create larger values, such as `PFADD`.
        const SHARE_MARGIN_BYTES: u64 = 64 << 10;

        let entry = StoreEntry::parse(&work.entry.0)?;
        let database = entry.database;
        let is_transaction = entry.is_transaction;

        let mut admitted_bytes = 0;
        // `check` reserves space only for `may_grow` commands. Others, such as `RENAME`, get no extra quota, or they
        // could grow the data without limit.
        if is_transaction && entry.commands.into_iter().any(may_grow) {
            // Raise the quota: this space was reserved earlier, even if other writes have used it since.
            stamp.quota = stamp
                .quota
                .max(self.data_bytes() + GROWTH * work.entry.0.len() as u64);
            // A share is far smaller than the quota, so it gets a tighter estimate.
            admitted_bytes = self.data_bytes() + 2 * estimate_growth(&entry) + SHARE_MARGIN_BYTES;
        }

        let entry = StoreEntry {
            stamp,
            admitted_bytes,
            watched: Arguments::default(),
            ..entry
        };
        let _ = self.apply_whole(entry, clients, out.as_deref_mut())?;

        let paused = self.paused.as_mut().and_then(|it| it.replies.as_mut());
        if let Some(out) = paused.or(out).filter(|_| is_transaction) {
            out.drain(..out.len() - RespReplies::elements(out).0.len());
        }

        let events = self.config.events;
        self.load_items(database, &work.items.0, &mut |key| {
            events.publish(clients, EventClass::Generic, "restore", database, key)
        })
    }

    /// Serves a read-only operation.
    pub fn query_shard(
        &self,
        operation: &ShardOperation,
        stamp: EntryStamp,
        clients: &mut RedisClients,
    ) -> Result<ShardResponse, EntryError> {
        let mut read = |work: &ShardWork, bytes_max| {
            let mut replies = Vec::new();
            let executed = self.execute_reads(&work.entry.0, stamp, bytes_max, &mut replies)?;
            clients.work += executed.work;
            Ok::<_, EntryError>(Blob(replies))
        };

        Ok(match operation {
            ShardOperation::Read { work, bytes_max } => {
                let entry = StoreEntry::parse(&work.entry.0)?;
                // A busy shard always has some key locked, so reads of the whole keyspace do not wait for locks.
                match self
                    .rejection(&entry, work.epoch)
                    .filter(|it| *it != ShardResponse::Busy || !entry.is_global())
                {
                    Some(rejection) => rejection,
                    None => {
                        ShardResponse::Executed(read(work, STORE_REPLY_BYTES_MAX.min(*bytes_max))?)
                    }
                }
            }
            ShardOperation::Inspect { work, is_dirty } => {
                let entry = StoreEntry::parse(&work.entry.0)?;
                let rejection = self.rejection(&entry, work.epoch);
                if let Some(rejection) =
                    rejection.filter(|it| !is_dirty || *it != ShardResponse::Busy)
                {
                    return Ok(rejection);
                }

                let version = |key| {
                    if entry.commands.into_iter().any(|it| it.at(0) == b"watch") {
                        self.watch(entry.database, key, stamp.now_ms)
                    } else {
                        self.key_version(entry.database, key, stamp.now_ms)
                    }
                };
                ShardResponse::Inspected {
                    reply: read(work, STORE_REPLY_BYTES_MAX)?,
                    version: entry.keys().next().map_or(0, version),
                }
            }
            ShardOperation::Export(transfer, cursor) => self.export(transfer, *cursor),
            ShardOperation::IsIdle
                if self.transactions().is_none_or(ParticipantState::is_empty) =>
            {
                ShardResponse::Done
            }
            ShardOperation::IsIdle => ShardResponse::Busy,
            _ => return Err(EntryError::Malformed),
        })
    }

    /// Returns the rejection if the work can neither run nor be prepared.
    pub(super) fn check(
        &mut self,
        id: Option<TransactionId>,
        work: &ShardWork,
        stamp: EntryStamp,
        clients: &mut RedisClients,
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

        let growth = estimate_growth(&entry) + work.items.0.len() as u64;
        let shares = if work.items.0.is_empty() {
            let growing = entry.commands.filter(|args| may_grow(*args));
            self.share_scopes(growing.flat_map(keys_of))
        } else {
            self.share_scopes(entry.keys())
        };

        let promised = prepared
            .into_iter()
            .flat_map(BTreeMap::values)
            .map(|it| &it.1);
        let bytes: usize = promised
            .chain([work])
            .map(|it| it.entry.0.len() + it.items.0.len())
            .sum();
        let wanted = growth.max(bytes as u64);

        let quota = if growth > 0 && self.config.policy.order().is_some() {
            self.make_room_for(&StoreEntry { stamp, ..entry }, &shares, wanted, clients)
        } else {
            stamp.quota
        };

        let is_exceeded =
            |scope| self.scope_bytes(scope) + wanted > self.scope_bytes_max(scope, quota);
        let is_full = self.data_bytes() + bytes as u64 > quota
            || shares.into_iter().any(is_exceeded)
            || self.data_bytes() + growth > hard_quota(quota);
        Ok((growth > 0 && is_full).then_some(ShardResponse::Full))
    }

    pub(super) fn prepare_work(
        &mut self,
        id: TransactionId,
        primary: ShardId,
        work: ShardWork,
        wants_items: bool,
    ) -> Result<ShardResponse, EntryError> {
        let entry = StoreEntry::parse(&work.entry.0)?;
        let mut items = Blob::default();
        if wants_items {
            let keys = || entry.commands.flat_map(keys_of);
            let values =
                keys().filter_map(|key| self.database(entry.database)?.get(key, self.clock));
            if values.map(QuotaSize::weight).sum::<usize>() > STORE_GATHERED_BYTES_MAX {
                return Ok(ShardResponse::TooLarge);
            }
            keys().for_each(|key| self.dump_item(entry.database, key, &mut items.0));
        }
        let clock = self.clock;
        let transactions = &mut self.shard().transactions;
        transactions.locks.extend(entry.keys().map(Vec::from));
        transactions.is_all_locked |= entry.locks_all_keys();
        transactions.prepared.insert(id, (primary, work));
        Ok(ShardResponse::Prepared { items, clock })
    }

    /// Appends a key and its value to `out`, if the key exists.
    pub(crate) fn dump_item(&self, database: u8, key: &[u8], out: &mut Vec<u8>) {
        if let Some(item) = self
            .database(database)
            .and_then(|keys| keys.get(key, self.clock))
        {
            write_item(out, key, item);
        }
    }

    /// Stores serialised keys and values, and gives them new versions.
    pub fn load_items(
        &mut self,
        database: u8,
        items: &[u8],
        on_loaded: &mut dyn FnMut(&[u8]),
    ) -> Result<(), EntryError> {
        if items.is_empty() {
            return Ok(());
        }
        let keys = self.databases[..STORE_DATABASES].get_mut(usize::from(database));
        let (keys, items) = keys
            .zip(SnapshotLoader::items(items))
            .ok_or(EntryError::Malformed)?;
        for (key, item) in items.into_entries() {
            keys.put(&key, item.value, item.expires);
            if self.config.policy.order().is_some() {
                keys.touch(&key, |_| {
                    AccessStamp::new(self.clock, AccessStamp::FIRST_COUNT)
                });
            }
            on_loaded(&key);
        }
        Ok(())
    }

    fn has_ended(&self, transfer: &SlotTransfer) -> bool {
        self.shard
            .as_ref()
            .is_some_and(|shard| shard.epoch >= transfer.number)
    }

    /// Stops accepting new commands for the blocks in `transfer`. Transactions that are already prepared can still
    /// change those blocks.
    pub(super) fn freeze(&mut self, transfer: &SlotTransfer) -> ShardResponse {
        if self.has_ended(transfer) {
            return ShardResponse::Done;
        }
        let shard = self.shard();
        shard.is_moving = true;
        shard.owned = shard
            .owned
            .iter()
            .filter(|it| !transfer.blocks.has(*it))
            .collect();
        if shard.transactions.has_locks_in(&transfer.blocks) {
            ShardResponse::Busy
        } else {
            ShardResponse::Done
        }
    }

    pub(super) fn export(
        &self,
        transfer: &SlotTransfer,
        (database, from): ExportCursor,
    ) -> ShardResponse {
        let mut chunk = TransferChunk {
            database,
            version: self
                .databases
                .iter()
                .map(|it| it.changes)
                .max()
                .unwrap_or(0),
            clock: self.clock,
            ..TransferChunk::default()
        };

        let entries = self
            .database(database)
            .into_iter()
            .flat_map(|keys| keys.items.iter_from(from));
        let mut last = None;
        for (visits, (hash, key, item)) in entries.enumerate() {
            let is_full = visits >= CHUNK_VISITS || chunk.items.0.len() >= CHUNK_BYTES;
            if last.replace(hash) != Some(hash) && is_full {
                return ShardResponse::Exported(chunk, Some((database, hash)));
            }
            if transfer.blocks.has_key(key) {
                write_item(&mut chunk.items.0, key, item);
            }
        }

        let next =
            (usize::from(database) + 1..STORE_DATABASES).find(|it| !self.databases[*it].is_empty());
        ShardResponse::Exported(chunk, next.map(|next| (next as u8, 0)))
    }

    pub(super) fn import(
        &mut self,
        transfer: &SlotTransfer,
        chunk: &TransferChunk,
    ) -> Result<ShardResponse, EntryError> {
        if self.has_ended(transfer) {
            return Ok(ShardResponse::Done);
        }
        self.shard().is_moving = true;
        // A prepared `FLUSHALL` must not delete keys that were written after the flush was prepared.
        if self.shard().transactions.has_locks_in(&transfer.blocks) {
            return Ok(ShardResponse::Busy);
        }
        self.clock = self.clock.max(chunk.clock);
        for keys in &mut self.databases[..STORE_DATABASES] {
            keys.changes = keys.changes.max(chunk.version);
        }
        self.load_items(chunk.database, &chunk.items.0, &mut |_| {})?;
        Ok(ShardResponse::Done)
    }

    pub(super) fn adopt(&mut self, transfer: &SlotTransfer) -> ShardResponse {
        if self.maybe_end(transfer) {
            let shard = self.shard();
            shard.owned = shard.owned.iter().chain(transfer.blocks.iter()).collect();
        }
        ShardResponse::Done
    }

    pub(super) fn release(&mut self, transfer: &SlotTransfer) -> ShardResponse {
        if self.maybe_end(transfer) {
            for keys in &mut self.databases[..STORE_DATABASES] {
                keys.remove_matching(&|key, _| transfer.blocks.has_key(key));
                keys.absent = Default::default();
            }
        }
        ShardResponse::Done
    }

    fn maybe_end(&mut self, transfer: &SlotTransfer) -> bool {
        let is_new = !self.has_ended(transfer);
        if is_new {
            let shard = self.shard();
            shard.epoch = transfer.number;
            shard.is_moving = false;
        }
        is_new
    }
}

fn estimate_growth(entry: &StoreEntry<'_>) -> u64 {
    let growing = entry.commands.filter(|args| may_grow(*args));
    growing.map(stored_bytes).sum()
}

pub(super) fn may_grow(args: Arguments<'_>) -> bool {
    commands::find_command(args.at(0)).is_some_and(|it| it.may_grow)
}
