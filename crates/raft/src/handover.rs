//! A leader gives the lead to another voter.

use crate::machine::{Raft, Role};
use crate::message::Body;
use crate::view::Reason;
use crate::{Member, NodeId, Refusal};
use rayos_base::time::Instant;

/// Nothing new is accepted meanwhile, so that the successor can catch up.
pub struct Handover {
    to: Member,
    pub ends: Instant,
    /// The sign of life with which the successor was told last.
    told: u64,
}

impl Raft {
    /// Has `to` lead instead, or the voter that is the furthest. It has happened, or failed,
    /// when the view says so.
    pub fn hand_over(&mut self, now: Instant, to: Option<NodeId>) -> Result<(), Refusal> {
        self.leader()?;
        let (_, members) = self.window.members();
        let Role::Leader(leader) = &self.role else {
            return Ok(());
        };
        let fits =
            |member: Member| members.is_voter(member) && to.is_none_or(|to| to == member.node);
        let peers = leader.peers.iter().filter(|peer| fits(peer.member));
        let best = peers.max_by_key(|peer| (peer.matched, peer.heard));
        let best = best.ok_or(Refusal::NoSuccessor)?;
        if leader.is_silent(best, self.pace) {
            return Err(Refusal::Silent(best.member.node));
        }
        let to = best.member;
        let ends = now + self.pace.quorum_timeout();
        if let Role::Leader(leader) = &mut self.role {
            leader.handover = Some(Handover { to, ends, told: 0 });
        }
        Ok(())
    }

    /// Ends one that has taken too long.
    pub(crate) fn step_handover(&mut self, now: Instant) {
        let is_member = self.window.members().1.is_voter(self.me);
        if let Role::Leader(leader) = &mut self.role
            && leader.handover.take_if(|it| now >= it.ends).is_some()
            && !is_member
        {
            self.step_down(now, Reason::Removed);
        }
    }

    /// Tells the successor once it has all entries, and again with each sign of life.
    pub(crate) fn next_handover(&mut self) -> Option<(Member, Body)> {
        let Role::Leader(leader) = &mut self.role else {
            return None;
        };
        let to = leader.handover.as_ref()?.to;
        let is_complete = leader.peer(to)?.matched == self.window.last().index;
        let handover = leader.handover.as_mut()?;
        if !is_complete || handover.told == leader.stamp {
            return None;
        }
        handover.told = leader.stamp;
        leader.has_let_go = true;
        Some((to, Body::Lead))
    }
}
