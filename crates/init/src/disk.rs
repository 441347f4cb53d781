//! Formats and mounts the machine's disks. Disk 0 is the root; volumes follow.
//!
//! Paths are relative to the working directory, which stays in the initramfs when a thread changes its root.

use std::fs::{self, File};
use std::io::{Seek, SeekFrom};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::PathBuf;
use std::process::Command;
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rayos_oci::VolumeSpace;
use rustix::fs::{ext4_ioc_resize_fs, fstatvfs};
use rustix::mount::{MountFlags, mount_remount};

pub const ROOT: usize = 0;
const BLOCK_BYTES: u64 = 4096;
/// Every common file system and partition table has a signature within this many bytes.
const SIGNATURE_AREA_BYTES: usize = 1 << 20;
/// While a volume is being formatted, this is in its last block, which the file system leaves out.
const FORMATTING: [u8; 16] = *b"RayOS formatting";
/// Unwritten blocks read as zeros, and the node has checksums, so little needs to be written.
const MKE2FS_OPTIONS: &str = "-q -F -t ext4 -b 4096 -m 0 \
    -O uninit_bg,^metadata_csum,^resize_inode \
    -E lazy_itable_init=1,lazy_journal_init=1,nodiscard,num_backup_sb=0";
/// ext4 keeps a fiftieth of its blocks for its extent trees, but no more than this.
const RESERVED_BLOCKS: u64 = 4096;
/// Even in a full pool, a service can write the small files that it needs to start.
const ROOM_BLOCKS_MIN: u64 = 256;
const CAPACITY_POLL_INTERVAL: Duration = Duration::from_millis(20);
const CAPACITY_TIMEOUT: Duration = Duration::from_secs(5);

/// The index and the top directory of each volume, for the threads outside of the container's mount namespace.
static VOLUMES: Mutex<Vec<(usize, File)>> = Mutex::new(Vec::new());

fn device_name(index: usize) -> String {
    format!("vd{}", char::from(b'a' + index as u8))
}

fn device(index: usize) -> String {
    format!("dev/{}", device_name(index))
}

pub fn mount_point(index: usize) -> PathBuf {
    format!("disks/{index}").into()
}

fn last_block(index: usize) -> Result<u64> {
    Ok((File::open(device(index))?.seek(SeekFrom::End(0))? / BLOCK_BYTES).saturating_sub(1))
}

pub fn format(index: usize) -> Result<()> {
    // A root disk is never used again after a crash. With `sparse_super2`, a mounted volume could not grow.
    let features = if index == ROOT {
        ["-O^has_journal", "-Osparse_super2"]
    } else {
        ["-Jsize=16", "-Ometa_bg"]
    };
    let output = Command::new("/sbin/mke2fs")
        .args(MKE2FS_OPTIONS.split(' '))
        .args(features)
        .args([device(index), last_block(index)?.to_string()])
        .output()
        .context("cannot run mke2fs")?;
    let message = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success(),
        "cannot format the disk: {}",
        message.trim()
    );
    Ok(())
}

/// Formats a volume that is blank, or whose formatting was interrupted.
pub fn format_if_blank(index: usize) -> Result<()> {
    let disk = File::options()
        .read(true)
        .write(true)
        .custom_flags(libc::O_SYNC)
        .open(device(index))?;
    let read = |offset, length| {
        let mut bytes = vec![0; length];
        disk.read_exact_at(&mut bytes, offset).map(|()| bytes)
    };
    let is_zero = |bytes: Vec<u8>| bytes.iter().all(|&it| it == 0);
    let marker_offset = last_block(index)? * BLOCK_BYTES;
    let tail = read(marker_offset, BLOCK_BYTES as usize)?;
    if tail.starts_with(&FORMATTING)
        || is_zero(tail)
            && is_zero(read(0, BLOCK_BYTES as usize)?)
            && is_zero(read(0, SIGNATURE_AREA_BYTES)?)
    {
        disk.write_all_at(&FORMATTING, marker_offset)?;
        format(index)?;
        disk.sync_all()?;
        disk.write_all_at(&[0; FORMATTING.len()], marker_offset)?;
    }
    Ok(())
}

pub fn mount(index: usize) -> Result<()> {
    // A container that went on with a read-only disk would seem healthy, and never be restarted.
    let options = c"discard,noinit_itable,no_prefetch_block_bitmaps,errors=panic";
    let flags = MountFlags::NOATIME | MountFlags::NODEV;
    fs::create_dir_all(mount_point(index))?;
    rustix::mount::mount(device(index), mount_point(index), "ext4", flags, options)
        .context("the disk has no usable ext4 file system")
}

/// Makes a mounted volume known to `fit_volumes`.
pub fn share(index: usize) -> Result<()> {
    let top = File::open(mount_point(index))?;
    let mut volumes = VOLUMES.lock().unwrap_or_else(PoisonError::into_inner);
    volumes.push((index, top));
    Ok(())
}

pub fn fit_volumes(spaces: &[VolumeSpace]) -> Result<()> {
    let volumes = VOLUMES.lock().unwrap_or_else(PoisonError::into_inner);
    let mut result = Ok(());
    for (index, top) in &*volumes {
        let space = spaces.get(index - 1).context("a volume is missing")?;
        let grown = grow(*index, top, space.size_bytes).context("cannot grow a volume");
        let limited = limit_free_space(*index, top, space.room_bytes);
        result = result
            .and(grown)
            .and(limited.context("cannot limit the free space of a volume"));
    }
    result
}

/// Does nothing if the file system has that size already.
fn grow(index: usize, top: &File, size_bytes: u64) -> Result<()> {
    let blocks = (size_bytes / BLOCK_BYTES).saturating_sub(1);
    // The request may overtake the disk's interrupt.
    let deadline = Instant::now() + CAPACITY_TIMEOUT;
    while last_block(index)? < blocks {
        ensure!(Instant::now() < deadline, "its disk has not grown");
        thread::sleep(CAPACITY_POLL_INTERVAL);
    }
    Ok(ext4_ioc_resize_fs(top, blocks)?)
}

/// Reserves the free blocks that the pools cannot store. Not even root can use them, and `df` does not offer them.
fn limit_free_space(index: usize, top: &File, room_bytes: u64) -> Result<()> {
    let directory = format!("sys/fs/ext4/{}", device_name(index));
    // These are no longer free, but have yet to reach the pools.
    let delayed = fs::read_to_string(format!("{directory}/delayed_allocation_blocks"))?;
    let delayed_blocks: u64 = delayed.trim().parse()?;
    let usage = fstatvfs(top)?;
    let room_blocks = (room_bytes / BLOCK_BYTES).max(ROOM_BLOCKS_MIN);
    let unbacked = (usage.f_bfree + delayed_blocks).saturating_sub(room_blocks);
    let reserved = unbacked.max(RESERVED_BLOCKS.min(usage.f_blocks / 50));
    Ok(fs::write(
        format!("{directory}/reserved_clusters"),
        reserved.to_string(),
    )?)
}

/// Leaves the disk as unmounting does, wherever else it is mounted. Unlike unmounting, this reports write errors.
pub fn close(index: usize) -> Result<()> {
    rustix::fs::syncfs(File::open(mount_point(index))?)
        .and_then(|()| mount_remount(mount_point(index), MountFlags::RDONLY, ""))
        .context("cannot write to the disk")
}
