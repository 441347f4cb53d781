//! The current term and vote; a vote is sent only once it is durable.

use crate::persisted::Persisted;
use crate::{Member, Term};
use rayos_wal::{Durable, Lsn};

/// A term and the single vote cast in it, if any.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Vote {
    pub term: Term,
    pub candidate: Option<Member>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct HardState {
    vote: Vote,
    /// LSN of the vote's record, once written.
    pub lsn: Option<Lsn>,
}

impl HardState {
    pub(crate) const fn recovered(vote: Vote, lsn: Lsn) -> Self {
        let lsn = Some(lsn);
        Self { vote, lsn }
    }

    pub(crate) const fn vote(&self) -> Vote {
        self.vote
    }

    pub(crate) const fn term(&self) -> Term {
        self.vote.term
    }

    /// Moves to `term` and clears the vote, if that term is later.
    pub(crate) fn enter_term(&mut self, term: Term) {
        if term > self.vote.term {
            let candidate = None;
            self.vote = Vote { term, candidate };
            self.lsn = None;
        }
    }

    /// Votes in the current term; only one candidate per term is allowed.
    pub(crate) fn vote_for(&mut self, candidate: Member) {
        let before = self.vote.candidate.replace(candidate);
        invariant!(
            before.is_none_or(|before| before == candidate),
            "two votes in one term"
        );
        if before.is_none() {
            self.lsn = None;
        }
    }

    /// Proof that the vote is durable, required to send it.
    pub(crate) fn persisted(&self, durable: Durable) -> Option<Persisted<()>> {
        Persisted::prove((), self.lsn?, durable)
    }
}
