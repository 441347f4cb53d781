//! Saves a volume, by changing the index that an earlier backup has of it.
//!
//! Usually the earlier backup's snapshot still exists, and tells which blocks have changed. If it is gone, all blocks are
//! read and *compared* with the hashes in the index. Either way, only what differs is sent.
//!
//! Invariant: the fragments of a chunk have no live block in common.

use crate::index::{
    BLOCK_BYTES, BlockMask, CHUNK_BLOCKS, CHUNK_FRAGMENTS_MAX, Fragment, PAGE_BLOCKS, PAGE_CHUNKS,
    PageEntry, TABLE_BLOCKS, TableEntry, TableReader, mask_bytes, mask_of, read_page, run_of, runs,
};
use crate::manifest::PartialSection;
use crate::pack::{Blob, BlobReader, PackSet, ReadError, ReadResult};
use crate::writer::{PackKind, SealedBlob};
use crate::{BackupWriter, Pending, RepositoryKey, Result, Section, SectionKind};
use alloc::borrow::Cow;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::mem::take;
use core::ops::Range;
use rayos_base::digest::Digest;
use rayos_base::failure::Failure;
use rayos_diststore::volume::{ChangeList, ChangedExtent};

/// A snapshot of a volume.
pub trait SnapshotSource {
    /// What the backup says about the volume.
    fn kind(&self) -> SectionKind;
    fn block_count(&self) -> u64;
    fn used_bytes(&self) -> u64;
    /// Returns the base for `changes`, if an earlier section holds a state of this volume that can still be one.
    fn base_of(&self, earlier: &SectionKind) -> Option<u64>;
    /// Lists the first blocks that differ from `base`, or from an empty volume.
    fn changes(&self, base: Option<u64>, blocks: Range<u64>) -> Pending<ChangeList>;
    /// Reads up to 64 blocks.
    fn read(&self, blocks: Range<u64>) -> Pending<Vec<u8>>;
}

enum SaveError {
    /// Concerns only this volume.
    Source(Failure),
    Repository(Failure),
    /// A part of the earlier index cannot be read.
    DamagedIndex,
}

impl From<Failure> for SaveError {
    fn from(failure: Failure) -> Self {
        Self::Repository(failure)
    }
}

type SaveResult<T = ()> = core::result::Result<T, SaveError>;

/// The earlier section that a volume is saved on top of, and the bases of its changes. `None` means to compare.
#[derive(Default)]
struct Baseline {
    section: Option<Section>,
    /// Where an interrupted backup has stopped. The blocks before it have a later state than the rest.
    boundary: u64,
    first_base: Option<u64>,
    rest_base: Option<u64>,
    rest: Option<SectionKind>,
}

impl Baseline {
    fn find(writer: &BackupWriter<'_>, source: &dyn SnapshotSource) -> Self {
        // A volume that was renamed still has its snapshot, and one that was restored still has its name.
        let kind = source.kind();
        let is_related = |it: &SectionKind| source.base_of(it).is_some();
        let tests: [&dyn Fn(&SectionKind) -> bool; 2] = [&is_related, &|it| it.is_same(&kind)];

        let partial = &writer.earlier.partial_sections;
        let find_partial =
            |test: &&dyn Fn(&SectionKind) -> bool| partial.iter().find(|it| test(&it.section.kind));
        if let Some(partial) = tests.iter().find_map(find_partial) {
            return Self {
                section: Some(partial.section.clone()),
                boundary: partial.position,
                first_base: source.base_of(&partial.section.kind),
                rest_base: partial.rest.as_ref().and_then(|it| source.base_of(it)),
                rest: partial.rest.clone(),
            };
        }

        let complete = &writer.earlier.sections;
        let find = |test: &&dyn Fn(&SectionKind) -> bool| complete.iter().find(|it| test(&it.kind));
        let section = tests.iter().find_map(find);
        Self {
            section: section.cloned(),
            rest_base: section.and_then(|it| source.base_of(&it.kind)),
            rest: section.map(|it| it.kind.clone()),
            ..Self::default()
        }
    }

