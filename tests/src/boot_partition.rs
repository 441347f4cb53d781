//! Locates the FAT file system in a boot image and edits `rayos.cfg` as a desktop OS would.

use std::fs;
use std::path::Path;

use anyhow::Context;
use xtask::image::Firmware;

const SECTOR_BYTES: u64 = 512;

/// Deletes `rayos.cfg` and recreates it with a long name, like an editor that saves to a temporary file first.
pub fn replace_config(image: &Path, firmware: Firmware, text: &str) -> anyhow::Result<()> {
    let new = image.with_extension("cfg");
    fs::write(&new, text)?;
    delete_config(image, firmware)?;
    mtools(
        "mcopy",
        image,
        firmware,
        &[&new.to_string_lossy(), "::RayOS.cfg"],
    )
}

pub fn delete_config(image: &Path, firmware: Firmware) -> anyhow::Result<()> {
    mtools("mdel", image, firmware, &["::rayos.cfg"])
}

pub fn fsck(image: &Path, firmware: Firmware) -> anyhow::Result<()> {
    let bytes = fs::read(image)?;
    let volume = image.with_extension("fat");
    fs::write(
        &volume,
        &bytes[partition_start(&bytes, firmware)? as usize..],
    )?;
    crate::exchange::run("fsck.fat", ["-n", &volume.to_string_lossy()]).map(drop)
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
