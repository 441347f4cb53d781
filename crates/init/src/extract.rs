//! Unpacks a user's archive below the calling thread's root.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, lchown};
use std::path::Path;

use anyhow::{Context, Result, ensure};
use rayos_init_protocol::archive::ExtractSpec;
use tar::Entry;

use crate::entries::{WorkBudget, kind_of, visit_entries};
use crate::layer::{create, decompress, set_attributes};
use crate::mount_table::MountTable;
use crate::rootfs::{MissingFile, make_directory, remove, set_time};
use crate::user;

/// Further directories keep the time of their last change.
const DIRECTORY_TIMES_MAX: usize = 4096;

/// Returns whether it has written to the root disk.
pub fn extract(
    source: impl Read,
    spec: &ExtractSpec,
    missing_files: &[MissingFile],
    mounts: &MountTable,
) -> Result<bool> {
    let directory = Path::new("/").join(&spec.directory);
    ensure!(directory.is_dir(), "extraction point is not a directory");
    let owner = spec
        .owner
        .as_deref()
        .map(|it| user::look_up(it, &[]))
        .transpose()?;

    let device_of = |path: &Path| path.symlink_metadata().map(|it| it.dev()).ok();
    let root_device = device_of(Path::new("/"));
    let mut has_changed_root = false;
    let mut missing_files = Vec::from_iter(missing_files);
    let mut directory_times = Vec::new();
    // A copy runs in the container's own sandbox, so it keeps nobody else waiting.
    let budget = WorkBudget::new(u64::MAX);
    visit_entries(decompress(source)?, &directory, &budget, |path, entry| {
        if path == directory {
            return Ok(());
        }

        let kind = kind_of(entry);
        mounts.check_write(&path, kind.is_dir())?;
        for file in missing_files.extract_if(.., |it| path.starts_with(&it.target)) {
            file.create(kind.is_dir() || path != file.target)
                .with_context(|| format!("cannot create the source of {path:?}"))?;
        }

        add(&directory, &path, entry, spec).with_context(|| format!("cannot write {path:?}"))?;
        has_changed_root |= device_of(&path) == root_device;
        if let Some(owner) = &owner {
            lchown(&path, Some(owner.uid), Some(owner.gid)).context("lchown")?;
        }

        let time = entry.header().mtime().unwrap_or(0) as i64;
        set_time(&path, time).context("utimensat")?;
        if kind.is_dir() && directory_times.len() < DIRECTORY_TIMES_MAX {
            directory_times.push((path, time));
        }
        Ok(())
    })?;

    // Adding an entry changes the time of its directory, so these times are set again.
    for (path, time) in directory_times {
        // A later entry may have removed the directory.
        let _ = set_time(&path, time);
    }
    Ok(has_changed_root)
}

fn add(
    directory: &Path,
    path: &Path,
    entry: &mut Entry<impl Read>,
    spec: &ExtractSpec,
) -> Result<()> {
    let kind = kind_of(entry);
    make_directory(path.parent().unwrap_or(path))?;
    if kind.is_file() {
        // A start has made an empty directory of each missing source of a bind mount.
        let _ = std::fs::remove_dir(path);
    }
    let old = path.symlink_metadata().ok();
    let changes_kind = old.as_ref().is_some_and(|it| it.is_dir() != kind.is_dir());
    ensure!(
        !(changes_kind && spec.keeps_kinds),
        "a file and a directory cannot replace each other"
    );
    if !(kind.is_dir() && old.is_some_and(|it| it.is_dir())) {
        match remove(path) {
            Ok(()) => create(directory, path, kind, entry)?,
            Err(error) if kind.is_file() && may_be_mount_point(&error) => overwrite(path, entry)?,
            Err(error) => return Err(error.into()),
        }
    }
    if kind.is_hard_link() {
        return Ok(());
    }
    set_attributes(path, entry)
}

fn may_be_mount_point(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::ResourceBusy | ErrorKind::ReadOnlyFilesystem
    )
}

fn overwrite(path: &Path, entry: &mut Entry<impl Read>) -> Result<()> {
    let mut options = File::options();
    options
        .write(true)
        .truncate(true)
        .custom_flags(libc::O_NONBLOCK);
    let copied = io::copy(entry, &mut options.open(path)?)?;
    ensure!(copied == entry.size(), "the file is truncated");
    Ok(())
}
