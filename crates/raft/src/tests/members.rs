//! Who votes before, during and after a change.

use super::member;
use crate::{Change, ChangeError, Membership, NodeId, RAFT_VOTERS_MAX, quorum};
use std::vec::Vec;

fn of_voters(count: u8) -> Membership {
    let voters: Vec<_> = (1..=count).map(member).collect();
    Membership::of_voters(&voters).unwrap()
}

fn decides(members: &Membership, nodes: &[u8]) -> bool {
    quorum::has_majority(members, |member| nodes.contains(&member.node.0))
}

#[test]
fn a_change_needs_a_majority_of_the_voters_before_and_of_those_after() {
    let learners = [4, 5].map(|node| Change::Add(member(node)));
    let before = of_voters(3).change(&learners).unwrap().settled();
    assert!(decides(&before, &[1, 2]));
    assert!(!decides(&before, &[1, 4, 5]));

    let (out, new) = (Change::Remove, Change::Promote);
    let changes = [
        out(NodeId(1)),
        out(NodeId(2)),
        new(NodeId(4)),
        new(NodeId(5)),
    ];
    let during = before.change(&changes).unwrap();
    assert!(during.is_joint());
    assert!(!decides(&during, &[1, 2, 3]));
    assert!(!decides(&during, &[3, 4, 5]));
    assert!(decides(&during, &[2, 3, 4]));

    let after = during.settled();
    assert!(!after.is_joint());
    assert!(decides(&after, &[4, 5]));
    assert!(!decides(&after, &[1, 2, 3]));
}

#[test]
fn whoever_lost_its_disk_comes_back_as_a_learner() {
    let mut empty = member(2);
    empty.identity = 77;
    let during = of_voters(3).change(&[Change::Add(empty)]).unwrap();
    assert!(during.is_voter(member(2)));
    let after = during.settled();
    assert!(!after.is_voter(member(2)) && !after.is_voter(empty));
    assert!(after.seats().iter().any(|seat| seat.member == empty));
}

#[test]
fn impossible_changes_have_reasons() {
    let members = of_voters(1);
    let change = |change| members.change(&[change]);
    assert_eq!(
        change(Change::Remove(NodeId(1))),
        Err(ChangeError::NoVoters)
    );
    let unknown = ChangeError::Unknown(NodeId(9));
    assert_eq!(change(Change::Promote(NodeId(9))), Err(unknown));
    assert_eq!(change(Change::Add(member(1))), Err(ChangeError::Unchanged));

    let full = of_voters(RAFT_VOTERS_MAX as u8);
    let added = full.change(&[Change::Add(member(40))]).unwrap().settled();
    let one_more = added.change(&[Change::Promote(NodeId(40))]);
    assert_eq!(one_more, Err(ChangeError::Full));
    let many: Vec<_> = (50..60).map(|node| Change::Add(member(node))).collect();
    assert_eq!(full.change(&many), Err(ChangeError::Full));
}
