//! Base address registers (BARs): where a function's registers are.

use super::config::ConfigSpace;
use super::function::{COMMAND, COMMAND_MEMORY, HeaderType, PciFunction};
use rayos_base::fixed::Vec;

pub const BAR_COUNT: usize = 6;
const FIRST: u8 = 0x10;
const IS_PORT: u32 = 1;
const KIND: u32 = 6;
const KIND_64: u32 = 4;
const PREFETCHABLE: u32 = 8;

/// A memory BAR.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Bar {
    pub index: u8,
    /// The BAR's address, or 0 if it has none.
    pub start: u64,
    /// The BAR's size. Until the size has been probed, this is only an upper bound.
    pub bytes: u64,
    pub is_64: bool,
    pub is_prefetchable: bool,
}

impl Bar {
    pub const fn end(&self) -> u64 {
        self.start.saturating_add(self.bytes)
    }
}

pub type Bars = Vec<Bar, BAR_COUNT>;

const fn offset(index: u8) -> u8 {
    FIRST + 4 * index
}

/// Reads the BARs that already have an address. To avoid disturbing the function, each size is only estimated from the
/// BAR's alignment and the start of the next BAR.
pub fn read_assigned(config: &dyn ConfigSpace, function: &PciFunction) -> Bars {
    let count = count_of(function);
    let mut bars = Bars::new();
    let mut index = 0;
    while index < count {
        let low = config.read_u32(function.address, offset(index));
        let is_64 = low & (IS_PORT | KIND) == KIND_64 && index + 1 < count;
        let high = if is_64 {
            config.read_u32(function.address, offset(index + 1))
        } else {
            0
        };
        let start = u64::from(high) << 32 | u64::from(low & !0xf);

        if low & IS_PORT == 0 && start != 0 {
            // Cannot fail: the list has room for every BAR.
            let _ = bars.push(Bar {
                index,
                start,
                bytes: start.isolate_lowest_one(),
                is_64,
                is_prefetchable: low & PREFETCHABLE != 0,
            });
        }
        index += 1 + u8::from(is_64);
    }

    // A BAR cannot extend past the start of the next one.
    let starts = bars.clone();
    for bar in bars.iter_mut() {
        let others = starts.iter().map(|other| other.start);
        let next = others.filter(|start| *start > bar.start).min();
        bar.bytes = next.map_or(bar.bytes, |next| bar.bytes.min(next - bar.start));
    }
    bars
}

const fn count_of(function: &PciFunction) -> u8 {
    match function.header {
        HeaderType::Device => BAR_COUNT as u8,
        HeaderType::Bridge => 2,
        HeaderType::Other(_) => 0,
    }
}

/// Reads all memory BARs and probes their sizes (PCI 3.0, 6.2.5.1). This briefly disables address decoding, so the
/// function must not be in use.
pub fn probe_all(config: &dyn ConfigSpace, function: &PciFunction) -> Bars {
    let count = count_of(function);
    let command = config.read_u16(function.address, COMMAND);
    config.write_u16(function.address, COMMAND, command & !COMMAND_MEMORY);
    let mut bars = Bars::new();
    let mut index = 0;
    while index < count {
        let bar = read_one(config, function, index, count);
        index += 1 + u8::from(bar.is_some_and(|bar| bar.is_64));
        if let Some(bar) = bar.filter(|bar| bar.bytes > 0) {
            // Cannot fail: the list has room for every BAR.
            let _ = bars.push(bar);
        }
    }
    config.write_u16(function.address, COMMAND, command);
    bars
}

/// Reads a memory BAR. Returns `None` for an I/O BAR.
fn read_one(config: &dyn ConfigSpace, function: &PciFunction, index: u8, count: u8) -> Option<Bar> {
    let address = function.address;
    let low = config.read_u32(address, offset(index));
    if low & IS_PORT != 0 {
        return None;
    }
    let is_64 = low & KIND == KIND_64 && index + 1 < count;
    let low_mask = probe(config, function, index) & !0xf;
    let (high, high_mask) = if is_64 {
        let high = config.read_u32(address, offset(index + 1));
        (high, probe(config, function, index + 1))
    } else {
        (0, 0)
    };
    let mask = u64::from(high_mask) << 32 | u64::from(low_mask);
    // The size is the lowest writable bit. A function that decodes fewer than 64 address bits hardwires the rest to 0.
    let bytes = mask.isolate_lowest_one();
    Some(Bar {
        index,
        // Align the BAR to its size, so that no address within it overflows.
        start: (u64::from(high) << 32 | u64::from(low)) & bytes.wrapping_neg(),
        bytes,
        is_64,
        is_prefetchable: low & PREFETCHABLE != 0,
    })
}

/// Returns the writable bits of a BAR, and restores the register afterwards.
fn probe(config: &dyn ConfigSpace, function: &PciFunction, index: u8) -> u32 {
    let address = function.address;
    let before = config.read_u32(address, offset(index));
    config.write_u32(address, offset(index), u32::MAX);
    let mask = config.read_u32(address, offset(index));
    config.write_u32(address, offset(index), before);
    mask
}

/// Sets the address of a BAR. Decoding must be off.
pub fn write_address(config: &dyn ConfigSpace, function: &PciFunction, bar: &Bar) {
    config.write_u32(function.address, offset(bar.index), bar.start as u32);
    if bar.is_64 {
        let high = (bar.start >> 32) as u32;
        config.write_u32(function.address, offset(bar.index + 1), high);
    }
}
