//! Takes snapshots of several volumes at one instant, and deletes them.
//!
//! Each primary holds back its writes and has its replicas clone the head. Only when all have done so do writes go on.
//! So if a snapshot has a write, then the others have all writes that were acknowledged before that one began.

use super::{
    ALL_BLOCKS, ChangeBase, ImageOperation, VolumeCall, VolumeClient, VolumeReply, VolumeRequest,
    VolumeSnapshot,
};
use crate::chunk::BLOCK_BYTES;
use crate::error::{ObjectStoreError, ObjectStoreResult};
use crate::node::REQUEST_TIMEOUT;
use crate::quorum::ROUND_TIMEOUT;
use crate::repair::TRIES;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;
use core::cell::RefCell;
use core::mem::replace;
use rayos_base::time::Duration;

/// The number of volumes that one snapshot may cover.
pub const SNAPSHOT_VOLUMES_MAX: usize = 32;
const NAME_BYTES_MAX: usize = 64;
/// A snapshot that is still being taken after this long has lost its node.
const ABANDON_AFTER: Duration = Duration::from_secs(60);

/// A snapshot that is to be taken.
#[derive(Default)]
pub struct SnapshotRequest {
    pub volumes: Vec<String>,
    pub name: String,
    /// Becomes `VolumeSnapshot::label`.
    pub label: Option<u64>,
    /// Whether the snapshot must fit into the shares of the volumes' users.
    pub has_quota: bool,
    /// The snapshots that it may replace if it would exceed a limit, oldest first. They are deleted only once it exists.
    pub replaceable: Vec<SnapshotSet>,
}

/// The snapshots of several volumes that were taken at one instant.
#[derive(Clone)]
pub struct SnapshotSet {
    pub name: String,
    pub volumes: Vec<String>,
}

#[derive(Default)]
struct Reservation {
    parts: Vec<PendingSnapshot>,
    /// How many of `SnapshotRequest::replaceable` have to go.
    replaced_count: usize,
}

/// One volume's part of a snapshot that is being taken.
#[derive(Clone)]
struct PendingSnapshot {
    name: String,
    volume: u64,
    primary: u8,
    image: u64,
}

