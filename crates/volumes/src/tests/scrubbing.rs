//! Tests scrubbing, repair, and members that leave and rejoin.

use super::super::*;
use super::audit::audit;
use super::model::Model;
use super::{FIRST, Rig, fill, name};
use crate::cache::READ_ERROR_LIFETIME;
use crate::members::MemberState;
use crate::space_map::SpacePage;
use rayos_base::tenant::Tenant;
use std::vec::Vec;

fn populated(members: usize) -> Rig {
    let mut rig = Rig::new(1, 512, members);
    assert_eq!(rig.create("db", 70_000), Ok(()));
    let tags: Vec<u64> = (1..31).collect();
    assert_eq!(rig.write("db", 240, &tags, true), Ok(()));
    assert_eq!(rig.snapshot("db", "monday"), Ok(()));
    assert_eq!(rig.write("db", 240, &[100, 101, 102], true), Ok(()));
    rig.run_until_idle();
    rig
}

/// The pool block that holds a volume block.
fn pool_block_of(rig: &mut Rig, block: u64) -> u32 {
    rig.read("db", block, 1).expect("it is whole");
    let found = rig.volumes.pool.look_up(0, block);
    found.expect("its page is in memory").block
}

fn scrub(rig: &mut Rig) -> ScrubProgress {
    assert_eq!(rig.volumes.scrub.start(&rig.volumes.pool), Ok(()));
    rig.run_until_idle();
    rig.volumes.view().scrubbed.expect("it has ended")
}

#[test]
fn a_scrub_of_an_intact_pool_checks_every_block() {
    let mut rig = populated(1);
    let progress = scrub(&mut rig);
    assert_eq!((progress.lost, progress.repaired), (0, 0));
    // This covers every block except the header.
    assert_eq!(
        progress.checked,
        u64::from(rig.volumes.pool.counts.used()) - 1
    );
    audit(&rig, 0);
}

#[test]
fn a_corrupt_block_is_reported_with_its_location_and_degrades_the_volume() {
    let mut rig = populated(1);
    let block = pool_block_of(&mut rig, 242);
    rig.corrupt(0, block);
    let sector = FIRST + u64::from(block) * BLOCK_SECTORS;

    let error = rig.read("db", 240, 10).expect_err("it is rotten");
    let VolumeError::Damaged { damage } = error else {
        panic!("{error}");
    };
    assert_eq!(
        (damage.block, damage.sector, damage.kind),
        (242, sector, DamageKind::Data)
    );
    assert_eq!(rig.live(0).state, VolumeState::Degraded);

    // The loss is logged once, and shown by `status` while it lasts.
    for expected in [1, 0] {
        let mut logged = 0;
        rig.volumes.log_events(&mut |_, _| logged += 1);
        assert_eq!(logged, expected);
    }

    // Intact blocks are still served.
    assert_eq!(rig.read("db", 243, 2), Ok([4, 5].into()));

    rig.run_until_idle();
    let mut rig = rig.cut();
    assert_eq!(rig.live(0).state, VolumeState::Degraded);
    let progress = scrub(&mut rig);
    assert_eq!((progress.lost, progress.repaired), (1, 0));
    let mut found = Vec::new();
    rig.volumes
        .visit_lost_blocks(&mut |damage| found.push((damage.name.clone(), damage.damage.sector)));
    assert_eq!(found, [(name("db"), sector)]);

    // Overwriting the block repairs the volume.
    assert_eq!(rig.write("db", 242, &[7], true), Ok(()));
    assert_eq!(scrub(&mut rig).lost, 0);
    assert_eq!(rig.live(0).state, VolumeState::Available);
    rig.volumes
        .visit_problems(&mut |target, reason| panic!("{target}: {reason}"));
}

#[test]
fn a_lost_map_page_affects_only_its_owner_and_its_blocks_are_freed_with_it() {
    let mut rig = populated(1);
    let snapshot = rig.volumes.pool.table.snapshot(0);
    let root = snapshot.expect("it is there").tree.root;
    rig.corrupt(0, root.block);
    let mut rig = rig.cut();
    assert_eq!(rig.write("db", 240, &[1], true), Ok(()));
    assert_eq!(scrub(&mut rig).lost, 1);
    assert_eq!(rig.delete("monday"), Ok(()));
    rig.run_until_idle();
    audit(&rig, 0);
}

#[test]
fn a_scrub_repairs_a_map_page_from_the_cache() {
    let mut rig = populated(1);
    pool_block_of(&mut rig, 247);
    let root = rig.live(0).tree.root;
    rig.corrupt(0, root.block);
    let progress = scrub(&mut rig);
    assert_eq!((progress.lost, progress.repaired), (0, 1));
    assert_eq!(scrub(&mut rig.cut()).lost, 0);
}

