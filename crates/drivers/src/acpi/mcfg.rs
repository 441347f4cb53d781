//! The table of PCI configuration space (PCI Firmware 3.3, 4.1.2).

use super::Acpi;
use super::tables::Table;

const ENTRIES: usize = 44;
const ENTRY_BYTES: usize = 16;
/// The addresses of the interrupt controllers and the firmware.
const CHIPSET: core::ops::Range<u64> = 0xfec0_0000..1 << 32;

/// The location of PCI segment 0's configuration space in memory. Each bus takes 1 MiB.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PciConfigRegion {
    /// The address of bus 0's configuration space.
    pub address: u64,
    pub last_bus: u8,
}

/// Finds the region of segment 0. If that is split or invalid there is none, and the I/O ports reach all of its buses.
pub(crate) fn parse(table: &Table, acpi: &mut Acpi) {
    let count = table.bytes().len().saturating_sub(ENTRIES) / ENTRY_BYTES;
    let entries = (0..count).map(|index| ENTRIES + index * ENTRY_BYTES);
    let mut of_segment_0 = entries.filter(|at| table.u16_at(at + 8) == Some(0));
    acpi.has_other_pci_segments = of_segment_0.clone().count() < count;
    if let (Some(at), None) = (of_segment_0.next(), of_segment_0.next()) {
        acpi.pci = parse_entry(table, at);
    }
}

fn parse_entry(table: &Table, at: usize) -> Option<PciConfigRegion> {
    let address = table
        .u64_at(at)
        .filter(|it| *it != 0 && it.is_multiple_of(1 << 20))?;
    let first_bus = table.u8_at(at + 10)?;
    let last_bus = table.u8_at(at + 11)?;
    let end = address.checked_add((u64::from(last_bus) + 1) << 20)?;
    // Some firmware claims 256 buses for a smaller region.
    let fits = end <= CHIPSET.start || address >= CHIPSET.end;
    (first_bus == 0 && fits).then_some(PciConfigRegion { address, last_bus })
}
