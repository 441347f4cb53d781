//! Repairs blocks that no replica in sync can read, from older replicas.
//!
//! A resync poisons such a block and goes on, so that the rest of the volume regains its redundancy. But a replica that
//! is away may have the block, or the read error may end. No timeout tells that from a loss. So a replaced replica is
//! dropped only once its node is up, and a scrub has read all blocks of the others.
//!
//! A replica that returns may have missed a write to the block, so its copy is used only if it is known to be current:
//!
//! | the block | the resync |
//! |---|---|
//! | has not changed since the replica's checkpoint | leaves it alone, and the next scrub repairs the others |
//! | is among the record's stranded blocks | does the same |
//! | may have been overwritten | poisons it, and keeps the replica's earlier state as a snapshot for the admin |
//!
//! An image whose block map is damaged must be built anew. It first gives the others the current blocks that they lack.

use super::capacity::VOLUME_SNAPSHOTS_MAX;
use super::copy::WalkAction;
use super::record::ReplicaRecord;
use super::session::{Link, Session, SessionPhase, UnreadableBlock};
use super::{
    ALL_BLOCKS, ChangeBase, ImageOperation, VolumeFault, VolumeRecord, VolumeSnapshot, WriteKind,
};
use crate::chunk::BLOCK_BYTES;
use crate::error::{ObjectStoreError, ObjectStoreResult};
use crate::maintenance::OUT_AFTER;
use crate::map::ShardMember;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;
use alloc::{format, vec};
use core::ops::Range;
use rayos_base::time::Duration;

/// How often a lost block is read again. A transient disk fault looks like a bad sector.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// Bounds the size of a volume's record. Further blocks are left to the checkpoint, or to a salvage snapshot.
const STRANDED_BLOCKS_MAX: usize = 64;

fn salvage_name(image: u64) -> String {
    format!("salvage:{image}")
}

impl VolumeSnapshot {
    /// Whether this is the earlier state of a replica, which may have the last copy of a lost block.
    pub fn is_salvage(&self) -> bool {
        self.name == salvage_name(self.image)
    }
}

impl Session {
    /// Handles a block that no source of a copy can read. Returns `false` unless the target is being filled.
    pub(super) async fn copy_lost_block(
        &self,
        image: u64,
        block: u64,
        targets: &[Link],
    ) -> ObjectStoreResult<bool> {
        self.set_lost_blocks(true).await?;
        let is_head = image == self.data.head;
        let is_opening = self.state().phase == SessionPhase::Opening;
        if is_head && is_opening {
            self.add_stranded(block).await?;
        }

        let sources = self.holders(image)?;
        let target = match targets {
            [target] if sources.iter().all(|it| it.token != target.token) => *target,
            _ => return Ok(false),
        };
        if is_head && self.has_last_flushed_write(target.member, block)? {
            return Ok(true);
        }
        // A snapshot of a poisoned block may stay unreadable for good, so a reboot is worth the wait.
        if self.is_holder_rebooting(image)? {
            return Err(ObjectStoreError::Lost);
        }

        self.keep_clone(target, block).await?;
        let poison = ImageOperation::Write(block..block + 1, WriteKind::Poison);
        let zeroes = Rc::new(vec![0; BLOCK_BYTES]);
        let mut responses = self.run_on_each(&[target], image, &poison, &zeroes).await;
        responses.remove(0)?;
        Ok(true)
    }

    /// Whether the record says that a replica without a link has the current contents of a block of the head.
    fn has_last_flushed_write(&self, member: ShardMember, block: u64) -> ObjectStoreResult<bool> {
        let record = self.record()?;
        let is_opening = self.state().phase == SessionPhase::Opening;
        // A replica in sync joins like any other if it has missed the start of the session.
        let is_late = is_opening && record.in_sync().any(|it| it == member);
        Ok(is_late || record.stranded_blocks.contains(&(block, member)))
    }

    /// Must precede the deletion of an image whose block map is damaged. Repairs the other holders from it.
    pub(super) async fn salvage_image(&self, damaged: Link, image: u64) -> ObjectStoreResult<()> {
        let holders = self.sound_holders(image)?;
        // A snapshot is rebuilt from the replica's own head, which has the blocks that the two share.
        let bases = Vec::from_iter(Some(self.data.head).filter(|it| *it != image));
        let action = WalkAction::SalvageFrom(damaged);
        match self.scrub_image(image, &holders, &bases, action).await {
            Ok(()) | Err(ObjectStoreError::Lost) => {}
            Err(error) => return Err(error),
        }

        for holder in holders {
            self.run_on(holder, image, ImageOperation::Flush).await?;
        }
        Ok(())
    }

