//! The format of map pages and block pointers.
//!
//! Invariant: the entries of a page that passed `verify_page` are inside the pool and no newer than the page. A walk over
//! checked pages terminates, because levels strictly decrease.

pub use rayos_base::disk::BLOCK_BYTES;

use core::ops::Range;
use rayos_base::crc32c::crc32c;
use rayos_base::disk::SECTOR_BYTES;

const HEADER_BYTES: usize = 64;
pub(crate) const ENTRIES: usize = (BLOCK_BYTES - HEADER_BYTES) / POINTER_BYTES;
/// Maximum height of a map tree. Four levels address 252^4 blocks, or 15 TiB.
pub(crate) const LEVELS_MAX: u8 = 4;
const MAGIC: u32 = u32::from_le_bytes(*b"RMAP");
pub const BLOCK_SECTORS: u64 = (BLOCK_BYTES / SECTOR_BYTES) as u64;
pub(crate) const POINTER_BYTES: usize = 16;

/// Position of a page in a volume's tree. Entries at level 0 point to data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PagePosition {
    pub level: u8,
    /// The first volume block that the page covers.
    pub first: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PageError {
    #[error("checksum mismatch")]
    Checksum,
    /// The checksum matches, but the header is not that of the expected page.
    #[error("not the expected map page")]
    HeaderMismatch,
    /// An entry points outside the pool, or is newer than the page.
    #[error("invalid entry {index}")]
    Entry { index: usize },
}

impl PagePosition {
    pub const fn root(levels: u8) -> Self {
        Self {
            level: levels.saturating_sub(1),
            first: 0,
        }
    }

    /// Returns the number of volume blocks that one entry covers.
    pub(crate) const fn span(&self) -> u64 {
        (ENTRIES as u64).pow(self.level as u32)
    }

    /// Returns the volume blocks that the page covers.
    pub(crate) const fn blocks(&self) -> Range<u64> {
        self.first..self.first_of(ENTRIES)
    }

    /// Index of the entry for `block`, which this page must cover.
    pub(crate) const fn index_of(&self, block: u64) -> usize {
        (block.saturating_sub(self.first) / self.span()) as usize % ENTRIES
    }

    /// The first volume block covered by an entry.
    pub(crate) const fn first_of(&self, index: usize) -> u64 {
        self.first + index as u64 * self.span()
    }

    /// The position of the page that an entry points to. This page must be above level 0.
    pub(crate) const fn child(&self, index: usize) -> Self {
        Self {
            level: self.level.saturating_sub(1),
            first: self.first_of(index),
        }
    }
}

/// Tree height for a volume of `blocks` blocks; `None` if it is too large.
pub(crate) fn levels_for(blocks: u64) -> Option<u8> {
    (1..=LEVELS_MAX).find(|levels| blocks <= (ENTRIES as u64).pow(u32::from(*levels)))
}

/// Verifies that `bytes` is the page that `pointer` refers to.
pub fn verify_page(
    bytes: &[u8],
    position: PagePosition,
    pointer: &BlockPointer,
    pool_blocks: u32,
) -> Result<(), PageError> {
    if bytes.len() != BLOCK_BYTES || crc32c(bytes) != pointer.crc {
        return Err(PageError::Checksum);
    }
    if bytes[..HEADER_BYTES] != header(position, pointer.birth) {
        return Err(PageError::HeaderMismatch);
    }
    let is_wrong = |index: &usize| {
        let entry = entry(bytes, *index);
        let is_inside = entry.block < pool_blocks && entry.birth <= pointer.birth;
        !is_inside || (entry.is_none() && entry != BlockPointer::NONE)
    };
    match (0..ENTRIES).find(is_wrong) {
        Some(index) => Err(PageError::Entry { index }),
        None => Ok(()),
    }
}

/// Initialises an empty page.
pub(crate) fn init(bytes: &mut [u8], position: PagePosition, birth: u64) {
    bytes.fill(0);
    set_header(bytes, position, birth);
}

pub fn set_header(bytes: &mut [u8], position: PagePosition, birth: u64) {
    bytes[..HEADER_BYTES].copy_from_slice(&header(position, birth));
}

fn header(position: PagePosition, birth: u64) -> [u8; HEADER_BYTES] {
    let mut header = [0; HEADER_BYTES];
    header[..4].copy_from_slice(&MAGIC.to_le_bytes());
    header[4] = position.level;
    header[8..16].copy_from_slice(&birth.to_le_bytes());
    header[16..24].copy_from_slice(&position.first.to_le_bytes());
    header
}

pub(crate) fn entry(bytes: &[u8], index: usize) -> BlockPointer {
    let (entries, _) = bytes[HEADER_BYTES..].as_chunks::<POINTER_BYTES>();
    entries
        .get(index)
        .map_or(BlockPointer::NONE, BlockPointer::parse)
}

