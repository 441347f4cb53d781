//! Classifies a disk's contents by its first and last sectors.
//!
//! The table of signatures need not be complete, because unrecognised data also counts as foreign.

use crate::gpt::{GptError, GptGeometry, GptHeader, PartitionTable, is_protective};
use crate::plan::{DiskLayout, DiskVersionError};
use rayos_base::crc32c;
use rayos_base::disk::SECTOR_BYTES;
use rayos_block::IoError;
use rayos_fat::OEM_NAME;

/// The probe state of one disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum DiskState {
    #[default]
    Absent,
    /// Present, and being probed.
    Probing,
    Known(DiskContents),
    Formatting,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DiskContents {
    /// The sectors that would hold partition tables and signatures are zero. The rest of the disk was not read.
    Blank,
    /// Like `Blank`, but with data where the first partition usually starts.
    Unpartitioned {
        /// A description of the data, such as "an XFS file system".
        what: &'static str,
    },
    /// The disk holds another system's data, or data of an unknown kind.
    Foreign {
        /// A description of the data, such as "an XFS file system".
        what: &'static str,
    },
    /// Both copies of the partition table are damaged.
    Damaged(GptError),
    Ours {
        layout: DiskLayout,
        /// The error, if one of the two table copies is invalid.
        damage: Option<GptError>,
    },
    /// The disk is encrypted, and the node does not have its key.
    Locked {
        layout: DiskLayout,
    },
    /// A disk that another version of RayOS has formatted. It is left alone.
    OtherVersion {
        layout: DiskLayout,
        error: DiskVersionError,
    },
    /// A plain RayOS disk, which is left alone because the node uses encrypted disks.
    Unencrypted,
    Unreadable(IoError),
    /// The disk is too small, its transfers are too short, or its blocks are too large.
    Unsupported,
}

impl DiskState {
    pub(crate) const fn is_unreadable(&self) -> bool {
        matches!(self, Self::Known(DiskContents::Unreadable(_)))
    }

    pub const fn name(&self) -> &'static str {
        match self {
            Self::Absent => "absent",
            Self::Probing => "probing",
            Self::Formatting => "formatting",
            Self::Known(DiskContents::Blank) => "blank",
            Self::Known(DiskContents::Unpartitioned { .. }) => "unpartitioned",
            Self::Known(DiskContents::Foreign { .. }) => "foreign",
            Self::Known(DiskContents::Damaged(_)) => "damaged",
            Self::Known(DiskContents::Ours { .. }) => "formatted",
            Self::Known(DiskContents::Locked { .. }) => "locked",
            Self::Known(DiskContents::OtherVersion { .. }) => "incompatible",
            Self::Known(DiskContents::Unencrypted) => "unencrypted",
            Self::Known(DiskContents::Unreadable(_)) => "unreadable",
            Self::Known(DiskContents::Unsupported) => "unfit",
        }
    }

    /// Like `layout`, but also for a disk that is locked or has another version.
    pub const fn partitions(self) -> Option<DiskLayout> {
        match self {
            Self::Known(
                DiskContents::Ours { layout, .. }
                | DiskContents::Locked { layout }
                | DiskContents::OtherVersion { layout, .. },
            ) => Some(layout),
            _ => None,
        }
    }

    pub const fn layout(&self) -> Option<&DiskLayout> {
        match self {
            Self::Known(DiskContents::Ours { layout, .. }) => Some(layout),
            _ => None,
        }
    }
}

/// The sectors of both GPT copies: the primary, then the backup.
pub(crate) struct GptSectors<'a> {
    pub disk: usize,
    pub geometry: GptGeometry,
    pub bytes: &'a [u8],
    pub other_data: OtherData,
}

/// Data found in the first sectors besides a partition table.
#[derive(Clone, Copy, Default)]
pub(crate) struct OtherData {
    /// Whether there is data after the primary GPT's sectors.
    pub is_used: bool,
    /// The format of the first sectors, if recognised.
    pub what: Option<&'static str>,
    /// The format at the usual start of the first partition, if recognised.
    pub in_partition: Option<&'static str>,
}

/// The sector at which current partitioning tools start the first partition (1 MiB).
pub(crate) const PARTITION_AT: u64 = 2048;

/// Identifies the data at the usual position of the first partition. RayOS's own FAT volume is ignored, because it is
/// left over from a power cut during formatting.
pub(crate) fn identify_partition(bytes: &[u8]) -> Option<&'static str> {
    identify(bytes).filter(|_| bytes.get(3..11) != Some(OEM_NAME))
}

