//! Copies files into and out of a container, whether it runs or not.
//!
//! The thread mounts the root disk and the volumes again, and makes them its root. It has neither `/proc` nor devices,
//! so no symbolic link leads to the init or to a neighbour.

use std::collections::BTreeMap;
use std::fs::{self, File, Metadata};
use std::io::{self, BufWriter, ErrorKind, Read, Write};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{DirEntryExt, FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::Path;

use anyhow::{Context, Result, ensure};
use rayos_init_protocol::archive::{
    ArchiveEvent, ArchiveOperation, ArchiveSpec, ChangeKind, EntryStat,
};
use rustix::fs::{major, minor};
use rustix::thread::UnshareFlags;
use tar::{Builder, EntryType, Header};

use crate::disk::{Disk, MountedVolume, WriteWatch};
use crate::extract::extract;
use crate::mount_table::MountTable;
use crate::stream::{NodeStream, PAYLOAD_BYTES_MAX, error_text};
use crate::{rootfs, sys};

/// Bounds the stack.
const DEPTH_MAX: usize = 256;
/// Further files with several names are sent as copies.
const LINKED_FILES_MAX: usize = 4096;
/// Bounds the memory for sorting a directory.
const SORTED_ENTRIES_MAX: usize = 1 << 16;
const HEADER_NAME_BYTES: usize = 100;
/// What every start creates or rewrites.
const SYSTEM_PATHS: [&str; 8] = [
    "/.dockerenv",
    "/dev",
    "/proc",
    "/sys",
    "/etc",
    "/etc/hostname",
    "/etc/hosts",
    "/etc/resolv.conf",
];

pub struct DataSender<'a>(pub &'a NodeStream);

pub struct TreeWriter<'a> {
    builder: Builder<BufWriter<DataSender<'a>>>,
    /// The first name of each file, by its device and inode.
    linked_files: BTreeMap<(u64, u64), Vec<u8>>,
}

pub fn serve(stream: &NodeStream, spec: &ArchiveSpec) -> Result<()> {
    let last = run(stream, spec).unwrap_or_else(|error| ArchiveEvent::Failed(error_text(&error)));
    stream.finish_with(&last)
}

/// Returns the last event.
fn run(stream: &NodeStream, spec: &ArchiveSpec) -> Result<ArchiveEvent> {
    sys::unshare(UnshareFlags::NEWNS).context("cannot create a mount namespace")?;
    let image = spec.image_slot.map(Disk::plug).transpose()?;
    if let Some(image) = &image {
        image.mount_root(false)?;
    }
    let missing_files = rootfs::enter_files(spec)?;
    let mounts = MountTable::new(spec);

    // Only the image's files have relative paths.
    let top = Path::new("/");
    match &spec.operation {
        ArchiveOperation::Stat(path) | ArchiveOperation::Get(path) => {
            // Unlike `file_name`, this keeps a final dot, by which clients ask for the contents of a directory.
            let name = path
                .trim_end_matches('/')
                .rsplit('/')
                .next()
                .unwrap_or_default();
            let path = top.join(path);
            let is_read = matches!(spec.operation, ArchiveOperation::Get(_));
            if is_read {
                mounts.check_read(&path)?;
            }

            let Some(metadata) = look_up(&path)? else {
                return Ok(ArchiveEvent::NotFound);
            };
            stream.send(&ArchiveEvent::Stat(stat_of(&path, name, &metadata)?))?;
            if is_read {
                let mut writer = TreeWriter::new(stream);
                writer.add(&path, name.into())?;
                writer.finish()?;
            }
        }
        ArchiveOperation::Put(destination) => {
            let directory = top.join(&destination.directory);
            if look_up(&directory)?.is_none() {
                mounts.check_read(&directory)?;
                return Ok(ArchiveEvent::NotFound);
            }

            let watches = watch_writable_disks(spec)?;
            let has_changed_root = extract(&stream.0, destination, &missing_files, &mounts)?;
            watches.iter().try_for_each(WriteWatch::sync)?;
            if has_changed_root {
                return Ok(ArchiveEvent::RootChanged);
            }
        }
        ArchiveOperation::Export => {
            let mut writer = TreeWriter::new(stream);
            writer.add_children(top, b"")?;
            writer.finish()?;
        }
        ArchiveOperation::Changes => {
            let image = image.context("the image is missing")?;
            send_changes(stream, top, Some(&image.mount_point))?;
        }
    }
    Ok(ArchiveEvent::Done)
}

