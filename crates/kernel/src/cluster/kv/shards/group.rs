//! This node's replica of a shard, and the calls that it serves as leader.

use super::journal::LogRetention;
use super::outbox::ShardOutbox;
use super::{ProposalId, Replica, ShardMessage};
use crate::cluster::kv::message::PROPOSAL_ID_BYTES;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use rayos_base::time::{Duration, Instant};
use rayos_raft::{RaftError, ReadState, ReadTicket};
use rayos_redis::clients::RedisClients;
use rayos_redis::entry::{self, EntryStamp};
use rayos_redis::sharding::{Blob, ShardId, ShardOperation};
use rayos_wal::Lsn;

/// Minimum memory for a replica's log.
pub const LOG_BYTES_MIN: usize = 256 * 1024;
pub const ELECTION_TIMEOUT: Duration = Duration::from_millis(300);

/// Rounds up to a multiple of slightly more than the heartbeat period, so that the heartbeats of idle leaders share one
/// message.
pub fn align_to_heartbeat(at: Instant) -> Instant {
    const BEAT_NS: u64 = 110_000_000;
    Instant::from_nanos(at.as_nanos().div_ceil(BEAT_NS).saturating_mul(BEAT_NS))
}

pub struct ShardGroup {
    pub replica_id: u32,
    /// `None` for the first shard.
    pub replica: Option<Box<Replica>>,
    pub calls: ShardCallQueue,
    pub retention: LogRetention,
    /// The shard's last known size, and the size that the other members have space for.
    pub bytes: u64,
    pub quota: u64,
    /// Entries plus reads as of the last report, and their rate per second.
    pub last_count: Option<u64>,
    pub rate: u64,
}

#[derive(Default)]
pub struct ShardCallQueue {
    /// Reads are ready, but the last step had no time for them.
    has_backlog: bool,
    writes: VecDeque<Vec<u8>>,
    reads: VecDeque<(Option<ReadTicket>, Vec<u8>)>,
    bytes: usize,
    pub reads_served: u64,
}

impl ShardGroup {
    pub fn new(replica_id: u32, replica: Option<Box<Replica>>, needed_from: Lsn) -> Self {
        Self {
            replica_id,
            replica,
            calls: ShardCallQueue::default(),
            retention: LogRetention::new(needed_from),
            bytes: 0,
            quota: u64::MAX,
            last_count: None,
            rate: 0,
        }
    }

    pub fn send(&mut self, shard: ShardId, outbox: &mut ShardOutbox) {
        while let Some((to, message)) = self.replica.as_mut().and_then(|it| it.raft.next_message())
        {
            let mut bytes = Vec::with_capacity(128);
            message.emit(&mut bytes);
            outbox.send(to.0, ShardMessage::Raft(shard, Blob(bytes)));
        }
    }

    pub fn next_deadline(&self, now: Instant) -> Option<Instant> {
        if self.calls.has_backlog {
            return Some(now);
        }
        let replica = self.replica.as_ref()?;
        let at = replica.next_deadline(now)?;
        Some(if replica.is_leader() && at > now {
            align_to_heartbeat(at)
        } else {
            at
        })
    }
}

impl ShardCallQueue {
    pub const fn is_idle(&self) -> bool {
        self.bytes == 0
    }

    /// Queues a call, and returns whether it was accepted. The caller resends rejected calls.
    pub fn try_push(&mut self, is_read: bool, entry: Vec<u8>, bytes_max: usize) -> bool {
        let is_operation = ProposalId::split(&entry).is_ok_and(|(_, it)| entry::is_operation(it));
        if !is_operation || self.bytes > bytes_max.max(LOG_BYTES_MIN) {
            return false;
        }
        self.bytes += entry.len();
        match is_read {
            true => self.reads.push_back((None, entry)),
            false => self.writes.push_back(entry),
        }
        true
    }

    pub fn step(
        &mut self,
        now: Instant,
        (shard, replica): (ShardId, &mut Replica),
        stamp: &mut dyn FnMut() -> EntryStamp,
        outbox: &mut ShardOutbox,
        clients: &mut RedisClients,
        slice_end: usize,
    ) {
        for (proposal, response) in core::mem::take(&mut replica.responses) {
            outbox.respond(now, (shard, proposal), &response, false);
        }
        if !replica.is_leader() || replica.error.is_some() {
            // The callers retry with the next leader.
            (self.writes, self.reads, self.bytes) = Default::default();
        }
        let raft = &mut replica.raft;
        while raft.uncommitted_bytes() < LOG_BYTES_MIN as u64 / 4
            && let Some(entry) = self.writes.front_mut()
        {
            if entry::stamp(&mut entry[PROPOSAL_ID_BYTES..], stamp()).is_ok()
                && let Err(RaftError::Full | RaftError::TransferInProgress) =
                    raft.propose(entry[..].into())
            {
                break;
            }
            self.bytes -= entry.len();
            self.writes.pop_front();
        }
        let mut shared = None;
        self.has_backlog = false;
        self.reads.retain_mut(|(ticket, entry)| {
            *ticket = ticket.or_else(|| *shared.get_or_insert_with(|| raft.read(now).ok()));
            let state = ticket.map_or(ReadState::Aborted, |it| raft.read_state(it));
            self.has_backlog |= state == ReadState::Ready && clients.work >= slice_end;
            if state == ReadState::Waiting || self.has_backlog {
                return true;
            }
            if state == ReadState::Ready
                && let Ok((proposal, entry)) = ProposalId::split(entry)
                && let Ok(response) = ShardOperation::parse(entry)
                    .and_then(|it| replica.state.query(&it, stamp(), clients))
            {
                self.reads_served += 1;
                outbox.respond(now, (shard, proposal), &response, true);
            }
            self.bytes -= entry.len();
            false
        });
    }
}
