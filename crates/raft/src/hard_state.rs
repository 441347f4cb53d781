//! How this node votes; it says so only once the vote is on its disk.

use crate::persisted::Persisted;
use crate::{Member, Term};
use rayos_wal::{Durable, Lsn};

/// One vote a term.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Vote {
    pub term: Term,
    pub candidate: Option<Member>,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct HardState {
    vote: Vote,
    /// Where it is on the disk, once it was written.
    pub lsn: Option<Lsn>,
}

impl HardState {
    pub const fn recovered(vote: Vote, lsn: Lsn) -> Self {
        let lsn = Some(lsn);
        Self { vote, lsn }
    }

    pub const fn vote(&self) -> Vote {
        self.vote
    }

    pub const fn term(&self) -> Term {
        self.vote.term
    }

    /// Changes to a later term, in which it has not voted yet.
    pub fn enter_term(&mut self, term: Term) {
        if term > self.vote.term {
            let candidate = None;
            self.vote = Vote { term, candidate };
            self.lsn = None;
        }
    }

    /// Votes in the present term, which is only possible once.
    pub fn vote_for(&mut self, candidate: Member) {
        let before = self.vote.candidate.replace(candidate);
        invariant!(
            before.is_none_or(|before| before == candidate),
            "two votes in one term"
        );
        if before.is_none() {
            self.lsn = None;
        }
    }

    /// What the message with the vote needs.
    pub fn persisted(&self, durable: Durable) -> Option<Persisted<()>> {
        Persisted::prove((), self.lsn?, durable)
    }
}
