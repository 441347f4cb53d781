//! Reads a volume from a backup: all of it, or blocks at random.

use crate::index::{
    BLOCK_BYTES, CHUNK_BLOCKS, Fragment, PAGE_BLOCKS, PageEntry, SectionReader, TABLE_PAGES,
    TableEntry, TableReader, check_fragment, read_page, run_of, runs,
};
use crate::keys::BlobId;
use crate::pack::{BlobReader, ReadResult};
use crate::{Repository, Section};
use alloc::collections::VecDeque;
use alloc::rc::Rc;
use alloc::{vec, vec::Vec};
use core::ops::Range;

const CACHED_TABLES: usize = 8;
const CACHED_PAGES: usize = 16;

/// Up to 64 consecutive blocks.
pub struct Extent {
    pub blocks: Range<u64>,
    pub data: Vec<u8>,
    /// A reader that starts at this position returns this extent, all later ones, and few of the earlier ones.
    pub position: u64,
}

/// Reads all blocks of a volume that are not zeros, in the order that takes the fewest requests.
///
/// The caller must check that the blocks lie within the volume.
pub struct ExtentReader {
    fragments: SectionReader,
    extents: VecDeque<Extent>,
}

impl ExtentReader {
    /// `position` is 0, or that of an extent.
    pub fn new(repository: &Repository, section: &Section, position: u64) -> Self {
        Self {
            fragments: SectionReader::new(repository, section, position),
            extents: VecDeque::new(),
        }
    }

    pub async fn next(&mut self) -> ReadResult<Option<Extent>> {
        while self.extents.is_empty() {
            let Some((placed, data)) = self.fragments.next().await? else {
                return Ok(None);
            };
            let first = placed.first_block();
            let fragment = placed.fragment;
            for run in runs(fragment.live()) {
                self.extents.push_back(Extent {
                    blocks: first + run.start..first + run.end,
                    data: run_of(&data, fragment.stored(), run).into(),
                    position: placed.position,
                });
            }
        }
        Ok(self.extents.pop_front())
    }
}

/// Keeps the values that were used last.
struct Cache<K, V> {
    entries: VecDeque<(K, Rc<V>)>,
    capacity: usize,
}

impl<K: PartialEq, V> Cache<K, V> {
    const fn new(capacity: usize) -> Self {
        Self {
            entries: VecDeque::new(),
            capacity,
        }
    }

    fn get(&mut self, key: &K) -> Option<Rc<V>> {
        let index = self.entries.iter().position(|it| it.0 == *key)?;
        let (key, value) = self.entries.remove(index)?;
        self.entries.push_back((key, value.clone()));
        Some(value)
    }

    fn insert(&mut self, key: K, value: V) -> Rc<V> {
        if self.entries.len() >= self.capacity {
            self.entries.pop_front();
        }
        let value = Rc::new(value);
        self.entries.push_back((key, value.clone()));
        value
    }
}

/// Reads any blocks of a volume, and downloads only their chunks. A large read has several requests in flight.
pub struct VolumeImage {
    repository: Repository,
    entries: Vec<TableEntry>,
    tables: Cache<u64, Vec<PageEntry>>,
    pages: Cache<u64, Vec<Fragment>>,
    blobs: Cache<BlobId, Vec<u8>>,
}

impl VolumeImage {
    pub fn new(repository: &Repository, section: &Section) -> Self {
        Self {
            repository: repository.clone(),
            entries: section.tables.clone(),
            tables: Cache::new(CACHED_TABLES),
            pages: Cache::new(CACHED_PAGES),
            blobs: Cache::new(4 * repository.limits().transfers),
        }
    }

    /// The caller bounds the number of blocks. Those that the backup does not have are zeros.
    pub async fn read(&mut self, blocks: Range<u64>) -> ReadResult<Vec<u8>> {
        let mut data = vec![0; blocks.end.saturating_sub(blocks.start) as usize * BLOCK_BYTES];
        let mut copy = |chunk_start: u64, fragment: &Fragment, blob: &[u8]| {
            check_fragment(fragment, blob)?;
            for run in runs(fragment.live()) {
                let start = blocks.start.max(chunk_start + run.start);
                let end = blocks.end.min(chunk_start + run.end);
                if start < end {
                    let part = start - chunk_start..end - chunk_start;
                    let part = run_of(blob, fragment.stored(), part);
                    let offset = (start - blocks.start) as usize * BLOCK_BYTES;
                    data[offset..][..part.len()].copy_from_slice(part);
                }
            }
            ReadResult::Ok(())
        };

        let mut missing = Vec::new();
        for page in blocks.start / PAGE_BLOCKS..blocks.end.div_ceil(PAGE_BLOCKS) {
            for fragment in self.page(page).await?.iter() {
                let start = page * PAGE_BLOCKS + u64::from(fragment.chunk) * CHUNK_BLOCKS;
                if start >= blocks.end || start + CHUNK_BLOCKS <= blocks.start {
                    continue;
                }
                match self.blobs.get(&fragment.blob.id) {
                    Some(blob) => copy(start, fragment, &blob)?,
                    None => missing.push((start, *fragment)),
                }
            }
        }

        let blobs = missing.iter().map(|(_, fragment)| fragment.blob).collect();
        let mut reader = BlobReader::new(&self.repository, blobs);
        for (start, fragment) in missing {
            let blob = self.blobs.insert(fragment.blob.id, reader.next().await?);
            copy(start, &fragment, &blob)?;
        }
        Ok(data)
    }

    async fn page(&mut self, number: u64) -> ReadResult<Rc<Vec<Fragment>>> {
        if let Some(fragments) = self.pages.get(&number) {
            return Ok(fragments);
        }
        let table = self.table(number / TABLE_PAGES).await?;
        let Some(entry) = table.iter().find(|it| it.number == number) else {
            return Ok(Rc::default());
        };
        let mut blobs = BlobReader::new(&self.repository, [entry.blob].into());
        let fragments = read_page(&mut blobs, entry).await?;
        Ok(self.pages.insert(number, fragments))
    }

    async fn table(&mut self, number: u64) -> ReadResult<Rc<Vec<PageEntry>>> {
        if let Some(pages) = self.tables.get(&number) {
            return Ok(pages);
        }
        let Some(&entry) = self.entries.iter().find(|it| it.number == number) else {
            return Ok(Rc::default());
        };
        let pages = TableReader::new(&self.repository, &[entry]).next().await?;
        Ok(self.tables.insert(number, pages.unwrap_or_default()))
    }
}
