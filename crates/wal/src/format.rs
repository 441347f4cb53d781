//! Formats a new log: two superblocks.

use crate::area::SUPERBLOCK_SECTORS;
use crate::superblock::Superblock;
use crate::{Log, LogError, LogSetup};
use rayos_base::disk::SECTOR_BYTES;
use rayos_block::image::FormatImage;

pub struct LogImage {
    superblock: Superblock,
    slot: u64,
}

impl LogImage {
    /// `identity` is random, to distinguish this log from the remains of others.
    pub fn new(setup: &LogSetup, identity: u64) -> Result<Self, LogError> {
        let superblock = Superblock::fresh(identity, &setup.area()?);
        Ok(Self {
            superblock,
            slot: 0,
        })
    }
}

impl FormatImage for LogImage {
    fn next(&mut self, buffer: &mut [u8]) -> Option<(u64, u64)> {
        let sector = buffer.first_chunk_mut::<SECTOR_BYTES>()?;
        let slot = (self.slot < 2).then_some(self.slot)?;
        self.superblock.emit(sector);
        self.slot += 1;
        self.superblock.generation += 1;
        Some((slot * SUPERBLOCK_SECTORS, 1))
    }
}

impl Log {
    /// Passes each sector of a new log to `write`, with its disk address.
    pub fn format(
        setup: &LogSetup,
        identity: u64,
        write: &mut dyn FnMut(u64, &[u8; SECTOR_BYTES]),
    ) -> Result<(), LogError> {
        let mut image = LogImage::new(setup, identity)?;
        let mut sector = [0; SECTOR_BYTES];
        while let Some((first, _)) = image.next(&mut sector) {
            write(setup.region.first + first, &sector);
        }
        Ok(())
    }
}