/// The number of sectors that are probed at the start of a disk. Some file systems contain only zeroes before their
/// signature, which is at 32 KiB for ISO 9660 and at 64 KiB for Btrfs and UFS.
pub(crate) const PROBE_SECTORS: u64 = 160;

/// Examines the first sectors, and moves the primary GPT aside before the backup is read.
pub(crate) fn stash_primary(
    bytes: &mut [u8],
    geometry: GptGeometry,
    in_partition: Option<&'static str>,
) -> OtherData {
    let primary = geometry.table_bytes(true);
    let read = &bytes[..PROBE_SECTORS.min(geometry.sectors) as usize * SECTOR_BYTES];
    let other_data = OtherData {
        is_used: read[primary..].iter().any(|byte| *byte != 0),
        what: identify(read),
        in_partition,
    };
    bytes.copy_within(..primary, geometry.table_bytes(false));
    other_data
}

/// Arranges the buffer as `GptSectors` expects: the primary, then the backup. Returns the size of both.
pub(crate) fn restore_primary(bytes: &mut [u8], geometry: GptGeometry) -> usize {
    let primary = geometry.table_bytes(true);
    let backup = geometry.table_bytes(false);
    bytes[..primary + backup].rotate_left(backup);
    primary + backup
}

impl GptSectors<'_> {
    pub(crate) fn content(&self) -> DiskContents {
        let primary = self.table(true);
        let backup = self.table(false);
        let damage = primary.as_ref().err().or(backup.as_ref().err()).copied();
        let backup = backup
            .ok()
            .filter(|_| !self.is_backup_stale(primary.as_ref().err()));
        if let Some(table) = primary.as_ref().ok().or(backup.as_ref()) {
            return match DiskLayout::from_table(self.disk, table) {
                Some(layout) => match layout.check_version(table) {
                    Ok(()) => DiskContents::Ours { layout, damage },
                    Err(error) => DiskContents::OtherVersion { layout, error },
                },
                None => DiskContents::Foreign {
                    what: "another system's partition table",
                },
            };
        }
        match (primary, self.other_data.what) {
            (Err(error), _) if error != GptError::Absent => DiskContents::Damaged(error),
            (_, Some(what)) => DiskContents::Foreign { what },
            _ if self.is_zero() => match self.other_data.in_partition {
                Some(what) => DiskContents::Unpartitioned { what },
                None => DiskContents::Blank,
            },
            _ => DiskContents::Foreign {
                what: "unknown data",
            },
        }
    }

    fn is_zero(&self) -> bool {
        !self.other_data.is_used && self.bytes.iter().all(|byte| *byte == 0)
    }

    /// Returns a confirmation code derived from the disk and its contents. Typing the code proves that the user has
    /// seen what would be lost.
    pub(crate) fn confirmation_code(&self) -> u32 {
        let disk = [self.disk as u64, self.geometry.sectors].map(u64::to_le_bytes);
        crc32c::extend(crc32c::crc32c(disk.as_flattened()), self.bytes)
    }

    /// Returns whether the disk was reused by a tool that left the backup GPT in place. The backup is trusted only if
    /// the primary GPT is damaged or blank. A power cut during formatting can leave the primary blank.
    fn is_backup_stale(&self, primary: Option<&GptError>) -> bool {
        let bytes = self.copy(true);
        primary == Some(&GptError::Absent)
            && (self.other_data.is_used || bytes.iter().any(|byte| *byte != 0))
            && !is_protective(bytes)
    }

    fn copy(&self, is_primary: bool) -> &[u8] {
        let (primary, backup) = self.bytes.split_at(self.geometry.table_bytes(true));
        if is_primary { primary } else { backup }
    }

    fn table(&self, is_primary: bool) -> Result<PartitionTable, GptError> {
        let (first, _) = self.geometry.table_extent(is_primary);
        let copy = self.copy(is_primary);
        let at = self.geometry.header_sector(is_primary);
        let bytes_from = |sector: u64| {
            let start = usize::try_from(sector.checked_sub(first)?).ok()?;
            copy.get(start.checked_mul(SECTOR_BYTES)?..)
        };
        let header = bytes_from(at).and_then(|rest| rest.first_chunk());
        let header = GptHeader::parse(header.ok_or(GptError::Absent)?, self.geometry, is_primary)?;
        let entries = bytes_from(header.entries_at).unwrap_or_default();
        PartitionTable::parse(&header, entries)
    }
}

