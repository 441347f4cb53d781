//! How subsystems read and change their tables in the system keyspace.
//!
//! Their requests share neither sessions nor the write buffer with clients, and are offered to the log first.

use super::message::{LABEL_BYTES, Message};
use super::reads::Reads;
use super::writes::{Lead, Writes};
use super::{DATABASE_FORWARDED_BYTES_MAX, Database};
use crate::cluster::Cluster;
use crate::storage::Storage;
use crate::subsystem::Cx;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use rayos_base::failure::Failure;
use rayos_base::oneshot::{Answer, Reply, question};
use rayos_base::time::Instant;
use rayos_peer::Channel;
use rayos_raft::{Member, Raft};
use rayos_redis::STORE_COMMAND_BYTES_MAX;
use rayos_redis::clients::ClientId;
use rayos_redis::entry::{self, Draft, FIRST_SYSTEM_CLIENT};
use rayos_redis::session;
use rayos_redis::state::system::{SystemError, SystemRequest, SystemResult, Update};
use rayos_redis::state::value::Hash;

/// The reserve is a quarter of the quota. A snapshot may exceed the quota by half; incomplete entries take the rest.
const QUOTA_OVER_RESERVE: u64 = 4;

impl Database {
    /// This node's copy of a table, and the number of its last change. `None` while there is no data at all.
    pub fn table(&self, name: &str) -> Option<(u64, Option<&Hash>)> {
        let table = self.running().ok()?.replica.state.table(name);
        Some(table.map_or((0, None), |(version, hash)| (version, Some(hash))))
    }

    /// Changes a table on all nodes; the answer comes when this node has applied the change. An empty update writes
    /// nothing, but waits until this node's tables are up to date. A node without data cancels the answer.
    pub fn update(&mut self, update: Update) -> Answer<SystemResult> {
        let (reply, answer) = question();
        if let Ok(running) = self.running_mut() {
            let reserve = running.founding.quota() / QUOTA_OVER_RESERVE;
            let request = (!update.is_empty()).then_some(SystemRequest::Update { update, reserve });
            running.system.submit(request.as_ref(), reply);
        }
        answer
    }
}

/// [`Database::update`] for a shell command. Returns whether the conditions held.
pub async fn update(cx: &mut Cx, update: Update) -> Result<bool, Failure> {
    cx.until(|around| !around.get::<Storage>().is_preparing())
        .await;
    cx.with(|around, _| around.get::<Database>().check_data())?;
    let answer = cx.with(|around, _| around.get_mut::<Database>().update(update));
    Ok(answer.await??)
}

pub struct SystemQueue {
    pub writes: Writes,
    /// A request without a draft is a read barrier.
    pending: BTreeMap<ClientId, (Option<Draft>, Reply<SystemResult>)>,
    /// Requests that are new, or whose next part is due.
    ready: Vec<ClientId>,
    next_id: ClientId,
    /// Labelled entries from followers. Dropping them while the log is busy would let clients starve them.
    forwarded: Vec<Vec<u8>>,
    /// `poll` has work to do.
    pub is_due: bool,
}

impl SystemQueue {
    /// `origin` must differ from that of the clients' writes.
    pub const fn new(origin: Member, entry_bytes_max: usize) -> Self {
        Self {
            writes: Writes::new(origin, entry_bytes_max),
            pending: BTreeMap::new(),
            ready: Vec::new(),
            next_id: FIRST_SYSTEM_CLIENT,
            forwarded: Vec::new(),
            is_due: false,
        }
    }

    pub fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    pub fn submit(&mut self, request: Option<&SystemRequest>, reply: Reply<SystemResult>) {
        let draft = request.map(Draft::system);
        if draft
            .as_ref()
            .is_some_and(|it| it.bytes().len() > STORE_COMMAND_BYTES_MAX)
        {
            return reply.send(Err(SystemError::TooLong));
        }
        self.pending.insert(self.next_id, (draft, reply));
        self.ready.push(self.next_id);
        self.next_id += 1;
        self.is_due = true;
    }

    /// Starts the requests that are ready, and fails those that have timed out.
    pub fn poll(&mut self, now: Instant, node: u8, reads: &mut Reads) {
        self.is_due = false;
        for id in core::mem::take(&mut self.ready) {
            if let Some((Some(draft), _)) = self.pending.get_mut(&id) {
                let part = draft.next_part((node.into(), id));
                if let Err(failure) = self.writes.add(now, id, part, None) {
                    self.fail(id, failure);
                }
            } else {
                reads.add(id);
            }
        }
        while let Some((id, failure)) = self.writes.give_up(now) {
            self.fail(id, failure);
        }
    }

    /// Takes a follower's write if it is a system entry, or has to wait for the clock.
    pub fn maybe_accept(&mut self, labelled: &[u8], is_clock_usable: bool) -> bool {
        let is_taken =
            !is_clock_usable || labelled.get(LABEL_BYTES..).is_some_and(entry::is_system);
        // The follower resends an entry that is dropped.
        if is_taken
            && self.forwarded.iter().map(Vec::len).sum::<usize>() + labelled.len()
                <= DATABASE_FORWARDED_BYTES_MAX
        {
            self.forwarded.push(labelled.into());
        }
        is_taken
    }

    /// Offers the entries to the log, or sends them to the leader. Call it before doing that with those of clients.
    pub fn flush(
        &mut self,
        now: Instant,
        raft: &mut Raft,
        cluster: &mut Cluster,
        mut propose: impl FnMut(&mut Raft, Vec<u8>) -> bool,
    ) {
        let is_leader = raft.leader_node() == Some(raft.me().node);
        self.forwarded
            .retain(|entry| is_leader && !propose(raft, entry.clone()));
        let Some(node) = raft.leader_node() else {
            return;
        };
        let lead = Lead {
            node,
            term: raft.term(),
        };
        while let Some((number, entry)) = self.writes.next(now, lead) {
            let is_sent = if is_leader {
                propose(raft, entry)
            } else {
                let mut message = Vec::new();
                Message::Write(&entry).emit(&mut message);
                cluster.send(node.0, Channel::Store, &message).is_ok()
            };
            if !is_sent {
                return self.writes.put_back(number);
            }
        }
    }

    /// An entry was applied; a part of one has no result.
    pub fn on_applied(&mut self, id: ClientId, result: Option<SystemResult>) {
        if let Some(result) = result {
            self.complete(id, result);
        } else if let Some((Some(draft), _)) = self.pending.get_mut(&id)
            && draft.advance()
        {
            self.ready.push(id);
            self.is_due = true;
        } else {
            self.fail(id, session::Failure::Busy);
        }
    }

    pub fn fail(&mut self, id: ClientId, failure: session::Failure) {
        self.complete(id, Err(SystemError::Unavailable(failure)));
    }

    /// Ignores the IDs of clients.
    pub fn complete(&mut self, id: ClientId, result: SystemResult) {
        if let Some((_, reply)) = self.pending.remove(&id) {
            reply.send(result);
            // The next round of reads may have waited for this one.
            self.is_due = true;
        }
    }
}
