//! Snapshots in files, and the limits of the log.

use super::{follower, member};
use crate::*;
use rayos_base::time::{Duration, Instant};
use rayos_wal::LogModel;
use std::collections::BTreeMap;
use std::vec::Vec;

const CHUNKS: usize = 40;

/// A node whose snapshots all go to files.
struct Node {
    raft: Raft,
    log: LogModel,
    files: SnapshotFiles,
    chunks: BTreeMap<(u8, u32), Vec<u8>>,
}

impl Node {
    fn new(number: u8) -> Self {
        let log = LogModel::default();
        let files = SnapshotFiles::default();
        let start = RaftStartup {
            node: member(number).node,
            new_identity: member(number).identity,
            seed: number.into(),
            settings: RaftConfig {
                log_bytes_min: 1000,
                inline_bytes_max: 0,
                ..RaftConfig::default()
            },
        };
        let recovery = RaftRecovery::new(files.clone());
        Self {
            raft: Raft::new(recovery, start, Instant::ZERO, log.durable()).unwrap(),
            log,
            files,
            chunks: BTreeMap::new(),
        }
    }

    fn leader() -> Self {
        let mut node = Self::new(1);
        node.raft.bootstrap(&[member(1)]).unwrap();
        node.run();
        node
    }

    fn serve_files(&mut self) {
        while let Some(request) = self.files.next_request() {
            let slot = request.slot();
            let mut stored = std::vec![0; STORED_CHUNK_BYTES];
            request.emit(&mut stored);
            match request.operation {
                FileOperation::Read(number) => stored = self.chunks[&(slot, number)].clone(),
                FileOperation::Write(number, _) => {
                    self.chunks.insert((slot, number), stored.clone());
                }
                FileOperation::Delete => self.chunks.retain(|key, _| key.0 != slot),
                FileOperation::Flush => {}
            }
            request.complete(Ok(&stored));
        }
    }

    fn step_without_applying(&mut self, now: Instant) {
        self.raft.step(now, self.log.durable());
        let log = &mut self.log;
        self.raft
            .persist(&mut |parts| Some(log.append(&parts.concat())));
        log.flush(log.last_lsn());
    }

    fn step(&mut self, now: Instant) {
        self.step_without_applying(now);
        while self.raft.next_committed().is_some() {}
    }

    fn run(&mut self) {
        for _ in 0..10 {
            self.serve_files();
            self.step(Instant::ZERO);
        }
    }

    fn snapshot(&mut self, chunks: usize) {
        self.raft.propose([0; 2000].into()).unwrap();
        self.run();
        let mut builder = self.raft.begin_snapshot(Instant::ZERO, 1).unwrap();
        let bytes = std::vec![7; chunks * RAFT_CHUNK_BYTES];
        builder.write(&bytes).unwrap();
        self.raft.save_snapshot(builder);
        self.run();
    }

    /// Delivers all messages, and returns how many of them were chunks.
    fn send(&mut self, now: Instant, to: &mut Self) -> usize {
        let mut chunks = 0;
        while let Some((_, message)) = self.raft.next_message() {
            chunks += usize::from(matches!(message.body, RaftMessageBody::SnapshotChunk(_)));
            let from = self.raft.local_member().node;
            to.raft.receive(now, from, &message.to_bytes()).unwrap();
        }
        chunks
    }
}

#[test]
fn a_file_is_deleted_once_a_newer_snapshot_is_durable() {
    let mut node = Node::leader();
    node.snapshot(3);
    assert_eq!(node.chunks.len(), 3);
    node.snapshot(2);
    assert_eq!(node.chunks.len(), 2);
    assert!(node.log.records().all(|(_, record)| record.len() < 3000));
}

#[test]
fn a_larger_snapshot_is_rewritten_less_often() {
    for chunks in [1, 10] {
        let mut node = Node::leader();
        node.snapshot(chunks);
        let mut entries = 0;
        while !node.raft.is_snapshot_due() {
            node.raft.propose([0; RAFT_CHUNK_BYTES].into()).unwrap();
            node.run();
            entries += 1;
        }
        assert_eq!(entries, chunks);
    }
}

