//! Tests repair and loss reporting after bit flips in the volume log.

use crate::persist::persistent_log::rig::Rig;
use rayos_base::disk::SECTOR_BYTES;

/// First sector of the volume log on a disk of this size. The log takes an eighth of the log partition.
const FIRST: usize = 2048 + (4 << 11);
const SECTORS: usize = 1024;

const VOLUMES: [&str; 3] = ["one", "two", "three"];

/// Creates a machine with one object in each volume, then overwrites the objects in the first two volumes.
fn rig() -> Rig {
    let mut rig = Rig::new();
    for name in VOLUMES {
        rig.run(&format!("storage create {name} --type object --size 1M"));
        rig.run(&format!("storage keys put {name} key first"));
    }
    for name in &VOLUMES[..2] {
        rig.run(&format!("storage keys put {name} key second"));
    }
    rig.quiesce();
    rig
}

fn values(rig: &mut Rig) -> [bool; 3] {
    VOLUMES.map(|name| {
        let value = rig.run(&format!("storage keys get {name} key")).text;
        assert!(
            value.contains("first") || value.contains("second"),
            "{value}"
        );
        value.contains("second")
    })
}

/// Returns the sector numbers of each batch's two copies. The batches are in write order.
fn batches(rig: &mut Rig) -> Vec<[usize; 2]> {
    let durable = rig.0.machine(0).disks[0].durable_contents();
    let is_batch = |sector: &usize| durable[sector * SECTOR_BYTES..].starts_with(b"rayosbat");
    let all: Vec<usize> = (FIRST..FIRST + SECTORS).filter(is_batch).collect();
    let (first, second) = all.split_at(all.len() / 2);
    first
        .iter()
        .copied()
        .zip(second.iter().copied())
        .map(<[usize; 2]>::from)
        .collect()
}

fn flip(rig: &mut Rig, sector: usize, byte: usize) {
    rig.0.machine(0).disks[0].tamper(sector as u64, |bytes| bytes[byte] ^= 4);
}

#[test]
fn a_flipped_bit_in_the_volume_log_loses_nothing_and_is_logged() {
    let mut rig = rig();
    let batches = batches(&mut rig);
    for (round, copies) in batches.iter().enumerate() {
        flip(&mut rig, copies[round % 2], 20 + 13 * round % 150);
        rig.crash();
        assert_eq!(values(&mut rig), [true, true, false], "batch {round}");
    }
    let log = rig.run("log previous").text + &rig.run("log").text;
    assert!(log.contains("volumes log on disk0: repaired"), "{log}");
}

#[test]
fn a_loss_is_reported_everywhere_and_shown_before_it_is_accepted() {
    let mut rig = rig();
    let batches = batches(&mut rig);
    // Corrupt the second-to-last record, which changed the first volume. The last record changed the second volume.
    for sector in batches[batches.len() - 2] {
        flip(&mut rig, sector, 100);
    }
    rig.crash();
    for line in [
        "status all",
        "storage status",
        "storage volumes",
        "storage logs",
        "log error",
    ] {
        let output = rig.run(line).text;
        assert!(output.contains("damaged"), "{line}: {output}");
    }
    assert!(!rig.run("storage keys get three key").has_succeeded);
    assert!(
        !rig.run("storage accept-loss volumes 00000000")
            .has_succeeded
    );
    let shown = rig.accept_loss("volumes");
    assert!(shown.contains("two") && !shown.contains("three"), "{shown}");
    assert_eq!(values(&mut rig), [false, false, false]);
    assert!(!rig.run("status all").text.contains("damaged"));
    assert!(!rig.run("storage accept-loss volumes").has_succeeded);
}
