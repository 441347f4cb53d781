//! Objects: immutable data, written first and then published in the catalog.
//!
//! Invariant: an object becomes visible as a whole, once each of its chunks is on a majority of replicas.

use crate::catalog::{Catalog, CatalogEdit, LOOKUP_PAGES};
use crate::chunk::{
    BLOCK_BYTES, BlockStamp, CHUNK_BYTES, ChunkSpan, StampedBlocks, shard_of, stamp_blocks,
};
use crate::error::{ObjectStoreError, ObjectStoreResult};
use crate::hasher::{OffloadedHasher, wait_for_batch};
use crate::lease::{LeaseField, LeaseKind};
use crate::map::ChunkExtent;
use crate::node::ObjectNode;
use crate::s3::ObjectAttributes;
use crate::share::BucketReservation;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::rc::Rc;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::{ControlFlow, Range};
use md5::{Digest, Md5};
use rayos_base::digest::Hex;
use rayos_base::offload::Batch;
use rayos_base::oneshot::Receiver;
use rayos_base::sorted::{SortedMap, SortedSet};
use rayos_base::task::SemaphorePermit;
use serde::{Deserialize, Serialize};

/// Number of chunks that every reader may fetch ahead. All readers share a budget for more.
const READ_AHEAD_MIN: usize = 3;

/// Catalog record of an object, a part, or a multipart upload (which has no extents).
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct ObjectRecord {
    pub extents: Vec<ChunkExtent>,
    pub etag: String,
    pub modified_secs: u64,
    /// Header lines that a GET returns.
    pub headers: String,
    /// Whether every replica has acknowledged all chunks. If so, the replicas need to be compared only during a move or
    /// a scrub.
    pub is_replicated: bool,
    pub attributes: ObjectAttributes,
}

#[derive(Clone, Default)]
pub struct ObjectName {
    pub bucket: String,
    pub key: String,
}

/// An object that is being written. If it is dropped, its data is collected as garbage.
pub struct ObjectWriter {
    node: ObjectNode,
    pub(crate) lease: LeaseField,
    pub(crate) extent: ChunkExtent,
    written: u64,
    md5: OffloadedHasher<Md5>,
    writes: VecDeque<Receiver<ObjectStoreResult<Misses>>>,
    misses: Misses,
    /// `None` for admins and the kernel.
    reservation: Option<Rc<BucketReservation>>,
}

/// The node and the shard of each replica that has not acknowledged a write.
type Misses = SortedSet<(u8, usize)>;

pub struct ObjectReader {
    node: ObjectNode,
    extents: VecDeque<ChunkExtent>,
    /// The byte range that has yet to be requested. Offsets count from the start of the first extent.
    bytes: Range<u64>,
    reads: VecDeque<(Receiver<ObjectStoreResult<StampedBlocks>>, Range<usize>)>,
    /// A permit for each read beyond `READ_AHEAD_MIN`.
    permits: Vec<SemaphorePermit>,
}

impl ObjectRecord {
    pub fn size_bytes(&self) -> u64 {
        self.extents.iter().map(|it| it.bytes).sum()
    }
}

pub fn check_name(name: &str) -> ObjectStoreResult<()> {
    let is_valid = name
        .bytes()
        .all(|it| matches!(it, b'a'..=b'z' | b'0'..=b'9' | b'.' | b'-'));
    if !is_valid || !(3..=63).contains(&name.len()) {
        return Err(ObjectStoreError::BadName);
    }
    Ok(())
}

impl ObjectName {
    pub fn parse(path: &str) -> Self {
        let path = path.trim_prefix('/');
        let (bucket, key) = path.split_once('/').unwrap_or((path, ""));
        Self {
            bucket: bucket.into(),
            key: key.into(),
        }
    }

    pub fn catalog_field(&self) -> String {
        format!("o/{}/{}", self.bucket, self.key)
    }

    pub(crate) fn bucket_field(&self) -> String {
        format!("b/{}", self.bucket)
    }

    fn change_field(&self) -> String {
        format!("t/{}", self.bucket)
    }

    pub(crate) fn check_bucket(&self, catalog: &Catalog<'_>) -> ObjectStoreResult<()> {
        if !catalog.table.contains(self.bucket_field().as_bytes()) {
            return Err(ObjectStoreError::NoBucket);
        }
        Ok(())
    }

    pub fn find_record(&self, catalog: &Catalog<'_>) -> ObjectStoreResult<ObjectRecord> {
        self.check_bucket(catalog)?;
        catalog
            .get_record(&self.catalog_field())?
            .ok_or(ObjectStoreError::NoObject)
    }

    pub(crate) fn put(
        &self,
        node: &ObjectNode,
        edit: &mut CatalogEdit<'_>,
        object: &ObjectRecord,
    ) -> ObjectStoreResult<()> {
        edit.require(&self.bucket_field(), ObjectStoreError::NoBucket)?;
        edit.set(&self.change_field(), &node.state().unique_id());
        edit.set(&self.catalog_field(), object);
        Ok(())
    }

