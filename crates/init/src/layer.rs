//! Applies the layers of an image to the root disk (OCI image-spec, layer.md).
//!
//! Limits: all layers together get a `WorkBudget` of the disk's size, which the node derives from their compressed size.

use std::collections::HashSet;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::hash::BuildHasher;
use std::io::{self, BufRead, BufReader, BufWriter, ErrorKind, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{lchown, symlink};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use flate2::bufread::MultiGzDecoder;
use rustix::fs::{CWD, FileType, Mode, XattrFlags, chmod, lsetxattr, makedev, mknodat};
use rustix::io::Errno;
use ruzstd::decoding::errors::{FrameDecoderError, ReadFrameHeaderError};
use ruzstd::decoding::{BlockDecodingStrategy, FrameDecoder};
use tar::{Entry, EntryType};

use crate::disk;
use crate::entries::{WorkBudget, below, kind_of, visit_entries};
use crate::rootfs::{self, make_directory, remove, set_time};

const BUFFER_BYTES: usize = 128 << 10;
/// How much is decompressed after the end of an archive. That is more than any padding, so gzip's checksum is verified.
const TRAILER_BYTES_MAX: u64 = 1 << 20;
/// The decoder keeps a whole window in memory, and half as much again while its buffer grows. The sandbox that unpacks
/// layers has 128 MiB. `zstd` stays within 8 MiB unless it gets `--long` or `--ultra`.
const ZSTD_WINDOW_BYTES_MAX: u64 = 32 << 20;

/// What the current layer has added.
struct Changeset<'a> {
    budget: &'a WorkBudget,
    /// Hashes of its paths and their ancestors. Whiteouts hide only what lower layers have.
    paths: HashSet<u64>,
    /// These are set last, because adding a file changes them.
    directory_times: Vec<(PathBuf, i64)>,
}

/// Decodes a sequence of Zstandard frames (RFC 8878, 3.1).
struct ZstdFrames<R> {
    source: R,
    decoder: FrameDecoder,
}

/// Notes whether a reader was asked for more than it has.
struct EndDetector<R> {
    source: R,
    has_ended: bool,
}

pub fn unpack(stream: &File, layer_sizes: &[u64]) -> Result<()> {
    let root = disk::Disk::plug(0)?;
    root.format_as_root()?;
    let budget = WorkBudget::new(root.size_bytes()?);
    rootfs::change_root(&root, false)?;
    fs::remove_dir("/lost+found")?;
    for (&size, number) in layer_sizes.iter().zip(1..) {
        let mut layer = EndDetector {
            source: stream.take(size),
            has_ended: false,
        };
        let result = decompress(&mut layer).and_then(|tar| apply(tar, &budget));
        if result.is_ok() {
            io::copy(&mut layer, &mut io::sink())?;
        }
        let is_truncated = layer.has_ended && (result.is_err() || layer.source.limit() > 0);
        ensure!(!is_truncated, "layer {number} is truncated");
        result.with_context(|| format!("cannot unpack layer {number}"))?;
    }
    root.close()
}

pub fn decompress<'a>(mut layer: impl Read + 'a) -> Result<Box<dyn Read + 'a>> {
    let mut magic = Vec::new();
    layer.by_ref().take(4).read_to_end(&mut magic)?;
    let source =
        BufReader::with_capacity(BUFFER_BYTES, io::Cursor::new(magic.clone()).chain(layer));
    Ok(match magic[..] {
        [0x1f, 0x8b, ..] => Box::new(MultiGzDecoder::new(source)),
        [0x28, 0xb5, 0x2f, 0xfd] | [0x50..=0x5f, 0x2a, 0x4d, 0x18] => {
            let mut decoder = FrameDecoder::new();
            decoder.set_max_window_size(ZSTD_WINDOW_BYTES_MAX);
            Box::new(ZstdFrames { source, decoder })
        }
        _ => Box::new(source),
    })
}

fn apply(mut tar: impl Read, budget: &WorkBudget) -> Result<()> {
    let mut changes = Changeset {
        budget,
        paths: HashSet::new(),
        directory_times: Vec::new(),
    };
    visit_entries(&mut tar, Path::new("/"), budget, |path, entry| {
        changes
            .add(&path, entry)
            .with_context(|| format!("{path:?}"))
    })?;

    for (path, time) in changes.directory_times {
        // A later entry may have removed the directory.
        let _ = set_time(&path, time);
    }
    io::copy(&mut tar.take(TRAILER_BYTES_MAX), &mut io::sink())?;
    Ok(())
}

