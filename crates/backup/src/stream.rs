//! Writes and reads the sections that are not volumes.
//!
//! A stream consists of [`StreamEntry`]s, each followed by its data. It is cut into chunks at boundaries that depend on
//! the content, so unchanged data yields the chunks of the earlier backup again.
//!
//! A chunk consists of whole frames: a 32-bit header (twice the length, plus one for data), then an entry in `postcard`
//! or data. Adjacent data shares a frame, so chunks do not depend on how the caller divides its writes.
//!
//! A stream that can be large gives its chunks ascending *keys*. Then only the earlier pages around the current key have
//! to be in memory.

use crate::index::{
    Fragment, PAGE_CHUNKS, PageEntry, SectionReader, TABLE_PAGES, TableEntry, TableReader,
    read_page,
};
use crate::keys::BlobId;
use crate::manifest::PartialSection;
use crate::pack::{Blob, BlobReader, PackSet, ReadError, ReadResult};
use crate::writer::PackKind;
use crate::{BackupWriter, Repository, Result, Section, SectionKind};
use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;
use core::mem::take;
use rayos_base::digest::Digest;
use rayos_config::ResourceKey;
use serde::{Deserialize, Serialize};

/// Chunks have one to four times this size, and twice on average.
const CHUNK_BYTES_MIN: usize = if cfg!(test) { 64 } else { 128 * 1024 };
const CHUNK_BYTES_MAX: usize = 4 * CHUNK_BYTES_MIN;
/// The chunks of earlier pages with the same key that are kept in memory. They stand for 16 GiB.
const KNOWN_CHUNKS_MAX: usize = 1 << 16;
pub(crate) const HEADER_BYTES: usize = size_of::<u32>();

/// Says what the data that follows it is. Backups store the index of the variant, so add new ones at the end.
#[derive(PartialEq, Debug, Serialize, Deserialize)]
pub enum StreamEntry {
    Resource(ResourceKey, String),
    Program(Digest),
    Directory(String),
    File(String),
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

impl StreamEntry {
    /// The name under which the entry is counted for the user.
    pub const fn label(&self) -> Option<&'static str> {
        Some(match self {
            Self::Resource(..) => "resource",
            Self::Program(_) => "image",
            Self::File(_) => "container file",
            Self::Bucket { .. } => "bucket",
            Self::Object { .. } => "object",
            Self::Directory(_) => return None,
        })
    }
}

/// Damage in an earlier backup only means that the data is sent again.
fn unless_damaged<T: Default>(result: ReadResult<T>) -> Result<T> {
    match result {
        Ok(value) => Ok(value),
        Err(ReadError::Backend(failure)) => Err(failure),
        Err(ReadError::Damaged { .. }) => Ok(T::default()),
    }
}

/// The blobs of an earlier section that can be used again.
struct KnownBlobs {
    unwanted: PackSet,
    /// The tables, and the pages that have been read.
    index: BTreeMap<BlobId, Blob>,
    chunks: BTreeMap<BlobId, Blob>,
    unread_pages: VecDeque<PageEntry>,
    page_blobs: BlobReader,
}

impl KnownBlobs {
    async fn new(writer: &BackupWriter<'_>, section: &Section) -> Result<Self> {
        let mut known = Self {
            unwanted: writer.unwanted_packs(section).await?,
            index: BTreeMap::new(),
            chunks: BTreeMap::new(),
            unread_pages: VecDeque::new(),
            page_blobs: BlobReader::new(&writer.repository, VecDeque::new()),
        };

        let mut tables = TableReader::new(&writer.repository, &section.tables);
        for table in &section.tables {
            let Some(pages) = unless_damaged(tables.next().await)? else {
                continue;
            };
            known.index.insert(table.blob.id, table.blob);
            for mut page in pages {
                page.usage = Vec::new();
                known.page_blobs.push(page.blob);
                known.unread_pages.push_back(page);
            }
        }
        Ok(known)
    }

