//! Distinguishes the log's batches from stale data.

use crate::area::{LogCursor, LogGeometry};
use crate::header::BatchHeader;
use crate::superblock::Superblock;

#[derive(Clone, Copy, Debug)]
pub(crate) struct ChainRules {
    pub area: LogGeometry,
    pub identity: u64,
    pub epoch: u64,
    pub fork: LogCursor,
}

impl ChainRules {
    pub(crate) const fn of(area: LogGeometry, superblock: &Superblock) -> Self {
        Self {
            area,
            identity: superblock.identity,
            epoch: superblock.epoch,
            fork: superblock.fork,
        }
    }

    /// The copy that is read first. It alternates with each opening, so that damage in either
    /// copy is found.
    pub(crate) const fn first_copy(&self) -> u64 {
        self.epoch % self.area.copies
    }

    /// Whether `header` is the batch expected at `at`. `before` is its predecessor.
    pub(crate) fn fits(
        &self,
        header: &BatchHeader,
        at: &LogCursor,
        before: Option<&BatchHeader>,
    ) -> bool {
        let is_here = header.number == at.number
            && header.position == at.position
            && header.link == at.link
            && header.identity == self.identity
            && header.sectors() <= self.area.batch_sectors;
        let is_epoch_valid = match header.number >= self.fork.number {
            true => header.epoch == self.epoch,
            false => header.epoch < self.epoch,
        };
        // A batch of a later epoch may reuse LSNs of its predecessor.
        let is_contiguous = header.lsn == at.lsn
            || before.is_some_and(|before| {
                header.epoch > before.epoch && (before.lsn..at.lsn).contains(&header.lsn)
            });
        let is_in_order = before.is_none_or(|before| header.epoch >= before.epoch);
        is_here && is_epoch_valid && is_contiguous && is_in_order
    }

    /// Whether the batch was invalidated when the current epoch began.
    pub(crate) const fn is_stale(&self, header: &BatchHeader) -> bool {
        header.number >= self.fork.number && header.epoch < self.epoch
    }
}
