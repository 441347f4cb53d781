//! Reads a volume without mounting it, and locates the data of a file.

use crate::{
    ClusterChain, CommitStage, DirectoryWalk, FatAbort, FatError, FatTimestamp, FatType, FatVolume,
    LongName, Sector, Sectors,
};
use alloc::vec;
use alloc::vec::Vec;
use rayos_base::disk::SECTOR_BYTES;

pub type ReadSector<'a> = &'a mut dyn FnMut(u64) -> Option<Sector>;

/// Gets sectors from a function. A sector that it does not return, or a read beyond the limit, is a cache miss.
pub struct ReadOnlySectors<'a> {
    read: ReadSector<'a>,
    reads_left: usize,
    last: Option<(u64, Sector)>,
}

impl<'a> ReadOnlySectors<'a> {
    pub fn new(read: ReadSector<'a>, reads_max: usize) -> Self {
        Self {
            read,
            reads_left: reads_max,
            last: None,
        }
    }
}

impl Sectors for ReadOnlySectors<'_> {
    fn timestamp(&self) -> FatTimestamp {
        FatTimestamp::EPOCH
    }

    fn read(&mut self, sector: u64) -> Result<&Sector, FatAbort> {
        let miss = FatAbort::CacheMiss(sector);
        self.reads_left = self.reads_left.checked_sub(1).ok_or(miss)?;
        if self.last.as_ref().is_none_or(|(last, _)| *last != sector) {
            self.last = (self.read)(sector).map(|bytes| (sector, bytes));
        }
        self.last.as_ref().map(|(_, bytes)| bytes).ok_or(miss)
    }

    fn modify(&mut self, _: u64, _: CommitStage) -> Result<&mut Sector, FatAbort> {
        Err(FatError::ReadOnly.into())
    }

    fn replace(&mut self, sector: u64, stage: CommitStage) -> Result<&mut Sector, FatAbort> {
        self.modify(sector, stage)
    }
}

/// Returns up to `sectors_max` whole sectors of a file in the root directory, which may be overwritten in place. The
/// list is empty if the file is missing or read-only, or if the volume is FAT32, which is too large to check at once.
///
/// A damaged table can lead the file's chain into another file, so this fails unless all chains of the volume are
/// disjoint and match the sizes of their files.
pub fn overwritable_sectors(
    fat: &mut FatVolume<'_>,
    name: &str,
    sectors_max: usize,
) -> Result<Vec<u64>, FatAbort> {
    let geometry = fat.geometry;
    let mut sectors = Vec::new();
    if geometry.kind == FatType::Fat32 {
        return Ok(sectors);
    }

    let name = LongName::parse(name).map_err(FatError::from)?;
    let mut is_used = vec![false; geometry.clusters as usize + 2];
    let mut directories = vec![geometry.root_cluster()];
    while let Some(directory) = directories.pop() {
        let mut walk = DirectoryWalk::new(directory);
        while let Some(entry) = walk.next_entry(fat)? {
            let clusters = claim_chain(fat, entry.first, &mut is_used)?;
            let cluster = entry.first;
            if entry.is_directory {
                geometry.check_cluster(cluster)?;
                directories.push(cluster);
            } else if clusters.len() != entry.size.div_ceil(geometry.cluster_bytes()) as usize {
                return Err(FatError::BrokenChain { cluster }.into());
            } else if directory == geometry.root_cluster()
                && !entry.is_read_only
                && entry.name.eq_ignore_case(&name)
            {
                let all = clusters
                    .iter()
                    .flat_map(|it| geometry.sector_of(*it)..geometry.sector_of(it + 1));
                sectors = all
                    .take(sectors_max.min(entry.size as usize / SECTOR_BYTES))
                    .collect();
            }
        }
    }
    Ok(sectors)
}

/// Marks the clusters of a chain as used and returns them. Fails if one is used already.
fn claim_chain(
    fat: &mut FatVolume<'_>,
    first: u32,
    is_used: &mut [bool],
) -> Result<Vec<u32>, FatAbort> {
    let mut clusters = Vec::new();
    if first == 0 {
        return Ok(clusters);
    }
    let mut chain = ClusterChain::new(fat.geometry, first)?;
    loop {
        let cluster = chain.cluster;
        if core::mem::replace(&mut is_used[cluster as usize], true) {
            return Err(FatError::BrokenChain { cluster }.into());
        }
        clusters.push(cluster);
        if !chain.advance(fat)? {
            return Ok(clusters);
        }
    }
}
