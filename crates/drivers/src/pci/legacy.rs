//! Configuration space through I/O ports, for machines without ECAM.

use super::config::{ConfigSpace, PciAddress};
use rayos_base::sync::IrqLock;
use rayos_platform::arch::port;

const ADDRESS: u16 = 0xcf8;
const DATA: u16 = 0xcfc;
const ENABLED: u32 = 1 << 31;

/// Serialises accesses, because each uses both the address port and the data port.
static PORTS: IrqLock<()> = IrqLock::new(());

pub struct LegacyPorts;

impl LegacyPorts {
    /// Detects port-based access by checking that the address register reads back a written value.
    pub fn detect() -> Option<Self> {
        let keeps = PORTS.with(|()| {
            port::write_u32(ADDRESS, ENABLED);
            port::read_u32(ADDRESS) == ENABLED
        });
        keeps.then_some(Self)
    }

    fn with<R>(address: PciAddress, offset: u8, body: impl FnOnce(u16) -> R) -> R {
        PORTS.with(|()| {
            let selector = (address.index() as u32) << 8 | u32::from(offset & !3);
            port::write_u32(ADDRESS, ENABLED | selector);
            body(DATA + u16::from(offset & 3))
        })
    }
}

impl ConfigSpace for LegacyPorts {
    fn last_bus(&self) -> u8 {
        u8::MAX
    }

    fn read_u32(&self, address: PciAddress, offset: u8) -> u32 {
        Self::with(address, offset, port::read_u32)
    }

    fn write_u32(&self, address: PciAddress, offset: u8, value: u32) {
        Self::with(address, offset, |data| port::write_u32(data, value));
    }

    fn write_u16(&self, address: PciAddress, offset: u8, value: u16) {
        Self::with(address, offset, |data| port::write_u16(data, value));
    }
}
