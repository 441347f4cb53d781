//! Writes and reads the archive of one backup.
//!
//! A chunk consists of whole frames: a 32-bit header (twice the length, plus one for data), then an entry in `postcard`
//! or data. Adjacent data shares a frame, so chunks do not depend on how the caller divides its writes.

use crate::manifest::{ChunkId, Manifest, Section, SectionKind};
use crate::repository::{CHUNK_IDS_MAX, chunk_name};
use crate::{Backend, Repository, Result};
use alloc::collections::{BTreeSet, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;
use core::mem::take;
use core::ops::Range;
use rayos_base::digest::Digest;
use rayos_config::ResourceKey;
use serde::{Deserialize, Serialize};

/// Chunks have one to four times this size, and twice on average. Each costs a request or a file.
const CHUNK_BYTES_MIN: usize = if cfg!(test) { 1024 } else { 128 * 1024 };
const CHUNK_BYTES_MAX: usize = 4 * CHUNK_BYTES_MIN;
/// The IDs in an index chunk.
const INDEX_IDS: usize = CHUNK_IDS_MAX / 2;
pub(crate) const HEADER_BYTES: usize = size_of::<u32>();
const BLOCK_BYTES: usize = rayos_objects::chunk::BLOCK_BYTES;
/// The most that one request to a volume can transfer.
pub(crate) const EXTENT_BLOCKS: usize = 32;

/// Says what the data that follows it is. Backups store the index of the variant, so add new ones at the end.
#[derive(PartialEq, Debug, Serialize, Deserialize)]
pub enum ArchiveEntry {
    Resource(ResourceKey, String),
    /// The clients' keys, in the format of a snapshot.
    Store,
    Program(Digest),
    Directory(String),
    File(String),
    /// A volume's data from this block on.
    Extent(u64),
    /// Blocks of a volume that were discarded.
    Hole(Range<u64>),
    Bucket {
        name: String,
        created_secs: u64,
    },
    /// Less than `bytes` follow if the object was deleted or replaced while it was read.
    Object {
        path: String,
        bytes: u64,
        etag: String,
        modified_secs: u64,
        headers: String,
    },
}

pub struct BlockChange {
    pub blocks: Range<u64>,
    /// `None` for a discard.
    pub data: Option<Vec<u8>>,
}

impl ArchiveEntry {
    /// The name under which the entry is counted for the user.
    pub const fn label(&self) -> Option<&'static str> {
        Some(match self {
            Self::Resource(..) => "resource",
            Self::Store => "store",
            Self::Program(_) => "image",
            Self::File(_) => "container file",
            Self::Bucket { .. } => "bucket",
            Self::Object { .. } => "object",
            Self::Directory(_) | Self::Extent(_) | Self::Hole(_) => return None,
        })
    }
}

pub struct ArchiveWriter<'a, B> {
    pub(crate) repository: &'a mut Repository<B>,
    pub manifest: Manifest,
    /// The lowest IDs that the repository had at the start.
    stored: BTreeSet<ChunkId>,
    /// The size and the complete index chunks of the current section.
    section_bytes: u64,
    pages: Vec<ChunkId>,
    /// Set if the section continues that of an earlier backup.
    initial_bytes: Option<u64>,
    index: Vec<ChunkId>,
    chunk: Vec<u8>,
    /// The offset of the chunk's last frame, if that holds data.
    data_frame: Option<usize>,
    /// The block that continues the current extent.
    next_block: Option<u64>,
    /// The table of the Gear hash (FastCDC, 3.2). It is secret, so the sizes of chunks do not identify known data.
    gear: Vec<u64>,
    hash: u64,
}

impl<'a, B: Backend> ArchiveWriter<'a, B> {
    /// Starts a backup in a locked repository.
    pub async fn new(repository: &'a mut Repository<B>, node: u8) -> Result<Self> {
        let key = repository.key;
        let unix_secs = repository.backend.unix_secs();
        let gear = move || Vec::from_iter((0..=255).map(|it| key.hash("gear", &[it]) as u64));
        Ok(Self {
            manifest: Manifest {
                node,
                unix_secs,
                ..Manifest::default()
            },
            stored: repository.chunks(0, CHUNK_IDS_MAX).await?,
            gear: repository.backend.compute(gear).await?,
            repository,
            section_bytes: 0,
            pages: Vec::new(),
            initial_bytes: None,
            index: Vec::new(),
            chunk: Vec::new(),
            data_frame: None,
            next_block: None,
            hash: 0,
        })
    }

    /// Begins a section with the contents of one that the repository has.
    pub(crate) async fn resume_section(&mut self, section: &Section) -> Result {
        self.section_bytes = section.bytes;
        self.initial_bytes = Some(section.initial_bytes);
        self.pages.clone_from(&section.pages);
        if let Some(last) = self.pages.pop() {
            self.index = self.repository.read_value(&chunk_name(last)).await?;
        }
        Ok(())
    }