    pub(crate) fn create_bucket(
        &self,
        edit: &mut CatalogEdit<'_>,
        wall_secs: u64,
    ) -> ObjectStoreResult<()> {
        check_name(&self.bucket)?;
        if !edit.depend_on(&self.bucket_field()) {
            edit.set(&self.bucket_field(), &wall_secs);
        }
        Ok(())
    }

    pub(crate) fn delete_bucket(&self, edit: &mut CatalogEdit<'_>) -> ObjectStoreResult<()> {
        edit.require(&self.bucket_field(), ObjectStoreError::NoBucket)?;
        // Retry the transaction if an object is added concurrently.
        edit.depend_on(&self.change_field());
        edit.remove(&self.change_field());
        edit.remove(&self.bucket_field());
        edit.catalog
            .find_map(self.catalog_field().as_bytes(), &[], Some)?
            .map_or(Ok(()), |_| Err(ObjectStoreError::NotEmpty))
    }
}

/// Names, each with its record, or with `None` if it is a common prefix.
pub type ListedNames<'a> = SortedMap<&'a str, Option<&'a [u8]>>;

/// Selects one page of a listing.
#[derive(Default)]
pub struct ListingQuery<'a> {
    pub prefix: &'a str,
    pub delimiter: &'a str,
    pub after: &'a str,
    pub limit: usize,
}

impl ListingQuery<'_> {
    /// Returns the first names below `folder`, and whether more may follow. If they are spread over many pages of the
    /// catalog, there are fewer than the limit, but at least one.
    pub fn list<'a>(
        &self,
        catalog: &Catalog<'a>,
        folder: &str,
    ) -> ObjectStoreResult<(ListedNames<'a>, bool)> {
        let mut names = SortedMap::new();
        let prefix = [folder, self.prefix].concat();
        let mut first = [folder, self.after].concat().into_bytes();

        loop {
            let stop = catalog.find_map(prefix.as_bytes(), &first, |(field, record)| {
                let key = str::from_utf8(&field[folder.len()..]).ok()?;
                let (name, record) = match key[self.prefix.len()..]
                    .split_once(self.delimiter)
                    .filter(|_| !self.delimiter.is_empty())
                {
                    Some((_, below)) => (&key[..key.len() - below.len()], None),
                    None => (key, Some(record)),
                };
                if name > self.after {
                    if names.len() == self.limit {
                        return Some(ControlFlow::Break(()));
                    }
                    names.insert(name, record);
                }
                record.is_none().then_some(ControlFlow::Continue(name))
            });

            let is_long = catalog.load_count >= LOOKUP_PAGES && !names.is_empty();
            first = match stop {
                // Seek past the common prefix. UTF-8 has no byte 0xff.
                Ok(Some(ControlFlow::Continue(name))) => {
                    [folder.as_bytes(), name.as_bytes(), &[0xff]].concat()
                }
                Err(ObjectStoreError::PageMiss) if is_long => return Ok((names, true)),
                stop => return Ok((names, stop?.is_some() && self.limit > 0)),
            };
        }
    }
}

impl ObjectWriter {
    pub async fn begin(node: &ObjectNode, bytes: u64) -> ObjectStoreResult<Self> {
        Self::allocate(node, LeaseKind::Objects, bytes).await
    }

    /// Like `begin`, within the share of a bucket.
    pub(crate) async fn begin_in(
        node: &ObjectNode,
        bucket: &str,
        bytes: u64,
    ) -> ObjectStoreResult<Self> {
        let reservation = node.reserve(bucket, bytes)?;
        let mut writer = Self::begin(node, bytes).await?;
        writer.reservation = Some(reservation);
        Ok(writer)
    }

    /// Writes a page of the catalog, which the caller publishes.
    pub(crate) async fn write_page(node: &ObjectNode, page: &[u8]) -> ObjectStoreResult<Self> {
        let mut writer = Self::allocate(node, LeaseKind::Pages, page.len() as u64).await?;
        for chunk in page.chunks(CHUNK_BYTES) {
            writer.write_unhashed(chunk.into(), None).await?;
        }
        writer.wait_for_writes(0).await.map(|()| writer)
    }

    async fn allocate(node: &ObjectNode, kind: LeaseKind, bytes: u64) -> ObjectStoreResult<Self> {
        let (lease, extent) = node.allocate(kind, bytes).await?;
        Ok(Self {
            node: node.clone(),
            lease,
            extent,
            written: 0,
            md5: OffloadedHasher::new(Md5::new()),
            writes: VecDeque::new(),
            misses: Misses::new(),
            reservation: None,
        })
    }

