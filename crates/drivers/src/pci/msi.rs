//! Message-signalled interrupts (MSI and MSI-X).

use super::bars::Bars;
use super::config::{ConfigSpace, SharedRegisters};
use super::function::{Capabilities, MSI, MSIX, PciFunction};
use rayos_platform::memory::MemoryError;

/// The address and data that a function writes to raise an interrupt.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MsiMessage {
    pub address: u64,
    pub data: u32,
    /// The interrupt vector. It is stored so that it can be released later.
    pub vector: u8,
}

const CONTROL: u8 = 2;
const ENTRY_BYTES: usize = 16;
const MSIX_ENABLED: u16 = 1 << 15;
const MSIX_MASKED: u16 = 1 << 14;
const MSI_ENABLED: u16 = 1;
const MSI_COUNT: u16 = 7 << 4;
const MSI_64: u16 = 1 << 7;

/// A callback that maps registers, given their physical address and size.
pub type MapFn<'a> = &'a mut dyn FnMut(u64, usize) -> Result<SharedRegisters, MemoryError>;

/// The MSI-X table of a function (PCI 3.0, 6.8.2).
pub struct MsixTable {
    function: PciFunction,
    offset: u8,
    entries: SharedRegisters,
    count: u16,
}

impl MsixTable {
    /// Finds the function's MSI-X table. Returns `None` if it is missing or invalid.
    pub fn find(
        function: &PciFunction,
        capabilities: &Capabilities,
        bars: &Bars,
        map: MapFn<'_>,
    ) -> Option<Self> {
        let found = capabilities.find(MSIX)?;
        let (offset, count) = (found.offset, (found.head & 0x7ff) + 1);
        let table = found.words[0];
        let (index, table_offset) = ((table & 7) as u8, u64::from(table & !7));
        let bytes = usize::from(count) * ENTRY_BYTES;
        let bar = bars.iter().find(|bar| bar.index == index)?;
        let is_inside = table_offset + bytes as u64 <= bar.bytes && bar.start != 0;
        let entries = is_inside.then(|| map(bar.start + table_offset, bytes).ok())??;
        Some(Self {
            function: *function,
            offset,
            entries,
            count,
        })
    }

    pub const fn entry_count(&self) -> u16 {
        self.count
    }

    /// Sets an entry; false if it does not exist.
    pub fn set_entry(&self, entry: u16, message: &MsiMessage) -> bool {
        if entry >= self.count {
            return false;
        }
        let at = usize::from(entry) * ENTRY_BYTES;
        self.entries.write_u32(at, message.address as u32);
        self.entries
            .write_u32(at + 4, (message.address >> 32) as u32);
        self.entries.write_u32(at + 8, message.data);
        self.entries.write_u32(at + 12, 0);
        true
    }

    pub fn set_enabled(&self, config: &dyn ConfigSpace, is_on: bool) {
        let address = self.function.address;
        let control = config.read_u16(address, self.offset + CONTROL);
        let rest = control & !(MSIX_ENABLED | MSIX_MASKED);
        let value = if is_on { rest | MSIX_ENABLED } else { rest };
        config.write_u16(address, self.offset + CONTROL, value);
    }
}

/// Sets up a single MSI vector for all events (PCI 3.0, 6.8.1).
pub fn enable_msi(
    config: &dyn ConfigSpace,
    function: &PciFunction,
    capabilities: &Capabilities,
    message: &MsiMessage,
) -> bool {
    let address = function.address;
    let found = capabilities.find(MSI);
    let Some(found) = found.filter(|found| found.offset <= 0xf0) else {
        return false;
    };
    let (offset, control) = (found.offset, found.head);
    let data = match control & MSI_64 != 0 {
        true => {
            config.write_u32(address, offset + 8, (message.address >> 32) as u32);
            offset + 12
        }
        false => offset + 8,
    };
    config.write_u32(address, offset + 4, message.address as u32);
    config.write_u16(address, data, message.data as u16);
    let control = control & !MSI_COUNT | MSI_ENABLED;
    config.write_u16(address, offset + CONTROL, control);
    true
}
