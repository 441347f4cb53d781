//! Tests that a corrupted log never panics or invents a record.

use super::bench::{BATCH, Bench, FIRST, region_sectors};
use crate::{LogState, Lsn};
use rayos_base::crc32c::crc32c;
use rayos_base::disk::SECTOR_BYTES;
use rayos_base::prng::Prng;
use std::collections::BTreeSet;
use std::vec::Vec;

const SECTORS: u64 = 16 + 8 * BATCH + 1;

/// Runs a random workload. Returns the disk image and every record that was appended.
fn aged_log(seed: u64) -> (Vec<u8>, BTreeSet<(u64, Vec<u8>)>) {
    let mut prng = Prng::new(seed);
    let mut bench = Bench::new(SECTORS);
    let mut known = BTreeSet::new();
    for _ in 0..60 {
        let mut bytes = std::vec![0; prng.below(900) as usize];
        prng.fill(&mut bytes);
        match bench.log.append(&bytes) {
            Ok(lsn) => drop(known.insert((lsn.0, bytes))),
            Err(_) => {
                let keep = bench.log.next_lsn().0.saturating_sub(2).max(1);
                bench.log.checkpoint(Lsn(keep)).expect("it is in the log");
            }
        }

        if prng.one_in(2) {
            bench.run_until_idle();
        }
        if prng.one_in(12) {
            let keep = bench.log.next_lsn().0 - 1;
            let keep = keep.saturating_sub(prng.below(3));
            // Fails if a checkpoint has released that record.
            let _ = bench.log.truncate(Lsn(keep));
        }
        if prng.one_in(15) {
            bench.wait_for_seal();
            bench = bench.reopened();
        }
    }

    bench.run_until_idle();
    (core::mem::take(&mut bench.rig.disks[0]), known)
}

/// Changes bytes, moves sectors, and sometimes fixes up the checksums. Returns whether both copies were changed alike.
fn mutate(prng: &mut Prng, disk: &mut [u8]) -> bool {
    let first = FIRST as usize * SECTOR_BYTES;
    let end = first + region_sectors(SECTORS) as usize * SECTOR_BYTES;
    let region = &mut disk[first..end];

    for _ in 0..1 + prng.below(4) {
        let sector = prng.below(SECTORS) as usize * SECTOR_BYTES;
        let sector = if prng.one_in(4) {
            sector % (16 * SECTOR_BYTES)
        } else {
            sector
        };

        match prng.below(5) {
            0 => region[sector..sector + SECTOR_BYTES].fill(0),
            1 => {
                let from = prng.below(SECTORS) as usize * SECTOR_BYTES;
                region.copy_within(from..from + SECTOR_BYTES, sector);
            }
            2 => region[sector + prng.below(SECTOR_BYTES as u64) as usize] ^= 1 << prng.below(8),
            3 => {
                let at = sector + prng.below(120) as usize;
                let field = prng.next_u64() >> prng.below(64);
                region[at..at + 8].copy_from_slice(&field.to_le_bytes());
            }
            _ => reseal(prng, &mut region[sector..sector + SECTOR_BYTES]),
        }
    }

    let is_alike = !prng.one_in(4);
    if is_alike {
        let second = SECTORS as usize * SECTOR_BYTES;
        region.copy_within(16 * SECTOR_BYTES..second, second);
    }
    is_alike
}

/// Changes a header field and recomputes the checksum.
fn reseal(prng: &mut Prng, sector: &mut [u8]) {
    let checked = match &sector[..8] {
        b"rayosbat" => 72,
        b"rayoslog" => 128,
        _ => return,
    };
    let at = 8 + 4 * prng.below(checked as u64 / 4 - 2) as usize;
    let field = (prng.next_u64() >> prng.below(64)) as u32;
    let old = u32::from_le_bytes([sector[at], sector[at + 1], sector[at + 2], sector[at + 3]]);
    let field = match prng.below(3) {
        0 => old.wrapping_add(1),
        1 => old.wrapping_sub(1),
        _ => field,
    };
    sector[at..at + 4].copy_from_slice(&field.to_le_bytes());
    let checksum = crc32c(&sector[..checked]);
    sector[checked..checked + 4].copy_from_slice(&checksum.to_le_bytes());
}

#[test]
fn a_changed_area_gives_no_record_that_was_never_appended() {
    let logs: Vec<_> = (0..20).map(aged_log).collect();
    let mut states = [0; 4];

    for seed in 0..12_000 {
        let mut prng = Prng::new(seed);
        let (disk, known) = &logs[prng.below(20) as usize];
        let mut disk = disk.clone();
        let is_alike = mutate(&mut prng, &mut disk);

        let bench = Bench::opened(disk, Vec::new(), SECTORS);
        for record in &bench.recovered {
            assert!(
                known.contains(record),
                "seed {seed}: {} was invented",
                record.0
            );
        }
        assert!(
            bench.recovered.is_sorted_by_key(|(lsn, _)| *lsn),
            "seed {seed}"
        );

        states[match bench.state() {
            LogState::Recovering => panic!("seed {seed}: it never ends"),
            LogState::Open => 0,
            LogState::Damaged(_) => 1,
            LogState::Failed(_) => 2,
        }] += 1;
        check_usable(seed, bench, is_alike);
    }

    // The open, damaged and failed states must all occur; otherwise the mutations are too weak.
    assert!(states[..3].iter().all(|count| *count > 50), "{states:?}");
}

/// Checks that the log can still be used without a panic.
fn check_usable(seed: u64, mut bench: Bench, is_alike: bool) {
    let _ = bench.log.accept_loss();
    bench.run_until_idle();
    if bench.state() != LogState::Open {
        return;
    }
    let before = bench.recovered.len();
    let mut appended = Vec::new();
    for number in 0..3 {
        if let Ok(lsn) = bench.log.append(&[number; 100]) {
            appended.push((lsn.0, std::vec![number; 100]));
        }
        bench.run_until_idle();
    }
    if !appended.is_empty() && bench.state() == LogState::Open {
        let bench = bench.reopened();
        // A batch forged in only one copy may be detected by the second recovery.
        let is_found = !is_alike && bench.log.damage().is_some();
        assert!(
            is_found || bench.recovered.ends_with(&appended),
            "seed {seed}: {before} before, {:?}",
            bench.state()
        );
    }
}
