//! Reads a tar file, which may be compressed with gzip, while it arrives.
//!
//! Limits: an archive has at most `ENTRIES_MAX` entries. Concatenated gzip streams are not supported. The CRC of gzip
//! is not checked, because the files of an image are verified by their SHA-256 digests.

use super::archive::{HEADER_BYTES, INVALID, TarEntryKind, TarHeader};
use super::pull::{LAYERS_MAX, MANIFEST_BYTES_MAX};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use miniz_oxide::inflate::TINFLStatus;
use miniz_oxide::inflate::core::inflate_flags::TINFL_FLAG_HAS_MORE_INPUT;
use miniz_oxide::inflate::core::{DecompressorOxide, decompress};

const ENTRIES_MAX: usize = 8 * LAYERS_MAX;
/// The maximum size of a `FileChunk`. A manifest or an image's configuration always fits into one chunk.
const CHUNK_BYTES: u64 = MANIFEST_BYTES_MAX as u64;
pub(super) const GZIP_SIGNATURE: &[u8] = b"\x1f\x8b\x08";
const GZIP_HEADER_BYTES_MAX: usize = 4096;
const WINDOW_BYTES: usize = 32 << 10;
pub(super) const TOO_LARGE: &str = "the archive has too many files; give docker save one NAME:TAG";
const TRUNCATED: &str = "the archive is truncated";

pub enum TarItem {
    Link { path: String, target: String },
    Chunk(FileChunk),
}

/// The next part of a file's content. An empty file yields no chunk.
pub struct FileChunk {
    pub path: String,
    pub file_size: u64,
    pub bytes: Vec<u8>,
}

/// What comes next in an archive.
#[derive(Default)]
enum Expected {
    #[default]
    Header,
    File {
        path: String,
        size: u64,
        left: u64,
    },
    Ignored(u64),
    End,
}

#[derive(Default)]
pub struct TarReader {
    gzip: Option<GzipDecoder>,
    /// Uncompressed bytes that have not been read.
    input: Vec<u8>,
    expected: Expected,
    entry_count: usize,
}

#[derive(Default)]
struct GzipDecoder {
    input: Vec<u8>,
    /// `None` until the header has been read.
    inflater: Option<Box<DecompressorOxide>>,
    window: Vec<u8>,
    position: usize,
}

pub(super) fn padding(size: u64) -> u64 {
    size.next_multiple_of(HEADER_BYTES as u64) - size
}

impl TarReader {
    /// Adds input. The caller must `read` all items before it pushes more.
    pub fn push(&mut self, bytes: &[u8]) {
        // Accept and drop the padding after the end of the archive, so that the sender does not get a broken pipe.
        if matches!(self.expected, Expected::End) {
            return;
        }
        // One byte is enough to detect gzip: a tar file begins with a path, and no path begins with that control
        // character.
        if self.entry_count == 0 && self.input.is_empty() && bytes.first() == GZIP_SIGNATURE.first()
        {
            self.gzip.get_or_insert_default();
        }
        match &mut self.gzip {
            Some(gzip) => gzip.input.extend_from_slice(bytes),
            None => self.input.extend_from_slice(bytes),
        }
    }

    /// Whether the archive is compressed. If it is, the caller must run `read` as a background job, because
    /// decompressing can take too long for the kernel's control loop.
    pub(super) fn is_compressed(&self) -> bool {
        self.gzip.is_some()
    }

