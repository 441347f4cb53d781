//! The sectors that a transaction has changed, with their stages.
//!
//! Limits: `FILE_CHANGED_SECTORS_MAX` sectors.
//! Invariants: each sector appears once, with the latest stage requested for it; nothing is written to the disk until
//! the transaction has succeeded.

use super::cache::SectorCache;
use crate::limits::FILE_CHANGED_SECTORS_MAX;
use crate::{CommitStage, FatAbort, FatError, FatTimestamp, Sector, Sectors};
use rayos_base::buffer::Buffer;
use rayos_base::disk::SECTOR_BYTES;
use rayos_base::fixed::Table;
use rayos_base::metric::Usage;

pub(crate) const OVERLAY_BYTES: usize = FILE_CHANGED_SECTORS_MAX * SECTOR_BYTES;

#[derive(Default)]
pub(crate) struct SectorOverlay {
    /// `None` before the first mount.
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

    /// Sets the sector's contents, adding a slot if it has none.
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

/// The volume as a transaction sees it: the overlay on top of the cache.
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
