//! Damaged and forged metadata: typed errors, no panic, no endless loop.

use super::super::*;
use super::audit::locate_space_page;
use super::{FIRST, MemoryJournal, Rig};
use crate::row::{JournalRow, WriteIntent};
use crate::space_map::SpacePage;
use crate::table::{TreeRoot, VolumeTable};
use rayos_base::crc32c::crc32c;
use rayos_base::prng::Prng;
use std::vec::Vec;

/// An idle rig with a volume, a snapshot and a clone.
fn populated() -> Rig {
    let mut rig = Rig::new(1, 256, 1);
    rig.journal.checkpoint_every = 0;
    assert_eq!(rig.create("db", 70_000), Ok(()));
    assert_eq!(rig.write("db", 250, &[1, 2, 3, 4], true), Ok(()));
    assert_eq!(rig.snapshot("db", "monday"), Ok(()));
    assert_eq!(rig.write("db", 64_000, &[5, 6], true), Ok(()));
    assert_eq!(rig.clone_snapshot("monday", "copy"), Ok(()));
    assert_eq!(rig.write("copy", 250, &[7], true), Ok(()));
    rig.run_until_idle();
    rig
}

fn mutate(bytes: &mut Vec<u8>, prng: &mut Prng) {
    for _ in 0..1 + prng.below(4) {
        let at = prng.below(bytes.len().max(1) as u64) as usize;
        match prng.below(5) {
            0 => bytes.truncate(at),
            1 => bytes.push(prng.next_u64() as u8),
            2 => bytes.insert(at.min(bytes.len()), prng.next_u64() as u8),
            _ => {
                if let Some(byte) = bytes.get_mut(at) {
                    *byte ^= 1 << prng.below(8);
                }
            }
        }
    }
}

#[test]
fn ten_thousand_damaged_journals_give_errors_and_no_panic() {
    let records: Vec<Vec<u8>> = populated()
        .journal
        .records
        .into_iter()
        .map(|(_, it)| it)
        .collect();
    let mut refused = 0;
    for seed in 0..10_000 {
        let mut prng = Prng::new(seed);
        let mut table = VolumeTable::new();
        let victim = prng.below(records.len() as u64) as usize;
        for (index, record) in records.iter().enumerate() {
            let mut record = record.clone();
            if index == victim {
                mutate(&mut record, &mut prng);
            }
            if table.replay(&record).is_err() {
                refused += 1;
                break;
            }
        }
    }
    assert!(refused > 5_000, "{refused} were noticed");
}

/// Forges a map page, with valid checksums up to the root.
struct Forger<'a> {
    bytes: &'a mut [u8],
    prng: &'a mut Prng,
}

impl Forger<'_> {
    fn page(&mut self, block: u32) -> &mut [u8] {
        let at = (FIRST + u64::from(block) * BLOCK_SECTORS) as usize * 512;
        &mut self.bytes[at..at + BLOCK_BYTES]
    }

    /// Forges one page on a random path, and returns the pointer with its new checksum.
    fn forge(&mut self, pointer: page::BlockPointer, level: u8, root: u32) -> page::BlockPointer {
        let page = self.page(pointer.block).to_vec();
        let used: Vec<usize> = (0..page::ENTRIES)
            .filter(|index| !page::entry(&page, *index).is_none())
            .collect();
        let mut page = page;
        let goes_down = level > 0 && !self.prng.one_in(2);
        if let Some(index) = used.get(self.prng.below(used.len() as u64) as usize)
            && goes_down
        {
            let below = self.forge(page::entry(&page, *index), level - 1, root);
            page::set_entry(&mut page, *index, &below);
        } else {
            self.scribble(&mut page, &used, pointer, root);
        }
        let crc = crc32c(&page);
        self.page(pointer.block).copy_from_slice(&page);
        page::BlockPointer { crc, ..pointer }
    }

    fn scribble(&mut self, page: &mut [u8], used: &[usize], own: page::BlockPointer, root: u32) {
        let at = self.prng.below(page::ENTRIES as u64) as usize;
        let from = used.first().copied().unwrap_or(0);
        let entry = page::entry(page, from);
        match self.prng.below(7) {
            // Create a cycle that leads to the page itself or to the root.
            0 => page::set_entry(page, at, &own),
            1 => page::set_entry(
                page,
                at,
                &page::BlockPointer {
                    block: root,
                    ..entry
                },
            ),
            // Refer to the same block twice, or many times.
            2 => page::set_entry(page, at, &entry),
            3 => (0..page::ENTRIES).for_each(|index| page::set_entry(page, index, &entry)),
            // An arbitrary block.
            4 => {
                let block = self.prng.below(300) as u32;
                page::set_entry(page, at, &page::BlockPointer { block, ..entry });
            }
            5 => {
                let byte = self.prng.below(page.len() as u64) as usize;
                page[byte] ^= 1 << self.prng.below(8);
            }
            _ => self.prng.fill(page),
        }
    }
}

/// Reads, writes, discards and deletes everything.
fn try_everything(rig: &mut Rig) {
    for volume in ["db", "copy"] {
        for block in [0, 250, 252, 63_999] {
            // Only termination matters here, not success.
            let _ = rig.execute(volume, VolumeOperation::Read, block, 3);
        }
        let _ = rig.write(volume, 251, &[9, 9], true);
        let _ = rig.execute(volume, VolumeOperation::Discard, 0, 70_000);
        let _ = rig.flush(volume);
    }
    for target in ["monday", "db", "copy"] {
        let _ = rig.delete(target);
    }
    rig.run_until_idle();
}

