//! Finds the data in a raw or qcow2 disk image, without doing any I/O.
//!
//! qcow2 is specified in QEMU's `docs/interop/qcow2.rst`. Reference counts and snapshots are not read.
//!
//! Invariant: extents ascend on the disk, and lie within both the disk and the file.
//! Invariant: an image expands no more than deflate can, because its tables cannot use the file twice.

use alloc::vec;
use alloc::vec::Vec;
use core::ops::Range;
use miniz_oxide::inflate::decompress_slice_iter_to_slice as inflate;

/// The maximum size of a file, and of the disk in it.
pub const IMAGE_BYTES_MAX: u64 = 1 << 40;
/// How much of the start of a file `ImageMap::new` needs.
pub const HEADER_BYTES: u64 = 512;
const QCOW2_HEADER_BYTES: usize = 104;
/// Bounds the heap: each cluster of the file takes a byte. With the usual clusters, this allows 64 GiB.
const CLUSTERS_MAX: u64 = 1 << 20;
const L1_ENTRIES_MAX: u64 = 1 << 16;
const ENTRIES_PER_READ: u64 = 512;
const RAW_EXTENT_BYTES: u64 = 1 << 20;
const DEFLATE_RATIO_MAX: u64 = 1032;
const SECTOR_BYTES: u64 = 512;

const COPIED: u64 = 1 << 63;
const COMPRESSED: u64 = 1 << 62;
const ALL_ZEROS: u64 = 1;

