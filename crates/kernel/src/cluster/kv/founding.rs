//! How a cluster begins, and how empty disks get a place in it.
//!
//! Nodes introduce themselves to each other. As soon as so many as `founders=` says have met, all of them with empty
//! disks, the one with the lowest number founds the cluster, and all of them have a vote. Whoever leads adds every
//! other node whose disk is empty: first as a learner, and with a vote once it has caught up. A node that has lost its
//! disk is such a node.
//!
//! Invariant: a node that has met a cluster never founds one, and neither does one that misses a founder.

use super::message::Introduction;
use alloc::vec::Vec;
use rayos_base::fixed;
use rayos_base::time::{Duration, Instant};
use rayos_raft::{Change, Member, NodeId, Part, RAFT_MEMBERS_MAX, RAFT_VOTERS_MAX, Raft, Refusal};

/// How often an empty node asks for a place, and a member tells its leader of itself.
const ASKING: Duration = Duration::from_millis(200);
/// All empty nodes ask all others. Where there are more than so many, each asks less often: else they would do nothing
/// else.
const CROWD: u64 = 4;
const TELLING: Duration = Duration::from_secs(1);
/// Whoever has not been heard for so long is not there.
const FRESH: Duration = Duration::from_secs(3);

pub struct Founding {
    /// There will never be other nodes.
    is_alone: bool,
    /// So many found the cluster; without it, a person does.
    founders: Option<u8>,
    quota: u64,
    known: fixed::Vec<Known, RAFT_MEMBERS_MAX>,
    due: Instant,
}

struct Known {
    node: NodeId,
    introduction: Introduction,
    heard: Instant,
}

impl Known {
    const fn member(&self) -> Member {
        Member {
            node: self.node,
            identity: self.introduction.identity,
        }
    }
}

impl Founding {
    pub const fn new(founders: Option<u8>, is_alone: bool, quota: u64) -> Self {
        Self {
            is_alone,
            founders,
            quota,
            known: fixed::Vec::new(),
            due: Instant::ZERO,
        }
    }

    pub fn on_introduction(&mut self, now: Instant, node: NodeId, introduction: Introduction) {
        let known = Known {
            node,
            introduction,
            heard: now,
        };
        match self.known.iter_mut().find(|known| known.node == node) {
            Some(place) => *place = known,
            // More than a cluster has are met again when there is room.
            None => drop(self.known.push(known)),
        }
    }

    /// The least memory for the data that any member has.
    pub fn quota(&self) -> u64 {
        let others = self.known.iter().map(|known| known.introduction.quota);
        others.fold(self.quota, u64::min)
    }

    /// Says when this node is to introduce itself: to all while it is empty, and then to the leader.
    pub fn step(&mut self, now: Instant, raft: &mut Raft) -> bool {
        if now < self.due {
            return false;
        }
        self.due = match (self.is_alone, raft.is_empty()) {
            (true, _) => Instant::FAR_FUTURE,
            (_, true) => now + self.asking(),
            (_, false) => now + TELLING,
        };
        self.known.retain(|known| now.since(known.heard) < FRESH);
        if self.is_founder(raft) {
            let others = self.known.iter().map(Known::member);
            let mut founders = others.chain([raft.me()]).collect::<Vec<_>>();
            founders.sort_unstable_by_key(|member| member.node);
            // It was empty just now.
            let _ = raft.found(&founders);
        }
        self.add_members(raft);
        true
    }

    fn asking(&self) -> Duration {
        let crowds = (self.known.len() as u64 / CROWD).max(1);
        Duration::from_nanos(ASKING.as_nanos() * crowds)
    }

    pub fn introduction(&self, raft: &Raft) -> Introduction {
        Introduction {
            identity: raft.me().identity,
            is_empty: raft.is_empty(),
            quota: self.quota,
        }
    }

    pub const fn next_deadline(&self) -> Instant {
        self.due
    }

    fn is_founder(&self, raft: &Raft) -> bool {
        let is_complete = self.founders == u8::try_from(self.known.len() + 1).ok();
        let me = raft.me().node;
        let is_first = |known: &Known| known.introduction.is_empty && known.node > me;
        raft.is_empty() && is_complete && self.known.iter().all(is_first)
    }

    /// Only a leader can; what is refused now is tried again soon.
    fn add_members(&self, raft: &mut Raft) {
        let seats = raft.members().seats();
        let empty = self.known.iter().filter(|it| it.introduction.is_empty);
        let members = empty.map(Known::member);
        let strangers = members.filter(|member| seats.iter().all(|seat| seat.member != *member));
        let changes = strangers.map(Change::Add).collect::<Vec<_>>();
        if !changes.is_empty() {
            let _: Result<_, Refusal> = raft.change(&changes);
            return;
        }
        let learners = seats.iter().filter(|seat| seat.now == Part::Learner);
        let mut learners = learners.map(|seat| seat.member.node).collect::<Vec<_>>();
        learners.truncate(RAFT_VOTERS_MAX.saturating_sub(raft.members().voters().count()));
        // One that is behind keeps no other one waiting.
        while !learners.is_empty() {
            let changes = learners.iter().copied().map(Change::Promote);
            let Err(Refusal::Behind(behind)) = raft.change(&changes.collect::<Vec<_>>()) else {
                break;
            };
            learners.retain(|node| *node != behind);
        }
    }
}
