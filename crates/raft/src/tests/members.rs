//! Quorums before, during and after a membership change.

use super::member;
use crate::{Membership, MembershipChange, MembershipError, NodeId, RAFT_VOTERS_MAX, quorum};
use std::vec::Vec;

fn of_voters(count: u8) -> Membership {
    let voters: Vec<_> = (1..=count).map(member).collect();
    Membership::of_voters(&voters).unwrap()
}

fn is_quorum(members: &Membership, nodes: &[u8]) -> bool {
    quorum::has_majority(members, |member| nodes.contains(&member.node.0))
}

#[test]
fn a_change_needs_majorities_of_old_and_new_voters() {
    let learners = [4, 5].map(|node| MembershipChange::Add(member(node)));
    let before = of_voters(3).change(&learners).unwrap().leave_joint();
    assert!(is_quorum(&before, &[1, 2]));
    assert!(!is_quorum(&before, &[1, 4, 5]));

    let (out, new) = (MembershipChange::Remove, MembershipChange::Promote);
    let changes = [
        out(NodeId(1)),
        out(NodeId(2)),
        new(NodeId(4)),
        new(NodeId(5)),
    ];
    let during = before.change(&changes).unwrap();
    assert!(during.is_joint());
    assert!(!is_quorum(&during, &[1, 2, 3]));
    assert!(!is_quorum(&during, &[3, 4, 5]));
    assert!(is_quorum(&during, &[2, 3, 4]));

    let after = during.leave_joint();
    assert!(!after.is_joint());
    assert!(is_quorum(&after, &[4, 5]));
    assert!(!is_quorum(&after, &[1, 2, 3]));
}

#[test]
fn a_node_that_lost_its_disk_rejoins_as_a_learner() {
    let mut empty = member(2);
    empty.identity = 77;
    let during = of_voters(3)
        .change(&[MembershipChange::Add(empty)])
        .unwrap();
    assert!(during.is_voter(member(2)));
    let after = during.leave_joint();
    assert!(!after.is_voter(member(2)) && !after.is_voter(empty));
    assert!(after.configs().iter().any(|config| config.member == empty));
}

#[test]
fn invalid_changes_return_specific_errors() {
    let members = of_voters(1);
    let change = |change| members.change(&[change]);
    assert_eq!(
        change(MembershipChange::Remove(NodeId(1))),
        Err(MembershipError::NoVoters)
    );
    let unknown = MembershipError::Unknown(NodeId(9));
    assert_eq!(change(MembershipChange::Promote(NodeId(9))), Err(unknown));
    assert_eq!(
        change(MembershipChange::Add(member(1))),
        Err(MembershipError::Unchanged)
    );

    let full = of_voters(RAFT_VOTERS_MAX as u8);
    let added = full
        .change(&[MembershipChange::Add(member(40))])
        .unwrap()
        .leave_joint();
    let one_more = added.change(&[MembershipChange::Promote(NodeId(40))]);
    assert_eq!(one_more, Err(MembershipError::Full));
    let many: Vec<_> = (50..60)
        .map(|node| MembershipChange::Add(member(node)))
        .collect();
    assert_eq!(full.change(&many), Err(MembershipError::Full));
}
