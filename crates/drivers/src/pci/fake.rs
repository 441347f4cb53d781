//! A fake configuration space for tests, with valid and invalid functions.

use super::config::{ConfigSpace, PciAddress};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::vec::Vec;

const PORT: PciAddress = at(0, 2, 0);
const CARD: PciAddress = at(1, 0, 0);

pub(crate) const fn at(bus: u8, device: u8, function: u8) -> PciAddress {
    match PciAddress::new(bus, device, function) {
        Some(address) => address,
        None => panic!("no such address"),
    }
}

/// Returns a port at 00:02.0 with a hot-plug slot on bus 1, and its Express capability at 0x40.
pub(crate) fn hot_plug_port() -> (PciAddress, FakeFunction) {
    let mut port = FakeFunction::new(0x1b36, 12, 0x0604).bridge(0, 1, 1);
    port = port.capability(0x40, &[0x10 | 0x0142 << 16]);
    port.set(0x20, 0xfe00_fe00);
    port.set(0x54, 1 << 6 | 1 << 1);
    port.cleared_by_ones.push((0x5a, 0x11f));
    (PORT, port)
}

/// A function: its bytes, BAR sizes, and write-one-to-clear bits.
#[derive(Clone)]
pub(crate) struct FakeFunction {
    pub bytes: [u8; 256],
    /// Sizes of the six BARs; a 64-bit BAR's size is stored at the index of its lower half.
    pub sizes: [u64; 6],
    /// The writable bits in the upper half of a 64-bit BAR.
    pub high_bits: u32,
    pub cleared_by_ones: Vec<(u8, u16)>,
}

impl FakeFunction {
    pub(crate) fn new(vendor: u16, device: u16, class: u16) -> Self {
        let mut function = Self {
            bytes: [0; 256],
            sizes: [0; 6],
            high_bits: u32::MAX,
            cleared_by_ones: Vec::new(),
        };
        function.set(0, u32::from(vendor) | u32::from(device) << 16);
        function.set(8, u32::from(class) << 16);
        function
    }

    pub(crate) fn set(&mut self, offset: usize, value: u32) {
        self.bytes[offset..offset + 4].copy_from_slice(&value.to_le_bytes());
    }

    pub(crate) fn get(&self, offset: usize) -> u32 {
        let bytes = self.bytes[offset..].first_chunk();
        bytes.map_or(u32::MAX, |bytes| u32::from_le_bytes(*bytes))
    }

    /// Makes the function a bridge to the buses `first..=last`.
    pub(crate) fn bridge(mut self, primary: u8, first: u8, last: u8) -> Self {
        self.bytes[0x0e] = 1;
        let buses = u32::from(primary) | u32::from(first) << 8 | u32::from(last) << 16;
        self.set(0x18, buses);
        self
    }

    /// Adds a memory BAR.
    pub(crate) fn bar(mut self, index: usize, start: u64, bytes: u64, is_64: bool) -> Self {
        self.sizes[index] = bytes;
        let kind = if is_64 { 0b1100 } else { 0 };
        self.set(0x10 + 4 * index, start as u32 | kind);
        if is_64 {
            self.set(0x14 + 4 * index, (start >> 32) as u32);
        }
        self
    }

    /// Prepends a capability to the list.
    pub(crate) fn capability(mut self, capability_offset: u8, words: &[u32]) -> Self {
        let next = u32::from(self.bytes[0x34]);
        self.bytes[0x06] |= 1 << 4;
        self.bytes[0x34] = capability_offset;
        for (index, word) in words.iter().enumerate() {
            let word = if index == 0 { word | next << 8 } else { *word };
            self.set(usize::from(capability_offset) + 4 * index, word);
        }
        self
    }

    fn write(&mut self, offset: u8, value: u32, bytes: usize) {
        let at = usize::from(offset);
        let is_device = self.bytes[0x0e] & 0x7f == 0;
        let bar_index = at.wrapping_sub(0x10) / 4;
        let mut value = value;
        if is_device && (0x10..0x28).contains(&at) {
            let lower = bar_index > 0 && self.get(0x0c + 4 * bar_index) & 6 == 4;
            let (size, flags) = if lower {
                (
                    (!(self.sizes[bar_index - 1].max(1) - 1) >> 32) as u32 & self.high_bits,
                    0,
                )
            } else {
                (
                    !(self.sizes[bar_index].max(1) - 1) as u32,
                    self.get(at) & 0xf,
                )
            };
            let is_present = lower || self.sizes[bar_index] > 0;
            value = if is_present {
                value & size & !flags | flags
            } else {
                0
            };
        }

        let old = self.get(at & !3) >> (8 * (at & 3));
        for (cleared, mask) in &self.cleared_by_ones {
            if *cleared == offset {
                let mask = u32::from(*mask);
                value = old & !mask | old & mask & !value;
            }
        }

        self.bytes[at..at + bytes].copy_from_slice(&value.to_le_bytes()[..bytes]);
    }
}

#[derive(Default)]
pub(crate) struct FakeSpace {
    pub functions: BTreeMap<usize, FakeFunction>,
    pub reads: usize,
}

impl FakeSpace {
    /// Inserts a card into the slot of `hot_plug_port`.
    pub(crate) fn plug(&mut self, card: FakeFunction) {
        self.functions.insert(CARD.index(), card);
        *self.slot_status() |= 1 << 6 | 1 << 3 | 1;
    }

    /// Presses the slot's attention button.
    pub(crate) fn press(&mut self) {
        *self.slot_status() |= 1;
    }

    /// Removes the card without warning.
    pub(crate) fn surprise_remove(&mut self) {
        self.functions.remove(&CARD.index());
        *self.slot_status() = *self.slot_status() & !(1 << 6) | 1 << 3;
    }

    fn slot_status(&mut self) -> &mut u8 {
        &mut invariant!(some self.functions.get_mut(&PORT.index()), "no port").bytes[0x5a]
    }

    fn write(&mut self, address: PciAddress, offset: u8, value: u32, bytes: usize) {
        let Some(function) = self.functions.get_mut(&address.index()) else {
            return;
        };
        function.write(offset, value, bytes);
        // As in QEMU, the card is removed once its power and indicator are off.
        let is_off = (address, offset) == (PORT, 0x58) && value >> 8 & 7 == 7;
        if is_off && self.functions.contains_key(&CARD.index()) {
            self.surprise_remove();
        }
    }
}

/// A handle; clones share the same space.
#[derive(Clone, Default)]
pub(crate) struct FakeConfig(Arc<Mutex<FakeSpace>>);

impl FakeConfig {
    pub(crate) fn with(functions: impl IntoIterator<Item = (PciAddress, FakeFunction)>) -> Self {
        let config = Self::default();
        for (address, function) in functions {
            config.space().functions.insert(address.index(), function);
        }
        config
    }

    pub(crate) fn space(&self) -> MutexGuard<'_, FakeSpace> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ConfigSpace for FakeConfig {
    fn last_bus(&self) -> u8 {
        u8::MAX
    }

    fn read_u32(&self, address: PciAddress, offset: u8) -> u32 {
        let mut space = self.space();
        space.reads += 1;
        let function = space.functions.get(&address.index());
        function.map_or(u32::MAX, |function| function.get(usize::from(offset & !3)))
    }

    fn write_u32(&self, address: PciAddress, offset: u8, value: u32) {
        self.space().write(address, offset & !3, value, 4);
    }

    fn write_u16(&self, address: PciAddress, offset: u8, value: u16) {
        self.space().write(address, offset & !1, value.into(), 2);
    }
}
