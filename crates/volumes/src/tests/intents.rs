//! The intent log: what a flush costs, and what a mount replays.

use super::super::*;
use super::audit::audit;
use super::power_cuts::PowerCutter;
use super::space::{TEBIBYTE, remount, sparse};
use super::{FIRST, Rig, fill};
use crate::space_map::SpacePage;
use rayos_base::seeds::seeds;
use rayos_block::region::DiskRegion;
use rayos_block::rig::RamDisks;
use rayos_wal::{Log, LogId, LogSetup};
use std::vec::Vec;

const GIBIBYTE: u64 = TEBIBYTE >> 10;

/// A volume of 8 TiB whose first `blocks` are filled, on a machine with 512 MiB.
fn filled(blocks: u64) -> Rig {
    let mut rig = sparse(1, 64 * GIBIBYTE, 1);
    rig.volumes.set_memory_bytes(512 << 20);
    rig.disks.images[0].lacks_discard = true;
    rig.journal.sectors = 1 << 14;
    rig.journal.checkpoint_every = 4000;
    assert_eq!(rig.create("db", 8 * TEBIBYTE), Ok(()));
    for block in (0..blocks).step_by(32) {
        assert_eq!(rig.write("db", block, &[0; 32], false), Ok(()));
    }
    assert_eq!(rig.commit("db"), Ok(()));
    rig
}

/// The bytes written and read for each byte of 4,096 random writes in five seconds, and their commit.
fn amplification(rig: &mut Rig, blocks: u64, writes_per_flush: u64) -> (f64, f64) {
    const WRITES: u64 = 4096;
    // Every transfer has one block.
    rig.disks.executed = [0; 3];
    rig.journal.written_bytes = 0;
    for count in 1..=WRITES {
        rig.now = rig.now + Duration::from_nanos(5_000_000_000 / WRITES);
        let block = rig.prng.below(blocks);
        assert_eq!(rig.write("db", block, &[0], false), Ok(()));
        if count.is_multiple_of(writes_per_flush) {
            assert_eq!(rig.flush("db"), Ok(()));
        }
    }
    assert_eq!(rig.commit("db"), Ok(()));
    let [read, written, _] = rig.disks.executed;
    let written = written + (rig.journal.written_bytes / BLOCK_BYTES) as u64;
    (written as f64 / WRITES as f64, read as f64 / WRITES as f64)
}

#[test]
fn flushed_random_writes_cost_less_than_twice_their_size() {
    let mut rig = filled(GIBIBYTE / 8);
    for writes_per_flush in [32, 1] {
        let (written, read) = amplification(&mut rig, GIBIBYTE / 8, writes_per_flush);
        assert!(written < 2.0 && read < 0.1, "{written}, {read}");
    }
}

#[test]
#[ignore = "it writes 4 GiB"]
fn random_writes_stay_cheap_while_they_scatter_a_gibibyte() {
    let mut rig = filled(GIBIBYTE);
    for _ in 0..192 {
        let (written, read) = amplification(&mut rig, GIBIBYTE, 32);
        assert!(written <= 3.0 && read <= 0.5, "{written}, {read}");
    }
}

/// A pool with intents for more leaves than the next mount, which has the smallest cache, can change at once.
fn with_intents(members: usize) -> Rig {
    let mut rig = sparse(1, GIBIBYTE, members);
    rig.volumes.set_memory_bytes(512 << 20);
    rig.user = rayos_base::subject::UserId::named("ann");
    assert_eq!(rig.create("db", GIBIBYTE), Ok(()));
    assert_eq!(rig.write("db", 0, &[9], false), Ok(()));
    assert_eq!(rig.snapshot("db", "old"), Ok(()));
    assert_eq!(rig.write("db", 0, &[8], false), Ok(()));
    rig.run_until_idle();
    let mut all = audit(&rig, 0);
    for tag in 1..=70 {
        let block = tag % 60 * 252;
        assert_eq!(rig.write("db", block, &[tag], tag % 10 == 0), Ok(()));
        all.volumes.get_mut("db").unwrap().insert(block, tag);
    }
    assert_eq!(rig.volumes.pool.table.intent_count(), 70);
    rig.allowed_states = [all].into();
    rig
}