fn is_directory(path: &Path) -> bool {
    path.symlink_metadata().is_ok_and(|it| it.is_dir())
}

impl Changeset<'_> {
    fn add(&mut self, path: &Path, entry: &mut Entry<impl Read>) -> Result<()> {
        let parent = path.parent().unwrap_or(path);
        let name = path.file_name().unwrap_or_default();
        match name.as_bytes().strip_prefix(b".wh.") {
            Some(b"" | b"." | b"..") => bail!("invalid whiteout"),
            Some(b".wh..opq") => {
                self.make_parent(parent)?;
                return Ok(self.hide_children(parent)?);
            }
            Some(hidden) => return Ok(self.hide(&parent.join(OsStr::from_bytes(hidden)))?),
            None => self.make_parent(parent)?,
        }

        for ancestor in path.ancestors() {
            if !self.paths.insert(self.paths.hasher().hash_one(ancestor)) {
                break;
            }
        }

        let kind = kind_of(entry);
        if !(kind.is_dir() && is_directory(path)) {
            ensure!(path != parent, "the root must be a directory");
            remove(path)?;
            create(Path::new("/"), path, kind, entry)?;
        }

        let time = entry.header().mtime().unwrap_or(0) as i64;
        match kind {
            EntryType::Link => return Ok(()),
            EntryType::Directory => self.directory_times.push((path.into(), time)),
            _ => set_time(path, time)?,
        }
        set_attributes(path, entry)
    }

    /// One entry can imply 2,000 directories.
    fn make_parent(&self, parent: &Path) -> io::Result<()> {
        if parent.is_dir() {
            return Ok(());
        }
        for _ in parent.ancestors().take_while(|it| !it.exists()) {
            self.budget.charge_file()?;
        }
        make_directory(parent)
    }

    fn hide(&self, path: &Path) -> io::Result<()> {
        if !self.paths.contains(&self.paths.hasher().hash_one(path)) {
            remove(path)
        } else if is_directory(path) {
            self.hide_children(path)
        } else {
            Ok(())
        }
    }

    fn hide_children(&self, directory: &Path) -> io::Result<()> {
        for child in fs::read_dir(directory)? {
            // What this layer has added stays, so each further whiteout visits it again.
            self.budget.charge_file()?;
            self.hide(&child?.path())?;
        }
        Ok(())
    }
}

/// The targets of hard links are relative to `top`.
pub fn create(
    top: &Path,
    path: &Path,
    kind: EntryType,
    entry: &mut Entry<impl Read>,
) -> Result<()> {
    let target = || entry.link_name()?.context("the link has no target");
    let make_device = |kind| {
        let major = entry.header().device_major()?;
        let minor = entry.header().device_minor()?;
        let number = makedev(major.unwrap_or(0), minor.unwrap_or(0));
        anyhow::Ok(mknodat(CWD, path, kind, Mode::empty(), number)?)
    };

    match kind {
        EntryType::Directory => fs::create_dir(path)?,
        EntryType::Symlink => symlink(target()?, path)?,
        EntryType::Link => {
            fs::hard_link(below(top, &target()?)?, path).context("invalid hard link")?
        }
        EntryType::Char => make_device(FileType::CharacterDevice)?,
        EntryType::Block => make_device(FileType::BlockDevice)?,
        EntryType::Fifo => mknodat(CWD, path, FileType::Fifo, Mode::empty(), 0)?,
        EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
            let size = entry.size();
            let mut file =
                BufWriter::with_capacity(BUFFER_BYTES.min(size as usize), File::create_new(path)?);
            ensure!(io::copy(entry, &mut file)? == size, "the file is truncated");
            file.flush()?;
        }
        _ => bail!("unknown entry type {:?}", char::from(kind.as_byte())),
    }
    Ok(())
}