    const fn base_at(&self, block: u64) -> Option<u64> {
        if block < self.boundary {
            self.first_base
        } else {
            self.rest_base
        }
    }
}

/// The blocks of a chunk that differ from the base.
#[derive(Clone, Copy, Default)]
struct ChunkChange {
    written: BlockMask,
    discarded: BlockMask,
}

/// Lists the changes of a volume in order.
struct ChangeScanner<'a> {
    source: &'a dyn SnapshotSource,
    baseline: &'a Baseline,
    extents: VecDeque<ChangedExtent>,
    /// The first block that has not been listed.
    listed_end: u64,
}

impl<'a> ChangeScanner<'a> {
    const fn new(source: &'a dyn SnapshotSource, baseline: &'a Baseline) -> Self {
        Self {
            source,
            baseline,
            extents: VecDeque::new(),
            listed_end: 0,
        }
    }

    /// Returns the first change that has not been taken.
    async fn peek(
        &mut self,
        writer: &mut BackupWriter<'_>,
    ) -> SaveResult<Option<&mut ChangedExtent>> {
        while self.extents.is_empty() && self.listed_end < self.source.block_count() {
            let start = self.listed_end;
            let mut end = self.source.block_count();
            if start < self.baseline.boundary {
                end = end.min(self.baseline.boundary);
            }

            let listed = self
                .source
                .changes(self.baseline.base_at(start), start..end);
            let changes = listed.await.map_err(SaveError::Source)?;
            self.extents = changes.extents.into();
            self.listed_end = changes.end.min(end);
            writer.refresh_lock().await?;
        }
        Ok(self.extents.front_mut())
    }

    /// Takes the changes before the block `end`, by chunk. `has_data` says whether there is anything to discard there.
    async fn take_until(
        &mut self,
        writer: &mut BackupWriter<'_>,
        end: u64,
        has_data: bool,
    ) -> SaveResult<BTreeMap<u64, ChunkChange>> {
        let mut changes = BTreeMap::<u64, ChunkChange>::new();
        while let Some(extent) = self.peek(writer).await?
            && extent.blocks.start < end
        {
            let mut taken = extent.blocks.start..extent.blocks.end.min(end);
            let is_hole = extent.is_hole;
            extent.blocks.start = taken.end;
            if extent.blocks.is_empty() {
                self.extents.pop_front();
            }

            while !taken.is_empty() && (has_data || !is_hole) {
                let first = taken.start - taken.start % CHUNK_BLOCKS;
                let mask = mask_of(taken.start - first..CHUNK_BLOCKS.min(taken.end - first));
                let change = changes.entry(first / CHUNK_BLOCKS).or_default();
                if is_hole {
                    change.discarded |= mask;
                } else {
                    change.written |= mask;
                }
                taken.start = first + CHUNK_BLOCKS;
            }
        }
        Ok(changes)
    }
}

/// What becomes of one chunk.
#[derive(Default)]
struct ChunkPlan {
    chunk: u8,
    kept: Vec<Fragment>,
    /// Fragments that were overwritten completely. Each is kept if its blocks turn out to be the same.
    candidates: Vec<Fragment>,
    /// The blocks to read.
    read: BlockMask,
}

