//! Formats, mounts and unmounts the sandbox's disks.
//!
//! A volume is mounted once, in the init's namespace. A root disk is mounted only in those of its users.
//! Paths are relative to the working directory, which stays in the initramfs when a thread changes its root.

use std::collections::BTreeMap;
use std::ffi::CString;
use std::fs::{self, DirBuilder, File};
use std::io::{Seek, SeekFrom};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rayos_init_protocol::archive::ROOT_DAMAGED;
use rayos_init_protocol::{Event, VolumeSpace};
use rustix::fs::{ext4_ioc_resize_fs, fstatvfs};
use rustix::io::Errno;
use rustix::mount::{MountFlags, UnmountFlags, mount, mount_remount, unmount};

use crate::stream::NodeStream;
use crate::{RETRY_INTERVAL, hotplug, lock};

pub const MOUNT_POINTS: &str = "disks";
/// The directory of a volume that its users get, which keeps `lost+found` out of sight.
const DATA: &str = "data";
const LOST_AND_FOUND: &str = "lost+found";
const MOUNT_FLAGS: MountFlags = MountFlags::NOATIME.union(MountFlags::NODEV);
/// A container that went on with a read-only disk would seem healthy, and never be restarted.
const MOUNT_OPTIONS: &str = "discard,noinit_itable,no_prefetch_block_bitmaps,errors=panic";
const NO_FILE_SYSTEM: &str = "the disk has no usable ext4 file system";
pub const BLOCK_BYTES: u64 = 4096;
/// Every common file system and partition table has a signature within this many bytes.
const SIGNATURE_AREA_BYTES: u64 = 1 << 20;
pub const GROUP_BYTES: u64 = 128 << 20;
/// The first block groups that begin with a backup of the superblock.
pub const BACKUP_GROUPS: [u64; 8] = [1, 3, 5, 7, 9, 25, 27, 49];
/// A smaller volume may have no backup of its superblock, because `mke2fs` leaves out a last group that is tiny.
const BACKUP_VOLUME_BYTES_MIN: u64 = GROUP_BYTES + (8 << 20);
/// While a volume is being formatted, this is in its last block, which the file system leaves out.
const FORMATTING: [u8; 16] = *b"RayOS formatting";
/// Unwritten blocks read as zeros, and the node has checksums, so little needs to be written.
const MKE2FS_OPTIONS: &str = "-q -F -t ext4 -b 4096 -m 0 \
    -O uninit_bg,^metadata_csum,^resize_inode \
    -E lazy_itable_init=1,lazy_journal_init=1,nodiscard,num_backup_sb=0";
/// ext4's codes for `EFSBADCRC` and `EFSCORRUPTED`. It also records other errors, such as those of I/O.
const CORRUPTION_CODES: [u64; 2] = [4, 5];
/// ext4 keeps a fiftieth of its blocks for its extent trees, but no more than this.
const RESERVED_BLOCKS: u64 = 4096;
/// Even in a full pool, a service can write the small files that it needs to start.
const ROOM_BLOCKS_MIN: u64 = 256;
const CAPACITY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long requests for files may go on after the node has let go of their volume.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// Unmounting a root disk first writes its dirty pages.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(300);

/// The disks that are plugged, by slot.
static DISKS: Mutex<BTreeMap<usize, Arc<Disk>>> = Mutex::new(BTreeMap::new());

pub struct Disk {
    pub device: PathBuf,
    pub mount_point: PathBuf,
    /// `None` unless this is a mounted volume.
    access: Mutex<Option<VolumeAccess>>,
}

#[derive(Clone, Copy, PartialEq)]
enum VolumeAccess {
    ReadOnly,
    ReadWrite,
}

/// Learns of all write errors of a file system from its creation on, even if a container has been told of them first.
pub struct WriteWatch(File);

impl WriteWatch {
    /// Succeeds only if all that was written meanwhile is on the disk.
    pub fn sync(&self) -> Result<()> {
        rustix::fs::syncfs(&self.0).context("cannot write to the disk")
    }
}

/// Keeps a volume mounted.
pub struct MountedVolume {
    pub disk: Arc<Disk>,
}

impl MountedVolume {
    /// The node has the volume formatted and mounted before it names the slot in any other request.
    pub fn open(slot: usize) -> Result<Self> {
        let disk = lock(&DISKS).get(&slot).cloned();
        let disk = disk.filter(|it| it.is_volume());
        let disk = disk.with_context(|| format!("slot {slot} has no volume"))?;
        Ok(Self { disk })
    }

    /// The directory with its files.
    pub fn path(&self) -> PathBuf {
        self.disk.mount_point.join(DATA)
    }
}

