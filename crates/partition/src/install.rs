//! Recognises a boot image of RayOS, and copies it to a disk being formatted.
//!
//! The boot partition and the update slots precede the usual three partitions. The BIOS loader reads only the master
//! boot record, so such a disk gets a hybrid MBR: the loader's two entries, then the protective one.

use crate::content::{DiskContents, DiskState, PARTITION_AT};
use crate::gpt::{GptHeader, GptPartition, Guid, PRIMARY_SECTORS, PartitionTable};
use crate::plan::{DiskLayout, DiskTooSmall};
use alloc::boxed::Box;
use rayos_base::crc32c;
use rayos_base::disk::{DiskInfo, DiskOperation, SECTOR_BYTES};
use rayos_base::fixed::Text;
use rayos_base::limits::LAYOUT_BUFFER_BYTES;
use rayos_block::region::DiskRegion;

const EFI_SYSTEM: Guid = Guid::new(0xc12a_7328, 0xf81f, 0x11d2, 0xba4b, 0x00a0_c93e_c93b);
const BIOS_BOOT: Guid = Guid::new(0x2168_6148, 0x6449, 0x6e6f, 0x744e, 0x6565_6445_4649);
/// The last sector before the partitions; it says which kernel boots.
pub const BOOT_STATE_AT: u64 = PARTITION_AT - 1;
pub const UPDATE_SLOT_SECTORS: u64 = (40 << 20) / SECTOR_BYTES as u64;
/// Where FAT16 and FAT32 have their labels.
const LABELS_AT: [usize; 2] = [43, 71];
/// Offsets of the MBR partition entries. Each entry has its type at byte 4 and its sector range at byte 8.
const ENTRIES_AT: [usize; 3] = [446, 462, 478];

#[derive(Clone)]
pub struct BootImage {
    /// The name of the disk that holds the image.
    pub name: &'static str,
    /// The BIOS loader's second stage, if there is one, and the boot partition.
    pub region: DiskRegion,
    stage_sectors: u64,
    record: [u8; SECTOR_BYTES],
}

impl BootImage {
    pub(crate) const WHAT: &str = "a RayOS boot image";

    /// `front` is the first sectors of a disk.
    pub fn find(disk: usize, facts: &DiskInfo, front: &[u8]) -> Option<Self> {
        let sector = |number: u64| front.get(number as usize * SECTOR_BYTES..);
        let record: [u8; SECTOR_BYTES] = *front.first_chunk()?;
        let number =
            |at: usize| u64::from(u32::from_le_bytes([0, 1, 2, 3].map(|it| record[at + it])));
        let entries = ENTRIES_AT.map(|at| (record[at + 4], number(at + 8), number(at + 12)));
        let (first, stage_sectors, sectors) = match entries {
            [
                (0x20, 1, stage @ 1..),
                (0x0c, first, sectors @ 1..),
                (0, ..),
            ] if first == 1 + stage => (1, stage, stage + sectors),
            _ => {
                let header = GptHeader::parse(sector(1)?.first_chunk()?, 1, facts.sectors).ok()?;
                let table = PartitionTable::parse(&header, sector(2)?).ok()?;
                let boot = table
                    .find(EFI_SYSTEM)
                    .filter(|it| it.first == PRIMARY_SECTORS)?;
                let volume = sector(boot.first)?;
                LABELS_AT
                    .iter()
                    .find(|at| volume.get(**at..**at + 6) == Some(b"RAYOS "))?;
                (boot.first, 0, boot.sectors)
            }
        };
        let (name, region) = (
            facts.name,
            DiskRegion {
                disk,
                first,
                sectors,
            },
        );
        (first + sectors <= facts.sectors).then_some(Self {
            name,
            region,
            stage_sectors,
            record,
        })
    }