#[test]
fn a_lost_block_that_a_snapshot_shares_degrades_the_volume() {
    let mut rig = populated(1);
    let block = pool_block_of(&mut rig, 247);
    rig.corrupt(0, block);
    assert_eq!(scrub(&mut rig).lost, 1);
    assert_eq!(rig.live(0).state, VolumeState::Degraded);
}

#[test]
fn a_lost_map_page_without_a_space_map_blocks_writes_until_its_owner_is_deleted() {
    let mut rig = populated(1);
    let snapshot = rig.volumes.pool.table.snapshot(0);
    let root = snapshot.expect("it is there").tree.root;
    rig.corrupt(0, root.block);
    rig.corrupt_space_page(0, SpacePage::ROOT);
    let mut rig = rig.cut();
    assert_eq!(rig.read("db", 240, 2), Ok([100, 101].into()));
    assert_eq!(rig.write("db", 240, &[1], true), Err(VolumeError::ReadOnly));
    assert_eq!(rig.delete("monday"), Ok(()));
    rig.run_until_idle();
    assert_eq!(rig.write("db", 240, &[1], true), Ok(()));
    rig.run_until_idle();
    audit(&rig, 0);
}

#[test]
fn a_pool_recovers_once_its_lost_map_page_is_readable_again() {
    let mut rig = populated(1);
    let sector = FIRST + u64::from(rig.live(0).tree.root.block) * BLOCK_SECTORS;
    rig.corrupt_space_page(0, SpacePage::ROOT);
    let mut rig = rig.cut_without_mount();
    rig.disks.images[0].bad_sectors.push(sector);
    rig.mount();
    rig.run_until_idle();
    let rebuilds = rig.volumes.view().rebuilds;
    rig.volumes.start_repair();
    rig.run_until_idle();
    assert_eq!(rig.volumes.view().rebuilds, rebuilds);

    rig.disks.images[0].bad_sectors.clear();
    for repair in [PoolRepair::Reread, PoolRepair::Recheck] {
        assert_eq!(rig.volumes.needed_repair(), Some(repair));
        rig.volumes.start_repair();
        rig.run_until_idle();
    }
    assert_eq!(problem_count(&rig), 0);
    assert_eq!(rig.write("db", 240, &[1], true), Ok(()));
    rig.run_until_idle();
    audit(&rig, 0);
}

#[test]
fn a_later_request_reads_an_unreadable_map_page_again() {
    let mut rig = populated(1);
    let sector = FIRST + u64::from(rig.live(0).tree.root.block) * BLOCK_SECTORS;
    rig.volumes.pool.cache.clear();
    rig.disks.images[0].bad_sectors.push(sector);
    for _ in 0..2 {
        let error = rig.read("db", 240, 2).expect_err("it cannot be read");
        let VolumeError::Damaged { damage } = error else {
            panic!("{error}");
        };
        assert!(damage.block == 0 && damage.blocks > 241, "{damage:?}");
        rig.now = rig.now + READ_ERROR_LIFETIME;
    }
    rig.disks.images[0].bad_sectors.clear();
    assert_eq!(rig.read("db", 240, 2), Ok([100, 101].into()));
}

#[test]
fn a_later_listing_reads_an_unreadable_map_page_again() {
    let mut rig = populated(1);
    let sector = FIRST + u64::from(rig.live(0).tree.root.block) * BLOCK_SECTORS;
    rig.volumes.pool.cache.clear();
    rig.disks.images[0].bad_sectors.push(sector);
    rig.read("db", 240, 2).expect_err("it cannot be read");
    rig.disks.images[0].bad_sectors.clear();
    rig.now = rig.now + READ_ERROR_LIFETIME;
    rig.run_until_idle();

    let volume = rig.volumes.volume_named(rig.owner, "db").unwrap();
    let mut blocks = 240..242;
    let mut found = Vec::new();
    while !blocks.is_empty() {
        let mut record = |extent, _| found.push(extent);
        let listed = rig
            .volumes
            .list_changes(volume, ChangeBase::Empty, &mut blocks, &mut record);
        assert!(matches!(listed, Ok(()) | Err(VolumeError::Busy)));
        rig.run_until_idle();
    }
    assert_eq!(found, Vec::from_iter(Some(240..242)));
}

