//! Block volumes at their three levels of consistency.
//!
//! Invariant: in each epoch, only one boot of one node writes to a volume, so block stamps need no consensus.

use crate::DISTSTORE_VOLUMES_MAX;
use crate::chunk::{BLOCK_BYTES, ChunkSpan, StampedBlocks};
use crate::error::{ObjectStoreError, ObjectStoreResult};
use crate::map::{Consistency, PlacementMap, ReplicatedVolume};
use crate::node::{ObjectNode, REQUEST_TIMEOUT};
use crate::quorum::{QuorumRound, ReadSource};
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;
use rayos_base::oneshot::{Sender, channel};

/// Repairs visit every chunk of a volume, written or not.
const BYTES_MAX: u64 = 64 << 30;

impl ObjectNode {
    pub async fn create_volume(&self, name: String, bytes: u64) -> ObjectStoreResult<()> {
        let writer = self.number;
        self.refresh().await?;
        self.edit(move |edit| {
            edit.change_map(&mut |edit, map| {
                if !(1..=BYTES_MAX).contains(&bytes) {
                    return Err(ObjectStoreError::BadSize);
                }
                if map.volumes.len() == DISTSTORE_VOLUMES_MAX {
                    return Err(ObjectStoreError::TooManyVolumes);
                }
                let extent = edit.allocate(map, bytes.next_multiple_of(BLOCK_BYTES as u64))?;
                let volume = ReplicatedVolume {
                    id: map.epoch,
                    extent,
                    writer,
                    attached_epoch: map.epoch,
                    consistency: Consistency::Strong,
                };
                map.volumes
                    .insert(name.clone(), volume)
                    .map_or(Ok(()), |_| Err(ObjectStoreError::Exists))
            })
        })
        .await
    }

    /// Only the volume's writer may delete it, as only that node knows whether a VM uses it.
    pub async fn delete_volume(&self, name: String) -> ObjectStoreResult<()> {
        let number = self.number;
        self.refresh().await?;
        self.edit_map(move |map| {
            let volume = map
                .volumes
                .remove(&name)
                .ok_or(ObjectStoreError::NoVolume)?;
            (volume.writer == number)
                .then_some(())
                .ok_or(ObjectStoreError::NotAttached)
        })
        .await
    }

    pub async fn attach_volume(&self, name: String) -> ObjectStoreResult<()> {
        let number = self.number;
        self.refresh().await?;
        self.edit_map(move |map| {
            let volume = map
                .volumes
                .get_mut(&name)
                .ok_or(ObjectStoreError::NoVolume)?;
            if volume.writer != number {
                (volume.writer, volume.attached_epoch) = (number, map.epoch);
            }
            map.nodes
                .get(&number)
                .map(drop)
                .ok_or(ObjectStoreError::NoNode)
        })
        .await
    }

    pub async fn set_consistency(&self, name: String, level: Consistency) -> ObjectStoreResult<()> {
        self.refresh().await?;
        self.edit_map(move |map| {
            map.volumes
                .get_mut(&name)
                .map(|it| it.consistency = level)
                .ok_or(ObjectStoreError::NoVolume)
        })
        .await
    }

    /// Waits until all writes acknowledged so far have reached a majority.
    async fn wait_replicated(&self, id: u64) -> ObjectStoreResult<()> {
        let mark = self.state().next_serial();
        let is_replicated = || {
            self.state()
                .unreplicated
                .iter()
                .all(|it| it.0 != id || it.1 > mark)
                .then_some(())
        };
        self.tasks
            .timeout(REQUEST_TIMEOUT, is_replicated)
            .await
            .ok_or(ObjectStoreError::NoQuorum)
    }

    pub async fn flush_volume(&self, id: u64) -> ObjectStoreResult<()> {
        self.wait_replicated(id).await?;
        let has_failed = self.state().failed_volumes.remove(&id);
        if has_failed {
            Err(ObjectStoreError::Lost)
        } else {
            Ok(())
        }
    }

