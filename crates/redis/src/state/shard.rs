//! The data as one shard of several: what it owns, and its operations.
//!
//! Invariant: a command runs only on keys that the shard owns, that are not moving, and that are not locked.

use super::State;
use super::participant::Transactions;
use crate::STORE_REPLY_BYTES_MAX;
use crate::arguments::Arguments;
use crate::budget::BOUNDED_VERSION;
use crate::clients::Clients;
use crate::commands;
use crate::entry::{self, BadEntry, Entry, Stamp};
use crate::sharding::{
    Answer, BLOCKS, Blob, Blocks, Directory, Operation, Replies, Work, block_of,
};
use alloc::boxed::Box;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

/// The next part of a long operation may take this long.
const PART_PATIENCE_MS: u64 = 5000;

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Shard {
    /// The blocks that it serves.
    pub owned: Blocks,
    /// The last transfer that has ended here, and whether a later one has begun.
    pub epoch: u64,
    pub is_moving: bool,
    pub transactions: Transactions,
    /// Long operations whose end has not come: name, time of the last part, bytes.
    parts: Vec<(u64, u64, Blob)>,
    /// Only the first shard has these.
    directory: Option<Directory>,
    boots: u64,
}

impl State {
    /// A new shard, which owns nothing.
    pub fn of_shard() -> Self {
        Self {
            shard: Some(Box::default()),
            ..Self::default()
        }
    }

    pub fn directory(&self) -> Option<&Directory> {
        self.shard.as_ref()?.directory.as_ref()
    }

    pub fn is_split(&self) -> bool {
        self.directory().is_some_and(Directory::is_split)
    }

    pub fn transactions(&self) -> Option<&Transactions> {
        Some(&self.shard.as_ref()?.transactions)
    }

    pub(super) fn shard(&mut self) -> &mut Shard {
        self.shard.get_or_insert_with(|| {
            Box::new(Shard {
                owned: Blocks::ALL,
                ..Shard::default()
            })
        })
    }

    /// Can it run an entry of a node that may not know of other shards?
    pub fn admits(&self, entry: &Entry<'_>) -> bool {
        self.shard.as_ref().is_none_or(|shard| {
            self.obstacle(entry, shard.epoch).is_none() && !(self.is_split() && entry.is_global())
        })
    }

    /// Why the entry cannot run now.
    pub(super) fn obstacle(&self, entry: &Entry<'_>, epoch: u64) -> Option<Answer> {
        let shard = self.shard.as_ref()?;
        let is_owned = |key| block_of(key).is_none_or(|block| shard.owned.has(block));
        let has_changed = shard.is_moving || shard.epoch != epoch;
        if !entry.keys().all(is_owned) || has_changed && entry.is_global() {
            return Some(Answer::Moved);
        }
        shard.transactions.blocks(entry).then_some(Answer::Busy)
    }

    /// Executes an entry that is an operation. Only the node that answers needs the replies of commands.
    pub fn operate(
        &mut self,
        entry: &[u8],
        clients: &mut Clients,
        answers: bool,
    ) -> Result<Answer, BadEntry> {
        let (stamp, _) = entry::parse_part(entry)?;
        self.clock = self.clock.max(stamp.now_ms);
        let operation = match Operation::parse(entry)? {
            Operation::Part {
                name,
                offset,
                bytes,
                is_last,
            } => {
                let Some(whole) = self.add_part((name, offset), &bytes.0, stamp.quota) else {
                    return Ok(Answer::Busy);
                };
                if !is_last {
                    let clock = self.clock;
                    self.shard().parts.push((name, clock, whole));
                    return Ok(Answer::Done);
                }
                Operation::parse(&whole.0)?
            }
            operation => operation,
        };
        let work = match self.change(operation, stamp, clients)? {
            Next::Answer(answer) => return Ok(answer),
            Next::Run(work) => work,
        };
        let mut replies = Vec::new();
        self.run(&work, stamp, clients, answers.then_some(&mut replies))?;
        Ok(Answer::Executed(Blob(replies)))
    }

    /// Discards an entry. If it would have finished a transaction, the prepared work is discarded too: otherwise its
    /// keys would stay locked, and recovery would propose it again.
    pub fn skip(&mut self, entry: &[u8]) {
        if entry::is_operation(entry)
            && let Ok(Operation::Finish { id, .. }) = Operation::parse(entry)
        {
            self.shard().transactions.unlock(id);
        }
    }

    fn change(
        &mut self,
        operation: Operation,
        stamp: Stamp,
        clients: &mut Clients,
    ) -> Result<Next, BadEntry> {
        Ok(Next::Answer(match operation {
            Operation::Run(work) => match self.check(None, &work, stamp.quota)? {
                Some(refusal) => refusal,
                None => return Ok(Next::Run(work)),
            },
            Operation::Prepare {
                id,
                primary,
                work,
                wants_items,
            } => match self.check(Some(id), &work, stamp.quota)? {
                Some(refusal) => refusal,
                None => self.prepare_work((id, primary), work, wants_items)?,
            },
            Operation::Decide {
                id,
                others,
                work,
                finished,
            } => {
                self.shard().transactions.forget(&finished);
                match self.check(Some(id), &work, stamp.quota)? {
                    Some(refusal) => refusal,
                    None if self.shard().transactions.maybe_commit(id, others) => {
                        return Ok(Next::Run(work));
                    }
                    None => Answer::Aborted,
                }
            }
            Operation::Finish { id, is_committed } => match self.shard().transactions.unlock(id) {
                Some(work) if is_committed => return Ok(Next::Run(work)),
                _ => Answer::Done,
            },
            Operation::Resolve(id) => self.shard().transactions.resolve(id),
            Operation::Forget(id) => {
                self.shard().transactions.forget(&[id]);
                Answer::Done
            }
            Operation::Freeze(transfer) => self.freeze(&transfer),
            Operation::Import(transfer, piece) => self.import(&transfer, &piece)?,
            Operation::Adopt(transfer) => self.adopt(&transfer),
            Operation::Release(transfer) => self.release(&transfer),
            Operation::Hello => {
                self.shard().boots += 1;
                Answer::Welcome {
                    boot: self.shard().boots,
                    version: self.directory_version(),
                }
            }
            Operation::Publish(directory) => self.publish(directory),
            read => self.query(&read, stamp, clients)?,
        }))
    }

