//! Reads files from the root of the boot volume, for a BIOS, which cannot.
//!
//! The volume is the FAT16 file system in the MBR's second entry, on a disk as on a CD. Only short names are compared:
//! every system that saves `rayos.cfg` gives it the short name `RAYOS.CFG`. Field names are those of Microsoft's FAT
//! specification.

use crate::{LoadError, SECTOR_BYTES, field};

const DAMAGED: LoadError = LoadError::Damaged("the boot partition");
const SECOND_ENTRY_START_AT: usize = 446 + 16 + 8;
const ENTRY_BYTES: usize = 32;
/// `ATTR_VOLUME_ID | ATTR_DIRECTORY`. The parts of long names have the first, too.
const NOT_A_FILE: u8 = 0x18;
const DATA_CLUSTERS: core::ops::Range<u16> = 2..0xfff7;

/// Fills a buffer from an offset on the disk.
pub type ReadDisk<'a> = &'a mut dyn FnMut(u64, &mut [u8]) -> Result<(), LoadError>;

pub struct RootFile {
    pub bytes: usize,
    first_cluster: u16,
    cluster_bytes: usize,
    table_offset: u64,
    data_offset: u64,
}

impl RootFile {
    pub fn open(disk: ReadDisk<'_>, name: &'static str) -> Result<Self, LoadError> {
        let sector = &mut [0; SECTOR_BYTES];
        disk(0, sector)?;
        let first = u32::from_le_bytes(field(sector, SECOND_ENTRY_START_AT));
        let start = u64::from(first) * SECTOR_BYTES as u64;

        disk(start, sector)?;
        let [sector_bytes, reserved, root_entries, table_sectors] =
            [11, 14, 17, 22].map(|at| u64::from(u16::from_le_bytes(field(sector, at))));
        let cluster_bytes = usize::from(sector[13]) * sector_bytes as usize;
        if !sector[54..].starts_with(b"FAT16") || cluster_bytes < SECTOR_BYTES {
            return Err(DAMAGED);
        }

        let table_offset = start + reserved * sector_bytes;
        let root_offset = table_offset + u64::from(sector[16]) * table_sectors * sector_bytes;
        let data_offset = root_offset + root_entries * ENTRY_BYTES as u64;

        let (stem, extension) = name.split_once('.').unwrap_or((name, ""));
        let is = |padded: &[u8], text: &str| {
            padded
                .trim_ascii_end()
                .eq_ignore_ascii_case(text.as_bytes())
        };

        for offset in (root_offset..data_offset).step_by(SECTOR_BYTES) {
            disk(offset, sector)?;
            for entry in sector.chunks(ENTRY_BYTES) {
                if entry[0] == 0 {
                    return Err(LoadError::NotFound(name));
                }
                if entry[11] & NOT_A_FILE == 0
                    && is(&entry[..8], stem)
                    && is(&entry[8..11], extension)
                {
                    return Ok(Self {
                        bytes: u32::from_le_bytes(field(entry, 28)) as usize,
                        first_cluster: u16::from_le_bytes(field(entry, 26)),
                        cluster_bytes,
                        table_offset,
                        data_offset,
                    });
                }
            }
        }

        Err(LoadError::NotFound(name))
    }

    /// Fills `buffer` from the start of the file. Adjacent clusters are read together, because BIOS calls are slow.
    pub fn read(&self, disk: ReadDisk<'_>, buffer: &mut [u8]) -> Result<(), LoadError> {
        let table = &mut [0; SECTOR_BYTES];
        let mut cached = None;
        let mut cluster = self.first_cluster;
        let mut run_cluster = self.first_cluster;
        let mut run_start = 0;
        for start in (0..buffer.len()).step_by(self.cluster_bytes) {
            if !DATA_CLUSTERS.contains(&cluster) {
                return Err(DAMAGED);
            }
            let at = 2 * usize::from(cluster);
            let offset = self.table_offset + (at - at % SECTOR_BYTES) as u64;
            if cached.replace(offset) != Some(offset) {
                disk(offset, table)?;
            }
            let next = u16::from_le_bytes(field(table, at % SECTOR_BYTES));
            let end = buffer.len().min(start + self.cluster_bytes);
            if next != cluster + 1 || end == buffer.len() {
                let skipped = usize::from(run_cluster - DATA_CLUSTERS.start) * self.cluster_bytes;
                disk(
                    self.data_offset + skipped as u64,
                    &mut buffer[run_start..end],
                )?;
                run_cluster = next;
                run_start = end;
            }
            cluster = next;
        }
        Ok(())
    }
}
