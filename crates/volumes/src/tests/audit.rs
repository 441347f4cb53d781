//! Reads the disks independently and compares them with the table.

use super::super::*;
use super::disk::Image;
use super::{FIRST, Rig, tag_of};
use crate::space_map::{SpaceEntry, SpaceLayout, SpacePage, leaf_counts};
use crate::table::TreeRoot;
use page::{BlockPointer, PagePosition};
use std::collections::BTreeMap;
use std::string::{String, ToString};

/// Contents of a volume or snapshot: a map from block to tag.
pub(crate) type Contents = BTreeMap<u64, u64>;

/// Contents of all volumes and snapshots, by name.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct PoolContents {
    pub volumes: BTreeMap<String, Contents>,
    pub snapshots: BTreeMap<String, Contents>,
}

struct Reader<'a> {
    image: &'a Image,
    layout: SpaceLayout,
    counts: BTreeMap<u32, u16>,
    /// The number of distinct map pages.
    pages: u64,
}

impl<'a> Reader<'a> {
    fn new(rig: &'a Rig, disk: usize) -> Self {
        let table = &rig.volumes.pool.table;
        Self {
            image: &rig.disks.images[disk],
            layout: SpaceLayout {
                blocks: table.pool().expect("it is mounted").blocks,
                area: table.space_map().expect("it is mounted").area,
            },
            counts: BTreeMap::new(),
            pages: 0,
        }
    }

    fn block(&self, block: u32) -> &'a [u8] {
        self.image.block(FIRST + u64::from(block) * BLOCK_SECTORS)
    }

    /// Adds the counts that are stored below a page of the space map to `stored`.
    fn read_counts(&self, page: SpacePage, entry: SpaceEntry, stored: &mut BTreeMap<u32, u16>) {
        let bytes = self.block(self.layout.locate(page, entry));
        assert_eq!(rayos_base::crc32c::crc32c(bytes), entry.crc, "{page:?}");
        let mut range = self.layout.range_of(page);
        let before = stored.len();
        if page.level == 0 {
            stored.extend(range.zip(leaf_counts(bytes)).filter(|(_, it)| *it > 0));
        } else {
            while !range.is_empty() {
                let child = SpacePage::covering(page.level - 1, range.start);
                if child.entry_in(bytes).used > 0 {
                    self.read_counts(child, child.entry_in(bytes), stored);
                }
                range.start = self.layout.range_of(child).end;
            }
        }
        assert!(page == SpacePage::ROOT || entry.used as usize == stored.len() - before);
    }

    /// Counts a reference to a block. On the first reference to a map page, also counts the page's entries.
    fn count(&mut self, pointer: &BlockPointer, position: PagePosition, is_data: bool) {
        assert!(!self.layout.area_range().contains(&pointer.block));
        let count = self.counts.entry(pointer.block).or_default();
        *count += 1;
        if is_data || *count > 1 {
            return;
        }
        self.pages += 1;
        let page = self.block(pointer.block);
        for index in 0..page::ENTRIES {
            let entry = page::entry(page, index);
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
        let checked = page::verify_page(page, position, pointer, self.layout.blocks);
        assert_eq!(checked, Ok(()), "page {pointer:?} at {position:?}");
        let mut data = 0;
        let mut pages = 1;
        for index in 0..page::ENTRIES {
            let entry = page::entry(page, index);
            if entry.is_none() {
                continue;
            }
            if position.level > 0 {
                let below = self.read(&entry, position.child(index), contents);
                data += below.0;
                pages += below.1;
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

/// Reads everything from one member's disk; the volumes must be idle. Checks the accounting, and that the space
/// map on that disk counts exactly the references that exist.
pub(crate) fn audit(rig: &Rig, disk: usize) -> PoolContents {
    let volumes = &rig.volumes;
    assert!(
        volumes.is_quiescent() && volumes.is_ready(),
        "it is not at rest"
    );

    let mut reader = Reader::new(rig, disk);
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

    let space_map = volumes.pool.table.space_map().expect("it is mounted");
    let mut stored = BTreeMap::new();
    reader.read_counts(SpacePage::ROOT, space_map.root, &mut stored);
    assert_eq!(stored, reader.counts);

    assert_eq!(volumes.pool.counts.used() as usize, reader.counts.len() + 1);
    assert_eq!(volumes.pool.counts.map_pages, reader.pages, "pages of maps");
    assert_eq!(volumes.pool.counts.underflows(), 0);
    pool
}

/// The block that holds the current version of a page of the space map.
pub(crate) fn locate_space_page(rig: &Rig, disk: usize, page: SpacePage) -> u32 {
    let reader = Reader::new(rig, disk);
    let entry = match page {
        SpacePage::ROOT => rig.volumes.pool.table.space_map().unwrap().root,
        _ => page.entry_in(reader.block(locate_space_page(rig, disk, page.parent()))),
    };
    reader.layout.locate(page, entry)
}
