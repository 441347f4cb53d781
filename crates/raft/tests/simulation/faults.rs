//! Fault injection; each run enables a random subset of the fault kinds.

use crate::bugs::Bug;
use crate::node::Clock;
use crate::world::{MICROSECOND, MILLISECOND, SECOND, World};
use rayos_base::prng::Prng;
use rayos_raft::{MemberRole, Membership, MembershipChange, NodeId, Raft, RaftRole};

rayos_base::named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    enum Fault {
        CrashAny => "crash-any",
        CrashLeader => "crash-leader",
        /// Crashes the next leader as soon as it is elected.
        CrashNextLeader => "crash-next-leader",
        CrashAll => "crash-all",
        CutInTwo => "cut-in-two",
        CutOneWay => "cut-one-way",
        Bridge => "bridge",
        CutLeader => "cut-leader",
        BadNetwork => "bad-network",
        Pause => "pause",
        ClockJump => "clock-jump",
        SlowDisk => "slow-disk",
        HandOver => "hand-over",
        ChangeMembers => "change-members",
        LoseDisk => "lose-disk",
    }
}

pub struct Faults {
    kinds: Vec<Fault>,
    /// Mean interval between faults.
    pause: u64,
    /// Whether lease reads are enabled. They require bounded clock drift.
    pub has_leases: bool,
    has_wild_clocks: bool,
}

impl Faults {
    pub fn new(prng: &mut Prng, bug: Option<Bug>) -> Self {
        let has_wild_clocks = bug == Some(Bug::LeasesTrustWildClocks);
        let has_leases = has_wild_clocks || prng.one_in(4);
        let mut kinds = match bug {
            // These bugs rarely show among many other faults.
            Some(Bug::LeasesTrustWildClocks | Bug::VotesCountTwice) => {
                vec![Fault::CutLeader, Fault::CutInTwo]
            }
            _ => Fault::ALL.into_iter().filter(|_| prng.one_in(2)).collect(),
        };
        kinds.retain(|fault| *fault != Fault::ClockJump || !has_leases);
        let pauses = match bug {
            Some(_) => [50, 50, 100, 200],
            None => [100, 500, 2_000, 8_000],
        };
        Self {
            kinds,
            pause: pauses[prng.below(4) as usize] * MILLISECOND,
            has_leases,
            has_wild_clocks,
        }
    }

    pub const fn none() -> Self {
        Self {
            kinds: Vec::new(),
            pause: SECOND,
            has_leases: false,
            has_wild_clocks: false,
        }
    }

    /// A random clock for a machine that has just booted.
    pub fn random_clock(&self, prng: &mut Prng) -> Clock {
        let max_drift = match (self.has_wild_clocks, self.has_leases) {
            (true, _) => 900,
            (_, true) => 45,
            _ => 300,
        };
        Clock {
            ahead: prng.below(1_000 * SECOND),
            drift: prng.below(2 * max_drift) as i64 - max_drift as i64,
        }
    }

    /// Injects or heals a fault; returns the delay until the next call.
    pub fn inject(&mut self, world: &mut World) -> Result<u64, String> {
        let prng = &mut world.cx.prng;
        let wait = prng.below(2 * self.pause);
        let Some(kind) = self.kinds.get(prng.below(self.kinds.len() as u64) as usize) else {
            return Ok(wait);
        };

        let any = prng.below(world.nodes.len() as u64) as usize;
        if prng.one_in(3) {
            world.network.cut.clear();
            world.network.lost = 0;
            world.network.jitter = 500 * MICROSECOND;
        }

        match *kind {
            Fault::CrashAny => self.crash(world, any),
            Fault::CrashLeader => {
                if let Some(leader) = world.leader() {
                    self.crash(world, leader);
                }
            }
            Fault::CrashNextLeader => world.cx.crashes_next_leader = true,
            Fault::CrashAll => {
                for node in 0..world.nodes.len() {
                    if world.nodes[node].raft.is_some() {
                        world.crash(node)?;
                        world.start_after(node, 100 * MILLISECOND);
                    }
                }
            }
            Fault::Pause => {
                let pause = world.cx.prng.below(SECOND);
                world.paused_until[any] = world.now + pause;
            }
            Fault::ClockJump => {
                let ahead = world.cx.prng.below(2 * SECOND);
                world.nodes[any].clock.ahead += ahead;
            }
            Fault::SlowDisk => {
                let times = [2 * MILLISECOND, 20 * MILLISECOND, 300 * MILLISECOND];
                world.flush_time[any] = times[world.cx.prng.below(3) as usize];
            }
            Fault::HandOver => hand_over(world),
            Fault::ChangeMembers => change_members(world),
            Fault::LoseDisk => lose_disk(world, any)?,
            kind => disturb_network(world, kind, any),
        }
        Ok(wait)
    }

