//! The state as one shard of several: block ownership and operations.
//!
//! Invariant: a command runs only on keys that the shard owns, that are not moving, and that are not locked.

use super::StoreState;
use super::participant::ParticipantState;
use crate::STORE_REPLY_BYTES_MAX;
use crate::arguments::Arguments;
use crate::budget::BOUNDED_VERSION;
use crate::clients::RedisClients;
use crate::commands;
use crate::entry::{self, EntryError, EntryStamp, StoreEntry};
use crate::resp::RespReplies;
use crate::sharding::{
    BLOCKS, Blob, ShardDirectory, ShardOperation, ShardResponse, ShardWork, SlotBlockSet, block_of,
};
use alloc::boxed::Box;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

/// Maximum time between the parts of a long operation.
const PART_TIMEOUT_MS: u64 = 5000;

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Shard {
    /// The blocks that this shard serves.
    pub owned: SlotBlockSet,
    /// The last transfer that has ended here, and whether a later one has begun.
    pub epoch: u64,
    pub is_moving: bool,
    pub transactions: ParticipantState,
    /// Incomplete long operations: name, time of the last part, bytes.
    parts: Vec<(u64, u64, Blob)>,
    /// Only the first shard has these.
    directory: Option<ShardDirectory>,
    boots: u64,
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

    /// Whether this shard can run an entry from a node that may be unaware of other shards.
    pub fn admits(&self, entry: &StoreEntry<'_>) -> bool {
        self.shard.as_ref().is_none_or(|shard| {
            self.rejection(entry, shard.epoch).is_none() && !(self.is_split() && entry.is_global())
        })
    }

    /// Why the entry cannot run now.
    pub(super) fn rejection(&self, entry: &StoreEntry<'_>, epoch: u64) -> Option<ShardResponse> {
        let shard = self.shard.as_ref()?;
        let is_owned = |key| block_of(key).is_none_or(|block| shard.owned.has(block));
        let has_changed = shard.is_moving || shard.epoch != epoch;
        if !entry.keys().all(is_owned) || has_changed && entry.is_global() {
            return Some(ShardResponse::Moved);
        }
        shard
            .transactions
            .blocks(entry)
            .then_some(ShardResponse::Busy)
    }

    /// Applies an entry that holds an operation. Only the responding node needs the commands' replies.
    pub fn apply_operation(
        &mut self,
        entry: &[u8],
        clients: &mut RedisClients,
        wants_replies: bool,
    ) -> Result<ShardResponse, EntryError> {
        let (stamp, _) = entry::parse_part(entry)?;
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
        let work = match self.change(operation, stamp, clients)? {
            Next::Respond(response) => return Ok(response),
            Next::Run(work) => work,
        };
        let mut replies = Vec::new();
        self.run(&work, stamp, clients, wants_replies.then_some(&mut replies))?;
        Ok(ShardResponse::Executed(Blob(replies)))
    }

    /// Discards an entry. If it would have finished a transaction, the prepared work is discarded too: otherwise its
    /// keys would stay locked, and recovery would propose it again.
    pub fn skip(&mut self, entry: &[u8]) {
        if entry::is_operation(entry)
            && let Ok(ShardOperation::Finish { id, .. }) = ShardOperation::parse(entry)
        {
            self.shard().transactions.unlock(id);
        }
    }

    fn change(
        &mut self,
        operation: ShardOperation,
        stamp: EntryStamp,
        clients: &mut RedisClients,
    ) -> Result<Next, EntryError> {
        Ok(Next::Respond(match operation {
            ShardOperation::Run(work) => match self.check(None, &work, stamp.quota)? {
                Some(rejection) => rejection,
                None => return Ok(Next::Run(work)),
            },
            ShardOperation::Prepare {
                id,
                primary,
                work,
                wants_items,
            } => match self.check(Some(id), &work, stamp.quota)? {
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
                match self.check(Some(id), &work, stamp.quota)? {
                    Some(rejection) => rejection,
                    None if self.shard().transactions.try_commit(id, others) => {
                        return Ok(Next::Run(work));
                    }
                    None => ShardResponse::Aborted,
                }
            }
            ShardOperation::Finish { id, is_committed } => {
                match self.shard().transactions.unlock(id) {
                    Some(work) if is_committed => return Ok(Next::Run(work)),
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
            read => self.query(&read, stamp, clients)?,
        }))
    }

    fn directory_version(&self) -> u64 {
        self.directory().map_or(0, |it| it.version)
    }

    fn publish(&mut self, directory: ShardDirectory) -> ShardResponse {
        let is_whole = directory.owners.len() == BLOCKS && directory.goal.len() == BLOCKS;
        if !is_whole || directory.version != self.directory_version() + 1 {
            return ShardResponse::Conflict;
        }
        self.shard().directory = Some(directory);
        ShardResponse::Done
    }

    /// Removes a long operation's buffer and returns it with this part appended. `None` if the sender has to start
    /// again.
    fn add_part(&mut self, name: u64, offset: usize, bytes: &[u8], quota: u64) -> Option<Blob> {
        let (clock, parts) = (self.clock, &mut self.shard().parts);
        let index = parts.iter().position(|it| it.0 == name);
        let mut whole = index.map_or_else(Blob::default, |index| parts.remove(index).2);
        parts.retain(|it| clock - it.1 < PART_TIMEOUT_MS);
        let others: usize = parts.iter().map(|it| it.2.0.len()).sum();
        if whole.0.len() != offset || others as u64 > quota / 8 {
            // After a forward jump, the store's clock stalls. Each rejection therefore ages the buffered parts, so that
            // abandoned ones still expire.
            parts
                .iter_mut()
                .for_each(|it| it.1 = it.1.saturating_sub(10));
            return None;
        }
        whole.0.extend_from_slice(bytes);
        Some(whole)
    }

    /// Runs work that has passed its checks, and writes one reply for each command.
    pub fn run(
        &mut self,
        work: &ShardWork,
        mut stamp: EntryStamp,
        clients: &mut RedisClients,
        mut out: Option<&mut Vec<u8>>,
    ) -> Result<(), EntryError> {
        /// Maximum ratio of a key's stored size to the size of its command.
        const GROWTH: u64 = 32;
        let entry = StoreEntry::parse(&work.entry.0)?;
        let (database, is_transaction) = (entry.database, entry.is_transaction);
        // `check` reserves space only for `may_grow` commands. Others, such as `RENAME`, get no extra quota, or they
        // could grow the data without limit.
        let may_grow =
            |args: Arguments<'_>| commands::find(args.at(0)).is_some_and(|it| it.may_grow);
        if is_transaction
            && (entry.version < BOUNDED_VERSION || entry.commands.into_iter().any(may_grow))
        {
            // The space was reserved, even if other writes have used it since.
            stamp.quota = stamp
                .quota
                .max(self.bytes() + GROWTH * work.entry.0.len() as u64);
        }
        let entry = StoreEntry {
            stamp,
            watched: Arguments::default(),
            ..entry
        };
        let _ = self.apply_whole(entry, clients, out.as_deref_mut())?;
        if let Some(out) = out.filter(|_| is_transaction) {
            out.drain(..out.len() - RespReplies::elements(out).0.len());
        }
        self.load(database, &work.items.0)
    }

    /// Serves a read-only operation.
    pub fn query(
        &self,
        operation: &ShardOperation,
        stamp: EntryStamp,
        clients: &mut RedisClients,
    ) -> Result<ShardResponse, EntryError> {
        let mut replies = Vec::new();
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
                        let executed = self.read(
                            &work.entry.0,
                            stamp,
                            STORE_REPLY_BYTES_MAX.min(*bytes_max),
                            &mut replies,
                        )?;
                        clients.work += executed.work;
                        ShardResponse::Executed(Blob(replies))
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
                let executed =
                    self.read(&work.entry.0, stamp, STORE_REPLY_BYTES_MAX, &mut replies)?;
                clients.work += executed.work;
                let version = |key| self.version(entry.database, key, stamp.now_ms);
                ShardResponse::Inspected {
                    reply: Blob(replies),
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
}

enum Next {
    Respond(ShardResponse),
    Run(ShardWork),
}
