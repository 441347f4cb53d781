//! Verification finds every kind of tampering with the stored trail.

use super::record::EntryBytes;
use super::{
    StoredTrailCheck, StoredTrailFinding, StoredTrailSummary, TrailPosition, TrailRecord,
    encode_entry, encode_start,
};
use crate::{AuditTrail, TrailEvent};
use StoredTrailFinding::{
    Changed, Discontinuous, JoinMismatch, Malformed, MemoryMismatch, Missing,
};
use rayos_base::digest::sha256;
use rayos_base::time::Instant;
use std::vec::Vec;

type Records = Vec<Vec<u8>>;

/// Appends the records of a boot with `entries` entries.
fn boot(records: &mut Records, entries: u64) -> AuditTrail {
    let summary = summarize(records);
    let number = summary.last.map_or(0, |last| last.boot) + 1;
    let mut trail = AuditTrail::new(&number.to_le_bytes());
    for index in 0..entries {
        let event = TrailEvent::boot_phase("test", format_args!("{index} of {number}"));
        trail.append(Instant::from_nanos(index), event);
    }
    trail.append(
        Instant::ZERO,
        TrailEvent::trail_linked(summary.last.as_ref()),
    );
    let from = TrailPosition {
        boot: number,
        link: trail.chain().base(),
    };
    records.push(encode_start(&from, summary.last.as_ref()).to_vec());
    records.extend(
        trail
            .chain()
            .iter()
            .map(|sealed| encode_entry(sealed).to_vec()),
    );
    trail
}

/// Returns the records of three boots, and the last boot's in-memory trail.
fn three_boots() -> (Records, AuditTrail) {
    let mut records = Vec::new();
    boot(&mut records, 3);
    boot(&mut records, 2);
    let trail = boot(&mut records, 4);
    (records, trail)
}

fn check(records: &Records, trail: &AuditTrail) -> Result<(u64, u64), StoredTrailFinding> {
    let mut check = StoredTrailCheck::default();
    for (index, record) in records.iter().enumerate() {
        check.check_record(index as u64 + 1, record)?;
    }
    check.check_end(3, trail.chain())?;
    Ok((check.entries, check.boots))
}

/// Recomputes all hashes from this record to the next start record.
fn rehash(records: &mut Records, from: usize) {
    let Some(TrailRecord::Entry { hash, .. }) = TrailRecord::parse(&records[from - 1]) else {
        panic!("an entry stands before");
    };
    let mut at = hash;
    for record in &mut records[from..] {
        let Some(TrailRecord::Entry { bytes, .. }) = TrailRecord::parse(record) else {
            return;
        };
        at = sha256(&[&at, bytes.all]);
        record[1..33].copy_from_slice(&at);
    }
}

fn texts(record: &[u8]) -> EntryBytes<'_> {
    match TrailRecord::parse(record) {
        Some(TrailRecord::Entry { bytes, .. }) => bytes,
        _ => panic!("it is no entry"),
    }
}

fn summarize(records: &[Vec<u8>]) -> StoredTrailSummary {
    let mut summary = StoredTrailSummary::default();
    records.iter().for_each(|record| summary.replay(record));
    summary
}

#[test]
fn three_boots_verify_from_any_record() {
    let (mut records, trail) = three_boots();
    assert_eq!(check(&records, &trail), Ok((12, 3)));
    let summary = summarize(&records);
    assert_eq!((summary.entries, summary.boots), (12, 3));
    assert_eq!(summary.last.map(|last| last.link), Some(trail.head()));
    // The log drops the oldest records first.
    while !records.is_empty() {
        check(&records, &trail).expect("what is left holds");
        records.remove(0);
    }
}

#[test]
fn a_boot_whose_start_was_dropped_still_links_to_the_next() {
    let (mut records, _) = three_boots();
    // Entries of the third boot remain, but its number is lost.
    records.drain(..records.len() - 2);
    let trail = boot(&mut records, 2);
    let summary = summarize(&records);
    assert_eq!(summary.boots, 2);
    assert_eq!(check(&records, &trail), Ok((5, 2)));
    *records[1].last_mut().unwrap() ^= 1;
    rehash(&mut records, 1);
    assert_eq!(check(&records, &trail), Err(Discontinuous { boot: 1 }));
}

#[test]
fn a_repeated_boot_number_starts_no_new_boot() {
    let (records, trail) = three_boots();
    let summary = summarize(&records);
    let here = summary.last.expect("three boots");
    let again = encode_start(&here, Some(&here)).to_vec();
    // Test the repeated start record twice: on the full trail, and on a truncated trail that has lost the boot number.
    for dropped in [0, records.len() - 2] {
        let mut records = records[dropped..].to_vec();
        records.push(again.clone());
        let summary = summarize(&records);
        let (entries, boots) = check(&records, &trail).expect("nothing was changed");
        assert_eq!((summary.entries, summary.boots), (entries, boots));
        assert_eq!(boots, if dropped == 0 { 3 } else { 1 });
        assert_eq!(summary.last, Some(here));
    }
}

#[test]
fn an_entry_that_was_changed_is_named() {
    let (mut records, trail) = three_boots();
    *records[2].last_mut().unwrap() ^= 1;
    assert_eq!(check(&records, &trail), Err(Changed { boot: 1, number: 1 }));
}

#[test]
fn an_entry_that_is_missing_is_named() {
    for index in [2, 3, 7] {
        let (mut records, trail) = three_boots();
        let number = texts(&records[index]).number;
        records.remove(index);
        let finding = check(&records, &trail).expect_err("one is missing");
        let boot = if index < 5 { 1 } else { 2 };
        assert_eq!(finding, Missing { boot, number });
    }
}

#[test]
fn a_rehashed_boot_does_not_link_to_the_next() {
    let (mut records, trail) = three_boots();
    *records[2].last_mut().unwrap() ^= 1;
    rehash(&mut records, 2);
    assert_eq!(check(&records, &trail), Err(Discontinuous { boot: 2 }));
    // Even with a forged start record, the next boot's `join` entry has the true hash.
    let summary = summarize(&records[..5]);
    let Some(TrailRecord::Start { from, .. }) = TrailRecord::parse(&records[5]) else {
        panic!("a boot begins there");
    };
    records[5] = encode_start(&from, summary.last.as_ref()).to_vec();
    assert_eq!(check(&records, &trail), Err(JoinMismatch { boot: 2 }));
}

#[test]
fn the_newest_entries_of_an_earlier_boot_cannot_be_cut_off() {
    let (mut records, trail) = three_boots();
    records.remove(4);
    assert_eq!(check(&records, &trail), Err(Discontinuous { boot: 2 }));
}

#[test]
fn a_changed_entry_of_this_boot_differs_from_memory() {
    let (mut records, trail) = three_boots();
    let index = records.len() - 2;
    *records[index].last_mut().unwrap() ^= 1;
    rehash(&mut records, index);
    let finding = check(&records, &trail).expect_err("it is another");
    assert!(
        matches!(finding, MemoryMismatch { boot: 3, .. }),
        "{finding}"
    );
}

#[test]
fn a_truncated_record_is_reported_as_malformed() {
    let (records, trail) = three_boots();
    for record in &records {
        for cut in 0..record.len() {
            let cut = std::vec![record[..cut].to_vec()];
            assert_eq!(check(&cut, &trail), Err(Malformed { record: 1 }));
        }
    }
}