pub(crate) fn set_entry(bytes: &mut [u8], index: usize, pointer: &BlockPointer) {
    let (entries, _) = bytes[HEADER_BYTES..].as_chunks_mut::<POINTER_BYTES>();
    if let Some(entry) = entries.get_mut(index) {
        *entry = pointer.emit();
    }
}

pub fn is_empty(bytes: &[u8]) -> bool {
    (0..ENTRIES).all(|index| entry(bytes, index).is_none())
}

/// An entry of a map page, or the root of a tree.
///
/// The checksum is stored in the pointer, not in the block. This also detects lost and misdirected writes, which leave
/// a block that is self-consistent but wrong.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct BlockPointer {
    pub block: u32,
    /// CRC-32C of the block.
    pub crc: u32,
    /// The generation of the transaction that wrote the block.
    pub birth: u64,
}

impl BlockPointer {
    /// The null pointer. It marks an unmapped range, which reads as zeroes. It can use block 0 because that block holds
    /// the pool's header and never data.
    pub(crate) const NONE: Self = Self {
        block: 0,
        crc: 0,
        birth: 0,
    };

    pub(crate) const fn is_none(&self) -> bool {
        self.block == 0
    }

    pub fn parse(bytes: &[u8; POINTER_BYTES]) -> Self {
        let [a, b, c, d, e, f, g, h, birth @ ..] = *bytes;
        Self {
            block: u32::from_le_bytes([a, b, c, d]),
            crc: u32::from_le_bytes([e, f, g, h]),
            birth: u64::from_le_bytes(birth),
        }
    }

    pub fn emit(&self) -> [u8; POINTER_BYTES] {
        let mut bytes = [0; POINTER_BYTES];
        bytes[..4].copy_from_slice(&self.block.to_le_bytes());
        bytes[4..8].copy_from_slice(&self.crc.to_le_bytes());
        bytes[8..].copy_from_slice(&self.birth.to_le_bytes());
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::vec;

    const POSITION: PagePosition = PagePosition {
        level: 1,
        first: 63_504,
    };

    fn page(entry: BlockPointer) -> (vec::Vec<u8>, BlockPointer) {
        let mut bytes = vec![0xa5; BLOCK_BYTES];
        init(&mut bytes, POSITION, 9);
        set_entry(&mut bytes, 251, &entry);
        let pointer = BlockPointer {
            block: 7,
            crc: crc32c(&bytes),
            birth: 9,
        };
        (bytes, pointer)
    }

    fn to(block: u32, birth: u64) -> BlockPointer {
        BlockPointer {
            block,
            crc: 1,
            birth,
        }
    }

    #[test]
    fn a_page_is_valid_only_for_its_position_and_generation() {
        let (mut bytes, pointer) = page(to(99, 9));
        assert_eq!(verify_page(&bytes, POSITION, &pointer, 100), Ok(()));
        assert_eq!(
            (entry(&bytes, 251), entry(&bytes, 250)),
            (to(99, 9), BlockPointer::NONE)
        );
        let other = PagePosition {
            level: 0,
            ..POSITION
        };
        assert_eq!(
            verify_page(&bytes, other, &pointer, 100),
            Err(PageError::HeaderMismatch)
        );
        let older = BlockPointer {
            birth: 8,
            ..pointer
        };
        assert_eq!(
            verify_page(&bytes, POSITION, &older, 100),
            Err(PageError::HeaderMismatch)
        );
        bytes[4000] ^= 1;
        assert_eq!(
            verify_page(&bytes, POSITION, &pointer, 100),
            Err(PageError::Checksum)
        );
    }

    #[test]
    fn an_entry_outside_the_pool_or_newer_than_its_page_is_rejected() {
        for bad in [to(100, 9), to(5, 10), to(0, 3)] {
            let (bytes, pointer) = page(bad);
            let index = 251;
            assert_eq!(
                verify_page(&bytes, POSITION, &pointer, 100),
                Err(PageError::Entry { index })
            );
        }
    }

    #[test]
    fn every_block_of_a_volume_has_its_entry() {
        assert_eq!(levels_for(1), Some(1));
        assert_eq!((levels_for(252), levels_for(253)), (Some(1), Some(2)));
        assert_eq!(levels_for(u64::MAX), None);
        let root = PagePosition::root(3);
        for block in [0, 251, 252, 63_503, 63_504, 16_003_007] {
            let mut position = root;
            while position.level > 0 {
                position = position.child(position.index_of(block));
            }
            assert_eq!(position.first_of(position.index_of(block)), block);
        }
    }

    #[test]
    fn a_pointer_round_trips() {
        let pointer = BlockPointer {
            block: 0x0102_0304,
            crc: 0xdead_beef,
            birth: 0x1122_3344_5566_7788,
        };
        let bytes = pointer.emit();
        assert_eq!(bytes[..5], [4, 3, 2, 1, 0xef]);
        assert_eq!(BlockPointer::parse(&bytes), pointer);
        assert!(BlockPointer::parse(&[0; POINTER_BYTES]).is_none());
    }
}
