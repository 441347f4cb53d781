//! Logs with lost, torn and damaged sectors.

use super::bench::{BATCH, Bench, FIRST, record, records, region_sectors};
use crate::{DamagedPart, LogError, LogState, Lsn};
use rayos_base::disk::SECTOR_BYTES;
use std::vec::Vec;

const SECTORS: u64 = 16 + 8 * BATCH;
/// Records that must survive. Some earlier ones may remain too.
const RETAINED: core::ops::RangeInclusive<u64> = 36..=60;
/// Distance in bytes between flipped bits; small enough to hit every header field.
const STRIDE: usize = 4;

#[test]
fn the_rest_of_a_torn_batch_is_dropped() {
    let mut bench = Bench::with_batches(200, 3);
    bench.wait_for_seal();
    let long = std::vec![9; 1500];
    bench.append(&long);
    bench.step();
    // The write was torn by a power cut before the flush.
    let write = bench.rig.waiting.pop_front().expect("a write");
    let data = write.data.expect("it has bytes");
    bench
        .sector_mut(3)
        .copy_from_slice(&data.bytes()[..SECTOR_BYTES]);
    let mut bench = bench.reopened();
    assert_eq!(bench.state(), LogState::Open);
    assert_eq!(bench.recovered, records(1..=3));
    let counters = bench.log.view().counters;
    assert_eq!((counters.batches_dropped, counters.records_dropped), (1, 1));
    bench.append_each(1);
    let bench = bench.reopened();
    assert_eq!(bench.recovered, records(1..=4));
}

#[test]
fn batches_after_a_missing_one_are_dropped() {
    let mut bench = Bench::with_batches(200, 3);
    for number in 4..=6 {
        bench.append(&record(number));
        bench.step();
    }
    // Only the last two of three in-flight batches reached the disk. Both copies of the first one are lost.
    bench.rig.waiting.drain(..2);
    for _ in 0..2 {
        let request = bench.rig.waiting.pop_front().expect("a write");
        bench.rig.execute(request);
    }
    let mut bench = bench.reopened();
    assert_eq!(bench.recovered, records(1..=3));
    assert_eq!(bench.log.view().counters.batches_dropped, 2);
    bench.append_each(1);
    let bench = bench.reopened();
    assert_eq!(
        bench.recovered,
        records(1..=4),
        "what was dropped stays dropped"
    );
}

#[test]
fn damage_to_acknowledged_records_is_reported() {
    let mut bench = Bench::with_batches(200, 9);
    bench.damage(4, |bytes| bytes[90] ^= 1);
    let mut bench = bench.reopened();
    let found = bench.loss();
    assert_eq!((found.part, found.lsn), (DamagedPart::Records, Lsn(5)));
    assert_eq!(found.sector, FIRST + 16 + 4);
    assert_eq!(bench.recovered, records(1..=4), "what is whole comes out");
    assert_eq!((found.through, &bench.lost), (Lsn(9), &records(6..=9)));
    assert_eq!(bench.log.append(b"x"), Err(LogError::Damaged));
    assert_eq!(bench.log.durable().last_lsn(), Lsn(0));
    // The log stays damaged until the loss is accepted.
    bench = bench.reopened();
    assert_eq!(bench.loss(), found);
    bench.log.accept_loss().expect("there is a loss");
    bench.run_until_idle();
    assert_eq!(bench.append(b"another 5"), 5);
    bench.run_until_idle();
    let mut bench = bench.reopened();
    assert_eq!(bench.recovered.len(), 5);
    assert_eq!(bench.log.accept_loss(), Err(LogError::NotDamaged));
}

#[test]
fn a_missing_header_is_a_loss_if_a_later_batch_proves_it_durable() {
    let mut bench = Bench::with_batches(200, 9);
    bench.damage(2, |bytes| bytes.fill(0));
    let bench = bench.reopened();
    let found = bench.loss();
    assert_eq!((found.part, found.lsn), (DamagedPart::Header, Lsn(3)));
    assert_eq!(bench.recovered, records(1..=2));
}

