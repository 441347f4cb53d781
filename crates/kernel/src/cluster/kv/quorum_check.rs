//! Checks that shutting this node down does not break a quorum.

use super::Database;
use super::progress::is_responsive;
use rayos_base::failure::Failure;
use rayos_base::time::Instant;
use rayos_raft::Member;

impl Database {
    /// Fails if the other nodes would lose their quorum without this one. Succeeds if that is unknown.
    pub fn check_safe_to_stop(&self, now: Instant) -> Result<(), Failure> {
        let Ok(running) = self.running() else {
            return Ok(());
        };
        let raft = &running.replica.raft;
        let (at, peers) = running.peers(now);
        let (me, leader) = (raft.me(), raft.leader_node());
        // Without a leader the store is already unavailable.
        if leader.is_none() || peers.is_empty() {
            return Ok(());
        }
        if let Some(shard) = running
            .sharding
            .shards
            .as_ref()
            .and_then(|it| it.needs_this_node())
        {
            return Err(Failure::new(format_args!(
                "shard {shard} would lose its majority; add force to do it anyway"
            )));
        }
        let is_live = |member: Member| {
            let mut others = peers.iter().filter(|peer| peer.member == member);
            member != me
                && (leader == Some(member.node) || others.any(|peer| is_responsive(peer, at)))
        };
        let voters = raft.members().voters();
        let all = voters.count();
        // A sole voter must be allowed to shut down.
        if all == 1 || raft.members().has_majority(is_live) {
            return Ok(());
        }
        let left = raft.members().voters().filter(|it| is_live(*it)).count();
        Err(Failure::new(format_args!(
            "the store would stop on all nodes: {left} of {all} voters would be left; add force to do it anyway"
        )))
    }
}
