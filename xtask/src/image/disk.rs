//! The boot partition, and the partition tables around it.
//!
//! `install` recognises an image by this layout (`crates/partition/src/install.rs`). IDs are derived from the
//! contents, so that images are reproducible.

use std::io::Cursor;

use anyhow::{Context, Result};
use gpt::mbr::ProtectiveMBR;
use gpt::{GptConfig, partition_types};

use crate::compile::{hex, sha256};

const SECTOR_BYTES: usize = 512;
/// Every part of the volume is a multiple of this, so that `install` can copy it to a disk with sectors of this size.
const CLUSTER_BYTES: usize = 4096;
/// With fewer than 4,085 clusters, the volume would be FAT12.
const VOLUME_BYTES_MIN: usize = 17 << 20;
const ROOT_ENTRIES: usize = 512;
const LABEL: &str = "RAYOS";
/// `BS_VolID` in the boot sector.
const VOLUME_ID_AT: usize = 39;
const FIXED_DISK: u8 = 0xf8;
const END_OF_CHAIN: u16 = 0xffff;
const ATTR_VOLUME_ID: u8 = 0x08;
const ATTR_DIRECTORY: u8 = 0x10;
/// The protective MBR, the header and the entries.
const GPT_SECTORS: usize = 34;
/// Where the BIOS loader's file continues after its boot sector.
const STAGE_AT: usize = 2048;
/// A BIOS derives a geometry from the disk's size, and may hide what does not fill a cylinder.
const CYLINDER_BYTES: usize = 16 * 63 * SECTOR_BYTES;

