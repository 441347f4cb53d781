//! Pins the exact encoding of each message and record.

use super::{hex, member};
use crate::*;
use std::sync::Arc;
use std::vec;
use std::vec::Vec;

const HEADER: &str = "0101000000000000 0201000000000000 0700000000000000";

pub(super) fn message(body: RaftMessageBody) -> RaftMessage {
    RaftMessage {
        from: 0x101,
        to: 0x102,
        term: 7,
        body,
    }
}

fn position(term: Term, index: Index) -> LogPosition {
    LogPosition { term, index }
}

fn voters(nodes: &[u8]) -> Arc<Membership> {
    let voters: Vec<_> = nodes.iter().copied().map(member).collect();
    Arc::new(Membership::of_voters(&voters).unwrap())
}

fn entries() -> Vec<RaftEntry> {
    let payloads = [
        EntryPayload::Noop,
        EntryPayload::Data(Arc::from(*b"ab")),
        EntryPayload::Members(voters(&[1])),
    ];
    let entry = |payload| RaftEntry { term: 6, payload };
    payloads.into_iter().map(entry).collect()
}

const ENTRIES: &str = "0600000000000000 00
    0600000000000000 01 02000000 6162
    0600000000000000 02 01 01 0101000000000000 22";

/// Returns sample messages. Each has a type code, a body, and the bytes expected after the header.
fn messages() -> Vec<(&'static str, RaftMessageBody, &'static str)> {
    let previous = position(6, 9);
    let last = position(6, 9);
    let kind = CampaignKind::Transfer;
    let hint = position(5, 8);
    let response = |reject| {
        RaftMessageBody::AppendResponse(AppendResponse {
            verified: 9,
            stored: Persisted::reported(8),
            stamp: 3,
            reject,
            snapshot_after: None,
        })
    };

    let chunk = SnapshotChunk {
        at: last,
        number: 1,
        count: 2,
        members: voters(&[2]),
        bytes: Arc::from(*b"xyz"),
    };
    let append = AppendEntries {
        previous,
        commit: 9,
        stamp: 3,
        entries: entries(),
    };
    let index = 9;
    let next = 2;

    vec![
        (
            "01",
            RaftMessageBody::RequestVote { kind, last },
            "02 0600000000000000 0900000000000000",
        ),
        ("02", RaftMessageBody::PreVoteGranted, ""),
        (
            "03",
            RaftMessageBody::VoteGranted(Persisted::reported(())),
            "",
        ),
        ("04", RaftMessageBody::Rejected, ""),
        (
            "05",
            RaftMessageBody::AppendEntries(append),
            "0600000000000000 0900000000000000 0900000000000000 0300000000000000",
        ),
        (
            "06",
            response(None),
            "0900000000000000 0800000000000000 0300000000000000 00",
        ),
        (
            "06",
            response(Some(AppendReject::Mismatch { previous: 9, hint })),
            "0900000000000000 0800000000000000 0300000000000000 01 0900000000000000 0500000000000000 0800000000000000",
        ),
        (
            "06",
            response(Some(AppendReject::Full)),
            "0900000000000000 0800000000000000 0300000000000000 02",
        ),
        (
            "07",
            RaftMessageBody::SnapshotChunk(chunk),
            "0600000000000000 0900000000000000 01000000 02000000 01 02 0201000000000000 22 03000000 78797a",
        ),
        (
            "08",
            RaftMessageBody::ChunkAck { index, next },
            "0900000000000000 02000000",
        ),
        ("09", RaftMessageBody::TimeoutNow, ""),
        ("0a", RaftMessageBody::WrongIdentity, ""),
        ("0b", RaftMessageBody::Removed(9), "0900000000000000"),
    ]
}

#[test]
fn message_encoding_is_stable() {
    for (code, body, rest) in messages() {
        let mut expected = hex(&std::format!("01 {code} {HEADER} {rest}"));
        if matches!(body, RaftMessageBody::AppendEntries(_)) {
            expected.extend(hex(ENTRIES));
        }
        let message = message(body);
        let mut bytes = vec![0xa5; 99];
        message.emit(&mut bytes);
        assert_eq!(bytes, expected, "{message:?}");
        assert_eq!(RaftMessage::parse(&bytes), Ok(message.clone()));
        bytes.push(0);
        assert_eq!(RaftMessage::parse(&bytes), Err(DecodeError::Malformed));
        bytes[0] = 2;
        assert_eq!(
            RaftMessage::parse(&bytes),
            Err(DecodeError::NewerVersion(2))
        );
    }
}

#[test]
fn record_encoding_is_stable() {
    let vote = |candidate| RaftRecord::Vote {
        identity: 0x101,
        vote: Vote { term: 7, candidate },
    };
    let end = SnapshotEnd {
        at: position(6, 9),
        chunks: 2,
        file: None,
        replaces_log: true,
        members: voters(&[2]),
    };
    let in_file = SnapshotEnd {
        file: Some((0x7703, 70_000)),
        ..end.clone()
    };
    let number = 1;
    let bytes = Arc::from(*b"xyz");
    let first = 8;
    let entries = entries();

    let records = [
        (vote(None), "01 0101000000000000 0700000000000000 00".into()),
        (
            vote(Some(member(3))),
            "01 0101000000000000 0700000000000000 01 03 0301000000000000".into(),
        ),
        (
            RaftRecord::Entries { first, entries },
            std::format!("02 0800000000000000 {ENTRIES}"),
        ),
        (
            RaftRecord::Chunk { number, bytes },
            "03 01000000 78797a".into(),
        ),
        (RaftRecord::Corrupt(9), "06 0900000000000000".into()),
        (
            RaftRecord::Snapshot(end),
            "04 0600000000000000 0900000000000000 02000000 01 01 02 0201000000000000 22".into(),
        ),
        (
            RaftRecord::Snapshot(in_file),
            "05 0377000000000000 7011010000000000 0600000000000000 0900000000000000 02000000 01 01 02 0201000000000000 22".into(),
        ),
    ];

    for (record, expected) in records {
        let mut bytes = vec![0xa5; 99];
        record.emit(&mut bytes);
        assert_eq!(bytes, hex(&std::format!("01 {expected}")), "{record:?}");
        assert_eq!(RaftRecord::parse(&bytes), Ok(record));
        bytes[0] = 2;
        assert_eq!(RaftRecord::parse(&bytes), Err(DecodeError::NewerVersion(2)));
    }
}

#[test]
fn the_longest_entry_fits_into_a_message_and_a_record() {
    let data = vec![1; RAFT_ENTRY_BYTES_MAX].into();
    let entry = RaftEntry {
        term: 1,
        payload: EntryPayload::Data(data),
    };
    assert!(entry.encoded_bytes() <= RAFT_BATCH_BYTES);
    let record = RaftRecord::Entries {
        first: 1,
        entries: vec![entry],
    };
    let mut bytes = Vec::new();
    record.emit(&mut bytes);
    assert!(bytes.len() <= rayos_wal::limits::LOG_RECORD_BYTES_MAX);
}
