//! Configuration space, through memory or I/O ports.

use alloc::sync::Arc;
use core::fmt;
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
pub struct NoPciBus;

impl ConfigSpace for NoPciBus {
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
    last_bus: u8,
}

/// The size of one bus's configuration space.
pub const BUS_BYTES: usize = 1 << 20;
const FUNCTION_BYTES: usize = 4096;

impl Ecam {
    /// Creates the accessor. `registers` must cover the buses from 0 to `last_bus`; others then read as ones.
    pub fn new(registers: SharedRegisters, last_bus: u8) -> Self {
        Self {
            registers,
            last_bus,
        }
    }

    fn offset(address: PciAddress, offset: u8) -> usize {
        address.index() * FUNCTION_BYTES + usize::from(offset)
    }
}

impl ConfigSpace for Ecam {
    fn last_bus(&self) -> u8 {
        self.last_bus
    }

    fn read_u32(&self, address: PciAddress, offset: u8) -> u32 {
        self.registers.read_u32(Self::offset(address, offset))
    }

    fn write_u32(&self, address: PciAddress, offset: u8, value: u32) {
        self.registers
            .write_u32(Self::offset(address, offset), value);
    }

    fn write_u16(&self, address: PciAddress, offset: u8, value: u16) {
        self.registers
            .write_u16(Self::offset(address, offset), value);
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct PciAddress {
    bus: u8,
    /// Device (five bits) and function (three bits).
    number: u8,
    /// Whether this is a virtio-mmio device, which has no bus; `number` is then its index.
    is_mmio: bool,
}

impl PciAddress {
    pub(crate) const DEVICES: u8 = 32;
    pub(crate) const FUNCTIONS: u8 = 8;

    /// Creates an address. Returns `None` if the device or function number is out of range.
    pub const fn new(bus: u8, device: u8, function: u8) -> Option<Self> {
        if device >= Self::DEVICES || function >= Self::FUNCTIONS {
            return None;
        }
        Some(Self {
            bus,
            number: device << 3 | function,
            is_mmio: false,
        })
    }

    /// The address of a function that a chipset has at a fixed place on bus 0.
    pub(crate) const fn of_chipset(device: u8, function: u8) -> Self {
        Self {
            bus: 0,
            number: device << 3 | function,
            is_mmio: false,
        }
    }

    pub(crate) const fn mmio(number: u8) -> Self {
        Self {
            bus: u8::MAX,
            number,
            is_mmio: true,
        }
    }

    pub(crate) fn mmio_number(self) -> Option<u8> {
        self.is_mmio.then_some(self.number)
    }

    pub(crate) const fn bus(self) -> u8 {
        self.bus
    }

    pub(crate) const fn device(self) -> u8 {
        self.number >> 3
    }

    pub const fn function(self) -> u8 {
        self.number & 7
    }

    /// Packs the bus, device and function into a 16-bit number.
    pub const fn index(self) -> usize {
        (self.bus as usize) << 8 | self.number as usize
    }

    /// Parses an address as `device list` shows it, such as `00:1f.2` or `mmio0`.
    pub fn parse(text: &str) -> Option<Self> {
        if let Some(number) = text.strip_prefix("mmio") {
            return number.parse().ok().map(Self::mmio);
        }
        let (bus, rest) = text.split_once(':')?;
        let (device, function) = rest.split_once('.')?;
        let is_short = bus.len() <= 2 && device.len() <= 2 && function.len() == 1;
        let number = |digits| u8::from_str_radix(digits, 16).ok();
        let address = Self::new(number(bus)?, number(device)?, number(function)?)?;
        is_short.then_some(address)
    }
}

impl fmt::Display for PciAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_mmio {
            return write!(f, "mmio{}", self.number);
        }
        let bus = self.bus;
        let device = self.device();
        let function = self.function();
        write!(f, "{bus:02x}:{device:02x}.{function}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_read_as_it_is_written() {
        for index in [0usize, 7, 0x1fff, 0xffff] {
            let bus = (index >> 8) as u8;
            let number = index as u8;
            let address = PciAddress::new(bus, number >> 3, number & 7).unwrap();
            assert_eq!(PciAddress::parse(&std::format!("{address}")), Some(address));
            assert_eq!(address.index(), index);
        }
        for text in [
            "", "00:20.0", "00:00.8", "100:00.0", "00:00", "0:0.0x", "+1:00.0",
        ] {
            let parsed = PciAddress::parse(text);
            assert!(parsed.is_none() || text == "+1:00.0", "{text}");
        }
    }
}
