//! Notifies a node that was removed while it was partitioned.
//!
//! The node finds out from the responses to its vote requests; a learner sends a request that cannot succeed. A
//! responder may lag and not know that the node was added. It therefore includes its commit index, and is ignored if
//! the node knows a later membership change. If the notice is stale nonetheless, the leader's next entries make the
//! node a member again. Votes are rejected only for the usual reasons: lagging members may be needed to elect a node
//! that they do not know yet.

use crate::follower::Follower;
use crate::message::{CampaignKind, RaftMessageBody};
use crate::node::{Raft, Role};
use crate::{Index, LogPosition, Member, Term};
use rayos_base::time::Instant;

impl Raft {
    /// Rejects a vote request, and notifies the candidate if it was removed.
    pub(crate) fn reject_vote(&mut self, from: Member) {
        let (_, members) = self.log.members_at(self.commit);
        // An empty node knows no members.
        let is_removed = !members.configs().is_empty() && !members.contains(from);
        self.reply(
            from,
            match is_removed {
                true => RaftMessageBody::Removed(self.commit),
                false => RaftMessageBody::Rejected,
            },
        );
    }

    /// Sends a pre-vote to a random voter when a learner has lost contact with the leader. It claims an empty log,
    /// which gets no votes and so delays no election.
    pub(crate) fn probe_removal(&mut self, now: Instant) {
        self.election_deadline = now + self.timing.random_timeout(&mut self.prng);
        let (_, members) = self.log.members();
        let count = members.voters().count() as u64;
        if self.is_removed || count == 0 {
            return;
        }
        let voter = members.voters().nth(self.prng.below(count) as usize);
        if let Some(voter) = voter {
            let (kind, last) = (CampaignKind::PreVote, LogPosition::default());
            self.reply_in(
                self.term() + 1,
                voter,
                RaftMessageBody::RequestVote { kind, last },
            );
        }
    }

    pub(crate) fn on_removed(&mut self, now: Instant, term: Term, through: Index) {
        let (changed, _) = self.log.members();
        let has_no_leader = match self.role {
            Role::Candidate(_) => true,
            Role::Follower(_) => now >= self.lease_until,
            Role::Leader(_) => false,
        };
        if has_no_leader && changed <= through {
            self.is_removed = true;
            self.role = Role::Follower(Follower::default());
        }
        self.on_rejected(now, term);
    }
}