    pub(crate) const fn firmware(&self) -> &'static str {
        if self.stage_sectors > 0 {
            "BIOS"
        } else {
            "UEFI"
        }
    }

    /// Plans the usual partitions after the image and the update slots.
    pub(crate) fn plan(&self, disk: usize, sectors: u64) -> Result<DiskLayout, DiskTooSmall> {
        let image = self.region.sectors.next_multiple_of(PARTITION_AT);
        let taken = image + 2 * UPDATE_SLOT_SECTORS;
        let layout = DiskLayout::plan(disk, sectors.saturating_sub(taken));
        let mut layout = layout.map_err(|it| DiskTooSmall {
            sectors,
            min: it.min + taken,
        })?;
        for region in [&mut layout.exchange, &mut layout.log, &mut layout.pool] {
            region.first += taken;
        }
        layout.updates = Some(DiskRegion {
            disk,
            first: PARTITION_AT + image,
            sectors: 2 * UPDATE_SLOT_SECTORS,
        });
        Ok(layout)
    }

    pub(crate) fn add_partitions(&self, table: &mut PartitionTable, id: &mut dyn FnMut() -> Guid) {
        let stage = self.stage_sectors;
        let parts = [
            (
                EFI_SYSTEM,
                "RayOS boot",
                PARTITION_AT + stage,
                self.region.sectors - stage,
            ),
            (BIOS_BOOT, "RayOS loader", PARTITION_AT, stage),
        ];
        for (kind, name, first, sectors) in parts.into_iter().filter(|it| it.3 > 0) {
            table.partitions.insert(
                0,
                GptPartition {
                    kind,
                    id: id(),
                    first,
                    sectors,
                    name: Text::truncated(name),
                },
            );
        }
    }

    /// Makes the protective record at the start of `front` bootable, if the image is for a BIOS.
    pub(crate) fn add_loader(&self, front: &mut [u8]) {
        let [stage, boot, protective] = ENTRIES_AT;
        if self.stage_sectors > 0 {
            front.copy_within(stage..boot, protective);
            front[..protective].copy_from_slice(&self.record[..protective]);
            for (at, value) in [
                (stage + 8, PARTITION_AT),
                (boot + 8, PARTITION_AT + self.stage_sectors),
                (protective + 12, PARTITION_AT - 1),
            ] {
                front[at..at + 4].copy_from_slice(&(value as u32).to_le_bytes());
            }
        }
    }
}

/// The image to install. The loader does not report the boot disk, so there must be exactly one.
pub(crate) fn only_source(
    images: &[Option<Box<BootImage>>],
    states: &[DiskState],
    target: usize,
) -> Result<Box<BootImage>, &'static str> {
    let mut found = images.iter().flatten().filter(|it| {
        it.region.disk != target
            && matches!(
                states[it.region.disk],
                DiskState::Known(DiskContents::Foreign { .. })
            )
    });
    match (found.next(), found.next()) {
        (Some(image), None) => Ok(image.clone()),
        (None, _) => Err("no other disk holds a RayOS boot image; plug in the stick"),
        _ => Err("several disks hold a RayOS boot image; unplug all but one"),
    }
}

/// Copies an image in runs of sectors; each run is read, written and read back.
#[derive(Clone, Copy)]
pub(crate) struct ImageCopy {
    source: DiskRegion,
    copied: u64,
    stage: Stage,
}

#[derive(Clone, Copy)]
enum Stage {
    Read,
    Write,
    Compare { checksum: u32 },
}

impl ImageCopy {
    pub(crate) const fn of(image: &BootImage) -> Self {
        Self {
            source: image.region,
            copied: 0,
            stage: Stage::Read,
        }
    }

    fn run_sectors(&self) -> u64 {
        (self.source.sectors - self.copied).min((LAYOUT_BUFFER_BYTES / SECTOR_BYTES) as u64)
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.run_sectors() == 0
    }

    /// The source disk if the next request goes to it; `None` if it goes to the target.
    pub(crate) fn source(&self) -> Option<usize> {
        matches!(self.stage, Stage::Read).then_some(self.source.disk)
    }

    pub(crate) fn request(&self) -> (DiskOperation, u64, u64) {
        let (operation, first) = match self.stage {
            Stage::Read => (DiskOperation::Read, self.source.first),
            Stage::Write => (DiskOperation::Write, PARTITION_AT),
            Stage::Compare { .. } => (DiskOperation::Read, PARTITION_AT),
        };
        (operation, first + self.copied, self.run_sectors())
    }

    /// Advances after a completed request; `None` if the data read back differs.
    pub(crate) fn advance(mut self, buffer: &mut [u8]) -> Option<Self> {
        let run = &mut buffer[..self.run_sectors() as usize * SECTOR_BYTES];
        self.stage = match self.stage {
            Stage::Read => Stage::Write,
            Stage::Write => {
                let checksum = crc32c::crc32c(run);
                run.fill(0xa5);
                Stage::Compare { checksum }
            }
            Stage::Compare { checksum } if checksum != crc32c::crc32c(run) => return None,
            Stage::Compare { .. } => {
                self.copied += self.run_sectors();
                Stage::Read
            }
        };
        Some(self)
    }
}
