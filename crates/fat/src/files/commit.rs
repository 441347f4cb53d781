//! Writes a transaction to the disk, stage by stage, with flushes between.
//!
//! Limits: `FILE_WRITES_MAX` writes at a time, `FILE_WRITE_BYTES` each.
//! Invariants: no write of a stage is submitted until the previous stage has completed and, on a disk with a write
//! cache, been flushed.

use super::overlay::SectorOverlay;
use super::partition::FatPartition;
use crate::CommitStage;
use rayos_base::buffer::Buffer;
use rayos_base::disk::{DiskOperation, SECTOR_BYTES};
use rayos_base::fixed::Vec;
use rayos_base::limits::{FILE_CHANGED_SECTORS_MAX, FILE_WRITE_BYTES, FILE_WRITES_MAX};
use rayos_base::time::Instant;
use rayos_block::{IoError, SubmitIo};

/// The write buffers; a slot is `None` while its write is in flight.
#[derive(Default)]
pub(crate) struct WriteBuffers {
    buffers: Vec<Option<Buffer>, FILE_WRITES_MAX>,
}

impl WriteBuffers {
    pub(crate) fn add_buffer(&mut self, buffer: Buffer) {
        // Buffers beyond the capacity are not used.
        let _ = self.buffers.push(Some(buffer));
    }

    pub(crate) fn is_full(&self) -> bool {
        self.buffers.is_full()
    }

    pub(crate) fn in_use(&self) -> usize {
        self.buffers.iter().filter(|slot| slot.is_none()).count()
    }

    pub(crate) fn release(&mut self, slot: usize, buffer: Buffer) {
        if let Some(slot) = self.buffers.get_mut(slot) {
            *slot = Some(buffer);
        }
    }
}

/// The next step of a commit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    /// Flushes earlier writes, so that this stage may begin.
    Barrier(CommitStage),
    Write(CommitStage),
    /// The final flush, so that the change is durable when the caller is notified.
    Final,
}

pub(crate) struct FatCommit {
    /// Slots of the overlay in the order in which they are written.
    order: Vec<u8, FILE_CHANGED_SECTORS_MAX>,
    next: usize,
    step: Step,
    in_flight: usize,
    is_flushing: bool,
    error: Option<IoError>,
}

/// The resources that a commit uses.
pub(crate) struct CommitContext<'a> {
    pub now: Instant,
    pub io: &'a mut dyn SubmitIo,
    pub volume: &'a mut FatPartition,
    pub overlay: &'a SectorOverlay,
    pub writes: &'a mut WriteBuffers,
}

impl FatCommit {
    pub(crate) fn new(overlay: &SectorOverlay) -> Self {
        let mut order = Vec::new();
        for slot in 0..overlay.slots().len() {
            // Cannot fail: `order` has the capacity of the overlay.
            let _ = order.push(slot as u8);
        }
        let key = |slot: &u8| {
            overlay
                .slots()
                .get(usize::from(*slot))
                .map(|(sector, stage)| (*stage, *sector))
        };
        order.sort_unstable_by_key(key);
        Self {
            order,
            next: 0,
            step: Step::Write(CommitStage::Unreferenced),
            in_flight: 0,
            is_flushing: false,
            error: None,
        }
    }

    /// Advances without blocking; returns the result when the commit has finished.
    pub(crate) fn step(&mut self, cx: &mut CommitContext<'_>) -> Option<Result<(), IoError>> {
        while self.error.is_none() && !self.is_flushing {
            match self.step {
                Step::Write(stage) => {
                    if !self.write(stage, cx) || self.in_flight > 0 {
                        break;
                    }
                    self.step = match self.next_stage(cx.overlay) {
                        Some(stage) => Step::Barrier(stage),
                        None if stage == CommitStage::Unreferenced => return Some(Ok(())),
                        None => Step::Final,
                    };
                }
                Step::Barrier(stage) if !cx.volume.needs_flush => self.step = Step::Write(stage),
                Step::Final if !cx.volume.needs_flush => return Some(Ok(())),
                Step::Barrier(_) | Step::Final => {
                    if !self.flush(cx) {
                        break;
                    }
                }
            }
        }
        self.error.filter(|_| self.in_flight == 0).map(Err)
    }