    /// Number of bytes that the next `write` expects; `None` at the end.
    pub fn next_chunk_len(&self) -> Option<usize> {
        Some(CHUNK_BYTES.min((self.extent.bytes - self.written) as usize)).filter(|it| *it > 0)
    }

    pub async fn write(&mut self, data: Vec<u8>) -> ObjectStoreResult<()> {
        // Other nodes do not know the reservation, and may have given the space away.
        if let Some(reservation) = &self.reservation {
            self.node.check_bucket_share(&reservation.bucket, 0)?;
        }
        self.md5.ready(&self.node.tasks).await;
        let stamping = self.hash(&data);
        self.write_unhashed(data, stamping).await
    }

    /// Updates the MD5. If a job does that for a full chunk, a second one stamps the blocks of the same copy.
    fn hash(&mut self, data: &[u8]) -> Option<Batch<Vec<BlockStamp>>> {
        let update = |md5: &mut Md5, data: &[u8]| md5.update(data);
        let state = self.node.state();
        let offload = state.offload.as_ref().filter(|it| it.accepts(data.len()));
        if offload.is_none() || data.len() != CHUNK_BYTES {
            self.md5.update(data, offload, update);
            return None;
        }
        let copy = Arc::<[u8]>::from(data);
        self.md5.update(copy.clone(), offload, update);
        let epoch = self.extent.epoch;
        Some(offload?.spawn(CHUNK_BYTES, move || stamp_blocks(epoch, &copy)))
    }

    async fn write_unhashed(
        &mut self,
        data: Vec<u8>,
        stamping: Option<Batch<Vec<BlockStamp>>>,
    ) -> ObjectStoreResult<()> {
        let slot = self.node.quorum().transfer_slot(true).await?;
        let span = ChunkSpan {
            chunk: self.extent.first + self.written / CHUNK_BYTES as u64,
            first: 0,
            count: data.len().div_ceil(BLOCK_BYTES),
        };
        self.written += data.len() as u64;

        let epoch = self.extent.epoch;
        let lease = self.lease.clone();
        self.writes.push_back(self.node.spawn(async move |node| {
            let blocks = match stamping {
                Some(batch) => {
                    wait_for_batch(&batch, &node.tasks).await;
                    StampedBlocks {
                        stamps: batch.finish(),
                        data: data.into(),
                    }
                }
                None => StampedBlocks::of_object(epoch, data),
            };

            let result = node.quorum().replicate(span, &blocks).await;
            node.quorum().count_write(result.is_ok(), blocks.data.len());
            let mut round = result?;
            round.finish().await;
            node.quorum().release(slot);
            drop(lease);
            Ok(round
                .silent_nodes()
                .map(|it| (it, shard_of(span.chunk)))
                .collect())
        }));

        // Limit the writes in flight, so that other uploads get transfer slots.
        self.wait_for_writes(self.node.quorum().window() / 2 - 1)
            .await
    }

    async fn wait_for_writes(&mut self, left_max: usize) -> ObjectStoreResult<()> {
        while self.writes.len() > left_max
            && let Some(write) = self.writes.pop_front()
        {
            self.misses.extend(self.node.wait_result(write).await?);
        }
        Ok(())
    }

    pub(crate) async fn md5(&mut self) -> [u8; 16] {
        self.md5.ready(&self.node.tasks).await;
        self.md5.state().finalize().into()
    }

    /// Publishes the object with the metadata of `original`, whose ETag may be that of a multipart upload.
    pub async fn publish_as(
        self,
        name: ObjectName,
        original: ObjectRecord,
    ) -> ObjectStoreResult<()> {
        let put: Rc<PublishFn> = Rc::new(move |node, edit, written| {
            let mut object = original.clone();
            object.extents = written.extents.clone();
            object.is_replicated = written.is_replicated;
            name.put(node, edit, &object)
        });
        self.publish(String::new(), put).await.map(drop)
    }

    /// Waits for pending writes, then calls `name` to add the finished object to the catalog.
    pub(crate) async fn publish(
        mut self,
        headers: String,
        name: Rc<PublishFn>,
    ) -> ObjectStoreResult<ObjectRecord> {
        self.wait_for_writes(0).await?;
        let etag = Hex(&self.md5().await).to_string();
        let modified_secs = self.node.state().wall_secs;
        let object = ObjectRecord {
            extents: [self.extent].into(),
            etag,
            modified_secs,
            headers,
            is_replicated: self.is_replicated(),
            attributes: ObjectAttributes::default(),
        };
        let node = self.node.clone();
        let lease = self.lease.clone();
        let published = object.clone();
        let publish = move |edit: &mut CatalogEdit<'_>| {
            edit.require(&lease, ObjectStoreError::NoCatalog)?;
            name(&node, edit, &object)
        };
        let result = self.node.catalog.edit(publish).await;
        self.record_misses();
        result.map(|()| published)
    }

    pub(crate) fn is_replicated(&self) -> bool {
        self.misses.is_empty()
    }

    /// Follows the publication. A comparison skips leases, so an earlier one has not repaired these replicas.
    pub(crate) fn record_misses(self) {
        for (node, shard) in self.misses {
            self.node.record_miss(node, shard);
        }
    }
}

