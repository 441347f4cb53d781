//! A PCI function: its identity, command register and capabilities.

use super::config::{ConfigSpace, PciAddress};
use rayos_base::fixed::Vec;

pub(crate) const COMMAND: u8 = 0x04;
pub(crate) const STATUS: u8 = 0x06;
const CLASS: u8 = 0x08;
const HEADER: u8 = 0x0c;
const SUBSYSTEM: u8 = 0x2c;
const INTERRUPT: u8 = 0x3c;

const VIRTIO: u16 = 0x1af4;
/// The identity of a function that is still initialising (retry status, PCI Express 5.0, 2.3.2).
const NOT_READY: u32 = 0xffff_0001;

pub(crate) const COMMAND_MEMORY: u16 = 1 << 1;
pub(crate) const COMMAND_MASTER: u16 = 1 << 2;
pub(crate) const COMMAND_INTX_DISABLE: u16 = 1 << 10;

pub(crate) const POWER_MANAGEMENT: u8 = 0x01;
pub(crate) const MSI: u8 = 0x05;
pub(crate) const VENDOR: u8 = 0x09;
pub(crate) const EXPRESS: u8 = 0x10;
pub(crate) const MSIX: u8 = 0x11;

const INTX_ASSERTED: u16 = 1 << 3;
const HAS_LIST: u16 = 1 << 4;
const POINTER: u8 = 0x34;
/// Capabilities start after the header.
const FIRST: u8 = 0x40;
/// The most capabilities that fit after the header.
const CHAIN_MAX: usize = 48;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HeaderType {
    Device,
    /// A bridge with a bus behind it.
    Bridge,
    Other(u8),
}

/// The identity of a PCI function, read once when the function is discovered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PciFunction {
    pub address: PciAddress,
    pub vendor: u16,
    pub device: u16,
    pub class: u8,
    pub subclass: u8,
    pub interface: u8,
    pub header: HeaderType,
    pub is_multi_function: bool,
    /// The subsystem ID, which gives the type of a transitional virtio device.
    pub subsystem: u16,
}

impl PciFunction {
    /// Reads the identity of the function at `address`, if there is one.
    pub fn read(config: &dyn ConfigSpace, address: PciAddress) -> Option<Self> {
        let identity = config.read_u32(address, 0);
        let vendor = identity as u16;
        let device = (identity >> 16) as u16;
        // An empty slot reads as ones; some old bridges return zeroes.
        if vendor == u16::MAX || vendor == 0 || identity == NOT_READY {
            return None;
        }

        let class = config.read_u32(address, CLASS);
        let header = config.read_u8(address, HEADER + 2);
        let kind = match header & 0x7f {
            0 => HeaderType::Device,
            1 => HeaderType::Bridge,
            other => HeaderType::Other(other),
        };
        let subsystem = match kind {
            HeaderType::Device => config.read_u16(address, SUBSYSTEM + 2),
            _ => 0,
        };

        Some(Self {
            address,
            vendor,
            device,
            class: (class >> 24) as u8,
            subclass: (class >> 16) as u8,
            interface: (class >> 8) as u8,
            header: kind,
            is_multi_function: header & 0x80 != 0,
            subsystem,
        })
    }

    /// Represents a virtio-mmio device in the device table. It has no configuration space.
    pub(crate) const fn mmio(number: u8, kind: u16) -> Self {
        Self {
            address: PciAddress::mmio(number),
            vendor: VIRTIO,
            device: 0x1040 + kind,
            class: u8::MAX,
            subclass: 0,
            interface: 0,
            header: HeaderType::Device,
            is_multi_function: false,
            subsystem: 0,
        }
    }

    /// The virtio device ID, if this is a virtio device (virtio 1.2, 4.1.2).
    pub(crate) const fn virtio_kind(&self) -> Option<u16> {
        match (self.vendor, self.device) {
            (VIRTIO, 0x1000..=0x103f) => Some(self.subsystem),
            (VIRTIO, 0x1040..=0x107f) => Some(self.device - 0x1040),
            _ => None,
        }
    }

