//! Tells the disks which blocks have become free.
//!
//! Freed blocks are collected for a while, so that neighbours merge and commits do not pay for discards. A discard is
//! only a hint: errors are ignored, and blocks are skipped if the list overflows or the power is cut.
//!
//! Limits: `VOLUME_DISCARDS_MAX` ranges.
//! Invariants: a block is discarded only after the transaction that freed it is durable. The allocator withdraws the
//! blocks that it makes available, and skips those whose discard is in flight.

use super::ranges::RangeSet;
use crate::BlockPool;
use crate::limits::{VOLUME_DISCARDS_MAX, VOLUME_TRANSFERS_MAX};
use crate::transfers::{TransferPurpose, TransferSpec};
use core::ops::Range;
use rayos_base::disk::DiskOperation::Discard;
use rayos_base::time::{Duration, Instant};
use rayos_block::IoPriority;

/// How long freed blocks are batched before they are discarded.
const DELAY: Duration = Duration::from_secs(10);
/// The length of one discard: 16 MiB. ATA takes fewer than 65,536 sectors at a time.
const BLOCKS_MAX: u32 = 4096;
const IN_FLIGHT_MAX: usize = 4;

#[derive(Default)]
pub(crate) struct Discards {
    collected: RangeSet,
    /// When `collected` becomes the next batch.
    due: Option<Instant>,
    batch: RangeSet,
    pub(super) in_flight: RangeSet,
    transfers: usize,
}

impl Discards {
    pub(super) fn add(&mut self, now: Instant, freed: &RangeSet) {
        for range in freed.iter_from(0) {
            let count = self.collected.range_count();
            if count < VOLUME_DISCARDS_MAX {
                self.collected.insert(range);
            }
            self.due = if count < VOLUME_DISCARDS_MAX / 2 {
                self.due.or(Some(now + DELAY))
            } else {
                Some(now)
            };
        }
    }

    pub(super) fn withdraw(&mut self, range: Range<u32>) {
        self.collected.remove(range.clone());
        self.batch.remove(range);
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.due.filter(|_| self.batch.block_count() == 0)
    }

    fn start_next(&mut self, now: Instant) -> Option<Range<u32>> {
        if self.next_deadline().is_some_and(|at| at <= now) {
            self.batch = core::mem::take(&mut self.collected);
            self.due = None;
        }
        let first = self.batch.iter_from(0).next();
        let mut range = first.filter(|_| self.transfers < IN_FLIGHT_MAX)?;
        range.end = range.end.min(range.start.saturating_add(BLOCKS_MAX));
        self.batch.remove(range.clone());
        self.in_flight.insert(range.clone());
        self.transfers += 1;
        Some(range)
    }

    pub(crate) fn on_done(&mut self, spec: &TransferSpec) {
        self.in_flight.remove(spec.block..spec.block + spec.blocks);
        self.transfers -= 1;
    }
}

impl BlockPool {
    /// Whether discards may be started. They leave some transfer slots to other work.
    pub(crate) fn can_discard(&self) -> bool {
        self.transfers.space() > VOLUME_TRANSFERS_MAX / 4
    }

    pub(crate) fn start_discards(&mut self) {
        while self.can_discard()
            && let Some(range) = self.counts.discards.start_next(self.now)
        {
            let spec = TransferSpec {
                blocks: range.end - range.start,
                ..TransferPurpose::Discard.spec(Discard, range.start, IoPriority::DEFAULT)
            };
            self.transfers.start(spec, None, &self.members);
        }
    }
}
