//! Access to I/O ports, one word at a time.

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
