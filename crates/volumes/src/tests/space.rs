//! The space map: large pools, damage and growth.

use super::super::*;
use super::audit::audit;
use super::disk::Image;
use super::model::Model;
use super::power_cuts::PowerCutter;
use super::{FIRST, MemoryJournal, Rig};
use crate::limits::{VOLUME_DROPPED_MAX, VOLUME_POOL_BLOCKS_MAX, VOLUME_SPACE_PAGES};
use crate::space_map::{LEAF_BLOCKS, SpacePage};
use rayos_base::disk::DiskOperation;
use rayos_base::prng::Prng;
use rayos_base::seeds::seeds;
use std::vec::Vec;

pub(super) const TEBIBYTE: u64 = (1 << 40) / BLOCK_BYTES as u64;

pub(super) fn sparse(seed: u64, blocks: u64, members: usize) -> Rig {
    let images = std::vec![Image::sparse(FIRST + blocks * BLOCK_SECTORS); members];
    let journal = MemoryJournal {
        checkpoint_every: 40,
        ..MemoryJournal::default()
    };
    let mut rig = Rig::with(images, journal, Prng::new(seed), Vec::new());
    rig.mount();
    rig
}

/// Makes the next allocations come from a random leaf.
fn scatter(rig: &mut Rig) {
    let counts = &mut rig.volumes.pool.counts;
    counts.seek(rig.prng.below(counts.blocks().into()) as u32);
}

/// Cuts the power, and runs the next mount until the pool is ready.
pub(super) fn remount(rig: Rig) -> Rig {
    let mut rig = rig.cut_without_mount();
    rig.begin_mount();
    rig.run_until(|volumes| volumes.is_ready().then_some(()));
    rig
}

/// Declares what the pool holds now to be the only state that a power cut may leave.
fn settle(rig: &mut Rig) {
    rig.run_until_idle();
    rig.allowed_states = [audit(rig, 0)].into();
}

fn run_model(rig: &mut Rig, seed: u64, operations: usize) {
    let mut model = Model::new(seed);
    (0..operations).for_each(|_| model.run_operation(rig));
    settle(rig);
}

#[test]
fn creating_and_mounting_a_pool_cost_the_same_at_any_size_and_with_any_data() {
    for (blocks, writes) in [(1024, 1), (4 * TEBIBYTE, 50), (17 * TEBIBYTE, 1)] {
        let mut rig = sparse(1, blocks, 1);
        // The header is read and written, and the root of the space map is written.
        assert_eq!(rig.disks.executed, [1, 2, 1]);
        let expected = blocks.min(VOLUME_POOL_BLOCKS_MAX as u64);
        assert_eq!(u64::from(rig.volumes.pool.counts.blocks()), expected);
        assert_eq!(rig.create("db", TEBIBYTE), Ok(()));
        for at in 0..writes {
            assert_eq!(rig.write("db", at << 20, &[at + 1], true), Ok(()));
            scatter(&mut rig);
        }
        assert_eq!(rig.commit("db"), Ok(()));
        let used = rig.volumes.view().used_bytes;
        let mut rig = remount(rig);
        assert_eq!(rig.disks.executed, [2, 0, 0]);
        assert_eq!(rig.volumes.view().used_bytes, used);
        settle(&mut rig);
    }
}

#[test]
fn data_in_the_last_blocks_of_the_largest_pool_survives_a_power_cut() {
    let mut rig = sparse(1, 17 * TEBIBYTE, 1);
    assert_eq!(rig.create("db", 1 << 20), Ok(()));
    let tags: Vec<u64> = (1..33).collect();
    let mut highest = 0;
    // This is enough to wrap around.
    for at in (0..2 * u64::from(LEAF_BLOCKS)).step_by(tags.len()) {
        assert_eq!(rig.write("db", at, &tags, false), Ok(()));
        highest = highest.max(rig.volumes.pool.look_up(0, at).unwrap().block);
    }
    assert!(highest > u32::MAX - 64, "{highest}");
    assert_eq!(rig.flush("db"), Ok(()));
    let rig = rig.cut();
    assert_eq!(audit(&rig, 0).volumes["db"].len(), 2 * LEAF_BLOCKS as usize);
}