#[test]
fn a_replay_with_less_memory_survives_power_cuts_and_restores_the_charge() {
    let rig = with_intents(2);
    let user = rig.user.unwrap();
    let charge = rig.volumes.pool.space_usage(user).own;
    let mut rig = rig.cut_without_mount();
    rig.journal.checkpoint_every = 1;
    rig.cutter = Some(PowerCutter::new(1));
    rig.mount();
    assert!(rig.volumes.view().transactions > 1);
    assert_eq!(rig.volumes.pool.space_usage(user).own, charge);
    rig.check(&audit(&rig, 1));
}

#[test]
fn intents_are_replayed_in_a_pool_that_grows_or_has_lost_its_space_map() {
    for lost_level in [None, Some(0), Some(SpacePage::ROOT.level)] {
        let mut rig = with_intents(1);
        let block = rig.live(0).tree.root.block;
        match lost_level {
            Some(level) => rig.corrupt_space_page(0, SpacePage::covering(level, block)),
            None => rig.disks.images[0].sectors *= 2,
        }
        let rig = rig.cut();
        assert_eq!(rig.volumes.view().rebuilds, 1);
        rig.check(&audit(&rig, 0));
    }
}

#[test]
fn a_read_only_pool_keeps_its_intents_and_returns_no_older_data() {
    let mut rig = with_intents(1);
    assert_eq!(rig.fork("db", "fork"), Ok(()));
    assert_eq!(rig.write("db", 0, &[60], true), Ok(()));
    let root = rig.volumes.pool.table.snapshot(0).unwrap().tree.root;
    rig.corrupt(0, root.block);
    rig.corrupt_space_page(0, SpacePage::ROOT);
    let mut rig = rig.cut().cut();
    assert_eq!(rig.read("db", 0, 1), Err(VolumeError::ReadOnly));
    assert_eq!(rig.read("db", 1, 1), Ok([0].into()));
    let [db, fork] = ["db", "fork"].map(|it| rig.volumes.volume_named(rig.owner, it).unwrap());
    let base = ChangeBase::Volume(db);
    let listed = rig
        .volumes
        .list_changes(fork, base, &mut (0..1), &mut |_, _| {});
    assert_eq!(listed, Err(VolumeError::ReadOnly));
    assert_eq!(rig.delete("fork"), Ok(()));
    assert_eq!(rig.delete("old"), Ok(()));
    rig.run_until_idle();
    assert_eq!(audit(&rig, 0).volumes, rig.latest_state().volumes);
}

#[test]
fn intents_outlast_a_map_page_that_is_unreadable_during_one_mount() {
    let mut rig = with_intents(1);
    let root = rig.volumes.pool.table.volume(0).unwrap().tree.root;
    let sector = FIRST + u64::from(root.block) * BLOCK_SECTORS;
    rig.disks.images[0].bad_sectors.push(sector);
    let mut rig = rig.cut();
    rig.disks.images[0].bad_sectors.clear();
    assert_eq!(rig.read("db", 0, 1), Err(VolumeError::ReadOnly));
    let rig = rig.cut();
    rig.check(&audit(&rig, 0));
}

#[test]
fn a_replay_into_a_lost_map_page_ends_when_that_volume_is_deleted() {
    let mut rig = with_intents(1);
    let root = rig.volumes.pool.table.volume(0).unwrap().tree.root;
    rig.corrupt(0, root.block);
    let mut rig = rig.cut();
    assert_eq!(rig.live(0).state, VolumeState::Degraded);
    assert_eq!(rig.delete("db"), Ok(()));
    rig.run_until_idle();
    assert_eq!(audit(&rig, 0).snapshots, rig.latest_state().snapshots);
}

#[test]
fn a_member_that_misses_the_flush_of_an_intent_is_stale_after_a_power_cut() {
    let mut rig = with_intents(2);
    assert_eq!(rig.write("db", 1, &[7], false), Ok(()));
    rig.disks.images[0].is_gone = true;
    assert_eq!(rig.flush("db"), Ok(()));
    rig.disks.images[0].is_gone = false;
    let mut rig = remount(rig);
    assert!(rig.volumes.view().is_degraded);
    rig.run_until_idle();
    assert_eq!(audit(&rig, 0).volumes["db"][&1], 7);
}

