//! Block volumes at their three levels of consistency.
//!
//! Invariant: in each epoch, only one boot of one node writes to a volume, so block stamps need no consensus.

use crate::DISTSTORE_VOLUMES_MAX;
use crate::chunk::{BLOCK_BYTES, CHUNK_BYTES, ChunkSpan, StampedBlocks, WriteKind, shard_of};
use crate::error::{ObjectStoreError, ObjectStoreResult};
use crate::map::{ChunkExtent, Consistency, PlacementMap, ReplicatedVolume};
use crate::node::{ObjectNode, REQUEST_TIMEOUT};
use crate::quorum::{QuorumRound, ReadSource};
use crate::share::charge_field;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;
use rayos_base::oneshot::{Sender, channel};
use rayos_base::sorted::SortedSet;
use rayos_base::subject::UserId;

/// Maximum size of a volume. It is limited because a backup reads every chunk, even unwritten ones.
const BYTES_MAX: u64 = 1 << 40;

/// Writes that were acknowledged before they reached a majority.
#[derive(Default)]
pub struct UnreplicatedWrites {
    /// The volume ID and serial number of each write that is still in flight.
    pub unreplicated: Vec<(u64, u64)>,
    failed_volumes: SortedSet<u64>,
}

/// Creates, reads and writes distributed volumes.
pub struct VolumeClient<'a> {
    pub(crate) node: &'a ObjectNode,
}

