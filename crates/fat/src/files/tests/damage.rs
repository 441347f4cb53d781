//! A volume with one corrupt field never exposes data outside a file.

use super::super::FileAction;
use super::bench::{Bench, FIRST, noise};
use super::checker::check;
use super::errors::slot;
use crate::FatType;
use std::format;
use std::string::String;

fn first_cluster(bench: &mut Bench, name: &[u8; 11]) -> u16 {
    let slot = slot(bench, name);
    u16::from_le_bytes([slot[26], slot[27]])
}

/// Links `cluster` to `next` in both FAT16 tables.
fn link(bench: &mut Bench, cluster: u16, next: u16) {
    let table = (FIRST as usize + 1) * 512;
    let table_bytes = usize::from(bench.volume()[22]) * 512;
    for copy in 0..2 {
        let at = table + copy * table_bytes + usize::from(cluster) * 2;
        bench.rig.disks[0][at..at + 2].copy_from_slice(&next.to_le_bytes());
    }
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
    bench.run("DIR", FileAction::MakeDirectory).unwrap();
    // Together with `.` and `..`, these fill a cluster.
    for count in 0..14 {
        bench.put(&format!("DIR/{count}"), "").unwrap();
    }
    let cluster = first_cluster(&mut bench, b"DIR        ");
    link(&mut bench, cluster, cluster);
    assert!(is_damage(&bench.run("DIR", FileAction::List)));
    assert!(is_damage(&bench.run("DIR/ANOTHER", FileAction::Show)));
    assert!(is_damage(&bench.put("DIR/ANOTHER", "x")));
    assert_eq!(bench.run("DIR/3", FileAction::Show).unwrap(), "");
}

#[test]
fn freeing_a_cluster_with_a_split_entry_does_not_raise_the_free_count() {
    // A cluster whose FAT12 entry starts in the last byte of the table's first sector.
    const SPLIT: u16 = 341;
    let mut bench = Bench::new(FatType::Fat12);
    bench.put("FOREIGN", "").unwrap();
    let table = (FIRST as usize + 1) * 512;
    let table_bytes = usize::from(bench.volume()[22]) * 512;
    for copy in 0..2 {
        let at = table + copy * table_bytes + 511;
        bench.rig.disks[0][at..at + 2].copy_from_slice(&[0xf0, 0xff]);
    }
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
    assert_eq!(bench.run("NOTE", FileAction::Show).unwrap(), "text");
    bench.append("NOTE", " and more").unwrap();
    assert_eq!(
        bench.run("NOTE", FileAction::Show).unwrap(),
        "text and more"
    );
}

#[test]
fn operations_fail_if_the_disk_disappears_during_the_mount() {
    let mut bench = Bench::new(FatType::Fat16);
    let disks = core::mem::take(&mut bench.rig.disks);
    bench.remount();
    assert!(bench.run("", FileAction::List).is_err());
    bench.rig.disks = disks;
    bench.remount();
    assert_eq!(bench.run("", FileAction::List).unwrap(), "");
}
