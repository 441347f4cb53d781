//! Reads files from a boot partition, which is never mounted.

use super::raw_runner::REQUEST_SECTORS;
use super::run_raw_request;
use crate::subsystem::{Failure, TaskContext};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::string::ToString;
use alloc::vec::Vec;
use rayos_base::disk::{DiskOperation, SECTOR_BYTES};
use rayos_base::heap::TryGrow;
use rayos_block::region::DiskRegion;
use rayos_block::{IoOwner, IoRequest};
use rayos_fat::files::FileError;
use rayos_fat::{
    DirectoryWalk, FatAbort, FatGeometry, FatReader, FatVolume, ReadOnlySectors, Sector,
};

/// How many disk reads are kept. A step needs one for the table and one for data.
const CACHED_READS: usize = 4;
/// The most accesses to sectors between two disk reads.
const ACCESSES_MAX: usize = 4096;
const DAMAGED: &str = "the boot partition is damaged";

/// Returns a file of the root directory, if there is one of at most `bytes_max`.
pub(crate) async fn read_file(
    cx: &mut TaskContext,
    volume: DiskRegion,
    name: &str,
    bytes_max: usize,
) -> Result<Option<Vec<u8>>, Failure> {
    let front = read(cx, volume, 0).await?;
    let geometry = FatGeometry::parse(front.first_chunk().ok_or(DAMAGED)?, volume.sectors)?;
    // A BIOS image is recognised only by its partition types, which other systems use too.
    if geometry.label() != "RAYOS" {
        return Ok(None);
    }

    let mut walk = DirectoryWalk::new(geometry.root_cluster());
    let found = run(cx, volume, &geometry, |fat| {
        while let Some(entry) = walk.next_entry(fat)? {
            if entry.name.to_string().eq_ignore_ascii_case(name) {
                return Ok(Some((entry.first, entry.size)));
            }
        }
        Ok(None)
    });
    let Some((first, size)) = found.await?.filter(|it| it.1 as usize <= bytes_max) else {
        return Ok(None);
    };

    let mut reader = FatReader::new(first, size);
    let mut bytes = Vec::new();
    bytes
        .try_grow_exact(size as usize)
        .or(Err(FileError::NoMemory))?;
    run(cx, volume, &geometry, |fat| {
        while reader.read_chunk(fat, &mut |chunk| bytes.extend_from_slice(chunk))? {}
        Ok(())
    })
    .await?;
    Ok(Some(bytes))
}

/// Calls `resume` again after each sector that it had to wait for.
async fn run<T>(
    cx: &mut TaskContext,
    volume: DiskRegion,
    geometry: &FatGeometry,
    mut resume: impl FnMut(&mut FatVolume<'_>) -> Result<T, FatAbort>,
) -> Result<T, Failure> {
    let mut cache = VecDeque::<(u64, Box<[u8]>)>::new();
    for _ in 0..volume.sectors {
        let cached = &mut |sector: u64| -> Option<Sector> {
            let (_, bytes) = cache.iter().find(|it| it.0 == sector / REQUEST_SECTORS)?;
            let offset = (sector % REQUEST_SECTORS) as usize * SECTOR_BYTES;
            bytes.get(offset..)?.first_chunk().copied()
        };
        let sectors = &mut ReadOnlySectors::new(cached, ACCESSES_MAX);
        let index = match resume(&mut FatVolume { sectors, geometry }) {
            Ok(value) => return Ok(value),
            Err(FatAbort::Failed(error)) => return Err(error.into()),
            Err(FatAbort::CacheMiss(sector)) => sector / REQUEST_SECTORS,
        };
        cache.truncate(CACHED_READS - 1);
        cache.push_front((index, read(cx, volume, index * REQUEST_SECTORS).await?));
    }
    Err(DAMAGED.into())
}

async fn read(cx: &mut TaskContext, volume: DiskRegion, sector: u64) -> Result<Box<[u8]>, Failure> {
    let count = REQUEST_SECTORS.min(volume.sectors.saturating_sub(sector));
    let first = volume.absolute_sector(sector, count).ok_or(DAMAGED)?;
    let request = IoRequest::for_kernel(
        IoOwner::BootLog,
        volume.disk,
        DiskOperation::Read,
        first,
        count,
    );
    run_raw_request(cx, request, &[]).await?
}
