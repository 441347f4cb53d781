//! ACPI tables that describe the guest's devices.

use super::devices::{self, VmDevices, pci};
use super::{io_apic, serial};
use acpi_tables::Aml;
use acpi_tables::aml::{
    AddressSpace as Window, AddressSpaceCacheable, Device, EISAName, IO, Interrupt, Memory32Fixed,
    Method, Name, Notify, Package, Path, ResourceTemplate, Scope,
};
use acpi_tables::fadt::{FADTBuilder, Flags};
use acpi_tables::gas::{AccessSize, AddressSpace, GAS};
use acpi_tables::madt::{
    EnabledStatus, IoApic, LocalInterruptController, MADT, ProcessorLocalApic,
};
use acpi_tables::mcfg::MCFG;
use acpi_tables::rsdp::Rsdp;
use acpi_tables::sdt::Sdt;
use acpi_tables::xsdt::XSDT;
use alloc::vec::Vec;

/// The port that the guest writes to in order to power off.
pub(super) const SLEEP_PORT: u16 = 0x600;
/// The reset control register of a PC, which the BIOS uses regardless of the FADT.
pub(super) const RESET_PORT: u16 = 0xcf9;
pub(super) const RESET: u8 = 6;
/// The `SLP_EN` bit of the sleep control register.
pub(super) const SLEEP_ENABLE: u8 = 1 << 5;
/// The sleep type that these tables assign to S5 (soft off).
const SLEEP_TYPE_S5: u8 = 5;
/// The interrupt of the power button.
pub(super) const BUTTON_PIN: usize = 3;

const LOCAL_APIC: u32 = 0xfee0_0000;
/// The hardware ID by which Linux recognises virtio-mmio devices.
const VIRTIO: &str = "LNRO0005";
const OEM_ID: [u8; 6] = *b"RAYOS ";
const OEM_TABLE_ID: [u8; 8] = *b"GUEST   ";
const TABLE_ALIGNMENT: usize = 64;

fn bytes(table: &dyn Aml) -> Vec<u8> {
    let mut bytes = Vec::new();
    table.to_aml_bytes(&mut bytes);
    bytes
}

/// Builds all tables for loading at `address`, with the RSDP first.
pub(super) fn tables(address: u64, processors: usize, devices: &VmDevices) -> Vec<u8> {
    let rsdp_bytes = Rsdp::len().next_multiple_of(TABLE_ALIGNMENT);
    let mut all = alloc::vec![0; rsdp_bytes];
    let mut add = |table: Vec<u8>| {
        let table_address = address + all.len() as u64;
        all.extend_from_slice(&table);
        all.resize(all.len().next_multiple_of(TABLE_ALIGNMENT), 0);
        table_address
    };
    let dsdt = add(dsdt(devices));
    let fadt = add(bytes(&fadt(dsdt)));
    let madt = add(bytes(&madt(processors)));
    let mut xsdt = XSDT::new(OEM_ID, OEM_TABLE_ID, 1);
    xsdt.add_entry(fadt);
    xsdt.add_entry(madt);
    if devices.has_pci() {
        let mut mcfg = MCFG::new(OEM_ID, OEM_TABLE_ID, 1);
        mcfg.add_ecam(pci::ECAM.start, 0, 0, 0);
        xsdt.add_entry(add(bytes(&mcfg)));
    }
    let xsdt = add(bytes(&xsdt));
    let rsdp = bytes(&Rsdp::new(OEM_ID, xsdt));
    all[..rsdp.len()].copy_from_slice(&rsdp);
    all
}

fn port(port: u16) -> GAS {
    GAS::new(
        AddressSpace::SystemIo,
        8,
        0,
        AccessSize::ByteAccess,
        port.into(),
    )
}

/// Builds a FADT for hardware-reduced ACPI. It describes only the sleep and reset registers.
fn fadt(devices: u64) -> acpi_tables::fadt::FADT {
    let mut fadt = FADTBuilder::new(OEM_ID, OEM_TABLE_ID, 1)
        // The BIOS reads only the 32-bit address.
        .dsdt_32(devices as u32)
        .flag(Flags::HwReducedAcpi)
        .flag(Flags::ResetRegSup)
        .flag(Flags::PwrButton)
        .flag(Flags::SlpButton);
    fadt.sleep_control_reg = port(SLEEP_PORT);
    fadt.sleep_status_reg = port(SLEEP_PORT + 1);
    fadt.reset_reg = port(RESET_PORT);
    fadt.reset_value = RESET;
    // No VGA (bit 2), no CMOS RTC (bit 5).
    fadt.iapc_boot_arch = (1 << 2 | 1 << 5).into();
    fadt.finalize()
}

fn madt(processors: usize) -> MADT {
    let mut table = MADT::new(
        OEM_ID,
        OEM_TABLE_ID,
        1,
        LocalInterruptController::Address(LOCAL_APIC),
    );
    for id in 0..processors as u8 {
        table.add_structure(ProcessorLocalApic::new(id, id, EnabledStatus::Enabled));
    }
    table.add_structure(IoApic::new(0, io_apic::MMIO_ADDRESS as u32, 0));
    table
}

