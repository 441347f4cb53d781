//! Removes entries and frees their clusters.

use crate::chain::ChainBuilder;
use crate::directory::FatEntry;
use crate::entry::DELETED;
use crate::table::{FatLink, adjust_free_hint, is_usable, read_link, sector_of_link, set_link};
use crate::{CommitStage, FatAbort, FatVolume, Sectors};

/// Removes an entry from its directory at `stage`. The caller frees its clusters afterwards.
pub(crate) fn remove(
    sectors: &mut dyn Sectors,
    item: &FatEntry,
    stage: CommitStage,
) -> Result<(), FatAbort> {
    item.at.modify(sectors, stage)?[0] = DELETED;
    for part in &item.parts {
        let stage = if part.sector == item.at.sector {
            stage
        } else {
            stage.max(CommitStage::After)
        };
        part.modify(sectors, stage)?[0] = DELETED;
    }
    Ok(())
}

/// The part of an unreferenced chain that remains to be freed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ChainToFree {
    next: u32,
    /// The last cluster to free; 0 to follow the chain to its end.
    last: u32,
}

impl ChainToFree {
    /// The maximum numbers of clusters and table sectors handled in one call.
    const CLUSTERS_PER_CALL: u32 = 1024;
    const SECTORS_PER_CALL: usize = 8;

    /// Creates a cursor that frees the chain starting at cluster `first`. If `first` is 0, there is nothing to free.
    pub(crate) const fn new(first: u32) -> Self {
        Self {
            next: first,
            last: 0,
        }
    }

    /// The first cluster that is still to be freed.
    pub(crate) const fn first(&self) -> u32 {
        self.next
    }

    /// Creates a cursor that frees an unpublished chain, up to its last known cluster.
    pub const fn unpublished(new_chain: &ChainBuilder) -> Self {
        Self {
            next: new_chain.first,
            last: new_chain.last,
        }
    }

    pub(crate) const fn is_done(&self) -> bool {
        self.next == 0
    }

    /// Frees part of the chain; returns the remainder and the number of usable clusters freed. Stops at a damaged link.
    pub(crate) fn step(mut self, fat: &mut FatVolume<'_>) -> Result<(Self, u32), FatAbort> {
        let mut freed = 0;
        let mut usable = 0;
        let mut changes = 0;
        let mut sector = 0;

        while fat.geometry.has_cluster(self.next) && freed < Self::CLUSTERS_PER_CALL {
            let at = sector_of_link(fat.geometry, self.next);
            if at != sector {
                sector = at;
                changes += 1;
            }
            if changes > Self::SECTORS_PER_CALL {
                break;
            }

            let next = match read_link(fat, self.next)? {
                FatLink::Free | FatLink::Unusable => {
                    self.next = 0;
                    break;
                }
                FatLink::Next(next) if self.next != self.last => next,
                FatLink::Next(_) | FatLink::End => 0,
            };

            set_link(fat, self.next, FatLink::Free, CommitStage::After)?;
            freed += 1;
            usable += u32::from(is_usable(fat.geometry, self.next));
            self.next = next;
        }

        if !fat.geometry.has_cluster(self.next) {
            self.next = 0;
        }
        adjust_free_hint(fat, 0, usable)?;
        Ok((self, usable))
    }
}
