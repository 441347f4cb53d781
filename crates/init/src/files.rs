//! Serves the files of a volume to the node.
//!
//! Containers change the volume meanwhile. So a path is resolved once, within the volume and without opening the file.
//! All further calls reach that inode through `/proc/self/fd`.

use std::collections::BTreeSet;
use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use rayos_init_protocol::Event;
use rayos_init_protocol::files::{
    CHUNK_BYTES, ENTRIES_PER_RESPONSE, PARTIAL_SUFFIX, PathError, PathOperation, PathRequest,
    PathResponse, PathStat, StatChange,
};
use rustix::fs::{Mode, OFlags, ResolveFlags, openat2};

use crate::disk::MountedVolume;
use crate::stream::NodeStream;

const MODE_MASK: u32 = 0o7777;
const PARENT_MODE: u32 = 0o755;
/// The first user and group of most Linux systems. Images expect them to own what the user has made.
const DEFAULT_OWNER: (u32, u32) = (1000, 1000);
const SPECIAL_FILE: &str = "not a regular file or directory";

/// Answers requests until the node closes the stream.
pub fn serve(stream: &NodeStream, slot: usize) -> Result<()> {
    let volume = MountedVolume::open(slot)?;
    let root = VolumeRoot(File::open(volume.path()).context("cannot open the volume")?);
    let writes = volume.disk.watch_writes()?;
    stream.send(&Event::Started)?;

    let mut partial_files = BTreeSet::new();
    while let Ok(PathRequest { path, operation }) = stream.receive() {
        let is_creation = matches!(operation, PathOperation::Create { .. });
        let is_rename = matches!(operation, PathOperation::Rename { .. });
        let may_end_upload = matches!(operation, PathOperation::Sync | PathOperation::SetStat(_));
        let mut result = root.execute(Path::new(&path), operation);
        if may_end_upload {
            // The file is closed between requests, so Linux may have evicted its inode, and with it a write error.
            result = result.and_then(|response| writes.sync().map(|()| response));
        }

        if result.is_ok() && is_creation && path.ends_with(PARTIAL_SUFFIX) {
            partial_files.insert(path);
        } else if result.is_ok() && is_rename {
            partial_files.remove(&path);
        }

        if stream
            .send(&result.map_err(|error| path_error(&error)))
            .is_err()
        {
            break;
        }
    }

    for path in partial_files {
        // A container may have deleted it.
        let _ = root.execute(
            Path::new(&path),
            PathOperation::Remove {
                is_directory: false,
            },
        );
    }
    Ok(())
}

fn path_error(error: &anyhow::Error) -> PathError {
    match error.downcast_ref().map(io::Error::kind) {
        Some(ErrorKind::NotFound) => PathError::NotFound,
        _ => PathError::Failed(format!("{error:#}")),
    }
}

struct VolumeRoot(File);

/// A name in a directory. No call follows a symbolic link of that name.
struct DirectoryEntry {
    parent: File,
    path: PathBuf,
}

impl VolumeRoot {
    fn execute(&self, path: &Path, operation: PathOperation) -> Result<PathResponse> {
        match operation {
            PathOperation::Stat => {
                let metadata = self.resolve(path)?.metadata().context("cannot stat")?;
                return Ok(PathResponse::Stat(
                    stat_of(&metadata).context(SPECIAL_FILE)?,
                ));
            }
            PathOperation::List { position } => {
                return list(&self.resolve(path)?, position).context("cannot list");
            }
            PathOperation::Read { offset } => {
                return read(self.open(path, false)?, offset).context("cannot read");
            }
            PathOperation::Create { mode, is_exclusive } => {
                self.create(path, mode, is_exclusive)?
            }
            PathOperation::Write { offset, bytes } => {
                let file = self.open(path, true)?;
                file.write_all_at(&bytes, offset).context("cannot write")?;
            }
            PathOperation::Sync => sync(&self.open(path, false)?)?,
            PathOperation::SetStat(change) => {
                set_stat(&self.open(path, change.size_bytes.is_some())?, change)?;
            }
            PathOperation::MakeDirectory { mode } => self.make_directories(path, mode)?,
            PathOperation::Remove { is_directory } => {
                let entry = self.entry(path)?;
                if is_directory {
                    fs::remove_dir(&entry.path).context("cannot remove")?;
                } else {
                    fs::remove_file(&entry.path).context("cannot unlink")?;
                }
                sync(&entry.parent)?;
            }
            PathOperation::Rename { to } => {
                let from = self.entry(path)?;
                let to = self.entry(Path::new(&to))?;
                fs::rename(&from.path, &to.path).context("cannot rename")?;
                sync(&to.parent)?;
            }
        }
        Ok(PathResponse::Done)
    }

    fn resolve(&self, path: &Path) -> Result<File> {
        let path = Path::new(".").join(path);
        let flags = OFlags::PATH | OFlags::CLOEXEC;
        let scope = ResolveFlags::IN_ROOT | ResolveFlags::NO_XDEV;
        let found = openat2(&self.0, &path, flags, Mode::empty(), scope).map_err(io::Error::from);
        Ok(found.context("cannot resolve the path")?.into())
    }

