//! Signatures of other systems' data, so that messages can name it.
//!
//! Nothing depends on this table being complete: unknown data is foreign, too.

use rayos_base::disk::SECTOR_BYTES;

struct Signature {
    at: usize,
    bytes: &'static [u8],
    /// Completes the sentence "the disk holds ...".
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
    // The first name in the list of pairs that a ZFS label begins with.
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
    use std::vec;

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
