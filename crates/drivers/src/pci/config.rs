//! Configuration space, through memory or I/O ports.

use super::address::PciAddress;
use alloc::sync::Arc;
use rayos_base::registers::Registers;

/// Mapped registers that can be shared.
pub type SharedRegisters = Arc<dyn Registers + Send + Sync>;

/// Access to configuration registers. A missing function reads as ones.
///
/// Offsets are aligned to the access size and below 256, which every mechanism supports.
pub trait ConfigSpace: Send {
    /// The last accessible bus.
    fn last_bus(&self) -> u8;
    fn read_u32(&self, address: PciAddress, offset: u8) -> u32;
    fn write_u32(&self, address: PciAddress, offset: u8, value: u32);
    fn write_u16(&self, address: PciAddress, offset: u8, value: u16);

    fn read_u16(&self, address: PciAddress, offset: u8) -> u16 {
        let word = self.read_u32(address, offset & !3);
        (word >> (8 * u32::from(offset & 2))) as u16
    }

    fn read_u8(&self, address: PciAddress, offset: u8) -> u8 {
        let word = self.read_u32(address, offset & !3);
        (word >> (8 * u32::from(offset & 3))) as u8
    }
}

/// The configuration space of a machine without PCI.
pub struct NoBus;

impl ConfigSpace for NoBus {
    fn last_bus(&self) -> u8 {
        0
    }

    fn read_u32(&self, _: PciAddress, _: u8) -> u32 {
        u32::MAX
    }

    fn write_u32(&self, _: PciAddress, _: u8, _: u32) {}

    fn write_u16(&self, _: PciAddress, _: u8, _: u16) {}
}

/// Memory-mapped configuration space, ECAM (PCI Express 5.0, 7.2.2).
pub struct Ecam {
    registers: SharedRegisters,
    first_bus: u8,
    last_bus: u8,
}

/// Bytes per bus.
pub const BUS_BYTES: usize = 1 << 20;
const FUNCTION_BYTES: usize = 4096;

impl Ecam {
    /// `registers` start at the first bus.
    pub fn new(registers: SharedRegisters, first_bus: u8, last_bus: u8) -> Self {
        Self {
            registers,
            first_bus,
            last_bus,
        }
    }

    fn offset(&self, address: PciAddress, offset: u8) -> usize {
        match (self.first_bus..=self.last_bus).contains(&address.bus()) {
            true => {
                let first = usize::from(self.first_bus) * BUS_BYTES;
                address.index() * FUNCTION_BYTES - first + usize::from(offset)
            }
            // Out of range: reads as ones.
            false => usize::MAX - 7,
        }
    }
}

impl ConfigSpace for Ecam {
    fn last_bus(&self) -> u8 {
        self.last_bus
    }

    fn read_u32(&self, address: PciAddress, offset: u8) -> u32 {
        self.registers.read_u32(self.offset(address, offset))
    }

    fn write_u32(&self, address: PciAddress, offset: u8, value: u32) {
        self.registers
            .write_u32(self.offset(address, offset), value);
    }

    fn write_u16(&self, address: PciAddress, offset: u8, value: u16) {
        self.registers
            .write_u16(self.offset(address, offset), value);
    }
}
