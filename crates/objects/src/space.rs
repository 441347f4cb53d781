//! The space map: an index from chunks to the catalog's records that use them.
//!
//! It is built from a scan of the catalog, a slice at a time, and then follows the catalog's changes. It is not stored.
//! Invariant: a chunk that loses a user is added to `garbage`.

use crate::catalog::{
    Catalog, CatalogChanges, MAP_FIELD, NEXT_FIELD, decode, fields_from, get_record,
};
use crate::chunk::stripe_from;
use crate::error::{ObjectStoreError, ObjectStoreResult};
use crate::map::{ChunkArena, ChunkExtent, PlacementMap};
use crate::objects::ObjectRecord;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::mem::take;
use core::ops::Range;

/// The number of records that one step scans, and of extents that one search for garbage passes.
const SLICE_RECORDS: usize = 256;

/// A set of chunks, as disjoint ranges. It maps the end of each range to its start.
#[derive(Default)]
pub(crate) struct ChunkSet(BTreeMap<u64, u64>);

impl ChunkSet {
    pub(crate) fn insert(&mut self, Range { mut start, mut end }: Range<u64>) {
        if start >= end {
            return;
        }
        while let Some((&other_end, &other_start)) = self.0.range(start..).next()
            && other_start <= end
        {
            self.0.remove(&other_end);
            (start, end) = (start.min(other_start), end.max(other_end));
        }
        self.0.insert(end, start);
    }

    pub(crate) fn pop_first(&mut self) -> Option<Range<u64>> {
        self.0.pop_first().map(|(end, start)| start..end)
    }

    /// The ranges that end after `chunk`.
    fn ranges_from(&self, chunk: u64) -> impl Iterator<Item = Range<u64>> {
        self.0.range(chunk + 1..).map(|(end, start)| *start..*end)
    }

    /// The parts of `window` that are not in the set.
    fn gaps(&self, window: Range<u64>) -> Vec<Range<u64>> {
        let (mut gaps, mut start) = (Vec::new(), window.start);
        let ranges = self.ranges_from(window.start);
        for range in ranges.take_while(|it| it.start < window.end) {
            gaps.extend((start < range.start).then_some(start..range.start));
            start = range.end;
        }
        gaps.extend((start < window.end).then_some(start..window.end));
        gaps
    }
}

/// Extents that are equal or disjoint, each with its number of records. Copies of an object share their extents.
///
/// The key is the end, the start and the epoch. Chunk numbers have 32 bits here, because there is an entry per object.
#[derive(Default)]
struct ExtentCounts(BTreeMap<(u32, u32, u64), u32>);

impl ExtentCounts {
    fn add(&mut self, extent: ChunkExtent, delta: i32) {
        let Range { start, end } = extent.chunks();
        let key = (end as u32, start as u32, extent.epoch);
        let count = self.0.entry(key).or_default();
        *count = count.saturating_add_signed(delta);
        if *count == 0 || start == end {
            self.0.remove(&key);
        }
    }

    /// The extents that end after `chunk`, each with its epoch.
    fn extents_from(&self, chunk: u64) -> impl Iterator<Item = (Range<u64>, u64)> {
        let extents = self.0.range((chunk as u32 + 1, 0, 0)..);
        extents.map(|(&(end, start, epoch), _)| {
            #[cfg(test)]
            crate::tests::count_visit();
            (start.into()..end.into(), epoch)
        })
    }
}

/// The chunks that are not those of objects or parts.
struct Reservations {
    volumes: Vec<ChunkExtent>,
    leases: Vec<ChunkExtent>,
    arena: ChunkArena,
    /// The part of the arena that has not been allocated.
    rest: Range<u64>,
    chunk_count: u64,
}

impl Reservations {
    fn read(catalog: &Catalog) -> ObjectStoreResult<Self> {
        let map: PlacementMap =
            get_record(catalog, MAP_FIELD)?.ok_or(ObjectStoreError::NoCatalog)?;
        let mut leases = Vec::new();
        for (_, record) in fields_from(catalog, b"w/").take_while(|it| it.0.starts_with(b"w/")) {
            leases.append(&mut decode(record)?.0);
        }
        Ok(Self {
            volumes: map.volumes.values().map(|it| it.extent).collect(),
            leases,
            arena: map.arena,
            rest: get_record(catalog, NEXT_FIELD)?.unwrap_or(0)..map.arena.end,
            chunk_count: map.chunks.min(crate::chunk::CHUNK_COUNT),
        })
    }

    fn ranges(&self) -> impl Iterator<Item = Range<u64>> {
        let extents = self.volumes.iter().chain(&self.leases);
        extents.map(ChunkExtent::chunks).chain([self.rest.clone()])
    }
}

/// The chunks that a comparison of replicas covers.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Coverage {
    /// Volumes, objects, parts and leases.
    Used,
    /// Volumes, and the objects and parts that not every replica has acknowledged.
    Unconfirmed,
}

