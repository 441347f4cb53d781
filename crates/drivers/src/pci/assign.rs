//! Assigns addresses to BARs that the firmware left without one.

use super::bars::{Bar, Bars, write_address};
use super::config::ConfigSpace;
use super::function::{COMMAND_MEMORY, PciFunction};
use rayos_base::fixed::Vec;

const MEMORY: u8 = 0x20;
const PREFETCHABLE: u8 = 0x24;
const PREFETCHABLE_HIGH: u8 = 0x28;
const PREFETCHABLE_LIMIT_HIGH: u8 = 0x2c;
const UNIT: u64 = 1 << 20;

/// An address range that a bridge forwards; `end` is exclusive.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BridgeWindow {
    pub start: u64,
    pub end: u64,
    pub is_prefetchable: bool,
}

pub type BridgeWindows = Vec<BridgeWindow, 8>;

/// The windows that the firmware has set up in a bridge (PCI-to-PCI bridge 1.2, 3.2.5).
pub fn bridge_windows(config: &dyn ConfigSpace, bridge: &PciFunction) -> BridgeWindows {
    let read = |offset| config.read_u32(bridge.address, offset);
    let window = |low: u32, base_high: u32, limit_high: u32, is_prefetchable| {
        let base = u64::from(low & 0xfff0) << 16 | u64::from(base_high) << 32;
        let limit = u64::from(low & 0xfff0_0000) | u64::from(limit_high) << 32;
        // A disabled window has its limit below its base.
        (base != 0 && limit >= base).then_some(BridgeWindow {
            start: base,
            end: limit.saturating_add(UNIT),
            is_prefetchable,
        })
    };

    let prefetchable = read(PREFETCHABLE);
    let is_64 = prefetchable & 0xf == 1;
    let high = |offset| if is_64 { read(offset) } else { 0 };
    let found = [
        window(read(MEMORY), 0, 0, false),
        window(
            prefetchable,
            high(PREFETCHABLE_HIGH),
            high(PREFETCHABLE_LIMIT_HIGH),
            true,
        ),
    ];

    let mut windows = BridgeWindows::new();
    for window in found.into_iter().flatten() {
        // Cannot fail: there are at most two windows.
        let _ = windows.push(window);
    }
    windows
}

/// Gives each unassigned BAR an address within one of the windows, starting with the largest BAR.
///
/// `is_taken` says whether a range overlaps another function's BAR, and where that BAR ends. If any BAR does not fit,
/// this returns false and changes nothing.
pub fn assign_bars(
    config: &dyn ConfigSpace,
    function: &PciFunction,
    bars: &mut Bars,
    windows: &BridgeWindows,
    is_taken: &dyn Fn(u64, u64) -> Option<u64>,
) -> bool {
    let mut assigned = bars.clone();
    for bar in assigned.iter_mut() {
        if !windows.iter().any(|window| is_within(bar, window)) {
            bar.start = 0;
        }
    }

    // Sort the BARs by size, largest first, so that alignment wastes little space.
    let mut order: Vec<usize, 6> = Vec::new();
    for index in 0..assigned.len() {
        let bytes = assigned[index].bytes;
        let position = order
            .iter()
            .take_while(|other| assigned[**other].bytes >= bytes);
        let position = position.count();
        // Cannot fail: the list has room for every BAR.
        let _ = order.insert(position, index);
    }

    for &index in &order {
        if assigned[index].start != 0 {
            continue;
        }
        let bar = assigned[index];
        let overlap_end = |start: u64, end: u64| {
            let other = assigned
                .iter()
                .find(|other| other.start != 0 && other.start < end && start < other.end());
            other.map(Bar::end).or_else(|| is_taken(start, end))
        };
        match find_free_address(&bar, windows, &overlap_end) {
            Some(start) => assigned[index].start = start,
            None => return false,
        }
    }

    // Memory decoding must be off while the BARs change.
    function.update_command(config, 0, COMMAND_MEMORY);
    assigned
        .iter()
        .for_each(|bar| write_address(config, function, bar));
    *bars = assigned;
    true
}

const fn is_within(bar: &Bar, window: &BridgeWindow) -> bool {
    bar.start >= window.start && bar.end() <= window.end && bar.start != 0
}

/// Returns the lowest free address in a window of the BAR's kind. Falls back to the non-prefetchable window, which
/// suits every BAR.
fn find_free_address(
    bar: &Bar,
    windows: &BridgeWindows,
    is_taken: &dyn Fn(u64, u64) -> Option<u64>,
) -> Option<u64> {
    const TRIES_MAX: usize = 256;
    for is_prefetchable in [bar.is_prefetchable, false] {
        let fitting = windows
            .iter()
            .filter(|window| window.is_prefetchable == is_prefetchable);
        for window in fitting {
            let end = if bar.is_64 {
                window.end
            } else {
                window.end.min(1 << 32)
            };

            let mut start = window.start.checked_next_multiple_of(bar.bytes)?;
            for _ in 0..TRIES_MAX {
                match start.checked_add(bar.bytes) {
                    Some(last) if last <= end => match is_taken(start, last) {
                        None => return Some(start),
                        Some(next) => {
                            start = next.max(start + 1).checked_next_multiple_of(bar.bytes)?
                        }
                    },
                    _ => break,
                }
            }
        }
    }
    None
}