    /// Reads the pages that may have a chunk with this key.
    async fn advance_to(&mut self, key: &str) -> Result {
        while let Some(page) = self.unread_pages.pop_front_if(|it| *it.key <= *key) {
            // The pages before it end with its key at the latest.
            if *page.key < *key || self.chunks.len() >= KNOWN_CHUNKS_MAX {
                self.chunks.clear();
            }
            let fragments = unless_damaged(read_page(&mut self.page_blobs, &page).await)?;
            if !fragments.is_empty() {
                self.index.insert(page.blob.id, page.blob);
            }
            for Fragment { blob, .. } in fragments {
                self.chunks.insert(blob.id, blob);
            }
        }
        Ok(())
    }

    fn get(&self, id: &BlobId) -> Option<Blob> {
        let blob = self.chunks.get(id).or(self.index.get(id));
        blob.copied().filter(|it| !self.unwanted.contains(it.pack))
    }
}

pub struct StreamWriter<'a, 'b> {
    pub(crate) writer: &'a mut BackupWriter<'b>,
    kind: SectionKind,
    /// Those of the complete section, and of a partial one.
    known: Vec<KnownBlobs>,
    /// How many bytes an interrupted backup has saved. A checkpoint before that would lose some of them.
    resumed_bytes: u64,
    bytes: u64,
    tables: Vec<TableEntry>,
    packs: PackSet,
    pages: Vec<PageEntry>,
    fragments: Vec<Fragment>,
    page_key: String,
    page_bytes: u64,
    key: String,
    chunk: Vec<u8>,
    /// The offset of the chunk's last frame, if that holds data.
    data_frame: Option<usize>,
    /// The table of the Gear hash (FastCDC, 3.2). It is secret, so the sizes of chunks do not identify known data.
    gear: Vec<u64>,
    hash: u64,
}

impl<'a, 'b> StreamWriter<'a, 'b> {
    pub async fn new(writer: &'a mut BackupWriter<'b>, kind: SectionKind) -> Result<Self> {
        writer.begin_section();
        let earlier = &writer.earlier;
        let mut partial = earlier.partial_sections.iter();
        let partial = partial.find(|it| it.section.kind == kind);
        let complete = earlier.sections.iter().find(|it| it.kind == kind);
        let mut known = Vec::new();
        for section in complete.into_iter().chain(partial.map(|it| &it.section)) {
            known.push(KnownBlobs::new(writer, section).await?);
        }

        let key = writer.repository.key;
        let gear = move || Vec::from_iter((0..=255).map(|it| key.hash_u64("gear", &[it])));
        Ok(Self {
            resumed_bytes: partial.map_or(0, |it| it.position),
            gear: writer.repository.compute(gear).await?,
            writer,
            kind,
            known,
            bytes: 0,
            tables: Vec::new(),
            packs: PackSet::default(),
            pages: Vec::new(),
            fragments: Vec::new(),
            page_key: String::new(),
            page_bytes: 0,
            key: String::new(),
            chunk: Vec::new(),
            data_frame: None,
            hash: 0,
        })
    }