    /// Makes a section of all that was added since the last one.
    pub async fn end_section(&mut self, kind: SectionKind) -> Result {
        self.end_chunk().await?;
        if !self.index.is_empty() {
            self.end_index().await?;
        }
        self.manifest.push(Section {
            kind,
            bytes: self.section_bytes,
            initial_bytes: self.initial_bytes.unwrap_or(self.section_bytes),
            pages: take(&mut self.pages),
        });
        self.reset_section();
        Ok(())
    }

    /// Forgets all that was added since the last section.
    pub(crate) fn reset_section(&mut self) {
        self.section_bytes = 0;
        self.pages.clear();
        self.initial_bytes = None;
        self.index.clear();
        self.chunk.clear();
        self.data_frame = None;
        self.next_block = None;
        self.hash = 0;
    }

    pub async fn add(&mut self, entry: ArchiveEntry) -> Result {
        self.manifest.count(entry.label());
        let bytes = postcard::to_allocvec(&entry)?;
        if self.find_boundary(&bytes).is_some() {
            self.end_chunk().await?;
        }
        self.chunk.extend(entry_header(bytes.len()));
        self.chunk.extend(bytes);
        self.data_frame = None;
        self.next_block = None;
        Ok(())
    }

    /// Appends data to the last entry.
    pub async fn write(&mut self, mut data: &[u8]) -> Result {
        while !data.is_empty() {
            let start = *self.data_frame.get_or_insert_with(|| {
                self.chunk.extend([0; HEADER_BYTES]);
                self.chunk.len() - HEADER_BYTES
            });
            let boundary = self.find_boundary(data);
            let (head, rest) = data.split_at(boundary.unwrap_or(data.len()));
            self.chunk.extend_from_slice(head);
            let (header, body) = self.chunk[start..].split_at_mut(HEADER_BYTES);
            header.copy_from_slice(&data_header(body.len()));
            if boundary.is_some() {
                self.end_chunk().await?;
            }
            data = rest;
        }
        Ok(())
    }

    /// Appends blocks of a volume. Those that hold only zeros are skipped, unless they may replace earlier data.
    pub(crate) async fn write_blocks(&mut self, first: u64, data: &[u8]) -> Result {
        let is_resumed = self.initial_bytes.is_some();
        let blocks = (first..).zip(data.chunks(BLOCK_BYTES));
        for (block, data) in blocks.filter(|it| is_resumed || it.1 != [0; BLOCK_BYTES]) {
            if self.next_block != Some(block) {
                self.add(ArchiveEntry::Extent(block)).await?;
            }
            self.write(data).await?;
            self.next_block = Some(block + 1);
        }
        self.repository.refresh_lock().await
    }

    /// Returns after how many of these bytes the chunk ends.
    fn find_boundary(&mut self, bytes: &[u8]) -> Option<usize> {
        let skipped = CHUNK_BYTES_MIN.saturating_sub(self.chunk.len());
        (skipped + 1..=bytes.len()).find(|count| {
            self.hash = (self.hash << 1).wrapping_add(self.gear[usize::from(bytes[count - 1])]);
            self.hash < u64::MAX / CHUNK_BYTES_MIN as u64
                || self.chunk.len() + count >= CHUNK_BYTES_MAX
        })
    }

    pub(crate) async fn end_chunk(&mut self) -> Result {
        let chunk = take(&mut self.chunk);
        self.data_frame = None;
        self.hash = 0;
        if chunk.is_empty() {
            return Ok(());
        }
        let bytes = chunk.len();
        let id = self.store(chunk).await?;
        self.append_chunk(id, bytes).await
    }

    /// Appends a stored chunk to the section. The previous one must have ended.
    pub(crate) async fn append_chunk(&mut self, id: ChunkId, bytes: usize) -> Result {
        if self.index.len() >= INDEX_IDS {
            self.end_index().await?;
        }
        self.section_bytes = self.section_bytes.saturating_add(bytes as u64);
        self.index.push(id);
        Ok(())
    }

    async fn end_index(&mut self) -> Result {
        let page = postcard::to_allocvec(&take(&mut self.index))?;
        let id = self.store(page).await?;
        self.pages.push(id);
        Ok(())
    }

    async fn store(&mut self, chunk: Vec<u8>) -> Result<ChunkId> {
        let key = self.repository.key;
        let hash = move || (key.hash("chunk", &chunk), chunk);
        let (id, chunk) = self.repository.backend.compute(hash).await?;
        if !self.is_stored(id).await? {
            self.manifest.added_bytes += self.repository.write_chunk(id, chunk).await?;
        }
        Ok(id)
    }

    pub(crate) async fn is_stored(&mut self, id: ChunkId) -> Result<bool> {
        self.repository.refresh_lock().await?;
        self.repository.check_usable(id)?;
        let is_unlisted = self.stored.len() >= CHUNK_IDS_MAX && self.stored.last() < Some(&id);
        // A chunk of changes is almost always new, so asking for it would waste a request.
        if is_unlisted && self.initial_bytes.is_none() {
            return Ok(self.repository.chunks(id - 1, 1).await?.contains(&id));
        }
        Ok(self.stored.contains(&id))
    }

