//! Writes a transaction to the disk, stage by stage, with flushes between.
//!
//! Limits: `FILE_WRITES_MAX` writes at a time, `FILE_WRITE_BYTES` each.
//! Invariants: no write of a stage is submitted until the previous stage has completed and, on a disk with a write
//! cache, been flushed.
//!
//! A transaction changes at most `FILE_CHANGED_SECTORS_MAX` sectors. Invariants: each sector appears once, with the
//! latest stage requested for it; nothing is written to the disk until the transaction has succeeded.

use super::cache::SectorCache;
use super::partition::{FatPartition, FileIoTag};
use crate::limits::{FILE_CHANGED_SECTORS_MAX, FILE_WRITE_BYTES, FILE_WRITES_MAX};
use crate::{CommitStage, FatAbort, FatError, FatTimestamp, Sector, Sectors};
use rayos_base::buffer::Buffer;
use rayos_base::disk::SECTOR_BYTES;
use rayos_base::fixed::{Table, Vec};
use rayos_base::metric::Usage;
use rayos_base::time::Instant;
use rayos_block::{IoError, SubmitIo};

pub(crate) const OVERLAY_BYTES: usize = FILE_CHANGED_SECTORS_MAX * SECTOR_BYTES;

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

pub(crate) struct FatCommit {
    /// Slots of the overlay in the order in which they are written.
    order: Vec<u8, FILE_CHANGED_SECTORS_MAX>,
    next: usize,
    /// The stage that is being written.
    stage: CommitStage,
    in_flight: usize,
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
        order.sort_unstable_by_key(|slot| {
            let (sector, stage) = overlay.slots()[usize::from(*slot)];
            (stage, sector)
        });
        Self {
            order,
            next: 0,
            stage: CommitStage::Unreferenced,
            in_flight: 0,
            error: None,
        }
    }

    /// Advances without blocking; returns the result when the commit has finished.
    pub(crate) fn step(&mut self, cx: &mut CommitContext<'_>) -> Option<Result<(), IoError>> {
        if self.error.is_none() {
            match self.advance(cx) {
                Ok(true) => return Some(Ok(())),
                Ok(false) | Err(IoError::Full) => {}
                Err(error) => self.error = Some(error),
            }
        }
        self.error.filter(|_| self.in_flight == 0).map(Err)
    }

    /// Submits every request that the stage order allows now. Returns whether the commit is complete.
    fn advance(&mut self, cx: &mut CommitContext<'_>) -> Result<bool, IoError> {
        loop {
            let next = self.order.get(self.next);
            let next = next.map(|slot| cx.overlay.slots()[usize::from(*slot)]);
            match next {
                Some((first, stage)) if stage == self.stage => self.write_run(first, cx)?,
                _ if self.in_flight > 0 => return Ok(false),
                // Unreferenced data need not be durable until something refers to it.
                None if self.stage == CommitStage::Unreferenced => return Ok(true),
                _ if cx.volume.needs_flush => {
                    let sent = cx
                        .volume
                        .submit(cx.now, cx.io, FileIoTag::Flush, 0..0, None);
                    sent.map_err(|(error, _)| error)?;
                    self.in_flight += 1;
                }
                Some((_, stage)) => self.stage = stage,
                None => return Ok(true),
            }
        }
    }

    /// Submits one write of consecutive sectors from `first`. Fails with `Full` if no buffer or queue slot is free.
    fn write_run(&mut self, first: u64, cx: &mut CommitContext<'_>) -> Result<(), IoError> {
        if cx.io.space(cx.volume.region.disk) == 0 {
            return Err(IoError::Full);
        }
        let mut buffers = cx.writes.buffers.iter_mut().enumerate();
        let free = buffers.find_map(|(index, buffer)| Some((index, buffer.take()?)));
        let (index, mut data) = free.ok_or(IoError::Full)?;
        let max = cx.volume.transfer_bytes_max.min(FILE_WRITE_BYTES) / SECTOR_BYTES;
        let (chunks, _) = data.bytes_mut().as_chunks_mut::<SECTOR_BYTES>();
        let slots = self.order[self.next..].iter().map(|it| usize::from(*it));
        let mut end = first;
        for (slot, chunk) in slots.zip(chunks).take(max.max(1)) {
            if cx.overlay.slots()[slot] != (end, self.stage) {
                break;
            }
            *chunk = *cx.overlay.bytes(slot);
            end += 1;
        }
        let tag = FileIoTag::Write(index);
        if let Err((error, data)) = cx.volume.submit(cx.now, cx.io, tag, first..end, Some(data)) {
            cx.writes.buffers[index] = data;
            return Err(error);
        }
        self.next += (end - first) as usize;
        self.in_flight += 1;
        cx.volume.needs_flush = cx.volume.has_write_cache;
        Ok(())
    }

    pub(crate) fn on_done(&mut self, result: Result<(), IoError>) {
        self.in_flight = self.in_flight.saturating_sub(1);
        self.error = self.error.or(result.err());
    }
}

