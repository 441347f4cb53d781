//! Reads the entries of a tar archive, and decides where they go.
//!
//! It touches no files, so that `crates/fuzz` can include it.

use std::cell::Cell;
use std::io::{self, Read};
use std::path::{Component, Path, PathBuf};

use anyhow::{Context, Result, ensure};
use tar::{Archive, Entry, EntryType};

const PATH_MAX: usize = 4096;
/// The init holds long names and extended headers in its memory, which no limit of a container covers.
const HEADER_BYTES_MAX: u64 = 256 << 10;

pub struct LimitedReader<'a, R> {
    source: R,
    remaining_bytes: &'a Cell<u64>,
}

/// Visits each entry with its path, which is below `directory`.
pub fn visit_entries<R: Read>(
    source: R,
    directory: &Path,
    mut visit: impl FnMut(PathBuf, &mut Entry<'_, LimitedReader<'_, R>>) -> Result<()>,
) -> Result<()> {
    let remaining_bytes = Cell::new(HEADER_BYTES_MAX);
    let mut archive = Archive::new(LimitedReader {
        source,
        remaining_bytes: &remaining_bytes,
    });
    for entry in archive.entries()? {
        let mut entry =
            entry.context("invalid archive; expected tar, plain or with gzip or zstd")?;
        let path = below(directory, &entry.path()?)?;
        if kind_of(&entry) != EntryType::XGlobalHeader && path != directory {
            remaining_bytes.set(u64::MAX);
            visit(path, &mut entry)?;
            remaining_bytes.set(HEADER_BYTES_MAX);
        }
    }
    Ok(())
}

pub fn below(top: &Path, name: &Path) -> Result<PathBuf> {
    ensure!(name.as_os_str().len() < PATH_MAX, "a path is too long");
    let mut path = PathBuf::from(top);
    for component in name.components() {
        match component {
            Component::Normal(name) => path.push(name),
            Component::ParentDir => ensure!(
                path != top && path.pop(),
                "the path {name:?} escapes the root"
            ),
            _ => {}
        }
    }
    Ok(path)
}

pub fn kind_of(entry: &Entry<impl Read>) -> EntryType {
    match entry.header().entry_type() {
        // Old archives mark a directory only by its name.
        EntryType::Regular if entry.path_bytes().ends_with(b"/") => EntryType::Directory,
        kind => kind,
    }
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
