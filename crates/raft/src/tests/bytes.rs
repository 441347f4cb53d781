//! Each message and record has exactly these bytes, in both directions.

use super::{hex, member};
use crate::*;
use std::sync::Arc;
use std::vec;
use std::vec::Vec;

const HEADER: &str = "0101000000000000 0201000000000000 0700000000000000";

fn message(body: Body) -> Message {
    Message {
        from: 0x101,
        to: 0x102,
        term: 7,
        body,
    }
}

fn position(term: Term, index: Index) -> Position {
    Position { term, index }
}

fn voters(nodes: &[u8]) -> Arc<Membership> {
    let voters: Vec<_> = nodes.iter().copied().map(member).collect();
    Arc::new(Membership::of_voters(&voters).unwrap())
}

fn entries() -> Vec<Entry> {
    let contents = [
        Content::Start,
        Content::Data(Arc::from(*b"ab")),
        Content::Members(voters(&[1])),
    ];
    let entry = |content| Entry { term: 6, content };
    contents.into_iter().map(entry).collect()
}

const ENTRIES: &str = "0600000000000000 00
    0600000000000000 01 02000000 6162
    0600000000000000 02 01 01 0101000000000000 22";

/// Code, body, bytes behind the header.
fn messages() -> Vec<(&'static str, Body, &'static str)> {
    let (before, last) = (position(6, 9), position(6, 9));
    let ballot = BallotKind::Handover;
    let hint = position(5, 8);
    let appended = |obstacle| {
        Body::Appended(Appended {
            verified: 9,
            stored: Kept::reported(8),
            stamp: 3,
            obstacle,
        })
    };
    let chunk = Chunk {
        at: last,
        number: 1,
        count: 2,
        members: voters(&[2]),
        bytes: Arc::from(*b"xyz"),
    };
    let append = Append {
        before,
        commit: 9,
        stamp: 3,
        entries: entries(),
    };
    let (index, next) = (9, 2);
    vec![
        (
            "01",
            Body::Ask { ballot, last },
            "02 0600000000000000 0900000000000000",
        ),
        ("02", Body::TrialGranted, ""),
        ("03", Body::Granted(Kept::reported(())), ""),
        ("04", Body::Refused, ""),
        (
            "05",
            Body::Append(append),
            "0600000000000000 0900000000000000 0900000000000000 0300000000000000",
        ),
        (
            "06",
            appended(None),
            "0900000000000000 0800000000000000 0300000000000000 00",
        ),
        (
            "06",
            appended(Some(Obstacle::Gap { before: 9, hint })),
            "0900000000000000 0800000000000000 0300000000000000 01 0900000000000000 0500000000000000 0800000000000000",
        ),
        (
            "06",
            appended(Some(Obstacle::Full)),
            "0900000000000000 0800000000000000 0300000000000000 02",
        ),
        (
            "07",
            Body::Chunk(chunk),
            "0600000000000000 0900000000000000 01000000 02000000 01 02 0201000000000000 22 03000000 78797a",
        ),
        (
            "08",
            Body::ChunkWanted { index, next },
            "0900000000000000 02000000",
        ),
        ("09", Body::Lead, ""),
        ("0a", Body::Stranger, ""),
        ("0b", Body::Removed(9), "0900000000000000"),
    ]
}

#[test]
fn messages_have_these_bytes_and_no_others() {
    for (code, body, rest) in messages() {
        let mut expected = hex(&std::format!("01 {code} {HEADER} {rest}"));
        if matches!(body, Body::Append(_)) {
            expected.extend(hex(ENTRIES));
        }
        let message = message(body);
        let mut bytes = vec![0xa5; 99];
        message.emit(&mut bytes);
        assert_eq!(bytes, expected, "{message:?}");
        assert_eq!(Message::parse(&bytes), Ok(message.clone()));
        bytes.push(0);
        assert_eq!(Message::parse(&bytes), Err(Unreadable::Malformed));
        bytes[0] = 2;
        assert_eq!(Message::parse(&bytes), Err(Unreadable::Newer(2)));
    }
}

#[test]
fn records_have_these_bytes_and_no_others() {
    let vote = |candidate| Record::Vote {
        identity: 0x101,
        vote: Vote { term: 7, candidate },
    };
    let end = SnapshotEnd {
        at: position(6, 9),
        chunks: 2,
        replaces_log: true,
        members: voters(&[2]),
    };
    let (number, bytes) = (1, Arc::from(*b"xyz"));
    let (first, entries) = (8, entries());
    let records = [
        (vote(None), "01 0101000000000000 0700000000000000 00".into()),
        (
            vote(Some(member(3))),
            "01 0101000000000000 0700000000000000 01 03 0301000000000000".into(),
        ),
        (
            Record::Entries { first, entries },
            std::format!("02 0800000000000000 {ENTRIES}"),
        ),
        (Record::Chunk { number, bytes }, "03 01000000 78797a".into()),
        (
            Record::Snapshot(end),
            "04 0600000000000000 0900000000000000 02000000 01 01 02 0201000000000000 22".into(),
        ),
    ];
    for (record, expected) in records {
        let mut bytes = vec![0xa5; 99];
        record.emit(&mut bytes);
        assert_eq!(bytes, hex(&std::format!("01 {expected}")), "{record:?}");
        assert_eq!(Record::parse(&bytes), Ok(record));
        bytes[0] = 2;
        assert_eq!(Record::parse(&bytes), Err(Unreadable::Newer(2)));
    }
}

#[test]
fn the_longest_entry_fits_into_a_message_and_a_record() {
    let data = vec![1; RAFT_ENTRY_BYTES_MAX].into();
    let entry = Entry {
        term: 1,
        content: Content::Data(data),
    };
    assert!(entry.encoded_bytes() <= RAFT_BATCH_BYTES);
    let record = Record::Entries {
        first: 1,
        entries: vec![entry],
    };
    let mut bytes = Vec::new();
    record.emit(&mut bytes);
    assert!(bytes.len() <= rayos_base::limits::LOG_RECORD_BYTES_MAX);
}