fn watch_writable_disks(spec: &ArchiveSpec) -> Result<Vec<WriteWatch>> {
    let mut watches = vec![Disk::plug(spec.root.slot)?.watch_writes()?];
    for mount in spec.mounts.iter().filter(|it| !it.is_read_only) {
        watches.push(MountedVolume::open(mount.slot)?.disk.watch_writes()?);
    }
    Ok(watches)
}

pub fn look_up(path: &Path) -> Result<Option<Metadata>> {
    match path.symlink_metadata() {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result
            .map(Some)
            .with_context(|| format!("cannot stat {path:?}")),
    }
}

fn list(directory: &Path) -> Result<fs::ReadDir> {
    ensure!(
        directory.iter().count() <= DEPTH_MAX,
        "too many nested directories"
    );
    fs::read_dir(directory).with_context(|| format!("cannot list {directory:?}"))
}

pub fn stat_of(path: &Path, name: &str, metadata: &Metadata) -> Result<EntryStat> {
    let mut link_target = String::new();
    if metadata.is_symlink() {
        let direct = path.with_file_name(path.read_link().context("readlink")?);
        link_target = path
            .canonicalize()
            .unwrap_or(direct)
            .to_string_lossy()
            .into();
    }
    Ok(EntryStat {
        name: if name.is_empty() { "/" } else { name }.into(),
        size_bytes: metadata.len(),
        mode: metadata.mode(),
        modified_unix_secs: metadata.mtime().try_into().unwrap_or(0),
        link_target,
    })
}

/// Compares a directory with the image's, if that has it. Returns whether they differ.
fn send_changes(stream: &NodeStream, directory: &Path, original: Option<&Path>) -> Result<bool> {
    let mut differs = false;
    let mut send = |kind: ChangeKind, path: &Path| {
        differs = true;
        stream.send(&ArchiveEvent::Change(kind, path.to_string_lossy().into()))
    };

    for entry in list(directory)? {
        let name = entry?.file_name();
        let path = directory.join(&name);
        let Some(new) = look_up(&path)? else { continue };
        let old_path = original.map(|it| it.join(&name));
        let old = old_path.as_deref().map(look_up).transpose()?.flatten();
        let old_directory = old_path.filter(|_| old.as_ref().is_some_and(Metadata::is_dir));

        let has_changed_child =
            new.is_dir() && send_changes(stream, &path, old_directory.as_deref())?;
        match old {
            _ if !has_changed_child && SYSTEM_PATHS.iter().any(|it| path == Path::new(it)) => {}
            None => send(ChangeKind::Added, &path)?,
            Some(old) if has_changed_child || is_modified(&old, &new) => {
                send(ChangeKind::Modified, &path)?
            }
            Some(_) => {}
        }
    }

    for entry in original.map(list).transpose()?.into_iter().flatten() {
        let path = directory.join(entry?.file_name());
        if look_up(&path)?.is_none() {
            send(ChangeKind::Deleted, &path)?;
        }
    }
    Ok(differs)
}

fn is_modified(old: &Metadata, new: &Metadata) -> bool {
    let attributes = |it: &Metadata| (it.mode(), it.uid(), it.gid());
    let version = |it: &Metadata| (it.ino(), it.len(), it.mtime(), it.mtime_nsec());
    attributes(old) != attributes(new) || (!new.is_dir() && version(old) != version(new))
}