#[derive(Default)]
pub(crate) struct SectorOverlay {
    /// The contents of the changed sectors, or `None` before the first mount.
    pub buffer: Option<Buffer>,
    /// Sector number and commit stage of each buffer slot.
    slots: Table<(u64, CommitStage), FILE_CHANGED_SECTORS_MAX>,
}

impl SectorOverlay {
    pub(crate) fn clear(&mut self) {
        self.slots.clear();
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    pub(crate) fn slots(&self) -> &[(u64, CommitStage)] {
        &self.slots
    }

    pub(crate) fn usage(&self) -> Usage {
        self.slots.usage("FILE_CHANGED_SECTORS_MAX")
    }

    pub(crate) fn bytes(&self, slot: usize) -> &Sector {
        let buffer = invariant!(some self.buffer.as_ref(), "the volume is mounted");
        &buffer.bytes().as_chunks().0[slot]
    }

    fn find(&self, sector: u64) -> Option<usize> {
        self.slots.iter().position(|(at, _)| *at == sector)
    }

    /// Sets a sector's contents, adding the sector to the overlay if necessary.
    fn insert(
        &mut self,
        sector: u64,
        stage: CommitStage,
        bytes: &Sector,
    ) -> Result<&mut Sector, FatAbort> {
        let slot = self.find(sector).unwrap_or(self.slots.len());
        if let Some((_, stored)) = self.slots.get_mut(slot) {
            *stored = stage.max(*stored);
        } else if self.slots.push((sector, stage)).is_err() {
            return Err(FatError::ChangeTooLarge.into());
        }
        let buffer = invariant!(some self.buffer.as_mut(), "the volume is mounted");
        let target = &mut buffer.bytes_mut().as_chunks_mut().0[slot];
        *target = *bytes;
        Ok(target)
    }
}

/// A transaction's view of the volume. Changed sectors come from the overlay, and all others from the cache.
pub(crate) struct OverlayView<'a> {
    pub cache: &'a mut SectorCache,
    pub overlay: &'a mut SectorOverlay,
    pub timestamp: FatTimestamp,
}

impl Sectors for OverlayView<'_> {
    fn timestamp(&self) -> FatTimestamp {
        self.timestamp
    }

    fn read(&mut self, sector: u64) -> Result<&Sector, FatAbort> {
        match self.overlay.find(sector) {
            Some(slot) => Ok(self.overlay.bytes(slot)),
            None => self.cache.sector(sector).ok_or(FatAbort::CacheMiss(sector)),
        }
    }

    fn modify(&mut self, sector: u64, stage: CommitStage) -> Result<&mut Sector, FatAbort> {
        let bytes = *self.read(sector)?;
        self.overlay.insert(sector, stage, &bytes)
    }

    fn replace(&mut self, sector: u64, stage: CommitStage) -> Result<&mut Sector, FatAbort> {
        self.overlay.insert(sector, stage, &[0; SECTOR_BYTES])
    }
}
