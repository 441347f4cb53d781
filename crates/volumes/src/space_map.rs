//! The format of the space map, which has the reference count of every block.
//!
//! The space map is a tree of fixed shape. A leaf holds 2,048 counts of 16 bits, and an index page describes 512 pages
//! of the level below. Every page has two slots in a contiguous area of the pool. A transaction writes the slot that
//! the last one did not, so the durable version is never overwritten. A page that covers no used block is not stored,
//! so the area needs no initialisation.

use crate::page::{BLOCK_BYTES, BlockPointer, ENTRIES, LEVELS_MAX, POINTER_BYTES, PagePosition};
use crate::walk::PageCursor;
use alloc::vec::Vec;
use core::ops::Range;
use rayos_base::codec::WireReader;
use rayos_base::crc32c::crc32c;

pub(crate) const LEAF_BLOCKS: u32 = BLOCK_BYTES as u32 / 2;
const ENTRY_BYTES: usize = 8;
const FAN_OUT: u32 = (BLOCK_BYTES / ENTRY_BYTES) as u32;
/// Eight entries of the root cover 2^32 blocks. The rest of the root holds a [`SpaceState`].
const ROOT_ENTRIES_BYTES: usize = 8 * ENTRY_BYTES;
const SLOT_BIT: u32 = 31;
const STATE_BYTES: usize = 14;
const DROPPED_BYTES: usize = POINTER_BYTES + 6;
/// The number of dropped trees that fit into the root.
pub(crate) const DROPPED_STORED_MAX: usize =
    (BLOCK_BYTES - ROOT_ENTRIES_BYTES - STATE_BYTES) / DROPPED_BYTES;

/// Identifies a page of the space map. Leaves are at level 0, so children sort before their parents.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct SpacePage {
    pub level: u8,
    index: u32,
}

impl SpacePage {
    pub(crate) const ROOT: Self = Self { level: 3, index: 0 };

    /// The number of blocks that a page at `level` covers.
    const fn span(level: u8) -> u64 {
        LEAF_BLOCKS as u64 * (FAN_OUT as u64).pow(level as u32)
    }

    pub(crate) const fn covering(level: u8, block: u32) -> Self {
        let index = (block as u64 / Self::span(level)) as u32;
        Self { level, index }
    }

    pub(crate) const fn parent(self) -> Self {
        Self {
            level: self.level + 1,
            index: self.index / FAN_OUT,
        }
    }

    /// Reads this page's entry from its parent.
    pub(crate) fn entry_in(self, parent: &[u8]) -> SpaceEntry {
        SpaceEntry::parse(parent.as_chunks().0[(self.index % FAN_OUT) as usize])
    }

    pub(crate) fn set_entry_in(self, parent: &mut [u8], entry: SpaceEntry) {
        parent.as_chunks_mut().0[(self.index % FAN_OUT) as usize] = entry.emit();
    }

    /// The number of used blocks that the page covers, given its contents.
    pub(crate) fn used(self, bytes: &[u8]) -> u32 {
        let entries = match self {
            Self { level: 0, .. } => return leaf_counts(bytes).filter(|it| *it > 0).count() as u32,
            Self::ROOT => &bytes[..ROOT_ENTRIES_BYTES],
            _ => bytes,
        };
        let entries = entries.as_chunks().0.iter();
        entries.fold(0, |sum, it| sum.saturating_add(SpaceEntry::parse(*it).used))
    }
}

pub(crate) fn leaf_counts(leaf: &[u8]) -> impl Iterator<Item = u16> {
    leaf.as_chunks().0.iter().map(|it| u16::from_le_bytes(*it))
}

pub(crate) fn count_in(leaf: &[u8], block: u32) -> u16 {
    u16::from_le_bytes(leaf.as_chunks().0[(block % LEAF_BLOCKS) as usize])
}

pub(crate) fn set_count_in(leaf: &mut [u8], block: u32, count: u16) {
    leaf.as_chunks_mut().0[(block % LEAF_BLOCKS) as usize] = count.to_le_bytes();
}

/// Describes the current version of a page. The entry of the root is in the journal.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SpaceEntry {
    pub crc: u32,
    /// The number of used blocks that the page covers. If it is 0, the page is all zeroes and is not stored. For the
    /// root, it is 1 unless the space map has to be rebuilt.
    pub used: u32,
    pub is_in_second_slot: bool,
}

impl SpaceEntry {
    pub(crate) fn parse([a, b, c, d, rest @ ..]: [u8; ENTRY_BYTES]) -> Self {
        let rest = u32::from_le_bytes(rest);
        Self {
            crc: u32::from_le_bytes([a, b, c, d]),
            used: rest & !(1 << SLOT_BIT),
            is_in_second_slot: rest >> SLOT_BIT != 0,
        }
    }

    pub(crate) fn emit(self) -> [u8; ENTRY_BYTES] {
        let rest = self.used & !(1 << SLOT_BIT) | u32::from(self.is_in_second_slot) << SLOT_BIT;
        (u64::from(rest) << 32 | u64::from(self.crc)).to_le_bytes()
    }