impl ChunkPlan {
    /// The new fragment gets the written blocks. It also takes over from fragments that are mostly stale, are in an
    /// unwanted pack, or are too many.
    fn new(chunk: u8, fragments: &[Fragment], change: ChunkChange, unwanted: &PackSet) -> Self {
        let mut plan = Self {
            chunk,
            read: change.written,
            ..Self::default()
        };
        for &old in fragments {
            let changed = (change.written | change.discarded) & old.stored();
            let new = Fragment {
                stale: old.stale | changed,
                ..old
            };
            let is_wanted = !unwanted.contains(old.blob.pack);
            if is_wanted && old.stale == 0 && old.stored() & !change.written == 0 {
                plan.candidates.push(old);
            } else if is_wanted && new.live().count_ones() >= new.stale.count_ones() {
                plan.kept.push(new);
            } else {
                plan.read |= new.live();
            }
        }

        // If the candidates have all blocks that are read, one of them must go for there to be a new fragment.
        let covered = plan.candidates.iter().fold(0, |all, it| all | it.stored());
        let is_full = plan.kept.len() + plan.candidates.len() >= CHUNK_FRAGMENTS_MAX;
        if is_full && plan.read & !covered != 0 {
            let all = plan.kept.iter().chain(&plan.candidates);
            let smallest = all.min_by_key(|it| it.live().count_ones()).copied();
            plan.kept.retain(|it| Some(*it) != smallest);
            plan.candidates.retain(|it| Some(*it) != smallest);
            plan.read |= smallest.map_or(0, |it| it.live());
        }
        plan
    }

    /// Hashes and encrypts. `data` has the blocks of `self.read`. Returns `None` if the blob is too large.
    fn seal(mut self, key: RepositoryKey, salt: Digest, data: &[u8]) -> Option<SealedChunk> {
        let mut new = self.read;
        for candidate in take(&mut self.candidates) {
            let blocks = select(data, self.read, candidate.stored());
            if key.hash("blob", &blocks) == candidate.blob.id {
                new &= !candidate.stored();
                self.kept.push(candidate);
            }
        }

        let numbers = runs(self.read).flatten();
        for (number, block) in numbers.zip(data.chunks(BLOCK_BYTES)) {
            if block == [0; BLOCK_BYTES] {
                new &= !(1 << number);
            }
        }

        let mut blob = None;
        if new != 0 {
            let blocks = select(data, self.read, new);
            let id = key.hash("blob", &blocks);
            let bytes = key.seal(&id, salt, &blocks)?;
            blob = Some(SealedBlob { id, bytes });
        }
        Some(SealedChunk {
            plan: self,
            stored: new,
            blob,
        })
    }
}

/// Returns the blocks `wanted` of `data`, which has the blocks `present`.
fn select(data: &[u8], present: BlockMask, wanted: BlockMask) -> Cow<'_, [u8]> {
    if wanted == present {
        return data.into();
    }
    let parts = Vec::from_iter(runs(wanted).map(|it| run_of(data, present, it)));
    parts.concat().into()
}

struct SealedChunk {
    plan: ChunkPlan,
    /// The blocks of `blob`.
    stored: BlockMask,
    blob: Option<SealedBlob>,
}

/// A chunk whose blocks are being read.
struct ChunkRead {
    plan: ChunkPlan,
    runs: Vec<Pending<Vec<u8>>>,
}

/// Walks the earlier index and the changes side by side. At each level, it has what is done and what remains of the
/// earlier index; together they are a checkpoint.
struct VolumeWriter<'a, 'b> {
    writer: &'a mut BackupWriter<'b>,
    source: &'a dyn SnapshotSource,
    baseline: &'a Baseline,
    unwanted: &'a PackSet,
    /// Whether a damaged part of the earlier index counts as empty. That is right only if all blocks are compared.
    skips_damage: bool,
    tables: Vec<TableEntry>,
    packs: PackSet,
    old_tables: TableReader,
    pages: Vec<PageEntry>,
    old_pages: VecDeque<PageEntry>,
    /// The fragments of the current page, by chunk.
    chunks: BTreeMap<u8, Vec<Fragment>>,
    reads: VecDeque<ChunkRead>,
    seals: VecDeque<Pending<Option<SealedChunk>>>,
}

