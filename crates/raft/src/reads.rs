//! Reads that see every write acknowledged before them, without a log entry.
//!
//! A read waits until a majority has answered a sign of life that was sent after it came, which
//! proves that there was no later leader, and until what was committed at that time is applied
//! (Raft, 6.4). Reads that come meanwhile share the next round.

use crate::node::{Raft, Role};
use crate::{Index, RaftError, Term};
use rayos_base::time::Instant;

/// Asked about until it is ready or void.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReadTicket {
    term: Term,
    number: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReadState {
    Waiting,
    /// The state as it is now is the answer.
    Ready,
    /// The node no longer leads; the read must be asked again.
    Aborted,
}

#[derive(Default)]
pub struct ReadIndexState {
    /// How many there were in this term.
    requested: u64,
    round: Option<Round>,
    /// The last round that is over.
    confirmed: Round,
}

#[derive(Clone, Copy, Default)]
struct Round {
    /// The last read that belongs to it.
    through: u64,
    /// The sign of life that must be answered.
    stamp: u64,
    /// What must be applied.
    index: Index,
}

impl Raft {
    pub fn read(&mut self, now: Instant) -> Result<ReadTicket, RaftError> {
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
        match ticket.number <= confirmed.through && confirmed.index <= self.applied {
            true => ReadState::Ready,
            false => ReadState::Waiting,
        }
    }

    pub(crate) fn step_reads(&mut self, now: Instant) {
        self.end_round();
        if self.begin_round(now) {
            // A majority of one has answered.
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
        // Before, it may not know of the newest commits of its predecessor.
        if !is_new || index < leader.term_start {
            return false;
        }
        let through = reads.requested;
        let stamp = match self.has_lease(now) {
            true => 0,
            false => self.broadcast_heartbeat(now),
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

    /// Is it sure that nobody else was elected? A majority answered so recently that it still
    /// votes for nobody else.
    fn has_lease(&self, now: Instant) -> bool {
        let Role::Leader(leader) = &self.role else {
            return false;
        };
        let is_fresh = || {
            let acked = Instant::from_nanos(self.quorum_acked_stamp());
            now < acked + self.settings.lease()
        };
        self.settings.has_lease_reads && !leader.has_sent_timeout_now && is_fresh()
    }
}