    /// Copies a block from `damaged` to the holders, if it is readable and current there. Writes must be held back.
    pub(super) async fn maybe_salvage_block(
        &self,
        damaged: Link,
        image: u64,
        block: u64,
    ) -> ObjectStoreResult<bool> {
        let read = ImageOperation::Read(block..block + 1);
        let data = match self.run_on(damaged, image, read).await {
            Err(VolumeFault::Damaged | VolumeFault::NoImage) => return Ok(false),
            response => response?.data,
        };
        if image == self.data.head && !self.is_current_on(damaged, block).await? {
            return Ok(false);
        }

        let write = ImageOperation::Write(block..block + 1, WriteKind::Log);
        let holders = self.sound_holders(image)?;
        for response in self.run_on_each(&holders, image, &write, &data).await {
            response?;
            self.node.state().counters.repaired += 1;
        }
        Ok(true)
    }

    /// Whether a replica that gets no writes is known to have the current contents of a block of the head.
    async fn is_current_on(&self, link: Link, block: u64) -> ObjectStoreResult<bool> {
        if self.has_last_flushed_write(link.member, block)? {
            return Ok(true);
        }

        let record = self.record()?;
        let Some(replica) = record.replica(link.member) else {
            return Ok(false);
        };
        let queries = self.differences_since(link, &replica.checkpoint)?;
        let (holes, mut written) = self.next_changes(&queries, &mut (block..block + 1)).await?;
        Ok(holes.is_empty() && written.pop_first().is_none())
    }

    /// Whether a replica that has all of `image`, but no link, had a working disk a short while ago.
    fn is_holder_rebooting(&self, image: u64) -> ObjectStoreResult<bool> {
        let record = self.record()?;
        let mut holders = if image == record.head {
            record.in_sync().collect()
        } else {
            record.snapshot_with(image)?.holders.clone()
        };
        let links = self.links();
        holders.retain(|holder| links.iter().all(|it| it.member != *holder));
        holders.retain(|it| !self.node.map().has_new_disk(*it));

        let now = self.node.now();
        let state = self.node.state();
        Ok(holders.iter().any(|holder| {
            let peer = state.peers.get(&holder.node);
            now < peer.map_or(state.volumes.started_at, |it| it.writable_at) + OUT_AFTER
        }))
    }

    /// Records which replicas have `block` although this session begins without them.
    async fn add_stranded(&self, block: u64) -> ObjectStoreResult<()> {
        let record = self.record()?;
        let links = self.links();
        let is_absent = |member: &ShardMember| links.iter().all(|it| it.member != *member);
        let absent = record.in_sync().filter(is_absent);
        let mut added: Vec<_> = absent.map(|it| (block, it)).collect();
        added.retain(|it| !record.stranded_blocks.contains(it));
        if added.is_empty() || record.stranded_blocks.len() >= STRANDED_BLOCKS_MAX {
            return Ok(());
        }

        let recorded = self.edit(move |_, record| {
            record.stranded_blocks.extend(&added);
            Ok(())
        });
        // The edit may still take effect, so the block must not be written in this term.
        recorded.await.map_err(|_| self.close())
    }

    /// Must precede a change of `blocks`, and the answer to a read, which may have returned an unflushed write.
    pub(super) async fn forget_stranded(&self, blocks: Range<u64>) -> ObjectStoreResult<()> {
        let stranded = &self.record()?.stranded_blocks;
        if !stranded.iter().any(|it| blocks.contains(&it.0)) {
            return Ok(());
        }

        let forgotten = self.edit(move |_, record| {
            record.stranded_blocks.retain(|it| !blocks.contains(&it.0));
            Ok(())
        });
        forgotten.await.map_err(|_| ObjectStoreError::NoQuorum)
    }

