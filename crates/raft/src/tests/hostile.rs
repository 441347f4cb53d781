//! Invalid messages from other nodes do not corrupt a node.

use super::{follower, member};
use crate::*;
use rayos_base::prng::Prng;
use rayos_base::seeds::seeds;
use rayos_base::time::{Duration, Instant};
use rayos_wal::LogModel;
use std::sync::Arc;

fn number(prng: &mut Prng) -> u64 {
    match prng.below(8) {
        0 => prng.next_u64() >> 2,
        _ => prng.below(6),
    }
}

fn position(prng: &mut Prng) -> LogPosition {
    let term = number(prng);
    let index = number(prng);
    LogPosition { term, index }
}

fn body(prng: &mut Prng) -> RaftMessageBody {
    let members = Membership::of_voters(&[2, 3].map(member)).unwrap();
    let contents = [
        EntryPayload::Noop,
        EntryPayload::Data(Arc::from([1, 2])),
        EntryPayload::Members(Arc::new(members.clone())),
    ];

    match prng.below(11) {
        0..4 => RaftMessageBody::AppendEntries(AppendEntries {
            previous: position(prng),
            commit: number(prng),
            stamp: number(prng),
            entries: (0..prng.below(4))
                .map(|_| RaftEntry {
                    term: number(prng),
                    payload: contents[prng.below(3) as usize].clone(),
                })
                .collect(),
        }),
        4 => RaftMessageBody::AppendResponse(AppendResponse {
            verified: number(prng),
            stored: Persisted::reported(number(prng)),
            stamp: number(prng),
            reject: match prng.below(3) {
                0 => None,
                1 => Some(AppendReject::Full),
                _ => Some(AppendReject::Mismatch {
                    previous: number(prng),
                    hint: position(prng),
                }),
            },
            snapshot_after: prng.one_in(4).then(|| number(prng)),
        }),
        5 => RaftMessageBody::SnapshotChunk(SnapshotChunk {
            at: position(prng),
            number: number(prng) as u32,
            count: number(prng) as u32,
            members: Arc::new(members),
            bytes: Arc::from([7; 5]),
        }),
        6 => RaftMessageBody::ChunkAck {
            index: number(prng),
            next: number(prng) as u32,
        },
        7 => RaftMessageBody::TimeoutNow,
        8 => RaftMessageBody::Removed(number(prng)),
        9 => RaftMessageBody::VoteGranted(Persisted::reported(())),
        _ => RaftMessageBody::RequestVote {
            kind: [
                CampaignKind::PreVote,
                CampaignKind::Election,
                CampaignKind::Transfer,
            ][prng.below(3) as usize],
            last: position(prng),
        },
    }
}

/// The commit index never decreases, and no invariant is violated.
#[test]
fn invalid_messages_never_undo_a_commit_for_any_seed() {
    for seed in seeds(0..2_000) {
        let mut prng = Prng::new(seed);
        let mut raft = follower(3);
        let mut log = LogModel::default();
        let mut now = Instant::ZERO;
        let mut commit = 0;

        for _ in 0..50 {
            let from = member(2 + prng.below(2) as u8);
            let message = RaftMessage {
                from: from.identity,
                to: member(1).identity,
                term: number(&mut prng),
                body: body(&mut prng),
            };
            let mut bytes = message.to_bytes();
            if prng.one_in(4) {
                let at = prng.below(bytes.len() as u64) as usize;
                bytes[at] ^= 1 << prng.below(8);
            }

            let _ = raft.receive(now, from.node, &bytes);
            now = now + Duration::from_millis(prng.below(100));
            raft.step(now, log.durable());
            raft.persist(&mut |parts| Some(log.append(&parts.concat())));
            log.flush(log.last_lsn());
            while raft.next_message().is_some() {}
            while raft.next_committed().is_some() {}

            assert!(raft.status().commit >= commit, "seed {seed}");
            commit = raft.status().commit;
        }
    }
}

#[test]
fn a_truncated_message_is_malformed() {
    let mut prng = Prng::new(1);
    for _ in 0..500 {
        let body = body(&mut prng);
        let is_open_ended = matches!(body, RaftMessageBody::AppendEntries(_));
        let bytes = super::encoding::message(body).to_bytes();
        for length in 0..bytes.len() {
            let parsed = RaftMessage::parse(&bytes[..length]);
            // Messages carry no entry count, so one that is truncated between two entries is still valid.
            assert!(parsed.is_err() || is_open_ended, "{length} of {bytes:?}");
        }
    }
}
