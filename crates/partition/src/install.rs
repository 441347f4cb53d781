//! Recognises a RayOS boot image, and reserves space for it when formatting.
//!
//! The boot partition and the update slots precede the usual three partitions. The BIOS loader reads only the master
//! boot record, so such a disk gets a hybrid MBR: the loader's two entries, then the protective one.

use crate::boot_entry::{self, UefiVariables};
use crate::content::{DiskContents, DiskState, PARTITION_AT};
use crate::gpt::{GptGeometry, GptHeader, GptPartition, Guid, PRIMARY_SECTORS, PartitionTable};
use crate::layouts::{LayoutError, Shared};
use crate::plan::BASIC_DATA;
use crate::plan::{DiskLayout, DiskTooSmall};
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use rayos_base::disk::{DiskInfo, SECTOR_BYTES};
use rayos_base::fixed::Text;
use rayos_base::report::Report;
use rayos_block::region::DiskRegion;
use rayos_fat::{Sector, rescale_boot_sector};

pub(crate) const EFI_SYSTEM: Guid =
    Guid::new(0xc12a_7328, 0xf81f, 0x11d2, 0xba4b, 0x00a0_c93e_c93b);
const BIOS_BOOT: Guid = Guid::new(0x2168_6148, 0x6449, 0x6e6f, 0x744e, 0x6565_6445_4649);
/// Each update slot gets 1/16 of the disk, within the bounds below. It cannot grow after the installation.
const UPDATE_SLOT_SHARE: u64 = 16;
pub(crate) const UPDATE_SLOT_SECTORS_MIN: u64 = (40 << 20) / SECTOR_BYTES as u64;
const UPDATE_SLOT_SECTORS_MAX: u64 = (256 << 20) / SECTOR_BYTES as u64;
/// The offsets of the volume label in a FAT16 and a FAT32 boot sector.
const LABELS_AT: [usize; 2] = [43, 71];
/// Offsets of the MBR partition entries. Each entry has its type at byte 4 and its sector range at byte 8.
const ENTRIES_AT: [usize; 3] = [446, 462, 478];

#[derive(Clone)]
pub(crate) struct BootImage {
    /// The name of the disk that holds the image.
    pub name: &'static str,
    /// The region that holds the boot partition and, for a BIOS image, the loader's second stage.
    pub region: DiskRegion,
    stage_sectors: u64,
    record: [u8; SECTOR_BYTES],
    /// The first sector of `region`. In a UEFI image, it is the boot sector of the FAT volume.
    first_sector: Sector,
}

impl BootImage {
    pub(crate) const DESCRIPTION: &str = "a RayOS boot image";

    /// Looks for a boot image in `front`, which holds the first sectors of a disk.
    pub(crate) fn find(disk: usize, facts: &DiskInfo, front: &[u8]) -> Option<Self> {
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
                let geometry = GptGeometry::new(facts.sectors, 1);
                let header = GptHeader::parse(sector(1)?.first_chunk()?, geometry, true).ok()?;
                let table = PartitionTable::parse(&header, sector(2)?).ok()?;
                // An owner may change the type for firmware that insists on an EFI system partition.
                let boot = table
                    .find_by_kind(BASIC_DATA)
                    .or(table.find_by_kind(EFI_SYSTEM))
                    .filter(|it| it.first == PRIMARY_SECTORS)?;
                let volume = sector(boot.first)?;
                LABELS_AT
                    .iter()
                    .find(|at| volume.get(**at..**at + 6) == Some(b"RAYOS "))?;
                (boot.first, 0, boot.sectors)
            }
        };

        let name = facts.name;
        let region = DiskRegion {
            disk,
            first,
            sectors,
        };
        (first + sectors <= facts.sectors).then_some(Self {
            name,
            region,
            stage_sectors,
            record,
            first_sector: *sector(first)?.first_chunk()?,
        })
    }

    pub(crate) const fn firmware(&self) -> &'static str {
        if self.stage_sectors > 0 {
            "BIOS"
        } else {
            "UEFI"
        }
    }

    /// The FAT volume of the image.
    pub(crate) fn volume(&self) -> Option<DiskRegion> {
        self.region
            .subregion(self.stage_sectors, self.region.sectors - self.stage_sectors)
    }

    /// Returns the first sector of the copy on `target`. Other systems mount a FAT volume only if its sectors are at
    /// least as large as the disk's.
    #[expect(
        clippy::result_large_err,
        reason = "called twice for each installation"
    )]
    pub(crate) fn first_sector_on(&self, target: &DiskInfo) -> Result<Sector, LayoutError> {
        let block_bytes = target.block_sectors * SECTOR_BYTES as u64;
        match target.block_sectors {
            1 => Ok(self.first_sector),
            _ if self.stage_sectors > 0 => Err(LayoutError::BiosBlockSize { block_bytes }),
            scale => rescale_boot_sector(&self.first_sector, scale as u8, PARTITION_AT as u32)
                .ok_or(LayoutError::ImageUnaligned { block_bytes }),
        }
    }

    /// Creates the boot entry for the installed disk, or says how to boot without one.
    pub(crate) fn make_bootable(
        &self,
        load_option: &[u8],
        variables: Result<&mut dyn UefiVariables, &str>,
        model: Option<&str>,
        report: &mut Report,
    ) {
        let disk = model.map_or("this disk".into(), |it| format!("\"{it}\""));
        let mut text = report.continue_text("");
        if self.stage_sectors == 0 {
            let variables = variables.map_err(String::from);
            let Err(error) = variables.and_then(|it| boot_entry::create(it, load_option)) else {
                text.line("RayOS is now first in the firmware's boot order");
                return;
            };
            text.line(format_args!("cannot create a boot entry: {error}"));
        }
        text.line(format_args!(
            "if RayOS does not start, put the {} entry of {disk} first in the firmware's boot order",
            self.firmware()
        ));
    }

    /// Plans the usual partitions after the image and the update slots.
    pub(crate) fn plan(&self, disk: usize, sectors: u64) -> Result<DiskLayout, DiskTooSmall> {
        let image = self.region.sectors.next_multiple_of(PARTITION_AT);
        let share = (sectors / UPDATE_SLOT_SHARE).next_multiple_of(PARTITION_AT);
        let slot = share.clamp(UPDATE_SLOT_SECTORS_MIN, UPDATE_SLOT_SECTORS_MAX);
        let taken = image + 2 * slot;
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
            sectors: 2 * slot,
        });
        layout.boot = Some(DiskRegion {
            disk,
            first: PARTITION_AT + self.stage_sectors,
            sectors: self.region.sectors - self.stage_sectors,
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

/// Finds the image to install. There must be exactly one image, as the loader does not report the boot disk.
pub(crate) fn find_source_image(
    shared: &Shared,
    target: usize,
) -> Result<Box<BootImage>, &'static str> {
    let images = shared.images.borrow();
    let mut found = images.iter().flatten().filter(|it| {
        it.region.disk != target
            && matches!(
                shared.disks[it.region.disk].get(),
                DiskState::Known(DiskContents::Foreign { .. })
            )
    });
    match (found.next(), found.next()) {
        (Some(image), None) => Ok(image.clone()),
        (None, _) => Err("no other disk holds a RayOS boot image; plug in the stick"),
        _ => Err("several disks hold a RayOS boot image; unplug all but one"),
    }
}
