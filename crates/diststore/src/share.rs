//! Shares of the disks, for the objects of a bucket and the volumes of a user.
//!
//! A volume is charged with its size, so that no write has to be refused, and a snapshot with its changes. A bucket is
//! charged with its objects and parts, and with the uploads through this node. Those through other nodes only lower
//! what is free.

use crate::chunk::{BLOCK_BYTES, CHUNK_BYTES};
use crate::error::{ObjectStoreError, ObjectStoreResult};
use crate::map::ChunkExtent;
use crate::node::ObjectNode;
use crate::volume::VolumeRecord;
use crate::{DISTSTORE_SHARDS, DISTSTORE_VOLUMES_MAX, ObjectRecord};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::rc::{Rc, Weak};
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::share::ShareUsage;
use rayos_base::time::{Duration, Instant};

/// How long a refused bucket counts as full.
const REFUSAL_TIME: Duration = Duration::from_secs(60);

/// The stored bytes that the catalog's records stand for. A copy of an object counts again.
#[derive(Default)]
pub(crate) struct DataUsage {
    pub(crate) buckets: BTreeMap<Box<[u8]>, u64>,
    pub(crate) object_bytes: u64,
}

/// Space for an object that is not in the catalog yet. Dropping it frees the space.
pub struct BucketReservation {
    pub(crate) bucket: String,
    stored_bytes: u64,
}

#[derive(Default)]
pub(crate) struct BucketReservations {
    held: Vec<Weak<BucketReservation>>,
    refused_bucket: String,
    refused_until: Instant,
}

/// What data takes of a disk: whole blocks, and a header for each chunk.
const fn stored_bytes(bytes: u64) -> u64 {
    let blocks = bytes.div_ceil(BLOCK_BYTES as u64) + bytes.div_ceil(CHUNK_BYTES as u64);
    blocks.saturating_mul(BLOCK_BYTES as u64)
}

/// The overhead of chunks also covers the block maps of images.
fn volume_charge(record: &VolumeRecord) -> u64 {
    stored_bytes(record.charged_bytes())
}

impl DataUsage {
    /// Adds the data of an object or a part if `delta` is 1, and removes it if `delta` is -1.
    pub(crate) fn count_data(&mut self, field: &[u8], extents: &[ChunkExtent], delta: i32) {
        // The fields are `o/BUCKET/...` and `p/NUMBER/u/BUCKET/...`.
        let position = if field.starts_with(b"p/") { 3 } else { 1 };
        let Some(bucket) = field.split(|it| *it == b'/').nth(position) else {
            return;
        };
        let bytes: u64 = extents.iter().map(|it| stored_bytes(it.bytes)).sum();
        let change = bytes.cast_signed() * i64::from(delta);
        self.object_bytes = self.object_bytes.saturating_add_signed(change);
        let held = self.buckets.remove(bucket).unwrap_or(0);
        let held = held.saturating_add_signed(change);
        if held > 0 {
            self.buckets.insert(bucket.into(), held);
        }
    }
}

impl ObjectNode {
    /// The size and the use of the disks, without the replicas' further copies. All shards get equal parts of the data,
    /// so the node with the least space for each of its shards decides.
    pub fn disk_usage(&self) -> ShareUsage {
        let map = self.map();
        let mut shard_counts = [0; 1 << u8::BITS];
        for member in map.shards.iter().flat_map(|it| it.next_members()) {
            shard_counts[usize::from(member.node)] += 1;
        }

        let mut pool_bytes = u64::MAX;
        let mut size_bytes = u64::MAX;
        let mut free_bytes = u64::MAX;
        for (number, node) in map.nodes.iter() {
            let count = shard_counts[usize::from(*number)];
            if count == 0 {
                continue;
            }
            let of_all = |bytes: u64| (bytes / count).saturating_mul(DISTSTORE_SHARDS as u64);
            // A node that is down has to catch up later, so its size still counts.
            pool_bytes = pool_bytes.min(of_all(node.pool_bytes));
            if let Some(disk) = self.heartbeat_of(*number).and_then(|it| it.disk) {
                size_bytes =
                    size_bytes.min(of_all(disk.used_bytes.saturating_add(disk.free_bytes)));
                free_bytes = free_bytes.min(of_all(disk.free_bytes));
            }
        }

        let capacity = size_bytes.min(pool_bytes);
        ShareUsage {
            what: "bytes of distributed storage",
            capacity,
            total: capacity.min(size_bytes - free_bytes),
            own: 0,
        }
    }