#[test]
fn sequential_writes_are_contiguous_and_a_commit_flushes_once() {
    let mut rig = sparse(1, TEBIBYTE, 1);
    assert_eq!(rig.create("db", 1 << 20), Ok(()));
    rig.volumes.pool.counts.seek(1 << 24);
    let tags: Vec<u64> = (1..31).collect();
    let mut end = 1 << 24;
    for at in (0..3000).step_by(tags.len()) {
        let [_, writes, flushes] = rig.disks.executed;
        assert_eq!(rig.write("db", at, &tags, false), Ok(()));
        assert_eq!(rig.commit("db"), Ok(()));
        // The data, up to four map pages, and up to five pages of the space map.
        assert!(rig.disks.executed[1] - writes <= 10);
        assert_eq!(rig.disks.executed[2] - flushes, 1);
        let first = rig.volumes.pool.look_up(0, at).unwrap().block;
        assert!((end..=end + 4).contains(&first), "{first} after {end}");
        end = first + tags.len() as u32;
    }
}

#[test]
fn a_power_cut_leaves_the_exact_counts_of_a_scattered_pool_for_any_seed() {
    for seed in seeds(0..2) {
        let mut rig = sparse(seed, 16 * TEBIBYTE - 1, 1);
        rig.cutter = Some(PowerCutter::new(!seed));
        let mut model = Model::new(seed);
        for _ in 0..70 {
            model.run_operation(&mut rig);
            scatter(&mut rig);
        }
    }
}

#[test]
fn a_transaction_may_change_more_pages_than_the_cache_holds() {
    let mut rig = sparse(1, 16 * TEBIBYTE - 1, 1);
    assert_eq!(rig.create("db", 1000), Ok(()));
    let blocks = VOLUME_SPACE_PAGES as u64;
    for block in 0..blocks {
        assert_eq!(rig.write("db", block, &[block + 1], false), Ok(()));
        scatter(&mut rig);
    }
    assert_eq!(rig.snapshot("db", "all"), Ok(()));
    // Copying the shared leaf adds a reference to each of its blocks.
    assert_eq!(rig.write("db", 0, &[7], true), Ok(()));
    assert_eq!(rig.commit("db"), Ok(()));
    assert_eq!(rig.volumes.pool.counts.usage().used, Some(blocks));
    let mut rig = rig.cut();
    audit(&rig, 0);
    // A rebuild goes through the cache, too.
    rig.corrupt_space_page(0, SpacePage::ROOT);
    let mut rig = rig.cut();
    audit(&rig, 0);
    assert_eq!((rig.delete("all"), rig.delete("db")), (Ok(()), Ok(())));
    settle(&mut rig);
    assert_eq!(rig.volumes.pool.counts.used(), 1);
}

#[test]
fn the_last_free_blocks_are_found_without_reading_the_full_leaves() {
    let mut rig = sparse(1, 512 * u64::from(LEAF_BLOCKS), 1);
    assert_eq!(rig.create("db", 100), Ok(()));
    // Take all blocks but those of ten leaves, without writing data.
    let counts = &mut rig.volumes.pool.counts;
    let first = counts.layout().area_range().end;
    let free = 300..310;
    for leaf in (0..512).filter(|leaf| !free.contains(leaf)) {
        let blocks = first.max(leaf * LEAF_BLOCKS)..(leaf + 1) * LEAF_BLOCKS;
        blocks.for_each(|block| rig.volumes.pool.counts.increment(block));
        rig.volumes.pool.open.touch_pool(rig.now);
        assert_eq!(rig.flush("db"), Ok(()));
    }
    let mut rig = remount(rig);
    assert_eq!(rig.write("db", 0, &[7], true), Ok(()));
    let block = rig.volumes.pool.look_up(0, 0).unwrap().block;
    assert!(free.contains(&(block / LEAF_BLOCKS)));
    // The header, the root and two index pages.
    assert_eq!(rig.disks.executed[0], 4);
}

#[test]
fn a_deletion_continues_after_a_power_cut() {
    let mut rig = sparse(1, TEBIBYTE, 1);
    assert_eq!(rig.create("db", 1 << 20), Ok(()));
    for at in 0..400 {
        assert_eq!(rig.write("db", at * 100, &[at + 1], false), Ok(()));
        scatter(&mut rig);
    }
    assert_eq!(rig.delete("db"), Ok(()));
    let mut mounts = 0;
    while rig.volumes.pool.counts.used() > 1 {
        rig = remount(rig);
        rig.run_until(|volumes| (volumes.view().transactions > 0).then_some(()));
        assert_eq!(rig.volumes.view().rebuilds, 0);
        mounts += 1;
    }
    assert!(mounts > 2, "{mounts}");
    settle(&mut rig);
}

