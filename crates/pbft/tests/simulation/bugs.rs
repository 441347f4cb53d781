//! Planted bugs, which the simulation's checks must detect.
//!
//! For each bug, a wrapper around the members breaks one guarantee.

use crate::runs;
use crate::world::{Plan, SECOND, World};
use rayos_base::prng::Prng;
use rayos_pbft::{BftRecord, ByzantineFault, QuorumSizes, StatementKind};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Bug {
    /// The quorum is only 21 of 32 members, so two quorums may have no honest member in common.
    QuorumOfTwoThirds,
    RequestsAreNotChecked,
    PreparesAreNotChecked,
    SendersAreNotChecked,
    StatesAreNotChecked,
    ViewChangesAreNotChecked,
    VotesAreNotStored,
    PreparedIsNotStored,
    ViewsAreNotStored,
    FlushesAreIgnored,
    VotesCountTwice,
    ReadsSkipQuorum,
    /// Disables signature checks, to test messages that no honest member would send.
    NothingIsChecked,
}

impl Bug {
    /// All planted bugs, each with a seed known to expose it.
    pub const ALL: [(Self, u64); 12] = [
        (Self::QuorumOfTwoThirds, 0),
        (Self::RequestsAreNotChecked, 0),
        (Self::PreparesAreNotChecked, 9),
        (Self::SendersAreNotChecked, 0),
        (Self::StatesAreNotChecked, 0),
        (Self::ViewChangesAreNotChecked, 1),
        (Self::VotesAreNotStored, 1),
        (Self::PreparedIsNotStored, 66),
        (Self::ViewsAreNotStored, 64),
        (Self::FlushesAreIgnored, 6),
        (Self::VotesCountTwice, 0),
        (Self::ReadsSkipQuorum, 2),
    ];

    /// Whether members verify signatures of this kind.
    pub fn verifies_signatures(self, kind: StatementKind) -> bool {
        !matches!(
            (self, kind),
            (Self::NothingIsChecked, _)
                | (Self::RequestsAreNotChecked, StatementKind::Request)
                | (Self::PreparesAreNotChecked, StatementKind::Prepare)
                | (Self::StatesAreNotChecked, StatementKind::Executed)
                | (Self::ViewChangesAreNotChecked, StatementKind::ViewChange)
        )
    }

    pub fn stores_record(self, record: &[u8]) -> bool {
        !matches!(
            (self, BftRecord::parse(record)),
            (Self::VotesAreNotStored, Ok(BftRecord::Accepted(..)))
                | (Self::PreparedIsNotStored, Ok(BftRecord::Prepared(_)))
                | (Self::ViewsAreNotStored, Ok(BftRecord::View(..)))
        )
    }
}

/// The Byzantine behaviours that exploit `bug`.
fn exploit(bug: Bug) -> Vec<ByzantineFault> {
    match bug {
        Bug::QuorumOfTwoThirds => vec![ByzantineFault::Equivocate],
        Bug::PreparesAreNotChecked | Bug::SendersAreNotChecked | Bug::VotesCountTwice => {
            vec![ByzantineFault::Equivocate, ByzantineFault::Impersonate]
        }
        Bug::RequestsAreNotChecked => vec![ByzantineFault::Impersonate],
        Bug::StatesAreNotChecked => vec![ByzantineFault::ForgeCheckpoints],
        Bug::ViewChangesAreNotChecked => vec![ByzantineFault::ForgeViews],
        _ => vec![ByzantineFault::ProposeTwice],
    }
}

/// Runs a simulation designed to expose `bug`, and returns the first violation. The bug is active only if `is_planted`
/// is set.
fn find(seed: u64, bug: Bug, is_planted: bool) -> Option<String> {
    let mut prng = Prng::new(seed);
    let is_large = bug == Bug::QuorumOfTwoThirds;
    let members = if is_large { 32 } else { 4 };
    let sizes = QuorumSizes::of(members);
    let mut plan = Plan {
        bug: is_planted.then_some(bug),
        lies: exploit(bug),
        // The first leaders are Byzantine.
        byzantine: (1 << sizes.faulty) - 1,
        ..runs::random_plan(&mut prng, members, sizes.faulty)
    };
    if is_large {
        plan.crashes = 0;
        plan.lost = 0;
        if is_planted {
            plan.settings.sizes = |members| QuorumSizes {
                quorum: 21,
                ..QuorumSizes::of(members)
            };
        }
        return World::new(prng, plan).run_until(SECOND).err();
    }
    let mut world = World::new(prng, plan);
    let run = world.run_until(5 * SECOND);
    run.and_then(|()| world.heal(60 * SECOND)).err()
}

#[test]
fn planted_bugs_are_found() {
    for (bug, first) in Bug::ALL {
        let found = (first..first + 400).find_map(|seed| Some((seed, find(seed, bug, true)?)));
        let (seed, why) = found.unwrap_or_else(|| panic!("{bug:?} is not found"));
        assert_eq!(find(seed, bug, false), None, "without {bug:?}");
        println!(
            "{bug:?}, seed {seed}: {}",
            why.lines().next().unwrap_or_default()
        );
    }
}
