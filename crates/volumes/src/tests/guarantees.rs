//! Tests what volumes guarantee in normal operation, without power cuts.

use super::super::*;
use super::audit::audit;
use super::power_cuts::PowerCutter;
use super::{Rig, name};
use core::ops::Range;
use rayos_base::crc32c::crc32c;
use rayos_base::subject::UserId;
use rayos_block::IoPriority;
use std::vec::Vec;

#[test]
fn reads_return_written_data_and_zeroes_elsewhere() {
    let mut rig = Rig::with_db(1, 1024, 600);
    assert_eq!(rig.read("db", 0, 3), Ok([0, 0, 0].into()));
    assert_eq!(rig.write("db", 250, &[7, 8, 9, 10], false), Ok(()));
    assert_eq!(rig.read("db", 249, 6), Ok([0, 7, 8, 9, 10, 0].into()));
    assert_eq!(rig.write("db", 252, &[11], true), Ok(()));
    assert_eq!(rig.read("db", 250, 4), Ok([7, 8, 11, 10].into()));
    assert_eq!(rig.flush("db"), Ok(()));
    rig.run_until_idle();
    audit(&rig, 0);
}

fn changes(rig: &mut Rig, base: ChangeBase, mut blocks: Range<u64>) -> Vec<(Range<u64>, bool)> {
    let volume = rig.volumes.volume_named(rig.owner, "db").unwrap();
    let mut extents = Vec::new();
    while !blocks.is_empty() {
        let mut found = |extent, is_hole| extents.push((extent, is_hole));
        if let Err(error) = rig
            .volumes
            .list_changes(volume, base, &mut blocks, &mut found)
        {
            assert_eq!(error, VolumeError::Busy);
            rig.run_until_idle();
        }
    }
    extents
}

#[test]
fn changes_since_a_commit_or_a_fork_are_listed_also_after_a_power_cut() {
    const FAR: u64 = 1 << 29;
    let mut rig = Rig::with_db(1, 1024, 2 * FAR);
    assert_eq!(
        changes(&mut rig, ChangeBase::Generation(9), 5..FAR),
        [(5..FAR, true)]
    );

    for block in [0, 252, 504] {
        assert_eq!(rig.write("db", block, &[1, 2, 3], false), Ok(()));
    }
    assert_eq!(rig.commit("db"), Ok(()));
    let db = rig.volumes.volume_named(rig.owner, "db").unwrap();
    let generation = rig.volumes.volume_generation(db);
    assert_eq!(rig.fork("db", "other"), Ok(()));
    assert_eq!(rig.volumes.volume_generation(db), generation);
    let commit = ChangeBase::Generation(generation);

    assert_eq!(rig.write("db", 1, &[4], false), Ok(()));
    assert_eq!(rig.fork("db", "old"), Ok(()));
    assert_eq!(rig.execute("db", VolumeOperation::Discard, 504, 3), Ok(()));
    assert_eq!(rig.write("db", FAR, &[5, 6], true), Ok(()));

    let mut rig = rig.cut();
    let fork = ChangeBase::Volume(rig.volumes.volume_named(rig.owner, "old").unwrap());
    assert_eq!(
        changes(&mut rig, fork, 0..2 * FAR),
        [(504..507, true), (FAR..FAR + 2, false)]
    );
    assert_eq!(
        changes(&mut rig, commit, 0..600),
        [(1..2, false), (3..252, true), (504..600, true)]
    );
    assert_eq!(
        changes(&mut rig, commit, FAR..FAR + 1),
        [(FAR..FAR + 1, false)]
    );
    assert_eq!(
        changes(&mut rig, ChangeBase::Empty, 1..FAR),
        [(1..3, false), (252..255, false)]
    );
}

#[test]
fn a_volume_is_forked_in_a_full_pool() {
    let mut rig = Rig::with_db(6, 256, 1000);
    rig.fill_pool();
    assert_eq!(rig.fork("db", "copy"), Ok(()));
    let all = audit(&rig.cut(), 0);
    assert_eq!(all.volumes["copy"], all.volumes["db"]);
}