impl DiskState {
    /// Describes the data that overwriting the disk would destroy, if that is known.
    pub const fn describe_contents(self) -> Option<&'static str> {
        match self {
            Self::Known(DiskContents::Foreign { what } | DiskContents::Unpartitioned { what }) => {
                Some(what)
            }
            Self::Known(DiskContents::Ours { .. } | DiskContents::Unencrypted) => {
                Some("RayOS's own partitions")
            }
            Self::Known(DiskContents::Locked { .. }) => Some("RayOS's encrypted partitions"),
            Self::Known(DiskContents::OtherVersion { .. }) => {
                Some("the partitions of another version of RayOS")
            }
            Self::Known(DiskContents::Damaged(_)) => Some("a damaged partition table"),
            // The contents of a disk that looks blank are unknown too, because only its start and end were read.
            _ => None,
        }
    }
}

struct Signature {
    at: usize,
    bytes: &'static [u8],
    /// A description of the format, such as "an XFS file system".
    what: &'static str,
}

const fn signature(at: usize, bytes: &'static [u8], what: &'static str) -> Signature {
    Signature { at, bytes, what }
}

/// Specific signatures come first: NTFS and FAT also begin with a boot sector.
const SIGNATURES: [Signature; 22] = [
    signature(0, b"LUKS\xba\xbe", "a LUKS volume"),
    signature(0, b"XFSB", "an XFS file system"),
    signature(0, b"hsqs", "a SquashFS file system"),
    signature(3, b"NTFS    ", "an NTFS file system"),
    signature(3, b"EXFAT   ", "an exFAT file system"),
    signature(3, b"-FVE-FS-", "a BitLocker volume"),
    signature(32, b"NXSB", "an APFS container"),
    signature(54, b"FAT", "a FAT file system"),
    signature(82, b"FAT32", "a FAT file system"),
    signature(512, b"LABELONE", "an LVM physical volume"),
    signature(0, b"\xfc\x4e\x2b\xa9", "a Linux RAID member"),
    signature(4096, b"\xfc\x4e\x2b\xa9", "a Linux RAID member"),
    signature(1024, b"\x10\x20\xf5\xf2", "an F2FS file system"),
    signature(1024, b"H+", "an HFS+ file system"),
    signature(1080, b"\x53\xef", "an ext2, ext3 or ext4 file system"),
    signature(4086, b"SWAPSPACE2", "Linux swap space"),
    // A ZFS label begins with a list of name-value pairs, and this is the first name.
    signature(0x4018, b"version", "a ZFS pool member"),
    signature(0x8001, b"CD001", "an ISO 9660 file system"),
    signature(0x8001, b"NSR0", "a UDF file system"),
    signature(0x1_0040, b"_BHRfS_M", "a Btrfs file system"),
    signature(SECTOR_BYTES, b"EFI PART", "a partition table"),
    signature(
        SECTOR_BYTES - 2,
        &[0x55, 0xaa],
        "a boot sector or an MBR partition table",
    ),
];