impl VolumeClient<'_> {
    /// Gives all the volumes a snapshot, or none of them. With `has_quota`, it must fit into their users' shares.
    pub async fn snapshot(
        &self,
        volumes: Vec<String>,
        name: String,
        has_quota: bool,
    ) -> ObjectStoreResult<()> {
        let request = SnapshotRequest {
            volumes,
            name,
            has_quota,
            ..SnapshotRequest::default()
        };
        self.take_snapshot(request).await
    }

    /// Like `snapshot`, with all options.
    pub async fn take_snapshot(&self, mut request: SnapshotRequest) -> ObjectStoreResult<()> {
        request.volumes.sort_unstable();
        request.volumes.dedup();
        if request.volumes.len() > SNAPSHOT_VOLUMES_MAX {
            return Err(ObjectStoreError::TooManyVolumes);
        }
        if !(1..=NAME_BYTES_MAX).contains(&request.name.len()) {
            return Err(ObjectStoreError::BadName);
        }

        let request = Rc::new(request);
        self.node.catalog.refresh().await?;
        for _ in 0..TRIES {
            // Let each volume have a session first, so that the others are not held back while it begins.
            for volume in &request.volumes {
                let probe = ImageOperation::ListChanges(0..1, ChangeBase::Empty);
                self.query(self.get(volume)?.id, None, probe).await?;
            }
            match self.try_snapshot(&request).await {
                Err(ObjectStoreError::NoQuorum) => {}
                result => return result,
            }
        }
        Err(ObjectStoreError::NoQuorum)
    }

    async fn try_snapshot(&self, request: &Rc<SnapshotRequest>) -> ObjectStoreResult<()> {
        let acquire = || self.state().snapshotting.try_acquire();
        let permit = self.node.tasks.timeout(REQUEST_TIMEOUT, acquire).await;
        let permit = permit.ok_or(ObjectStoreError::NoQuorum)?;
        let Reservation {
            parts,
            replaced_count,
        } = self.reserve_images(request.clone()).await?;

        let frozen = self.call_primaries(&parts, VolumeCall::Freeze).await;
        let thawed = self.call_primaries(&parts, VolumeCall::Thaw).await;
        let frozen = frozen?;
        thawed?;
        self.publish(parts.clone(), frozen, request.name.clone(), request.label)
            .await?;
        drop(permit);

        for set in &request.replaceable[..replaced_count] {
            let SnapshotSet { name, volumes } = set.clone();
            // The new snapshot exists in any case, and its caller must know that.
            let _ = self.delete_snapshots(volumes, name).await;
        }
        for part in parts {
            // If this fails, the snapshot stays charged in full.
            let _ = self.measure_charge(part.volume, part.image).await;
        }
        Ok(())
    }

    /// Names the new images in the catalog, so that no replica collects them.
    async fn reserve_images(&self, request: Rc<SnapshotRequest>) -> ObjectStoreResult<Reservation> {
        let reserved = Rc::new(RefCell::new(Reservation::default()));
        let result = reserved.clone();
        let edited = self.transact(move |node, edit| {
            let replaced_count = node.volumes().admit_snapshot(&request)?;
            let first = edit.allocate_images(request.volumes.len() as u64)?;

            let mut parts = Vec::new();
            let mut used_bytes = 0;
            for (image, volume) in (first..).zip(&request.volumes) {
                let mut record = edit.volume(volume)?;
                if record.snapshot(&request.name).is_ok() {
                    return Err(ObjectStoreError::Exists);
                }
                let user = record.user.as_deref().filter(|_| request.has_quota);
                used_bytes += record.used_bytes;
                node.check_volume_share(user, used_bytes)?;

                record.pending_image = Some(image);
                edit.set_volume(volume, &record);
                parts.push(PendingSnapshot {
                    name: volume.clone(),
                    volume: record.id,
                    primary: record.primary,
                    image,
                });
            }

            result.replace(Reservation {
                parts,
                replaced_count,
            });
            Ok(())
        });

        edited.await.map(|()| reserved.take())
    }

    async fn call_primaries(
        &self,
        parts: &[PendingSnapshot],
        call: fn(u64) -> VolumeCall,
    ) -> ObjectStoreResult<Vec<VolumeReply>> {
        let request =
            |it: &PendingSnapshot| (it.primary, VolumeRequest::new(it.volume, call(it.image)));
        let calls: Vec<_> = parts.iter().map(request).collect();
        let responses = self.call_all(&calls).await;
        responses.into_iter().map(|it| Ok(it?)).collect()
    }

    pub(super) async fn freeze(&self, volume: u64, image: u64) -> ObjectStoreResult<VolumeReply> {
        let primary = self.acting_primary(volume)?;
        let session = primary
            .session(self.node)
            .ok_or(ObjectStoreError::NoQuorum)?;
        let paused = session.pause_writes(ALL_BLOCKS).await?;

        let head = session.data.head;
        let links = session.holders(head)?;
        let create = ImageOperation::Create { origin: Some(head) };
        let responses = session
            .run_on_each(&links, image, &create, &Rc::default())
            .await;

        let mut reply = VolumeReply {
            term: session.data.term,
            ..VolumeReply::default()
        };
        let mut failure = ObjectStoreError::NoQuorum;
        for (link, response) in links.iter().zip(responses) {
            match response {
                Ok(_) => reply.holders.push(link.member),
                Err(fault) => failure = fault.into(),
            }
        }
        if reply.holders.len() < session.quorum()? {
            return Err(failure);
        }

        primary.state().frozen = Some((image, paused));
        // The node that takes the snapshot may die.
        self.node.spawn(async move |node| {
            node.tasks.sleep(ROUND_TIMEOUT).await;
            primary.state().frozen.take_if(|it| it.0 == image);
        });
        Ok(reply)
    }

    pub(super) fn thaw(&self, volume: u64, image: u64) -> ObjectStoreResult<VolumeReply> {
        let primary = self.acting_primary(volume)?;
        let frozen = primary.state().frozen.take_if(|it| it.0 == image);
        frozen.ok_or(ObjectStoreError::NoQuorum)?;
        Ok(VolumeReply::default())
    }

    async fn publish(
        &self,
        parts: Vec<PendingSnapshot>,
        frozen: Vec<VolumeReply>,
        name: String,
        label: Option<u64>,
    ) -> ObjectStoreResult<()> {
        let created_secs = self.node.state().wall_secs;
        let first = parts.first().map_or(0, |it| it.image);
        let images = first..first + parts.len() as u64;

        let published = self.transact(move |_, edit| {
            for (part, reply) in parts.iter().zip(&frozen) {
                let mut record = edit.volume(&part.name)?;
                // Another primary may have let writes go on, or a holder may have been dropped.
                let is_valid = record.pending_image.take() == Some(part.image)
                    && record.term == reply.term
                    && reply.holders.iter().all(|it| record.replica(*it).is_some());
                if !is_valid {
                    return Err(ObjectStoreError::NoQuorum);
                }

                record.snapshots.push(VolumeSnapshot {
                    image: part.image,
                    name: name.clone(),
                    bytes: record.bytes,
                    created_secs,
                    label,
                    charged_bytes: record.bytes,
                    holders: reply.holders.clone(),
                });
                record.add_snapshot_set(images.clone());
                edit.set_volume(&part.name, &record);
            }
            Ok(())
        });

        published.await
    }

    /// Counts the data of a snapshot that the image `base` does not share. It may stop at `enough_bytes`.
    pub async fn unshared_bytes(
        &self,
        id: u64,
        image: u64,
        base: Option<u64>,
        enough_bytes: u64,
    ) -> ObjectStoreResult<u64> {
        let mut rest = ALL_BLOCKS;
        let mut bytes = 0;
        while !rest.is_empty() && bytes < enough_bytes {
            let changes = self.changes(id, image, base, rest.clone()).await?;
            for extent in changes.extents.iter().filter(|it| !it.is_hole) {
                bytes += (extent.blocks.end - extent.blocks.start) * BLOCK_BYTES as u64;
            }
            rest.start = changes.end;
        }
        Ok(bytes)
    }

    /// Lowers the charge of a snapshot to what it does not share with its predecessor.
    async fn measure_charge(&self, id: u64, image: u64) -> ObjectStoreResult<()> {
        let record = self.find(id)?;
        if record.user.is_none() {
            return Ok(());
        }
        let base = record
            .snapshots
            .iter()
            .map(|it| it.image)
            .rfind(|it| *it < image);
        let bytes = self.unshared_bytes(id, image, base, u64::MAX).await?;
        let charged = self.edit(id, move |_, record| {
            if let Some(base) = base {
                record.snapshot_with(base)?;
            }
            for snapshot in record.snapshots.iter_mut().filter(|it| it.image == image) {
                snapshot.charged_bytes = bytes;
            }
            Ok(())
        });
        charged.await
    }

    pub async fn delete_snapshot(&self, volume: String, name: String) -> ObjectStoreResult<()> {
        self.delete_snapshots([volume].into(), name).await
    }

    /// Deletes a snapshot of all the volumes, or of none.
    pub async fn delete_snapshots(
        &self,
        volumes: Vec<String>,
        name: String,
    ) -> ObjectStoreResult<()> {
        let successors = Rc::new(RefCell::new(Vec::new()));
        let found = successors.clone();
        let deleted = self.transact(move |_, edit| {
            found.take();
            for volume in &volumes {
                let mut record = edit.volume(volume)?;
                let snapshot = record.snapshot(&name)?;
                let image = snapshot.image;
                let charged_bytes = snapshot.charged_bytes;
                record.snapshots.retain(|it| it.image != image);
                // The successor may keep all of the blocks.
                if let Some(next) = record.snapshots.iter_mut().find(|it| it.image > image) {
                    next.charged_bytes = next.bytes.min(next.charged_bytes + charged_bytes);
                    found.borrow_mut().push((record.id, next.image));
                }
                edit.set_volume(volume, &record);
            }
            Ok(())
        });
        deleted.await?;
        for (id, image) in successors.take() {
            let _ = self.measure_charge(id, image).await;
        }
        Ok(())
    }

    /// Frees the images of snapshots that were never finished. Errors are ignored, since the next iteration retries.
    pub(crate) async fn abandon_snapshots(self) {
        let mut next_image = 0;
        loop {
            self.node.tasks.sleep(ABANDON_AFTER).await;
            let old_end = replace(&mut next_image, self.node.map().next_image);
            let is_leader = self.node.state().is_leader;
            for record in self.list().values() {
                if is_leader && record.pending_image.is_some_and(|it| it < old_end) {
                    let abandoned = self.edit(record.id, move |_, record| {
                        record.pending_image.take_if(|it| *it < old_end);
                        Ok(())
                    });
                    let _ = abandoned.await;
                }
            }
        }
    }
}