#[test]
fn deletions_wait_while_too_many_trees_are_being_freed() {
    let mut rig = Rig::with_db(1, 512, 600);
    assert_eq!(rig.write("db", 0, &[7], true), Ok(()));
    assert_eq!(rig.snapshot("db", "first"), Ok(()));
    // Hold up the reaper behind a page that it may not read yet.
    assert_eq!(rig.write("db", 0, &[8], true), Ok(()));
    assert_eq!(rig.commit("db"), Ok(()));
    rig.volumes.pool.cache.clear();
    rig.volumes.pool.retry.until = Some(rig.now + Duration::from_secs(3600));
    let began = rig.now;
    for restores in 0..=VOLUME_DROPPED_MAX {
        assert_eq!(rig.now, began, "{restores}");
        assert_eq!(rig.restore("db", "first"), Ok(()));
    }
    assert!(rig.now > began);
    settle(&mut rig);
}

#[test]
fn a_damaged_page_of_the_space_map_is_rebuilt_while_requests_wait() {
    for level in 0..=SpacePage::ROOT.level {
        let mut rig = Rig::new(1, 1024, 1);
        run_model(&mut rig, 3, 60);
        assert_eq!(rig.create("new", 10), Ok(()));
        assert_eq!(rig.write("new", 0, &[6], true), Ok(()));
        settle(&mut rig);
        rig.corrupt_space_page(0, SpacePage::covering(level, 0));
        let mut rig = remount(rig);
        rig.push_state(|all| drop(all.volumes.insert("new".into(), [(0, 7)].into())));
        rig.cutter = Some(PowerCutter::tolerating_rebuilds(level.into()));
        assert_eq!(rig.write("new", 0, &[7], true), Ok(()));
        assert_eq!(rig.volumes.view().rebuilds, 1);
        rig.mark_durable();
        rig.run_until_idle();
        rig.check(&audit(&rig, 0));
    }
}

#[test]
fn a_commit_that_finds_the_space_map_damaged_still_succeeds() {
    let mut rig = sparse(1, TEBIBYTE, 1);
    assert_eq!(rig.create("db", 10), Ok(()));
    assert_eq!(rig.write("db", 0, &[7], true), Ok(()));
    let block = rig.volumes.pool.look_up(0, 0).unwrap().block;
    assert_eq!(rig.commit("db"), Ok(()));
    rig.volumes.pool.counts.seek(1 << 24);
    assert_eq!(rig.write("db", 1, &[8], true), Ok(()));
    assert_eq!(rig.commit("db"), Ok(()));
    rig.corrupt_space_page(0, SpacePage::covering(0, block));
    let mut rig = remount(rig);
    assert_eq!(rig.write("db", 0, &[9], true), Ok(()));
    assert_eq!(rig.commit("db"), Ok(()));
    assert_eq!(rig.volumes.pool.table.space_map().unwrap().root.used, 0);
    assert_eq!(audit(&rig.cut(), 0).volumes["db"], [(0, 9), (1, 8)].into());
}

#[test]
fn a_scrub_repairs_the_space_map() {
    for members in [1, 2] {
        let mut rig = sparse(1, TEBIBYTE, members);
        assert_eq!(rig.create("db", 10), Ok(()));
        let mut blocks = Vec::new();
        for at in 0..5 {
            assert_eq!(rig.write("db", at, &[7], true), Ok(()));
            blocks.push(rig.volumes.pool.look_up(0, at).unwrap().block);
            scatter(&mut rig);
        }
        assert_eq!(rig.commit("db"), Ok(()));
        rig.corrupt_space_page(0, SpacePage::covering(0, blocks[1]));
        let mut rig = remount(rig);
        assert_eq!(rig.volumes.scrub.start(&rig.volumes.pool), Ok(()));
        rig.run_until_idle();
        assert_eq!(rig.volumes.view().scrubbed.map(|it| it.lost), Some(0));
        audit(&rig, 0);
    }
}