#[test]
fn a_snapshot_preserves_data_for_restore_and_clone() {
    let mut rig = Rig::with_db(3, 1024, 600);
    assert_eq!(rig.write("db", 5, &[7, 8], false), Ok(()));
    assert_eq!(rig.snapshot("db", "monday"), Ok(()));
    assert_eq!(rig.write("db", 6, &[9, 9], false), Ok(()));
    assert_eq!(rig.snapshot("db", "tuesday"), Ok(()));
    rig.run_until_idle();
    let all = audit(&rig, 0);
    assert_eq!(all.snapshots["monday"], [(5, 7), (6, 8)].into());
    assert_eq!(all.snapshots["tuesday"], [(5, 7), (6, 9), (7, 9)].into());
    assert_eq!(rig.restore("db", "monday"), Ok(()));
    assert_eq!(rig.read("db", 5, 3), Ok([7, 8, 0].into()));
    assert_eq!(rig.clone_snapshot("tuesday", "copy"), Ok(()));
    assert_eq!(rig.write("copy", 7, &[1], true), Ok(()));
    assert_eq!(rig.read("copy", 5, 3), Ok([7, 9, 1].into()));
    rig.run_until_idle();
    audit(&rig, 0);
}

#[test]
fn deleting_in_any_order_frees_every_block() {
    let orders = [
        ["a", "b", "db", "copy"],
        ["db", "copy", "b", "a"],
        ["b", "db", "a", "copy"],
        ["copy", "a", "db", "b"],
    ];
    for order in orders {
        let mut rig = Rig::new(4, 1024, 1);
        rig.run_until_idle();
        let before = rig.volumes.pool.counts.used();

        assert_eq!(rig.create("db", 70_000), Ok(()));
        for round in 0..3 {
            let tags: Vec<u64> = (1..20).map(|tag| tag + round * 100).collect();
            assert_eq!(rig.write("db", 240 + round * 7, &tags, false), Ok(()));
            assert_eq!(rig.write("db", 65_000 + round, &tags, false), Ok(()));
            match round {
                0 => assert_eq!(rig.snapshot("db", "a"), Ok(())),
                1 => assert_eq!(rig.snapshot("db", "b"), Ok(())),
                _ => {}
            }
        }
        assert_eq!(rig.clone_snapshot("a", "copy"), Ok(()));

        for target in order {
            assert_eq!(rig.delete(target), Ok(()), "{target}");
            rig.run_until_idle();
            audit(&rig, 0);
        }
        assert_eq!(rig.volumes.pool.counts.used(), before);
    }
}

#[test]
fn discarded_blocks_are_zero_and_free() {
    let mut rig = Rig::new(5, 1024, 1);
    rig.run_until_idle();
    let before = rig.volumes.pool.counts.used();
    assert_eq!(rig.create("db", 70_000), Ok(()));
    for block in [0, 240, 64_000] {
        let tags: Vec<u64> = (1..30).collect();
        assert_eq!(rig.write("db", block, &tags, false), Ok(()));
    }
    let discard = VolumeOperation::Discard;
    assert_eq!(rig.execute("db", discard, 5, 63_998), Ok(()));
    assert_eq!(rig.read("db", 3, 4), Ok([4, 5, 0, 0].into()));
    assert_eq!(rig.read("db", 64_001, 4), Ok([0, 0, 4, 5].into()));
    assert_eq!(rig.execute("db", discard, 0, 70_000), Ok(()));
    assert_eq!(rig.flush("db"), Ok(()));
    rig.run_until_idle();
    audit(&rig, 0);
    assert_eq!(rig.volumes.pool.counts.used(), before);
}

#[test]
fn a_full_pool_rejects_writes_until_space_is_freed() {
    let mut rig = Rig::with_db(6, 256, 1000);
    let tags: Vec<u64> = (1..33).collect();
    let refused = (0..10).find_map(|it| Some((it, rig.write("db", it * 32, &tags, false).err()?)));
    let (round, error) = refused.expect("the pool is smaller than that");
    assert_eq!(error, VolumeError::NoSpace);
    assert!(round > 4, "only {round} rounds");
    let all = rig.execute("db", VolumeOperation::Discard, 0, 64);
    assert_eq!(all, Ok(()));
    assert_eq!(rig.write("db", 500, &tags, true), Ok(()));
    rig.run_until_idle();
    audit(&rig, 0);
    assert_eq!(rig.delete("db"), Ok(()));
    rig.run_until_idle();
    assert_eq!(rig.volumes.pool.counts.used(), 1);
}

