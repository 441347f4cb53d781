//! Formats and mounts the machine's disks. Disk 0 is the root; volumes follow.
//!
//! Paths are relative to the working directory, which stays in the initramfs when a thread changes its root.

use std::fs::{self, File};
use std::io::{Seek, SeekFrom};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use rustix::mount::{MountFlags, mount_remount};

pub const ROOT: usize = 0;
const BLOCK_BYTES: u64 = 4096;
/// Every common file system and partition table has a signature within this many bytes.
const SIGNATURE_AREA_BYTES: usize = 1 << 20;
/// While a volume is being formatted, this is in its last block, which the file system leaves out.
const FORMATTING: [u8; 16] = *b"RayOS formatting";
/// Unwritten blocks read as zeros, and the node has checksums, so little needs to be written.
const MKE2FS_OPTIONS: &str = "-q -F -t ext4 -b 4096 -m 0 \
    -O sparse_super2,uninit_bg,^metadata_csum,^resize_inode \
    -E lazy_itable_init=1,lazy_journal_init=1,nodiscard,num_backup_sb=0";

fn device(index: usize) -> String {
    format!("dev/vd{}", char::from(b'a' + index as u8))
}

pub fn mount_point(index: usize) -> PathBuf {
    format!("disks/{index}").into()
}

fn last_block(index: usize) -> Result<u64> {
    Ok((File::open(device(index))?.seek(SeekFrom::End(0))? / BLOCK_BYTES).saturating_sub(1))
}

pub fn format(index: usize) -> Result<()> {
    // A root disk is never used again after a crash.
    let journal = if index == ROOT {
        "-O^has_journal"
    } else {
        "-Jsize=16"
    };
    let output = Command::new("/sbin/mke2fs")
        .args(MKE2FS_OPTIONS.split(' '))
        .arg(journal)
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

/// Leaves the disk as unmounting does, wherever else it is mounted. Unlike unmounting, this reports write errors.
pub fn close(index: usize) -> Result<()> {
    rustix::fs::syncfs(File::open(mount_point(index))?)
        .and_then(|()| mount_remount(mount_point(index), MountFlags::RDONLY, ""))
        .context("cannot write to the disk")
}
