//! Saves the boot log to the file `boot.log` on the boot stick.
//!
//! Invariant: only the data of that file is overwritten, so the stick can be pulled at any time. `install` may copy the
//! stick meanwhile, because it reads each sector of it only once.

use super::{Lookup, device_report};
use crate::config::VERSION;
use crate::net::network::Network;
use crate::observe::commands::log::{text_line, visit};
use crate::storage::raw_runner::SECTORS_MAX;
use crate::storage::{Storage, run_raw_request};
use crate::subsystem::{KernelContext, TaskContext};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use alloc::{format, vec};
use rayos_base::disk::DiskOperation::{self, Flush, Read, Write};
use rayos_base::disk::SECTOR_BYTES;
use rayos_base::failure::Failure;
use rayos_base::limits::LINE_MAX;
use rayos_base::log::Level;
use rayos_base::oneshot::Receiver;
use rayos_base::time::Duration;
use rayos_base::token::redacted;
use rayos_block::region::DiskRegion;
use rayos_block::{IoOwner, IoRequest, SubmitIo};
use rayos_fat::{FatAbort, FatGeometry, FatVolume, ReadOnlySectors, Sector, overwritable_sectors};

const FILE_NAME: &str = "boot.log";
const FILE_SECTORS_MAX: usize = (64 << 10) / SECTOR_BYTES;
/// The most disk reads for checking the volume. The largest FAT16 table takes 32, and a directory usually one.
const READS_MAX: usize = 128;
/// The most table and directory entries that are checked; FAT16 has fewer than 65,536 clusters.
const ENTRIES_MAX: usize = 80_000;
/// How long the second save waits for the devices and an IPv4 address.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(30);
const SETTLE_POLL_INTERVAL: Duration = Duration::from_millis(250);
const SAVE_TIMEOUT: Duration = Duration::from_secs(120);

/// Starts the task that saves the log, if a writable disk holds a RayOS boot image.
pub(super) fn maybe_start(kernel: &mut KernelContext) -> Option<Receiver<Result<(), Failure>>> {
    let volume = writable_volume(kernel)?;
    Some(kernel.start_task(SAVE_TIMEOUT, async move |mut cx| {
        // Save at once, in case the rest of the boot hangs. A failure is reported if the second save fails too.
        let _ = save(&mut cx, volume).await;
        let deadline = cx.with(|kernel, _| kernel.now() + SETTLE_TIMEOUT);
        while cx.with(|kernel, _| kernel.now() < deadline && !is_settled(kernel)) {
            cx.sleep(SETTLE_POLL_INTERVAL).await;
        }
        let (level, outcome) = match save(&mut cx, volume).await {
            Ok(true) => (Level::Info, "saved".into()),
            Ok(false) => (Level::Info, "not saved: missing or read-only".into()),
            Err(failure) => (Level::Warn, format!("not saved: {}", failure.text)),
        };
        let text = format_args!("{FILE_NAME} on disk{} {outcome}", volume.disk);
        cx.with(|kernel, _| kernel.write_log(level, "boot", text));
        Ok(())
    }))
}

fn writable_volume(kernel: &KernelContext) -> Option<DiskRegion> {
    let Storage {
        layouts, queues, ..
    } = kernel.get::<Storage>();
    layouts.find_boot_volume(|volume| queues.facts(volume.disk).is_some_and(|it| !it.is_read_only))
}

fn is_settled(kernel: &KernelContext) -> bool {
    let mut addresses = kernel.get::<Network>().stack().addresses();
    kernel.accepts_commands() && addresses.any(|it| it.is_ipv4())
}

/// Overwrites the file. Returns false if there is no file that may be overwritten.
async fn save(cx: &mut TaskContext, volume: DiskRegion) -> Result<bool, Failure> {
    let sectors = read_volume(cx, volume, |fat| {
        overwritable_sectors(fat, FILE_NAME, FILE_SECTORS_MAX)
    })
    .await?;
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
                .chain([b'\n']),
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

type Search<T> = fn(&mut FatVolume<'_>) -> Result<T, FatAbort>;

/// Runs a search on the boot volume. It starts over after each sector that it had to wait for.
async fn read_volume<T: Default>(
    cx: &mut TaskContext,
    volume: DiskRegion,
    find: Search<T>,
) -> Result<T, Failure> {
    let mut cache = BTreeMap::new();
    for _ in 0..READS_MAX {
        let first = match search(&cache, volume, find) {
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

fn search<T: Default>(
    cache: &BTreeMap<u64, Box<Sector>>,
    volume: DiskRegion,
    find: Search<T>,
) -> Result<T, FatAbort> {
    let read = &mut |sector: u64| cache.get(&sector).map(|it| **it);
    let geometry = &FatGeometry::parse(&read(0).ok_or(FatAbort::CacheMiss(0))?, volume.sectors)?;
    // A BIOS image is recognised only by its partition types, which other systems use too.
    if geometry.label() != "RAYOS" {
        return Ok(T::default());
    }
    let sectors = &mut ReadOnlySectors::new(read, ENTRIES_MAX);
    find(&mut FatVolume { sectors, geometry })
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

/// Returns the contents of the file. The kernel log comes last, because only it can be too long.
fn lines(kernel: &mut KernelContext) -> Vec<String> {
    kernel.refresh_snapshot();
    let mut lines = vec![format!(
        "RayOS {VERSION} boot log, saved {} s after boot\n",
        kernel.now()
    )];
    if let Some(panic) = &kernel.boot_view().last_panic {
        lines.push("previous boot:".into());
        lines.extend(panic.report.trim().lines().chain([""]).map(String::from));
    }
    lines.extend(device_report::lines(kernel));
    let addresses = Vec::from_iter(kernel.get::<Network>().stack().addresses());
    lines.push(format!("\naddresses: {addresses:?}"));
    lines.push("\nkernel log:".into());
    visit(kernel.log(), 0, |record| {
        lines.push(text_line(record, None).to_string())
    });
    lines
}