#[test]
fn a_forged_map_gives_errors_and_no_panic_and_no_endless_walk() {
    let rig = populated();
    let table = &rig.volumes.pool.table;
    let images = rig.disks.images.clone();
    let generation = table.generation();
    let rows: Vec<JournalRow> = table.rows().collect();
    let mut spare = Vec::new();

    for seed in 0..1_500 {
        let mut prng = Prng::new(seed);
        let mut images = images.clone();
        let mut rows = rows.clone();

        // The rows of the pool and the space map come first.
        let victim = 2 + prng.below(rows.len() as u64 - 2) as usize;
        let (tree, levels) = match &mut rows[victim] {
            JournalRow::Volume(_, row) => (&mut row.tree, page::levels_for(row.blocks)),
            JournalRow::Snapshot(_, row) => (&mut row.tree, page::levels_for(row.blocks)),
            row => panic!("{row:?} has no tree"),
        };
        let mut forger = Forger {
            bytes: &mut images[0].bytes,
            prng: &mut prng,
        };
        let level = levels.expect("it has levels") - 1;
        tree.root = forger.forge(tree.root, level, tree.root.block);

        if let JournalRow::SpaceMap(space_map) = &mut rows[1]
            && seed % 2 == 0
        {
            // Have the mount count the forged references.
            space_map.root = SpaceEntry::default();
        }

        let journal = MemoryJournal::of(generation, rows.into_iter());
        let mut forged = Rig::with(images, journal, prng, spare);
        forged.mount();
        try_everything(&mut forged);
        spare = forged.into_memory();
    }
}

#[test]
fn ten_thousand_damaged_pages_are_refused_or_walked_to_an_end() {
    let rig = populated();
    let (tree, levels) = rig
        .volumes
        .pool
        .table
        .tree(TreeRoot::Volume(0))
        .expect("it is there");
    let at = (FIRST + u64::from(tree.root.block) * BLOCK_SECTORS) as usize * 512;
    let good = &rig.disks.images[0].bytes[at..at + BLOCK_BYTES];

    for seed in 0..10_000 {
        let mut prng = Prng::new(seed);
        let mut page = good.to_vec();
        for _ in 0..1 + prng.below(8) {
            let limit = if prng.one_in(2) { 80 } else { 4096 };
            let at = prng.below(limit) as usize;
            page[at] ^= 1 << prng.below(8);
        }

        let position = page::PagePosition::root(levels);
        let refused = page::verify_page(&page, position, &tree.root, 256);
        assert!(refused.is_err(), "{seed} has the checksum of another page");

        let pointer = page::BlockPointer {
            crc: crc32c(&page),
            ..tree.root
        };
        if page::verify_page(&page, position, &pointer, 256).is_ok() {
            for index in 0..page::ENTRIES {
                let entry = page::entry(&page, index);
                assert!(entry.block < 256 && entry.birth <= pointer.birth);
            }
        }
    }
}

#[test]
fn a_forged_space_map_gives_errors_and_no_panic_and_no_endless_search() {
    let mut rig = populated();
    let rows: Vec<JournalRow> = rig.volumes.pool.table.rows().collect();
    let path = [0, 1, 2, 3].map(|level| SpacePage::covering(level, 0));
    let path = path.map(|page| (page, locate_space_page(&rig, 0, page)));
    let generation = rig.volumes.pool.table.generation();
    let images = core::mem::take(&mut rig.disks.images);
    let mut spare = Vec::new();

    for seed in 0..600 {
        let mut prng = Prng::new(seed);
        let mut images = images.clone();
        let mut rows = rows.clone();
        let mut forger = Forger {
            bytes: &mut images[0].bytes,
            prng: &mut prng,
        };

        let victim = seed as usize % path.len();
        for _ in 0..1 + forger.prng.below(6) {
            let limit = [16, 128, BLOCK_BYTES as u64][forger.prng.below(3) as usize];
            let at = forger.prng.below(limit);
            let byte = forger.prng.next_u64();
            forger.page(path[victim].1)[at as usize] = byte as u8;
        }

        // Correct the checksums up to the root, so that the forged page passes as intact.
        for pair in path[victim..].windows(2) {
            let (page, block) = pair[0];
            let (_, above) = pair[1];
            let crc = crc32c(forger.page(block));
            let entry = page.entry_in(forger.page(above));
            page.set_entry_in(forger.page(above), SpaceEntry { crc, ..entry });
        }

        if let JournalRow::SpaceMap(space_map) = &mut rows[1] {
            space_map.root.crc = crc32c(forger.page(path[3].1));
        }

        let journal = MemoryJournal::of(generation, rows.into_iter());
        let mut forged = Rig::with(images, journal, prng, spare);
        forged.mount();
        try_everything(&mut forged);
        spare = forged.into_memory();
    }
}

#[test]
fn forged_intents_give_errors_and_no_panic_and_no_endless_replay() {
    let rig = populated();
    let table = &rig.volumes.pool.table;
    let mut spare = Vec::new();
    for seed in 0..100 {
        let mut prng = Prng::new(seed);
        let forge = |_| {
            JournalRow::Intent(WriteIntent {
                volume: 1 + prng.below(4) as u32,
                block: prng.next_u64() as u32 >> prng.below(32),
                pool_block: 1 + prng.below(255) as u32,
                crc: 0,
            })
        };
        let rows = table.rows().chain((0..2 * seed).map(forge));
        let journal = MemoryJournal::of(table.generation(), rows);
        let mut forged = Rig::with(rig.disks.images.clone(), journal, prng, spare);
        forged.mount();
        assert!(!forged.volumes.is_mounting());
        try_everything(&mut forged);
        spare = forged.into_memory();
    }
}