    pub async fn add(&mut self, entry: StreamEntry) -> Result {
        self.writer.manifest.count(entry.label());
        let bytes = postcard::to_vec(&entry)?;
        if self.find_boundary(&bytes).is_some() {
            self.end_chunk().await?;
        }
        self.chunk.extend(entry_header(bytes.len()));
        self.chunk.extend(bytes);
        self.data_frame = None;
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

    /// Appends data as a chunk of its own. Data that never changes needs no search for boundaries.
    pub async fn write_chunk(&mut self, data: &[u8]) -> Result {
        self.end_chunk().await?;
        self.chunk = [&data_header(data.len()), data].concat();
        self.end_chunk().await
    }

    pub async fn finish(mut self) -> Result {
        self.end_chunk().await?;
        self.end_page().await?;
        self.end_table().await?;
        let section = self.section(self.tables.clone(), self.packs.clone());
        self.writer.end_section(section).await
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
        self.seek(self.key.clone()).await?;
        let blob = self.store(PackKind::Data, chunk).await?;
        self.append_chunk(blob, bytes).await
    }

    /// Sets the key of the chunks that follow.
    pub(crate) async fn seek(&mut self, key: String) -> Result {
        for known in &mut self.known {
            known.advance_to(&key).await?;
        }
        self.key = key;
        Ok(())
    }

    pub(crate) fn find(&self, id: &BlobId) -> Option<Blob> {
        self.known.iter().find_map(|it| it.get(id))
    }

    async fn store(&mut self, kind: PackKind, plain: Vec<u8>) -> Result<Blob> {
        let (id, plain) = self.writer.hash(plain).await?;
        match self.find(&id) {
            Some(blob) => Ok(blob),
            None => self.writer.store(kind, id, plain).await,
        }
    }

    /// Appends a stored chunk. The previous one must have ended.
    pub(crate) async fn append_chunk(&mut self, blob: Blob, bytes: usize) -> Result {
        if self.fragments.is_empty() {
            self.page_key.clone_from(&self.key);
        }
        self.fragments.push(Fragment {
            chunk: self.fragments.len() as u8,
            absent: 0,
            stale: 0,
            blob,
        });
        self.page_bytes += bytes as u64;
        self.bytes += bytes as u64;
        self.writer.repository.backend.count_progress(bytes as u64);

        // The end of a page depends on the content too, so that an insertion does not shift all later pages.
        let count = self.fragments.len() as u64;
        if count == PAGE_CHUNKS || (count >= PAGE_CHUNKS / 2 && blob.id[0] < 8) {
            self.end_page().await?;
        }
        if self.pages.len() as u64 == TABLE_PAGES {
            self.end_table().await?;
        }

        if self.bytes >= self.resumed_bytes && self.writer.is_checkpoint_due() {
            self.queue_checkpoint().await?;
        }
        self.writer.step().await
    }

    async fn store_page(&mut self) -> Result<Option<PageEntry>> {
        if self.fragments.is_empty() {
            return Ok(None);
        }
        let blob = self
            .store(PackKind::Index, postcard::to_vec(&self.fragments)?)
            .await?;
        let number = self.tables.len() as u64 * TABLE_PAGES + self.pages.len() as u64;
        Ok(Some(PageEntry {
            key: self.page_key.clone(),
            ..PageEntry::new(number, blob, &self.fragments, self.page_bytes)
        }))
    }

    /// Stores a table, and adds the packs that it needs to `packs`.
    async fn store_table(
        &mut self,
        pages: &[PageEntry],
        packs: &mut PackSet,
    ) -> Result<Option<TableEntry>> {
        if pages.is_empty() {
            return Ok(None);
        }
        let blob = self
            .store(PackKind::Index, postcard::to_vec(pages)?)
            .await?;
        let table = TableEntry::new(self.tables.len() as u64, blob, pages);
        table.add_packs(pages, packs);
        Ok(Some(table))
    }

    async fn end_page(&mut self) -> Result {
        let page = self.store_page().await?;
        self.pages.extend(page);
        self.fragments.clear();
        self.page_bytes = 0;
        Ok(())
    }

    async fn end_table(&mut self) -> Result {
        let pages = take(&mut self.pages);
        let mut packs = take(&mut self.packs);
        let table = self.store_table(&pages, &mut packs).await?;
        self.tables.extend(table);
        self.packs = packs;
        Ok(())
    }

    async fn queue_checkpoint(&mut self) -> Result {
        let mut pages = self.pages.clone();
        pages.extend(self.store_page().await?);
        let mut packs = self.packs.clone();
        let mut tables = self.tables.clone();
        tables.extend(self.store_table(&pages, &mut packs).await?);

        let partial = PartialSection {
            section: self.section(tables, packs),
            position: self.bytes,
            rest: None,
        };
        self.writer.queue_checkpoint(Some(partial)).await
    }

    fn section(&self, tables: Vec<TableEntry>, packs: PackSet) -> Section {
        Section {
            kind: self.kind.clone(),
            unix_secs: self.writer.manifest.unix_secs,
            tables,
            packs,
        }
    }
}

pub(crate) const fn entry_header(bytes: usize) -> [u8; HEADER_BYTES] {
    (2 * bytes as u32).to_le_bytes()
}

pub(crate) const fn data_header(bytes: usize) -> [u8; HEADER_BYTES] {
    (2 * bytes as u32 + 1).to_le_bytes()
}

/// Parses the first frame. Returns its entry, unless it holds data, and the length of its body.
fn parse_frame(bytes: &[u8]) -> Option<(Option<StreamEntry>, usize)> {
    let (header, rest) = bytes.split_first_chunk()?;
    let header = u32::from_le_bytes(*header) as usize;
    let body = rest.get(..header / 2)?;
    let entry = header.is_multiple_of(2).then(|| postcard::from_bytes(body));
    Some((entry.transpose().ok()?, body.len()))
}

/// Where a frame begins.
#[derive(Clone, Copy, Default, PartialEq, Debug, Serialize, Deserialize)]
pub struct StreamPosition {
    pub chunk: u64,
    pub offset: usize,
}

impl From<u64> for StreamPosition {
    fn from(chunk: u64) -> Self {
        Self { chunk, offset: 0 }
    }
}

pub struct StreamReader {
    chunks: SectionReader,
    chunk: Vec<u8>,
    /// The next byte to read.
    position: StreamPosition,
    /// The bytes of the first chunk that are left out.
    skipped_bytes: usize,
    /// The bytes at `position` that are left of a data frame.
    data_bytes: usize,
    /// An entry that has been parsed but not returned.
    entry: Option<StreamEntry>,
    entry_position: StreamPosition,
}

impl StreamReader {
    pub fn new(repository: &Repository, section: &Section) -> Self {
        Self::starting_at(repository, section, StreamPosition::default())
    }

