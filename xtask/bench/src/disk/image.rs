//! The image of a guest's disk, fully written so that it has no holes.

use std::fs::{self, File};
use std::io::{Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use anyhow::Context;
use xtask::workspace;

const MEBIBYTE: usize = 1 << 20;

pub struct Image(PathBuf);

impl Image {
    /// Creates the image. The first and last mebibyte stay zero, so that RayOS treats the disk as blank.
    pub fn create(directory: &Path, name: &str, mebibytes: usize) -> anyhow::Result<Image> {
        let path = directory.join(name);
        write(directory, &path, mebibytes)
            .with_context(|| format!("cannot create {}", path.display()))?;
        Ok(Image(path))
    }

    /// Creates the image in xtask's cache directory.
    pub fn create_in_cache(name: &str, mebibytes: usize) -> anyhow::Result<Image> {
        Image::create(
            &workspace::cache_root().join("bench-disks"),
            name,
            mebibytes,
        )
    }

    pub fn path(&self) -> &Path {
        &self.0
    }
}

fn write(directory: &Path, path: &Path, mebibytes: usize) -> std::io::Result<()> {
    fs::create_dir_all(directory)?;
    let mut file = File::create(path)?;
    file.set_len((mebibytes * MEBIBYTE) as u64)?;
    file.seek(SeekFrom::Start(MEBIBYTE as u64))?;
    let chunk = vec![0x5a; MEBIBYTE];
    for _ in 2..mebibytes {
        file.write_all(&chunk)?;
    }
    file.sync_all()
}

impl Drop for Image {
    fn drop(&mut self) {
        // A leftover file only wastes space in the target directory.
        let _ = fs::remove_file(&self.0);
    }
}