#[test]
fn a_disk_that_cannot_read_a_sector_loses_one_block_and_no_more() {
    let mut rig = populated(1);
    let block = pool_block_of(&mut rig, 250);
    let sector = FIRST + u64::from(block) * BLOCK_SECTORS + 3;
    rig.disks.images[0].bad_sectors.push(sector);
    let error = rig.read("db", 245, 10).expect_err("it cannot be read");
    assert!(
        matches!(error, VolumeError::Damaged { damage } if damage.block == 250),
        "{error}"
    );
    assert_eq!(rig.read("db", 251, 3), Ok([12, 13, 14].into()));
    assert_eq!(rig.live(0).state, VolumeState::Degraded);
}

#[test]
fn a_corrupt_block_is_repaired_from_another_member() {
    let mut rig = populated(2);
    let block = pool_block_of(&mut rig, 242);
    rig.corrupt(1, block);
    for _ in 0..3 {
        assert_eq!(rig.read("db", 242, 3), Ok([102, 4, 5].into()));
        rig.run_until_idle();
    }
    audit(&rig, 1);
    rig.corrupt(0, block);
    let progress = scrub(&mut rig);
    assert_eq!((progress.lost, progress.repaired), (0, 1));
    audit(&rig, 0);
    assert_eq!(rig.live(0).state, VolumeState::Available);
}

#[test]
fn a_failed_member_is_excluded_and_resynced_when_it_returns() {
    let mut rig = populated(3);
    rig.disks.images[1].is_gone = true;
    assert_eq!(rig.write("db", 500, &[1, 2, 3], true), Ok(()));
    rig.run_until_idle();
    let member = |rig: &Rig| rig.volumes.pool.members.state(1);
    assert_eq!(member(&rig), MemberState::Stale);
    assert_eq!(rig.volumes.view().state, "degraded");
    assert_eq!(rig.write("db", 600, &[4], true), Ok(()));
    // The member returns at the next mount, is recognised as stale, and is resynced.
    rig.disks.images[1].is_gone = false;
    let mut rig = rig.cut();
    rig.run_until_idle();
    assert_eq!(member(&rig), MemberState::Healthy);
    assert_eq!(rig.volumes.view().state, "ready");
    audit(&rig, 1);
    let progress = scrub(&mut rig);
    assert_eq!((progress.lost, progress.repaired), (0, 0));
}

#[test]
fn a_member_is_resynced_under_load() {
    for seed in 0..6 {
        let mut rig = Rig::new(seed, 700, 2);
        let mut model = Model::new(seed);
        for _ in 0..40 {
            model.run_operation(&mut rig);
        }
        rig.volumes.pool.members.set_state(0, MemberState::Stale);
        let at = (FIRST + BLOCK_SECTORS) as usize * 512;
        rig.disks.images[0].bytes[at..].fill(0xbb);
        assert_eq!(rig.volumes.scrub.start(&rig.volumes.pool), Ok(()));
        for _ in 0..60 {
            model.run_operation(&mut rig);
        }
        rig.run_until_idle();
        let found = audit(&rig, 0);
        rig.check(&found);
        assert_eq!(found, audit(&rig, 1));
    }
}

#[test]
fn deletion_frees_exactly_the_exclusive_blocks() {
    for target in ["db", "monday"] {
        let mut rig = populated(1);
        rig.run_until_idle();
        let id = if target == "db" { 1 } else { 2 };
        let generation = rig.volumes.pool.table.generation();
        let own = rig
            .volumes
            .scrub
            .exclusive_blocks(id, generation)
            .expect("it was counted");
        let before = rig.volumes.pool.counts.used();
        assert_eq!(rig.delete(target), Ok(()));
        rig.run_until_idle();
        assert_eq!(
            u64::from(before - rig.volumes.pool.counts.used()),
            own,
            "{target}"
        );
    }
}

#[test]
fn a_corrupt_block_inside_a_contiguous_run_is_found() {
    let mut rig = populated(1);
    let block = pool_block_of(&mut rig, 247);
    rig.corrupt(0, block);
    let error = rig.read("db", 244, 8).expect_err("it is rotten");
    assert!(
        matches!(error, VolumeError::Damaged { damage } if damage.block == 247),
        "{error}"
    );
    assert_eq!(rig.read("db", 248, 2), Ok([9, 10].into()));
}