/// Files that would otherwise pass as raw images, by the offset and the bytes of their signatures.
const OTHER_FORMATS: &[(usize, &[u8], &str)] = &[
    (0, b"\x1f\x8b\x08", "gzip"),
    (0, b"\xfd7zXZ", "xz"),
    (0, b"\x28\xb5\x2f\xfd", "zstd"),
    (0, b"BZh9", "bzip2"),
    (0, b"PK\x03\x04", "zip"),
    (0, b"KDMV", "VMDK"),
    (0, b"vhdxfile", "VHDX"),
    (0, b"conectix", "VHD"),
    (0, b"QED\0", "QED"),
    (64, b"\x7f\x10\xda\xbe", "VDI"),
    (257, b"ustar", "tar"),
    (0, b"<!DOCTYPE", "HTML"),
    (0, b"<!doctype", "HTML"),
    (0, b"<html", "HTML"),
];

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DiskImageError {
    #[error("the image is in {0} format; unpack or convert it to qcow2 or raw")]
    OtherFormat(&'static str),
    #[error("the image uses {0}; make a plain copy with qemu-img convert -O qcow2")]
    Unsupported(&'static str),
    #[error("the image is damaged: {0}")]
    Damaged(&'static str),
    #[error("the image is truncated; download it again")]
    Truncated,
    #[error("the image is too large, or has too many clusters")]
    TooLarge,
}

use DiskImageError::{Damaged, OtherFormat, TooLarge, Truncated, Unsupported};

const OVERLAP: DiskImageError = Damaged("its tables loop or overlap");

/// A part of the disk that the file stores. All other parts are zeros.
#[derive(Clone)]
pub struct ImageExtent {
    pub file: Range<u64>,
    pub disk: Range<u64>,
    /// For a compressed cluster, its size after inflation.
    inflated_bytes: Option<usize>,
}

impl ImageExtent {
    pub const fn is_compressed(&self) -> bool {
        self.inflated_bytes.is_some()
    }

    /// Turns the bytes of `file` into those of `disk`. A compressed cluster can take longer than a tick.
    pub fn decode(&self, stored: Vec<u8>) -> Result<Vec<u8>, DiskImageError> {
        let Some(bytes) = self.inflated_bytes else {
            return Ok(stored);
        };
        let mut data = vec![0; bytes];
        if inflate(&mut data, [&stored[..]].into_iter(), false, true) != Ok(bytes) {
            return Err(Damaged("a compressed cluster is invalid or truncated"));
        }
        data.truncate((self.disk.end - self.disk.start) as usize);
        Ok(data)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ClusterUse {
    Free,
    Exclusive,
    /// Compressed clusters are packed, so several share a cluster of the file.
    Shared,
}

/// Walks an image: read what `next_read` names, and pass it to `on_read`.
#[derive(Clone, Default)]
pub struct ImageMap {
    pub disk_bytes: u64,
    /// 0 for a raw image.
    pub cluster_bytes: u64,
    file_bytes: u64,
    /// The offset on the disk that is looked up next.
    position: u64,
    l1_table: u64,
    /// The table that maps `position`, once its L1 entry has been read.
    l2_table: Option<u64>,
    clusters: Vec<ClusterUse>,
    /// A lower bound for the size of the compressed clusters so far.
    compressed_bytes: u64,
}

fn big_endian(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |sum, it| sum << 8 | u64::from(*it))
}

impl ImageMap {
    pub fn new(header: &[u8], file_bytes: u64) -> Result<Self, DiskImageError> {
        if let Some((.., name)) = OTHER_FORMATS
            .iter()
            .find(|(at, bytes, _)| header.get(*at..at + bytes.len()) == Some(bytes))
        {
            return Err(OtherFormat(name));
        }
        let mut map = Self {
            disk_bytes: file_bytes,
            file_bytes,
            ..Self::default()
        };
        if header.starts_with(b"QFI\xfb") {
            map.parse_header(header.get(..QCOW2_HEADER_BYTES).ok_or(Truncated)?)?;
        }
        match map.disk_bytes {
            0 => Err(Damaged("it is empty")),
            1..=IMAGE_BYTES_MAX => Ok(map),
            _ => Err(TooLarge),
        }
    }

    fn parse_header(&mut self, header: &[u8]) -> Result<(), DiskImageError> {
        let field = |at: usize, bytes: usize| big_endian(&header[at..at + bytes]);
        let version = field(4, 4);
        let cluster_bits = field(20, 4);
        // Incompatible feature 0 only says that the reference counts are stale.
        let features = if version == 3 { field(72, 8) } else { 0 };

        let refusals = [
            (!matches!(version, 2 | 3), Unsupported("an unknown version")),
            (field(8, 8) != 0, Unsupported("a backing file")),
            (field(32, 4) != 0, Unsupported("encryption")),
            (features & 2 != 0, Damaged("it is marked as corrupt")),
            (features & 4 != 0, Unsupported("an external data file")),
            (features & 8 != 0, Unsupported("zstd compression")),
            (features & 16 != 0, Unsupported("subclusters")),
            (features >= 32, Unsupported("an unknown feature")),
            (!matches!(cluster_bits, 9..=21), Damaged("bad cluster size")),
        ];
        if let Some((_, error)) = refusals.into_iter().find(|(applies, _)| *applies) {
            return Err(error);
        }

        self.cluster_bytes = 1 << cluster_bits;
        self.disk_bytes = field(24, 8);
        self.l1_table = field(40, 8);
        let l1_entries = self.disk_bytes.div_ceil(self.l2_span());
        let clusters = self.file_bytes.div_ceil(self.cluster_bytes);
        if l1_entries > L1_ENTRIES_MAX || clusters > CLUSTERS_MAX {
            return Err(TooLarge);
        }
        if l1_entries > field(36, 4) {
            return Err(Damaged("its L1 table is too short"));
        }

        self.clusters = vec![ClusterUse::Free; clusters as usize];
        self.claim(0, HEADER_BYTES, ClusterUse::Exclusive)?;
        self.claim(self.l1_table, l1_entries * 8, ClusterUse::Exclusive)?;
        Ok(())
    }

    /// How many bytes of the disk one L2 table maps.
    const fn l2_span(&self) -> u64 {
        self.cluster_bytes / 8 * self.cluster_bytes
    }

    /// The part of the file that has the next table entries, which may be empty. `None` at the end of the disk.
    pub fn next_read(&self) -> Option<Range<u64>> {
        if self.position >= self.disk_bytes {
            return None;
        }
        if self.cluster_bytes == 0 {
            return Some(0..0);
        }
        let (table, index, count) = match self.l2_table {
            None => (self.l1_table, self.position / self.l2_span(), 1),
            Some(table) => (
                table,
                self.position % self.l2_span() / self.cluster_bytes,
                ENTRIES_PER_READ.min(self.cluster_bytes / 8),
            ),
        };
        Some(table + index * 8..table + (index + count) * 8)
    }

    pub fn on_read(&mut self, entries: &[u8]) -> Result<Vec<ImageExtent>, DiskImageError> {
        let mut extents = Vec::new();
        if self.cluster_bytes == 0 {
            let disk = self.advance(RAW_EXTENT_BYTES);
            extents.push(ImageExtent {
                file: disk.clone(),
                disk,
                inflated_bytes: None,
            });
        } else if self.l2_table.is_some() {
            for entry in entries.chunks(8) {
                extents.extend(self.on_l2_entry(big_endian(entry) & !COPIED)?);
            }
            if self.position.is_multiple_of(self.l2_span()) {
                self.l2_table = None;
            }
        } else if let table @ 1.. = big_endian(entries) & !COPIED {
            self.claim(table, self.cluster_bytes, ClusterUse::Exclusive)?;
            self.l2_table = Some(table);
        } else {
            self.advance(self.l2_span());
        }
        Ok(extents)
    }

    fn advance(&mut self, bytes: u64) -> Range<u64> {
        self.position += bytes;
        self.position - bytes..self.position.min(self.disk_bytes)
    }

    fn on_l2_entry(&mut self, entry: u64) -> Result<Option<ImageExtent>, DiskImageError> {
        let disk = self.advance(self.cluster_bytes);
        let is_compressed = entry & COMPRESSED != 0;
        if disk.is_empty() || entry == 0 || !is_compressed && entry & ALL_ZEROS != 0 {
            return Ok(None);
        }
        let file = if is_compressed {
            self.claim_compressed(entry & !COMPRESSED)?
        } else {
            self.claim(entry, disk.end - disk.start, ClusterUse::Exclusive)?
        };
        Ok(Some(ImageExtent {
            file,
            disk,
            inflated_bytes: is_compressed.then_some(self.cluster_bytes as usize),
        }))
    }

    fn claim_compressed(&mut self, descriptor: u64) -> Result<Range<u64>, DiskImageError> {
        let offset_bits = 62 - (self.cluster_bytes.ilog2() - 8);
        let start = descriptor & ((1 << offset_bits) - 1);
        let last_sector = (start / SECTOR_BYTES + (descriptor >> offset_bits)) * SECTOR_BYTES;
        // The data ends anywhere in its last sector, and so may the file.
        let bytes_min = last_sector.saturating_sub(start).max(1);
        self.claim(start, bytes_min, ClusterUse::Shared)?;
        self.compressed_bytes += bytes_min.max(self.cluster_bytes / DEFLATE_RATIO_MAX);
        if self.compressed_bytes <= self.file_bytes {
            Ok(start..self.file_bytes.min(last_sector + SECTOR_BYTES))
        } else {
            Err(OVERLAP)
        }
    }

    /// Marks a part of the file as used, and returns it.
    fn claim(
        &mut self,
        start: u64,
        bytes: u64,
        new: ClusterUse,
    ) -> Result<Range<u64>, DiskImageError> {
        if new == ClusterUse::Exclusive && !start.is_multiple_of(self.cluster_bytes) {
            return Err(Damaged("a cluster is not aligned"));
        }
        let end = start.saturating_add(bytes);
        if end > self.file_bytes {
            return Err(Truncated);
        }
        for index in start / self.cluster_bytes..end.div_ceil(self.cluster_bytes) {
            let old = core::mem::replace(&mut self.clusters[index as usize], new);
            match old {
                ClusterUse::Free => {}
                ClusterUse::Shared if new == ClusterUse::Shared => {}
                _ => return Err(OVERLAP),
            }
        }
        Ok(start..end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use miniz_oxide::deflate::compress_to_vec;

    const L1: usize = 512;
    const L2: usize = 1024;

    /// An image of four sectors: stored, marked as zeros, unallocated and compressed. `changes` overwrite words.
    fn image(changes: &[(usize, u64)]) -> Vec<u8> {
        let mut file = [vec![0; 1536], vec![7; 512], compress_to_vec(&[9; 512], 6)].concat();
        let header = [(0, 0x5146_49fb_0000_0003), (16, 9), (24, 2048), (32, 1)];
        let tables = [(40, 512), (L1, COPIED | 1024), (L2, COPIED | 1536)];
        let special = [(L2 + 8, 1536 | ALL_ZEROS), (L2 + 24, COMPRESSED | 2048)];
        for (at, word) in [&header[..], &tables, &special, changes].concat() {
            file[at..at + 8].copy_from_slice(&word.to_be_bytes());
        }
        file
    }

    fn convert(file: &[u8]) -> Result<Vec<u8>, DiskImageError> {
        let read = |range: &Range<u64>| file[range.start as usize..range.end as usize].to_vec();
        let mut map = ImageMap::new(file, file.len() as u64)?;
        let mut disk = Vec::new();
        while let Some(range) = map.next_read() {
            for extent in map.on_read(&read(&range))? {
                disk.resize(extent.disk.start as usize, 0);
                disk.extend(extent.decode(read(&extent.file))?);
            }
        }
        Ok(disk)
    }

    #[test]
    fn reads_every_kind_of_cluster() {
        let disk = [[7; 512], [0; 512], [0; 512], [9; 512]].concat();
        assert_eq!(convert(&image(&[])).unwrap(), disk);
        assert_eq!(convert(&image(&[(24, 2000)])).unwrap(), disk[..2000]);
        let version_2 = [(0, 0x5146_49fb_0000_0002), (72, u64::MAX)];
        assert_eq!(convert(&image(&version_2)).unwrap(), disk);
        assert_eq!(convert(&disk).unwrap(), disk);
    }

    #[test]
    fn says_what_is_wrong_with_an_image() {
        for (at, word, error) in [
            (0, 0x1f8b_0800 << 32, OtherFormat("gzip")),
            (64, 0x7f10_dabe << 32, OtherFormat("VDI")),
            (8, 200, Unsupported("a backing file")),
            (32, 1 << 32 | 1, Unsupported("encryption")),
            (72, 4, Unsupported("an external data file")),
            (72, 1 << 40, Unsupported("an unknown feature")),
            (24, u64::MAX, TooLarge),
            (40, u64::MAX << 9, Truncated),
            (40, 0, OVERLAP),
            (L1, 512, OVERLAP),
            (L2, 1024, OVERLAP),
            (L2 + 16, 1536, OVERLAP),
            (L2 + 16, COMPRESSED | 1600, OVERLAP),
        ] {
            assert_eq!(convert(&image(&[(at, word)])), Err(error), "{at}: {word}");
        }
    }

    #[test]
    fn a_file_that_is_cut_anywhere_is_refused() {
        let file = image(&[]);
        assert!((4..file.len()).all(|bytes| convert(&file[..bytes]).is_err()));
    }

    #[test]
    fn bombs_are_refused() {
        let oversized = [&image(&[])[..2048], &compress_to_vec(&[9; 513], 6)].concat();
        assert!(matches!(convert(&oversized), Err(Damaged(_))));
        let entries = (0..64).map(|index| (L2 + index * 8, COMPRESSED | 1 << 61 | 2048));
        let mut repeated = image(&Vec::from_iter(entries.chain([(24, 64 * 512)])));
        repeated.resize(3072, 0);
        assert_eq!(convert(&repeated), Err(OVERLAP));
    }
}
