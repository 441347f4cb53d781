//! A disk whose boot sector loads the kernel and enters it as a PVH loader does.
//!
//! This avoids the BIOS image's loader, which copies the kernel byte by byte and so takes minutes in Bochs.

use anyhow::{Context, Result, ensure};
use rayos_tests::spoiled_kernel::{PT_LOAD, program_headers};

pub const MEMORY_MIB: u64 = 128;
/// The physical address to which the boot sector copies the whole disk.
const BASE: u64 = 1 << 20;
const SECTOR_BYTES: usize = 512;
/// Bochs derives the disk's geometry from its size, with 16 heads and 63 sectors a track.
const CYLINDER_BYTES: usize = 16 * 63 * SECTOR_BYTES;

/// Builds a disk image that boots `elf` with `command_line`.
pub fn build(elf: &[u8], command_line: &str) -> Result<Vec<u8>> {
    const PT_NOTE: usize = 4;
    let (mut disk, mut entry) = (Vec::new(), None);
    for header in program_headers(elf) {
        let bytes = &elf[header.file];
        match header.kind {
            PT_LOAD => {
                let start = header.physical_address - BASE as usize;
                disk.resize(disk.len().max(start + header.memory_bytes), 0);
                disk[start..][..bytes.len()].copy_from_slice(bytes);
            }
            // The only note is the PVH entry point.
            PT_NOTE => entry = Some(u32::from_le_bytes(bytes[16..20].try_into()?)),
            _ => {}
        }
    }
    disk.resize(disk.len().next_multiple_of(CYLINDER_BYTES), 0);
    let sectors = u16::try_from(disk.len() / SECTOR_BYTES);
    let sectors = sectors.context("the kernel is too large for one ATA command")?;
    let mut boot = code(sectors, entry.context("the kernel has no PVH note")?);
    boot.resize(0x80, 0);
    boot.extend(TABLES.iter().flat_map(|it| it.to_le_bytes()));
    boot.extend(command_line.bytes());
    ensure!(
        boot.len() < SECTOR_BYTES - 2,
        "the command line is too long"
    );
    disk[..boot.len()].copy_from_slice(&boot);
    disk[SECTOR_BYTES - 2..SECTOR_BYTES].copy_from_slice(&[0x55, 0xaa]);
    Ok(disk)
}

/// The boot tables, which are placed at 0x7c80. The command line follows at 0x7d20.
#[rustfmt::skip]
const TABLES: [u64; 20] = [
    // The GDT has null, 32-bit code and data descriptors. Its limit and base follow at 0x7c98.
    0, 0x00cf_9b00_0000_ffff, 0x00cf_9300_0000_ffff, 0x7c80 << 16 | 23,
    // At 0x7ca0 `hvm_start_info`: magic and version, no modules, command line, no RSDP, memory map.
    1 << 32 | 0x336e_c578, 0, 0, 0x7d20, 0, 0x7cd8, 3,
    // At 0x7cd8 the memory map: address, size, type. The BIOS has its ACPI tables in the last MiB.
    0, 0x9_f000, 1,
    1 << 20, (MEMORY_MIB - 2) << 20, 1,
    (MEMORY_MIB - 1) << 20, 1 << 20, 3,
];

/// Returns the boot sector's code, which runs at 0x7c00. The code enters protected mode, reads the whole disk by PIO,
/// and jumps to `entry`.
#[rustfmt::skip]
fn code(sectors: u16, entry: u32) -> Vec<u8> {
    let [low, high] = sectors.to_le_bytes();
    let parts: &[&[u8]] = &[
        &[0xfa, 0x0f, 0x01, 0x16, 0x98, 0x7c],              // cli; lgdt [0x7c98]
        &[0x0f, 0x20, 0xc0, 0x0c, 0x01, 0x0f, 0x22, 0xc0],  // cr0 |= PE
        &[0xea, 0x13, 0x7c, 0x08, 0x00],                    // jmp 8:0x7c13, the next line
        &[0x66, 0xb8, 0x10, 0x00],                          // mov ax, 16
        &[0x8e, 0xd8, 0x8e, 0xc0, 0x8e, 0xd0],              // ds = es = ss = ax
        &[0x66, 0xba, 0xf6, 0x01, 0xb0, 0x40, 0xee],        // out 0x1f6: first disk, LBA
        &[0xb2, 0xf2, 0xb0, high, 0xee, 0xb0, low, 0xee],   // out 0x1f2: sector count
        &[0x31, 0xc0],                                      // xor eax, eax
        &[0x42, 0xee, 0xee, 0x80, 0xfa, 0xf5, 0x75, 0xf8],  // out 0x1f3 to 0x1f5, twice each: LBA 0
        &[0xb2, 0xf7, 0xb0, 0x24, 0xee],                    // out 0x1f7: READ SECTORS EXT
        &[0xbf], &(BASE as u32).to_le_bytes(),              // mov edi, BASE
        &[0xbd, low, high, 0x00, 0x00],                     // mov ebp, sectors
        &[0xb2, 0xf7, 0xec, 0xa8, 0x08, 0x74, 0xfb],        // next: in 0x1f7 until DRQ
        &[0xb2, 0xf0, 0xb9, 0x80, 0, 0, 0, 0xf3, 0x6d],     // rep insd 0x1f0, 128 times
        &[0x4d, 0x75, 0xed],                                // dec ebp; jnz next
        &[0xbb, 0xa0, 0x7c, 0x00, 0x00],                    // mov ebx, 0x7ca0
        &[0xb8], &entry.to_le_bytes(), &[0xff, 0xe0],       // mov eax, entry; jmp eax
    ];
    parts.concat()
}