#[test]
fn a_damaged_volume_stays_degraded_after_detach() {
    let mut rig = populated(1);
    let tenant = Tenant::new(1).expect("one");
    let volume = name("db");
    assert_eq!(rig.change(VolumeChange::Attach { volume, tenant }), Ok(()));
    let found = rig.volumes.pool.look_up(0, 242);
    let block = found.expect("its page is in memory").block;
    rig.corrupt(0, block);
    assert_eq!(scrub(&mut rig).lost, 1);
    assert_eq!(rig.live(0).state, VolumeState::Degraded);
    let volume = name("db");
    assert_eq!(rig.change(VolumeChange::Detach { volume }), Ok(()));
    assert_eq!(rig.live(0).state, VolumeState::Degraded);
}

#[test]
fn a_scrub_is_accepted_during_a_counting_walk() {
    let mut rig = populated(1);
    assert_eq!(rig.write("db", 900, &[1], true), Ok(()));
    assert_eq!(rig.commit("db"), Ok(()));
    // Make the walk wait for the disk.
    rig.volumes.pool.cache.clear();
    while rig.volumes.view().running.is_none() {
        assert!(rig.run_event(), "it is counted again after a while");
    }
    assert_eq!(scrub(&mut rig).mode, ScrubMode::Check);
}

#[test]
fn a_write_that_reaches_only_a_resyncing_member_fails() {
    for (healthy, resyncing) in [(0, 1), (1, 0)] {
        let mut rig = populated(2);
        let members = &mut rig.volumes.pool.members;
        members.set_state(resyncing, MemberState::Resyncing);
        rig.volumes.pool.table.mark_stale(1 << resyncing);
        rig.disks.images[healthy].is_gone = true;
        assert!(rig.write("db", 240, &[7], false).is_err());
        rig.disks.images[healthy].is_gone = false;
        assert_eq!(rig.read("db", 240, 1), Ok([100].into()));
    }
}

#[test]
fn a_scrub_keeps_a_clone_degraded_while_a_shared_block_is_lost() {
    let mut rig = populated(1);
    assert_eq!(rig.clone_snapshot("monday", "copy"), Ok(()));
    let block = pool_block_of(&mut rig, 247);
    rig.corrupt(0, block);
    assert!(rig.read("copy", 247, 1).is_err());
    assert_eq!(scrub(&mut rig).lost, 1);
    let copy = rig.live(1);
    assert_eq!(copy.state, VolumeState::Degraded);
}

#[test]
fn a_disk_reset_during_a_scrub_does_not_mark_a_volume_as_damaged() {
    let mut rig = populated(1);
    rig.disks.images[0].is_gone = true;
    assert!(scrub(&mut rig).lost > 0);
    rig.disks.images[0].is_gone = false;
    assert_eq!(rig.live(0).state, VolumeState::Available);
    assert_eq!(scrub(&mut rig).lost, 0);
}

#[test]
fn a_lost_map_page_is_not_reported_after_the_pool_is_unmounted() {
    let mut rig = populated(1);
    let root = rig.live(0).tree.root;
    rig.corrupt(0, root.block);
    rig.corrupt_space_page(0, SpacePage::ROOT);
    let mut rig = rig.cut();
    assert_eq!(rig.volumes.view().lost_pages, 1);
    rig.volumes.unmount();
    rig.run_until_idle();
    assert_eq!(rig.volumes.view().lost_pages, 0);
}

#[test]
fn a_write_that_waits_for_its_map_when_a_resync_begins_reaches_the_member() {
    let mut rig = Rig::new(1, 512, 2);
    assert_eq!(rig.create("db", 70_000), Ok(()));
    rig.volumes.pool.members.set_state(1, MemberState::Stale);
    assert_eq!(rig.write("db", 0, &[1], true), Ok(()));
    rig.run_until_idle();
    rig.volumes.pool.cache.clear();
    let mut data = rig.buffer();
    fill(serve::block_mut(&mut data, 0), 7);
    let write = VolumeOperation::Write { is_synced: true };
    assert!(rig.submit("db", write, 0, 1, Some(data)).is_ok());
    let misses = rig.volumes.view().page_misses;
    rig.run_until(|volumes| (volumes.view().page_misses > misses).then_some(()));
    assert_eq!(scrub(&mut rig).mode, ScrubMode::Resync(1));
    assert_eq!(audit(&rig, 1).volumes["db"][&0], 7);
}

/// `db` and eight forks of it, each made after another write.
fn with_forks(members: usize) -> Rig {
    let mut rig = Rig::new(1, 512, members);
    rig.owner = VolumeOwner::Diststore;
    assert_eq!(rig.create("db", 70_000), Ok(()));
    assert_eq!(rig.write("db", 240, &[9; 30], true), Ok(()));
    for number in 1..=8 {
        assert_eq!(rig.fork("db", &std::format!("f{number}")), Ok(()));
        assert_eq!(rig.write("db", 240 + number, &[number], true), Ok(()));
    }
    rig.run_until_idle();
    rig
}