    async fn begin_io(&self, id: u64) -> ObjectStoreResult<ReplicatedVolume> {
        let volume = self.map().volume(id).ok_or(ObjectStoreError::NoVolume)?;
        if volume.consistency != Consistency::Eventual {
            self.wait_replicated(id).await?;
        }
        Ok(volume)
    }

    /// The caller has checked that the blocks are within the volume.
    pub async fn read_volume(&self, id: u64, blocks: Range<u64>) -> ObjectStoreResult<Vec<u8>> {
        let ReplicatedVolume {
            extent,
            consistency,
            ..
        } = self.begin_io(id).await?;
        let source = if consistency == Consistency::Eventual {
            ReadSource::Any
        } else {
            ReadSource::Majority
        };
        let reads: Vec<_> = ChunkSpan::split(extent.first, blocks)
            .map(|span| self.read(span, source))
            .collect();
        let mut all = Vec::new();
        for read in reads {
            let StampedBlocks { stamps, mut data } = self.wait_result(read).await?;
            let blocks = stamps.iter().zip(data.chunks_mut(BLOCK_BYTES));
            blocks
                .filter(|(stamp, _)| stamp.epoch < extent.epoch)
                .for_each(|(_, block)| block.fill(0));
            all.append(&mut data);
        }
        // If the volume was deleted meanwhile, its chunks may have a new owner.
        self.map()
            .volume(id)
            .map(|_| all)
            .ok_or(ObjectStoreError::NoVolume)
    }

    pub async fn write_volume(
        &self,
        id: u64,
        blocks: Range<u64>,
        mut data: &[u8],
    ) -> ObjectStoreResult<()> {
        let (volume, boot) = (self.begin_io(id).await?, self.state().own.boot);
        let is_recorded = || {
            self.map()
                .nodes
                .get(&self.number)
                .filter(|it| it.boot == boot)
                .map(drop)
        };
        self.tasks
            .timeout(REQUEST_TIMEOUT, is_recorded)
            .await
            .ok_or(ObjectStoreError::NoCatalog)?;
        let mut writes = Vec::new();
        for span in ChunkSpan::split(volume.extent.first, blocks) {
            let (slot, (sender, receiver)) = (self.transfer_slot(true).await?, channel());
            let part = data
                .split_off(..span.count * BLOCK_BYTES)
                .unwrap_or_default()
                .to_vec();
            self.spawn(async move |node| {
                if let Ok(mut round) = node.write_span(volume, span, part, sender).await {
                    round.finish().await;
                }
                drop(slot);
            });
            writes.push(receiver);
        }
        for write in writes {
            self.wait_result(write).await?;
        }
        Ok(())
    }

    async fn write_span(
        &self,
        volume: ReplicatedVolume,
        span: ChunkSpan,
        data: Vec<u8>,
        sender: Sender<ObjectStoreResult<()>>,
    ) -> ObjectStoreResult<QuorumRound> {
        let blocks = StampedBlocks::stamped(self.map().epoch, self.state().next_serial(), data);
        let permits = |map: &PlacementMap| {
            let now = map.volume(volume.id).ok_or(ObjectStoreError::NoVolume)?;
            // If the volume was attached elsewhere in between, the stamps may be too low to win.
            ((now.writer, now.attached_epoch) == (self.number, volume.attached_epoch))
                .then_some(())
                .ok_or(ObjectStoreError::NotAttached)
        };
        let mut early = None;
        let mut on_first = || {
            if volume.consistency != Consistency::Strong && early.is_none() {
                early = Some((volume.id, self.state().next_serial()));
                self.state().unreplicated.extend(early);
                sender.send_replace(Ok(()));
            }
            early.is_some()
        };
        let result = self.replicate(span, &blocks, &permits, &mut on_first).await;
        self.count_write(result.is_ok(), span);
        match early {
            Some(write) => {
                self.state().unreplicated.retain(|it| *it != write);
                self.state()
                    .failed_volumes
                    .extend(result.is_err().then_some(volume.id));
            }
            None => sender.send(result.as_ref().map(drop).map_err(|it| *it)),
        }
        result
    }
}
