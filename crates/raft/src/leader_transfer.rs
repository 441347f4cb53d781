//! Leadership transfer to another voter.

use crate::message::RaftMessageBody;
use crate::node::{Raft, Role};
use crate::status::ElectionReason;
use crate::{Member, NodeId, RaftError};
use rayos_base::time::Instant;

/// A transfer in progress. Proposals are rejected so that the successor can catch up.
pub(crate) struct LeaderTransfer {
    to: Member,
    pub deadline: Instant,
    /// Heartbeat stamp at which `TimeoutNow` was last sent.
    sent_stamp: u64,
}

impl Raft {
    /// Starts transferring leadership to `to`, or to the most up-to-date voter. The outcome shows in the node's status.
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

    /// Aborts a transfer that has timed out.
    pub(crate) fn step_transfer(&mut self, now: Instant) {
        let is_member = self.log.members().1.is_voter(self.me);
        if let Role::Leader(leader) = &mut self.role
            && leader.transfer.take_if(|it| now >= it.deadline).is_some()
            && !is_member
        {
            self.step_down(now, ElectionReason::Removed);
        }
    }

    /// Sends `TimeoutNow` once the successor has all entries, and again with each heartbeat.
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
