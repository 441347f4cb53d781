//! Linearisable reads without a log entry (ReadIndex).
//!
//! A read first waits until a majority has acknowledged a heartbeat sent after the read arrived, which proves that
//! there was no later leader. It then waits until the commit index of that time is applied (Raft, 6.4). Reads that
//! arrive meanwhile share the next round.

use crate::leader::Leader;
use crate::node::{Raft, Role};
use crate::{Index, RaftError, Term};
use rayos_base::time::Instant;

/// Handle of a pending read; poll it with `read_state`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReadTicket {
    term: Term,
    number: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReadState {
    Waiting,
    /// The read may be served from the current state.
    Ready,
    /// This node is no longer the leader; the read must be retried.
    Aborted,
}

#[derive(Default)]
pub(crate) struct ReadIndexState {
    /// Number of reads requested in this term.
    requested: u64,
    round: Option<Round>,
    /// The last completed round.
    confirmed: Round,
}

#[derive(Clone, Copy, Default)]
struct Round {
    /// The sequence number of the last read in this round.
    through: u64,
    /// The heartbeat that a majority must acknowledge.
    stamp: u64,
    /// The index that must be applied before the round's reads are served.
    index: Index,
}

impl Raft {
    pub fn begin_read(&mut self, now: Instant) -> Result<ReadTicket, RaftError> {
        let Role::Leader(leader) = &mut self.role else {
            return Err(RaftError::NotLeader(self.leader_node()));
        };
        leader.reads.requested += 1;
        let number = leader.reads.requested;
        self.step_reads(now);
        let term = self.term();
        Ok(ReadTicket { term, number })
    }

    pub fn read_state(&self, ticket: ReadTicket) -> ReadState {
        let confirmed = match &self.role {
            Role::Leader(leader) if ticket.term == self.term() => leader.reads.confirmed,
            _ => return ReadState::Aborted,
        };
        if ticket.number <= confirmed.through && confirmed.index <= self.applied {
            ReadState::Ready
        } else {
            ReadState::Waiting
        }
    }

    pub(crate) fn step_reads(&mut self, now: Instant) {
        self.end_round();
        if self.begin_round(now) {
            // A sole voter completes the round immediately.
            self.end_round();
        }
    }

    fn end_round(&mut self) {
        if !matches!(&self.role, Role::Leader(leader) if leader.reads.round.is_some()) {
            return;
        }
        let acked = self.quorum_acked_stamp();
        if let Role::Leader(leader) = &mut self.role
            && let Some(round) = leader.reads.round.take_if(|round| acked >= round.stamp)
        {
            leader.reads.confirmed = round;
        }
    }

    fn begin_round(&mut self, now: Instant) -> bool {
        let index = self.commit;
        let Role::Leader(leader) = &self.role else {
            return false;
        };
        let reads = &leader.reads;
        let is_new = reads.round.is_none() && reads.requested > reads.confirmed.through;
        // Until it commits an entry of its own term, a leader's commit index may be stale.
        if !is_new || index < leader.term_start {
            return false;
        }
        let through = reads.requested;
        let stamp = if self.has_lease(leader, now) {
            0
        } else {
            self.broadcast_heartbeat(now)
        };
        if let Role::Leader(leader) = &mut self.role {
            leader.reads.round = Some(Round {
                through,
                stamp,
                index,
            });
        }
        true
    }

    /// Returns whether this leader holds the read lease.
    ///
    /// The lease holds while a majority of voters still reject other candidates because of a recent heartbeat, so no
    /// other leader can exist.
    fn has_lease(&self, leader: &Leader, now: Instant) -> bool {
        let is_fresh = || {
            let acked = Instant::from_nanos(self.quorum_acked_stamp());
            now < acked + self.settings.lease()
        };
        self.settings.has_lease_reads && !leader.has_sent_timeout_now && is_fresh()
    }
}
