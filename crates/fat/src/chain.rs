//! Cluster chains: traversal, sequential reads, and writing new ones.

use crate::directory::FatEntry;
use crate::geometry::FatGeometry;
use crate::table::{ClusterSearch, FatLink, adjust_free_hint, read_link, set_link};
use crate::{CommitStage, FatAbort, FatError, FatVolume};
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
        if geometry.has_cluster(first) {
            Ok(Self {
                cluster: first,
                walked: 1,
                mark: first,
            })
        } else {
            Err(FatError::BrokenChain { cluster: first })
        }
    }

    /// Moves to the next cluster. At the end of the chain, the cursor stays in place and this returns false.
    pub(crate) fn advance(&mut self, fat: &mut FatVolume<'_>) -> Result<bool, FatAbort> {
        let cluster = self.cluster;
        match read_link(fat, cluster)? {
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

    pub(crate) const fn clusters_walked(&self) -> u32 {
        self.walked
    }
}

/// Reads a file from its start. The reader follows the whole cluster chain, even beyond the file's size, to make sure
/// that the chain has no cycle.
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

    /// Passes the next chunk of at most one sector to `consume`. After the last chunk, follows the rest of the chain
    /// instead. Returns false when done.
    pub fn read_chunk(
        &mut self,
        fat: &mut FatVolume<'_>,
        consume: &mut dyn FnMut(&[u8]),
    ) -> Result<bool, FatAbort> {
        if self.is_checked {
            return Ok(false);
        }
        if self.is_at_end() {
            let chain = self.chain.as_mut();
            let is_longer = chain.map(|chain| chain.advance(fat));
            self.is_checked = !is_longer.transpose()?.unwrap_or(false);
            return Ok(true);
        }

        let in_cluster = self.at % fat.geometry.cluster_bytes();
        let mut chain = match self.chain {
            None => ClusterChain::new(fat.geometry, self.first)?,
            Some(chain) => chain,
        };
        if in_cluster == 0 && self.at > 0 && !chain.advance(fat)? {
            let cluster = chain.cluster;
            return Err(FatError::BrokenChain { cluster }.into());
        }

        let sector = fat.geometry.sector_of(chain.cluster);
        let bytes = fat
            .sectors
            .read(sector + u64::from(in_cluster) / SECTOR_BYTES as u64)?;
        let from = in_cluster as usize % SECTOR_BYTES;
        let count = (SECTOR_BYTES - from).min((self.size - self.at) as usize);
        consume(&bytes[from..from + count]);

        self.at += count as u32;
        self.chain = Some(chain);
        Ok(true)
    }
}

/// A cluster chain under construction.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct ChainBuilder {
    /// The first cluster, or 0 while the chain is empty.
    pub first: u32,
    pub(crate) last: u32,
    /// The number of bytes in use in the last cluster.
    last_used: u32,
    pub size: u32,
}

impl ChainBuilder {
    /// Returns the one-cluster chain of a new directory.
    pub(crate) const fn of_directory(first: u32) -> Self {
        Self {
            first,
            last: first,
            last_used: 0,
            size: 0,
        }
    }
}

/// Appends `data` to a chain. The data must fill whole sectors, except at the end of the file.
///
/// Returns the extended chain and the number of bytes written. Some data is left unwritten if the search for free
/// clusters is unfinished.
pub(crate) fn extend(
    fat: &mut FatVolume<'_>,
    search: &mut ClusterSearch,
    mut new_chain: ChainBuilder,
    data: &[u8],
) -> Result<(ChainBuilder, usize), FatAbort> {
    let size = u32::try_from(data.len()).ok();
    let size = size.and_then(|bytes| new_chain.size.checked_add(bytes));
    if size.is_none() {
        return Err(FatError::FileTooLong.into());
    }

    let mut left = data;
    while !left.is_empty() {
        if new_chain.first == 0 || new_chain.last_used == fat.geometry.cluster_bytes() {
            let Some(cluster) = search.next_free(fat)? else {
                break;
            };
            set_link(fat, cluster, FatLink::End, CommitStage::Unreferenced)?;
            match new_chain.first {
                0 => new_chain.first = cluster,
                _ => {
                    let next = FatLink::Next(cluster);
                    set_link(fat, new_chain.last, next, CommitStage::Unreferenced)?;
                }
            }
            new_chain.last = cluster;
            new_chain.last_used = 0;
        }

        let sector = fat.geometry.sector_of(new_chain.last) + u64::from(new_chain.last_used) / 512;
        let (chunk, rest) = left.split_at(left.len().min(SECTOR_BYTES));
        fat.sectors.replace(sector, CommitStage::Unreferenced)?[..chunk.len()]
            .copy_from_slice(chunk);
        new_chain.last_used =
            (new_chain.last_used + SECTOR_BYTES as u32).min(fat.geometry.cluster_bytes());
        new_chain.size += chunk.len() as u32;
        left = rest;
    }

    adjust_free_hint(fat, search.found, 0)?;
    Ok((new_chain, data.len() - left.len()))
}