    fn stage_of(&self, at: usize, overlay: &SectorOverlay) -> Option<(u64, CommitStage)> {
        let slot = usize::from(*self.order.get(at)?);
        overlay.slots().get(slot).copied()
    }

    fn next_stage(&self, overlay: &SectorOverlay) -> Option<CommitStage> {
        self.stage_of(self.next, overlay).map(|(_, stage)| stage)
    }

    /// Submits the writes of a stage; returns whether all were submitted.
    fn write(&mut self, stage: CommitStage, cx: &mut CommitContext<'_>) -> bool {
        while self.next_stage(cx.overlay) == Some(stage) {
            let mut slots = cx.writes.buffers.iter_mut().enumerate();
            let free = slots.find(|(_, slot)| slot.is_some());
            let Some((slot, buffer)) = free else {
                return false;
            };
            if cx.io.space(cx.volume.region.disk) == 0 {
                return false;
            }
            let Some(mut data) = buffer.take() else {
                return false;
            };
            let max = cx.volume.transfer_bytes_max.min(FILE_WRITE_BYTES) / SECTOR_BYTES;
            let run = self.fill_run(stage, max.max(1), cx.overlay, &mut data);
            let Some((first, count)) = run else {
                *buffer = Some(data);
                return false;
            };
            let request = cx
                .volume
                .request(DiskOperation::Write, first, count, Some(data));
            let request = request.tagged(super::tag::FileIoTag::Write(slot));
            match request.submit(cx.now, cx.io) {
                Ok(()) => {
                    self.next += count as usize;
                    self.in_flight += 1;
                    cx.volume.needs_flush = true;
                }
                Err((error, data)) => {
                    *buffer = data;
                    if error != IoError::Full {
                        self.error = Some(error);
                    }
                    return false;
                }
            }
        }
        true
    }

    /// Copies consecutive sectors into `data`; returns the first sector and the count.
    fn fill_run(
        &self,
        stage: CommitStage,
        max: usize,
        overlay: &SectorOverlay,
        data: &mut Buffer,
    ) -> Option<(u64, u64)> {
        let (first, _) = self.stage_of(self.next, overlay)?;
        let chunks = data.bytes_mut().chunks_exact_mut(SECTOR_BYTES).take(max);
        let mut count = 0;
        for chunk in chunks {
            let at = self.next + count as usize;
            if self.stage_of(at, overlay) != Some((first + count, stage)) {
                break;
            }
            let slot = usize::from(*self.order.get(at)?);
            chunk.copy_from_slice(overlay.bytes(slot)?);
            count += 1;
        }
        Some((first, count))
    }

    fn flush(&mut self, cx: &mut CommitContext<'_>) -> bool {
        if !cx.volume.has_write_cache {
            cx.volume.needs_flush = false;
            return true;
        }
        let request = cx.volume.request(DiskOperation::Flush, 0, 0, None);
        let request = request.tagged(super::tag::FileIoTag::Flush);
        match request.submit(cx.now, cx.io) {
            Ok(()) => {
                self.is_flushing = true;
                self.in_flight += 1;
            }
            Err((IoError::Full, _)) => {}
            Err((error, _)) => self.error = Some(error),
        }
        false
    }

    pub(crate) fn on_written(&mut self, result: Result<(), IoError>) {
        self.in_flight = self.in_flight.saturating_sub(1);
        self.error = self.error.or(result.err());
    }

    pub(crate) fn on_flushed(&mut self, result: Result<(), IoError>, volume: &mut FatPartition) {
        self.in_flight = self.in_flight.saturating_sub(1);
        self.is_flushing = false;
        volume.needs_flush &= result.is_err();
        self.error = self.error.or(result.err());
    }
}
