//! The index of a section: a tree of tables, pages and fragments.
//!
//! A volume is divided into *chunks* of 64 blocks. A *fragment* is a blob with some of the blocks of one chunk. A chunk
//! begins as one fragment, and a backup adds another for the blocks that have changed. A *page* lists the fragments of
//! 256 chunks (64 MiB), a *table* lists 64 pages (4 GiB), and the manifest lists the tables. So any block is three
//! requests away, and a change rewrites only its own page and table.
//!
//! A stream uses the same tree. Each of its chunks is one fragment.

use crate::pack::{Blob, BlobReader, PackId, PackSet, ReadError, ReadResult};
use crate::{Repository, Section};
use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;
use serde::{Deserialize, Serialize};

/// The tests have tiny blocks, so that they can count the requests for a terabyte.
pub(crate) const BLOCK_BYTES: usize = if cfg!(test) {
    2
} else {
    rayos_diststore::chunk::BLOCK_BYTES
};
pub(crate) const CHUNK_BLOCKS: u64 = BlockMask::BITS as u64;
pub(crate) const PAGE_CHUNKS: u64 = 1 << u8::BITS;
pub(crate) const TABLE_PAGES: u64 = 64;
pub(crate) const PAGE_BLOCKS: u64 = PAGE_CHUNKS * CHUNK_BLOCKS;
pub(crate) const TABLE_BLOCKS: u64 = TABLE_PAGES * PAGE_BLOCKS;
/// Bounds the requests for reading one chunk.
pub(crate) const CHUNK_FRAGMENTS_MAX: usize = 4;
const PAGE_FRAGMENTS_MAX: u64 = PAGE_CHUNKS * CHUNK_FRAGMENTS_MAX as u64;
/// The tables of the largest volume are far fewer. The limit keeps the numbers of blocks from overflowing.
const TABLES_MAX: u64 = 1 << 24;

/// One bit for each block of a chunk.
pub(crate) type BlockMask = u64;

/// The mask of these blocks of a chunk. The range must not be empty.
pub(crate) const fn mask_of(blocks: Range<u64>) -> BlockMask {
    BlockMask::MAX >> (CHUNK_BLOCKS - (blocks.end - blocks.start)) << blocks.start
}

/// The ranges of consecutive blocks in a mask.
pub(crate) fn runs(mut mask: BlockMask) -> impl Iterator<Item = Range<u64>> {
    core::iter::from_fn(move || {
        if mask == 0 {
            return None;
        }
        let start = u64::from(mask.trailing_zeros());
        let run = start..start + u64::from((mask >> start).trailing_ones());
        mask &= !mask_of(run.clone());
        Some(run)
    })
}

pub(crate) const fn mask_bytes(mask: BlockMask) -> usize {
    mask.count_ones() as usize * BLOCK_BYTES
}

/// Returns a run of blocks from `data`, which has the blocks of `mask` one after the other.
pub(crate) fn run_of(data: &[u8], mask: BlockMask, run: Range<u64>) -> &[u8] {
    let start = mask_bytes(mask & !(BlockMask::MAX << run.start));
    &data[start..][..mask_bytes(mask_of(run))]
}

/// Both masks are usually 0, which takes one byte.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) struct Fragment {
    /// The number of the chunk within its page.
    pub chunk: u8,
    /// The blocks that the blob does not have.
    pub absent: BlockMask,
    /// The blocks of the blob that have been overwritten or discarded since.
    pub stale: BlockMask,
    pub blob: Blob,
}

impl Fragment {
    pub(crate) const fn stored(&self) -> BlockMask {
        !self.absent
    }

    pub(crate) const fn live(&self) -> BlockMask {
        !self.absent & !self.stale
    }
}

/// How many bytes of a pack a page needs.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct PackUsage {
    pub pack: PackId,
    pub bytes: u32,
}

/// A table's entry for a page.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct PageEntry {
    pub number: u64,
    /// In a stream, the key of the page's first chunk.
    pub key: String,
    pub blob: Blob,
    /// The size of the user's data.
    pub data_bytes: u64,
    /// Includes the page's own blob.
    pub usage: Vec<PackUsage>,
}

impl PageEntry {
    pub(crate) fn new(number: u64, blob: Blob, fragments: &[Fragment], data_bytes: u64) -> Self {
        let mut bytes_by_pack = BTreeMap::from([(blob.pack, blob.bytes)]);
        for fragment in fragments {
            let live_count = u64::from(fragment.live().count_ones());
            let stored_count = u64::from(fragment.stored().count_ones().max(1));
            let live_bytes = u64::from(fragment.blob.bytes) * live_count / stored_count;
            let bytes = bytes_by_pack.entry(fragment.blob.pack).or_default();
            *bytes = bytes.saturating_add(live_bytes as u32);
        }

        let usage = bytes_by_pack.into_iter();
        Self {
            number,
            key: String::new(),
            blob,
            data_bytes,
            usage: Vec::from_iter(usage.map(|(pack, bytes)| PackUsage { pack, bytes })),
        }
    }

    pub(crate) fn uses_any(&self, packs: &PackSet) -> bool {
        self.usage.iter().any(|it| packs.contains(it.pack))
    }
}

/// A section's entry for a table.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct TableEntry {
    pub number: u64,
    pub blob: Blob,
    pub data_bytes: u64,
}

impl TableEntry {
    pub(crate) fn new(number: u64, blob: Blob, pages: &[PageEntry]) -> Self {
        let sizes = pages.iter().map(|it| it.data_bytes);
        Self {
            number,
            blob,
            data_bytes: sizes.fold(0, u64::saturating_add),
        }
    }

