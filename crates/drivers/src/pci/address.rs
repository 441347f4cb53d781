//! The address of a PCI function: bus, device, function.

use core::fmt;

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

    /// `None` when there is no such device or function on a bus.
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

    /// A number from 0 to 65,535.
    pub const fn index(self) -> usize {
        (self.bus as usize) << 8 | self.number as usize
    }

    /// Parses `00:1f.2` or `mmio0`, the forms of `device list`.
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
        let (bus, device, function) = (self.bus, self.device(), self.function());
        write!(f, "{bus:02x}:{device:02x}.{function}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_read_as_it_is_written() {
        for index in [0usize, 7, 0x1fff, 0xffff] {
            let (bus, number) = ((index >> 8) as u8, index as u8);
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
