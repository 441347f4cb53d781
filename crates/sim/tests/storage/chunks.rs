//! The store of logs, metrics and events on a real pool.

use crate::api::lab::Lab;
use crate::{assert_contains, damage_map_pages};
use rayos_base::disk::SECTOR_BYTES;
use rayos_base::time::Duration;
use rayos_history::{ChunkStore, Cursor, Direction, TimeRange};
use rayos_kernel::registry::Lookup;
use rayos_kernel::storage::Storage;
use rayos_kernel::storage::chunks::Chunks;
use rayos_sim::{DiskFaults, DiskMode};
use rayos_volumes::VolumeOwner;
use std::task::Poll;

const STREAM: &str = "logs/test/raw";

fn store(lab: &mut Lab) -> &mut ChunkStore {
    lab.world.wake(0);
    &mut lab.world.kernel(0).cx().get_mut::<Chunks>().store
}

fn append(lab: &mut Lab, text: &str, flush_within_secs: u64) {
    lab.wait_ms(100);
    let within = Duration::from_secs(flush_within_secs);
    store(lab)
        .append(STREAM, 1, 1, text.as_bytes(), within)
        .unwrap();
}

fn read_after_power_cycle(lab: &mut Lab) -> Vec<String> {
    lab.world.power_cycle(0);
    read(lab)
}

/// Makes only the sectors that contain one of `texts` unreadable.
fn break_sectors_with(lab: &mut Lab, texts: &[&str]) {
    let disk = &mut lab.world.machine(0).disks[0];
    let mut faults = DiskFaults::default();
    for (sector, bytes) in (0..).zip(disk.durable_contents().chunks(SECTOR_BYTES)) {
        let contains = |text: &&str| String::from_utf8_lossy(bytes).contains(text);
        if bytes != [0; SECTOR_BYTES] && texts.iter().any(contains) {
            faults.bad_sectors.push(sector);
        }
    }
    disk.set_faults(faults);
}

fn read(lab: &mut Lab) -> Vec<String> {
    read_stream(lab, STREAM)
}

fn read_stream(lab: &mut Lab, stream: &str) -> Vec<String> {
    let mut cursor = Cursor::new(stream, TimeRange::ALL, Direction::Forward);
    let mut texts = Vec::new();
    for _ in 0..100 {
        match cursor.poll_next(store(lab)) {
            Poll::Ready(Some(chunk)) => texts.push(String::from_utf8(chunk.bytes).unwrap()),
            Poll::Ready(None) => return texts,
            Poll::Pending => {
                lab.wait_ms(50);
            }
        }
    }
    panic!("the cursor hangs");
}

#[test]
fn a_chunk_is_durable_when_due_and_after_a_power_off() {
    let mut lab = Lab::boot(&[""]);
    append(&mut lab, "due", 1);
    lab.wait_ms(1000);
    assert_eq!(read_after_power_cycle(&mut lab), ["due"]);
    append(&mut lab, "early", 300);
    lab.world.feed(0, b"poweroff\n");
    lab.wait_ms(2000);
    assert_eq!(read_after_power_cycle(&mut lab), ["due", "early"]);
}

#[test]
fn unreadable_history_is_deleted_only_if_the_fault_lasts() {
    const TEXT: &str = "a precious line";
    // The name of the stream is in the index.
    for broken in [STREAM, TEXT] {
        for (fault_secs, expected) in [(15, vec![TEXT]), (60, vec![])] {
            let mut lab = Lab::boot(&["observe=off"]);
            append(&mut lab, TEXT, 1);
            lab.wait_ms(10_000);
            lab.world.power_cycle(0);
            break_sectors_with(&mut lab, &[broken]);
            assert!(read(&mut lab).is_empty());
            lab.wait_ms(fault_secs * 1000);
            assert!(read(&mut lab).is_empty());
            lab.wait_ms(1000);
            lab.world.machine(0).disks[0].set_faults(DiskFaults::default());
            lab.wait_ms(20_000);
            assert_eq!(read(&mut lab), expected, "{broken}, {fault_secs} s");
        }
    }
}

