//! Access to I/O ports, one word at a time.

use rayos_base::registers::Registers;
use x86_64::instructions::port::Port;

pub fn read_u8(port: u16) -> u8 {
    // SAFETY: reading a port does not touch kernel memory; the callers are the drivers of the port's device.
    unsafe { Port::new(port).read() }
}

pub fn write_u8(port: u16, value: u8) {
    // SAFETY: as for reading; no device driven through ports here does DMA.
    unsafe { Port::new(port).write(value) }
}

pub fn read_u16(port: u16) -> u16 {
    // SAFETY: see `read_u8`.
    unsafe { Port::new(port).read() }
}

pub fn write_u16(port: u16, value: u16) {
    // SAFETY: see `write_u8`.
    unsafe { Port::new(port).write(value) }
}

pub fn read_u32(port: u16) -> u32 {
    // SAFETY: see `read_u8`.
    unsafe { Port::new(port).read() }
}

pub fn write_u32(port: u16, value: u32) {
    // SAFETY: see `write_u8`.
    unsafe { Port::new(port).write(value) }
}

/// Registers in a range of I/O ports.
pub struct PortRegisters {
    first: u16,
    bytes: usize,
}

impl PortRegisters {
    /// Returns `None` if the range goes beyond the last port.
    pub fn new(first: u64, bytes: usize) -> Option<Self> {
        let first = u16::try_from(first).ok()?;
        (bytes <= 0x1_0000 - usize::from(first)).then_some(Self { first, bytes })
    }

    fn port<T>(&self, offset: usize) -> Option<u16> {
        let is_inside = offset.checked_add(size_of::<T>())? <= self.bytes;
        is_inside.then(|| self.first + offset as u16)
    }

    fn write<T>(&self, offset: usize, value: T, write: fn(u16, T)) {
        if let Some(port) = self.port::<T>(offset) {
            write(port, value);
        }
    }
}

impl Registers for PortRegisters {
    fn bytes(&self) -> usize {
        self.bytes
    }

    fn read_u8(&self, offset: usize) -> u8 {
        self.port::<u8>(offset).map_or(u8::MAX, read_u8)
    }

    fn read_u16(&self, offset: usize) -> u16 {
        self.port::<u16>(offset).map_or(u16::MAX, read_u16)
    }

    fn read_u32(&self, offset: usize) -> u32 {
        self.port::<u32>(offset).map_or(u32::MAX, read_u32)
    }

    fn write_u8(&self, offset: usize, value: u8) {
        self.write(offset, value, write_u8);
    }

    fn write_u16(&self, offset: usize, value: u16) {
        self.write(offset, value, write_u16);
    }

    fn write_u32(&self, offset: usize, value: u32) {
        self.write(offset, value, write_u32);
    }
}
