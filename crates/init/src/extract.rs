//! Unpacks a user's archive below the calling thread's root.

use std::cell::Cell;
use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::{OpenOptionsExt, lchown};
use std::path::Path;

use anyhow::{Context, Result, ensure};
use rayos_oci::archive::ExtractSpec;
use tar::{Archive, Entry, EntryType};

use crate::layer::{below, create, decompress, kind_of, set_attributes};
use crate::rootfs::{MissingFile, make_directory, remove, set_time};
use crate::user;

/// The init holds long names and extended headers in its memory, which no limit of a container covers.
const HEADER_BYTES_MAX: u64 = 256 << 10;
/// Further directories keep the time of their last change.
const DIRECTORY_TIMES_MAX: usize = 4096;

struct LimitedReader<'a, R> {
    source: R,
    remaining_bytes: &'a Cell<u64>,
}

pub fn extract(source: impl Read, spec: &ExtractSpec, missing_files: &[MissingFile]) -> Result<()> {
    let directory = Path::new("/").join(&spec.directory);
    ensure!(directory.is_dir(), "extraction point is not a directory");
    let owner = spec
        .owner
        .as_deref()
        .map(|it| user::look_up(it, &[]))
        .transpose()?;
    let remaining_bytes = Cell::new(HEADER_BYTES_MAX);
    let mut archive = Archive::new(LimitedReader {
        source: decompress(source)?,
        remaining_bytes: &remaining_bytes,
    });
    let mut directory_times = Vec::new();
    for entry in archive.entries()? {
        let mut entry =
            entry.context("invalid archive; expected tar, plain or with gzip or zstd")?;
        let path = below(&directory, &entry.path()?)?;
        let kind = kind_of(&entry);
        if kind == EntryType::XGlobalHeader || path == directory {
            continue;
        }
        if let Some(file) = missing_files.iter().find(|it| it.target == path) {
            file.create(kind.is_dir())
                .with_context(|| format!("cannot create the source of {path:?}"))?;
        }
        remaining_bytes.set(u64::MAX);
        add(&directory, &path, &mut entry, spec)
            .with_context(|| format!("cannot write {path:?}"))?;
        remaining_bytes.set(HEADER_BYTES_MAX);
        if let Some(owner) = &owner {
            lchown(&path, Some(owner.uid), Some(owner.gid)).context("lchown")?;
        }
        let time = entry.header().mtime().unwrap_or(0) as i64;
        set_time(&path, time).context("utimensat")?;
        if kind.is_dir() && directory_times.len() < DIRECTORY_TIMES_MAX {
            directory_times.push((path, time));
        }
    }
    for (path, time) in directory_times {
        // A later entry may have removed the directory.
        let _ = set_time(&path, time);
    }
    Ok(())
}

fn add(
    directory: &Path,
    path: &Path,
    entry: &mut Entry<impl Read>,
    spec: &ExtractSpec,
) -> Result<()> {
    let kind = kind_of(entry);
    make_directory(path.parent().unwrap_or(path))?;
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

impl<R: Read> Read for LimitedReader<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.source.read(buffer)?;
        let Some(rest) = self.remaining_bytes.get().checked_sub(count as u64) else {
            return Err(io::Error::other("a header is too long"));
        };
        self.remaining_bytes.set(rest);
        Ok(count)
    }
}
