//! The space map: an index from chunks to the catalog's records that use them.
//!
//! It is built a slice at a time, and then follows the table's changes. It is not stored. One scan reads the table,
//! which is all that repairs need. Another reads the objects, and so every page; no chunk is free until it has ended.
//!
//! Invariant: a chunk that loses a user is added to `garbage`.

use crate::catalog::{
    Catalog, CatalogChanges, CatalogTable, MAP_FIELD, NEXT_FIELD, decode, fields_from, get_record,
};
use crate::chunk::stripe_from;
use crate::error::{ObjectStoreError, ObjectStoreResult};
use crate::map::{ChunkArena, ChunkExtent, PlacementMap};
use crate::objects::ObjectRecord;
use crate::page::{MemtableEntry, OBJECTS, PageRecord};
use crate::quota::{BucketUsage, entry_bytes};
use crate::share::DataUsage;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::ops::Range;
use rayos_redis::state::system::FieldChange;
use serde::de::DeserializeOwned;

/// The number of records that one step scans, and of extents that one search for garbage passes.
const SLICE_RECORDS: usize = 256;

/// A set of chunks or blocks, as disjoint ranges. It maps the end of each range to its start.
#[derive(Default)]
pub struct RangeSet(BTreeMap<u64, u64>);

impl RangeSet {
    pub fn insert(&mut self, Range { mut start, mut end }: Range<u64>) {
        if start >= end {
            return;
        }
        while let Some((&other_end, &other_start)) = self.0.range(start..).next()
            && other_start <= end
        {
            self.0.remove(&other_end);
            start = start.min(other_start);
            end = end.max(other_end);
        }
        self.0.insert(end, start);
    }

    pub fn pop_first(&mut self) -> Option<Range<u64>> {
        self.0.pop_first().map(|(end, start)| start..end)
    }

    /// The ranges that end after `chunk`.
    fn ranges_from(&self, chunk: u64) -> impl Iterator<Item = Range<u64>> {
        self.0.range(chunk + 1..).map(|(end, start)| *start..*end)
    }

    /// The parts of `window` that are not in the set.
    pub fn gaps(&self, window: Range<u64>) -> Vec<Range<u64>> {
        let mut gaps = Vec::new();
        let mut start = window.start;
        let ranges = self.ranges_from(window.start);
        for range in ranges.take_while(|it| it.start < window.end) {
            gaps.extend((start < range.start).then_some(start..range.start));
            start = range.end;
        }
        gaps.extend((start < window.end).then_some(start..window.end));
        gaps
    }
}

/// The number of records that use each chunk. Copies of an object share their extents.
///
/// It maps the end of each run to the run. Equal neighbours are joined, so memory follows fragmentation.
#[derive(Default)]
struct ExtentCounts(BTreeMap<u32, ChunkRun>);

#[derive(Clone, Copy)]
struct ChunkRun {
    start: u32,
    count: u32,
    epoch: u64,
}

impl ExtentCounts {
    fn add(&mut self, extent: ChunkExtent, delta: i32) {
        let mut start = extent.first as u32;
        let end = extent.chunks().end as u32;
        self.split_at(start);
        self.split_at(end);
        while start < end {
            let count = 0;
            let epoch = extent.epoch;
            let (run_end, mut run) = match self.0.range(start + 1..=end).next() {
                Some((run_end, run)) if run.start == start => (*run_end, *run),
                next => (
                    next.map_or(end, |it| it.1.start),
                    ChunkRun {
                        start,
                        count,
                        epoch,
                    },
                ),
            };
            run.count = run.count.saturating_add_signed(delta);
            match run.count {
                0 => self.0.remove(&run_end),
                _ => self.0.insert(run_end, run),
            };
            self.join_at(start);
            start = run_end;
        }
        self.join_at(end);
    }

    fn split_at(&mut self, chunk: u32) {
        if let Some((_, right)) = self.0.range_mut(chunk + 1..).next()
            && right.start < chunk
        {
            let left = *right;
            right.start = chunk;
            self.0.insert(chunk, left);
        }
    }

    fn join_at(&mut self, chunk: u32) {
        let mut runs = self.0.range_mut(chunk..).map(|it| it.1);
        if let (Some(left), Some(right)) = (runs.next(), runs.next())
            && (right.start, right.count, right.epoch) == (chunk, left.count, left.epoch)
        {
            right.start = left.start;
            self.0.remove(&chunk);
        }
    }

