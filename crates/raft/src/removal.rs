//! How a node that was removed while it was cut off learns of that.
//!
//! Those whom it asks for votes say so. A learner wants none, and asks for one that it cannot
//! get. They may be behind: the node may have been added after the entries that they know. So
//! they name the last committed one, and are believed only by a node that knows no later change
//! of the members. Should even that be out of date, the leader soon sends entries, and with the
//! first of them the node is a member again. Votes are refused for the usual reasons only:
//! members that are behind may be needed to elect one that they do not know yet.

use crate::following::Follower;
use crate::machine::{Raft, Role};
use crate::message::{BallotKind, Body};
use crate::{Index, Member, Position, Term};
use rayos_base::time::Instant;

impl Raft {
    /// Gives somebody no vote.
    pub(crate) fn refuse(&mut self, from: Member) {
        let (_, members) = self.window.members_at(self.commit);
        // An empty node knows no members.
        let is_removed = !members.seats().is_empty() && !members.has(from);
        self.reply(
            from,
            match is_removed {
                true => Body::Removed(self.commit),
                false => Body::Refused,
            },
        );
    }

    /// A learner that hears no leader asks one voter after the other. Nobody votes for an empty log, so that it delays
    /// no election.
    pub(crate) fn ask_whether_removed(&mut self, now: Instant) {
        self.patient_until = now + self.pace.patience(&mut self.prng);
        let (_, members) = self.window.members();
        let count = members.voters().count() as u64;
        if self.is_removed || count == 0 {
            return;
        }
        let voter = members.voters().nth(self.prng.below(count) as usize);
        if let Some(voter) = voter {
            let (ballot, last) = (BallotKind::Trial, Position::default());
            self.reply_in(self.term() + 1, voter, Body::Ask { ballot, last });
        }
    }

    pub(crate) fn on_removed(&mut self, now: Instant, term: Term, through: Index) {
        let (changed, _) = self.window.members();
        let hears_nobody = match self.role {
            Role::Candidate(_) => true,
            Role::Follower(_) => now >= self.loyal_until,
            Role::Leader(_) => false,
        };
        if hears_nobody && changed <= through {
            self.is_removed = true;
            self.role = Role::Follower(Follower::default());
        }
        self.on_refused(now, term);
    }
}
