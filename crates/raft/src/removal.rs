//! How a node that was removed while it was cut off learns of that.
//!
//! Those whom it asks for votes say so. A learner wants none, and asks for one that it cannot
//! get. They may be behind: the node may have been added after the entries that they know. So
//! they name the last committed one, and are believed only by a node that knows no later change
//! of the members. Should even that be out of date, the leader soon sends entries, and with the
//! first of them the node is a member again. Votes are refused for the usual reasons only:
//! members that are behind may be needed to elect one that they do not know yet.

use crate::follower::Follower;
use crate::message::{CampaignKind, RaftMessageBody};
use crate::node::{Raft, Role};
use crate::{Index, LogPosition, Member, Term};
use rayos_base::time::Instant;

impl Raft {
    /// Gives somebody no vote.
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

    /// A learner that hears no leader asks one voter after the other. Nobody votes for an empty log, so that it delays
    /// no election.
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
