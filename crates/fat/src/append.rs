//! Appends a short text to a file.

use crate::chain::{ChainBuilder, extend};
use crate::directory::FatEntry;
use crate::publish::set_contents;
use crate::table::{ClusterSearch, FatLink, is_link_split, set_link};
use crate::{CommitStage, FatAbort, FatError, FatVolume};
use rayos_base::disk::SECTOR_BYTES;

/// Appends data to a file. `last` is the cluster with the file's last byte, or 0 for an empty file.
///
/// The data is written first, then the link to the new clusters, and then the new size.
///
/// Returns the new size. If the search for free clusters is unfinished, changes nothing and returns `None`.
pub(crate) fn append(
    fat: &mut FatVolume<'_>,
    search: &mut ClusterSearch,
    item: &FatEntry,
    last: u32,
    data: &[u8],
) -> Result<Option<u32>, FatAbort> {
    let used = match (last, item.size % fat.geometry.cluster_bytes()) {
        (0, _) | (_, 0) => fat.geometry.cluster_bytes(),
        (_, used) => used,
    };
    let free = (fat.geometry.cluster_bytes() - used) as usize;
    let (slack, rest) = data.split_at(data.len().min(free));

    let size = u32::try_from(data.len()).ok();
    let size = size.and_then(|bytes| item.size.checked_add(bytes));
    let size = size.ok_or(FatError::FileTooLong)?;

    // All or nothing: check that this transaction can find enough free clusters.
    let mut probe = *search;
    for _ in 0..rest.len().div_ceil(fat.geometry.cluster_bytes() as usize) {
        if probe.next_free(fat)?.is_none() {
            *search = search.skip_probed(probe);
            return Ok(None);
        }
    }

    let (new_chain, _) = extend(fat, search, ChainBuilder::default(), rest)?;
    fill(fat, last, used as usize, slack)?;

    let next = new_chain.first;
    let (first, stage) = match (last, next) {
        (0, first) => (first, CommitStage::Visible),
        (_, 0) => (item.first, CommitStage::Visible),
        _ => {
            if is_link_split(fat.geometry, last) {
                return Err(FatError::NotExtensible.into());
            }
            set_link(fat, last, FatLink::Next(next), CommitStage::Visible)?;
            (item.first, CommitStage::After)
        }
    };
    set_contents(fat.sectors, item.at, first, size, stage)?;
    Ok(Some(size))
}

/// Writes `data` into a cluster at offset `at`.
fn fill(
    fat: &mut FatVolume<'_>,
    cluster: u32,
    mut at: usize,
    mut data: &[u8],
) -> Result<(), FatAbort> {
    while !data.is_empty() {
        let sector = fat.geometry.sector_of(cluster) + (at / SECTOR_BYTES) as u64;
        let from = at % SECTOR_BYTES;
        let (chunk, rest) = data.split_at(data.len().min(SECTOR_BYTES - from));
        let bytes = match from {
            0 => fat.sectors.replace(sector, CommitStage::Unreferenced)?,
            _ => fat.sectors.modify(sector, CommitStage::Unreferenced)?,
        };
        bytes[from..from + chunk.len()].copy_from_slice(chunk);
        at += chunk.len();
        data = rest;
    }
    Ok(())
}