    /// The runs that end after `chunk`, each with its epoch.
    fn extents_from(&self, chunk: u64) -> impl Iterator<Item = (Range<u64>, u64)> {
        let runs = self.0.range(chunk as u32 + 1..);
        runs.map(|(&end, &ChunkRun { start, epoch, .. })| {
            #[cfg(test)]
            crate::tests::count_visit();
            (start.into()..end.into(), epoch)
        })
    }
}

/// The chunks that are not those of objects or parts.
struct Reservations {
    leases: Vec<ChunkExtent>,
    arena: ChunkArena,
    /// The part of the arena that has not been allocated.
    rest: Range<u64>,
    chunk_count: u64,
}

impl Reservations {
    fn read(catalog: &CatalogTable) -> ObjectStoreResult<Self> {
        let map: PlacementMap =
            get_record(catalog, MAP_FIELD)?.ok_or(ObjectStoreError::NoCatalog)?;
        let mut leases = Vec::new();
        for (_, record) in fields_from(catalog, b"w/").take_while(|it| it.0.starts_with(b"w/")) {
            leases.append(&mut decode(record)?.0);
        }
        Ok(Self {
            leases,
            arena: map.arena,
            rest: get_record(catalog, NEXT_FIELD)?.unwrap_or(0)..map.arena.end,
            chunk_count: map.chunks.min(crate::chunk::CHUNK_COUNT),
        })
    }

    fn ranges(&self) -> impl Iterator<Item = Range<u64>> {
        let extents = self.leases.iter();
        extents.map(ChunkExtent::chunks).chain([self.rest.clone()])
    }
}

/// The chunks that a comparison of replicas covers.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Coverage {
    /// Objects, parts, pages and leases.
    Used,
    /// The objects, parts and pages that not every replica has acknowledged.
    Unconfirmed,
}

#[derive(Default)]
struct ScanCursor {
    next_field: Vec<u8>,
    is_complete: bool,
}

impl ScanCursor {
    fn has_passed(&self, field: &[u8]) -> bool {
        self.is_complete || *field < *self.next_field
    }

    fn pass(&mut self, field: &[u8]) {
        self.next_field = [field, &[0]].concat();
    }
}

#[derive(Default)]
pub struct SpaceMap {
    /// Objects, parts and pages.
    objects: ExtentCounts,
    /// The unconfirmed objects and parts in the table.
    unconfirmed: ExtentCounts,
    /// What the pages report as unconfirmed. The reports overlap widely, so this only grows until none is left.
    unconfirmed_in_pages: RangeSet,
    unconfirmed_page_count: usize,
    pub(crate) unconfirmed_fields: BTreeSet<Box<[u8]>>,
    /// `None` if one of their records cannot be decoded.
    reservations: Option<Reservations>,
    /// The number of records that cannot be decoded.
    unreadable: usize,
    table_scan: ScanCursor,
    object_scan: ScanCursor,
    /// What the `o/` fields take of the store's quota.
    pub(crate) memtable_bytes: usize,
    pub(crate) buckets: BucketUsage,
    pub(crate) data: DataUsage,
    /// Chunks that may be unused, and may still have data on this node's disk.
    pub(crate) garbage: RangeSet,
    /// Whether an upload may have lost its bucket, or a part its upload.
    pub(crate) may_have_orphans: bool,
}

impl SpaceMap {
    /// Applies the changes since the last call, and continues the table's scan. Starts over if the changes are unknown.
    pub fn update(&mut self, catalog: &CatalogTable, changes: Option<CatalogChanges>) {
        if changes.is_none() {
            *self = Self::default();
        }

        let mut has_new_reservations = false;
        for update in changes.unwrap_or_default() {
            let is_compaction = update.iter().any(|it| it.field.starts_with(b"i/"));
            for FieldChange { field, old, new } in &update {
                match &**field {
                    [b'w', b'/', ..] => has_new_reservations = true,
                    [b'b' | b'u', b'/', ..] => self.may_have_orphans = true,
                    [b'o', b'/', ..] if !is_compaction => {
                        self.on_object_change(field, old.as_deref(), new.as_deref());
                    }
                    it if it == MAP_FIELD.as_bytes() || it == NEXT_FIELD.as_bytes() => {
                        has_new_reservations = true;
                    }
                    _ => {}
                }

                if self.table_scan.has_passed(field) {
                    old.iter().for_each(|it| self.count_field(field, it, -1));
                    new.iter().for_each(|it| self.count_field(field, it, 1));
                }
            }
        }

        if !self.table_scan.is_complete {
            self.scan_table(catalog);
            has_new_reservations = self.table_scan.is_complete;
        }
        if has_new_reservations {
            self.read_reservations(catalog);
        }
    }