    /// Makes the node crash after a random number of further actions.
    fn crash(&self, world: &mut World, node: usize) {
        let prng = &mut world.cx.prng;
        world.nodes[node].fuse = 1 + prng.below(60);
        if world.nodes[node].raft.is_none() {
            world.nodes[node].clock = self.random_clock(prng);
        }
    }
}

fn disturb_network(world: &mut World, kind: Fault, any: usize) {
    let size = world.nodes.len();
    let leader = world.leader().unwrap_or(any);
    let prng = &mut world.cx.prng;
    let side: Vec<bool> = (0..size).map(|_| prng.one_in(2)).collect();
    let is_outward = prng.one_in(2);
    let is_cut = |from: usize, to: usize| match kind {
        Fault::CutInTwo => side[from] != side[to],
        // One node stays connected to both sides.
        Fault::Bridge => side[from] != side[to] && from != any && to != any,
        Fault::CutOneWay if is_outward => from == any,
        Fault::CutOneWay => to == any,
        Fault::CutLeader => from == leader || to == leader,
        _ => false,
    };
    let links = (0..size).flat_map(|from| (0..size).map(move |to| (from, to)));
    let cut = links.filter(|(from, to)| is_cut(*from, *to));
    world.network.cut = cut.collect();
    if kind == Fault::BadNetwork {
        world.network.lost = [0, 20, 300][prng.below(3) as usize];
        world.network.duplicated = [0, 100][prng.below(2) as usize];
        let delays = [MILLISECOND, 20 * MILLISECOND, 200 * MILLISECOND];
        world.network.jitter = delays[prng.below(3) as usize];
    }
}

fn leading(world: &mut World) -> Option<&mut Raft> {
    let leader = world.leader()?;
    world.nodes[leader].raft.as_deref_mut()
}

fn hand_over(world: &mut World) {
    let to = world.cx.prng.below(2 * world.nodes.len() as u64) as u8;
    let to = (usize::from(to) < world.nodes.len()).then_some(NodeId(to + 1));
    let now = world
        .leader()
        .map(|leader| world.nodes[leader].now(world.now));
    if let (Some(now), Some(raft)) = (now, leading(world)) {
        // Refused during a membership change, or if the target is the leader.
        let _ = raft.transfer_leadership(now, to);
    }
}

/// Makes a random membership change that keeps three voters, so that one disk can be lost.
fn change_members(world: &mut World) {
    let members: Vec<_> = world.nodes.iter().map(|node| node.member()).collect();
    let mut prng = Prng::new(world.cx.prng.next_u64());
    let Some(raft) = leading(world) else {
        return;
    };

    let lost = raft.peers().find_map(|peer| {
        let current = members[usize::from(peer.member.node.0) - 1];
        (current != peer.member).then_some(current)
    });
    if let Some(current) = lost {
        let _ = raft.change_membership(&[MembershipChange::Add(current)]);
        return;
    }

    let mut changes = Vec::new();
    for _ in 0..1 + prng.below(3) {
        let member = members[prng.below(members.len() as u64) as usize];
        changes.push(match prng.below(5) {
            0 => MembershipChange::Remove(member.node),
            1 => MembershipChange::Demote(member.node),
            2 => MembershipChange::Add(member),
            _ => MembershipChange::Promote(member.node),
        });
    }

    let voters = |members: &Membership| {
        let members = members.member_configs().iter();
        members.filter(|it| it.role == MemberRole::Voter).count()
    };
    if let Ok(after) = raft.membership().with_changes(&changes)
        && voters(&after) >= voters(raft.membership()).min(3)
    {
        // Refused while another membership change is in progress or a learner is lagging.
        let _ = raft.change_membership(&changes);
    }
}

/// Wipes a disk. This is done only while all voters are up, so that enough voters keep the committed entries.
fn lose_disk(world: &mut World, any: usize) -> Result<(), String> {
    let Some(leader) = world.leader().filter(|leader| *leader != any) else {
        return Ok(());
    };

    let is_current = |world: &World, node: NodeId, identity: u64| {
        let node = &world.nodes[usize::from(node.0) - 1];
        node.identity == identity && node.raft.is_some()
    };
    let Some(raft) = &world.nodes[leader].raft else {
        return Ok(());
    };
    let view = raft.status();
    let members = raft.membership();
    let is_calm = view.role == RaftRole::Leader
        && view.commit == view.last.index
        && !members.is_joint()
        && members.voters().count() >= 3
        && members
            .voters()
            .all(|it| is_current(world, it.node, it.identity));

    if is_calm {
        world.crash(any)?;
        let identity = world.cx.prng.next_u64();
        if world.cx.bug != Some(Bug::EmptyDisksKeepTheirIdentity) {
            world.nodes[any].identity = identity;
        }
        world.nodes[any].disk = crate::disk::Disk::default();
        world.start_after(any, 10 * MILLISECOND);
    }
    Ok(())
}