    pub(crate) const fn is_storage_or_network(&self) -> bool {
        matches!(self.class, 0x01 | 0x02)
    }

    /// The INTx line assigned by the firmware, if the function uses INTx.
    pub(crate) fn interrupt_line(&self, config: &dyn ConfigSpace) -> Option<u8> {
        let word = config.read_u32(self.address, INTERRUPT);
        let line = word as u8;
        let pin = (word >> 8) as u8;
        (pin != 0 && (1..16).contains(&line)).then_some(line)
    }

    pub(crate) fn revision(&self, config: &dyn ConfigSpace) -> u8 {
        config.read_u8(self.address, CLASS)
    }

    pub(crate) fn is_asserting_intx(&self, config: &dyn ConfigSpace) -> bool {
        let status = config.read_u16(self.address, STATUS);
        status != u16::MAX && status & INTX_ASSERTED != 0
    }

    /// Sets and clears bits of the command register, but writes only if something changes:
    /// under virtualisation every write remaps memory.
    pub(crate) fn update_command(&self, config: &dyn ConfigSpace, on: u16, off: u16) {
        let before = config.read_u16(self.address, COMMAND);
        let command = before & !off | on;
        if command != before {
            config.write_u16(self.address, COMMAND, command);
        }
    }

    /// Whether the same function is still at this address.
    pub(crate) fn is_present(&self, config: &dyn ConfigSpace) -> bool {
        let identity = u32::from(self.device) << 16 | u32::from(self.vendor);
        config.read_u32(self.address, 0) == identity
    }
}

/// An entry of the capability list.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Capability {
    pub kind: u8,
    pub offset: u8,
    /// The upper half of the capability's first word, which follows the ID and the next pointer.
    pub head: u16,
    /// The words that follow the first one. They are read only for the kinds of capability that the drivers use.
    pub words: [u32; 4],
}

/// All capabilities with valid offsets.
#[derive(Clone, Debug, Default)]
pub struct Capabilities(Vec<Capability, CHAIN_MAX>);

impl Capabilities {
    /// Reads the function's capability list. Reading terminates even if the list is circular.
    pub fn read(config: &dyn ConfigSpace, function: &PciFunction) -> Self {
        let address = function.address;
        let mut found = Self::default();
        let has_list = config.read_u16(address, STATUS) & HAS_LIST != 0;
        if !has_list || matches!(function.header, HeaderType::Other(_)) {
            return found;
        }

        let mut offset = config.read_u8(address, POINTER) & !3;
        while offset >= FIRST && !found.0.is_full() {
            let head = config.read_u32(address, offset);
            if head == u32::MAX {
                break;
            }

            let count = match head as u8 {
                VENDOR => 4,
                MSIX => 1,
                _ => 0,
            };
            let mut words = [0; 4];
            for (index, word) in words.iter_mut().enumerate().take(count) {
                let word_offset = usize::from(offset) + 4 + 4 * index;
                *word = u8::try_from(word_offset)
                    .map_or(0, |word_offset| config.read_u32(address, word_offset));
            }

            // Cannot fail: the loop condition checks for space.
            let _ = found.0.push(Capability {
                kind: head as u8,
                offset,
                head: (head >> 16) as u16,
                words,
            });
            offset = (head >> 8) as u8 & !3;
        }
        found
    }

    pub fn iter(&self) -> impl Iterator<Item = &Capability> {
        self.0.iter()
    }

    /// The first capability of the given kind.
    pub fn find(&self, kind: u8) -> Option<&Capability> {
        self.iter().find(|capability| capability.kind == kind)
    }

    /// The BARs with virtio registers or the MSI-X table.
    pub(crate) fn needed_bars(&self) -> impl Iterator<Item = u8> {
        const REGISTERS: core::ops::RangeInclusive<u16> = 1..=4;
        self.iter().filter_map(|capability| match capability.kind {
            VENDOR if REGISTERS.contains(&(capability.head >> 8)) => {
                Some(capability.words[0] as u8)
            }
            MSIX => Some((capability.words[0] & 7) as u8),
            _ => None,
        })
    }
}
