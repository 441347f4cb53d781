//! Finds the files of a NoCloud disk: ISO 9660 or FAT, labelled `cidata`.
//!
//! Limits: `FILE_BYTES_MAX` per file, `ENTRIES_MAX` in the root directory.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::disk::SECTOR_BYTES;
use rayos_fat::{DirectoryWalk, FatGeometry, FatReader, FatVolume, ReadOnlySectors, ReadSector};

const NAMES: [&str; 3] = ["meta-data", "network-config", "user-data"];
const FILE_BYTES_MAX: usize = 64 << 10;
const ENTRIES_MAX: usize = 256;
/// The maximum number of sector reads on a FAT volume. Without a limit, a cluster chain could span the whole disk.
const READS_MAX: usize = 4096;
const BLOCK_BYTES: usize = 2048;
const DESCRIPTORS: core::ops::Range<u32> = 16..24;
const PRIMARY: u8 = 1;
const JOLIET: u8 = 2;
/// Offset of the name in a directory record.
const NAME_AT: usize = 33;

const DAMAGED: &str = "the disk with the label cidata is damaged or cannot be read";
const TOO_LONG: &str = "a file of the disk with the label cidata is longer than 64 KiB";

/// Contents of the files in `NAMES`; a missing file is empty.
pub type NoCloudFiles = [String; 3];

/// Reads the NoCloud files from a disk. Returns `None` if it is not a NoCloud disk.
pub fn read_files(
    sectors: u64,
    read: ReadSector<'_>,
) -> Option<Result<NoCloudFiles, &'static str>> {
    let is_label = |label: &[u8]| label.trim_ascii_end().eq_ignore_ascii_case(b"cidata");
    if let Ok(geometry) = FatGeometry::parse(&read(0)?, sectors) {
        return is_label(&geometry.label).then(|| read_fat(&geometry, read));
    }
    let first = extent(read, DESCRIPTORS.start, SECTOR_BYTES).ok()?;
    (first[1..6] == *b"CD001" && is_label(&first[40..72])).then(|| read_iso(read))
}

fn extent(read: ReadSector<'_>, block: u32, bytes: usize) -> Result<Vec<u8>, &'static str> {
    if bytes > FILE_BYTES_MAX {
        return Err(TOO_LONG);
    }
    let first = u64::from(block) * (BLOCK_BYTES / SECTOR_BYTES) as u64;
    let mut all = Vec::new();
    for sector in (first..).take(bytes.div_ceil(SECTOR_BYTES)) {
        all.extend(read(sector).ok_or(DAMAGED)?);
    }
    all.truncate(bytes);
    Ok(all)
}

/// Reads the extent that a directory record points to.
fn contents(read: ReadSector<'_>, record: &[u8]) -> Result<Vec<u8>, &'static str> {
    let number = |at: usize| Some(u32::from_le_bytes(*record.get(at..)?.first_chunk()?));
    let (block, bytes) = number(2).zip(number(10)).ok_or(DAMAGED)?;
    extent(read, block, bytes as usize)
}

/// Reads the files from an ISO 9660 volume by their Rock Ridge or Joliet names, as plain names are too short.
fn read_iso(read: ReadSector<'_>) -> Result<NoCloudFiles, &'static str> {
    let mut files = NoCloudFiles::default();
    for block in DESCRIPTORS {
        let descriptor = extent(read, block, SECTOR_BYTES)?;
        match descriptor[0] {
            PRIMARY | JOLIET => {}
            u8::MAX => break,
            _ => continue,
        }
        let root = contents(read, &descriptor[156..190])?;
        let records = root
            .chunks(BLOCK_BYTES)
            .flat_map(|block| items(block, 0, NAME_AT));
        for record in records.take(ENTRIES_MAX) {
            let name = name_of(record).unwrap_or_default();
            let index = NAMES.iter().position(|it| it.as_bytes() == name);
            if let Some(file) = index.map(|it| &mut files[it]).filter(|it| it.is_empty()) {
                *file = String::from_utf8_lossy(&contents(read, record)?).into();
            }
        }
    }
    Ok(files)
}

/// Iterates over consecutive items that each have a length byte at `length_at`.
fn items(mut rest: &[u8], length_at: usize, length_min: usize) -> impl Iterator<Item = &[u8]> {
    core::iter::from_fn(move || {
        let length = Some(usize::from(*rest.get(length_at)?)).filter(|it| *it >= length_min)?;
        rest.split_off(..length)
    })
}

fn name_of(record: &[u8]) -> Option<Vec<u8>> {
    let end = NAME_AT + usize::from(record[NAME_AT - 1]);
    let extensions = record.get(end.next_multiple_of(2)..).unwrap_or_default();
    let name = match items(extensions, 2, 4).find(|it| it.starts_with(b"NM")) {
        Some(rock_ridge) => rock_ridge.get(5..)?,
        None => record.get(NAME_AT..end)?,
    };
    // Joliet names use two bytes per letter, and may end in a version number.
    let letters = name.iter().copied().filter(|it| *it != 0);
    Some(letters.take_while(|it| *it != b';').collect())
}

fn read_fat(geometry: &FatGeometry, read: ReadSector<'_>) -> Result<NoCloudFiles, &'static str> {
    let sectors = &mut ReadOnlySectors::new(read, READS_MAX);
    let fat = &mut FatVolume { sectors, geometry };
    let mut files = NoCloudFiles::default();
    let mut walk = DirectoryWalk::new(geometry.root_cluster());
    while let Some(item) = walk.next_entry(fat).map_err(|_| DAMAGED)? {
        let name = item.name.to_string();
        let Some(index) = NAMES.iter().position(|it| it.eq_ignore_ascii_case(&name)) else {
            continue;
        };
        if item.size as usize > FILE_BYTES_MAX {
            return Err(TOO_LONG);
        }
        let mut reading = FatReader::new(item.first, item.size);
        let mut bytes = Vec::new();
        while !reading.is_done() {
            let read = reading.read_chunk(fat, &mut |chunk| bytes.extend(chunk));
            read.map_err(|_| DAMAGED)?;
        }
        files[index] = String::from_utf8_lossy(&bytes).into();
    }
    Ok(files)
}
