//! Reads the disks independently and compares them with the table.

use super::super::*;
use super::{FIRST, Rig, tag_of};
use crate::table::TreeRoot;
use page::{BlockPointer, PagePosition};
use std::collections::BTreeMap;
use std::string::{String, ToString};
use std::vec::Vec;

/// Contents of a volume or snapshot: a map from block to tag.
pub(crate) type Contents = BTreeMap<u64, u64>;

/// Contents of all volumes and snapshots, by name.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct PoolContents {
    pub volumes: BTreeMap<String, Contents>,
    pub snapshots: BTreeMap<String, Contents>,
}

struct Reader<'a> {
    bytes: &'a [u8],
    blocks: u32,
    counts: Vec<u16>,
    /// The number of distinct map pages.
    pages: u64,
}

impl Reader<'_> {
    fn block(&self, block: u32) -> &[u8] {
        let at = (FIRST + u64::from(block) * BLOCK_SECTORS) as usize * 512;
        &self.bytes[at..at + BLOCK_BYTES]
    }

    /// Counts a reference to a block. On the first reference to a map page, also counts the page's entries.
    fn count(&mut self, pointer: &BlockPointer, position: PagePosition, is_data: bool) {
        self.counts[pointer.block as usize] += 1;
        if is_data || self.counts[pointer.block as usize] > 1 {
            return;
        }
        self.pages += 1;
        let page = self.block(pointer.block).to_vec();
        for index in 0..page::ENTRIES {
            let entry = page::entry(&page, index);
            if !entry.is_none() {
                self.count(&entry, position.child(index), position.level == 0);
            }
        }
    }

    /// Reads a tree into `contents`. Returns the numbers of data blocks and pages.
    fn read(
        &self,
        pointer: &BlockPointer,
        position: PagePosition,
        contents: &mut Contents,
    ) -> (u64, u64) {
        let page = self.block(pointer.block);
        let checked = page::verify_page(page, position, pointer, self.blocks);
        assert_eq!(checked, Ok(()), "page {pointer:?} at {position:?}");
        let (mut data, mut pages) = (0, 1);
        for index in 0..page::ENTRIES {
            let entry = page::entry(page, index);
            if entry.is_none() {
                continue;
            }
            if position.level > 0 {
                let below = self.read(&entry, position.child(index), contents);
                (data, pages) = (data + below.0, pages + below.1);
                continue;
            }
            let bytes = self.block(entry.block);
            let crc = rayos_base::crc32c::crc32c(bytes);
            assert_eq!(crc, entry.crc, "data at {entry:?}");
            contents.insert(position.first_of(index), tag_of(bytes));
            data += 1;
        }
        (data, pages)
    }
}

/// Reads everything from one member's disk; the volumes must be idle. Checks the accounting, and that exactly the
/// reachable blocks are in use.
pub(crate) fn audit(rig: &Rig, disk: usize) -> PoolContents {
    let volumes = &rig.volumes;
    assert!(
        volumes.is_quiescent() && volumes.is_ready(),
        "it is not at rest"
    );
    let mut reader = Reader {
        bytes: &rig.disks.images[disk].bytes,
        blocks: volumes.pool.counts.blocks(),
        counts: std::vec![0; volumes.pool.counts.blocks() as usize],
        pages: 0,
    };
    reader.counts[0] = 1;
    let mut pool = PoolContents::default();
    for root in (0..TreeRoot::COUNT).filter_map(TreeRoot::at) {
        let Some((tree, levels)) = volumes.pool.table.tree(root) else {
            continue;
        };
        let mut contents = Contents::new();
        if !tree.root.is_none() {
            let position = PagePosition::root(levels);
            reader.count(&tree.root, position, false);
            let counted = reader.read(&tree.root, position, &mut contents);
            assert_eq!((tree.data_blocks, tree.map_pages), counted, "{root:?}");
        } else {
            assert_eq!((tree.data_blocks, tree.map_pages), (0, 0));
        }
        contents.retain(|_, tag| *tag != 0);
        match root {
            TreeRoot::Volume(slot) => {
                let row = volumes.pool.table.volume(slot).expect("it has a tree");
                assert_eq!(
                    volumes.pool.live[slot].as_ref().map(|live| live.tree),
                    Some(tree)
                );
                pool.volumes.insert(row.name.to_string(), contents);
            }
            TreeRoot::Snapshot(slot) => {
                let row = volumes.pool.table.snapshot(slot).expect("it has a tree");
                pool.snapshots.insert(row.name.to_string(), contents);
            }
        }
    }
    for (block, count) in reader.counts.iter().enumerate() {
        let own = u16::from(volumes.pool.counts.count(block as u32));
        assert_eq!(own, *count, "the count of block {block}");
    }
    let used = reader.counts.iter().filter(|count| **count > 0).count();
    assert_eq!(volumes.pool.counts.used() as usize, used);
    if let Some(pages) = volumes.scrub.map_pages(volumes.pool.table.generation()) {
        assert_eq!(pages, reader.pages, "pages of maps");
    }
    assert_eq!(volumes.pool.counts.underflows(), 0);
    pool
}
