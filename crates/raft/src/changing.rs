//! Changes of the members, one at a time.

use crate::entry::Content;
use crate::machine::{Raft, Role};
use crate::membership::{Change, Membership, Part, Seat};
use crate::view::Reason;
use crate::{Member, Position, Refusal};
use alloc::sync::Arc;
use rayos_base::time::Instant;

impl Raft {
    /// Founds a cluster on an empty disk. Nodes that found one together are given the same
    /// voters; all others join by a change.
    pub fn found(&mut self, voters: &[Member]) -> Result<(), Refusal> {
        if !self.is_empty() || self.term() > 0 {
            return Err(Refusal::NotEmpty);
        }
        let members = Membership::of_voters(voters).ok_or(Refusal::BadVoters)?;
        self.ballot.enter(1);
        self.append(Content::Members(Arc::new(members)));
        self.hurry_if_alone();
        Ok(())
    }

    /// Begins to change the members. The leader ends it by itself: first with an entry that
    /// needs a majority of the voters before and of those after, then with one that needs only
    /// the latter.
    pub fn change(&mut self, changes: &[Change]) -> Result<Position, Refusal> {
        let leader = self.leader()?;
        let (index, members) = self.window.members();
        if members.is_joint() || index > self.commit || self.commit < leader.start {
            return Err(Refusal::ChangePending);
        }
        let members = members.change(changes).map_err(Refusal::Change)?;
        // Until it has caught up, its vote would only be missing.
        let is_new = |seat: &&Seat| seat.now == Part::Voter && seat.before != Part::Voter;
        let is_behind = |seat: &&Seat| !leader.has_caught_up(seat.member, self.pace);
        if let Some(seat) = members.seats().iter().filter(is_new).find(is_behind) {
            return Err(Refusal::Behind(seat.member.node));
        }
        self.offer(Content::Members(Arc::new(members)))
    }

    /// Goes on with a change once its entry is committed.
    pub(crate) fn maybe_settle(&mut self, now: Instant) {
        let (index, members) = self.window.members();
        if index > self.commit {
            return;
        }
        if members.is_joint() {
            let settled = members.settled();
            self.append(Content::Members(Arc::new(settled)));
            return;
        }
        self.is_removed = !members.has(self.me);
        if !members.is_voter(self.me)
            && matches!(&self.role, Role::Leader(leader) if leader.handover.is_none())
            && self.hand_over(now, None).is_err()
        {
            self.step_down(now, Reason::Removed);
        }
    }
}