    fn scan_table(&mut self, catalog: &CatalogTable) {
        let mut fields = fields_from(catalog, &self.table_scan.next_field);
        for (field, value) in fields.by_ref().take(SLICE_RECORDS) {
            self.count_field(field, value, 1);
            self.table_scan.pass(field);
        }
        if fields.next().is_none() {
            self.table_scan.is_complete = true;
            self.may_have_orphans = true;
        }
    }

    /// Continues the scan of the objects. `catalog` must have the table of the last update.
    pub fn scan_objects(&mut self, catalog: &Catalog<'_>) -> ObjectStoreResult<()> {
        let first = self.object_scan.next_field.clone();
        let mut count = 0;
        let stop = catalog.find_map(OBJECTS, &first, |(field, record)| {
            let extents = self.decode_counted(record, 1);
            self.count_data(field, extents, 1);
            self.object_scan.pass(field);
            count += 1;
            (count == SLICE_RECORDS / 4).then_some(())
        });
        self.object_scan.is_complete = stop == Ok(None);
        // End the lookup after any progress, so that it unpins its page.
        if count > 0 { Ok(()) } else { stop.map(drop) }
    }

    fn on_object_change(&mut self, field: &[u8], old: Option<&[u8]>, new: Option<&[u8]>) {
        // The scan will count the object that it finds, but the old data must still wait for its readers.
        let delta = i32::from(self.object_scan.has_passed(field));
        let [old, new] = [old, new].map(|it| it.map(MemtableEntry::parse));
        let added = new
            .as_ref()
            .and_then(|it| self.decode_counted(it.record, delta));
        let removed = match old {
            Some(old) => self.decode_counted(old.record, -delta),
            None => new.and_then(|it| it.hidden),
        };
        self.count_data(field, removed, -delta);
        self.count_data(field, added, delta);
    }

    /// Counts a field of the table, except for the chunks that an object uses.
    fn count_field(&mut self, field: &[u8], value: &[u8], delta: i32) {
        self.buckets.count(field, value, delta);
        let is_unconfirmed = match field {
            [b'i', b'/', ..] => self.count_page(value, delta),
            [b'o', b'/', ..] => {
                let bytes = entry_bytes(field, value) as isize * delta as isize;
                self.memtable_bytes = self.memtable_bytes.saturating_add_signed(bytes);
                self.count_unconfirmed(MemtableEntry::parse(value).record, delta)
            }
            [b'p', b'/', ..] => {
                let extents = self.decode_counted(value, delta);
                self.count_data(field, extents, delta);
                self.count_unconfirmed(value, delta)
            }
            _ => false,
        };
        if is_unconfirmed && delta > 0 {
            self.unconfirmed_fields.insert(field.into());
        } else if is_unconfirmed {
            self.unconfirmed_fields.remove(field);
        }
    }

    /// Returns whether the page reports unconfirmed chunks.
    fn count_page(&mut self, record: &[u8], delta: i32) -> bool {
        let Some(page) = self.decode_counted::<PageRecord>(record, delta) else {
            return false;
        };
        self.count_extents([page.extent].into(), delta);
        if page.unconfirmed.is_empty() {
            return false;
        }
        let chunks = &mut self.unconfirmed_in_pages;
        let count = &mut self.unconfirmed_page_count;
        *count = count.saturating_add_signed(delta as isize);
        match count {
            0 => *chunks = RangeSet::default(),
            _ => page
                .unconfirmed
                .iter()
                .for_each(|it| chunks.insert(it.chunks())),
        }
        true
    }