impl VolumeWriter<'_, '_> {
    async fn save(mut self) -> SaveResult {
        self.writer.begin_section();
        let mut scanner = ChangeScanner::new(self.source, self.baseline);
        loop {
            let change = scanner.peek(self.writer).await?;
            let changed = change.map(|it| it.blocks.start / TABLE_BLOCKS);
            let old = self.old_tables.remaining.front().copied();
            let Some(number) = changed.into_iter().chain(old.map(|it| it.number)).min() else {
                break;
            };
            let old = old.filter(|it| it.number == number);

            if old.is_some() {
                let pages = self.old_tables.next().await;
                self.old_pages = self.intact(pages)?.flatten().unwrap_or_default().into();
            }
            let end = number.saturating_add(1).saturating_mul(TABLE_BLOCKS);
            let changes = scanner.take_until(self.writer, end, old.is_some()).await?;
            self.save_table(number, old, &changes).await?;
        }

        let section = self.section(self.tables.clone(), self.packs.clone());
        Ok(self.writer.end_section(section).await?)
    }

    fn section(&self, tables: Vec<TableEntry>, packs: PackSet) -> Section {
        Section {
            kind: self.source.kind(),
            unix_secs: self.writer.manifest.unix_secs,
            tables,
            packs,
        }
    }

    /// Returns `None` for a damaged part of the earlier index, if that may be skipped.
    fn intact<T>(&self, result: ReadResult<T>) -> SaveResult<Option<T>> {
        match result {
            Ok(value) => Ok(Some(value)),
            Err(ReadError::Backend(failure)) => Err(failure.into()),
            Err(ReadError::Damaged { .. }) if self.skips_damage => Ok(None),
            Err(ReadError::Damaged { .. }) => Err(SaveError::DamagedIndex),
        }
    }

    async fn save_table(
        &mut self,
        number: u64,
        old: Option<TableEntry>,
        changes: &BTreeMap<u64, ChunkChange>,
    ) -> SaveResult {
        let mut dirty = BTreeSet::from_iter(changes.keys().map(|it| it / PAGE_CHUNKS));
        for page in &self.old_pages {
            let first = page.number * PAGE_BLOCKS;
            let bases = [first, first + PAGE_BLOCKS - 1].map(|it| self.baseline.base_at(it));
            if bases.contains(&None) || page.uses_any(self.unwanted) {
                dirty.insert(page.number);
            }
        }

        let stored = self
            .old_pages
            .iter()
            .filter(|it| dirty.contains(&it.number));
        let blobs = stored.map(|it| it.blob).collect();
        let mut page_blobs = BlobReader::new(&self.writer.repository, blobs);
        for &page in &dirty {
            while let Some(clean) = self.old_pages.pop_front_if(|it| it.number < page) {
                self.pages.push(clean);
            }
            let mut old_page = self.old_pages.pop_front_if(|it| it.number == page);
            let mut fragments = None;
            if let Some(entry) = &old_page {
                fragments = self.intact(read_page(&mut page_blobs, entry).await)?;
            }
            old_page = old_page.filter(|_| fragments.is_some());

            self.chunks.clear();
            for fragment in fragments.unwrap_or_default() {
                let chunk = self.chunks.entry(fragment.chunk).or_default();
                chunk.push(fragment);
            }
            self.save_chunks(page, changes).await?;
            let entry = self.store_page(page, old_page.map(|it| it.blob)).await?;
            self.pages.extend(entry);
            self.writer.step().await?;
        }

        let mut pages = take(&mut self.pages);
        pages.extend(self.old_pages.drain(..));
        // A table that may be damaged must not be used again.
        let old_blob = old.map(|it| it.blob).filter(|_| !self.skips_damage);
        if let Some(table) = self.store_table(number, &pages, old_blob).await? {
            table.add_packs(&pages, &mut self.packs);
            self.tables.push(table);
        }
        Ok(self.writer.step().await?)
    }

