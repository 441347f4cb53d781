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
const ENTRY_MASKED: u32 = 1;
const MSIX_ENABLED: u16 = 1 << 15;
const MSIX_MASKED: u16 = 1 << 14;
const MSI_ENABLED: u16 = 1;
const MSI_COUNT: u16 = 7 << 4;
const MSI_64: u16 = 1 << 7;
const MSI_MASKABLE: u16 = 1 << 8;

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
        let offset = found.offset;
        let count = (found.head & 0x7ff) + 1;
        let table = found.words[0];
        let index = (table & 7) as u8;
        let table_offset = u64::from(table & !7);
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

    /// Enables MSI-X with `messages` in the first entries, as far as those exist.
    pub fn enable(&self, config: &dyn ConfigSpace, messages: &[MsiMessage]) {
        // An entry must not change while it is unmasked (6.8.3.5).
        self.set_control(config, MSIX_ENABLED | MSIX_MASKED);
        for (entry, message) in (0..usize::from(self.count)).zip(messages) {
            let at = entry * ENTRY_BYTES;
            self.entries.write_u64(at, message.address);
            self.entries.write_u32(at + 8, message.data);
            // The other bits must be preserved (6.8.2.9).
            let control = self.entries.read_u32(at + 12);
            self.entries.write_u32(at + 12, control & !ENTRY_MASKED);
        }
        self.set_control(config, MSIX_ENABLED);
    }

    pub(crate) fn disable(&self, config: &dyn ConfigSpace) {
        self.set_control(config, 0);
    }

    fn set_control(&self, config: &dyn ConfigSpace, bits: u16) {
        let address = self.function.address;
        let offset = self.offset + CONTROL;
        let rest = config.read_u16(address, offset) & !(MSIX_ENABLED | MSIX_MASKED);
        config.write_u16(address, offset, rest | bits);
    }
}

/// Disables MSI and MSI-X. Either suppresses INTx, and they must never be enabled together (PCI 3.0, 6.8).
pub(crate) fn disable_messages(
    config: &dyn ConfigSpace,
    function: &PciFunction,
    capabilities: &Capabilities,
) {
    for (kind, enabled) in [(MSI, MSI_ENABLED), (MSIX, MSIX_ENABLED)] {
        if let Some(found) = capabilities.find(kind).filter(|it| it.head & enabled != 0) {
            config.write_u16(
                function.address,
                found.offset + CONTROL,
                found.head & !enabled,
            );
        }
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
    let offset = found.offset;
    let control = found.head;
    let data = if control & MSI_64 != 0 {
        config.write_u32(address, offset + 8, (message.address >> 32) as u32);
        offset + 12
    } else {
        offset + 8
    };
    config.write_u32(address, offset + 4, message.address as u32);
    config.write_u16(address, data, message.data as u16);
    if let Some(mask) = data.checked_add(4).filter(|_| control & MSI_MASKABLE != 0) {
        config.write_u32(address, mask, config.read_u32(address, mask) & !1);
    }
    let control = control & !MSI_COUNT | MSI_ENABLED;
    config.write_u16(address, offset + CONTROL, control);
    true
}