    /// Returns the next item, or `None` at the end of the archive or if more input is needed.
    pub fn read(&mut self) -> Result<Option<TarItem>, &'static str> {
        while let Some(bytes) = self.take_expected()? {
            let item = match core::mem::take(&mut self.expected) {
                Expected::Header => self.on_header(&bytes)?,
                Expected::File { path, size, left } => {
                    self.expected = match left - bytes.len() as u64 {
                        0 => Expected::Ignored(padding(size)),
                        left => Expected::File {
                            path: path.clone(),
                            size,
                            left,
                        },
                    };
                    Some(TarItem::Chunk(FileChunk {
                        path,
                        file_size: size,
                        bytes,
                    }))
                }
                Expected::Ignored(_) | Expected::End => None,
            };
            if item.is_some() {
                return Ok(item);
            }
        }
        Ok(None)
    }

    pub fn check_end(&self) -> Result<(), &'static str> {
        match self.expected {
            Expected::End => Ok(()),
            _ => Err(TRUNCATED),
        }
    }

    fn take_expected(&mut self) -> Result<Option<Vec<u8>>, &'static str> {
        let count = match self.expected {
            Expected::Header => HEADER_BYTES,
            Expected::File { left, .. } | Expected::Ignored(left) => left.min(CHUNK_BYTES) as usize,
            Expected::End => return Ok(None),
        };
        while self.input.len() < count {
            let Some(gzip) = &mut self.gzip else {
                return Ok(None);
            };
            match gzip.inflate()? {
                [] => return Ok(None),
                bytes => self.input.extend_from_slice(bytes),
            }
        }
        let bytes = self.input[..count].to_vec();
        self.input.drain(..count);
        Ok(Some(bytes))
    }

    fn on_header(&mut self, header: &[u8]) -> Result<Option<TarItem>, &'static str> {
        if header.iter().all(|byte| *byte == 0) {
            self.expected = Expected::End;
            return Ok(None);
        }
        self.entry_count += 1;
        if self.entry_count > ENTRIES_MAX {
            return Err(TOO_LARGE);
        }
        let TarHeader { path, size, kind } = TarHeader::parse(header).ok_or(INVALID)?;
        self.expected = Expected::Ignored(size + padding(size));
        match kind {
            TarEntryKind::File if size > 0 => {
                self.expected = Expected::File {
                    path,
                    size,
                    left: size,
                }
            }
            _ if size > CHUNK_BYTES => return Err(INVALID),
            TarEntryKind::Link(target) => return Ok(Some(TarItem::Link { path, target })),
            _ => {}
        }
        Ok(None)
    }
}

impl GzipDecoder {
    /// Returns the next decompressed bytes, or an empty slice if more input is needed.
    fn inflate(&mut self) -> Result<&[u8], &'static str> {
        if self.inflater.is_none() {
            self.input = match skip_gzip_header(&self.input) {
                Some(rest) => rest.to_vec(),
                None if self.input.len() > GZIP_HEADER_BYTES_MAX => return Err(INVALID),
                None => return Ok(&[]),
            };
            self.window.resize(WINDOW_BYTES, 0);
        }
        let start = self.position;
        let inflater = self.inflater.get_or_insert_default();
        let (status, consumed, written) = decompress(
            inflater,
            &self.input,
            &mut self.window,
            start,
            TINFL_FLAG_HAS_MORE_INPUT,
        );
        match status {
            TINFLStatus::Done if written == 0 => return Err(TRUNCATED),
            TINFLStatus::Done | TINFLStatus::NeedsMoreInput | TINFLStatus::HasMoreOutput => {}
            _ => return Err(INVALID),
        }
        self.input.drain(..consumed);
        self.position = (start + written) % WINDOW_BYTES;
        Ok(&self.window[start..][..written])
    }
}

/// Returns the bytes after the gzip header (RFC 1952, 2.3), or `None` if the header is incomplete or invalid.
fn skip_gzip_header(bytes: &[u8]) -> Option<&[u8]> {
    const FHCRC: u8 = 2;
    const FEXTRA: u8 = 4;
    const FNAME: u8 = 8;
    const FCOMMENT: u8 = 16;
    let flags = *bytes.strip_prefix(GZIP_SIGNATURE)?.first()?;
    let mut rest = bytes.get(10..)?;
    if flags & FEXTRA != 0 {
        let (length, extra) = rest.split_first_chunk()?;
        rest = extra.get(usize::from(u16::from_le_bytes(*length))..)?;
    }
    for text in [FNAME, FCOMMENT] {
        if flags & text != 0 {
            let length = rest.iter().position(|byte| *byte == 0)?;
            rest = &rest[length + 1..];
        }
    }
    if flags & FHCRC != 0 {
        rest = rest.get(2..)?;
    }
    Some(rest)
}

#[cfg(test)]
mod tests {
    use super::*;
    use miniz_oxide::deflate::compress_to_vec;

    #[test]
    fn a_compressed_archive_may_arrive_in_pieces_of_any_size() {
        let file = Vec::from_iter((0..300 * 512).map(|at| (at % 251) as u8));
        let header = TarHeader::encode_file("a", file.len() as u64).unwrap();
        let tar = [&header[..], &file[..], &[0; 1024][..]].concat();
        let mut gzip = b"\x1f\x8b\x08\x08\0\0\0\0\0\x03a.tar\0".to_vec();
        gzip.extend(compress_to_vec(&tar, 6));
        gzip.extend([0; 8]);
        for size in [1, 100, gzip.len()] {
            let mut reader = TarReader::default();
            let mut read = Vec::<u8>::new();
            for piece in gzip.chunks(size) {
                reader.push(piece);
                while let Some(TarItem::Chunk(chunk)) = reader.read().unwrap() {
                    read.extend(chunk.bytes);
                }
            }
            assert_eq!(reader.check_end(), Ok(()));
            assert_eq!(read, file);
        }
    }
}