#[test]
fn concurrent_synced_writes_and_commits_survive_a_power_cut_for_any_seed() {
    for seed in seeds(0..20) {
        let mut rig = sparse(seed, GIBIBYTE, 1);
        assert_eq!(rig.create("db", GIBIBYTE), Ok(()));
        let mut acknowledged = Vec::new();
        for block in 1..100 + seed % 100 {
            let mut data = rig.buffer();
            fill(serve::block_mut(&mut data, 0), block);
            let operation = if rig.prng.one_in(30) {
                VolumeOperation::Commit
            } else {
                VolumeOperation::Write { is_synced: true }
            };
            assert!(rig.submit("db", operation, block, 1, Some(data)).is_ok());
            if block > 8 {
                let done = rig.wait();
                assert_eq!(done.result, Ok(()));
                if done.request.operation.is_change() {
                    acknowledged.push(done.request.block);
                }
                rig.data.extend(done.request.data);
            }
        }
        let all = audit(&rig.cut(), 0);
        for block in acknowledged {
            assert_eq!(all.volumes["db"].get(&block), Some(&block));
        }
    }
}

#[test]
fn intents_never_fill_the_smallest_log() {
    let mut io = RamDisks::new(&[1024]);
    let region = DiskRegion {
        disk: 0,
        first: 0,
        sectors: 1024,
    };
    let setup = LogSetup::for_large_records(LogId(0), region);
    let mut write =
        |sector, bytes: &[u8; 512]| io.disks[0].as_chunks_mut().0[sector as usize] = *bytes;
    Log::format(&setup, 7, &mut write).unwrap();
    let mut log = Log::open(&setup, &mut io).unwrap();
    let mut rig = filled(0);

    for writes_per_flush in [1, 2, 8] {
        for count in 0..200 * writes_per_flush {
            let is_synced = count % writes_per_flush == 0;
            let mut data = rig.buffer();
            data.bytes_mut().fill(0);
            assert!(
                rig.submit(
                    "db",
                    VolumeOperation::Write { is_synced },
                    0,
                    25,
                    Some(data)
                )
                .is_ok()
            );

            let done = (0..10_000).find_map(|_| {
                rig.volumes.step(rig.now, &mut rig.disks, &mut log);
                log.step(rig.now, &mut io, &mut |_, _| {});
                if let Some(done) = io.complete_next() {
                    log.on_done(rig.now, done);
                }
                if let Some(done) = rig.disks.execute(0) {
                    rig.volumes.on_done(done);
                }
                rig.volumes.next_completion()
            });

            let done = done.expect("the log has space");
            assert_eq!(done.result, Ok(()));
            rig.data.extend(done.request.data);
        }
    }
}

#[test]
fn every_record_advances_the_sequence_by_one_also_after_a_mount() {
    let mut rig = with_intents(2).cut();
    rig.journal.checkpoint_every = 5;
    for block in 0..12 {
        rig.disks.images[0].is_gone = block > 8;
        assert_eq!(rig.write("db", block, &[1], true), Ok(()));
        let mut table = VolumeTable::new();
        for (lsn, record) in &rig.journal.records {
            assert_eq!(table.replay(record), Ok(()));
            assert_eq!(table.sequence(), *lsn);
        }
    }
}

#[test]
fn a_disk_that_fails_for_a_while_after_a_flush_does_not_stop_the_pool() {
    for (members, state) in [(1, "ready"), (2, "degraded")] {
        let mut rig = with_intents(members);
        rig.disks.images[0].is_gone = true;
        let until = rig.now + Duration::from_secs(20);
        while rig.now < until && rig.run_event() {}
        rig.disks.images[0].is_gone = false;
        rig.run_until_idle();
        assert_eq!(rig.volumes.view().state, state);
        rig.check(&audit(&rig, members - 1));
    }
}
