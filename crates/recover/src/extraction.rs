//! Writes the blocks of a volume to a sparse file, and notes the lost ones.
//!
//! The file is `IMAGE.partial` until it is durable. It then becomes `IMAGE`, or `IMAGE.damaged` if blocks are lost.

use std::fmt::Display;
use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rayos_base::disk::BLOCK_BYTES;
use rayos_base::failure::Failure;
use rayos_base::report::ByteSize;
use rayos_diststore::space::RangeSet;

use crate::Result;
use crate::output::{Output, at_path};

const EXT4_MAGIC: [u8; 2] = [0x53, 0xef];
const EXT4_MAGIC_OFFSET: u64 = 1080;
/// The prefix that a node gives the volume of a Linux container.
const LINUX_PREFIX: &str = "ext4.";

/// Receives a volume, in any order. What it does not get is zeros.
pub(crate) trait BlockSink {
    fn write(&mut self, first_block: u64, data: &[u8]) -> Result;
    /// The reader goes on unless this fails.
    fn on_lost(&mut self, blocks: Range<u64>, reason: &dyn Display) -> Result;
}

/// Finds a volume by its name, or else by the name that Linux containers know it by.
pub(crate) fn find_volume<'a, T>(
    volumes: &'a [T],
    name: &str,
    name_of: impl Fn(&T) -> Option<&String>,
) -> Option<&'a T> {
    let find = |name: &str| {
        let mut volumes = volumes.iter();
        volumes.find(|volume| name_of(volume).is_some_and(|it| it == name))
    };
    find(name).or_else(|| find(&format!("{LINUX_PREFIX}{name}")))
}

/// As a sink, it drops the data.
#[derive(Default)]
pub(crate) struct LostBlocks(RangeSet);

impl LostBlocks {
    /// Prints the ranges, and returns their size in bytes.
    pub(crate) fn report(mut self, output: &mut Output<'_>) -> u64 {
        let mut lost_bytes = 0;
        while let Some(blocks) = self.0.pop_first() {
            let start = blocks.start * BLOCK_BYTES as u64;
            let end = blocks.end * BLOCK_BYTES as u64;
            output.line(format_args!("lost: bytes {start} to {}", end - 1));
            lost_bytes += end - start;
        }
        lost_bytes
    }
}

impl BlockSink for LostBlocks {
    fn write(&mut self, _: u64, _: &[u8]) -> Result {
        Ok(())
    }

    fn on_lost(&mut self, blocks: Range<u64>, _: &dyn Display) -> Result {
        self.0.insert(blocks);
        Ok(())
    }
}

pub(crate) struct ImageFile {
    path: PathBuf,
    partial_path: PathBuf,
    file: File,
    size_bytes: u64,
    /// `None` if damage ends the extraction.
    lost: Option<LostBlocks>,
}

fn check_absent(path: &Path) -> Result {
    if path.symlink_metadata().is_ok() {
        let path = path.display();
        return Err(format!("{path} already exists; remove it, or choose another name").into());
    }
    Ok(())
}

impl ImageFile {
    /// Fails if any of the image's names is taken.
    pub(crate) fn check_names(path: &Path) -> Result {
        check_absent(path)?;
        check_absent(&path.with_added_extension("partial"))?;
        check_absent(&path.with_added_extension("damaged"))
    }

    pub(crate) fn create(path: &Path, size_bytes: u64, skips_damage: bool) -> Result<Self> {
        let partial_path = path.with_added_extension("partial");
        let mut options = File::options();
        options.read(true).write(true).create_new(true).mode(0o600);
        let file = options.open(&partial_path);
        let file = file.map_err(at_path(&partial_path))?;

        if let Err(error) = file.set_len(size_bytes) {
            let _ = fs::remove_file(&partial_path);
            let size = ByteSize(size_bytes);
            let text = format!("cannot create a sparse file of {size}: {error}");
            return Err(at_path(path)(text));
        }
        Ok(Self {
            path: path.into(),
            partial_path,
            file,
            size_bytes,
            lost: skips_damage.then(LostBlocks::default),
        })
    }

    /// Gives the file its name, and says what to do next. Fails if blocks are lost.
    pub(crate) fn finish(mut self, output: &mut Output<'_>) -> Result {
        self.file.sync_all().map_err(at_path(&self.partial_path))?;
        let lost_bytes = self.lost.take().map_or(0, |it| it.report(output));
        if lost_bytes > 0 {
            self.path.add_extension("damaged");
        }
        check_absent(&self.path)?;
        fs::rename(&self.partial_path, &self.path).map_err(at_path(&self.path))?;

        let path = self.path.display();
        output.line(format_args!("wrote {path} ({})", ByteSize(self.size_bytes)));
        if self.is_ext4() {
            output.line(
                "its journal may need a replay; after these commands, the files are in /mnt/data:",
            );
            output.line(format_args!("  e2fsck -fp {path}"));
            output.line(format_args!("  sudo mount -o loop {path} /mnt"));
        }
        if lost_bytes > 0 {
            let lost = ByteSize(lost_bytes);
            return Err(format!("{path} has zeros in place of up to {lost} that are lost").into());
        }
        Ok(())
    }

    fn is_ext4(&self) -> bool {
        let mut magic = [0; 2];
        let read = self.file.read_exact_at(&mut magic, EXT4_MAGIC_OFFSET);
        read.is_ok() && magic == EXT4_MAGIC
    }
}

impl BlockSink for ImageFile {
    fn write(&mut self, first_block: u64, data: &[u8]) -> Result {
        let mut offset = first_block.saturating_mul(BLOCK_BYTES as u64);
        if offset.saturating_add(data.len() as u64) > self.size_bytes {
            return Err("the source has blocks outside the volume".into());
        }

        let (blocks, _) = data.as_chunks::<BLOCK_BYTES>();
        for run in blocks.split(|it| *it == [0; BLOCK_BYTES]) {
            let bytes = run.as_flattened();
            let written = self.file.write_all_at(bytes, offset);
            written.map_err(at_path(&self.partial_path))?;
            offset += (bytes.len() + BLOCK_BYTES) as u64;
        }
        Ok(())
    }

    fn on_lost(&mut self, blocks: Range<u64>, reason: &dyn Display) -> Result {
        match &mut self.lost {
            Some(lost) => lost.on_lost(blocks, reason),
            None => Err(damage_error(reason)),
        }
    }
}

pub(crate) fn damage_error(reason: &dyn Display) -> Failure {
    format!("{reason}; --skip-damage goes on without it").into()
}