    /// Completes the backup, and returns its number.
    pub async fn finish(self) -> Result<(u64, Manifest)> {
        Ok((self.repository.commit(&self.manifest).await?, self.manifest))
    }
}

pub(crate) const fn entry_header(bytes: usize) -> [u8; HEADER_BYTES] {
    (2 * bytes as u32).to_le_bytes()
}

pub(crate) const fn data_header(bytes: usize) -> [u8; HEADER_BYTES] {
    (2 * bytes as u32 + 1).to_le_bytes()
}

/// Parses the first frame. Returns its entry, unless it holds data, and the length of its body.
pub fn parse_frame(bytes: &[u8]) -> Option<(Option<ArchiveEntry>, usize)> {
    let (header, rest) = bytes.split_first_chunk()?;
    let header = u32::from_le_bytes(*header) as usize;
    let body = rest.get(..header / 2)?;
    let entry = header.is_multiple_of(2).then(|| postcard::from_bytes(body));
    Some((entry.transpose().ok()?, body.len()))
}

pub struct ArchiveReader<'a, B> {
    repository: &'a mut Repository<B>,
    pages: VecDeque<ChunkId>,
    index: VecDeque<ChunkId>,
    chunk: Vec<u8>,
    offset: usize,
    /// The bytes at `offset` that are left of a data frame.
    data_bytes: usize,
    /// An entry that has been parsed but not returned.
    entry: Option<ArchiveEntry>,
    next_block: u64,
}

impl<'a, B: Backend> ArchiveReader<'a, B> {
    pub fn new(repository: &'a mut Repository<B>, section: &Section) -> Self {
        Self {
            repository,
            pages: section.pages.clone().into(),
            index: VecDeque::new(),
            chunk: Vec::new(),
            offset: 0,
            data_bytes: 0,
            entry: None,
            next_block: 0,
        }
    }

    /// Advances to data, an entry or the end. Returns whether it is data.
    async fn has_data(&mut self) -> Result<bool> {
        while self.entry.is_none() && self.data_bytes == 0 {
            if self.offset < self.chunk.len() {
                let frame = parse_frame(&self.chunk[self.offset..]);
                let (entry, length) = frame.ok_or("the backup needs a newer version of RayOS")?;
                self.data_bytes = if entry.is_some() { 0 } else { length };
                self.offset += HEADER_BYTES + length - self.data_bytes;
                self.entry = entry;
            } else if let Some(id) = self.index.pop_front() {
                self.chunk = self.repository.read(&chunk_name(id)).await?;
                self.offset = 0;
            } else if let Some(id) = self.pages.pop_front() {
                self.index = self.repository.read_value(&chunk_name(id)).await?;
            } else {
                break;
            }
        }
        Ok(self.data_bytes > 0)
    }

    /// Skips to the next entry.
    pub async fn next_entry(&mut self) -> Result<Option<ArchiveEntry>> {
        while self.has_data().await? {
            self.offset += take(&mut self.data_bytes);
        }
        Ok(self.entry.take())
    }

    /// Reads the current entry's data. It returns less than `bytes` only at the end.
    pub async fn read(&mut self, bytes: usize) -> Result<Vec<u8>> {
        let mut data = Vec::new();
        while data.len() < bytes && self.has_data().await? {
            let count = self.data_bytes.min(bytes - data.len());
            rayos_base::heap::TryGrow::try_grow(&mut data, count).or(Err("not enough memory"))?;
            data.extend_from_slice(&self.chunk[self.offset..][..count]);
            self.offset += count;
            self.data_bytes -= count;
        }
        Ok(data)
    }

    /// Reads the current volume's next blocks, and returns the number of the first.
    async fn read_blocks(&mut self) -> Result<Option<(u64, Vec<u8>)>> {
        if !self.has_data().await? {
            let Some(ArchiveEntry::Extent(block)) = self.entry else {
                return Ok(None);
            };
            self.entry = None;
            self.next_block = block;
        }
        let first = self.next_block;
        self.next_block = first.saturating_add(EXTENT_BLOCKS as u64);
        Ok(Some((first, self.read(EXTENT_BLOCKS * BLOCK_BYTES).await?)))
    }

    /// Reads the next record of a volume's log.
    pub async fn next_change(&mut self) -> Result<Option<BlockChange>> {
        if let Some((first, data)) = self.read_blocks().await? {
            if !data.len().is_multiple_of(BLOCK_BYTES) {
                return Err("the backup has an incomplete block".into());
            }
            let blocks = first..first.saturating_add((data.len() / BLOCK_BYTES) as u64);
            let data = Some(data);
            return Ok(Some(BlockChange { blocks, data }));
        }
        match self.next_entry().await? {
            Some(ArchiveEntry::Hole(blocks)) => Ok(Some(BlockChange { blocks, data: None })),
            Some(_) => Err("the backup has an entry in the wrong place".into()),
            None => Ok(None),
        }
    }

    /// Reads and authenticates the whole section.
    pub async fn verify(mut self) -> Result {
        while self.next_entry().await?.is_some() {}
        Ok(())
    }
}
