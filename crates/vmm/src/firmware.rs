//! Boots a machine from its disk, with SeaBIOS as built for QEMU's microvm.
//!
//! That build takes no interrupts, keeps time by kvmclock, and finds the disks in the DSDT. It therefore needs no PIC,
//! RTC or PCI, only the fw_cfg device (QEMU's docs/specs/fw_cfg.rst).

use super::machine::VmParts;
use super::{acpi, linux, serial};
use alloc::vec::Vec;
use rayos_platform::memory::guest::{GuestMemory, NO_MEMORY};
use serde::{Deserialize, Serialize};

pub(super) const SELECTOR_PORT: u16 = 0x510;
pub(super) const DATA_PORT: u16 = 0x511;

pub const BIOS_BYTES: usize = 128 << 10;
const BIOS_ADDRESS: u64 = 0xe_0000;
/// The room for the ACPI tables, at the end of the memory below 4 GiB.
const TABLES_BYTES: u64 = 64 << 10;

const KEY_SIGNATURE: u16 = 0;
const KEY_CPU_COUNT: u16 = 5;
const KEY_DIRECTORY: u16 = 0x19;
const KEY_FIRST_FILE: u16 = 0x20;
const RSDP_FILE: &str = "etc/acpi/rsdp";
const RSDP_BYTES: usize = 36;

/// Loads the BIOS and the ACPI tables, and points the first vCPU at the reset vector.
pub fn load_bios(parts: &mut VmParts, bios: &[u8]) -> Result<(), &'static str> {
    let memory = &mut parts.board.memory;
    let address = tables_address(memory);
    let devices = &parts.board.chipset.devices;
    let tables = acpi::tables(address, parts.processors.len(), devices);
    memory.write(address, &tables).ok_or(NO_MEMORY)?;
    memory.write(BIOS_ADDRESS, bios).ok_or(NO_MEMORY)?;
    let processor = &mut parts.processors[0].inner;
    processor.start_at(0xf0);
    processor.state().ip = 0xfff0;
    Ok(())
}

fn tables_address(memory: &GuestMemory) -> u64 {
    memory.ranges()[0].end.saturating_sub(TABLES_BYTES)
}

/// The fw_cfg device. Its items are small and read only at boot, so they are built on demand instead of being saved.
#[derive(Default, Serialize, Deserialize)]
pub struct GuestFwCfg {
    key: u16,
    offset: u16,
}

impl GuestFwCfg {
    pub const fn select(&mut self, key: u16) {
        *self = Self { key, offset: 0 };
    }

    /// Returns the next byte of the selected item, and zeros after its end.
    pub fn read(&mut self, memory: &GuestMemory) -> u8 {
        let offset = usize::from(self.offset);
        self.offset = self.offset.saturating_add(1);
        item(self.key, memory).get(offset).copied().unwrap_or(0)
    }
}

fn item(key: u16, memory: &GuestMemory) -> Vec<u8> {
    let files = files(memory);
    let count = files.len() as u32;
    let mut files = (KEY_FIRST_FILE..).zip(files);
    match key {
        KEY_SIGNATURE => b"QEMU".into(),
        // The BIOS would start further processors through a memory-mapped APIC. The guest finds them in the MADT.
        KEY_CPU_COUNT => [1].into(),
        KEY_DIRECTORY => {
            let mut directory = Vec::from(count.to_be_bytes());
            for (key, (name, bytes)) in files {
                directory.extend((bytes.len() as u32).to_be_bytes());
                directory.extend(padded::<4>(&key.to_be_bytes()));
                directory.extend(padded::<56>(name.as_bytes()));
            }
            directory
        }
        _ => files
            .find(|(file_key, _)| *file_key == key)
            .map_or(Vec::new(), |(_, (_, bytes))| bytes),
    }
}

fn files(memory: &GuestMemory) -> [(&'static str, Vec<u8>); 5] {
    const E820_RESERVED: u32 = 2;
    const ALLOCATE: u32 = 1;
    const RSDP_ALIGNMENT: u32 = 16;
    const F_SEGMENT: u8 = 2;

    let tables = tables_address(memory);
    let ram = linux::e820_map(memory);
    // A later entry overrides an earlier one.
    let e820 = [
        ram.as_flattened(),
        &tables.to_le_bytes(),
        &TABLES_BYTES.to_le_bytes(),
        &E820_RESERVED.to_le_bytes(),
    ];

    // The tables are in place, so the BIOS only has to copy the RSDP to where systems search for it.
    let command = [
        &ALLOCATE.to_le_bytes()[..],
        &padded::<56>(RSDP_FILE.as_bytes()),
        &RSDP_ALIGNMENT.to_le_bytes(),
        &padded::<64>(&[F_SEGMENT]),
    ];

    [
        ("etc/e820", e820.concat()),
        ("etc/table-loader", command.concat()),
        (
            RSDP_FILE,
            memory.read_array(tables).unwrap_or([0; RSDP_BYTES]).into(),
        ),
        ("etc/sercon-port", serial::FIRST_PORT.to_le_bytes().into()),
        // Without a bootable disk, reboot at once, which switches the machine off.
        ("etc/boot-fail-wait", [0].into()),
    ]
}

fn padded<const N: usize>(bytes: &[u8]) -> [u8; N] {
    let mut field = [0; N];
    field[..bytes.len()].copy_from_slice(bytes);
    field
}