fn problem_count(rig: &Rig) -> usize {
    let mut count = 0;
    rig.volumes.visit_problems(&mut |_, _| count += 1);
    rig.volumes.visit_repairs(&mut |_, _| count += 1);
    count
}

#[test]
fn a_scrub_and_a_resync_visit_the_blocks_that_forks_share_once() {
    let mut rig = with_forks(2);
    // Only later forks still have the old block.
    assert_eq!(rig.write("f1", 247, &[77], true), Ok(()));
    for deleted in ["f4", "db"] {
        assert_eq!(rig.delete(deleted), Ok(()));
        rig.run_until_idle();
        rig.volumes.pool.cache.clear();
        let used = u64::from(rig.volumes.pool.counts.used()) - 1;
        assert_eq!(scrub(&mut rig).checked, used);
        rig.volumes.pool.members.set_state(0, MemberState::Stale);
        rig.disks.images[0].bytes.fill(0xbb);
        assert_eq!(scrub(&mut rig).repaired, used);
        assert_eq!(audit(&rig, 0), audit(&rig, 1));
    }
}

#[test]
fn a_lost_block_degrades_exactly_the_forks_that_share_it() {
    let mut rig = with_forks(1);
    let intact = scrub(&mut rig).checked;
    let block = pool_block_of(&mut rig, 245);
    rig.corrupt(0, block);
    let progress = scrub(&mut rig);
    assert_eq!((progress.lost, progress.checked), (1, intact + 3));
    assert_eq!(problem_count(&rig), 4);
}

#[test]
fn an_image_is_degraded_until_its_last_lost_block_is_rewritten() {
    for is_cut in [false, true] {
        let mut rig = with_forks(1);
        for block in [250, 260] {
            let at = pool_block_of(&mut rig, block);
            rig.corrupt(0, at);
            assert!(rig.read("db", block, 1).is_err());
        }
        assert_eq!(rig.fork("db", "damaged"), Ok(()));
        assert!(rig.read("damaged", 250, 1).is_err());
        assert_eq!(rig.delete("damaged"), Ok(()));
        assert_eq!(rig.write("db", 260, &[9], true), Ok(()));
        rig.run_until_idle();
        assert_eq!(problem_count(&rig), 1);
        assert_eq!(rig.write("db", 250, &[9], true), Ok(()));
        assert_eq!(rig.commit("db"), Ok(()));
        if is_cut {
            rig = rig.cut();
        }
        rig.run_until_idle();
        assert_eq!(problem_count(&rig), 0);
        assert_eq!(rig.live(0).state, VolumeState::Available);
    }
}

#[test]
fn a_recheck_gives_way_to_a_scrub_and_clears_no_damage() {
    let mut rig = with_forks(1);
    let block = pool_block_of(&mut rig, 269);
    rig.corrupt(0, block);
    assert!(rig.read("db", 269, 1).is_err());
    assert_eq!(rig.write("db", 0, &[9], true), Ok(()));
    rig.run_until(|volumes| volumes.view().running.filter(|it| it.checked > 0));
    assert_eq!(rig.volumes.scrub.start(&rig.volumes.pool), Ok(()));
    while rig.run_event() {
        assert!(rig.live(0).is_damaged);
    }
    assert_eq!(rig.volumes.view().scrubbed.map(|it| it.lost), Some(1));
}

#[test]
fn a_poisoned_block_fails_to_read_but_is_mirrored_and_scrubbed_like_any_other() {
    let mut rig = populated(2);
    rig.disks.images[1].is_gone = true;
    rig.caller = VolumeCaller::ReplicaPoison;
    let data = rig.buffer();
    let write = VolumeOperation::Write { is_synced: true };
    assert!(rig.submit("db", write, 500, 1, Some(data)).is_ok());
    let done = rig.run_until(|it| it.distributed.replica_done.pop());
    rig.data.extend(done.request.data);
    rig.caller = VolumeCaller::Kernel;
    rig.run_until_idle();
    rig.disks.images[1].is_gone = false;
    let mut rig = rig.cut();
    rig.run_until_idle();
    assert_eq!(rig.volumes.pool.members.state(1), MemberState::Healthy);
    let read = rig.read("db", 500, 1);
    assert!(matches!(read, Err(VolumeError::Damaged { .. })));
    assert_eq!(problem_count(&rig), 0);
    let progress = scrub(&mut rig);
    assert_eq!((progress.lost, progress.repaired), (0, 0));
}
