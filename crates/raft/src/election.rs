//! Who leads: time-outs, candidates, votes.
//!
//! A node asks first whether it would win (pre-vote), so one that was cut off disturbs nobody
//! when it comes back. Who hears the leader votes for nobody else, unless the leader itself
//! gives the lead away.

use crate::follower::Follower;
use crate::message::{CampaignKind, RaftMessageBody};
use crate::node::{Raft, Role};
use crate::status::ElectionReason;
use crate::{LogPosition, Member, Term, quorum};
use alloc::vec::Vec;
use rayos_base::time::Instant;

pub struct Candidate {
    kind: CampaignKind,
    unsent: Vec<Member>,
    granted: Vec<Member>,
}

impl Raft {
    /// The only voter need not wait for others.
    pub(crate) fn expire_timer_if_sole_voter(&mut self) {
        let (_, members) = self.log.members();
        if quorum::has_majority(members, |member| member == self.me) {
            self.election_deadline = Instant::ZERO;
        }
    }

    /// No leader was heard, or no election won, for long enough.
    pub(crate) fn on_election_timeout(&mut self, now: Instant) {
        if self.may_campaign() {
            self.elections.begin(now, ElectionReason::Timeout);
        }
        self.campaign(now, CampaignKind::PreVote);
    }

    /// The leader has asked for it.
    pub(crate) fn on_timeout_now(&mut self, now: Instant) {
        self.elections.begin(now, ElectionReason::Transfer);
        self.campaign(now, CampaignKind::Transfer);
    }

    /// Until it is committed that a node leaves, the others may need it: perhaps nobody else has
    /// the entry that says so.
    fn may_campaign(&self) -> bool {
        let (index, members) = self.log.members();
        let was_voter = || {
            let (_, before) = self.log.members_at(index - 1);
            before.is_voter(self.me)
        };
        members.is_voter(self.me) || index > self.commit && was_voter()
    }

    fn campaign(&mut self, now: Instant, kind: CampaignKind) {
        self.election_deadline = now
            + match kind {
                CampaignKind::PreVote => self.timing.retry_delay(&mut self.prng),
                _ => self.timing.random_timeout(&mut self.prng),
            };
        if !self.may_campaign() {
            return self.probe_removal(now);
        }
        let (_, members) = self.log.members();
        // The entries that a snapshot from the leader replaces cannot win.
        if self.is_removed || self.replaces_log() {
            return;
        }
        let others = members.voters().filter(|member| *member != self.me);
        let mut candidate = Candidate {
            kind,
            unsent: others.collect(),
            granted: Vec::new(),
        };
        if kind == CampaignKind::PreVote {
            candidate.granted.push(self.me);
        } else {
            self.hard_state.enter_term(self.term() + 1);
            self.hard_state.vote_for(self.me);
        }
        self.role = Role::Candidate(candidate);
        self.maybe_win(now);
    }

    /// Its own vote counts as others' do: once it is on the disk.
    pub(crate) fn count_own_vote(&mut self, now: Instant) {
        if let Role::Candidate(candidate) = &mut self.role
            && !candidate.granted.contains(&self.me)
            && self.hard_state.persisted(self.durable).is_some()
        {
            candidate.granted.push(self.me);
            self.maybe_win(now);
        }
    }

    /// A request for a vote is sent once the own vote is on the disk. Else, after a crash, an
    /// answer to it could count for a log that has lost entries.
    pub(crate) fn next_vote_request(&mut self) -> Option<(Member, RaftMessageBody)> {
        let Role::Candidate(candidate) = &mut self.role else {
            return None;
        };
        if !candidate.granted.contains(&self.me) {
            return None;
        }
        let (kind, last) = (candidate.kind, self.log.last());
        Some((
            candidate.unsent.pop()?,
            RaftMessageBody::RequestVote { kind, last },
        ))
    }

    pub(crate) fn on_request_vote(
        &mut self,
        now: Instant,
        from: Member,
        term: Term,
        kind: CampaignKind,
        last: LogPosition,
    ) {
        let is_in_lease = match self.role {
            Role::Leader(_) => true,
            _ => now < self.lease_until,
        };
        if is_in_lease && kind != CampaignKind::Transfer {
            return self.reject_vote(from);
        }
        let is_up_to_date = last >= self.log.last();
        if kind == CampaignKind::PreVote {
            if term <= self.term() || !is_up_to_date {
                return self.reject_vote(from);
            }
            // Two candidates at the same time would split the votes. But one that hears no
            // answers must not keep others waiting for ever.
            if let Role::Follower(follower) = &mut self.role
                && !core::mem::replace(&mut follower.has_yielded, true)
            {
                let retry = now + self.timing.retry_delay(&mut self.prng);
                self.election_deadline = self.election_deadline.max(retry);
            }
            self.elections.begin(now, ElectionReason::VoteRequested);
            return self.reply_in(term, from, RaftMessageBody::PreVoteGranted);
        }
        if term > self.term() {
            self.become_follower(now, term);
        }
        let vote = self.hard_state.vote();
        let can_vote = vote.candidate.is_none_or(|candidate| candidate == from);
        match &mut self.role {
            Role::Follower(follower)
                if term == vote.term && can_vote && is_up_to_date && follower.leader.is_none() =>
            {
                follower.has_unsent_vote = true;
                self.hard_state.vote_for(from);
                self.election_deadline = now + self.timing.random_timeout(&mut self.prng);
                self.elections.begin(now, ElectionReason::VoteRequested);
            }
            _ => self.reject_vote(from),
        }
    }

    pub(crate) fn on_vote(
        &mut self,
        now: Instant,
        from: Member,
        term: Term,
        vote: &RaftMessageBody,
    ) {
        let own_term = self.term();
        let Role::Candidate(candidate) = &mut self.role else {
            return;
        };
        let counts = match candidate.kind {
            CampaignKind::PreVote => {
                *vote == RaftMessageBody::PreVoteGranted && term == own_term + 1
            }
            _ => matches!(vote, RaftMessageBody::VoteGranted(_)) && term == own_term,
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
        let (_, members) = self.log.members();
        if !quorum::has_majority(members, |member| candidate.granted.contains(&member)) {
            return;
        }
        match candidate.kind {
            CampaignKind::PreVote => self.campaign(now, CampaignKind::Election),
            _ => self.become_leader(now),
        }
    }

    /// Somebody is in a later term; a leader or candidate of an earlier one is over.
    pub(crate) fn on_rejected(&mut self, now: Instant, term: Term) {
        if term > self.term() {
            self.become_follower(now, term);
        }
    }

    /// A later term, whose leader is not known yet.
    pub(crate) fn become_follower(&mut self, now: Instant, term: Term) {
        self.hard_state.enter_term(term);
        self.role = Role::Follower(Follower::default());
        self.election_deadline = now + self.timing.random_timeout(&mut self.prng);
    }

    /// Is `leader` the one to follow? It is, if its term is not over.
    pub(crate) fn follow(&mut self, now: Instant, leader: Member, term: Term) -> bool {
        if term < self.term() {
            self.reply(leader, RaftMessageBody::Rejected);
            return false;
        }
        if term > self.term() {
            self.become_follower(now, term);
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
        self.election_deadline = now + self.timing.random_timeout(&mut self.prng);
        self.lease_until = now + self.timing.timeout();
        true
    }
}