#[test]
fn discard_and_delete_work_in_a_completely_full_pool() {
    for has_snapshot in [false, true] {
        let mut rig = Rig::with_db(6, 256, 1000);
        let blocks = rig.fill_pool();
        if has_snapshot {
            assert_eq!(rig.snapshot("db", "all"), Ok(()));
        }
        let refused = rig.write("db", 900, &[1], true);
        assert_eq!(refused, Err(VolumeError::NoSpace));
        let discard = VolumeOperation::Discard;
        assert_eq!(rig.execute("db", discard, 10, blocks), Ok(()));
        assert_eq!(rig.flush("db"), Ok(()));
        rig.run_until_idle();
        audit(&rig, 0);
        if has_snapshot {
            assert_eq!(rig.delete("all"), Ok(()));
        }
        assert_eq!(rig.write("db", 900, &[1], true), Ok(()));
        assert_eq!(rig.delete("db"), Ok(()));
        rig.run_until_idle();
        assert_eq!(rig.volumes.pool.counts.used(), 1);
    }
}

#[test]
fn a_flush_waits_for_the_committing_transaction() {
    let mut rig = Rig::with_db(8, 512, 600);
    assert_eq!(rig.write("db", 5, &[7], false), Ok(()));
    let generation = loop {
        if let Some(generation) = rig.volumes.pool.commit.generation() {
            break generation;
        }
        assert!(rig.run_event(), "it is committed after a second");
    };
    assert_eq!(rig.flush("db"), Ok(()));
    assert!(rig.volumes.pool.commit.durable >= generation);
}

#[test]
fn a_partial_replay_is_discarded_when_the_disk_is_removed() {
    let mut rig = Rig::with_db(9, 512, 600);
    assert_eq!(rig.create("other", 600), Ok(()));
    rig.volumes.force_unmount();
    rig.run_until_idle();
    assert!(!rig.volumes.is_mounted());
    // The disk returns, then disappears again during the replay.
    for (_, record) in &rig.journal.records[..2] {
        assert_eq!(rig.volumes.pool.table.replay(record), Ok(()));
    }
    rig.volumes.force_unmount();
    rig.mount();
    assert_eq!(rig.read("other", 0, 1), Ok([0].into()));
}

#[test]
fn disk_removal_at_any_point_completes_all_requests_and_corrupts_nothing() {
    for seed in 0..30 {
        let mut rig = Rig::with_db(seed, 512, 70_000);
        assert_eq!(rig.write("db", 3, &[7, 8], true), Ok(()));

        let mut submitted = 0;
        for block in 0..6 {
            let mut data = rig.buffer();
            data.bytes_mut().fill(0);
            let write = VolumeOperation::Write { is_synced: true };
            submitted += usize::from(
                rig.submit("db", write, 300 + block * 300, 2, Some(data))
                    .is_ok(),
            );
        }

        let change = VolumeChange::Snapshot {
            user: None,
            volume: name("db"),
            name: name("half"),
        };
        let id = rig
            .volumes
            .submit_change(rig.owner, change)
            .expect("it is taken on");

        for _ in 0..seed {
            rig.run_event();
        }
        rig.disks.images[0].is_gone = true;
        rig.volumes.force_unmount();
        rig.run_until_idle();

        assert!(!rig.volumes.is_mounted());
        assert_eq!(rig.volumes.next_deadline(), None);
        assert!(rig.volumes.poll_change(id).is_some());
        let answers = core::iter::from_fn(|| rig.volumes.next_completion());
        assert_eq!(answers.count(), submitted);

        let mut used = 0;
        rig.volumes.visit_usages(&mut |usage| {
            let is_held = usage.name != "VOLUME_MAP_PAGES";
            used += usage.used.filter(|_| is_held).unwrap_or(0);
        });
        assert_eq!(used, 0);

        rig.disks.images[0].is_gone = false;
        rig.mount();
        assert_eq!(rig.read("db", 3, 2), Ok([7, 8].into()));
        audit(&rig, 0);
    }
}

#[test]
fn a_block_that_changed_after_its_writer_checksummed_it_is_damaged() {
    let mut rig = Rig::with_db(1, 1024, 600);
    let mut data = rig.buffer();
    data.bytes_mut().fill(0);
    data.bytes_mut()[2 * BLOCK_BYTES] = 1;
    let request = VolumeRequest {
        volume: rig.volumes.volume_named(rig.owner, "db").unwrap(),
        caller: rig.caller,
        tag: 0,
        operation: VolumeOperation::Write { is_synced: true },
        block: 0,
        blocks: 3,
        data: Some(data),
        priority: IoPriority::DEFAULT,
    };
    let of_zeroes = Some(crc32c(&[0; BLOCK_BYTES]));
    let checksums = [None, of_zeroes, of_zeroes].into();
    let submitted = rig.volumes.submit_with_checksums(request, checksums);
    assert!(submitted.is_ok());
    assert_eq!(rig.wait().result, Ok(()));
    let mut rig = rig.cut();
    assert_eq!(rig.read("db", 0, 2), Ok([0, 0].into()));
    let changed = rig.read("db", 2, 1);
    assert!(matches!(changed, Err(VolumeError::Damaged { .. })));
}