    /// Returns whether the object or part is unconfirmed.
    fn count_unconfirmed(&mut self, record: &[u8], delta: i32) -> bool {
        let object = self.decode_counted::<ObjectRecord>(record, delta);
        let object = object.filter(|it| !it.is_replicated);
        for extent in object.iter().flat_map(|it| &it.extents) {
            self.unconfirmed.add(*extent, delta);
        }
        object.is_some()
    }

    /// Counts the extents of an object or a part.
    fn count_data(&mut self, field: &[u8], extents: Option<Vec<ChunkExtent>>, delta: i32) {
        let extents = extents.unwrap_or_default();
        self.data.count_data(field, &extents, delta);
        self.count_extents(extents, delta);
    }

    fn count_extents(&mut self, extents: Vec<ChunkExtent>, delta: i32) {
        for extent in extents {
            self.objects.add(extent, delta);
            if delta <= 0 {
                self.garbage.insert(extent.chunks());
            }
        }
    }

    /// Decodes a record, or counts it as unreadable unless it is a tombstone's.
    fn decode_counted<T: DeserializeOwned>(&mut self, record: &[u8], delta: i32) -> Option<T> {
        let value = decode(record).ok().map(|it| it.0);
        if value.is_none() && !record.is_empty() {
            self.unreadable = self.unreadable.saturating_add_signed(delta as isize);
        }
        value
    }

    fn read_reservations(&mut self, catalog: &CatalogTable) {
        let old = core::mem::replace(&mut self.reservations, Reservations::read(catalog).ok());
        match (old, &self.reservations) {
            (Some(old), Some(new)) => {
                let released = old.ranges().filter(|it| new.ranges().all(|new| new != *it));
                released.for_each(|it| self.garbage.insert(it.start..it.end.min(new.chunk_count)));
            }
            // Nothing is known about what was deleted before.
            (None, Some(new)) => self.garbage.insert(0..new.chunk_count),
            (_, None) => {}
        }
    }

    pub const fn has_scanned_table(&self) -> bool {
        self.table_scan.is_complete
    }

    pub const fn has_scanned_objects(&self) -> bool {
        self.object_scan.is_complete
    }

    /// Fails while a chunk without a known user may belong to an object.
    fn check_objects(&self) -> ObjectStoreResult<()> {
        if !self.has_scanned_objects() {
            return Err(ObjectStoreError::NoCatalog);
        }
        Ok(())
    }

    /// Fails unless the whole table is known.
    fn reservations(&self) -> ObjectStoreResult<&Reservations> {
        match &self.reservations {
            _ if !self.has_scanned_table() => Err(ObjectStoreError::NoCatalog),
            Some(reservations) if self.unreadable == 0 => Ok(reservations),
            _ => Err(ObjectStoreError::OtherVersion),
        }
    }

    /// The epoch of the object, part, page or lease that contains `chunk`.
    pub fn epoch_at(&self, chunk: u64) -> ObjectStoreResult<Option<u64>> {
        let leases = self.reservations()?.leases.iter();
        let object = self.objects.extents_from(chunk).take(1);
        let mut extents = object.chain(leases.map(|it| (it.chunks(), it.epoch)));
        match extents.find(|it| it.0.contains(&chunk)) {
            Some((_, epoch)) => Ok(Some(epoch)),
            None => self.check_objects().map(|()| None),
        }
    }

    /// Whether an object, a part or a page contains `chunk`, or one that has not been scanned yet might.
    pub(crate) fn may_be_object(&self, chunk: u64) -> bool {
        let next = self.objects.extents_from(chunk).next();
        !self.has_scanned_objects() || next.is_some_and(|it| it.0.contains(&chunk))
    }

    /// The epoch of the object, part or page that contains `chunk`.
    pub(crate) fn object_epoch_at(&self, chunk: u64) -> Option<u64> {
        self.reservations().ok()?;
        let (chunks, epoch) = self.objects.extents_from(chunk).next()?;
        chunks.contains(&chunk).then_some(epoch)
    }

    /// Like `object_epoch_at`, but only if every replica is known to have acknowledged the chunk.
    pub(crate) fn confirmed_epoch_at(&self, chunk: u64) -> Option<u64> {
        let epoch = self.object_epoch_at(chunk)?;
        let in_table = self.unconfirmed.extents_from(chunk).next().map(|it| it.0);
        let in_pages = self.unconfirmed_in_pages.ranges_from(chunk).next();
        let mut unconfirmed = in_table.into_iter().chain(in_pages);
        let is_confirmed = !unconfirmed.any(|it| it.contains(&chunk));
        is_confirmed.then_some(epoch)
    }