    fn open(&self, path: &Path, is_writing: bool) -> Result<File> {
        let inode = self.resolve(path)?;
        let metadata = inode.metadata().context("cannot stat")?;
        ensure!(stat_of(&metadata).is_some(), SPECIAL_FILE);
        let mut options = File::options();
        // A container's lease on the file would block the call.
        options
            .read(true)
            .write(is_writing)
            .custom_flags(libc::O_NONBLOCK);
        options.open(path_of(&inode)).context("cannot open")
    }

    fn entry(&self, path: &Path) -> Result<DirectoryEntry> {
        let (parent, name) = path
            .parent()
            .zip(path.file_name())
            .context("the path names no file")?;
        let parent = self.open(parent, false)?;
        let path = path_of(&parent).join(name);
        Ok(DirectoryEntry { parent, path })
    }

    fn create(&self, path: &Path, mode: u32, is_exclusive: bool) -> Result<()> {
        self.make_directories(path.parent().unwrap_or(path), PARENT_MODE)?;
        let entry = self.entry(path)?;
        if !is_exclusive {
            // A container that started before its file was copied has left an empty directory.
            let _ = fs::remove_dir(&entry.path);
        }
        match File::create_new(&entry.path) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists && !is_exclusive => {
                self.open(path, true).map(drop)
            }
            created => {
                let file = created.context("cannot create")?;
                inherit_owner(&file, &entry.parent)?;
                set_mode(&file, mode)
            }
        }
    }

    fn make_directories(&self, path: &Path, mode: u32) -> Result<()> {
        // The first upload also stands for creating the top directory.
        let mut entries = fs::read_dir(path_of(&self.0)).context("cannot list")?;
        if entries.next().is_none() {
            inherit_owner(&self.0, &self.0)?;
        }
        let mut prefix = PathBuf::new();
        for name in path {
            prefix.push(name);
            if self.resolve(&prefix).is_ok_and(|it| path_of(&it).is_dir()) {
                continue;
            }
            let entry = self.entry(&prefix)?;
            fs::create_dir(&entry.path).context("cannot create the directory")?;
            let directory = self.open(&prefix, false)?;
            inherit_owner(&directory, &entry.parent)?;
            set_mode(&directory, if prefix == path { mode } else { PARENT_MODE })?;
            sync(&directory)?;
        }
        Ok(())
    }
}

fn path_of(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

fn stat_of(metadata: &Metadata) -> Option<PathStat> {
    let is_served = metadata.is_file() || metadata.is_dir();
    is_served.then(|| PathStat {
        size_bytes: metadata.is_file().then_some(metadata.len()),
        mode: metadata.mode() & MODE_MASK,
        modified_unix_secs: metadata.mtime().try_into().unwrap_or(0),
    })
}

fn list(directory: &File, position: usize) -> Result<PathResponse> {
    let mut rest = fs::read_dir(path_of(directory))?.skip(position);
    let mut entries = Vec::new();
    for entry in rest.by_ref().take(ENTRIES_PER_RESPONSE) {
        let entry = entry?;
        let stat = entry.metadata().ok().and_then(|it| stat_of(&it));
        entries.extend(entry.file_name().into_string().ok().zip(stat));
    }
    let next = rest.next().map(|_| position + ENTRIES_PER_RESPONSE);
    Ok(PathResponse::Entries { entries, next })
}

fn read(mut file: File, offset: u64) -> Result<PathResponse> {
    let mut bytes = Vec::with_capacity(CHUNK_BYTES);
    file.seek(SeekFrom::Start(offset))?;
    file.take(CHUNK_BYTES as u64).read_to_end(&mut bytes)?;
    Ok(PathResponse::Data(bytes))
}

fn set_stat(file: &File, change: StatChange) -> Result<()> {
    if let Some(bytes) = change.size_bytes {
        file.set_len(bytes).context("cannot truncate")?;
    }
    if let Some((user, group)) = change.owner {
        fchown(file, Some(user), Some(group)).context("cannot set the owner")?;
    }
    if let Some(mode) = change.mode {
        set_mode(file, mode)?;
    }
    if let Some(secs) = change.modified_unix_secs {
        let time = UNIX_EPOCH + Duration::from_secs(secs.into());
        file.set_modified(time).context("cannot set the time")?;
    }
    sync(file)
}

fn inherit_owner(file: &File, parent: &File) -> Result<()> {
    let parent = parent.metadata().context("cannot stat")?;
    let (user, group) = match parent.uid() {
        0 => DEFAULT_OWNER,
        user => (user, parent.gid()),
    };
    fchown(file, Some(user), Some(group)).context("cannot set the owner")
}

fn set_mode(file: &File, mode: u32) -> Result<()> {
    file.set_permissions(Permissions::from_mode(mode & MODE_MASK))
        .context("cannot set the mode")
}

/// On ext4, this also makes the name of a new file durable.
fn sync(file: &File) -> Result<()> {
    file.sync_all().context("cannot sync")
}
