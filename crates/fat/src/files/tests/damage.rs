//! Damaged volumes: commands terminate and expose no data outside a file.

use super::super::FileAction;
use super::bench::{Bench, FIRST, noise};
use super::checker::check;
use super::errors::slot;
use crate::FatType;
use rayos_base::prng::Prng;
use rayos_base::seeds::short_or_long;
use rayos_block::rig::RamDisks;
use std::format;
use std::string::String;
use std::vec::Vec;

const SEEDS: u64 = 10_000;

fn first_cluster(bench: &mut Bench, name: &[u8; 11]) -> u16 {
    let slot = slot(bench, name);
    u16::from_le_bytes([slot[26], slot[27]])
}

/// Links `cluster` to `next` in both FAT16 tables.
fn link(bench: &mut Bench, cluster: u16, next: u16) {
    bench.patch_tables(usize::from(cluster) * 2, next);
    bench.remount();
}

fn is_damage(result: &Result<String, String>) -> bool {
    let error = result.as_ref().err();
    error.is_some_and(|error| error.contains("damaged at cluster"))
}

#[test]
fn a_cycle_is_reported_anywhere_in_a_chain() {
    const CLUSTERS: u16 = 9;
    for from in 0..CLUSTERS {
        for to in 0..=from {
            let mut bench = Bench::new(FatType::Fat16);
            let contents = noise(usize::from(CLUSTERS) * 512 - 20);
            bench.receive("LOOP", &contents).unwrap();
            let first = first_cluster(&mut bench, b"LOOP       ");
            link(&mut bench, first + from, first + to);
            let case = format!("{from} leads to {to}");
            if from == CLUSTERS - 1 {
                // The link is past the end of the file, so the mount truncates the chain.
                assert!(bench.run("LOOP", FileAction::Sum).is_ok(), "{case}");
                assert_eq!(check(bench.volume()).unwrap().files["LOOP"], contents);
                continue;
            }
            let text = "x".repeat(600).into();
            for action in [
                FileAction::Sum,
                FileAction::Show,
                FileAction::Append { text },
            ] {
                assert!(is_damage(&bench.run("LOOP", action)), "{case}");
            }
            // The damaged file can be removed without affecting others.
            bench.run("LOOP", FileAction::Remove).unwrap();
        }
    }
}

#[test]
fn a_cyclic_directory_is_reported_instead_of_listed_for_ever() {
    let mut bench = Bench::new(FatType::Fat16);
    bench.mkdir("DIR");
    // Together with `.` and `..`, these fill a cluster.
    for count in 0..14 {
        bench.put(&format!("DIR/{count}"), "").unwrap();
    }
    let cluster = first_cluster(&mut bench, b"DIR        ");
    link(&mut bench, cluster, cluster);
    assert!(is_damage(&bench.run("DIR", FileAction::List)));
    assert!(is_damage(&bench.run("DIR/ANOTHER", FileAction::Show)));
    assert!(is_damage(&bench.put("DIR/ANOTHER", "x")));
    assert_eq!(bench.cat("DIR/3"), "");
}

#[test]
fn freeing_a_cluster_with_a_split_entry_does_not_raise_the_free_count() {
    // A cluster whose FAT12 entry starts in the last byte of the table's first sector.
    const SPLIT: u16 = 341;
    let mut bench = Bench::new(FatType::Fat12);
    bench.put("FOREIGN", "").unwrap();
    bench.patch_tables(511, 0xfff0);
    let foreign = slot(&mut bench, b"FOREIGN    ");
    foreign[26..28].copy_from_slice(&SPLIT.to_le_bytes());
    foreign[28] = 9;
    bench.remount();
    let before = bench.free();
    bench.run("FOREIGN", FileAction::Remove).unwrap();
    assert_eq!(bench.free(), before);
    bench.remount();
    assert_eq!(bench.free(), before);
    assert_eq!(check(bench.volume()).unwrap().lost, 0);
}

#[test]
fn fat16_ignores_the_high_word_of_the_first_cluster() {
    let mut bench = Bench::new(FatType::Fat16);
    bench.put("NOTE", "text").unwrap();
    slot(&mut bench, b"NOTE       ")[20..22].copy_from_slice(&[0x34, 0x12]);
    bench.remount();
    assert_eq!(bench.cat("NOTE"), "text");
    bench.append("NOTE", " and more").unwrap();
    assert_eq!(bench.cat("NOTE"), "text and more");
}