impl VolumeClient<'_> {
    /// Creates a volume within the share of `user`, who is `None` for admins and the kernel.
    pub async fn create(
        &self,
        name: String,
        bytes: u64,
        user: Option<UserId>,
    ) -> ObjectStoreResult<()> {
        let node = self.node.clone();
        self.node.catalog.refresh().await?;
        let edit = self.node.catalog.edit(move |edit| {
            edit.change_map(&mut |edit, map| {
                if !(1..=BYTES_MAX).contains(&bytes) {
                    return Err(ObjectStoreError::BadSize);
                }
                if map.volumes.len() >= DISTSTORE_VOLUMES_MAX {
                    return Err(ObjectStoreError::TooManyVolumes);
                }
                if let Some(user) = user {
                    node.charge_volume(edit, map, user, &name, bytes)?;
                }
                let extent = ChunkExtent {
                    bytes: bytes.next_multiple_of(BLOCK_BYTES as u64),
                    ..edit.allocate(map, bytes.div_ceil(CHUNK_BYTES as u64), 0)?
                };
                let volume = ReplicatedVolume {
                    id: map.epoch,
                    extent,
                    writer: node.number,
                    attached_epoch: map.epoch,
                    consistency: Consistency::Strong,
                };
                map.volumes
                    .insert(name.clone(), volume)
                    .map_or(Ok(()), |_| Err(ObjectStoreError::Exists))
            })
        });
        edit.await
    }

    /// Deletes a volume. Only its writer may do so, because no other node knows whether a VM is using the volume.
    pub async fn delete(&self, name: String) -> ObjectStoreResult<()> {
        let number = self.node.number;
        self.node.catalog.refresh().await?;
        let edit = self.node.catalog.edit(move |edit| {
            let charge = charge_field(&name);
            if edit.depend_on(&charge) {
                edit.remove(&charge);
            }
            edit.change_map(&mut |_, map| match map.volumes.remove(&name) {
                Some(volume) if volume.writer == number => Ok(()),
                Some(_) => Err(ObjectStoreError::NotAttached),
                None => Err(ObjectStoreError::NoVolume),
            })
        });
        edit.await
    }

    pub async fn attach(&self, name: String) -> ObjectStoreResult<()> {
        self.attach_to(name, self.node.number).await
    }

    pub async fn attach_to(&self, name: String, number: u8) -> ObjectStoreResult<()> {
        self.node.catalog.refresh().await?;
        let edit = self.node.catalog.edit_map(move |map| {
            let volume = map
                .volumes
                .get_mut(&name)
                .ok_or(ObjectStoreError::NoVolume)?;
            if volume.writer != number {
                volume.writer = number;
                volume.attached_epoch = map.epoch;
            }
            map.nodes
                .get(&number)
                .map(drop)
                .ok_or(ObjectStoreError::NoNode)
        });
        edit.await
    }

    pub async fn set_consistency(&self, name: String, level: Consistency) -> ObjectStoreResult<()> {
        self.node.catalog.refresh().await?;
        let edit = self.node.catalog.edit_map(move |map| {
            map.volumes
                .get_mut(&name)
                .map(|it| it.consistency = level)
                .ok_or(ObjectStoreError::NoVolume)
        });
        edit.await
    }

    /// Waits until all writes acknowledged so far have reached a majority.
    async fn wait_replicated(&self, id: u64) -> ObjectStoreResult<()> {
        let mark = self.node.state().next_serial();
        let replicated = self.node.tasks.timeout(REQUEST_TIMEOUT, || {
            let writes = &self.node.state().early_writes.unreplicated;
            let is_pending = writes.iter().any(|it| it.0 == id && it.1 <= mark);
            (!is_pending).then_some(())
        });
        replicated.await.ok_or(ObjectStoreError::NoQuorum)
    }

    pub async fn flush(&self, id: u64) -> ObjectStoreResult<()> {
        self.wait_replicated(id).await?;
        let has_failed = self.node.state().early_writes.failed_volumes.remove(&id);
        if has_failed {
            Err(ObjectStoreError::Lost)
        } else {
            Ok(())
        }
    }

    fn find(&self, id: u64) -> ObjectStoreResult<ReplicatedVolume> {
        self.node.map().volume(id).ok_or(ObjectStoreError::NoVolume)
    }

    async fn begin_io(&self, id: u64) -> ObjectStoreResult<ReplicatedVolume> {
        let volume = self.find(id)?;
        if volume.consistency != Consistency::Eventual {
            self.wait_replicated(id).await?;
        }
        Ok(volume)
    }

    /// Reads blocks from a volume. The caller must have checked that they lie within the volume.
    pub async fn read(&self, id: u64, blocks: Range<u64>) -> ObjectStoreResult<Vec<u8>> {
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
            .map(|span| (shard_of(span.chunk), self.node.quorum().read(span, source)))
            .collect();
        let mut all = Vec::new();
        for (shard, read) in reads {
            let StampedBlocks { stamps, data } = self.node.wait_result(read).await?;
            if let Some(epoch) = self.node.map().loss_epoch(id, shard)
                && stamps.iter().any(|it| it.epoch < epoch)
            {
                return Err(ObjectStoreError::LostInRescue);
            }
            let mut data = Rc::unwrap_or_clone(data);
            let blocks = stamps.iter().zip(data.chunks_mut(BLOCK_BYTES));
            blocks
                .filter(|(stamp, _)| stamp.epoch < extent.epoch)
                .for_each(|(_, block)| block.fill(0));
            all.append(&mut data);
        }
        // If the volume was deleted meanwhile, its chunks may have a new owner.
        self.find(id).map(|_| all)
    }

    pub async fn write(&self, id: u64, blocks: Range<u64>, data: &[u8]) -> ObjectStoreResult<()> {
        self.write_as(WriteKind::Data, id, blocks, data).await
    }

    pub async fn write_as(
        &self,
        kind: WriteKind,
        id: u64,
        blocks: Range<u64>,
        mut data: &[u8],
    ) -> ObjectStoreResult<()> {
        let volume = self.begin_io(id).await?;
        let boot = self.node.state().own.boot;
        let recorded = self.node.tasks.timeout(REQUEST_TIMEOUT, || {
            (self.node.map().nodes.get(&self.node.number)?.boot == boot).then_some(())
        });
        recorded.await.ok_or(ObjectStoreError::NoCatalog)?;
        let mut writes = Vec::new();
        for span in ChunkSpan::split(volume.extent.first, blocks) {
            let slot = self.node.quorum().transfer_slot(true).await?;
            let (sender, receiver) = channel();
            let part = data
                .split_off(..span.count * BLOCK_BYTES)
                .unwrap_or_default()
                .to_vec();
            self.node.spawn(async move |node| {
                if let Ok(mut round) = node
                    .volumes()
                    .write_span(volume, span, kind, part, sender)
                    .await
                {
                    round.finish().await;
                }
                node.quorum().release(slot);
            });
            writes.push(receiver);
        }
        for write in writes {
            self.node.wait_result(write).await?;
        }
        Ok(())
    }

    async fn write_span(
        &self,
        volume: ReplicatedVolume,
        span: ChunkSpan,
        kind: WriteKind,
        data: Vec<u8>,
        sender: Sender<ObjectStoreResult<()>>,
    ) -> ObjectStoreResult<QuorumRound> {
        let number = self.node.state().next_serial();
        let blocks = StampedBlocks::of_volume(self.node.map().epoch, number, kind, data);
        let permits = |map: &PlacementMap| {
            let now = map.volume(volume.id).ok_or(ObjectStoreError::NoVolume)?;
            // If another node has attached the volume in the meantime, these stamps may be older than that node's
            // stamps.
            if (now.writer, now.attached_epoch) == (self.node.number, volume.attached_epoch) {
                Ok(())
            } else {
                Err(ObjectStoreError::NotAttached)
            }
        };
        let mut early = None;
        let mut on_first = || {
            if volume.consistency != Consistency::Strong && early.is_none() {
                early = Some((volume.id, self.node.state().next_serial()));
                self.node.state().early_writes.unreplicated.extend(early);
                sender.send_replace(Ok(()));
            }
            early.is_some()
        };
        let quorum = self.node.quorum();
        let result = quorum
            .replicate(span, &blocks, &permits, &mut on_first)
            .await;
        quorum.count_write(result.is_ok(), span);
        match early {
            Some(write) => {
                let writes = &mut self.node.state().early_writes;
                writes.unreplicated.retain(|it| *it != write);
                if result.is_err() {
                    writes.failed_volumes.insert(volume.id);
                }
            }
            None => sender.send(result.as_ref().map(drop).map_err(|it| *it)),
        }
        result
    }
}