#[test]
fn a_disk_reset_delays_a_read_of_the_space_map_and_loses_nothing() {
    let mut rig = Rig::with_db(1, 512, 600);
    assert_eq!(rig.write("db", 0, &[7], true), Ok(()));
    assert_eq!(rig.commit("db"), Ok(()));
    let mut rig = remount(rig);
    let data = rig.buffer();
    let write = VolumeOperation::Write { is_synced: true };
    assert!(rig.submit("db", write, 1, 1, Some(data)).is_ok());
    rig.disks.images[0].is_gone = true;
    rig.run_until(|volumes| (volumes.pool.retry.failures == 3).then_some(()));
    rig.disks.images[0].is_gone = false;
    assert_eq!(rig.wait().result, Ok(()));
    assert_eq!(rig.volumes.view().rebuilds, 0);
}

#[test]
fn a_mirror_grows_to_its_smallest_disk_once_none_is_missing() {
    let mut rig = Rig::new(1, 1024, 2);
    run_model(&mut rig, 4, 60);
    let mut rig = rig.cut_without_mount();
    for (image, blocks) in rig.disks.images.iter_mut().zip([TEBIBYTE, 1 << 20]) {
        image.sectors = FIRST + blocks * BLOCK_SECTORS;
    }
    let second = rig.disks.images.pop();
    rig.mount();
    assert_eq!(rig.volumes.pool.counts.blocks(), 1024);
    let mut rig = rig.cut_without_mount();
    rig.disks.images.extend(second);
    rig.cutter = Some(PowerCutter::tolerating_rebuilds(1));
    rig.mount();
    assert_eq!(rig.volumes.pool.counts.blocks(), 1 << 20);
    assert_eq!(rig.volumes.view().state, "ready");
    rig.check(&audit(&rig, 1));
}

#[test]
fn the_journal_is_renewed_under_constant_load() {
    let mut rig = Rig::with_db(1, 512, 600);
    let write = VolumeOperation::Write { is_synced: true };
    while rig.volumes.view().transactions < 200 {
        while let Some(done) = rig.volumes.next_completion() {
            rig.data.extend(done.request.data);
        }
        let data = rig.buffer();
        // A full queue refuses the request.
        let _ = rig.submit("db", write, 0, 1, Some(data));
        rig.step();
        assert!(rig.run_event());
        assert!(rig.journal.records.len() < 50);
    }
}

#[test]
fn freed_blocks_are_discarded_on_the_disks_that_can_and_errors_are_ignored() {
    let mut rig = sparse(1, TEBIBYTE, 3);
    rig.disks.images[0].lacks_discard = true;
    assert_eq!(rig.create("db", 1000), Ok(()));
    for at in (0..960).step_by(32) {
        assert_eq!(rig.write("db", at, &[7; 32], false), Ok(()));
    }
    assert_eq!(rig.flush("db"), Ok(()));
    let used = u64::from(rig.volumes.pool.counts.used());
    let block = rig.volumes.pool.look_up(0, 0).unwrap().block;
    let sector = FIRST + u64::from(block) * BLOCK_SECTORS;
    rig.disks.images[1].bad_sectors.push(sector);
    assert_eq!(rig.delete("db"), Ok(()));
    rig.run_until_idle();
    let discarded = rig.disks.images.iter().map(|image| image.discarded);
    assert!(discarded.eq([0, 0, used - 1]));
    assert_eq!(rig.volumes.view().state, "ready");
}

#[test]
fn a_block_is_not_reused_while_it_is_being_discarded() {
    let mut rig = Rig::with_db(1, 256, 1000);
    let blocks = rig.fill_pool();
    let discard = VolumeOperation::Discard;
    assert_eq!(rig.execute("db", discard, 0, blocks), Ok(()));
    let held = loop {
        let mut waiting = rig.disks.waiting.iter();
        match waiting.position(|it| it.operation == DiskOperation::Discard && it.sectors > 800) {
            Some(at) => break rig.disks.waiting.remove(at).unwrap(),
            None => assert!(rig.run_event()),
        }
    };
    for at in 0..4 {
        let mut data = rig.buffer();
        (0..32).for_each(|block| super::fill(serve::block_mut(&mut data, block), 9));
        let write = VolumeOperation::Write { is_synced: true };
        assert!(rig.submit("db", write, at * 32, 32, Some(data)).is_ok());
    }
    rig.run_until_idle();
    rig.disks.waiting.push_back(held);
    (0..4).for_each(|_| assert_eq!(rig.wait().result, Ok(())));
    rig.run_until_idle();
    assert_eq!(audit(&rig, 0).volumes["db"].len(), 128);
}