#[derive(Default)]
pub struct SpaceMap {
    objects: ExtentCounts,
    unconfirmed: ExtentCounts,
    pub(crate) unconfirmed_fields: BTreeSet<Box<[u8]>>,
    /// `None` if one of their records cannot be decoded.
    reservations: Option<Reservations>,
    /// The number of objects and parts that cannot be decoded.
    unreadable: usize,
    /// The scan has passed the fields before this one.
    next_field: Vec<u8>,
    is_complete: bool,
    /// Chunks that may be unused, and may still have data on this node's disk.
    pub(crate) garbage: ChunkSet,
    /// Whether an upload may have lost its bucket, or a part its upload.
    pub(crate) may_have_orphans: bool,
}

impl SpaceMap {
    /// Applies the changes since the last call, and continues the scan. Starts over if the changes are unknown.
    pub fn update(&mut self, catalog: &Catalog, changes: Option<CatalogChanges>) {
        if changes.is_none() {
            *self = Self::default();
        }
        let mut has_new_reservations = false;
        for (field, old) in changes.unwrap_or_default() {
            let new = catalog.get(&field);
            match &*field {
                [b'w', b'/', ..] => has_new_reservations = true,
                [b'b' | b'u', b'/', ..] => self.may_have_orphans = true,
                it if it == MAP_FIELD.as_bytes() || it == NEXT_FIELD.as_bytes() => {
                    has_new_reservations = true;
                }
                it if self.is_complete || *it < *self.next_field => {
                    for (record, delta) in [(old.as_ref(), -1), (new, 1)] {
                        self.count(it, record.map(|it| &**it), delta);
                    }
                }
                _ => {}
            }
        }
        if !self.is_complete {
            self.scan(catalog);
            has_new_reservations = self.is_complete;
        }
        if has_new_reservations {
            self.read_reservations(catalog);
        }
    }

    fn scan(&mut self, catalog: &Catalog) {
        let start = take(&mut self.next_field);
        let mut fields = fields_from(catalog, &start);
        for (field, record) in fields.by_ref().take(SLICE_RECORDS) {
            self.count(field, Some(record), 1);
        }
        match fields.next() {
            Some((field, _)) => self.next_field = field.into(),
            None => (self.is_complete, self.may_have_orphans) = (true, true),
        }
    }

    fn count(&mut self, field: &[u8], record: Option<&[u8]>, delta: i32) {
        let ([b'o' | b'p', b'/', ..], Some(record)) = (field, record) else {
            return;
        };
        let Ok((object, _)) = decode::<ObjectRecord>(record) else {
            self.unreadable = self.unreadable.saturating_add_signed(delta as isize);
            return;
        };
        if delta < 0 {
            self.unconfirmed_fields.remove(field);
        } else if !object.is_replicated {
            self.unconfirmed_fields.insert(field.into());
        }
        for extent in object.extents {
            self.objects.add(extent, delta);
            if !object.is_replicated {
                self.unconfirmed.add(extent, delta);
            }
            if delta < 0 {
                self.garbage.insert(extent.chunks());
            }
        }
    }

    fn read_reservations(&mut self, catalog: &Catalog) {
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

    pub const fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Fails unless the user of every chunk is known.
    fn reservations(&self) -> ObjectStoreResult<&Reservations> {
        match &self.reservations {
            _ if !self.is_complete => Err(ObjectStoreError::NoCatalog),
            Some(reservations) if self.unreadable == 0 => Ok(reservations),
            _ => Err(ObjectStoreError::OtherVersion),
        }
    }

    /// The epoch of the object, part or lease that contains `chunk`.
    pub fn epoch_at(&self, chunk: u64) -> ObjectStoreResult<Option<u64>> {
        let leases = self.reservations()?.leases.iter();
        let object = self.objects.extents_from(chunk).take(1);
        let mut extents = object.chain(leases.map(|it| (it.chunks(), it.epoch)));
        Ok(extents.find(|it| it.0.contains(&chunk)).map(|it| it.1))
    }

    /// Finds the first stripe of `shard`, from `chunk` on, that has covered chunks. Returns the ranges of these chunks,
    /// or none at the end of the address space.
    pub(crate) fn next_stripe(
        &self,
        coverage: Coverage,
        shard: usize,
        mut chunk: u64,
    ) -> ObjectStoreResult<Vec<Range<u64>>> {
        let reservations = self.reservations()?;
        let (objects, leases) = match coverage {
            Coverage::Used => (&self.objects, &reservations.leases[..]),
            Coverage::Unconfirmed => (&self.unconfirmed, &[][..]),
        };
        let others = || {
            let extents = reservations.volumes.iter().chain(leases);
            extents.map(ChunkExtent::chunks)
        };
        loop {
            let stripe = stripe_from(shard, chunk);
            let objects = || objects.extents_from(stripe.start).map(|it| it.0);
            let later = others().filter(|it| it.end > stripe.start && !it.is_empty());
            match objects().take(1).chain(later).map(|it| it.start).min() {
                None => return Ok(Vec::new()),
                Some(start) if start >= stripe.end => chunk = start,
                Some(_) => {
                    let (mut covered, objects) = (ChunkSet::default(), objects());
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
    fn used_slice(&self, window: Range<u64>) -> ObjectStoreResult<(ChunkSet, u64)> {
        let (mut used, mut end) = (ChunkSet::default(), window.end);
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
        let (mut window, mut largest) = (0..self.reservations()?.chunk_count, 0..0);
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
