//! Overwrites text files on the boot stick.
//!
//! Invariant: only the data of such a file is overwritten, so the stick can be pulled at any time. `install` may copy the
//! stick meanwhile, because it reads each sector of it only once.

use super::Lookup;
use crate::storage::raw_runner::SECTORS_MAX;
use crate::storage::{Storage, run_raw_request};
use crate::subsystem::{KernelContext, TaskContext};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::disk::DiskOperation::{self, Flush, Read, Write};
use rayos_base::disk::SECTOR_BYTES;
use rayos_base::failure::Failure;
use rayos_base::limits::LINE_MAX;
use rayos_base::token::redacted;
use rayos_block::region::DiskRegion;
use rayos_block::{IoOwner, IoRequest, SubmitIo};
use rayos_fat::{FatAbort, FatGeometry, FatVolume, ReadOnlySectors, Sector, overwritable_sectors};

const FILE_SECTORS_MAX: usize = (64 << 10) / SECTOR_BYTES;
/// The most disk reads for checking the volume. The largest FAT16 table takes 32, and a directory usually one.
const READS_MAX: usize = 128;
/// The most table and directory entries that are checked; FAT16 has fewer than 65,536 clusters.
const ENTRIES_MAX: usize = 80_000;

/// The boot volume of the first RayOS stick that can be written.
pub(super) fn writable_volume(kernel: &KernelContext) -> Option<DiskRegion> {
    let Storage {
        layouts, queues, ..
    } = kernel.get::<Storage>();
    layouts.find_boot_volume(|volume| queues.facts(volume.disk).is_some_and(|it| !it.is_read_only))
}

/// Overwrites a file. Returns false if there is no file that may be overwritten.
///
/// `lines` is called just before the write, so that the text is fresh. What does not fit into the file is dropped.
pub(super) async fn overwrite(
    cx: &mut TaskContext,
    volume: DiskRegion,
    name: &str,
    lines: &dyn Fn(&mut KernelContext) -> Vec<String>,
) -> Result<bool, Failure> {
    let sectors = find_sectors(cx, volume, name).await?;
    if sectors.is_empty() {
        return Ok(false);
    }

    let extents = sectors.chunk_by(|one, next| one + 1 == *next);
    let runs = Vec::from_iter(extents.flat_map(|it| it.chunks(SECTORS_MAX as usize)));
    // A damaged boot sector can shift all clusters, which the table does not show.
    for run in &runs {
        let old = request(cx, volume, Read, run[0], run.len() as u64, &[]).await?;
        if !old.iter().all(is_text) {
            return Err("it holds something other than text".into());
        }
    }

    let mut text = Vec::new();
    for line in cx.with(|kernel, _| lines(kernel)) {
        text.extend(
            redacted::<LINE_MAX>(&line)
                .bytes()
                .filter(is_text)
                .chain(*b"\n"),
        );
    }
    // Carriage returns keep `cat` and `tail` useful.
    text.resize(sectors.len() * SECTOR_BYTES, b'\r');

    let mut rest = &text[..];
    for run in runs {
        let bytes;
        (bytes, rest) = rest.split_at(run.len() * SECTOR_BYTES);
        request(cx, volume, Write, run[0], run.len() as u64, bytes).await?;
    }
    request(cx, volume, Flush, 0, 0, &[]).await?;
    Ok(true)
}

fn is_text(byte: &u8) -> bool {
    !byte.is_ascii_control() || byte.is_ascii_whitespace()
}

/// Looks for the sectors of a file. The search starts over after each sector that it had to wait for.
async fn find_sectors(
    cx: &mut TaskContext,
    volume: DiskRegion,
    name: &str,
) -> Result<Vec<u64>, Failure> {
    let mut cache = BTreeMap::new();
    for _ in 0..READS_MAX {
        let first = match search(&cache, volume, name) {
            Ok(found) => return Ok(found),
            Err(FatAbort::Failed(error)) => return Err(format_args!("{error}").into()),
            Err(FatAbort::CacheMiss(sector)) => sector,
        };
        let count = SECTORS_MAX.min(volume.sectors.saturating_sub(first));
        let bytes = request(cx, volume, Read, first, count, &[]).await?;
        cache.extend((first..).zip(bytes.as_chunks().0.iter().copied().map(Box::new)));
    }
    Err("the stick has too many files".into())
}

fn search(
    cache: &BTreeMap<u64, Box<Sector>>,
    volume: DiskRegion,
    name: &str,
) -> Result<Vec<u64>, FatAbort> {
    let read = &mut |sector: u64| cache.get(&sector).map(|it| **it);
    let geometry = &FatGeometry::parse(&read(0).ok_or(FatAbort::CacheMiss(0))?, volume.sectors)?;
    // A BIOS image is recognised only by its partition types, which other systems use too.
    if geometry.label() != "RAYOS" {
        return Ok(Vec::new());
    }
    let sectors = &mut ReadOnlySectors::new(read, ENTRIES_MAX);
    overwritable_sectors(&mut FatVolume { sectors, geometry }, name, FILE_SECTORS_MAX)
}

/// Runs a request within the volume. It writes only if the disk still holds the boot image.
async fn request(
    cx: &mut TaskContext,
    volume: DiskRegion,
    operation: DiskOperation,
    sector: u64,
    sectors: u64,
    bytes: &[u8],
) -> Result<Box<[u8]>, Failure> {
    if operation != Read && cx.with(|kernel, _| writable_volume(kernel)) != Some(volume) {
        return Err("the stick was unplugged or overwritten".into());
    }
    let first = match operation {
        Flush => 0,
        _ => volume
            .absolute_sector(sector, sectors)
            .ok_or("the file system is damaged")?,
    };
    let request = IoRequest::for_kernel(IoOwner::BootLog, volume.disk, operation, first, sectors);
    run_raw_request(cx, request, bytes).await?
}
