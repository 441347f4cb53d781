//! The sectors that a transaction has changed, with their stages.
//!
//! Limits: `FILE_CHANGED_SECTORS_MAX` sectors.
//! Invariants: each sector appears once, with the latest stage requested for it; nothing is written to the disk until
//! the transaction has succeeded.

use super::cache::SectorCache;
use crate::{CommitStage, FatAbort, FatError, FatTimestamp, Sector, Sectors};
use rayos_base::buffer::Buffer;
use rayos_base::disk::SECTOR_BYTES;
use rayos_base::fixed::Table;
use rayos_base::limits::FILE_CHANGED_SECTORS_MAX;
use rayos_base::metric::Usage;

pub(crate) const OVERLAY_BYTES: usize = FILE_CHANGED_SECTORS_MAX * SECTOR_BYTES;

#[derive(Default)]
pub(crate) struct SectorOverlay {
    /// `None` before the first mount.
    buffer: Option<Buffer>,
    /// Sector number and commit stage of each buffer slot.
    slots: Table<(u64, CommitStage), FILE_CHANGED_SECTORS_MAX>,
}

impl SectorOverlay {
    pub(crate) fn set_buffer(&mut self, buffer: Buffer) {
        self.buffer = Some(buffer);
    }

    pub(crate) const fn has_buffer(&self) -> bool {
        self.buffer.is_some()
    }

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

    pub(crate) fn bytes(&self, slot: usize) -> Option<&Sector> {
        let bytes = self.buffer.as_ref()?.bytes();
        bytes.get(slot * SECTOR_BYTES..)?.first_chunk()
    }

    fn bytes_mut(&mut self, slot: usize) -> Option<&mut Sector> {
        let bytes = self.buffer.as_mut()?.bytes_mut();
        bytes.get_mut(slot * SECTOR_BYTES..)?.first_chunk_mut()
    }

    fn find(&self, sector: u64) -> Option<usize> {
        self.slots.iter().position(|(at, _)| *at == sector)
    }

    /// Returns the sector's slot, creating it from `bytes` if there is none.
    fn slot(&mut self, sector: u64, stage: CommitStage, bytes: &Sector) -> Result<usize, FatAbort> {
        if let Some(slot) = self.find(sector) {
            let stored = &mut self.slots[slot].1;
            *stored = (*stored).max(stage);
            return Ok(slot);
        }
        let slot = self.slots.len();
        let stored = self.slots.push((sector, stage));
        stored.map_err(|_| FatError::ChangeTooLarge)?;
        match self.bytes_mut(slot) {
            Some(target) => *target = *bytes,
            None => return Err(FatError::ChangeTooLarge.into()),
        }
        Ok(slot)
    }
}

/// The volume as a transaction sees it: the overlay on top of the cache.
pub(crate) struct OverlayView<'a> {
    pub cache: &'a mut SectorCache,
    pub overlay: &'a mut SectorOverlay,
    pub timestamp: FatTimestamp,
}

const NO_SLOT: FatAbort = FatAbort::Failed(FatError::ChangeTooLarge);

impl Sectors for OverlayView<'_> {
    fn timestamp(&self) -> FatTimestamp {
        self.timestamp
    }

    fn read(&mut self, sector: u64) -> Result<&Sector, FatAbort> {
        match self.overlay.find(sector) {
            Some(slot) => self.overlay.bytes(slot).ok_or(NO_SLOT),
            None => self.cache.sector(sector).ok_or(FatAbort::CacheMiss(sector)),
        }
    }

    fn modify(&mut self, sector: u64, stage: CommitStage) -> Result<&mut Sector, FatAbort> {
        let bytes = *self.read(sector)?;
        let slot = self.overlay.slot(sector, stage, &bytes)?;
        self.overlay.bytes_mut(slot).ok_or(NO_SLOT)
    }

    fn replace(&mut self, sector: u64, stage: CommitStage) -> Result<&mut Sector, FatAbort> {
        let slot = self.overlay.slot(sector, stage, &[0; SECTOR_BYTES])?;
        let bytes = self.overlay.bytes_mut(slot).ok_or(NO_SLOT)?;
        bytes.fill(0);
        Ok(bytes)
    }
}