    pub fn starting_at(repository: &Repository, section: &Section, start: StreamPosition) -> Self {
        Self {
            chunks: SectionReader::new(repository, section, start.chunk),
            chunk: Vec::new(),
            position: StreamPosition::default(),
            skipped_bytes: start.offset,
            data_bytes: 0,
            entry: None,
            entry_position: start,
        }
    }

    /// Directly after `next_entry`, where a reader must start to return that entry again.
    pub const fn entry_position(&self) -> StreamPosition {
        self.entry_position
    }

    /// Advances to data, an entry or the end. Returns whether it is data.
    async fn has_data(&mut self) -> Result<bool> {
        while self.entry.is_none() && self.data_bytes == 0 {
            if self.position.offset < self.chunk.len() {
                let frame = parse_frame(&self.chunk[self.position.offset..]);
                let (entry, length) = frame.ok_or("the backup needs a newer version of RayOS")?;
                if entry.is_some() {
                    self.entry_position = self.position;
                    self.position.offset += length;
                } else {
                    self.data_bytes = length;
                }
                self.position.offset += HEADER_BYTES;
                self.entry = entry;
            } else if let Some((placed, chunk)) = self.chunks.next().await? {
                self.chunk = chunk;
                self.position = StreamPosition {
                    chunk: placed.position,
                    offset: take(&mut self.skipped_bytes),
                };
            } else {
                break;
            }
        }
        Ok(self.data_bytes > 0)
    }

    /// Skips to the next entry.
    pub async fn next_entry(&mut self) -> Result<Option<StreamEntry>> {
        while self.has_data().await? {
            self.position.offset += take(&mut self.data_bytes);
        }
        Ok(self.entry.take())
    }

    /// Reads the current entry's data. It returns less than `bytes` only at the end.
    pub async fn read(&mut self, bytes: usize) -> Result<Vec<u8>> {
        let mut data = Vec::new();
        while data.len() < bytes && self.has_data().await? {
            let count = self.data_bytes.min(bytes - data.len());
            rayos_base::heap::TryGrow::try_grow(&mut data, count).or(Err("not enough memory"))?;
            data.extend_from_slice(&self.chunk[self.position.offset..][..count]);
            self.position.offset += count;
            self.data_bytes -= count;
        }
        Ok(data)
    }
}
