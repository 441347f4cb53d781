//! Recovery yields the same state wherever the WAL was truncated.

use super::member;
use crate::{Committed, EntryPayload, Raft, RaftConfig, RaftRecovery, RaftStartup};
use rayos_base::time::Instant;
use rayos_wal::{LogModel, Lsn};
use std::sync::Arc;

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
            Committed::Snapshot(snapshot) => *state = snapshot.chunks.concat(),
        }
    }
}

#[test]
fn recovers_after_truncation_at_any_unneeded_record() {
    let mut log = LogModel::default();
    let mut raft = start(&log).unwrap();
    raft.bootstrap(&[member(1)]).unwrap();
    run(&mut raft, &mut log);
    let (mut state, mut needed) = (std::vec::Vec::new(), Lsn(1));
    for letter in b'a'..=b'z' {
        raft.propose(Arc::from([letter])).unwrap();
        if letter % 5 == 0 {
            let mut builder = raft.begin_snapshot(Instant::ZERO).unwrap();
            builder.write(&state).unwrap();
            raft.save_snapshot(builder);
        }
        run(&mut raft, &mut log);
        apply(&mut raft, &mut state);
        needed = raft.needed_from().unwrap_or(needed);
    }
    assert!(needed > Lsn(20));
    for first in 1..=needed.0 {
        let mut log = log.clone();
        log.checkpoint(Lsn(first));
        let mut raft = start(&log).unwrap();
        assert_eq!(raft.me(), member(1));
        run(&mut raft, &mut log);
        let mut state = std::vec::Vec::new();
        apply(&mut raft, &mut state);
        assert_eq!(state, *b"abcdefghijklmnopqrstuvwxyz", "from record {first}");
    }
    log.checkpoint(Lsn(needed.0 + 4));
    assert!(start(&log).is_err(), "a part of the snapshot is missing");
}
