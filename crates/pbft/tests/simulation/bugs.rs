//! Bugs on purpose: a layer around the members breaks one promise, and the checks must notice.

use crate::runs;
use crate::world::{Plan, SECOND, World};
use rayos_base::prng::Prng;
use rayos_pbft::{Kind, Lie, Record, Sizes};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Bug {
    /// 21 of 32, which two quorums of the same liars can be.
    QuorumOfTwoThirds,
    RequestsAreNotChecked,
    PreparesAreNotChecked,
    SendersAreBelieved,
    StatesAreNotChecked,
    ViewChangesAreNotChecked,
    VotesAreNotStored,
    PreparedIsNotStored,
    ViewsAreNotStored,
    FlushesAreIgnored,
    VotesCountTwice,
    ReadsAskNobody,
    /// For messages that no honest member would send.
    NothingIsChecked,
}

impl Bug {
    /// Each with a seed that is known to find it.
    pub const ALL: [(Self, u64); 12] = [
        (Self::QuorumOfTwoThirds, 0),
        (Self::RequestsAreNotChecked, 0),
        (Self::PreparesAreNotChecked, 9),
        (Self::SendersAreBelieved, 0),
        (Self::StatesAreNotChecked, 0),
        (Self::ViewChangesAreNotChecked, 1),
        (Self::VotesAreNotStored, 1),
        (Self::PreparedIsNotStored, 66),
        (Self::ViewsAreNotStored, 64),
        (Self::FlushesAreIgnored, 6),
        (Self::VotesCountTwice, 0),
        (Self::ReadsAskNobody, 2),
    ];

    /// Does a member look at signatures of that kind?
    pub fn checks(self, kind: Kind) -> bool {
        !matches!(
            (self, kind),
            (Self::NothingIsChecked, _)
                | (Self::RequestsAreNotChecked, Kind::Request)
                | (Self::PreparesAreNotChecked, Kind::Prepare)
                | (Self::StatesAreNotChecked, Kind::Executed)
                | (Self::ViewChangesAreNotChecked, Kind::ViewChange)
        )
    }

    pub fn stores(self, record: &[u8]) -> bool {
        !matches!(
            (self, Record::parse(record)),
            (Self::VotesAreNotStored, Ok(Record::Accepted(..)))
                | (Self::PreparedIsNotStored, Ok(Record::Prepared(_)))
                | (Self::ViewsAreNotStored, Ok(Record::View(..)))
        )
    }
}

/// Who finds the weak place.
fn exploit(bug: Bug) -> Vec<Lie> {
    match bug {
        Bug::QuorumOfTwoThirds => vec![Lie::Equivocate],
        Bug::PreparesAreNotChecked | Bug::SendersAreBelieved | Bug::VotesCountTwice => {
            vec![Lie::Equivocate, Lie::Impersonate]
        }
        Bug::RequestsAreNotChecked => vec![Lie::Impersonate],
        Bug::StatesAreNotChecked => vec![Lie::ForgeCheckpoints],
        Bug::ViewChangesAreNotChecked => vec![Lie::ForgeViews],
        _ => vec![Lie::ProposeTwice],
    }
}

/// A world in which that bug would matter, with or without it: does anything ever look wrong?
fn find(seed: u64, bug: Bug, is_planted: bool) -> Option<String> {
    let mut prng = Prng::new(seed);
    let is_large = bug == Bug::QuorumOfTwoThirds;
    let members = if is_large { 32 } else { 4 };
    let sizes = Sizes::of(members);
    let mut plan = Plan {
        bug: is_planted.then_some(bug),
        lies: exploit(bug),
        // The first leaders lie.
        liars: (1 << sizes.faulty) - 1,
        ..runs::plan(&mut prng, members, sizes.faulty)
    };
    if is_large {
        (plan.crashes, plan.lost) = (0, 0);
        if is_planted {
            plan.settings.sizes = |members| Sizes {
                quorum: 21,
                ..Sizes::of(members)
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