#[test]
fn a_chunk_of_another_file_is_not_read_and_a_new_snapshot_is_due() {
    let mut node = Node::leader();
    node.snapshot(1);
    let old = node.chunks.pop_first().unwrap().1;
    node.snapshot(1);
    *node.chunks.values_mut().next().unwrap() = old;
    node.raft.propose([0].into()).unwrap();
    let mut reader = SnapshotReader::new(node.raft.latest_snapshot().unwrap().clone());
    assert!(reader.poll_chunk().is_pending() && !node.raft.is_snapshot_due());
    node.run();
    assert_eq!(reader.poll_chunk(), Err(SnapshotError).into());
    assert!(node.raft.is_snapshot_due());
}

#[test]
fn a_follower_that_requests_a_snapshot_gets_a_new_one_and_keeps_its_log() {
    let mut nodes = [1, 2].map(Node::new);
    for node in &mut nodes {
        node.raft.bootstrap(&[member(1), member(2)]).unwrap();
    }
    let mut now = Instant::ZERO;
    let mut run = |nodes: &mut [Node; 2], millis| {
        for _ in 0..millis {
            now = now + Duration::from_millis(1);
            nodes.sort_by_key(|it| it.raft.leader_node() != Some(it.raft.local_member().node));
            let [leader, follower] = &mut *nodes;
            leader.serve_files();
            leader.step(now);
            leader.send(now, follower);
            follower.serve_files();
            follower.step_without_applying(now);
            follower.send(now, leader);
        }
    };
    run(&mut nodes, 1000);
    while nodes[1].raft.next_committed().is_some() {}
    let applied = nodes[1].raft.applied_index();
    assert!(!nodes[0].raft.is_snapshot_due());

    nodes[1].raft.request_snapshot();
    run(&mut nodes, 200);
    let leader = &mut nodes[0].raft;
    assert!(leader.is_snapshot_due());
    let mut builder = leader.begin_snapshot(Instant::ZERO, 1).unwrap();
    builder.write(&[7; 3 * RAFT_CHUNK_BYTES]).unwrap();
    // Only the follower's acknowledgement can commit this entry.
    let later = leader.propose([1].into()).unwrap();
    run(&mut nodes, 10);
    assert_eq!(nodes[0].raft.applied_index(), later.index);
    nodes[0].raft.save_snapshot(builder);
    let mut waited = 0;
    while nodes[1].raft.unapplied_snapshot().is_none() && waited < 500 {
        run(&mut nodes, 1);
        waited += 1;
        assert_eq!(nodes[1].raft.status().last, later);
    }

    let mut recovery = RaftRecovery::default();
    for (lsn, record) in nodes[1].log.records() {
        recovery.replay(lsn, record).unwrap();
    }
    assert_eq!(recovery.finish().unwrap().1.last(), later);
    let next = nodes[1].raft.next_committed();
    assert!(matches!(next, Some(Committed::Snapshot(it)) if it.at.index == applied + 1));
    let last = nodes[0].raft.propose([2].into()).unwrap();
    run(&mut nodes, 200);
    assert_eq!(nodes[0].raft.applied_index(), last.index);
    assert!(!nodes[0].raft.is_snapshot_due());
}