    /// The entry for the next version of `page`, which has these contents.
    pub(crate) fn next(self, page: SpacePage, bytes: &[u8]) -> Self {
        Self {
            crc: crc32c(bytes),
            used: match page {
                SpacePage::ROOT => 1,
                _ => page.used(bytes),
            },
            is_in_second_slot: !self.is_in_second_slot,
        }
    }
}

/// The size of a pool and the location of its space map.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct SpaceLayout {
    pub blocks: u32,
    /// The first block of the area.
    pub area: u32,
}

impl SpaceLayout {
    /// The number of slots for the pages from `level` up to the root.
    fn slots_from(self, level: u8) -> u32 {
        let pages = |level| u64::from(self.blocks).div_ceil(SpacePage::span(level)) as u32;
        (level..=SpacePage::ROOT.level).map(pages).sum::<u32>() * 2
    }

    /// The number of blocks that the area needs.
    pub(crate) fn area_blocks(self) -> u32 {
        self.slots_from(0)
    }

    /// The blocks of the area. They have no reference counts, and are never allocated.
    pub(crate) fn area_range(self) -> Range<u32> {
        self.area..self.area.saturating_add(self.area_blocks())
    }

    /// Whether the area is between the header and the end of the pool.
    pub(crate) fn is_valid(self) -> bool {
        let last = self.blocks.saturating_sub(self.area_blocks());
        (1..=last).contains(&self.area)
    }

    /// The block that holds the version of `page` that `entry` describes.
    pub(crate) fn locate(self, page: SpacePage, entry: SpaceEntry) -> u32 {
        let slot = 2 * page.index + u32::from(entry.is_in_second_slot);
        self.area + self.slots_from(page.level + 1) + slot
    }

    /// The blocks of the pool that `page` covers.
    pub(crate) fn range_of(self, page: SpacePage) -> Range<u32> {
        let at = |index: u64| (index * SpacePage::span(page.level)).min(self.blocks.into()) as u32;
        at(page.index.into())..at(u64::from(page.index) + 1)
    }

    /// The number of blocks below `page` that are outside the area.
    pub(crate) fn capacity_of(self, page: SpacePage) -> u32 {
        let range = self.range_of(page);
        let area = self.area_range();
        (range.len() - (range.start.max(area.start)..range.end.min(area.end)).len()) as u32
    }

    /// The layout for a larger pool, if its area fits behind this pool. There, writing it destroys nothing.
    pub(crate) fn grown_to(self, blocks: u32) -> Option<Self> {
        let area = self.blocks;
        Some(Self { blocks, area }).filter(|grown| grown.is_valid())
    }
}

/// What the root stores besides its entries.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SpaceState {
    /// Where the search for free blocks continues.
    pub(crate) cursor: u32,
    /// The number of used blocks that are pages of block maps.
    pub(crate) map_pages: u64,
    /// The references that no volume or snapshot holds, in the order in which to drop them.
    pub(crate) dropped: Vec<PageCursor>,
}

impl SpaceState {
    /// Parses the root of the space map of a pool with `pool_blocks` blocks.
    pub fn parse(root: &[u8], pool_blocks: u32) -> Option<Self> {
        let mut reader = WireReader::over(root.get(ROOT_ENTRIES_BYTES..BLOCK_BYTES)?);
        let cursor = reader.u32().ok()?;
        let map_pages = reader.u64().ok()?;
        let count = reader.u16().ok()?;
        let read_tree = |_| {
            let pointer = BlockPointer::parse(&reader.array().ok()?);
            let first = reader.u32().ok()?.into();
            let level = reader.u8().ok()?;
            let next = usize::from(reader.u8().ok()?);
            let is_inside = (1..pool_blocks).contains(&pointer.block);
            (is_inside && level < LEVELS_MAX && next <= ENTRIES).then_some(PageCursor {
                pointer,
                position: PagePosition { level, first },
                next,
            })
        };
        Some(Self {
            cursor,
            map_pages,
            dropped: (0..count).map(read_tree).collect::<Option<_>>()?,
        })
    }

    pub(crate) fn emit(&self, root: &mut [u8]) {
        let (state, trees) = root[ROOT_ENTRIES_BYTES..].split_at_mut(STATE_BYTES);
        state[..4].copy_from_slice(&self.cursor.to_le_bytes());
        state[4..12].copy_from_slice(&self.map_pages.to_le_bytes());
        state[12..].copy_from_slice(&(self.dropped.len() as u16).to_le_bytes());
        let (slots, _) = trees.as_chunks_mut::<DROPPED_BYTES>();
        for (bytes, tree) in slots.iter_mut().zip(&self.dropped) {
            let (pointer, rest) = bytes.split_at_mut(POINTER_BYTES);
            pointer.copy_from_slice(&tree.pointer.emit());
            // The largest volume has fewer than 2^32 blocks.
            rest[..4].copy_from_slice(&(tree.position.first as u32).to_le_bytes());
            rest[4..].copy_from_slice(&[tree.position.level, tree.next as u8]);
        }
    }
}