#[test]
fn two_transient_faults_delete_no_history() {
    const TEXT: &str = "a precious line";
    const OTHER_STREAM: &str = "logs/test/other";
    const LOST: &str = "a line on a bad sector";
    let mut lab = Lab::boot(&["observe=off"]);
    append(&mut lab, TEXT, 1);
    store(&mut lab)
        .append(OTHER_STREAM, 1, 1, LOST.as_bytes(), Duration::ZERO)
        .unwrap();
    lab.wait_ms(10_000);
    lab.world.power_cycle(0);

    // This sector keeps the volume marked as damaged.
    break_sectors_with(&mut lab, &[LOST]);
    assert!(read_stream(&mut lab, OTHER_STREAM).is_empty());

    for _ in 0..2 {
        break_sectors_with(&mut lab, &[LOST, TEXT]);
        assert!(read(&mut lab).is_empty());
        break_sectors_with(&mut lab, &[LOST]);
        lab.wait_ms(60_000);
    }
    assert_eq!(read(&mut lab), [TEXT]);
}

#[test]
fn history_starts_anew_after_its_volume_is_deleted() {
    let mut lab = Lab::boot(&[""]);
    append(&mut lab, "old", 1);
    lab.wait_ms(1000);
    lab.run("storage system delete history rayos.history --force");
    append(&mut lab, "new", 1);
    lab.wait_ms(1000);
    assert_eq!(read_after_power_cycle(&mut lab), ["new"]);
}

#[test]
fn a_damaged_block_map_costs_few_requests_and_status_names_the_remedy() {
    const REMEDY: &str = "storage system delete history rayos.history";
    let mut lab = Lab::boot(&["observe=off"]);
    append(&mut lab, "old", 1);
    lab.wait_ms(1000);
    // A change of the pool commits all maps.
    lab.run("storage create empty --size 1M");

    lab.world.crash(0);
    damage_map_pages(&mut lab.world, 0, |_| true);
    lab.world.restart(0);
    lab.wait_ms(2000);

    let mut failed_count = 0;
    let volumes = &lab.world.kernel(0).cx().get::<Storage>().volumes;
    volumes.visit_volumes(VolumeOwner::History, &mut |it| {
        failed_count = it.counters.failed;
    });
    assert!((1..10).contains(&failed_count), "{failed_count} requests");
    assert_contains(&lab.world.exec(0, "status problems").text, REMEDY);

    lab.run(&format!("{REMEDY} --force"));
    append(&mut lab, "new", 1);
    lab.wait_ms(1000);
    assert_eq!(read_after_power_cycle(&mut lab), ["new"]);
}

#[test]
fn a_query_ends_although_the_disk_hangs_and_status_says_why() {
    let mut lab = Lab::boot(&[""]);
    append(&mut lab, "old", 1);
    lab.wait_ms(1000);
    assert_eq!(read_after_power_cycle(&mut lab), ["old"]);
    lab.world.machine(0).disks[0].set_mode(DiskMode::Silent);
    assert_contains(&lab.run("project logs test --grep a"), "only in memory");
    assert_contains(
        &lab.world.exec(0, "status all").text,
        "the disk is too slow",
    );
    // It reads the same way as `docker logs`.
    lab.world
        .feed(0, b"project logs test --since 1970-01-01 --follow\n");
    lab.wait_ms(1000);
    lab.world.feed(0, b"\x03");
    let followed = lab.world.read_answer(0, Duration::from_secs(1)).unwrap();
    assert_contains(&followed.text, "cannot be read from the disk");
    assert_eq!(lab.run("echo next"), "next\n");
    let deletion = lab.world.exec(0, "project delete test --volumes");
    assert_contains(&deletion.text, "may still have logs");
}