#[test]
fn a_request_for_a_snapshot_survives_truncation_and_images_until_a_newer_snapshot_is_saved() {
    fn recovered_request(records: impl Iterator<Item = Vec<u8>>) -> Option<Index> {
        let mut recovery = RaftRecovery::default();
        for (lsn, record) in (1..).zip(records) {
            recovery.replay(rayos_wal::Lsn(lsn), &record).unwrap();
        }
        Some(recovery.finish().unwrap().2.request?.after)
    }

    let after_truncation = |node: &Node| {
        let needed = node.raft.oldest_needed_lsn().unwrap();
        let records = node.log.records().filter(|(lsn, _)| *lsn >= needed);
        recovered_request(records.map(|(_, record)| record.to_vec()))
    };

    let mut node = Node::leader();
    let applied = node.raft.applied_index();
    // The damage is found while a snapshot of it is on its way to the disk.
    let mut builder = node.raft.begin_snapshot(Instant::ZERO, 1).unwrap();
    builder.write(&[7; 100]).unwrap();
    node.raft.save_snapshot(builder);
    node.raft.request_snapshot();
    node.step(Instant::ZERO);
    node.run();
    assert_eq!(after_truncation(&node), Some(applied));

    let image = node.raft.to_records().into_iter().map(|record| {
        let mut bytes = Vec::new();
        record.emit(&mut bytes);
        bytes
    });
    assert_eq!(recovered_request(image), Some(applied));

    node.snapshot(1);
    assert_eq!(after_truncation(&node), None);
}

#[test]
fn a_leader_does_not_send_a_snapshot_that_it_would_not_load() {
    for is_corrupt in [false, true] {
        let mut leader = Node::leader();
        let mut new = Node::new(2);
        leader.snapshot(0);
        leader.snapshot(CHUNKS);
        let change = [MembershipChange::Add(member(2))];
        leader.raft.change_membership(&change).unwrap();
        if is_corrupt {
            leader.raft.request_snapshot();
        }
        let mut chunks = 0;
        for millis in 1..200 {
            let now = Instant::ZERO + Duration::from_millis(millis);
            leader.serve_files();
            leader.step(now);
            chunks += leader.send(now, &mut new);
            new.serve_files();
            new.step(now);
            new.send(now, &mut leader);
        }
        assert_eq!(chunks == 0, is_corrupt);
    }
}

#[test]
fn a_file_is_sent_in_a_window_and_no_faster_than_the_follower_writes_it() {
    let mut leader = Node::leader();
    let mut new = Node::new(2);
    leader.snapshot(0);
    leader.raft.propose([0; 2000].into()).unwrap();
    leader.snapshot(CHUNKS);
    let change = [MembershipChange::Add(member(2))];
    leader.raft.change_membership(&change).unwrap();

    let mut now = Instant::ZERO;
    let mut burst = 0;
    for is_disk_stalled in [true, false] {
        for _ in 0..500 {
            now = now + Duration::from_millis(1);
            leader.serve_files();
            leader.step(now);
            burst = burst.max(leader.send(now, &mut new));
            if !is_disk_stalled {
                new.serve_files();
            }
            new.step(now);
            new.send(now, &mut leader);
        }

        if is_disk_stalled {
            let (held, _) = new.raft.status().snapshot_progress.unwrap();
            assert!(held as usize <= RAFT_FILE_WRITES_MAX + RAFT_CHUNKS_IN_FLIGHT_MAX);
        }
    }

    assert_eq!(burst, RAFT_CHUNKS_IN_FLIGHT_MAX);
    assert_eq!(new.chunks.len(), CHUNKS);
    assert_eq!(new.raft.applied_index(), leader.raft.applied_index());
}

#[test]
fn a_full_log_has_room_for_the_first_entry_of_a_new_leader() {
    let mut raft = follower(3);
    raft.set_log_bytes_max(10_000);
    // Returns whether the entry was taken.
    let mut append = |term, commit| {
        let previous = raft.status().last;
        let payload = EntryPayload::Noop;
        let message = RaftMessage {
            from: member(2).identity,
            to: member(1).identity,
            term,
            body: RaftMessageBody::AppendEntries(AppendEntries {
                previous,
                commit,
                stamp: 0,
                entries: std::vec![RaftEntry { term, payload }],
            }),
        };
        raft.receive(Instant::ZERO, NodeId(2), &message.to_bytes())
            .unwrap();
        raft.status().last > previous
    };
    while append(2, 2) {}
    assert!(append(3, 2));
}
