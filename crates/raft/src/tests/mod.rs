//! Tests of quorums, recovery and election timeouts.

mod encoding;
mod files;
mod hostile;

use crate::{
    Committed, EntryPayload, Member, Membership, MembershipChange, MembershipError, NodeId,
    RAFT_VOTERS_MAX, Raft, RaftConfig, RaftRecovery, RaftStartup, SnapshotReader,
};
use rayos_base::time::{Duration, Instant};
use rayos_wal::{LogModel, Lsn};
use std::sync::Arc;
use std::task::Poll;
use std::vec::Vec;

fn member(node: u8) -> Member {
    let identity = 0x100 + u64::from(node);
    let node = NodeId(node);
    Member { node, identity }
}

/// Creates node 1 of a new cluster, as a follower.
fn follower(voters: u8) -> Raft {
    let mut raft = start(&LogModel::default()).unwrap();
    let voters: Vec<_> = (1..=voters).map(member).collect();
    raft.bootstrap(&voters).unwrap();
    raft
}

/// Decodes hexadecimal digits, ignoring whitespace.
fn hex(digits: &str) -> Vec<u8> {
    let digits: std::string::String = digits.split_whitespace().collect();
    let byte = |at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap();
    (0..digits.len()).step_by(2).map(byte).collect()
}

fn of_voters(count: u8) -> Membership {
    let voters: Vec<_> = (1..=count).map(member).collect();
    Membership::of_voters(&voters).unwrap()
}

fn is_quorum(members: &Membership, nodes: &[u8]) -> bool {
    members.has_majority(|member| nodes.contains(&member.node.0))
}

#[test]
fn a_change_needs_majorities_of_old_and_new_voters() {
    let learners = [4, 5].map(|node| MembershipChange::Add(member(node)));
    let before = of_voters(3).with_changes(&learners).unwrap().leave_joint();
    assert!(is_quorum(&before, &[1, 2]));
    assert!(!is_quorum(&before, &[1, 4, 5]));

    let out = MembershipChange::Remove;
    let new = MembershipChange::Promote;
    let changes = [
        out(NodeId(1)),
        out(NodeId(2)),
        new(NodeId(4)),
        new(NodeId(5)),
    ];
    let during = before.with_changes(&changes).unwrap();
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
        .with_changes(&[MembershipChange::Add(empty)])
        .unwrap();
    assert!(during.is_voter(member(2)));
    let after = during.leave_joint();
    assert!(!after.is_voter(member(2)) && !after.is_voter(empty));
    assert!(
        after
            .member_configs()
            .iter()
            .any(|config| config.member == empty)
    );
}

#[test]
fn invalid_changes_return_specific_errors() {
    let members = of_voters(1);
    let change = |change| members.with_changes(&[change]);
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
        .with_changes(&[MembershipChange::Add(member(40))])
        .unwrap()
        .leave_joint();
    let one_more = added.with_changes(&[MembershipChange::Promote(NodeId(40))]);
    assert_eq!(one_more, Err(MembershipError::Full));
    let many: Vec<_> = (50..60)
        .map(|node| MembershipChange::Add(member(node)))
        .collect();
    assert_eq!(full.with_changes(&many), Err(MembershipError::Full));
}

fn start(log: &LogModel) -> Result<Raft, rayos_base::codec::DecodeError> {
    let mut recovery = RaftRecovery::default();
    for (lsn, record) in log.records() {
        recovery.replay(lsn, record)?;
    }
    let start = RaftStartup {
        node: member(1).node,
        new_identity: member(1).identity,
        seed: 1,
        settings: RaftConfig::default(),
    };
    Raft::new(recovery, start, Instant::ZERO, log.durable())
}

fn run(raft: &mut Raft, log: &mut LogModel) {
    for _ in 0..10 {
        raft.step(Instant::from_nanos(1), log.durable());
        raft.persist(&mut |parts| Some(log.append(&parts.concat())));
        log.flush(log.last_lsn());
    }
}

/// A state machine that concatenates the data of all entries.
fn apply(raft: &mut Raft, state: &mut std::vec::Vec<u8>) {
    while let Some(committed) = raft.next_committed() {
        match committed {
            Committed::Entry(_, EntryPayload::Data(data)) => state.extend_from_slice(&data),
            Committed::Entry(..) => {}
            Committed::Snapshot(snapshot) => {
                let mut reader = SnapshotReader::new(snapshot);
                state.clear();
                while let Poll::Ready(Ok(Some(chunk))) = reader.poll_chunk() {
                    state.extend_from_slice(&chunk);
                }
            }
        }
    }
}

#[test]
fn recovers_after_truncation_at_any_unneeded_record() {
    let mut log = LogModel::default();
    let mut raft = start(&log).unwrap();
    raft.bootstrap(&[member(1)]).unwrap();
    run(&mut raft, &mut log);

    let mut state = std::vec::Vec::new();
    let mut needed = Lsn(1);
    for letter in b'a'..=b'z' {
        raft.propose(Arc::from([letter])).unwrap();
        if letter % 5 == 0 {
            let mut builder = raft.begin_snapshot(Instant::ZERO, 0).unwrap();
            builder.write(&state).unwrap();
            raft.save_snapshot(builder);
        }
        run(&mut raft, &mut log);
        apply(&mut raft, &mut state);
        needed = raft.oldest_needed_lsn().unwrap_or(needed);
    }
    assert!(needed > Lsn(20));

    for first in 1..=needed.0 {
        let mut log = log.clone();
        log.checkpoint(Lsn(first));
        let mut raft = start(&log).unwrap();
        assert_eq!(raft.local_member(), member(1));
        run(&mut raft, &mut log);
        let mut state = std::vec::Vec::new();
        apply(&mut raft, &mut state);
        assert_eq!(state, *b"abcdefghijklmnopqrstuvwxyz", "from record {first}");
    }

    log.checkpoint(Lsn(needed.0 + 4));
    assert!(start(&log).is_err(), "a part of the snapshot is missing");
}

fn timeout_ms(voters: u8, round_trip: impl Fn(u8) -> Option<u64>) -> u64 {
    let mut raft = follower(voters);
    raft.update_timeout(|node| round_trip(node.0).map(Duration::from_millis));
    raft.timing.timeout().as_millis()
}

#[test]
fn timeout_follows_the_round_trip_to_the_nearest_majority() {
    assert_eq!(timeout_ms(3, |_| Some(1)), 150);
    assert_eq!(timeout_ms(3, |_| Some(400)), 2_400);
    let one_is_near = |node| Some(if node == 2 { 1 } else { 400 });
    assert_eq!(timeout_ms(3, one_is_near), 150);
    let one_is_gone = |node| (node == 3).then_some(400);
    assert_eq!(timeout_ms(3, one_is_gone), 2_400);
    assert_eq!(timeout_ms(3, |_| None), 150);
    assert_eq!(timeout_ms(3, |_| Some(30_000)), 3_000);
    assert_eq!(timeout_ms(32, |_| Some(1)), 150);
}
