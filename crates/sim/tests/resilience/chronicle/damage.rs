//! Bits that flip in the log of the volumes: one costs nothing, and a loss is shown first.

use crate::resilience::chronicle::desk::Desk;
use rayos_base::disk::SECTOR_BYTES;

/// The log of the volumes on a disk of this size: an eighth of the log partition.
const FIRST: usize = 2048 + (4 << 11);
const SECTORS: usize = 1024;

const VOLUMES: [&str; 3] = ["one", "two", "three"];

/// Volumes with something in each, and then a change of the first two.
fn desk() -> Desk {
    let mut desk = Desk::new();
    for name in VOLUMES {
        desk.run(&format!("storage create {name} object 1M"));
        desk.run(&format!("storage put {name} key first"));
    }
    for name in &VOLUMES[..2] {
        desk.run(&format!("storage put {name} key second"));
    }
    desk.rest();
    desk
}

fn values(desk: &mut Desk) -> [bool; 3] {
    VOLUMES.map(|name| {
        let value = desk.run(&format!("storage get {name} key")).text;
        assert!(
            value.contains("first") || value.contains("second"),
            "{value}"
        );
        value.contains("second")
    })
}

/// The sectors of its batches, in the order in which they were written; of each the copies.
fn batches(desk: &mut Desk) -> Vec<[usize; 2]> {
    let safe = desk.0.machine(0).disks[0].safe();
    let is_batch = |sector: &usize| safe[sector * SECTOR_BYTES..].starts_with(b"rayosbat");
    let all: Vec<usize> = (FIRST..FIRST + SECTORS).filter(is_batch).collect();
    let (first, second) = all.split_at(all.len() / 2);
    first
        .iter()
        .copied()
        .zip(second.iter().copied())
        .map(<[usize; 2]>::from)
        .collect()
}

fn flip(desk: &mut Desk, sector: usize, byte: usize) {
    desk.0.machine(0).disks[0].tamper(sector as u64, |bytes| bytes[byte] ^= 4);
}

#[test]
fn a_flipped_bit_in_the_log_of_the_volumes_loses_nothing_and_is_told() {
    let mut desk = desk();
    let batches = batches(&mut desk);
    for (round, copies) in batches.iter().enumerate() {
        flip(&mut desk, copies[round % 2], 20 + 13 * round % 150);
        desk.crash();
        assert_eq!(values(&mut desk), [true, true, false], "batch {round}");
    }
    let log = desk.run("log-previous").text + &desk.run("log").text;
    assert!(log.contains("volumes log on disk0: repaired"), "{log}");
}

#[test]
fn a_loss_is_told_everywhere_and_shown_before_it_is_accepted() {
    let mut desk = desk();
    let batches = batches(&mut desk);
    // The last record but one: it changed the first volume, and the last the second.
    for sector in batches[batches.len() - 2] {
        flip(&mut desk, sector, 100);
    }
    desk.crash();
    for line in [
        "status",
        "storage status",
        "storage volumes",
        "storage logs",
        "log error",
    ] {
        let said = desk.run(line).text;
        assert!(said.contains("damaged"), "{line}: {said}");
    }
    assert!(!desk.run("storage get three key").has_succeeded);
    assert!(
        !desk
            .run("storage accept-loss volumes 00000000")
            .has_succeeded
    );
    let shown = desk.accept_loss("volumes");
    assert!(shown.contains("two") && !shown.contains("three"), "{shown}");
    assert_eq!(values(&mut desk), [false, false, false]);
    assert!(!desk.run("status").text.contains("damaged"));
    assert!(!desk.run("storage accept-loss volumes").has_succeeded);
}
