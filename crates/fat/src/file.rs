//! Writes new cluster chains that no entry refers to yet.

use crate::allocation::{ClusterSearch, adjust_free_hint};
use crate::geometry::FatGeometry;
use crate::table::{FatLink, set_link};
use crate::{CommitStage, FatAbort, FatError, Sectors};
use rayos_base::disk::SECTOR_BYTES;

/// A cluster chain under construction.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct NewChain {
    /// 0 while the chain is empty.
    pub first: u32,
    pub(crate) last: u32,
    /// Bytes of the last cluster that are in use.
    last_used: u32,
    pub size: u32,
}

impl NewChain {
    /// The cluster of a new directory.
    pub(crate) const fn of_directory(first: u32) -> Self {
        Self {
            first,
            last: first,
            last_used: 0,
            size: 0,
        }
    }
}

/// The result of `extend`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Extended {
    pub new_chain: NewChain,
    pub search: ClusterSearch,
    /// Bytes consumed; 0 if the search for free clusters must continue first.
    pub bytes: usize,
    pub clusters: u32,
}

/// Appends `data` to a chain. It must be whole sectors, except at the end of the file.
pub(crate) fn extend(
    sectors: &mut dyn Sectors,
    geometry: &FatGeometry,
    search: ClusterSearch,
    mut new_chain: NewChain,
    data: &[u8],
) -> Result<Extended, FatAbort> {
    let size = u32::try_from(data.len()).ok();
    let size = size.and_then(|bytes| new_chain.size.checked_add(bytes));
    if size.is_none() {
        return Err(FatError::FileTooLong.into());
    }
    let mut search = search.with_new_budget();
    let (mut left, mut clusters) = (data, 0);
    while !left.is_empty() {
        if new_chain.first == 0 || new_chain.last_used == geometry.cluster_bytes() {
            let Some(cluster) = search.find(sectors, geometry)? else {
                break;
            };
            set_link(
                sectors,
                geometry,
                cluster,
                FatLink::End,
                CommitStage::Unreferenced,
            )?;
            match new_chain.first {
                0 => new_chain.first = cluster,
                _ => {
                    let next = FatLink::Next(cluster);
                    set_link(
                        sectors,
                        geometry,
                        new_chain.last,
                        next,
                        CommitStage::Unreferenced,
                    )?;
                }
            }
            (new_chain.last, new_chain.last_used) = (cluster, 0);
            clusters += 1;
        }
        let sector = geometry.sector_of(new_chain.last) + u64::from(new_chain.last_used) / 512;
        let (chunk, rest) = left.split_at(left.len().min(SECTOR_BYTES));
        sectors.replace(sector, CommitStage::Unreferenced)?[..chunk.len()].copy_from_slice(chunk);
        new_chain.last_used =
            (new_chain.last_used + SECTOR_BYTES as u32).min(geometry.cluster_bytes());
        new_chain.size += chunk.len() as u32;
        left = rest;
    }
    adjust_free_hint(sectors, geometry, clusters, 0)?;
    Ok(Extended {
        new_chain,
        search,
        bytes: data.len() - left.len(),
        clusters,
    })
}