    /// The use by `bucket`, and by all. That includes what is promised, but not written yet.
    fn space_usage(&self, bucket: Option<&str>) -> ShareUsage {
        let disks = self.disk_usage();
        let data = &self.catalog.space.borrow().data;
        let stored = bucket.and_then(|it| data.buckets.get(it.as_bytes()));
        let mut own = stored.copied().unwrap_or(0);
        // The copies that an admin makes are unlimited, and take no space.
        let others = data.object_bytes.saturating_sub(own).min(disks.total);
        let volume_bytes =
            self.sum_volumes(&|it| it.user.as_ref().map_or(0, |_| volume_charge(it)));
        let mut promised = (own + others).saturating_add(volume_bytes);
        let state = self.state();
        for upload in state.reservations.held.iter().filter_map(Weak::upgrade) {
            promised = promised.saturating_add(upload.stored_bytes);
            if bucket == Some(upload.bucket.as_str()) {
                own += upload.stored_bytes;
            }
        }
        ShareUsage {
            total: disks.total.max(promised),
            own,
            ..disks
        }
    }

    /// Fails unless the share of a bucket has room for `added_bytes` more on the disks.
    pub(crate) fn check_bucket_share(
        &self,
        bucket: &str,
        added_bytes: u64,
    ) -> ObjectStoreResult<()> {
        let usage = self.space_usage(Some(bucket)).plus(added_bytes);
        if usage.check().is_ok() {
            return Ok(());
        }
        let reservations = &mut self.state().reservations;
        reservations.refused_bucket = bucket.into();
        reservations.refused_until = self.now() + REFUSAL_TIME;
        Err(ObjectStoreError::BucketShare)
    }

    /// Fails unless the share of a bucket has room for a copy of `object`.
    pub(crate) fn check_copy(&self, bucket: &str, object: &ObjectRecord) -> ObjectStoreResult<()> {
        self.check_bucket_share(bucket, stored_bytes(object.size_bytes()))
    }

    /// Takes space for a new object from the share of its bucket.
    pub fn reserve(&self, bucket: &str, bytes: u64) -> ObjectStoreResult<Rc<BucketReservation>> {
        let reservation = Rc::new(BucketReservation {
            bucket: bucket.into(),
            stored_bytes: stored_bytes(bytes),
        });
        self.check_bucket_share(bucket, reservation.stored_bytes)?;
        let held = &mut self.state().reservations.held;
        held.retain(|it| it.strong_count() > 0);
        held.push(Rc::downgrade(&reservation));
        Ok(reservation)
    }

    /// The bucket whose share has last refused an object on this node, if that was recently.
    pub fn full_bucket(&self) -> Option<String> {
        let reservations = &self.state().reservations;
        let is_recent = self.now() < reservations.refused_until;
        is_recent.then(|| reservations.refused_bucket.clone())
    }

    fn sum_volumes(&self, amount: &dyn Fn(&VolumeRecord) -> u64) -> u64 {
        let records = self.volumes().list();
        records
            .values()
            .map(|it| amount(it))
            .fold(0, u64::saturating_add)
    }

    /// Fails unless the volumes of `user` may have `added` more of what `amount` counts. Admins have no share.
    fn check_user_share(
        &self,
        user: Option<&str>,
        mut usage: ShareUsage,
        amount: fn(&VolumeRecord) -> u64,
        added: u64,
    ) -> ObjectStoreResult<()> {
        if user.is_none() {
            return Ok(());
        }
        usage.own = self.sum_volumes(&|it| {
            if it.user.as_deref() == user {
                amount(it)
            } else {
                0
            }
        });
        usage
            .plus(added)
            .check()
            .or(Err(ObjectStoreError::VolumeShare))
    }

    pub(crate) fn check_volume_share(
        &self,
        user: Option<&str>,
        added_bytes: u64,
    ) -> ObjectStoreResult<()> {
        self.check_user_share(
            user,
            self.space_usage(None),
            volume_charge,
            stored_bytes(added_bytes),
        )
    }

    pub(crate) fn check_volume_count(&self, user: Option<&str>) -> ObjectStoreResult<()> {
        let usage = ShareUsage {
            what: "distributed volumes",
            capacity: DISTSTORE_VOLUMES_MAX as u64,
            total: self.volumes().list().len() as u64,
            own: 0,
        };
        self.check_user_share(user, usage, |_| 1, 1)
    }
}