impl Disk {
    /// A root disk may be plugged already, for a copy or by an earlier run.
    pub fn plug(slot: usize) -> Result<Arc<Self>> {
        let mut disks = lock(&DISKS);
        if let Some(disk) = disks.get(&slot) {
            return Ok(disk.clone());
        }
        let mount_point = Path::new(MOUNT_POINTS).join(slot.to_string());
        fs::create_dir_all(&mount_point).context("cannot create a mount point")?;
        let disk = Arc::new(Self {
            device: hotplug::plug(slot)?,
            mount_point,
            access: Mutex::new(None),
        });
        disks.insert(slot, disk.clone());
        Ok(disk)
    }

    fn is_volume(&self) -> bool {
        lock(&self.access).is_some()
    }

    pub fn size_bytes(&self) -> Result<u64> {
        let mut device = File::open(&self.device).context("cannot open the disk")?;
        Ok(device.seek(SeekFrom::End(0))?)
    }

    fn last_block(&self) -> Result<u64> {
        Ok((self.size_bytes()? / BLOCK_BYTES).saturating_sub(1))
    }

    pub fn format_as_root(&self) -> Result<()> {
        self.format(["-Jsize=16", "-Osparse_super2"])
    }

    fn format(&self, features: [&str; 2]) -> Result<()> {
        let output = Command::new("/sbin/mke2fs")
            .args(MKE2FS_OPTIONS.split(' '))
            .args(features)
            .arg(&self.device)
            .arg(self.last_block()?.to_string())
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
    fn format_if_blank(&self) -> Result<()> {
        let disk = File::options()
            .read(true)
            .write(true)
            .custom_flags(libc::O_SYNC)
            .open(&self.device)
            .context("cannot open the disk")?;
        let marker_offset = self.last_block()? * BLOCK_BYTES;
        let mut marker = [0; FORMATTING.len()];
        disk.read_exact_at(&mut marker, marker_offset)?;

        if marker == FORMATTING || is_blank(&disk, marker_offset)? {
            disk.write_all_at(&FORMATTING, marker_offset)?;
            // With `sparse_super2`, a mounted volume could not grow.
            self.format(["-Jsize=16", "-Ometa_bg"])?;
            disk.sync_all()?;
            disk.write_all_at(&[0; FORMATTING.len()], marker_offset)?;
        }
        Ok(())
    }

    /// Only a disk that is used again needs its journal. Further mounts share the file system of the first.
    pub fn mount_root(&self, is_retained: bool) -> Result<()> {
        if !is_retained {
            return self.mount(",noload").context(NO_FILE_SYSTEM);
        }
        match self.mount("") {
            // The disk may work again, so its files must not be discarded.
            Err(error @ Errno::IO) => Err(error).context("cannot mount its root disk"),
            Err(error @ (Errno::INVAL | Errno::UCLEAN | Errno::BADMSG)) => {
                Err(error).context(ROOT_DAMAGED)
            }
            result => {
                result.context(NO_FILE_SYSTEM)?;
                // Linux would only warn, and panic again when it meets the same error.
                ensure!(!self.has_recorded_errors()?, ROOT_DAMAGED);
                Ok(())
            }
        }
    }

    /// Mounts a saved state of a volume, and returns the directory with its files. Damage fails only the files that it
    /// affects. Nothing is read that those files do not need, because each block may have to be downloaded.
    pub fn mount_snapshot(&self) -> Result<PathBuf> {
        let flags = MOUNT_FLAGS | MountFlags::RDONLY;
        let options = c"no_prefetch_block_bitmaps,errors=continue";
        mount(&self.device, &self.mount_point, "ext4", flags, options).context(NO_FILE_SYSTEM)?;
        Ok(self.mount_point.join(DATA))
    }

    fn name(&self) -> Result<&Path> {
        Ok(self.device.strip_prefix("/dev")?)
    }

    /// The path of an attribute of the mounted file system.
    fn attribute(&self, attribute: &str) -> Result<PathBuf> {
        Ok(Path::new("sys/fs/ext4").join(self.name()?).join(attribute))
    }

    fn read_attribute(&self, attribute: &str) -> Result<u64> {
        let text = fs::read_to_string(self.attribute(attribute)?)
            .with_context(|| format!("cannot read {attribute}"))?;
        Ok(text.trim().parse()?)
    }

    fn has_recorded_errors(&self) -> Result<bool> {
        Ok(self.read_attribute("errors_count")? != 0)
    }

    /// `e2fsck` resets the count of errors, but not the code of the last one.
    fn has_recorded_corruption(&self) -> Result<bool> {
        Ok(self.has_recorded_errors()?
            && CORRUPTION_CODES.contains(&self.read_attribute("last_error_errcode")?))
    }

    fn become_writable_volume(&self) -> Result<()> {
        *lock(&self.access) = Some(VolumeAccess::ReadWrite);
        fs::create_dir_all(self.mount_point.join(DATA)).context("cannot create its top directory")
    }

    fn mount(&self, more_options: &str) -> rustix::io::Result<()> {
        let options = CString::new([MOUNT_OPTIONS, more_options].concat()).unwrap_or_default();
        mount(
            &self.device,
            &self.mount_point,
            "ext4",
            MOUNT_FLAGS,
            options.as_c_str(),
        )
    }

    /// Moves what `e2fsck` has put into `lost+found` to where containers see it. Returns the name of the new directory,
    /// or `None` if there is nothing. The volume must not be mounted.
    pub fn expose_lost_files(&self) -> Result<Option<String>> {
        self.mount(",errors=remount-ro").context(NO_FILE_SYSTEM)?;
        let name = move_lost_files(&self.mount_point).context("cannot move lost+found")?;
        self.close()?;
        unmount(&self.mount_point, UnmountFlags::empty()).context("cannot unmount the volume")?;
        Ok(name)
    }

    fn fit(&self, space: &VolumeSpace) -> Result<()> {
        let access = lock(&self.access);
        if *access != Some(VolumeAccess::ReadWrite) {
            return Ok(());
        }
        let top = File::open(&self.mount_point).context("cannot open a volume")?;

        // A resize takes seconds, and offers each new group of blocks to writers at once. The new blocks cannot be
        // reserved in advance, because writers would then get `ENOSPC`. So the limit follows the resize.
        thread::scope(|scope| {
            let grow = || self.grow(&top, space.size_bytes);
            let resize = thread::Builder::new().spawn_scoped(scope, grow)?;
            loop {
                let is_finished = resize.is_finished();
                self.limit_free_space(&top, space.room_bytes)
                    .context("cannot limit the free space of a volume")?;
                if is_finished {
                    break;
                }
                thread::sleep(RETRY_INTERVAL);
            }
            let grown = resize.join().ok().context("the resize has panicked")?;
            grown.context("cannot grow a volume")
        })
    }

    /// Does nothing if the file system has that size already.
    fn grow(&self, top: &File, size_bytes: u64) -> Result<()> {
        let blocks = (size_bytes / BLOCK_BYTES).saturating_sub(1);
        // The request may overtake the disk's interrupt.
        let has_grown = || self.last_block().is_ok_and(|it| it >= blocks);
        wait_until(CAPACITY_TIMEOUT, has_grown).context("its disk has not grown")?;
        Ok(ext4_ioc_resize_fs(top, blocks)?)
    }

    /// Reserves the free blocks that the pools cannot store. Not even root can use them, and `df` does not offer them.
    fn limit_free_space(&self, top: &File, room_bytes: u64) -> Result<()> {
        // These are no longer free, but have yet to reach the pools.
        let delayed_blocks = self.read_attribute("delayed_allocation_blocks")?;
        let usage = fstatvfs(top)?;
        let room_blocks = (room_bytes / BLOCK_BYTES).max(ROOM_BLOCKS_MIN);
        let unbacked = (usage.f_bfree + delayed_blocks).saturating_sub(room_blocks);
        let reserved = unbacked.max(RESERVED_BLOCKS.min(usage.f_blocks / 50));
        Ok(fs::write(
            self.attribute("reserved_clusters")?,
            reserved.to_string(),
        )?)
    }

    pub fn watch_writes(&self) -> Result<WriteWatch> {
        let top = File::open(&self.mount_point).context("cannot open a mount point")?;
        Ok(WriteWatch(top))
    }

    /// Unlike unmounting, this reports the write errors that nobody has been told of.
    pub fn sync(&self) -> Result<()> {
        self.watch_writes()?.sync()
    }

    /// Leaves the disk as unmounting does, wherever else it is mounted.
    pub fn close(&self) -> Result<()> {
        self.sync()?;
        mount_remount(&self.mount_point, MOUNT_FLAGS | MountFlags::RDONLY, "")
            .context("cannot remount the disk read-only")
    }

    /// A file system holds its device exclusively until its last mount in any namespace is gone.
    fn is_released(&self) -> bool {
        let mut options = File::options();
        options.read(true).custom_flags(libc::O_EXCL);
        options.open(&self.device).is_ok()
    }
}

/// Whether a volume has never had a file system. Damage can erase the start of a volume, so zeros there do not prove
/// that. `last_offset` is the position of the volume's last block.
fn is_blank(disk: &File, last_offset: u64) -> Result<bool> {
    let start_bytes = if last_offset < BACKUP_VOLUME_BYTES_MIN {
        last_offset
    } else {
        SIGNATURE_AREA_BYTES
    };
    let start = (0..start_bytes).step_by(BLOCK_BYTES as usize);
    let backups = BACKUP_GROUPS.map(|group| group * GROUP_BYTES);
    let backups = backups.into_iter().filter(|it| *it < last_offset);

    let mut block = [0; BLOCK_BYTES as usize];
    for offset in start.chain(backups).chain([last_offset]) {
        disk.read_exact_at(&mut block, offset)?;
        if block != [0; BLOCK_BYTES as usize] {
            return Ok(false);
        }
    }
    Ok(true)
}

fn move_lost_files(top: &Path) -> Result<Option<String>> {
    let source = top.join(LOST_AND_FOUND);
    if fs::read_dir(&source)?.next().is_none() {
        return Ok(None);
    }

    let data = top.join(DATA);
    fs::create_dir_all(&data)?;
    let mut name = String::from(LOST_AND_FOUND);
    let mut number = 1;
    while data.join(&name).symlink_metadata().is_ok() {
        number += 1;
        name = format!("{LOST_AND_FOUND}.{number}");
    }
    fs::rename(&source, data.join(&name))?;

    // `e2fsck` counts a missing `lost+found` as an error.
    DirBuilder::new().mode(0o700).create(&source)?;
    Ok(Some(name))
}

pub fn has_volumes() -> bool {
    lock(&DISKS).values().any(|it| it.is_volume())
}

/// Returns the last event of the answer.
pub fn mount_volume(stream: &NodeStream, slot: usize) -> Result<Event> {
    if let Ok(MountedVolume { disk }) = MountedVolume::open(slot) {
        mount_remount(&disk.mount_point, MOUNT_FLAGS, "")
            .context("cannot remount the disk writable")?;
        disk.become_writable_volume()?;
        return Ok(Event::Exited(0));
    }

    let disk = Disk::plug(slot)?;
    // The mount itself can make Linux panic.
    stream.send(&Event::Plugged(disk.name()?.display().to_string()))?;
    disk.format_if_blank()?;
    match disk.mount("") {
        Err(Errno::INVAL | Errno::UCLEAN | Errno::BADMSG | Errno::IO) => {
            return Ok(Event::Damaged { is_mounted: false });
        }
        result => result.context(NO_FILE_SYSTEM)?,
    }
    disk.become_writable_volume()?;

    if disk.has_recorded_corruption()? {
        return Ok(Event::Damaged { is_mounted: true });
    }
    Ok(Event::Exited(0))
}

pub fn make_read_only(slot: usize) -> Result<()> {
    let disk = MountedVolume::open(slot)?.disk;
    let mut access = lock(&disk.access);
    disk.close()?;
    *access = Some(VolumeAccess::ReadOnly);
    Ok(())
}

pub fn fit_volumes(spaces: &[VolumeSpace]) -> Result<()> {
    let mut result = Ok(());
    for space in spaces {
        // It may have been unplugged meanwhile.
        if let Ok(volume) = MountedVolume::open(space.slot) {
            result = result.and(volume.disk.fit(space));
        }
    }
    result
}

pub fn unplug(slot: usize) -> Result<()> {
    let Some(disk) = lock(&DISKS).get(&slot).cloned() else {
        return Ok(());
    };
    let was_volume = lock(&disk.access).take().is_some();
    if was_volume {
        disk.sync()?;
        // One reference is the table's.
        wait_until(REQUEST_TIMEOUT, || Arc::strong_count(&disk) == 2)
            .context("the volume is still in use")?;
        unmount(&disk.mount_point, UnmountFlags::DETACH).context("cannot unmount the volume")?;
    }
    // This also detaches the copy in the namespace of any container that is still being set up.
    fs::remove_dir(&disk.mount_point).context("cannot remove a mount point")?;
    wait_until(RELEASE_TIMEOUT, || disk.is_released()).context("the disk is still mounted")?;
    lock(&DISKS).remove(&slot);
    hotplug::unplug(slot)
}

fn wait_until(timeout: Duration, holds: impl Fn() -> bool) -> Result<()> {
    let start = Instant::now();
    while !holds() {
        ensure!(start.elapsed() < timeout, "timed out");
        thread::sleep(RETRY_INTERVAL);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::fs::{MemfdFlags, memfd_create};

    #[test]
    fn a_volume_that_has_lost_its_start_is_not_blank() {
        // The size of the volume, and the position of its only data.
        for (size, offset) in [
            (1 << 30, GROUP_BYTES),
            (1 << 30, 3 * GROUP_BYTES),
            (1 << 30, (1 << 30) - 1),
            // This one is too small for a backup of the superblock.
            (16 << 20, 9 << 20),
        ] {
            let volume = File::from(memfd_create("volume", MemfdFlags::CLOEXEC).unwrap());
            volume.set_len(size).unwrap();
            let last_offset = size - BLOCK_BYTES;
            assert!(is_blank(&volume, last_offset).unwrap());

            volume.write_all_at(&[1], offset).unwrap();
            assert!(!is_blank(&volume, last_offset).unwrap(), "{offset}");
        }
    }
}
