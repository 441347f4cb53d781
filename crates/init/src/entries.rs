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
/// What it costs to create or look at a file, besides its data. It is one block of the disk.
const FILE_COST_BYTES: u64 = 4096;

/// Bounds the work for archives. The disk does not, because an entry may replace another, or write nothing.
pub struct WorkBudget {
    remaining_bytes: Cell<u64>,
}

pub struct LimitedReader<'a, R> {
    source: R,
    /// How much may be read before the next entry is visited.
    remaining_bytes: &'a Cell<u64>,
    budget: &'a WorkBudget,
}

impl WorkBudget {
    pub const fn new(bytes: u64) -> Self {
        Self {
            remaining_bytes: Cell::new(bytes),
        }
    }

    pub fn charge_file(&self) -> io::Result<()> {
        self.charge(FILE_COST_BYTES)
    }

    fn charge(&self, bytes: u64) -> io::Result<()> {
        let Some(rest) = self.remaining_bytes.get().checked_sub(bytes) else {
            return Err(io::Error::other(
                "the layers expand to more than an image of this size may hold",
            ));
        };
        self.remaining_bytes.set(rest);
        Ok(())
    }
}

/// Visits each entry with its path, which is `directory` or below it.
pub fn visit_entries<R: Read>(
    source: R,
    directory: &Path,
    budget: &WorkBudget,
    mut visit: impl FnMut(PathBuf, &mut Entry<'_, LimitedReader<'_, R>>) -> Result<()>,
) -> Result<()> {
    let remaining_bytes = Cell::new(HEADER_BYTES_MAX);
    let mut archive = Archive::new(LimitedReader {
        source,
        remaining_bytes: &remaining_bytes,
        budget,
    });
    for entry in archive.entries()? {
        let mut entry =
            entry.context("invalid archive; expected tar, plain or with gzip or zstd")?;
        let path = below(directory, &entry.path()?)?;
        budget.charge_file()?;
        if kind_of(&entry) == EntryType::GNUSparse {
            // Its holes are written as zeros, but never read from the source.
            budget.charge(entry.size())?;
        }

        if kind_of(&entry) != EntryType::XGlobalHeader {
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
        self.budget.charge(count as u64)?;
        let Some(rest) = self.remaining_bytes.get().checked_sub(count as u64) else {
            return Err(io::Error::other("a header is too long"));
        };
        self.remaining_bytes.set(rest);
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tar::Header;

    fn entry(kind: EntryType, data_bytes: usize) -> Vec<u8> {
        let mut header = Header::new_gnu();
        header.set_path("a").unwrap();
        header.set_entry_type(kind);
        header.set_size(data_bytes as u64);
        header.set_cksum();
        [header.as_bytes(), &vec![0; data_bytes][..]].concat()
    }

    fn sparse_entry(size: u64) -> Vec<u8> {
        let mut header = Header::new_gnu();
        header.set_entry_type(EntryType::GNUSparse);
        header.set_size(0);
        let fields = header.as_gnu_mut().unwrap();
        fields.set_real_size(size);
        fields.sparse[0].set_offset(size);
        fields.sparse[0].set_length(0);
        header.set_cksum();
        header.as_bytes().into()
    }

    fn read(archive: &[u8], budget: &WorkBudget) -> Result<()> {
        visit_entries(archive, Path::new("/"), budget, |_, entry| {
            io::copy(entry, &mut io::sink())?;
            Ok(())
        })
    }

    #[test]
    fn no_name_leads_out_of_the_directory() {
        let top = Path::new("/top");
        for name in ["a/b", "/a/b", "./a//b/", "a/c/../b", "c/../a/b"] {
            assert_eq!(below(top, Path::new(name)).unwrap(), top.join("a/b"));
        }
        for name in ["..", "/../a", "a/../../top/b"] {
            assert!(below(top, Path::new(name)).is_err(), "{name}");
        }
    }

    #[test]
    fn every_kind_of_work_counts_towards_the_budget_of_all_layers() {
        let empty_file = entry(EntryType::Regular, 0);
        for layer in [
            entry(EntryType::Regular, 200 << 10),
            entry(EntryType::XGlobalHeader, 200 << 10),
            [entry(EntryType::XHeader, 200 << 10), empty_file.clone()].concat(),
            empty_file.repeat(50),
            sparse_entry(200 << 10),
        ] {
            let budget = WorkBudget::new(300 << 10);
            read(&layer, &budget).unwrap();
            let error = read(&layer, &budget).unwrap_err();
            assert!(format!("{error:#}").contains("expand to more"), "{error:#}");
        }
    }
}
