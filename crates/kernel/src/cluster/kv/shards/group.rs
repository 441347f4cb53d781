//! This node's replica of a shard, and the calls that it answers as leader.

use super::journal::Keeping;
use super::post::Post;
use super::{Label, Message, Replica};
use crate::cluster::kv::message::LABEL_BYTES;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use rayos_base::time::{Duration, Instant};
use rayos_raft::{ReadState, ReadTicket, Refusal};
use rayos_redis::clients::Clients;
use rayos_redis::entry::{self, Stamp};
use rayos_redis::sharding::{Blob, Operation, ShardId};
use rayos_wal::Lsn;

/// The least memory of a replica's log.
pub const LOG_BYTES_MIN: usize = 256 * 1024;
pub const ELECTION_TIMEOUT: Duration = Duration::from_millis(300);

/// Idle leaders wake at multiples of a little more than their heartbeat, so that all heartbeats share one message.
pub fn on_beat(at: Instant) -> Instant {
    const BEAT_NS: u64 = 110_000_000;
    Instant::from_nanos(at.as_nanos().div_ceil(BEAT_NS).saturating_mul(BEAT_NS))
}

pub struct Group {
    pub seat: u32,
    /// `None` for the first shard.
    pub replica: Option<Box<Replica>>,
    pub service: Service,
    pub keeping: Keeping,
    /// Of its data when last seen, and what the other members have room for.
    pub bytes: u64,
    pub quota: u64,
    /// Entries and reads until the last report, and per second.
    pub counted: Option<u64>,
    pub rate: u64,
}

#[derive(Default)]
pub struct Service {
    /// Reads are ready, but the last step had no time for them.
    has_backlog: bool,
    writes: VecDeque<Vec<u8>>,
    reads: VecDeque<(Option<ReadTicket>, Vec<u8>)>,
    bytes: usize,
    pub reads_answered: u64,
}

impl Group {
    pub fn new(seat: u32, replica: Option<Box<Replica>>, needed_from: Lsn) -> Self {
        Self {
            seat,
            replica,
            service: Service::default(),
            keeping: Keeping::new(needed_from),
            bytes: 0,
            quota: u64::MAX,
            counted: None,
            rate: 0,
        }
    }

    pub fn send(&mut self, shard: ShardId, post: &mut Post) {
        while let Some((to, message)) = self.replica.as_mut().and_then(|it| it.raft.next_message())
        {
            let mut bytes = Vec::with_capacity(128);
            message.emit(&mut bytes);
            post.send(to.0, Message::Raft(shard, Blob(bytes)));
        }
    }

    pub fn next_deadline(&self, now: Instant) -> Option<Instant> {
        if self.service.has_backlog {
            return Some(now);
        }
        let replica = self.replica.as_ref()?;
        let at = replica.next_deadline(now)?;
        Some(if replica.is_leader() && at > now {
            on_beat(at)
        } else {
            at
        })
    }
}

impl Service {
    pub const fn is_idle(&self) -> bool {
        self.bytes == 0
    }

    /// The caller repeats a call that is not taken.
    pub fn maybe_take(&mut self, is_read: bool, entry: Vec<u8>, bytes_max: usize) -> bool {
        let is_operation = Label::split(&entry).is_ok_and(|(_, it)| entry::is_operation(it));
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
        stamp: &mut dyn FnMut() -> Stamp,
        post: &mut Post,
        clients: &mut Clients,
        slice_end: usize,
    ) {
        for (label, answer) in core::mem::take(&mut replica.answers) {
            post.answer(now, (shard, label), &answer, false);
        }
        if !replica.is_leader() || replica.error.is_some() {
            // The callers turn to the next leader.
            (self.writes, self.reads, self.bytes) = Default::default();
        }
        let raft = &mut replica.raft;
        while raft.uncommitted_bytes() < LOG_BYTES_MIN as u64 / 4
            && let Some(entry) = self.writes.front_mut()
        {
            if entry::stamp(&mut entry[LABEL_BYTES..], stamp()).is_ok()
                && let Err(Refusal::Full | Refusal::HandingOver) = raft.propose(entry[..].into())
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
            let state = ticket.map_or(ReadState::Void, |it| raft.read_state(it));
            self.has_backlog |= state == ReadState::Ready && clients.work >= slice_end;
            if state == ReadState::Waiting || self.has_backlog {
                return true;
            }
            if state == ReadState::Ready
                && let Ok((label, entry)) = Label::split(entry)
                && let Ok(answer) = Operation::parse(entry)
                    .and_then(|it| replica.state.query(&it, stamp(), clients))
            {
                self.reads_answered += 1;
                post.answer(now, (shard, label), &answer, true);
            }
            self.bytes -= entry.len();
            false
        });
    }
}
