//! How subsystems read and change their tables in the system keyspace.
//!
//! Requests from subsystems do not share sessions or the write buffer with clients, and are offered to the log before
//! client requests.

use super::message::PROPOSAL_ID_BYTES;
use super::reads::ReadQueue;
use super::writes::WriteQueue;
use super::{Database, Lookup, STORE_FORWARDED_BYTES_MAX};
use crate::cluster::Cluster;
use crate::storage::Storage;
use crate::subsystem::TaskContext;
use alloc::vec::Vec;
use rayos_base::failure::Failure;
use rayos_base::oneshot::{Receiver, Sender, channel};
use rayos_base::sorted::SortedMap;
use rayos_base::time::Instant;
use rayos_raft::Member;
use rayos_redis::STORE_COMMAND_BYTES_MAX;
use rayos_redis::clients::ClientId;
use rayos_redis::entry::{self, EntryBuilder, FIRST_SYSTEM_CLIENT};
use rayos_redis::session;
use rayos_redis::state::system::{
    SystemError, SystemRequest, SystemResult, TableChanges, TableUpdate,
};
use rayos_redis::state::value::Hash;

/// System tables may exceed the data quota by the quota divided by this number.
///
/// A snapshot may exceed the quota by half, so another quarter remains for incomplete entries.
const RESERVE_DIVISOR: u64 = 4;
/// A large store leaves the rest of its margin to snapshots.
const RESERVE_BYTES_MAX: u64 = 32 << 20;

impl Database {
    /// Returns the version and contents of this node's copy of a table, or `None` if the store is not running.
    pub fn table(&self, name: &str) -> Option<(u64, Option<&Hash>)> {
        if !self.is_running() {
            return None;
        }
        let running = self.running().ok()?;
        let table = running.replica.state.table(name);
        Some(table.map_or((0, None), |(version, hash)| (version, Some(hash))))
    }

    /// The index of the last log entry that this node has applied. No table changes while it stays the same.
    pub fn applied_index(&self) -> u64 {
        self.running()
            .map_or(0, |it| it.replica.raft.applied_index())
    }

    /// Returns what has changed in this node's copy of a table since the last call, or `None` if that is not known.
    pub fn take_table_changes(&mut self, name: &str) -> Option<TableChanges> {
        let state = &mut self.running_mut().ok()?.replica.state;
        state.take_table_changes(name)
    }

    /// The number of bytes that the store may hold, not counting the reserve.
    pub fn quota_bytes(&self) -> u64 {
        self.running().map_or(0, |it| it.bootstrap.quota())
    }

    /// The number of bytes by which the tables may exceed the quota.
    pub fn reserve_bytes(&self) -> u64 {
        RESERVE_BYTES_MAX.min(self.quota_bytes() / RESERVE_DIVISOR)
    }

    /// Changes a table on all nodes; the result arrives once this node has applied the change. An empty update writes
    /// nothing, but waits until this node's tables are up to date. If the store is not running, the channel is
    /// cancelled.
    pub fn update_table(&mut self, update: TableUpdate) -> Receiver<SystemResult> {
        let (reply, receiver) = channel();
        let reserve = self.reserve_bytes();
        if let Ok(running) = self.running_mut() {
            let request =
                (!update.is_empty()).then_some(SystemRequest::TableUpdate { update, reserve });
            running.system.submit(request.as_ref(), reply);
        }
        receiver
    }
}

/// Runs [`Database::update_table`] on behalf of a shell command. Returns whether the update's conditions were met.
pub async fn update(cx: &mut TaskContext, update: TableUpdate) -> Result<bool, Failure> {
    cx.wait_until(|kernel| !kernel.get::<Storage>().is_preparing())
        .await;
    cx.with(|kernel, _| kernel.get::<Database>().check_running())?;
    let receiver = cx.with(|kernel, _| kernel.get_mut::<Database>().update_table(update));
    let result = receiver.await?;
    let is_blank = cx.with(|kernel, _| kernel.get::<Cluster>().admission_code().is_some());
    if result.is_err() && is_blank {
        return Err("this node is blank; admit it on another node, or run cluster create".into());
    }
    result.map_err(to_failure)
}

