//! Changes of the members, one at a time.

use crate::entry::EntryPayload;
use crate::membership::{MemberConfig, MemberRole, Membership, MembershipChange};
use crate::node::{Raft, Role};
use crate::status::ElectionReason;
use crate::{LogPosition, Member, RaftError};
use alloc::sync::Arc;
use rayos_base::time::Instant;

impl Raft {
    /// Founds a cluster on an empty disk. Nodes that found one together are given the same
    /// voters; all others join by a change.
    pub fn bootstrap(&mut self, voters: &[Member]) -> Result<(), RaftError> {
        if !self.is_empty() || self.term() > 0 {
            return Err(RaftError::NotEmpty);
        }
        let members = Membership::of_voters(voters).ok_or(RaftError::BadVoters)?;
        self.hard_state.enter_term(1);
        self.append(EntryPayload::Members(Arc::new(members)));
        self.expire_timer_if_sole_voter();
        Ok(())
    }

    /// Begins to change the members. The leader ends it by itself: first with an entry that
    /// needs a majority of the voters before and of those after, then with one that needs only
    /// the latter.
    pub fn change_membership(
        &mut self,
        changes: &[MembershipChange],
    ) -> Result<LogPosition, RaftError> {
        let leader = self.leader()?;
        let (index, members) = self.log.members();
        if members.is_joint() || index > self.commit || self.commit < leader.term_start {
            return Err(RaftError::ChangePending);
        }
        let members = members.change(changes).map_err(RaftError::Change)?;
        // Until it has caught up, its vote would only be missing.
        let is_new = |config: &&MemberConfig| {
            config.role == MemberRole::Voter && config.old_role != MemberRole::Voter
        };
        let is_lagging = |config: &&MemberConfig| !leader.has_caught_up(config.member, self.timing);
        if let Some(config) = members.configs().iter().filter(is_new).find(is_lagging) {
            return Err(RaftError::Lagging(config.member.node));
        }
        self.try_append(EntryPayload::Members(Arc::new(members)))
    }

    /// Goes on with a change once its entry is committed.
    pub(crate) fn advance_membership_change(&mut self, now: Instant) {
        let (index, members) = self.log.members();
        if index > self.commit {
            return;
        }
        if members.is_joint() {
            let new_members = members.leave_joint();
            self.append(EntryPayload::Members(Arc::new(new_members)));
            return;
        }
        self.is_removed = !members.contains(self.me);
        if !members.is_voter(self.me)
            && matches!(&self.role, Role::Leader(leader) if leader.transfer.is_none())
            && self.transfer_leadership(now, None).is_err()
        {
            self.step_down(now, ElectionReason::Removed);
        }
    }
}
