//! Has the images repaired in which a node's pool has found damage.
//!
//! The node reports the damage to the volume's primary, which scrubs the volume. That repairs damaged blocks, and
//! rebuilds an image whose block map is damaged.
//!
//! A damaged block map can also make the whole pool read-only, because nobody knows which blocks the map refers to. The
//! replica then cannot be rebuilt until its damaged images are gone, so the primary first *purges* them.
//!
//! Invariant: a purge deletes an image only after the other replicas have read all of the volume.

use super::primary::Primary;
use super::record::{ConsistentImage, ReplicaRecord};
use super::session::{Link, Session};
use super::{
    ALL_BLOCKS, COPIES_MAX, ImageOperation, POLL_INTERVAL, VolumeCall, VolumeClient, VolumeRequest,
};
use crate::error::{ObjectStoreError, ObjectStoreResult};
use crate::map::ShardMember;
use crate::peer::ReplicaDiskStatus;
use alloc::vec::Vec;
use rayos_base::sorted::SortedMap;
use rayos_base::time::{Duration, Instant};

/// The pause before damage that lasts is reported again. Each report costs a scrub, so the pause doubles up to 17 hours.
const REPORT_PAUSE: Duration = Duration::from_secs(60);
const REPORT_BACKOFF_MAX: u32 = 10;

#[derive(Default)]
struct DamageReport {
    due: Instant,
    sent_count: u32,
    /// Whether the disk took writes when the report was sent.
    was_writable: bool,
}

impl VolumeClient<'_> {
    pub(crate) async fn report_damage(self) {
        let mut reports = SortedMap::<u64, DamageReport>::new();
        loop {
            self.node.tasks.sleep(POLL_INTERVAL).await;
            let Some(disk) = self.node.state().own.disk else {
                continue;
            };
            let damaged = self.state().damaged_images.clone();
            reports
                .retain(|image, it| damaged.contains(image) && it.was_writable == disk.is_writable);

            for image in damaged {
                let report = reports.entry(image).or_default();
                if self.node.now() >= report.due && self.report(image, disk).await.is_some() {
                    let backoff = report.sent_count.min(REPORT_BACKOFF_MAX);
                    report.due = self.node.now() + REPORT_PAUSE.doubled(backoff);
                    report.sent_count += 1;
                    report.was_writable = disk.is_writable;
                }
            }
        }
    }

    async fn report(&self, image: u64, disk: ReplicaDiskStatus) -> Option<()> {
        let records = self.list();
        let mut records = records.values();
        let record = records.find(|record| record.images().any(|it| it == image))?;
        // The primary watches lost blocks by itself, at less cost.
        if record.has_lost_blocks && disk.is_writable {
            return Some(());
        }

        let call = VolumeCall::ReportDamage {
            disk: disk.id,
            is_writable: disk.is_writable,
        };
        let request = VolumeRequest::new(record.id, call);
        self.call(record.primary, request).await.ok().map(drop)
    }
}

impl Primary {
    pub(super) fn on_damage(&self, member: ShardMember, is_writable: bool) {
        let mut unpurged = self.shared.unpurged.borrow_mut();
        unpurged.retain(|it| it.node != member.node);
        if is_writable {
            self.shared.wants_scrub.set(true);
        } else {
            unpurged.push(member);
        }
    }
}

impl Session {
    /// Deletes the images with damaged block maps from a replica, unless it may have the last copy of a block.
    pub(super) async fn purge(&self, member: ShardMember) -> ObjectStoreResult<()> {
        let others = self.holders(self.data.head)?.into_iter();
        let is_spare = others.filter(|it| it.member != member).count() >= self.quorum()?;
        if is_spare && self.node.is_up(member) {
            match self.delete_damaged_images(member).await {
                Err(ObjectStoreError::Lost) => self.set_lost_blocks(true).await?,
                result => result?,
            }
        }

        // If damage remains, the replica reports it again.
        let mut unpurged = self.data.shared.unpurged.borrow_mut();
        unpurged.retain(|it| *it != member);
        Ok(())
    }

    async fn delete_damaged_images(&self, member: ShardMember) -> ObjectStoreResult<()> {
        for link in self.links().into_iter().filter(|it| it.member == member) {
            self.evict(link);
        }
        self.save().await?;
        let link = self.new_link(member, false);
        let fence = VolumeRequest::new(self.data.volume, VolumeCall::Fence(link.token));
        self.node.volumes().call(member.node, fence).await?;

        let damaged = self.find_damaged_images(link).await?;
        if damaged.is_empty() {
            return Ok(());
        }
        let record = self.record()?;
        for &image in &damaged {
            let is_whole = match record.snapshot_with(image) {
                Ok(snapshot) => snapshot.is_whole_on(member),
                Err(_) => image == record.head && record.has_head_on(member),
            };
            if is_whole {
                self.salvage_image(link, image).await?;
            }
        }
        self.scrub().await?;

        self.forget_images(member, damaged.clone()).await?;
        // The pool counts its blocks again after each deletion, so it gets many at once.
        for images in damaged.chunks(COPIES_MAX) {
            let delete = |image: &u64| {
                let call = VolumeCall::Image(link.token, *image, ImageOperation::Delete);
                (member.node, VolumeRequest::new(self.data.volume, call))
            };
            let calls = Vec::from_iter(images.iter().map(delete));
            for response in self.node.volumes().call_all(&calls).await {
                response?;
            }
        }
        damaged
            .iter()
            .for_each(|it| self.clear_bad_image(link, *it));
        Ok(())
    }

    /// The images that a replica lacks or cannot list, except the snapshots that no other replica has.
    async fn find_damaged_images(&self, link: Link) -> ObjectStoreResult<Vec<u64>> {
        let record = self.record()?;
        let replica = record.replica(link.member);
        let clone = replica.and_then(ReplicaRecord::image_before_resync);
        let mut images = Vec::from_iter(record.snapshots.iter().map(|it| it.image));
        images.retain(|image| self.sound_holders(*image).is_ok_and(|it| !it.is_empty()));
        images.push(record.head);
        // A clone that has become a snapshot may have the last copy of a block.
        images.extend(clone.filter(|it| record.snapshot_with(*it).is_err()));

        let mut damaged = Vec::new();
        for image in images {
            let checked = self.check_block_map(link, image, ALL_BLOCKS).await;
            let bad_images = self.data.shared.bad_images.borrow();
            if bad_images.contains(&(link.member, image)) {
                damaged.push(image);
            } else {
                checked?;
            }
        }
        Ok(damaged)
    }

    /// Records that a replica does not have these images.
    async fn forget_images(&self, member: ShardMember, images: Vec<u64>) -> ObjectStoreResult<()> {
        let forgotten = self.edit(move |_, record| {
            let replica = record.replica(member);
            let clone = replica.and_then(ReplicaRecord::image_before_resync);
            if images.contains(&record.head) {
                record.invalidate(member);
            } else if clone.is_some_and(|it| images.contains(&it)) {
                record.set_consistent(member, ConsistentImage::Dropped);
            }

            for snapshot in &mut record.snapshots {
                if images.contains(&snapshot.image) {
                    snapshot.holders.retain(|it| *it != member);
                }
            }
            Ok(())
        });
        forgotten.await
    }
}
