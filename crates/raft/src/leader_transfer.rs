//! A leader gives the lead to another voter.

use crate::message::RaftMessageBody;
use crate::node::{Raft, Role};
use crate::status::ElectionReason;
use crate::{Member, NodeId, RaftError};
use rayos_base::time::Instant;

/// Nothing new is accepted meanwhile, so that the successor can catch up.
pub struct LeaderTransfer {
    to: Member,
    pub deadline: Instant,
    /// The sign of life with which the successor was told last.
    sent_stamp: u64,
}

impl Raft {
    /// Has `to` lead instead, or the voter that is the furthest. It has happened, or failed,
    /// when the view says so.
    pub fn transfer_leadership(
        &mut self,
        now: Instant,
        to: Option<NodeId>,
    ) -> Result<(), RaftError> {
        self.leader()?;
        let (_, members) = self.log.members();
        let Role::Leader(leader) = &self.role else {
            return Ok(());
        };
        let fits =
            |member: Member| members.is_voter(member) && to.is_none_or(|to| to == member.node);
        let peers = leader.peers.iter().filter(|peer| fits(peer.member));
        let best = peers.max_by_key(|peer| (peer.matched, peer.acked_stamp));
        let best = best.ok_or(RaftError::NoSuccessor)?;
        if leader.is_unresponsive(best, self.timing) {
            return Err(RaftError::Unresponsive(best.member.node));
        }
        let to = best.member;
        let deadline = now + self.timing.quorum_timeout();
        if let Role::Leader(leader) = &mut self.role {
            leader.transfer = Some(LeaderTransfer {
                to,
                deadline,
                sent_stamp: 0,
            });
        }
        Ok(())
    }

    /// Ends one that has taken too long.
    pub(crate) fn step_transfer(&mut self, now: Instant) {
        let is_member = self.log.members().1.is_voter(self.me);
        if let Role::Leader(leader) = &mut self.role
            && leader.transfer.take_if(|it| now >= it.deadline).is_some()
            && !is_member
        {
            self.step_down(now, ElectionReason::Removed);
        }
    }

    /// Tells the successor once it has all entries, and again with each sign of life.
    pub(crate) fn next_timeout_now(&mut self) -> Option<(Member, RaftMessageBody)> {
        let Role::Leader(leader) = &mut self.role else {
            return None;
        };
        let to = leader.transfer.as_ref()?.to;
        let is_complete = leader.peer(to)?.matched == self.log.last().index;
        let transfer = leader.transfer.as_mut()?;
        if !is_complete || transfer.sent_stamp == leader.stamp {
            return None;
        }
        transfer.sent_stamp = leader.stamp;
        leader.has_sent_timeout_now = true;
        Some((to, RaftMessageBody::TimeoutNow))
    }
}