fn dsdt(devices: &VmDevices) -> Vec<u8> {
    let hardware_id = EISAName::new("PNP0501");
    let ports = IO::new(
        serial::FIRST_PORT,
        serial::FIRST_PORT,
        1,
        serial::PORT_COUNT as u8,
    );

    let off = Package::new(alloc::vec![&SLEEP_TYPE_S5, &0u8, &0u8, &0u8]);
    let mut code = device("COM1", &hardware_id, 0, &ports, serial::INTERRUPT_PIN);
    if devices.has_pci() {
        code.extend(pci_bus());
    }
    for (kind, pin) in devices.mmio_devices().zip(devices::FIRST_PIN..) {
        code.extend(virtio_device(kind as usize, pin));
    }
    code.extend(power_button());
    code.extend(bytes(&Name::new(Path::new("_S5_"), &off)));
    let mut table = Sdt::new(*b"DSDT", 36, 2, OEM_ID, OEM_TABLE_ID, 1);
    table.append_slice(&code);
    table.as_slice().to_vec()
}

/// Describes the PCI host bridge, and reserves its configuration spaces. Linux does not use them without that
/// reservation (PCI Firmware Specification 3.2, 4.1.2).
fn pci_bus() -> Vec<u8> {
    let describe = |name: &str, hardware_id: &str, resources: Vec<&dyn Aml>| {
        let hardware_id = Name::new(Path::new("_HID"), &EISAName::new(hardware_id));
        let resources = Name::new(Path::new("_CRS"), &ResourceTemplate::new(resources));
        let device = Device::new(Path::new(name), alloc::vec![&hardware_id, &resources]);
        bytes(&Scope::new(Path::new("_SB_"), alloc::vec![&device]))
    };

    let buses = Window::new_bus_number(0u16, 0);
    let first = pci::BARS.start as u32;
    let last = pci::BARS.end as u32 - 1;
    let bars = Window::new_memory(AddressSpaceCacheable::NotCacheable, true, first, last, None);
    let ecam_bytes = pci::ECAM.end - pci::ECAM.start;
    let ecam = Memory32Fixed::new(true, pci::ECAM.start as u32, ecam_bytes as u32);

    let mut code = describe("PCI0", "PNP0A03", alloc::vec![&buses, &bars]);
    code.extend(describe("ECAM", "PNP0C02", alloc::vec![&ecam]));
    code
}

/// Describes the power button, and the generic event device that reports button presses (ACPI 6.1, 5.6.9).
fn power_button() -> Vec<u8> {
    const PRESSED: u8 = 0x80;
    let hardware_id = Name::new(Path::new("_HID"), &EISAName::new("PNP0C0C"));
    let button = Device::new(Path::new("PWRB"), alloc::vec![&hardware_id]);
    let interrupt = Interrupt::new(true, true, false, false, BUTTON_PIN as u32);
    let resources = Name::new(
        Path::new("_CRS"),
        &ResourceTemplate::new(alloc::vec![&interrupt]),
    );
    let hardware_id = Name::new(Path::new("_HID"), &"ACPI0013");
    let path = Path::new("\\_SB_.PWRB");
    let notify = Notify::new(&path, &PRESSED);
    let method = Method::new(Path::new("_EVT"), 1, true, alloc::vec![&notify]);
    let events = Device::new(
        Path::new("GED_"),
        alloc::vec![&hardware_id as &dyn Aml, &resources, &method],
    );
    bytes(&Scope::new(
        Path::new("_SB_"),
        alloc::vec![&button, &events],
    ))
}

fn virtio_device(index: usize, pin: usize) -> Vec<u8> {
    let address = devices::BASE_ADDRESS + index as u64 * devices::REGISTER_BLOCK_BYTES;
    let registers = Memory32Fixed::new(true, address as u32, devices::REGISTER_BLOCK_BYTES as u32);
    let name = alloc::format!("VI{index:02X}");
    device(&name, &VIRTIO, index as u8, &registers, pin)
}

/// Describes a device that has one block of registers and one interrupt.
fn device(name: &str, hardware_id: &dyn Aml, uid: u8, registers: &dyn Aml, pin: usize) -> Vec<u8> {
    let interrupt = Interrupt::new(true, true, false, false, pin as u32);
    let resources = ResourceTemplate::new(alloc::vec![registers, &interrupt]);
    let hardware_id = Name::new(Path::new("_HID"), hardware_id);
    let number = Name::new(Path::new("_UID"), &uid);
    let resources = Name::new(Path::new("_CRS"), &resources);
    let parts = alloc::vec![&hardware_id as &dyn Aml, &number, &resources];
    let device = Device::new(Path::new(name), parts);
    bytes(&Scope::new(Path::new("_SB_"), alloc::vec![&device]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::devices::VmDeviceKind;
    use crate::mmio::read_little_endian;

    #[test]
    fn tables_are_linked_and_have_valid_checksums() {
        let address = 0xe_0000;
        let tables = tables(0xe_0000, 2, &VmDevices::new(&VmDeviceKind::ALL, None));
        let number = |at: usize, bytes: usize| read_little_endian(&tables[at..][..bytes]) as usize;
        let checked = |at: usize, name: &[u8]| {
            let table = &tables[at..at + number(at + 4, 4)];
            assert_eq!(&table[..4], name);
            assert_eq!(
                table.iter().fold(0u8, |sum, byte| sum.wrapping_add(*byte)),
                0
            );
        };
        assert_eq!(&tables[..8], b"RSD PTR ");
        let xsdt = number(24, 8) - address;
        checked(xsdt, b"XSDT");
        let fadt = number(xsdt + 36, 8) - address;
        checked(fadt, b"FACP");
        checked(number(xsdt + 44, 8) - address, b"APIC");
        checked(number(xsdt + 52, 8) - address, b"MCFG");
        checked(number(fadt + 40, 4) - address, b"DSDT");
    }
}
