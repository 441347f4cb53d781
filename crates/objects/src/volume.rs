//! Block volumes at their three levels of consistency.
//!
//! Invariant: in each epoch, one boot of one node writes to a volume. So its stamps need no agreement.

use crate::DISTSTORE_VOLUMES_MAX;
use crate::chunk::{BLOCK_BYTES, Blocks, Span};
use crate::error::{Outcome, StoreError};
use crate::map::{Consistency, Map, Volume};
use crate::node::{Node, PATIENCE};
use crate::quorum::{Round, Source};
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;
use rayos_base::oneshot::{Reply, question};

/// Repairs visit every chunk of a volume, written or not.
const BYTES_MAX: u64 = 64 << 30;

impl Node {
    pub async fn create_volume(&self, name: String, bytes: u64) -> Outcome<()> {
        let writer = self.number;
        self.refresh().await?;
        self.edit(move |edit| {
            edit.change_map(&mut |edit, map| {
                if !(1..=BYTES_MAX).contains(&bytes) {
                    return Err(StoreError::BadSize);
                }
                if map.volumes.len() == DISTSTORE_VOLUMES_MAX {
                    return Err(StoreError::TooManyVolumes);
                }
                let extent = edit.allocate(map, bytes.next_multiple_of(BLOCK_BYTES as u64))?;
                let volume = Volume {
                    id: map.epoch,
                    extent,
                    writer,
                    attached: map.epoch,
                    consistency: Consistency::Strong,
                };
                map.volumes
                    .insert(name.clone(), volume)
                    .map_or(Ok(()), |_| Err(StoreError::Exists))
            })
        })
        .await
    }

    /// Only its writer knows whether a machine uses it.
    pub async fn delete_volume(&self, name: String) -> Outcome<()> {
        let number = self.number;
        self.refresh().await?;
        self.edit_map(move |map| {
            let volume = map.volumes.remove(&name).ok_or(StoreError::NoVolume)?;
            (volume.writer == number)
                .then_some(())
                .ok_or(StoreError::NotAttached)
        })
        .await
    }

    pub async fn attach_volume(&self, name: String) -> Outcome<()> {
        let number = self.number;
        self.refresh().await?;
        self.edit_map(move |map| {
            let volume = map.volumes.get_mut(&name).ok_or(StoreError::NoVolume)?;
            if volume.writer != number {
                (volume.writer, volume.attached) = (number, map.epoch);
            }
            map.nodes.get(&number).map(drop).ok_or(StoreError::NoNode)
        })
        .await
    }

    pub async fn set_consistency(&self, name: String, level: Consistency) -> Outcome<()> {
        self.refresh().await?;
        self.edit_map(move |map| {
            map.volumes
                .get_mut(&name)
                .map(|it| it.consistency = level)
                .ok_or(StoreError::NoVolume)
        })
        .await
    }

    /// Waits until majorities have the writes that were answered by now.
    async fn settle(&self, id: u64) -> Outcome<()> {
        let mark = self.state().next_serial();
        let is_settled = || {
            self.state()
                .unsettled
                .iter()
                .all(|it| it.0 != id || it.1 > mark)
                .then_some(())
        };
        self.until(self.now() + PATIENCE, is_settled)
            .await
            .ok_or(StoreError::NoQuorum)
    }

    pub async fn flush_volume(&self, id: u64) -> Outcome<()> {
        self.settle(id).await?;
        let has_failed = self.state().failed_volumes.remove(&id);
        if has_failed {
            Err(StoreError::Lost)
        } else {
            Ok(())
        }
    }

    async fn begin(&self, id: u64) -> Outcome<Volume> {
        let volume = self.map().volume(id).ok_or(StoreError::NoVolume)?;
        if volume.consistency != Consistency::Eventual {
            self.settle(id).await?;
        }
        Ok(volume)
    }

    /// The caller has checked that the blocks are within the volume.
    pub async fn read_volume(&self, id: u64, blocks: Range<u64>) -> Outcome<Vec<u8>> {
        let Volume {
            extent,
            consistency,
            ..
        } = self.begin(id).await?;
        let source = if consistency == Consistency::Eventual {
            Source::Any
        } else {
            Source::Majority
        };
        let reads: Vec<_> = Span::split(extent.first, blocks)
            .map(|span| self.read(span, source))
            .collect();
        let mut all = Vec::new();
        for read in reads {
            let Blocks { stamps, mut data } = self.outcome(read).await?;
            let blocks = stamps.iter().zip(data.chunks_mut(BLOCK_BYTES));
            blocks
                .filter(|(stamp, _)| stamp.epoch < extent.epoch)
                .for_each(|(_, block)| block.fill(0));
            all.append(&mut data);
        }
        // If it was deleted meanwhile, the chunks may belong to somebody else.
        self.map()
            .volume(id)
            .map(|_| all)
            .ok_or(StoreError::NoVolume)
    }

    pub async fn write_volume(&self, id: u64, blocks: Range<u64>, mut data: &[u8]) -> Outcome<()> {
        let (volume, boot) = (self.begin(id).await?, self.state().own.boot);
        let is_recorded = || {
            self.map()
                .nodes
                .get(&self.number)
                .filter(|it| it.boot == boot)
                .map(drop)
        };
        self.until(self.now() + PATIENCE, is_recorded)
            .await
            .ok_or(StoreError::NoCatalog)?;
        let mut writes = Vec::new();
        for span in Span::split(volume.extent.first, blocks) {
            let (slot, (reply, answer)) = (self.transfer_slot(true).await?, question());
            let part = data
                .split_off(..span.count * BLOCK_BYTES)
                .unwrap_or_default()
                .to_vec();
            self.spawn(async move |node| {
                if let Ok(mut round) = node.write_span(volume, span, part, reply).await {
                    round.finish().await;
                }
                drop(slot);
            });
            writes.push(answer);
        }
        for write in writes {
            self.outcome(write).await?;
        }
        Ok(())
    }

    async fn write_span(
        &self,
        volume: Volume,
        span: Span,
        data: Vec<u8>,
        reply: Reply<Outcome<()>>,
    ) -> Outcome<Round> {
        let blocks = Blocks::stamped(self.map().epoch, self.state().next_serial(), data);
        let permits = |map: &Map| {
            let now = map.volume(volume.id).ok_or(StoreError::NoVolume)?;
            // If it was elsewhere in between, the stamps may be too low to count.
            ((now.writer, now.attached) == (self.number, volume.attached))
                .then_some(())
                .ok_or(StoreError::NotAttached)
        };
        let mut early = None;
        let mut on_first = || {
            if volume.consistency != Consistency::Strong && early.is_none() {
                early = Some((volume.id, self.state().next_serial()));
                self.state().unsettled.extend(early);
                reply.offer(Ok(()));
            }
            early.is_some()
        };
        let result = self.replicate(span, &blocks, &permits, &mut on_first).await;
        self.count_write(result.is_ok(), span);
        match early {
            Some(write) => {
                self.state().unsettled.retain(|it| *it != write);
                self.state()
                    .failed_volumes
                    .extend(result.is_err().then_some(volume.id));
            }
            None => reply.send(result.as_ref().map(drop).map_err(|it| *it)),
        }
        result
    }
}