#[test]
fn damage_of_the_last_batch_is_found_once_it_was_sealed() {
    let mut bench = Bench::with_batches(200, 3);
    bench.wait_for_seal();
    bench.damage(2, |bytes| bytes.fill(0));
    let bench = bench.reopened();
    assert_eq!(bench.loss().lsn, Lsn(3));
}

#[test]
fn damage_of_the_last_batch_before_its_seal_looks_like_a_power_cut() {
    // This gap in damage detection is documented in docs/design/storage-log.md.
    let mut bench = Bench::with_batches(200, 3);
    bench.damage(2, |bytes| bytes.fill(0));
    let bench = bench.reopened();
    assert_eq!(bench.state(), LogState::Open);
    assert_eq!(bench.recovered, records(1..=2));
}

#[test]
fn a_misdirected_write_is_detected() {
    let mut bench = Bench::with_batches(200, 6);
    let misdirected = bench.sector_mut(5).to_vec();
    bench.damage(5, |bytes| bytes.fill(0));
    bench.damage(2, |bytes| bytes.copy_from_slice(&misdirected));
    bench.append_each(2);
    let bench = bench.reopened();
    assert_eq!(bench.loss().lsn, Lsn(3));
    assert_eq!(bench.recovered, records(1..=2));
}

#[test]
fn a_lost_write_after_wrap_around_is_detected() {
    let mut bench = Bench::new(16 + 20);
    for number in 1..=30 {
        let before = bench.sector_mut((number - 1) % 17).to_vec();
        bench.append_each(1);
        let keep = Lsn(number.saturating_sub(3).max(1));
        bench.log.checkpoint(keep).expect("it is in the log");
        bench.wait_for_seal();
        if number == 29 {
            bench.damage((number - 1) % 17, |bytes| bytes.copy_from_slice(&before));
        }
    }
    let bench = bench.reopened();
    assert_eq!(bench.loss().lsn, Lsn(29));
    assert_eq!(bench.recovered, records(27..=28));
}

#[test]
fn a_lost_write_over_a_truncated_batch_is_detected() {
    let mut bench = Bench::with_batches(200, 6);
    let old = bench.sector_mut(3).to_vec();
    bench.log.truncate(Lsn(3)).expect("it is in the log");
    for _ in 0..5 {
        bench.append(b"another");
        bench.run_until_idle();
    }
    bench.wait_for_seal();
    // The disk acknowledged the first new batch without writing it.
    bench.damage(3, |bytes| bytes.copy_from_slice(&old));
    let bench = bench.reopened();
    let found = bench.loss();
    assert_eq!(found.lsn, Lsn(4));
    assert_eq!(bench.recovered, records(1..=3));
    // The next recovery finds the same damage.
    let bench = bench.reopened();
    assert_eq!(bench.loss(), found);
}

#[test]
fn one_lost_write_over_a_truncated_batch_loses_nothing_in_later_epochs() {
    for copy in 0..2 {
        let mut bench = Bench::with_batches(200, 3);
        bench.append(b"truncated");
        bench.run_until_idle();
        let sector = copy * bench.log.area.sectors + 3;
        let truncated = bench.sector_mut(sector).to_vec();
        bench.log.truncate(Lsn(3)).expect("it is in the log");
        bench.append_each(5);
        bench.sector_mut(sector).copy_from_slice(&truncated);
        // The truncated batch now lies before the fork.
        bench.log.truncate(Lsn(7)).expect("it is in the log");
        bench.run_until_idle();
        assert_eq!(bench.read_all(1, 7).0, records(1..=7), "copy {copy}");
        for _ in 0..2 {
            bench = bench.reopened();
            assert_eq!(bench.state(), LogState::Open, "copy {copy}");
            assert_eq!(bench.recovered, records(1..=7), "copy {copy}");
        }
        assert_ne!(bench.sector_mut(sector), truncated, "it was repaired");
    }
}