/// Identifies the format from the first bytes of a disk, if it is known.
pub(crate) fn identify(bytes: &[u8]) -> Option<&'static str> {
    let is_there = |signature: &&Signature| {
        let rest = bytes.get(signature.at..).unwrap_or_default();
        rest.starts_with(signature.bytes)
    };
    SIGNATURES.iter().find(is_there).map(|it| it.what)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::content::PROBE_SECTORS;
    use crate::gpt::Guid;
    use std::{vec, vec::Vec};

    const SECTORS: u64 = 65_536;
    const GEOMETRY: GptGeometry = GptGeometry::new(SECTORS, 1);
    const PRIMARY_BYTES: usize = GEOMETRY.table_bytes(true);
    const GPT_BYTES: usize = PRIMARY_BYTES + GEOMETRY.table_bytes(false);

    fn tables(disk: usize, sectors: u64, bytes: &[u8]) -> GptSectors<'_> {
        GptSectors {
            disk,
            geometry: GptGeometry::new(sectors, 1),
            bytes,
            other_data: OtherData::default(),
        }
    }

    fn content(bytes: &[u8]) -> DiskContents {
        tables(1, SECTORS, bytes).content()
    }

    fn formatted() -> (DiskLayout, Vec<u8>) {
        let layout = DiskLayout::plan(1, SECTORS).expect("it is large enough");
        let table = layout.table(&mut || Guid::from_random_bytes([3; 16]));
        let mut bytes = vec![0; GPT_BYTES];
        let primary = PRIMARY_BYTES;
        crate::gpt::emit(&table, GEOMETRY, true, &mut bytes[..primary]);
        crate::gpt::emit(&table, GEOMETRY, false, &mut bytes[primary..]);
        (layout, bytes)
    }

    #[test]
    fn either_table_copy_identifies_a_formatted_disk() {
        let (layout, whole) = formatted();
        let ours = |damage| DiskContents::Ours { layout, damage };
        assert_eq!(content(&whole), ours(None));
        let primary = PRIMARY_BYTES;
        let header = Some(GptError::Checksum { of: "header" });
        for at in [SECTOR_BYTES + 60, primary + 32 * SECTOR_BYTES + 60] {
            let mut bytes = whole.clone();
            bytes[at] ^= 1;
            assert_eq!(content(&bytes), ours(header));
        }
        let mut bytes = whole;
        bytes[SECTOR_BYTES + 60] ^= 1;
        bytes[primary + 32 * SECTOR_BYTES + 60] ^= 1;
        let error = GptError::Checksum { of: "header" };
        assert_eq!(content(&bytes), DiskContents::Damaged(error));
    }

    /// Creating a whole-disk file system leaves the backup GPT in place.
    #[test]
    fn a_stale_backup_table_is_ignored() {
        let (layout, whole) = formatted();
        let primary = PRIMARY_BYTES;
        let mut bytes = whole.clone();
        bytes[..primary].fill(0);
        let damage = Some(GptError::Absent);
        assert_eq!(content(&bytes), DiskContents::Ours { layout, damage });
        // The ext4 and MBR signatures.
        let marks: [(usize, &[u8]); 2] = [(1024 + 56, &[0x53, 0xef]), (510, &[0x55, 0xaa])];
        for (at, mark) in marks {
            let mut bytes = bytes.clone();
            bytes[at..at + 2].copy_from_slice(mark);
            assert!(
                matches!(content(&bytes), DiskContents::Foreign { .. }),
                "{at}"
            );
        }
        let mut used = tables(1, SECTORS, &bytes);
        used.other_data.is_used = true;
        assert!(matches!(used.content(), DiskContents::Foreign { .. }));
        // A missing header counts as a damaged table.
        let mut bytes = whole;
        bytes[SECTOR_BYTES..2 * SECTOR_BYTES].fill(0);
        assert_eq!(content(&bytes), DiskContents::Ours { layout, damage });
    }

    #[test]
    fn only_zeroes_are_blank() {
        let mut bytes = vec![0; GPT_BYTES];
        assert_eq!(content(&bytes), DiskContents::Blank);
        bytes[GPT_BYTES - 1] = 1;
        assert!(matches!(content(&bytes), DiskContents::Foreign { .. }));
    }

    #[test]
    fn the_code_depends_on_the_disk_and_its_contents() {
        let (_, bytes) = formatted();
        let code = |disk, sectors, bytes| tables(disk, sectors, bytes).confirmation_code();
        let own = code(1, SECTORS, &bytes);
        assert_eq!(own, code(1, SECTORS, &bytes));
        assert_ne!(own, code(0, SECTORS, &bytes));
        assert_ne!(own, code(1, SECTORS + 1, &bytes));
        let mut other = bytes.clone();
        other[700] ^= 1;
        assert_ne!(own, code(1, SECTORS, &other));
    }

    #[test]
    fn every_signature_is_found_within_the_probed_sectors() {
        for signature in &SIGNATURES {
            let mut bytes = vec![0; PROBE_SECTORS as usize * SECTOR_BYTES];
            assert_eq!(identify(&bytes), None);
            bytes[signature.at..][..signature.bytes.len()].copy_from_slice(signature.bytes);
            assert_eq!(identify(&bytes), Some(signature.what));
        }
    }

    #[test]
    fn a_file_system_with_a_boot_sector_is_named_by_its_own_signature() {
        let mut bytes = [0; 1024];
        bytes[510..512].copy_from_slice(&[0x55, 0xaa]);
        assert_eq!(
            identify(&bytes),
            Some("a boot sector or an MBR partition table")
        );
        bytes[3..11].copy_from_slice(b"NTFS    ");
        assert_eq!(identify(&bytes), Some("an NTFS file system"));
    }
}
