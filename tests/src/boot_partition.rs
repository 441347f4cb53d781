//! Locates the FAT file system in a boot image and edits `rayos.cfg` as a desktop OS would.

use std::fs;
use std::path::Path;

use anyhow::{Context, ensure};
use xtask::image::Images;

const SECTOR_BYTES: u64 = 512;
const ENTRY_BYTES: usize = 32;

/// Selects the BIOS or the UEFI image.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Firmware {
    Bios,
    Uefi,
}

impl Firmware {
    pub fn image(self, images: &Images) -> &Path {
        match self {
            Firmware::Bios => &images.bios,
            Firmware::Uefi => &images.uefi,
        }
    }
}

/// Deletes and recreates `rayos.cfg`, like an editor that saves to a temporary file first.
pub fn replace_config(image: &Path, firmware: Firmware, text: &str) -> anyhow::Result<()> {
    let new = image.with_extension("cfg");
    fs::write(&new, text)?;
    delete_config(image, firmware)?;
    mtools(
        "mcopy",
        image,
        firmware,
        &[&new.to_string_lossy(), "::rayos.cfg"],
    )
}

pub fn delete_config(image: &Path, firmware: Firmware) -> anyhow::Result<()> {
    mtools("mdel", image, firmware, &["::rayos.cfg"])
}

/// Rewrites the entry of `rayos.cfg` as Windows and Linux would create it: an upper-case short entry with the
/// lower-case flags, in another directory slot, and no long name.
pub fn leave_short_name_only(image: &Path, firmware: Firmware) -> anyhow::Result<()> {
    let mut bytes = fs::read(image)?;
    let root = root_directory(&bytes, firmware)?;
    let directory = &mut bytes[root.clone()];
    let entries = || (0..root.len() / ENTRY_BYTES).map(|index| index * ENTRY_BYTES);
    let old = entries()
        .find(|at| directory[*at..].starts_with(b"RAYOS   CFG"))
        .context("there is no RAYOS.CFG")?;
    let free = entries()
        .find(|at| directory[*at] == 0)
        .context("the directory is full")?;
    let mut entry = directory[old..old + ENTRY_BYTES].to_vec();
    entry[12] = 0x18;
    directory[free..free + ENTRY_BYTES].copy_from_slice(&entry);
    // The preceding entry holds the long name.
    directory[old] = 0xe5;
    directory[old - ENTRY_BYTES] = 0xe5;
    Ok(fs::write(image, bytes)?)
}

fn mtools(
    program: &str,
    image: &Path,
    firmware: Firmware,
    arguments: &[&str],
) -> anyhow::Result<()> {
    let partition = partition_start(&fs::read(image)?, firmware)?;
    let image = format!("{}@@{partition}", image.display());
    crate::exchange::run(program, [&["-i", &image], arguments].concat()).map(drop)
}

/// Where the boot partition begins, in bytes.
fn partition_start(image: &[u8], firmware: Firmware) -> anyhow::Result<u64> {
    let sector = match firmware {
        // The second entry of the MBR; the first one is the loader's second stage.
        Firmware::Bios => u64::from(read_u32(image, 446 + 16 + 8)?),
        // The first GPT entry, located through the header in the second sector.
        Firmware::Uefi => {
            let entries = read_u64(image, SECTOR_BYTES + 72)?;
            read_u64(image, entries * SECTOR_BYTES + 32)?
        }
    };
    Ok(sector * SECTOR_BYTES)
}

fn root_directory(image: &[u8], firmware: Firmware) -> anyhow::Result<std::ops::Range<usize>> {
    let start = partition_start(image, firmware)?;
    let read_u16 = |at| {
        read_array(image, start + at)
            .map(u16::from_le_bytes)
            .map(u64::from)
    };
    let (reserved, entries, table_sectors) = (read_u16(14)?, read_u16(17)?, read_u16(22)?);
    let tables = u64::from(read_array::<1>(image, start + 16)?[0]);
    let root = usize::try_from(start + (reserved + tables * table_sectors) * SECTOR_BYTES)?;
    let end = root + usize::try_from(entries)? * ENTRY_BYTES;
    ensure!(
        end <= image.len(),
        "the root directory lies behind the image"
    );
    Ok(root..end)
}

fn read_u32(bytes: &[u8], at: u64) -> anyhow::Result<u32> {
    read_array(bytes, at).map(u32::from_le_bytes)
}

fn read_u64(bytes: &[u8], at: u64) -> anyhow::Result<u64> {
    read_array(bytes, at).map(u64::from_le_bytes)
}

fn read_array<const N: usize>(bytes: &[u8], at: u64) -> anyhow::Result<[u8; N]> {
    let found = bytes
        .get(usize::try_from(at)?..)
        .and_then(|rest| rest.first_chunk());
    found.copied().context("the image ends too early")
}