    /// Finds the first stripe of `shard`, from `chunk` on, that has chunks of `coverage`. Returns the
    /// ranges of these chunks, or none at the end of the address space.
    pub(crate) fn next_stripe(
        &self,
        coverage: Coverage,
        shard: usize,
        mut chunk: u64,
    ) -> ObjectStoreResult<Vec<Range<u64>>> {
        let reservations = self.reservations()?;
        // Moves and scrubs do not wait for a page that cannot be read: they cover all that may be allocated.
        let mut unknown = RangeSet::default();
        if !self.has_scanned_objects() {
            unknown.insert(0..reservations.rest.start.min(reservations.chunk_count));
            unknown.insert(reservations.rest.end..reservations.chunk_count);
        }

        let (objects, leases, paged) = match coverage {
            Coverage::Used => (&self.objects, &reservations.leases[..], &unknown),
            Coverage::Unconfirmed => (&self.unconfirmed, &[][..], &self.unconfirmed_in_pages),
        };

        loop {
            let stripe = stripe_from(shard, chunk);
            let others = || {
                let ranges = paged.ranges_from(stripe.start).take(stripe.clone().count());
                leases.iter().map(ChunkExtent::chunks).chain(ranges)
            };
            let objects = || objects.extents_from(stripe.start).map(|it| it.0);
            let later = others().filter(|it| it.end > stripe.start && !it.is_empty());
            match objects().take(1).chain(later).map(|it| it.start).min() {
                None => return Ok(Vec::new()),
                Some(start) if start >= stripe.end => chunk = start,
                Some(_) => {
                    let mut covered = RangeSet::default();
                    let objects = objects();
                    for it in objects
                        .take_while(|it| it.start < stripe.end)
                        .chain(others())
                    {
                        covered.insert(it.start.max(stripe.start)..it.end.min(stripe.end));
                    }
                    return Ok(covered.ranges_from(0).collect());
                }
            }
        }
    }

    /// Examines a slice at the start of `window`. Returns the chunks that are in use there, and the end of the slice.
    fn used_slice(&self, window: Range<u64>) -> ObjectStoreResult<(RangeSet, u64)> {
        self.check_objects()?;
        let mut used = RangeSet::default();
        let mut end = window.end;
        self.reservations()?.ranges().for_each(|it| used.insert(it));
        let objects = self.objects.extents_from(window.start).map(|it| it.0);
        for (index, chunks) in objects.take_while(|it| it.start < window.end).enumerate() {
            used.insert(chunks.clone());
            if index == SLICE_RECORDS {
                end = end.min(chunks.end);
                break;
            }
        }
        Ok((used, end))
    }

    /// Searches a slice at the start of `window` for free chunks. It leaves out those that are in `garbage` again,
    /// because they may have lost their user only just now.
    pub(crate) fn find_free(&self, window: Range<u64>) -> ObjectStoreResult<FreeChunks> {
        let (used, end) = self.used_slice(window.clone())?;
        let free = used.gaps(window.start..end).into_iter();
        Ok(FreeChunks {
            ranges: free.flat_map(|it| self.garbage.gaps(it)).collect(),
            end,
            arena: self.reservations()?.arena,
        })
    }

    /// Finds the largest free range. This visits every extent, but is needed only when the arena is exhausted.
    pub fn largest_free(&self) -> ObjectStoreResult<Range<u64>> {
        let mut window = 0..self.reservations()?.chunk_count;
        let mut largest = 0..0;
        while !window.is_empty() {
            // A slice ends with a used chunk, so it splits no free range.
            let (used, end) = self.used_slice(window.clone())?;
            let free = used.gaps(window.start..end).into_iter().chain([largest]);
            largest = free.max_by_key(|it| it.end - it.start).unwrap_or(0..0);
            window.start = end;
        }
        Ok(largest)
    }
}

/// The result of [`SpaceMap::find_free`].
pub(crate) struct FreeChunks {
    pub ranges: Vec<Range<u64>>,
    /// Where the search continues.
    pub end: u64,
    /// The ranges stay free for as long as this is the arena.
    pub arena: ChunkArena,
}