    /// Makes a snapshot of what `target` had before its resync, if that has a copy of `block`.
    async fn keep_clone(&self, target: Link, block: u64) -> ObjectStoreResult<()> {
        let member = target.member;
        let record = self.record()?;
        let replica = record.replica(member);
        let clone = replica.and_then(ReplicaRecord::image_before_resync);
        if clone.is_some_and(|it| record.snapshot_with(it).is_ok()) {
            return Ok(());
        }
        let Some(image) = clone else {
            let is_outdated = record.has_head_on(member) && !target.is_in_sync;
            // The replica had no room for a clone, so it stays out of sync rather than lose the block.
            if is_outdated && self.has_data(target, record.head, block).await? {
                return Err(ObjectStoreError::Lost);
            }
            return Ok(());
        };
        if !self.has_data(target, image, block).await? {
            return Ok(());
        }

        let created_secs = self.node.state().wall_secs;
        let kept = self.edit(move |_, record| {
            if record.snapshot_with(image).is_ok() {
                return Ok(());
            }
            if record.snapshots.len() >= VOLUME_SNAPSHOTS_MAX {
                return Err(ObjectStoreError::TooManySnapshots);
            }
            let snapshot = VolumeSnapshot {
                image,
                name: salvage_name(image),
                bytes: record.bytes,
                created_secs,
                label: None,
                charged_bytes: 0,
                holders: [member].into(),
            };
            let index = record.snapshots.partition_point(|it| it.image < image);
            record.snapshots.insert(index, snapshot);
            Ok(())
        });
        kept.await
    }

    /// Whether a block is written. One that fails to read counts, because the error may end.
    async fn has_data(&self, link: Link, image: u64, block: u64) -> Result<bool, VolumeFault> {
        let list = ImageOperation::ListChanges(block..block + 1, ChangeBase::Empty);
        let changes = self.run_on(link, image, list).await?.changes;
        Ok(changes.extents.iter().any(|it| !it.is_hole))
    }

    /// The surplus replicas whose nodes are up, and would delete them now.
    fn droppable(&self, record: &VolumeRecord) -> Vec<ShardMember> {
        let mut surplus = record.surplus(&self.node.map());
        surplus.retain(|it| self.node.is_up(*it));
        surplus
    }

    /// Whether a lost block may have come back, or a replica waits to be dropped.
    pub(super) fn is_scrub_due(&self, record: &VolumeRecord) -> bool {
        match self.data.shared.unreadable.get() {
            Some(unreadable) => unreadable.retry_at <= self.node.now(),
            None => record.has_lost_blocks || !self.droppable(record).is_empty(),
        }
    }

    pub(super) fn watch_unreadable(&self, image: u64, block: u64) {
        let unreadable = &self.data.shared.unreadable;
        let first = unreadable.get().unwrap_or(UnreadableBlock {
            image,
            block,
            retry_at: self.node.now() + RETRY_INTERVAL,
        });
        unreadable.set(Some(first));
    }

    /// Reads the block or the block map that the last scrub could not, which costs less than another scrub.
    pub(super) async fn is_still_unreadable(&self) -> ObjectStoreResult<bool> {
        let Some(UnreadableBlock { image, block, .. }) = self.data.shared.unreadable.take() else {
            return Ok(false);
        };
        // The snapshot may have been deleted.
        let sources = self.holders(image).unwrap_or_default();
        if self.is_bad_on_all_holders(image) {
            let rest = block..ALL_BLOCKS.end;
            for source in sources {
                let checked = self.check_block_map(source, image, rest.clone()).await;
                if checked.is_ok() {
                    self.clear_bad_image(source, image);
                    return Ok(false);
                }
            }
            self.watch_unreadable(image, block);
            return Ok(true);
        }

        let _paused = self.pause_writes(block..block + 1).await?;
        let read = ImageOperation::Read(block..block + 1);
        let result = self.query_any(&sources, image, &read).await;
        let is_unreadable = matches!(result, Err(ObjectStoreError::Lost));
        if is_unreadable {
            self.watch_unreadable(image, block);
        }
        Ok(is_unreadable)
    }

    /// Scrubs the volume. If no block is lost, gives up the copies that were kept for the case that one is.
    pub(super) async fn verify(&self) -> ObjectStoreResult<()> {
        let record = self.record()?;
        let droppable = self.droppable(&record);
        let version = self.state().version;
        self.data.shared.unreadable.take();
        let scrubbed = self.scrub().await;
        if scrubbed == Err(ObjectStoreError::Lost) {
            self.set_lost_blocks(true).await?;
        }
        scrubbed?;
        if droppable.is_empty() && !record.has_lost_blocks {
            return Ok(());
        }

        // The repairs must be durable, and no replica may have been left out.
        self.replicate(&ImageOperation::Flush, &Rc::default())
            .await?;
        if self.state().version != version {
            return Ok(());
        }

        if record.has_lost_blocks {
            let cleared = self.edit(|_, record| {
                record.has_lost_blocks = false;
                record.snapshots.retain(|it| !it.is_salvage());
                record.release_clones();
                Ok(())
            });
            cleared.await?;
        }
        self.state().redundant = droppable;
        Ok(())
    }
}
