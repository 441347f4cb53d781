//! Leader election: timeouts, candidates and votes.
//!
//! A node first checks whether it would win (pre-vote), so rejoining after a partition does not disrupt the cluster. A
//! node in contact with the leader rejects other candidates, except during a leadership transfer.

use crate::follower::Follower;
use crate::message::{CampaignKind, RaftMessageBody};
use crate::node::{Raft, Role};
use crate::persisted::Persisted;
use crate::status::ElectionReason;
use crate::{LogPosition, Member, Term};
use alloc::vec::Vec;
use rayos_base::time::Instant;
use rayos_wal::{Durable, Lsn};

pub(crate) struct Candidate {
    kind: CampaignKind,
    unsent: Vec<Member>,
    granted: Vec<Member>,
}

impl Raft {
    /// Expires the election timer if this node is the only voter.
    pub(crate) fn expire_timer_if_sole_voter(&mut self) {
        let (_, members) = self.log.members();
        if members.has_majority(|member| member == self.me) {
            self.election_deadline = Instant::ZERO;
        }
    }

    /// Starts a pre-vote, because no leader has made contact or this node did not win its election in time.
    pub(crate) fn on_election_timeout(&mut self, now: Instant) {
        if self.may_campaign() {
            self.elections.begin(now, ElectionReason::Timeout);
        }
        self.campaign(now, CampaignKind::PreVote);
    }

    /// Campaigns immediately, at the leader's request.
    pub(crate) fn on_timeout_now(&mut self, now: Instant) {
        self.elections.begin(now, ElectionReason::Transfer);
        self.campaign(now, CampaignKind::Transfer);
    }

    /// Returns whether this node may campaign.
    ///
    /// A removed voter may campaign until the entry that removes it is committed, because that voter might hold the
    /// only copy of the entry.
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
        // Do not campaign with a log that the leader's snapshot is about to replace. Loading a file takes long, and
        // a leader could serve nobody meanwhile. A node that cannot read its file may be the only one whose log can
        // win, so it campaigns, and its caller then transfers the leadership.
        let is_loading = self.is_loading_file() && !self.has_unreadable_snapshot();
        if self.is_removed || self.replaces_log() || is_loading {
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

    /// Counts this node's own vote once it is durable, like any other vote.
    pub(crate) fn count_own_vote(&mut self, now: Instant) {
        if let Role::Candidate(candidate) = &mut self.role
            && !candidate.granted.contains(&self.me)
            && self.hard_state.persisted(self.durable).is_some()
        {
            candidate.granted.push(self.me);
            self.maybe_win(now);
        }
    }

    /// Returns the next vote request, but only once this node's own vote is durable.
    ///
    /// Otherwise the node could crash, lose log entries, and then count a vote that was granted for its longer log.
    pub(crate) fn next_vote_request(&mut self) -> Option<(Member, RaftMessageBody)> {
        let Role::Candidate(candidate) = &mut self.role else {
            return None;
        };
        if !candidate.granted.contains(&self.me) {
            return None;
        }
        let kind = candidate.kind;
        let last = self.log.last();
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

        // A pre-vote changes neither the term nor the stored vote.
        let is_up_to_date = last >= self.log.last();
        if kind == CampaignKind::PreVote {
            if term <= self.term() || !is_up_to_date {
                return self.reject_vote(from);
            }
            // Delay this node's own campaign to avoid a split vote. Do so only once, so that a candidate that cannot
            // receive responses does not block the others for ever.
            if let Role::Follower(follower) = &mut self.role
                && !follower.has_yielded
            {
                follower.has_yielded = true;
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
        if !members.has_majority(|member| candidate.granted.contains(&member)) {
            return;
        }
        match candidate.kind {
            CampaignKind::PreVote => self.campaign(now, CampaignKind::Election),
            _ => self.become_leader(now),
        }
    }

    /// Steps down if the rejection carries a later term.
    pub(crate) fn on_rejected(&mut self, now: Instant, term: Term) {
        if term > self.term() {
            self.become_follower(now, term);
        }
    }

    /// Becomes a follower in `term`, with no known leader.
    pub(crate) fn become_follower(&mut self, now: Instant, term: Term) {
        self.hard_state.enter_term(term);
        self.role = Role::Follower(Follower::default());
        self.election_deadline = now + self.timing.random_timeout(&mut self.prng);
    }

    /// Follows `leader`, unless `term` is stale or already has a different leader. Returns whether `leader` was
    /// accepted.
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

    /// Returns proof that the vote is durable. The vote cannot be sent without this proof.
    pub(crate) fn persisted(&self, durable: Durable) -> Option<Persisted<()>> {
        Persisted::if_durable((), self.lsn?, durable)
    }
}