#[test]
fn a_large_read_waits_for_the_job_that_verifies_it() {
    for (is_damaged, is_working) in [(false, true), (false, false), (true, true), (true, false)] {
        let mut rig = Rig::with_db(1, 1024, 600);
        let offload = Offload::default();
        offload.run_jobs(true);
        rig.volumes.set_offload(offload.clone());
        assert_eq!(rig.write("db", 0, &[7; 16], true), Ok(()));
        if is_damaged {
            let last = rig.volumes.pool.look_up(0, 15).unwrap();
            rig.corrupt(0, last.block);
        }
        let data = Some(rig.buffer());
        assert!(rig.submit("db", VolumeOperation::Read, 0, 16, data).is_ok());
        rig.run_until(|it| it.has_batches().then_some(()));
        assert!(rig.volumes.next_completion().is_none());
        assert_eq!(offload.run_jobs(is_working), 1);
        assert_eq!(rig.wait().result.is_err(), is_damaged);
    }
}

#[test]
fn only_overwrites_that_no_snapshot_shares_borrow_the_reserve() {
    let mut rig = Rig::with_db(6, 512, 1000);
    assert_eq!(rig.create("old", 1000), Ok(()));
    assert_eq!(rig.write("old", 251, &[1, 2, 3], false), Ok(()));
    assert_eq!(rig.snapshot("old", "monday"), Ok(()));
    assert_eq!(rig.write("old", 252, &[4], false), Ok(()));
    rig.fill_pool();
    let free = rig.volumes.pool.counts.free();
    // The snapshot shares the whole leaf of the first, and only the data of the second.
    for block in [251, 253] {
        assert_eq!(
            rig.write("old", block, &[5], true),
            Err(VolumeError::NoSpace)
        );
    }
    for tag in 1..30 {
        assert_eq!(rig.write("old", 252, &[tag], true), Ok(()));
    }
    rig.run_until_idle();
    assert_eq!(rig.volumes.pool.counts.free(), free);
}

#[test]
fn overwrites_do_not_overtake_a_write_that_waits_for_space() {
    let mut rig = Rig::with_db(6, 512, 1000);
    assert_eq!(rig.create("old", 1000), Ok(()));
    assert_eq!(rig.write("old", 0, &[1], false), Ok(()));
    rig.fill_pool();
    assert_eq!(rig.write("old", 0, &[2], false), Ok(()));
    for block in [1, 0] {
        let data = Some(rig.buffer());
        let write = VolumeOperation::Write { is_synced: false };
        assert!(rig.submit("old", write, block, 1, data).is_ok());
    }
    assert_eq!(rig.wait().result, Err(VolumeError::NoSpace));
    assert_eq!(rig.wait().result, Ok(()));
}

#[test]
fn a_volume_grows_by_levels_for_its_user_and_a_restore_keeps_the_size() {
    const FAR: u64 = 1 << 29;
    let grow = |user| VolumeChange::Grow {
        volume: name("db"),
        bytes: 2 * FAR * BLOCK_BYTES as u64,
        user,
    };
    let mut rig = Rig::with_db(1, 512, 10);
    assert_eq!(rig.write("db", 5, &[7], false), Ok(()));
    assert_eq!(rig.snapshot("db", "small"), Ok(()));
    // After a mount, the change has to wait for the space map.
    let mut rig = rig.cut();
    let foreign = rig.change(grow(UserId::named("ann")));
    assert_eq!(foreign, Err(VolumeError::ForeignVolume));
    rig.allowed_states = [audit(&rig, 0)].into();
    rig.cutter = Some(PowerCutter::new(1));
    assert_eq!(rig.change(grow(None)), Ok(()));
    rig.cutter = None;
    assert_eq!(rig.write("db", FAR, &[8], true), Ok(()));
    let mut rig = rig.cut();
    assert_eq!(audit(&rig, 0).volumes["db"], [(5, 7), (FAR, 8)].into());
    assert_eq!(rig.restore("db", "small"), Ok(()));
    assert_eq!(rig.read("db", FAR, 1), Ok([0].into()));
    let rig = rig.cut();
    rig.check(&audit(&rig, 0));
}
