//! A single flipped bit or bad sector anywhere loses nothing.

use super::bench::{BATCH, Bench, FIRST, records, region_sectors};
use crate::{LogState, Lsn};
use rayos_base::disk::SECTOR_BYTES;
use rayos_block::rig::Rig;
use std::vec::Vec;

const SECTORS: u64 = 16 + 8 * BATCH;
/// Records that must survive. Some earlier ones may remain too.
const RETAINED: core::ops::RangeInclusive<u64> = 36..=60;
/// Distance in bytes between flipped bits; small enough to hit every header field.
const STRIDE: usize = 4;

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

fn opened(disk: Vec<u8>, bad_sectors: Vec<u64>) -> Bench {
    let rig = Rig {
        disks: std::vec![disk],
        bad_sectors,
        ..Rig::default()
    };
    let mut bench = Bench::on(rig, SECTORS);
    bench.run_until_idle();
    bench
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
        let bench = opened(flipped, Vec::new());
        assert_intact(&bench, format_args!("byte {at}"));
        repaired += bench.log.view().counters.batches_mended;
    }
    assert!(repaired > 100, "only {repaired} batches were mended");
}

#[test]
fn no_single_bad_sector_loses_anything_or_stops_the_log() {
    let disk = aged_log();
    for sector in FIRST..FIRST + region_sectors(SECTORS) {
        let mut bench = opened(disk.clone(), std::vec![sector]);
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
    let mut bench = opened(aged_log(), Vec::new());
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
fn a_log_of_the_first_version_is_still_read_and_written() {
    let mut bench = Bench::new(SECTORS);
    bench.log.area = bench.log.area.with_copies(1);
    bench.log.superblock.copies = 1;
    bench.log.superblock.sectors = bench.log.area.sectors;
    bench.log.seal();
    bench.wait_for_seal();
    bench.append_each(30);
    let mut bench = bench.reopened();
    assert_eq!(bench.log.view().copies, 1);
    bench.append_each(3);
    assert_eq!(bench.reopened().recovered, records(1..=33));
}