pub type PublishFn =
    dyn Fn(&ObjectNode, &mut CatalogEdit<'_>, &ObjectRecord) -> ObjectStoreResult<()>;

impl ObjectReader {
    pub fn new(node: &ObjectNode, object: &ObjectRecord, bytes: Range<u64>) -> Self {
        Self {
            node: node.clone(),
            extents: object.extents.clone().into(),
            bytes,
            reads: VecDeque::new(),
            permits: Vec::new(),
        }
    }

    pub async fn next(&mut self) -> ObjectStoreResult<Option<Vec<u8>>> {
        while !self.bytes.is_empty()
            && let Some(extent) = self.extents.front()
        {
            let Range { start, end } = self.bytes;
            if start >= extent.bytes {
                self.bytes = start - extent.bytes..end - extent.bytes;
                self.extents.pop_front();
                continue;
            }

            if self.reads.len() >= READ_AHEAD_MIN {
                // Leave transfer slots for other readers.
                let quorum = self.node.quorum();
                match quorum.try_read_ahead() {
                    Some(permit) if self.reads.len() < quorum.window() / 2 => {
                        self.permits.push(permit)
                    }
                    _ => break,
                }
            }

            let offset = start as usize % CHUNK_BYTES;
            let skipped = start as usize % BLOCK_BYTES;
            let length = (CHUNK_BYTES - offset).min((end.min(extent.bytes) - start) as usize);
            let span = ChunkSpan {
                chunk: extent.first + start / CHUNK_BYTES as u64,
                first: offset / BLOCK_BYTES,
                count: (skipped + length).div_ceil(BLOCK_BYTES),
            };
            self.reads.push_back((
                self.node.quorum().read(span, extent.epoch),
                skipped..skipped + length,
            ));
            self.bytes.start += length as u64;
        }

        let Some((read, wanted)) = self.reads.pop_front() else {
            return Ok(None);
        };
        let result = self.node.wait_result(read).await;
        self.permits.pop();

        let mut data = Rc::unwrap_or_clone(result?.data);
        data.truncate(wanted.end);
        data.drain(..wanted.start);
        Ok(Some(data))
    }
}

impl ObjectNode {
    /// Stores an object that is in memory, and creates its bucket if need be.
    pub async fn put_object(
        &self,
        name: ObjectName,
        data: &[u8],
    ) -> ObjectStoreResult<ObjectRecord> {
        let wall_secs = self.state().wall_secs;
        self.create_bucket(name.clone(), wall_secs).await?;
        let mut writer = ObjectWriter::begin(self, data.len() as u64).await?;
        for chunk in data.chunks(CHUNK_BYTES) {
            writer.write(chunk.into()).await?;
        }
        writer
            .publish(
                String::new(),
                Rc::new(move |node, edit, object| name.put(node, edit, object)),
            )
            .await
    }

    /// Creates a bucket unless it exists.
    pub async fn create_bucket(&self, name: ObjectName, wall_secs: u64) -> ObjectStoreResult<()> {
        self.catalog
            .edit(move |edit| name.create_bucket(edit, wall_secs))
            .await
    }

    /// Returns up to 500 further names and records in a folder of the catalog.
    pub async fn list_records(
        &self,
        folder: &'static str,
        prefix: String,
        after: String,
    ) -> ObjectStoreResult<Vec<(String, Vec<u8>)>> {
        let list = move |catalog: &Catalog<'_>| {
            let query = ListingQuery {
                prefix: &prefix,
                after: &after,
                limit: 500,
                ..ListingQuery::default()
            };
            let page = query.list(catalog, folder)?.0.into_iter();
            Ok(Vec::from_iter(
                page.filter_map(|it| Some((it.0.into(), it.1?.into()))),
            ))
        };
        self.catalog.look_up(list).await
    }

    pub async fn find_object(&self, name: ObjectName) -> ObjectStoreResult<ObjectRecord> {
        self.catalog
            .look_up(move |catalog| name.find_record(catalog))
            .await
    }

    /// Reads up to `bytes_max` bytes from the start of an object.
    pub async fn read_object(
        &self,
        object: &ObjectRecord,
        bytes_max: u64,
    ) -> ObjectStoreResult<Vec<u8>> {
        let mut reader = ObjectReader::new(self, object, 0..bytes_max);
        let mut data = Vec::new();
        while let Some(chunk) = reader.next().await? {
            data.extend_from_slice(&chunk);
        }
        Ok(data)
    }
}
