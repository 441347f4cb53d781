//! How this node votes; it says so only once the vote is on its disk.

use crate::kept::Kept;
use crate::{Member, Term};
use rayos_wal::{Durable, Lsn};

/// One vote a term.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Vote {
    pub term: Term,
    pub candidate: Option<Member>,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Ballot {
    vote: Vote,
    /// Where it is on the disk, once it was written.
    pub record: Option<Lsn>,
}

impl Ballot {
    pub const fn recovered(vote: Vote, record: Lsn) -> Self {
        let record = Some(record);
        Self { vote, record }
    }

    pub const fn vote(&self) -> Vote {
        self.vote
    }

    pub const fn term(&self) -> Term {
        self.vote.term
    }

    /// Changes to a later term, in which it has not voted yet.
    pub fn enter(&mut self, term: Term) {
        if term > self.vote.term {
            let candidate = None;
            self.vote = Vote { term, candidate };
            self.record = None;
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
            self.record = None;
        }
    }

    /// What the message with the vote needs.
    pub fn kept(&self, durable: Durable) -> Option<Kept<()>> {
        Kept::prove((), self.record?, durable)
    }
}