    fn directory_version(&self) -> u64 {
        self.directory().map_or(0, |it| it.version)
    }

    fn publish(&mut self, directory: Directory) -> Answer {
        let is_whole = directory.owners.len() == BLOCKS && directory.goal.len() == BLOCKS;
        if !is_whole || directory.version != self.directory_version() + 1 {
            return Answer::Conflict;
        }
        self.shard().directory = Some(directory);
        Answer::Done
    }

    /// Takes out what has come of a long operation, with this part. `None` if it has to begin again.
    fn add_part(&mut self, (name, offset): (u64, usize), bytes: &[u8], quota: u64) -> Option<Blob> {
        let (clock, parts) = (self.clock, &mut self.shard().parts);
        let place = parts.iter().position(|it| it.0 == name);
        let mut whole = place.map_or_else(Blob::default, |place| parts.remove(place).2);
        parts.retain(|it| clock - it.1 < PART_PATIENCE_MS);
        let others: usize = parts.iter().map(|it| it.2.0.len()).sum();
        if whole.0.len() != offset || others as u64 > quota / 8 {
            // The clock stands still after it has jumped ahead, so refusals make abandoned parts older, too.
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
        work: &Work,
        mut stamp: Stamp,
        clients: &mut Clients,
        mut out: Option<&mut Vec<u8>>,
    ) -> Result<(), BadEntry> {
        /// A stored key is at most so many times larger than its command.
        const GROWTH: u64 = 32;
        let entry = Entry::parse(&work.entry.0)?;
        let (database, is_transaction) = (entry.database, entry.is_transaction);
        // `check` promises nothing to other commands, and `RENAME` must not grow the data without limit.
        let may_grow =
            |words: Arguments<'_>| commands::find(words.at(0)).is_some_and(|it| it.may_grow);
        if is_transaction
            && (entry.version < BOUNDED_VERSION || entry.commands.into_iter().any(may_grow))
        {
            // The room was promised, even if others have taken it since.
            stamp.quota = stamp
                .quota
                .max(self.bytes() + GROWTH * work.entry.0.len() as u64);
        }
        let entry = Entry {
            stamp,
            watched: Arguments::default(),
            ..entry
        };
        let _ = self.apply_whole(entry, clients, out.as_deref_mut())?;
        if let Some(out) = out.filter(|_| is_transaction) {
            out.drain(..out.len() - Replies::within(out).0.len());
        }
        self.load(database, &work.items.0)
    }

    /// Answers an operation that changes nothing.
    pub fn query(
        &self,
        operation: &Operation,
        stamp: Stamp,
        clients: &mut Clients,
    ) -> Result<Answer, BadEntry> {
        let mut replies = Vec::new();
        Ok(match operation {
            Operation::Read { work, bytes_max } => {
                let entry = Entry::parse(&work.entry.0)?;
                // A busy shard always has some lock, so a read of all keys does not wait for them.
                match self
                    .obstacle(&entry, work.epoch)
                    .filter(|it| *it != Answer::Busy || !entry.is_global())
                {
                    Some(obstacle) => obstacle,
                    None => {
                        let executed = self.read(
                            &work.entry.0,
                            stamp,
                            STORE_REPLY_BYTES_MAX.min(*bytes_max),
                            &mut replies,
                        )?;
                        clients.work += executed.work;
                        Answer::Executed(Blob(replies))
                    }
                }
            }
            Operation::Inspect { work, is_dirty } => {
                let entry = Entry::parse(&work.entry.0)?;
                let obstacle = self.obstacle(&entry, work.epoch);
                if let Some(obstacle) = obstacle.filter(|it| !is_dirty || *it != Answer::Busy) {
                    return Ok(obstacle);
                }
                let executed =
                    self.read(&work.entry.0, stamp, STORE_REPLY_BYTES_MAX, &mut replies)?;
                clients.work += executed.work;
                let version = |key| self.version(entry.database, key, stamp.now_ms);
                Answer::Inspected {
                    reply: Blob(replies),
                    version: entry.keys().next().map_or(0, version),
                }
            }
            Operation::Export(transfer, cursor) => self.export(transfer, *cursor),
            Operation::IsIdle if self.transactions().is_none_or(Transactions::is_empty) => {
                Answer::Done
            }
            Operation::IsIdle => Answer::Busy,
            _ => return Err(BadEntry::Malformed),
        })
    }
}

enum Next {
    Answer(Answer),
    Run(Work),
}
