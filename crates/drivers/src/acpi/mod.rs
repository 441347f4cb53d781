//! ACPI tables: cores, interrupts, timer, power.
//!
//! Tables are read once at boot and copied into plain data. They are not trusted: lengths
//! and counts are validated, and wrong checksums are reported. AML is not interpreted; the few facts that are needed
//! from it are found by their byte patterns.

mod aml;
mod iommu;
mod madt;
mod mcfg;
mod power;
mod srat;
mod tables;
mod tpm2;
mod wdat;

pub use mcfg::PciConfigRegion;
pub use power::{AddressSpace, PowerButton, PowerOffMethod, Register, ResetMethod};
pub use wdat::{WdatInstruction, WdatOperation, WdatTable};

use crate::iommu::IommuKind;
use crate::limits::IOMMUS_MAX;
use rayos_base::fixed::Vec;
use rayos_base::limits::CORES_MAX;
use rayos_base::numa::NumaTopology;
use rayos_base::tpm::TpmTable;
use tables::{Reader, Table};

/// An interrupt source override.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct IrqOverride {
    pub legacy: u8,
    pub line: u32,
    pub is_active_low: bool,
    pub is_level: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct IoApic {
    pub address: u64,
    pub first_line: u32,
}

#[derive(Clone, Debug, Default)]
pub struct Acpi {
    pub local_apic: u64,
    /// Local APIC IDs of the usable cores, in table order.
    pub cores: Vec<u32, CORES_MAX>,
    /// The number of usable cores that were left out because of `CORES_MAX`.
    pub excess_cores: usize,
    pub io_apics: Vec<IoApic, 8>,
    pub overrides: Vec<IrqOverride, 16>,
    pub hpet: Option<u64>,
    /// The I/O port of the power management timer.
    pub pm_timer: Option<u16>,
    /// PCI configuration space in memory.
    pub pci: Option<PciConfigRegion>,
    pub has_other_pci_segments: bool,
    /// Whether the tables show that bus 0 is the only root bus.
    pub has_single_pci_root: bool,
    /// Whether the machine has Hyper-V's bus for virtual devices.
    pub has_vmbus: bool,
    /// The IOMMUs, each with the address of its registers.
    pub iommus: Vec<(IommuKind, u64), IOMMUS_MAX>,
    pub has_excess_iommus: bool,
    pub tpm: Option<TpmTable>,
    pub watchdog: Option<WdatTable>,
    pub reset: Option<ResetMethod>,
    pub power_off: Option<PowerOffMethod>,
    pub power_button: Option<PowerButton>,
    /// The system control interrupt.
    pub sci: Option<u16>,
    pub topology: NumaTopology,
    /// The register of the real-time clock that holds the century.
    pub century: Option<u8>,
    /// Whether the tables agree that there is no PS/2 controller.
    pub lacks_i8042: bool,
    /// The signature of the first table that was used despite a wrong checksum.
    pub wrong_checksum: Option<[u8; 4]>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AcpiError {
    NoRoot,
    BadRoot,
    NoInterruptTable,
}

impl AcpiError {
    pub const fn reason(self) -> &'static str {
        match self {
            Self::NoRoot => "no ACPI root table found",
            Self::BadRoot => "the ACPI root table is damaged",
            Self::NoInterruptTable => "the ACPI tables have no interrupt table (MADT)",
        }
    }
}

impl Acpi {
    /// Reads the tables via the root pointer at `root`. If that is `None`, searches the BIOS areas for the pointer.
    pub fn read(root: Option<u64>, read: Reader<'_, '_>) -> Result<Self, AcpiError> {
        let root = root
            .filter(|root| *root != 0)
            .or_else(|| tables::search_root(read));
        let root = root.ok_or(AcpiError::NoRoot)?;
        let list = tables::list(root, read).ok_or(AcpiError::BadRoot)?;

        let mut acpi = Self::default();
        acpi.note_checksum(&list);
        let mut has_madt = false;
        let mut fadt = None;
        let mut aml = aml::AmlFacts::default();
        for address in list.addresses() {
            let Some(table) = Table::read(address, read) else {
                continue;
            };
            // Some firmware lists the FACS, which has no checksum.
            if table.signature() != b"FACS" {
                acpi.note_checksum(&table);
            }
            match table.signature() {
                b"APIC" => {
                    has_madt = true;
                    madt::parse(&table, &mut acpi);
                }
                b"HPET" => acpi.hpet = table.u64_at(44).filter(|address| *address != 0),
                b"MCFG" => mcfg::parse(&table, &mut acpi),
                b"DMAR" => iommu::parse(&table, IommuKind::Intel, &mut acpi),
                b"IVRS" => iommu::parse(&table, IommuKind::Amd, &mut acpi),
                b"SRAT" => acpi.topology = srat::parse(&table),
                b"TPM2" => acpi.tpm = tpm2::parse(&table),
                b"WDAT" => acpi.watchdog = wdat::parse(&table),
                b"FACP" => fadt = Some(table),
                b"SSDT" => aml.search(&table),
                _ => {}
            }
        }

        if let Some(fadt) = fadt {
            if let Some(dsdt) = power::dsdt(&fadt, read) {
                acpi.note_checksum(&dsdt);
                aml.search(&dsdt);
                // Some firmware clears the flag by mistake, so Linux also looks for a keyboard.
                acpi.lacks_i8042 = power::denies_i8042(&fadt) && !aml.has_ps2_keyboard;
                acpi.has_single_pci_root = !aml.has_bus_numbers;
            }
            power::parse(&fadt, &mut acpi, aml.sleep_types);
        }
        acpi.has_vmbus = aml.has_vmbus;

        if has_madt {
            Ok(acpi)
        } else {
            Err(AcpiError::NoInterruptTable)
        }
    }

    fn note_checksum(&mut self, table: &Table) {
        if !table.has_valid_checksum() {
            self.wrong_checksum.get_or_insert(*table.signature());
        }
    }

    /// Returns the interrupt line, polarity and trigger mode of the legacy interrupt `irq`.
    pub fn route_of_irq(&self, irq: u8) -> IrqOverride {
        let own = self.overrides.iter().find(|entry| entry.legacy == irq);
        own.copied().unwrap_or(IrqOverride {
            legacy: irq,
            line: u32::from(irq),
            is_active_low: false,
            is_level: false,
        })
    }
}

#[cfg(test)]
mod tests;
#[cfg(test)]
pub(crate) use tests::wdat_from_body;