impl<'a> TreeWriter<'a> {
    pub fn new(stream: &'a NodeStream) -> Self {
        Self {
            builder: Builder::new(BufWriter::with_capacity(
                PAYLOAD_BYTES_MAX,
                DataSender(stream),
            )),
            linked_files: BTreeMap::new(),
        }
    }

    pub fn add(&mut self, path: &Path, mut name: Vec<u8>) -> Result<()> {
        // The container may have deleted it meanwhile.
        let Some(metadata) = look_up(path)?.filter(|it| !it.file_type().is_socket()) else {
            return Ok(());
        };
        if metadata.is_dir() {
            name.push(b'/');
        }
        self.add_entry(path, &name, &metadata)
            .with_context(|| format!("cannot send {path:?}"))?;
        if metadata.is_dir() {
            self.add_children(path, &name)?;
        }
        Ok(())
    }

    /// Goes by the numbers of the inodes, which is roughly the order of the data on the disk. A directory's own order is
    /// that of a hash, in which read-ahead is wasted.
    fn add_children(&mut self, directory: &Path, prefix: &[u8]) -> Result<()> {
        let mut entries = list(directory)?.peekable();
        while entries.peek().is_some() {
            let batch = entries.by_ref().take(SORTED_ENTRIES_MAX);
            let mut batch = batch.collect::<io::Result<Vec<_>>>()?;
            batch.sort_by_key(DirEntryExt::ino);
            for entry in batch {
                let name = entry.file_name();
                self.add(&directory.join(&name), [prefix, name.as_bytes()].concat())?;
            }
        }
        Ok(())
    }

    fn add_entry(&mut self, path: &Path, name: &[u8], metadata: &Metadata) -> io::Result<()> {
        let mut header = Header::new_gnu();
        header.set_metadata(metadata);
        header.set_mode(metadata.mode() & 0o7777);
        header.set_device_major(major(metadata.rdev()))?;
        header.set_device_minor(minor(metadata.rdev()))?;

        let inode = (metadata.dev(), metadata.ino());
        let mut target = Vec::new();
        if metadata.is_symlink() {
            target = path.read_link()?.into_os_string().into_vec();
        } else if let Some(first) = self.linked_files.get(&inode) {
            target.clone_from(first);
            header.set_entry_type(EntryType::Link);
            header.set_size(0);
        }

        header.as_old_mut().name = self.name_field(EntryType::GNULongName, name)?;
        header.as_old_mut().linkname = self.name_field(EntryType::GNULongLink, &target)?;
        header.set_cksum();
        if !header.entry_type().is_file() {
            return self.builder.append(&header, io::empty());
        }

        if metadata.nlink() > 1 && self.linked_files.len() < LINKED_FILES_MAX {
            self.linked_files.insert(inode, name.into());
        }

        // By now it may be a FIFO, or have another size.
        let file = File::options()
            .read(true)
            .custom_flags(libc::O_NONBLOCK)
            .open(path)?;
        self.builder
            .append(&header, file.chain(io::repeat(0)).take(metadata.len()))
    }

    /// A long name also gets an entry of its own. `Builder` would do that, but it drops the `./` that clients expect.
    fn name_field(&mut self, kind: EntryType, name: &[u8]) -> io::Result<[u8; HEADER_NAME_BYTES]> {
        if name.len() > HEADER_NAME_BYTES {
            let mut header = Header::new_gnu();
            header.set_entry_type(kind);
            header.set_size(name.len() as u64);
            self.builder.append_data(&mut header, "@LongLink", name)?;
        }
        Ok(std::array::from_fn(|index| {
            name.get(index).copied().unwrap_or(0)
        }))
    }

    pub fn finish(self) -> io::Result<()> {
        self.builder.into_inner()?.flush()
    }
}

impl Write for DataSender<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = bytes.len().min(PAYLOAD_BYTES_MAX);
        let event = ArchiveEvent::Data(bytes[..count].into());
        self.0.send(&event).map_err(io::Error::other)?;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
