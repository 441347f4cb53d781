//! The intent log: makes writes durable without committing the maps.
//!
//! A flush appends one record that says where the blocks written since the last record are. A later commit makes these
//! intents obsolete. A mount replays the others, in as many transactions as its memory requires. A flush commits instead
//! if there is anything else to record, such as a discard.
//!
//! Limits: `VOLUME_INTENTS_MAX` between two commits, and one record for a flush.
//! Invariants: data is flushed before its intent is appended; the block of an intent is free in the last durable
//! transaction, and is not reused until a commit has made the intent obsolete.

use crate::error::{PoolFailure, VolumeError};
use crate::limits::VOLUME_INTENTS_MAX;
use crate::page::BlockPointer;
use crate::reaper::Reaper;
use crate::row::{INTENTS_PER_RECORD, RowError, WriteIntent};
use crate::tree::TreeMiss;
use crate::walk::PageCursor;
use crate::{BlockPool, VolumeId};
use core::ops::Range;
use rayos_block::IoPriority;

/// The size of the smallest log.
const JOURNAL_SECTORS_MIN: usize = 500;
/// A record has at most one intent for this many sectors of the log, so that a small log is not full before it has
/// enough records for a checkpoint.
const SECTORS_PER_INTENT: usize = 10;
/// The maximum number of intents replayed in one pass.
const INTENTS_PER_PASS: usize = 256;

impl BlockPool {
    /// Whether a record of intents can make the open transaction durable.
    pub(crate) fn can_log_intents(&self) -> bool {
        let sectors = (self.journal_sectors as usize).max(JOURNAL_SECTORS_MIN);
        let count = self.open.unlogged.len();
        let fits_record = count <= sectors / SECTORS_PER_INTENT;
        let fits_checkpoint = self.table.intent_count() + count <= sectors.min(VOLUME_INTENTS_MAX);
        // Only a commit frees the replaced blocks. This also leaves the reserve for map pages to a replay.
        let has_space = self.writable_blocks() > self.counts.delta_count() as u64;
        self.open.has_only_intents && fits_record && fits_checkpoint && has_space
    }

    /// Notes that the blocks of a volume from `first` on have been mapped.
    pub(crate) fn add_intents(&mut self, volume: VolumeId, first: u64, pointers: &[BlockPointer]) {
        if self.open.unlogged.len() + pointers.len() > INTENTS_PER_RECORD {
            self.open.touch(self.now);
            return;
        }
        self.open.start_timers(self.now);
        for (block, pointer) in (first..).zip(pointers) {
            self.open.unlogged.push(WriteIntent {
                volume: volume.id,
                // The largest volume has fewer than 2^32 blocks.
                block: block as u32,
                pool_block: pointer.block,
                crc: pointer.crc,
            });
        }
    }

    /// The logged writes that the maps lack. After the mount, only a read-only pool has any.
    pub(crate) fn unreplayed(&self) -> &[WriteIntent] {
        &self.table.intents()[self.open.mapped_intents..]
    }

    /// Fails if the map of these blocks is out of date.
    pub(crate) fn check_replayed(
        &self,
        volume: VolumeId,
        blocks: &Range<u64>,
    ) -> Result<(), VolumeError> {
        let mut intents = self.unreplayed().iter();
        if intents.any(|it| it.volume == volume.id && blocks.contains(&u64::from(it.block))) {
            return Err(VolumeError::ReadOnly);
        }
        Ok(())
    }

    /// Replays some intents. Returns whether there was progress.
    pub(crate) fn replay_intents(&mut self) -> bool {
        (0..INTENTS_PER_PASS)
            .take_while(|_| self.maybe_replay_next())
            .count()
            > 0
    }

    fn maybe_replay_next(&mut self) -> bool {
        let Some(intent) = self.unreplayed().first().copied() else {
            return false;
        };
        let pointer = BlockPointer {
            block: intent.pool_block,
            crc: intent.crc,
            birth: 0,
        };
        // The volume may have been deleted while the pool was read-only.
        if let Some(slot) = self.table.slot_of_volume(intent.volume)
            && let Err(miss) = self.map_blocks(slot, intent.block.into(), &[pointer])
        {
            self.on_replay_miss(slot, miss);
            return false;
        }
        // The block is still reserved if the intent was skipped.
        self.counts.cancel(intent.pool_block);
        self.open.mapped_intents += 1;
        self.open.touch(self.now);
        self.open.is_commit_requested |= self.unreplayed().is_empty();
        true
    }

    fn on_replay_miss(&mut self, slot: usize, miss: TreeMiss) {
        let is_committed = self.commit.is_idle() && !self.open.has_changes();
        match miss {
            TreeMiss::NotCached(pointer, position) if !self.retry.is_waiting() => {
                self.fetch(pointer, position, IoPriority::DEFAULT);
            }
            TreeMiss::NotCached(..) | TreeMiss::InFlight => {}
            // There was space when the intents were logged.
            TreeMiss::NoSpace if is_committed => {
                self.fail(PoolFailure::Row(RowError::Inconsistent))
            }
            TreeMiss::Full | TreeMiss::NoSpace => {
                self.open.is_commit_requested |= self.open.has_changes();
            }
            TreeMiss::Bad(pointer, position, bad) => {
                let Some(error) = bad.transient_error() else {
                    let damage =
                        self.damage(position.blocks(), pointer.block, bad.member, bad.kind);
                    self.record_damage(slot, damage);
                    // The page may become readable again, and would lead to older data. So the intent must stay.
                    self.lost_pages += 1;
                    self.last_lost_page = Some(PageCursor::new(pointer, position));
                    self.counts.invalidate();
                    self.reaper = Reaper::default();
                    return;
                };

                self.cache.clear_errors();
                self.retry_later(error);
            }
        }
    }
}