/// Converts the error of an update to that of a command.
pub(crate) fn to_failure(error: SystemError) -> Failure {
    if error == SystemError::Unavailable(session::BatchFailure::Loading) {
        return Failure::unavailable(format_args!("{error}"));
    }
    error.into()
}

#[derive(Default)]
pub(super) struct SystemQueue {
    pub writes: WriteQueue,
    /// The pending requests. A request without an entry is a read barrier.
    pending: SortedMap<ClientId, (Option<EntryBuilder>, Sender<SystemResult>)>,
    /// Requests that are new, or whose next part is due.
    ready: Vec<ClientId>,
    next_id: ClientId,
    /// System entries that followers have forwarded, each with its ID. They are queued while the log is busy. If they
    /// were dropped instead, client writes could starve them.
    pub forwarded: Vec<Vec<u8>>,
    /// Whether `poll` has work to do.
    pub is_due: bool,
}

impl SystemQueue {
    /// Creates the queue. `origin` must differ from the origin used for client writes.
    pub(super) fn new(origin: Member, entry_bytes_max: usize) -> Self {
        Self {
            writes: WriteQueue::new(origin, entry_bytes_max),
            next_id: FIRST_SYSTEM_CLIENT,
            ..Self::default()
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    pub(super) fn submit(&mut self, request: Option<&SystemRequest>, reply: Sender<SystemResult>) {
        let builder = request.map(EntryBuilder::system);
        if builder
            .as_ref()
            .is_some_and(|it| it.as_bytes().len() > STORE_COMMAND_BYTES_MAX)
        {
            return reply.send(Err(SystemError::TooLong));
        }
        self.pending.insert(self.next_id, (builder, reply));
        self.ready.push(self.next_id);
        self.next_id += 1;
        self.is_due = true;
    }

    /// Starts the requests that are ready.
    pub(super) fn poll(&mut self, now: Instant, node: u8, reads: &mut ReadQueue) {
        self.is_due = false;
        for id in core::mem::take(&mut self.ready) {
            if let Some((Some(builder), _)) = self.pending.get_mut(&id) {
                let part = builder.next_part((node.into(), id));
                if let Err(failure) = self.writes.add(now, id, part, None) {
                    self.fail(id, failure);
                }
            } else {
                reads.add(id);
            }
        }
    }

    /// Queues a follower's write if it is a system entry or has to wait for the clock. Returns `false` if the caller
    /// must handle the write.
    pub(super) fn maybe_queue_forwarded(&mut self, proposal: &[u8], is_clock_usable: bool) -> bool {
        let is_taken = !is_clock_usable
            || proposal
                .get(PROPOSAL_ID_BYTES..)
                .is_some_and(entry::is_system_entry);
        // The follower resends an entry that is dropped.
        let queued_bytes = || self.forwarded.iter().map(Vec::len).sum::<usize>();
        if is_taken && queued_bytes() + proposal.len() <= STORE_FORWARDED_BYTES_MAX {
            self.forwarded.push(proposal.into());
        }
        is_taken
    }

    /// Handles an applied entry. `result` is `None` for a part of a longer entry.
    pub(super) fn on_applied(&mut self, id: ClientId, result: Option<SystemResult>) {
        if let Some(result) = result {
            self.complete(id, result);
        } else if let Some((Some(builder), _)) = self.pending.get_mut(&id)
            && builder.advance_part()
        {
            self.ready.push(id);
            self.is_due = true;
        } else {
            self.fail(id, session::BatchFailure::Busy);
        }
    }

    pub(super) fn fail(&mut self, id: ClientId, failure: session::BatchFailure) {
        self.complete(id, Err(SystemError::Unavailable(failure)));
    }

    /// Sends the result of request `id`. IDs of Redis clients are ignored.
    pub(super) fn complete(&mut self, id: ClientId, result: SystemResult) {
        if let Some((_, reply)) = self.pending.remove(&id) {
            reply.send(result);
            // Poll again, because the next read round may have been waiting for this request.
            self.is_due = true;
        }
    }
}