#[test]
fn operations_fail_if_the_disk_disappears_during_the_mount() {
    let mut bench = Bench::new(FatType::Fat16);
    let disks = core::mem::take(&mut bench.rig.disks);
    bench.remount();
    assert!(bench.run("", FileAction::List).is_err());
    bench.rig.disks = disks;
    bench.remount();
    assert_eq!(bench.ls(""), "");
}

/// An undamaged volume with varied contents, and the locations of its metadata.
struct Original {
    disk: Vec<u8>,
    sectors: u64,
    /// The sector ranges that hold the tables and the directories.
    tables: core::ops::Range<usize>,
    directories: core::ops::Range<usize>,
}

impl Original {
    fn new(kind: FatType) -> Self {
        let mut bench = Bench::new(kind);
        bench.mkdir("sub");
        for count in 0..20 {
            bench
                .put(&format!("sub/a long name {count}"), "text")
                .unwrap();
        }
        bench.put("file", &"some text ".repeat(60)).unwrap();
        bench.receive("large", &[7; 20_000]).unwrap();
        let disk = bench.rig.disks[0].clone();
        let field = |at: usize| {
            let at = FIRST as usize * 512 + at;
            usize::from(u16::from_le_bytes([disk[at], disk[at + 1]]))
        };
        let reserved = field(14);
        let short = field(22);
        let table = if short == 0 { field(36) } else { short };
        let data = reserved + 2 * table;
        Self {
            sectors: bench.region.sectors,
            tables: reserved..data,
            // The root directory and the first clusters after it.
            directories: data..data + 60,
            disk,
        }
    }

    fn damaged(&self, prng: &mut Prng) -> Vec<u8> {
        let mut disk = self.disk.clone();
        for _ in 0..1 + prng.below(6) {
            let within = |prng: &mut Prng, range: &core::ops::Range<usize>| {
                let sector = range.start as u64 + prng.below(range.len() as u64);
                (FIRST + sector) as usize * 512 + prng.below(512) as usize
            };
            // Most entries in use are at the start of the table.
            let tables = self.tables.start..self.tables.start + 1;
            let at = match prng.below(5) {
                0 => FIRST as usize * 512 + prng.below(96) as usize,
                1 => within(prng, &self.tables),
                2 => within(prng, &tables),
                _ => within(prng, &self.directories),
            };
            match prng.below(4) {
                0 => disk[at] = prng.below(256) as u8,
                1 => disk[at] ^= 1 << prng.below(8),
                // A plausible cluster number.
                2 => disk[at & !1..][..2].copy_from_slice(&(prng.below(80) as u16).to_le_bytes()),
                _ => {
                    let from = within(prng, &self.directories) & !31;
                    disk.copy_within(from..from + 32, at & !31);
                }
            }
        }
        disk
    }
}

fn exercise(bench: &mut Bench, prng: &mut Prng) {
    let text = || "more text\n".repeat(30).into();
    let actions = [
        ("", FileAction::List),
        ("sub", FileAction::List),
        ("file", FileAction::Show),
        ("sub/a long name 7", FileAction::Show),
        ("file", FileAction::Append { text: text() }),
        (
            "sub/a new name that is long",
            FileAction::Put { text: text() },
        ),
        ("large", FileAction::Put { text: text() }),
        ("sub/another", FileAction::MakeDirectory),
        ("sub/a long name 3", FileAction::Remove),
        ("sub", FileAction::Remove),
        ("", FileAction::CountFree),
    ];
    for (path, action) in actions {
        if !prng.one_in(4) {
            // The command may fail, but must terminate with a result.
            let _ = bench.run(path, action);
        }
    }
    if prng.one_in(2) {
        let _ = bench.receive("sub/received", &[9; 40_000]);
    }
    bench.run_until_idle();
    assert!(bench.is_idle());
}

fn fuzz(kind: FatType, seeds: core::ops::Range<u64>) {
    let original = Original::new(kind);
    for seed in seeds.step_by(short_or_long(5, 1)) {
        let mut prng = Prng::new(seed);
        let mut rig = RamDisks::new(&[1]);
        rig.disks = [original.damaged(&mut prng)].into();
        let mut bench = Bench::on(rig, original.sectors);
        exercise(&mut bench, &mut prng);
    }
}

#[test]
fn commands_terminate_on_damaged_fat12() {
    fuzz(FatType::Fat12, 0..SEEDS / 3);
}

#[test]
fn commands_terminate_on_damaged_fat16() {
    fuzz(FatType::Fat16, SEEDS / 3..2 * SEEDS / 3);
}

#[test]
fn commands_terminate_on_damaged_fat32() {
    fuzz(FatType::Fat32, 2 * SEEDS / 3..SEEDS + 1);
}