    /// Passes the page's chunks through three stages, each with several at a time: reading, sealing, and packing.
    async fn save_chunks(&mut self, page: u64, changes: &BTreeMap<u64, ChunkChange>) -> SaveResult {
        let depth = self.writer.repository.limits().jobs();
        for chunk in 0..=u8::MAX {
            let number = page * PAGE_CHUNKS + u64::from(chunk);
            let first = number * CHUNK_BLOCKS;
            let mut change = changes.get(&number).copied().unwrap_or_default();
            if self.baseline.base_at(first).is_none() {
                change.discarded = !change.written;
            }
            let fragments = self.chunks.get(&chunk).map_or(&[][..], Vec::as_slice);
            let plan = ChunkPlan::new(chunk, fragments, change, self.unwanted);
            if plan.read == 0 && plan.kept == fragments {
                continue;
            }

            let reads =
                runs(plan.read).map(|it| self.source.read(first + it.start..first + it.end));
            let runs = reads.collect();
            self.reads.push_back(ChunkRead { plan, runs });
            while self
                .reads
                .iter()
                .map(|it| it.runs.len().max(1))
                .sum::<usize>()
                > depth
            {
                self.seal_oldest().await?;
            }
            while self.seals.len() > depth {
                self.pack_oldest(page).await?;
            }
        }

        while !self.reads.is_empty() {
            self.seal_oldest().await?;
        }
        while !self.seals.is_empty() {
            self.pack_oldest(page).await?;
        }
        Ok(())
    }

    async fn seal_oldest(&mut self) -> SaveResult {
        let Some(ChunkRead { plan, runs }) = self.reads.pop_front() else {
            return Ok(());
        };
        let mut data = Vec::new();
        for run in runs {
            let blocks = run.await.map_err(SaveError::Source)?;
            if data.is_empty() {
                data = blocks;
            } else {
                data.extend(blocks);
            }
        }
        if data.len() != mask_bytes(plan.read) {
            return Err(SaveError::Source("a read has returned too little".into()));
        }

        let repository = &self.writer.repository;
        let key = repository.key;
        let salt = repository.backend.random();
        repository.backend.count_progress(data.len() as u64);
        let sealed = repository.compute(move || plan.seal(key, salt, &data));
        self.seals.push_back(sealed);
        Ok(())
    }

    async fn pack_oldest(&mut self, page: u64) -> Result {
        let Some(sealed) = self.seals.pop_front() else {
            return Ok(());
        };
        let SealedChunk { plan, stored, blob } = sealed.await?.ok_or("a chunk is too large")?;
        let ChunkPlan {
            chunk, mut kept, ..
        } = plan;
        if let Some(blob) = blob {
            kept.push(Fragment {
                chunk,
                absent: !stored,
                stale: 0,
                blob: self.writer.append(PackKind::Data, &blob)?,
            });
        }
        self.chunks.insert(chunk, kept);

        // Before the boundary, a checkpoint would have three states of the volume. The previous checkpoint serves.
        let position = page * PAGE_BLOCKS + (u64::from(chunk) + 1) * CHUNK_BLOCKS;
        if position >= self.baseline.boundary && self.writer.is_checkpoint_due() {
            self.queue_checkpoint(page, position).await?;
        }
        self.writer.step().await
    }

    async fn queue_checkpoint(&mut self, page: u64, position: u64) -> Result {
        let mut pages = self.pages.clone();
        pages.extend(self.store_page(page, None).await?);
        pages.extend(self.old_pages.iter().cloned());

        let mut tables = self.tables.clone();
        let number = page * PAGE_BLOCKS / TABLE_BLOCKS;
        tables.extend(self.store_table(number, &pages, None).await?);
        tables.extend(&self.old_tables.remaining);

        let earlier = self.baseline.section.as_ref();
        let packs = earlier.map(|it| it.packs.clone()).unwrap_or_default();
        let partial = PartialSection {
            section: self.section(tables, packs),
            position,
            rest: self.baseline.rest.clone(),
        };
        self.writer.queue_checkpoint(Some(partial)).await
    }