    /// Adds the packs that this table and its `pages` need.
    pub(crate) fn add_packs(&self, pages: &[PageEntry], packs: &mut PackSet) {
        packs.insert(self.blob.pack);
        for usage in pages.iter().flat_map(|it| &it.usage) {
            packs.insert(usage.pack);
        }
    }
}

/// Reads tables in order.
pub(crate) struct TableReader {
    pub remaining: VecDeque<TableEntry>,
    blobs: BlobReader,
}

impl TableReader {
    pub(crate) fn new(repository: &Repository, tables: &[TableEntry]) -> Self {
        Self {
            remaining: tables.iter().copied().collect(),
            blobs: BlobReader::new(repository, tables.iter().map(|it| it.blob).collect()),
        }
    }

    pub(crate) async fn next(&mut self) -> ReadResult<Option<Vec<PageEntry>>> {
        let Some(table) = self.remaining.pop_front() else {
            return Ok(None);
        };
        let pages: Vec<PageEntry> = self.blobs.next_value(&table.blob).await?;

        let is_valid = table.number < TABLES_MAX
            && pages
                .iter()
                .all(|it| it.number / TABLE_PAGES == table.number)
            && pages.is_sorted_by(|a, b| a.number < b.number);
        if !is_valid {
            return Err(ReadError::damaged(&table.blob));
        }
        Ok(Some(pages))
    }
}

/// Reads the page whose blob is the next of `blobs`.
pub(crate) async fn read_page(
    blobs: &mut BlobReader,
    page: &PageEntry,
) -> ReadResult<Vec<Fragment>> {
    let fragments: Vec<Fragment> = blobs.next_value(&page.blob).await?;
    let mut chunks = fragments.chunk_by(|a, b| a.chunk == b.chunk);
    let is_valid = fragments.is_sorted_by_key(|it| it.chunk)
        && chunks.all(|it| it.len() <= CHUNK_FRAGMENTS_MAX);
    if !is_valid {
        return Err(ReadError::damaged(&page.blob));
    }
    Ok(fragments)
}

/// A fragment of a section, and its place in the order of reading.
#[derive(Clone, Copy)]
pub(crate) struct PlacedFragment {
    pub fragment: Fragment,
    /// Grows with each fragment. A reader that starts there returns this fragment first.
    pub position: u64,
}

impl PlacedFragment {
    pub(crate) const fn first_block(&self) -> u64 {
        let page = self.position / PAGE_FRAGMENTS_MAX;
        page * PAGE_BLOCKS + self.fragment.chunk as u64 * CHUNK_BLOCKS
    }
}

/// Reads all data of a section. It reads ahead at each level of the index.
pub(crate) struct SectionReader {
    repository: Repository,
    is_volume: bool,
    start: u64,
    tables: TableReader,
    pages: VecDeque<PageEntry>,
    page_blobs: BlobReader,
    fragments: VecDeque<PlacedFragment>,
    data_blobs: BlobReader,
}

impl SectionReader {
    /// Leaves out the fragments before the position `start`.
    pub(crate) fn new(repository: &Repository, section: &Section, start: u64) -> Self {
        let first_table = start / PAGE_FRAGMENTS_MAX / TABLE_PAGES;
        let skipped = section.tables.partition_point(|it| it.number < first_table);
        Self {
            repository: repository.clone(),
            is_volume: section.kind.volume_name().is_some(),
            start,
            tables: TableReader::new(repository, &section.tables[skipped..]),
            pages: VecDeque::new(),
            page_blobs: BlobReader::new(repository, VecDeque::new()),
            fragments: VecDeque::new(),
            data_blobs: BlobReader::new(repository, VecDeque::new()),
        }
    }

    pub(crate) async fn next(&mut self) -> ReadResult<Option<(PlacedFragment, Vec<u8>)>> {
        while self.fragments.len() < PAGE_CHUNKS as usize && self.maybe_read_index().await? {}
        let Some(placed) = self.fragments.pop_front() else {
            return Ok(None);
        };
        let data = self.data_blobs.next().await?;

        let mut data_bytes = data.len();
        if self.is_volume {
            check_fragment(&placed.fragment, &data)?;
            data_bytes = mask_bytes(placed.fragment.live());
        }
        self.repository.backend.count_progress(data_bytes as u64);
        Ok(Some((placed, data)))
    }

    /// Reads the next page or table. Returns `false` at the end of the index.
    async fn maybe_read_index(&mut self) -> ReadResult<bool> {
        let Some(page) = self.pages.pop_front() else {
            let Some(mut pages) = self.tables.next().await? else {
                return Ok(false);
            };
            pages.retain(|it| it.number >= self.start / PAGE_FRAGMENTS_MAX);
            pages.iter().for_each(|it| self.page_blobs.push(it.blob));
            self.pages = pages.into();
            return Ok(true);
        };

        let mut fragments = read_page(&mut self.page_blobs, &page).await?;
        if self.is_volume {
            // The order of the packs takes the fewest requests, and a volume can be written in any order.
            fragments.sort_unstable_by_key(|it| (it.blob.pack, it.blob.offset));
        }
        for (position, fragment) in (page.number * PAGE_FRAGMENTS_MAX..).zip(fragments) {
            if position >= self.start {
                self.data_blobs.push(fragment.blob);
                self.fragments
                    .push_back(PlacedFragment { fragment, position });
            }
        }
        Ok(true)
    }
}

/// Checks that the blob of a volume's fragment has the blocks that the index says.
pub(crate) const fn check_fragment(fragment: &Fragment, data: &[u8]) -> ReadResult<()> {
    if data.len() != mask_bytes(fragment.stored()) {
        return Err(ReadError::damaged(&fragment.blob));
    }
    Ok(())
}