/// A file or a directory, whose name is in lower case and fits 8.3.
pub enum Node<'a> {
    File(&'a str, &'a [u8]),
    Directory(&'a str, &'a [Node<'a>]),
}

/// The allocation table and the data area of a volume that is being filled.
struct Clusters {
    table: Vec<u16>,
    data: Vec<u8>,
}

impl Clusters {
    /// Appends a chain, and returns its first cluster.
    fn store(&mut self, contents: &[u8]) -> u16 {
        let first = self.table.len() as u16;
        let count = contents.len().div_ceil(CLUSTER_BYTES) as u16;
        if count == 0 {
            return 0;
        }
        self.table
            .extend((first + 1..first + count).chain([END_OF_CHAIN]));
        self.data.extend(contents);
        self.data
            .resize(self.data.len().next_multiple_of(CLUSTER_BYTES), 0);
        first
    }

    /// Stores a node, and returns its directory entry.
    fn add(&mut self, node: &Node<'_>, parent: u16) -> Vec<u8> {
        match *node {
            Node::File(name, contents) => entry(name, 0, self.store(contents), contents.len()),
            Node::Directory(name, children) => {
                let at = self.data.len();
                let cluster = self.store(&[0]);
                let mut entries = [(".", cluster), ("..", parent)]
                    .map(|(name, to)| entry(name, ATTR_DIRECTORY, to, 0))
                    .concat();
                entries.extend(children.iter().flat_map(|it| self.add(it, cluster)));
                self.data[at..][..entries.len()].copy_from_slice(&entries);
                entry(name, ATTR_DIRECTORY, cluster, 0)
            }
        }
    }
}

fn entry(name: &str, attributes: u8, cluster: u16, bytes: usize) -> Vec<u8> {
    const SHOW_IN_LOWER_CASE: u8 = 0x18;
    const JANUARY_1_1980: u16 = 0x21;
    let (stem, extension) = name
        .split_once('.')
        .filter(|it| !it.0.is_empty())
        .unwrap_or((name, ""));
    let mut entry = format!("{stem:8}{extension:3}").to_uppercase().into_bytes();
    entry.extend([
        attributes,
        if attributes == 0 {
            SHOW_IN_LOWER_CASE
        } else {
            0
        },
    ]);
    entry.resize(24, 0);
    entry.extend(
        [JANUARY_1_1980, cluster]
            .map(u16::to_le_bytes)
            .as_flattened(),
    );
    entry.extend((bytes as u32).to_le_bytes());
    entry
}

/// A FAT16 volume with a little free space (Microsoft's FAT specification, 3.1 and 3.2).
pub fn fat_volume(nodes: &[Node<'_>]) -> Vec<u8> {
    let mut clusters = Clusters {
        table: vec![u16::from_le_bytes([FIXED_DISK, 0xff]), END_OF_CHAIN],
        data: Vec::new(),
    };
    let mut root = entry(LABEL, ATTR_VOLUME_ID, 0, 0);
    root.extend(nodes.iter().flat_map(|it| clusters.add(it, 0)));
    root.resize(ROOT_ENTRIES * 32, 0);

    let bytes = (clusters.data.len() + (1 << 20))
        .next_multiple_of(1 << 20)
        .max(VOLUME_BYTES_MIN);
    let table_bytes = (bytes / CLUSTER_BYTES * 2).next_multiple_of(CLUSTER_BYTES);

    let mut volume = vec![0; bytes];
    let mut put = |at: usize, field: &[u8]| volume[at..][..field.len()].copy_from_slice(field);
    for (at, width, value) in [
        (11, 2, SECTOR_BYTES),
        (13, 1, CLUSTER_BYTES / SECTOR_BYTES),
        (14, 2, CLUSTER_BYTES / SECTOR_BYTES), // BPB_RsvdSecCnt
        (16, 1, 2),                            // BPB_NumFATs
        (17, 2, ROOT_ENTRIES),
        (21, 1, FIXED_DISK.into()),
        (22, 2, table_bytes / SECTOR_BYTES),
        (24, 2, 32), // BPB_SecPerTrk
        (26, 2, 64), // BPB_NumHeads
        (32, 4, bytes / SECTOR_BYTES),
        (36, 1, 0x80), // BS_DrvNum
        (38, 1, 0x29), // BS_BootSig
        (510, 2, 0xaa55),
    ] {
        put(at, &value.to_le_bytes()[..width]);
    }

    put(0, b"\xeb\x3c\x90MSWIN4.1");
    put(VOLUME_ID_AT, &sha256(&clusters.data)[..4]);
    put(43, format!("{LABEL:11}FAT16   ").as_bytes());

    let mut table: Vec<u8> = clusters
        .table
        .into_iter()
        .flat_map(u16::to_le_bytes)
        .collect();
    table.resize(table_bytes, 0);
    put(
        CLUSTER_BYTES,
        &[table.repeat(2), root, clusters.data].concat(),
    );
    volume
}

/// A disk for a BIOS: the loader's boot sector, a partition with the rest of the loader, and the volume.
pub fn with_mbr(loader: &[u8], volume: &[u8]) -> Vec<u8> {
    const ACTIVE: u8 = 0x80;
    const USE_LBA: [u8; 3] = [0xfe, 0xff, 0xff];
    let mut disk = loader[..SECTOR_BYTES].to_vec();
    disk[440..444].copy_from_slice(&volume[VOLUME_ID_AT..][..4]);
    for (at, flags, kind, contents) in [
        (446, 0, 0x20, &loader[STAGE_AT..]),
        (462, ACTIVE, 0x0c, volume),
    ] {
        let start = disk.len();
        disk.extend(contents);
        disk.resize(disk.len().next_multiple_of(CLUSTER_BYTES), 0);
        let range =
            [start, disk.len() - start].map(|it| ((it / SECTOR_BYTES) as u32).to_le_bytes());
        let entry = [
            &[flags][..],
            &USE_LBA,
            &[kind],
            &USE_LBA,
            range.as_flattened(),
        ]
        .concat();
        disk[at..][..entry.len()].copy_from_slice(&entry);
    }
    disk.resize(disk.len().next_multiple_of(CYLINDER_BYTES), 0);
    disk
}

/// A disk for UEFI, with the volume as its only partition.
///
/// Its type is basic data, because Windows and macOS hide an EFI system partition from the owner, who needs `rayos.cfg`
/// and `report.txt`. Firmware looks for a loader on every FAT volume (UEFI 2.10, 3.5.1.1); Rufus's sticks rely on that too.
pub fn with_gpt(volume: &[u8]) -> Result<Vec<u8>> {
    let volume_sectors = volume.len() / SECTOR_BYTES;
    let sectors = (volume_sectors + 2 * GPT_SECTORS).next_multiple_of(CLUSTER_BYTES / SECTOR_BYTES);
    let mut disk = Cursor::new(vec![0; sectors * SECTOR_BYTES]);
    disk.get_mut()[GPT_SECTORS * SECTOR_BYTES..][..volume.len()].copy_from_slice(volume);
    ProtectiveMBR::with_lb_size(sectors as u32 - 1).overwrite_lba0(&mut disk)?;
    let digest = hex(&sha256(&volume[..SECTOR_BYTES]));
    let (disk_guid, partition_guid) = digest.split_at(digest.len() / 2);
    let mut table = GptConfig::new()
        .writable(true)
        .create_from_device(disk, disk_guid.parse().ok())?;
    table.add_partition_at(
        "RayOS boot",
        1,
        GPT_SECTORS as u64,
        volume_sectors as u64,
        partition_types::BASIC,
        0,
    )?;
    let mut partitions = table.partitions().clone();
    for partition in partitions.values_mut() {
        partition.part_guid = partition_guid.parse().ok().context("invalid GUID")?;
    }
    table.update_partitions(partitions)?;
    Ok(table.write()?.into_inner())
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_boot::{LoadError, fat::RootFile};

    #[test]
    fn the_bios_loader_follows_a_fragmented_chain() {
        let mut text: Vec<u8> = (0..400_000_u32).flat_map(u32::to_le_bytes).collect();
        let mut volume = fat_volume(&[
            Node::File("rayos.cf", b""),
            Node::File("rayos.cfg", &text),
            Node::Directory("a", &[]),
        ]);
        // Change the chain 2, 3, 4, 5 into 2, 4, 3, 5.
        volume[CLUSTER_BYTES + 4..][..6].copy_from_slice(&[4, 0, 5, 0, 3, 0]);
        text[CLUSTER_BYTES..3 * CLUSTER_BYTES].rotate_left(CLUSTER_BYTES);

        let image = with_mbr(&[0; 5000], &volume);
        let disk = &mut |offset, buffer: &mut [u8]| {
            buffer.copy_from_slice(&image[offset as usize..][..buffer.len()]);
            Ok(())
        };
        let file = RootFile::open(disk, "rayos.cfg").unwrap();
        let mut contents = vec![0; file.bytes];
        file.read(disk, &mut contents).unwrap();
        assert!(contents == text);
        for label_or_directory in ["rayos", "a"] {
            let error = RootFile::open(disk, label_or_directory).err();
            assert_eq!(error, Some(LoadError::NotFound(label_or_directory)));
        }
    }
}