    /// Returns `None` if the page is empty.
    async fn store_page(&mut self, number: u64, old: Option<Blob>) -> Result<Option<PageEntry>> {
        let fragments = Vec::from_iter(self.chunks.values().flatten().copied());
        if fragments.is_empty() {
            return Ok(None);
        }
        let blob = self.store(postcard::to_vec(&fragments)?, old).await?;
        let data_bytes: usize = fragments.iter().map(|it| mask_bytes(it.live())).sum();
        let entry = PageEntry::new(number, blob, &fragments, data_bytes as u64);
        Ok(Some(entry))
    }

    /// Returns `None` if the table is empty.
    async fn store_table(
        &mut self,
        number: u64,
        pages: &[PageEntry],
        old: Option<Blob>,
    ) -> Result<Option<TableEntry>> {
        if pages.is_empty() {
            return Ok(None);
        }
        let blob = self.store(postcard::to_vec(pages)?, old).await?;
        Ok(Some(TableEntry::new(number, blob, pages)))
    }

    /// Stores a blob of the index, unless `old` has the same contents.
    async fn store(&mut self, plain: Vec<u8>, old: Option<Blob>) -> Result<Blob> {
        let (id, plain) = self.writer.hash(plain).await?;
        match old {
            Some(old) if old.id == id && !self.unwanted.contains(old.pack) => Ok(old),
            _ => self.writer.store(PackKind::Index, id, plain).await,
        }
    }
}

/// Writes the section of a volume. The inner error is that of the source, and concerns only this volume.
pub async fn save_volume(
    writer: &mut BackupWriter<'_>,
    source: &dyn SnapshotSource,
) -> Result<Result> {
    let mut baseline = Baseline::find(writer, source);
    let unwanted = match &baseline.section {
        Some(section) => writer.unwanted_packs(section).await?,
        None => PackSet::default(),
    };

    let mut skips_damage = false;
    loop {
        let old_tables = baseline.section.as_ref().map_or(&[][..], |it| &it.tables);
        let volume = VolumeWriter {
            old_tables: TableReader::new(&writer.repository, old_tables),
            writer: &mut *writer,
            source,
            baseline: &baseline,
            unwanted: &unwanted,
            skips_damage,
            tables: Vec::new(),
            packs: PackSet::default(),
            pages: Vec::new(),
            old_pages: VecDeque::new(),
            chunks: BTreeMap::new(),
            reads: VecDeque::new(),
            seals: VecDeque::new(),
        };
        match volume.save().await {
            Ok(()) => return Ok(Ok(())),
            Err(SaveError::Source(failure)) => {
                writer.begin_section();
                return Ok(Err(failure));
            }
            Err(SaveError::Repository(failure)) => return Err(failure),
            Err(SaveError::DamagedIndex) => {
                skips_damage = true;
                baseline = Baseline {
                    section: baseline.section,
                    ..Baseline::default()
                };
            }
        }
    }
}

/// Estimates how much `save_volume` will read.
pub async fn changed_bytes(
    writer: &mut BackupWriter<'_>,
    source: &dyn SnapshotSource,
) -> Result<u64> {
    let baseline = Baseline::find(writer, source);
    if baseline.first_base.is_none() && baseline.rest_base.is_none() {
        return Ok(source.used_bytes());
    }

    let mut scanner = ChangeScanner::new(source, &baseline);
    let mut block_count = 0;
    loop {
        match scanner.peek(writer).await {
            Ok(Some(_)) => {}
            Err(SaveError::Repository(failure)) => return Err(failure),
            // `save_volume` reports an error of the source.
            Ok(None) | Err(_) => return Ok(block_count * BLOCK_BYTES as u64),
        }
        for extent in scanner.extents.drain(..).filter(|it| !it.is_hole) {
            block_count += extent.blocks.end - extent.blocks.start;
        }
    }
}