pub fn set_attributes(path: &Path, entry: &mut Entry<impl Read>) -> Result<()> {
    let header = entry.header();
    // Some writers leave these fields empty for root.
    let [uid, gid] = [header.uid(), header.gid()].map(|id| u32::try_from(id.unwrap_or(0)));
    // The owner comes first, because changing it clears set-user-ID bits and file capabilities.
    lchown(path, Some(uid?), Some(gid?))?;
    if !header.entry_type().is_symlink() {
        chmod(path, header.mode()?.into())?;
    }
    for record in entry.pax_extensions()?.into_iter().flatten().flatten() {
        if let Some(name) = record.key_bytes().strip_prefix(b"SCHILY.xattr.") {
            match lsetxattr(path, name, record.value_bytes(), XattrFlags::empty()) {
                // Images that were built on other systems have attributes that Linux does not take.
                Err(Errno::NOTSUP | Errno::PERM) => {}
                result => result.context("cannot set an extended attribute")?,
            }
        }
    }
    Ok(())
}

impl<R: Read> Read for EndDetector<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.source.read(buffer)?;
        self.has_ended |= count == 0 && !buffer.is_empty();
        Ok(count)
    }
}

impl<R: BufRead> Read for ZstdFrames<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Self { source, decoder } = self;
        while decoder.can_collect() == 0 {
            let result = if !decoder.is_finished() {
                decoder
                    .decode_blocks(&mut *source, BlockDecodingStrategy::UptoBlocks(1))
                    .map(drop)
            } else if source.fill_buf()?.is_empty() {
                return Ok(0);
            } else {
                decoder.reset(&mut *source)
            };
            match result {
                Err(FrameDecoderError::ReadFrameHeaderError(ReadFrameHeaderError::SkipFrame {
                    length,
                    ..
                })) => {
                    io::copy(&mut source.take(length.into()), &mut io::sink())?;
                }
                Err(FrameDecoderError::WindowSizeTooBig { requested, max }) => {
                    let text = format!(
                        "its zstd window of {} MiB exceeds {} MiB; compress it without --long or --ultra",
                        requested.div_ceil(1 << 20),
                        max >> 20
                    );
                    return Err(io::Error::new(ErrorKind::InvalidData, text));
                }
                result => result
                    .map_err(|error| io::Error::new(ErrorKind::InvalidData, error.to_string()))?,
            }
        }
        decoder.read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flate2::Compression;
    use flate2::write::GzEncoder;
    use ruzstd::encoding::{CompressionLevel, compress_to_vec};

    /// A frame that decoders must skip (RFC 8878, 3.1.2). Layers in zstd:chunked keep their index in one.
    const SKIPPABLE_FRAME: &[u8] = b"\x50\x2a\x4d\x18\x05\0\0\0index";

    fn gzip(data: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(data).unwrap();
        encoder.finish().unwrap()
    }

    fn zstd(data: &[u8]) -> Vec<u8> {
        compress_to_vec(data, CompressionLevel::Uncompressed)
    }

    fn read(layer: &[u8]) -> io::Result<String> {
        io::read_to_string(decompress(layer).unwrap())
    }

    #[test]
    fn all_members_and_frames_of_a_layer_are_read() {
        let skipped = SKIPPABLE_FRAME.to_vec();
        for layer in [
            b"first, second".to_vec(),
            [gzip(b"first, "), gzip(b"second")].concat(),
            [zstd(b"first, "), zstd(b"second")].concat(),
            [skipped.clone(), zstd(b"first, second"), skipped].concat(),
        ] {
            assert_eq!(read(&layer).unwrap(), "first, second");
        }
    }

    #[test]
    fn a_window_that_would_not_fit_into_the_sandbox_is_refused() {
        // One raw block with one byte. The window descriptor has the exponent in its upper five bits (RFC 8878, 3.1.1).
        let frame = |window_log: u8| {
            let descriptor = (window_log - 10) << 3;
            [0x28, 0xb5, 0x2f, 0xfd, 0, descriptor, 0x09, 0, 0, b'a']
        };
        assert_eq!(read(&frame(25)).unwrap(), "a");
        let error = read(&frame(27)).unwrap_err().to_string();
        assert!(error.contains("window of 128 MiB"), "{error}");
    }

    #[test]
    fn a_truncated_layer_is_an_error() {
        const MAGIC_BYTES: usize = 4;
        for layer in [gzip(b"some data"), zstd(b"some data")] {
            for length in MAGIC_BYTES..layer.len() {
                assert!(read(&layer[..length]).is_err(), "{length} of {layer:?}");
            }
        }
    }
}
