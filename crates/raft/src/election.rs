//! Who leads: time-outs, candidates, votes.
//!
//! A node asks first whether it would win (pre-vote), so one that was cut off disturbs nobody
//! when it comes back. Who hears the leader votes for nobody else, unless the leader itself
//! gives the lead away.

use crate::following::Follower;
use crate::machine::{Raft, Role};
use crate::message::{BallotKind, Body};
use crate::view::Reason;
use crate::{Member, Position, Term, quorum};
use alloc::vec::Vec;
use rayos_base::time::Instant;

pub struct Candidate {
    ballot: BallotKind,
    unasked: Vec<Member>,
    granted: Vec<Member>,
}

impl Raft {
    /// The only voter need not wait for others.
    pub(crate) fn hurry_if_alone(&mut self) {
        let (_, members) = self.window.members();
        if quorum::has_majority(members, |member| member == self.me) {
            self.patient_until = Instant::ZERO;
        }
    }

    /// No leader was heard, or no election won, for long enough.
    pub(crate) fn on_silence(&mut self, now: Instant) {
        if self.may_lead() {
            self.elections.begin(now, Reason::Silence);
        }
        self.campaign(now, BallotKind::Trial);
    }

    /// The leader has asked for it.
    pub(crate) fn take_over(&mut self, now: Instant) {
        self.elections.begin(now, Reason::Handover);
        self.campaign(now, BallotKind::Handover);
    }

    /// Until it is committed that a node leaves, the others may need it: perhaps nobody else has
    /// the entry that says so.
    fn may_lead(&self) -> bool {
        let (index, members) = self.window.members();
        let was_voter = || {
            let (_, before) = self.window.members_at(index - 1);
            before.is_voter(self.me)
        };
        members.is_voter(self.me) || index > self.commit && was_voter()
    }

    fn campaign(&mut self, now: Instant, ballot: BallotKind) {
        self.patient_until = now
            + match ballot {
                BallotKind::Trial => self.pace.retry(&mut self.prng),
                _ => self.pace.patience(&mut self.prng),
            };
        if !self.may_lead() {
            return self.ask_whether_removed(now);
        }
        let (_, members) = self.window.members();
        // The entries that a snapshot from the leader replaces cannot win.
        if self.is_removed || self.replaces_log() {
            return;
        }
        let others = members.voters().filter(|member| *member != self.me);
        let mut candidate = Candidate {
            ballot,
            unasked: others.collect(),
            granted: Vec::new(),
        };
        if ballot == BallotKind::Trial {
            candidate.granted.push(self.me);
        } else {
            self.ballot.enter(self.term() + 1);
            self.ballot.vote_for(self.me);
        }
        self.role = Role::Candidate(candidate);
        self.maybe_win(now);
    }

    /// Its own vote counts as others' do: once it is on the disk.
    pub(crate) fn count_own_vote(&mut self, now: Instant) {
        if let Role::Candidate(candidate) = &mut self.role
            && !candidate.granted.contains(&self.me)
            && self.ballot.kept(self.durable).is_some()
        {
            candidate.granted.push(self.me);
            self.maybe_win(now);
        }
    }

    /// A request for a vote is sent once the own vote is on the disk. Else, after a crash, an
    /// answer to it could count for a log that has lost entries.
    pub(crate) fn next_ask(&mut self) -> Option<(Member, Body)> {
        let Role::Candidate(candidate) = &mut self.role else {
            return None;
        };
        if !candidate.granted.contains(&self.me) {
            return None;
        }
        let (ballot, last) = (candidate.ballot, self.window.last());
        Some((candidate.unasked.pop()?, Body::Ask { ballot, last }))
    }

    pub(crate) fn on_ask(
        &mut self,
        now: Instant,
        from: Member,
        term: Term,
        ballot: BallotKind,
        last: Position,
    ) {
        let is_loyal = match self.role {
            Role::Leader(_) => true,
            _ => now < self.loyal_until,
        };
        if is_loyal && ballot != BallotKind::Handover {
            return self.refuse(from);
        }
        let is_complete = last >= self.window.last();
        if ballot == BallotKind::Trial {
            if term <= self.term() || !is_complete {
                return self.refuse(from);
            }
            // Two candidates at the same time would split the votes. But one that hears no
            // answers must not keep others waiting for ever.
            if let Role::Follower(follower) = &mut self.role
                && !core::mem::replace(&mut follower.has_yielded, true)
            {
                let retry = now + self.pace.retry(&mut self.prng);
                self.patient_until = self.patient_until.max(retry);
            }
            self.elections.begin(now, Reason::Asked);
            return self.reply_in(term, from, Body::TrialGranted);
        }
        if term > self.term() {
            self.enter(now, term);
        }
        let vote = self.ballot.vote();
        let is_free = vote.candidate.is_none_or(|candidate| candidate == from);
        match &mut self.role {
            Role::Follower(follower)
                if term == vote.term && is_free && is_complete && follower.leader.is_none() =>
            {
                follower.owes_vote = true;
                self.ballot.vote_for(from);
                self.patient_until = now + self.pace.patience(&mut self.prng);
                self.elections.begin(now, Reason::Asked);
            }
            _ => self.refuse(from),
        }
    }

    pub(crate) fn on_vote(&mut self, now: Instant, from: Member, term: Term, vote: &Body) {
        let own_term = self.term();
        let Role::Candidate(candidate) = &mut self.role else {
            return;
        };
        let counts = match candidate.ballot {
            BallotKind::Trial => *vote == Body::TrialGranted && term == own_term + 1,
            _ => matches!(vote, Body::Granted(_)) && term == own_term,
        };
        if counts && !candidate.granted.contains(&from) {
            candidate.granted.push(from);
            self.maybe_win(now);
        }
    }

    fn maybe_win(&mut self, now: Instant) {
        let Role::Candidate(candidate) = &self.role else {
            return;
        };
        let (_, members) = self.window.members();
        if !quorum::has_majority(members, |member| candidate.granted.contains(&member)) {
            return;
        }
        match candidate.ballot {
            BallotKind::Trial => self.campaign(now, BallotKind::Real),
            _ => self.become_leader(now),
        }
    }

    /// Somebody is in a later term; a leader or candidate of an earlier one is over.
    pub(crate) fn on_refused(&mut self, now: Instant, term: Term) {
        if term > self.term() {
            self.enter(now, term);
        }
    }

    /// A later term, whose leader is not known yet.
    pub(crate) fn enter(&mut self, now: Instant, term: Term) {
        self.ballot.enter(term);
        self.role = Role::Follower(Follower::default());
        self.patient_until = now + self.pace.patience(&mut self.prng);
    }

    /// Is `leader` the one to follow? It is, if its term is not over.
    pub(crate) fn follow(&mut self, now: Instant, leader: Member, term: Term) -> bool {
        if term < self.term() {
            self.reply(leader, Body::Refused);
            return false;
        }
        if term > self.term() {
            self.enter(now, term);
        }
        let before = match &mut self.role {
            Role::Follower(follower) => {
                follower.has_yielded = false;
                follower.leader
            }
            Role::Candidate(_) => None,
            Role::Leader(_) => Some(self.me),
        };
        if before.is_some_and(|before| before != leader) {
            self.counters.violations += 1;
            return false;
        }
        if before.is_none() {
            self.role = Role::Follower(Follower::of(leader));
        }
        self.is_removed = false;
        self.elections.end(now, term, leader.node);
        self.patient_until = now + self.pace.patience(&mut self.prng);
        self.loyal_until = now + self.pace.timeout();
        true
    }
}