#[test]
fn either_superblock_is_enough() {
    // The second offset is in the ends of epochs, which have a checksum of their own.
    for (slot, offset) in [(0, 40), (1, 40), (0, 200), (1, 200)] {
        let mut bench = Bench::with_batches(200, 6);
        bench.log.checkpoint(Lsn(3)).expect("it is in the log");
        bench.wait_for_seal();
        let at = (FIRST + slot * 8) as usize * SECTOR_BYTES;
        bench.rig.disks[0][at + offset] ^= 4;
        let bench = bench.reopened();
        assert_eq!(bench.recovered, records(3..=6));
        assert_eq!(bench.log.view().counters.superblocks_bad, 1);
        let bench = bench.reopened();
        assert_eq!(
            bench.log.view().counters.superblocks_bad,
            0,
            "it was repaired"
        );
    }
}

#[test]
fn superblocks_that_are_older_than_the_batches_are_a_loss() {
    let mut bench = Bench::with_batches(200, 6);
    bench.run_until_idle();
    let at = FIRST as usize * SECTOR_BYTES;
    let old = bench.rig.disks[0][at..at + 16 * SECTOR_BYTES].to_vec();
    bench.log.truncate(Lsn(3)).expect("it is in the log");
    bench.append_each(4);
    bench.rig.disks[0][at..at + 16 * SECTOR_BYTES].copy_from_slice(&old);
    let bench = bench.reopened();
    assert_eq!(bench.loss().part, DamagedPart::Superblock);
}

#[test]
fn an_unreadable_sector_is_damage_only_if_it_held_records() {
    let mut bench = Bench::with_batches(200, 6);
    let second = bench.log.area.sectors;
    let both = |sector| std::vec![FIRST + 16 + sector, FIRST + 16 + second + sector];
    bench.rig.bad_sectors = both(9);
    let mut bench = bench.reopened();
    assert_eq!(bench.recovered, records(1..=6));
    assert!(bench.log.view().counters.unreadable_sectors > 0);
    bench.append_each(1);
    bench.rig.bad_sectors = both(3);
    let bench = bench.reopened();
    let found = bench.loss();
    assert_eq!((found.sector, found.lsn), (FIRST + 16 + 3, Lsn(4)));
    assert_eq!(bench.recovered, records(1..=3));
}

#[test]
fn the_remains_of_another_log_are_ignored() {
    let mut bench = Bench::with_batches(200, 8);
    super::bench::format(&mut bench.rig.disks[0], 200, 99);
    let bench = bench.reopened();
    assert_eq!(bench.state(), LogState::Open);
    assert!(bench.recovered.is_empty());
}

#[test]
fn a_truncation_that_finds_damage_terminates_even_if_the_disk_is_removed() {
    let mut bench = Bench::with_batches(200, 10);
    bench.damage(3, |bytes| bytes.fill(0));
    bench.log.truncate(Lsn(4)).expect("it is in the log");
    for _ in 0..100 {
        if bench.state() == LogState::Open {
            bench.step();
            bench.complete_next();
        }
    }
    assert_eq!(bench.state(), LogState::Failed(LogError::Damaged));
    bench.rig.disks.clear();
    bench.rig.waiting.clear();
    bench.run_until_idle();
}

#[test]
fn damage_found_by_a_truncation_is_reported_after_reopening() {
    let mut bench = Bench::with_batches(200, 10);
    bench.damage(3, |bytes| bytes.fill(0));
    bench.log.truncate(Lsn(4)).expect("it is in the log");
    bench.run_until_idle();
    assert!(bench.log.may_reopen(), "{:?}", bench.state());
    bench.log.reopen(true);
    bench.run_until_idle();
    assert_eq!((bench.loss().lsn, bench.loss().through), (Lsn(4), Lsn(10)));
}

