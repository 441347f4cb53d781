//! Membership changes, one at a time.

use crate::entry::EntryPayload;
use crate::membership::{MemberConfig, MemberRole, Membership, MembershipChange};
use crate::node::{Raft, Role};
use crate::status::ElectionReason;
use crate::{LogPosition, Member, RaftError};
use alloc::sync::Arc;
use rayos_base::time::Instant;

impl Raft {
    /// Bootstraps a cluster on an empty disk. All initial nodes must be given the same voters; others join through a
    /// membership change.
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

    /// Starts a membership change, which the leader completes automatically. The first entry needs majorities of both
    /// the old and the new voters, the second only of the new.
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
        // A lagging voter would enlarge the quorum without contributing to it.
        let is_new = |config: &&MemberConfig| {
            config.role == MemberRole::Voter && config.old_role != MemberRole::Voter
        };
        let is_lagging = |config: &&MemberConfig| !leader.has_caught_up(config.member, self.timing);
        if let Some(config) = members.configs().iter().filter(is_new).find(is_lagging) {
            return Err(RaftError::Lagging(config.member.node));
        }
        self.try_append(EntryPayload::Members(Arc::new(members)))
    }

    /// Continues a membership change once its entry is committed.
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
