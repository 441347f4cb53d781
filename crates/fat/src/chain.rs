//! Cluster chain traversal and sequential file reads.

use crate::directory::FatEntry;
use crate::geometry::FatGeometry;
use crate::table::{FatLink, link};
use crate::{FatAbort, FatError, Sectors};
use rayos_base::disk::SECTOR_BYTES;

/// A cursor in a cluster chain. Detects cycles with Brent's algorithm: `mark` moves to the current cluster whenever the
/// step count doubles.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClusterChain {
    pub cluster: u32,
    walked: u32,
    mark: u32,
}

impl ClusterChain {
    pub(crate) fn new(geometry: &FatGeometry, first: u32) -> Result<Self, FatError> {
        match geometry.has_cluster(first) {
            true => Ok(Self {
                cluster: first,
                walked: 1,
                mark: first,
            }),
            false => Err(FatError::BrokenChain { cluster: first }),
        }
    }

    /// Moves to the next cluster. At the end it stays in place and returns false.
    pub(crate) fn advance(
        &mut self,
        sectors: &mut dyn Sectors,
        geometry: &FatGeometry,
    ) -> Result<bool, FatAbort> {
        let cluster = self.cluster;
        match link(sectors, geometry, cluster)? {
            FatLink::Next(next) if next != self.mark => {
                self.cluster = next;
                self.walked += 1;
                if self.walked.is_power_of_two() {
                    self.mark = next;
                }
                Ok(true)
            }
            FatLink::End => Ok(false),
            FatLink::Next(_) | FatLink::Free | FatLink::Unusable => {
                Err(FatError::BrokenChain { cluster }.into())
            }
        }
    }

    pub(crate) const fn walked(&self) -> u32 {
        self.walked
    }
}

/// Reads a file from its start. The chain is followed to its end, even past the end of the file, because only that
/// rules out a cycle.
#[derive(Clone, Copy, Debug)]
pub struct FatReader {
    first: u32,
    chain: Option<ClusterChain>,
    at: u32,
    size: u32,
    is_checked: bool,
}

impl FatReader {
    pub const fn new(first: u32, size: u32) -> Self {
        Self {
            first,
            chain: None,
            at: 0,
            size,
            is_checked: size == 0,
        }
    }

    /// Whether `item` is the file being read.
    pub(crate) const fn is_reading(&self, item: &FatEntry) -> bool {
        self.first == item.first && self.size == item.size
    }

    /// Whether all bytes were read and the chain was followed to its end.
    pub const fn is_done(&self) -> bool {
        self.is_checked
    }

    /// Whether all bytes were read.
    pub(crate) const fn is_at_end(&self) -> bool {
        self.at >= self.size
    }

    /// Passes the next chunk, at most one sector, to `consume`, or follows the chain past the end of the file. Returns
    /// false when done.
    pub fn next(
        &mut self,
        sectors: &mut dyn Sectors,
        geometry: &FatGeometry,
        consume: &mut dyn FnMut(&[u8]),
    ) -> Result<bool, FatAbort> {
        if self.is_checked {
            return Ok(false);
        }
        if self.is_at_end() {
            let chain = self.chain.as_mut();
            let is_longer = chain.map(|chain| chain.advance(sectors, geometry));
            self.is_checked = !is_longer.transpose()?.unwrap_or(false);
            return Ok(true);
        }
        let in_cluster = self.at % geometry.cluster_bytes();
        let mut chain = match self.chain {
            None => ClusterChain::new(geometry, self.first)?,
            Some(chain) => chain,
        };
        if in_cluster == 0 && self.at > 0 && !chain.advance(sectors, geometry)? {
            let cluster = chain.cluster;
            return Err(FatError::BrokenChain { cluster }.into());
        }
        let sector = geometry.sector_of(chain.cluster);
        let bytes = sectors.read(sector + u64::from(in_cluster) / SECTOR_BYTES as u64)?;
        let from = in_cluster as usize % SECTOR_BYTES;
        let count = (SECTOR_BYTES - from).min((self.size - self.at) as usize);
        consume(&bytes[from..from + count]);
        self.at += count as u32;
        self.chain = Some(chain);
        Ok(true)
    }
}