/// The image of a log that has wrapped, been truncated and been reopened. Its last records are acknowledged but not
/// sealed.
fn aged_log() -> Vec<u8> {
    let mut bench = Bench::new(SECTORS);
    for number in 1..=55u64 {
        bench.append_each(1);
        let keep = Lsn(number.saturating_sub(19).max(1));
        bench.log.checkpoint(keep).expect("it is in the log");
        if number == 45 {
            bench.log.truncate(Lsn(40)).expect("it is in the log");
            bench.append_each(5);
        }
        if number == 50 {
            bench.wait_for_seal();
            bench = bench.reopened();
        }
    }
    bench.append_each(5);
    core::mem::take(&mut bench.rig.disks[0])
}

fn assert_intact(bench: &Bench, case: core::fmt::Arguments<'_>) {
    assert_eq!(bench.state(), LogState::Open, "{case}");
    assert!(bench.recovered.ends_with(&records(RETAINED)), "{case}");
}

#[test]
fn no_single_flipped_bit_loses_anything() {
    let disk = aged_log();
    let first = FIRST as usize * SECTOR_BYTES;
    let end = first + region_sectors(SECTORS) as usize * SECTOR_BYTES;
    let mut repaired = 0;
    for at in (first..end)
        .step_by(STRIDE)
        .filter(|at| disk[*at..at + STRIDE] != [0; STRIDE])
    {
        let mut flipped = disk.clone();
        flipped[at + at / STRIDE % STRIDE] ^= 1 << (at / 16 % 8);
        let bench = Bench::opened(flipped, Vec::new(), SECTORS);
        assert_intact(&bench, format_args!("byte {at}"));
        repaired += bench.log.view().counters.batches_repaired;
    }
    assert!(repaired > 100, "only {repaired} batches were mended");
}

#[test]
fn no_single_bad_sector_loses_anything_or_stops_the_log() {
    let disk = aged_log();
    for sector in FIRST..FIRST + region_sectors(SECTORS) {
        let mut bench = Bench::opened(disk.clone(), std::vec![sector], SECTORS);
        assert_intact(&bench, format_args!("sector {sector}"));
        let (read, _) = bench.read_all(*RETAINED.start(), *RETAINED.end());
        assert_eq!(read, records(RETAINED), "sector {sector}");
        // Wrap around once, across the bad sector.
        for number in 61..=100 {
            bench.append_each(1);
            bench.log.checkpoint(Lsn(number - 5)).expect("it is there");
        }
        let bench = bench.reopened();
        assert!(
            bench.recovered.ends_with(&records(95..=100)),
            "sector {sector}"
        );
    }
}

#[test]
fn a_lost_copy_is_rebuilt_within_two_recoveries() {
    let mut bench = Bench::opened(aged_log(), Vec::new(), SECTORS);
    let copy = bench.log.area.sectors;
    for round in 0..6 {
        let lost = round % 2 * copy;
        (0..copy).for_each(|sector| bench.sector_mut(lost + sector).fill(0));
        for _ in 0..2 {
            bench = bench.reopened();
            assert_intact(&bench, format_args!("round {round}"));
        }
    }
}

#[test]
fn a_log_of_another_version_is_refused_and_not_repaired() {
    for (version, slots) in [(2, 0..2), (4, 0..2), (4, 1..2)] {
        let mut bench = Bench::with_batches(200, 6);
        bench.run_until_idle();
        let mut disk = bench.rig.disks.remove(0);
        for slot in slots {
            let superblock = &mut disk[(FIRST + slot * 8) as usize * SECTOR_BYTES..];
            superblock[8] = version;
            let checksum = rayos_base::crc32c::crc32c(&superblock[..128]);
            superblock[128..132].copy_from_slice(&checksum.to_le_bytes());
        }
        let mut bench = Bench::opened(disk.clone(), Vec::new(), 200);
        assert_eq!(
            bench.state(),
            LogState::Failed(LogError::Version(version.into()))
        );
        assert!(bench.log.accept_loss().is_err());
        bench.step();
        assert!(bench.recovered.is_empty() && bench.rig.disks[0] == disk);
    }
}
