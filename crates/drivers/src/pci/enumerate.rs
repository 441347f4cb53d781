//! Enumerates all functions, following bridges; each bus is visited once.

use super::config::{ConfigSpace, PciAddress};
use super::function::{HeaderType, PciFunction};
use super::hot_plug::is_point_to_point;
use rayos_base::fixed::Queue;

const BUSES: u8 = 0x18;
/// Maximum number of buses queued for scanning.
const BRIDGES_MAX: usize = 64;

/// The bus range behind a bridge.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BusRange {
    /// The bus directly behind the bridge (the secondary bus).
    pub first: u8,
    /// The highest bus number behind the bridge (the subordinate bus).
    pub last: u8,
}

impl BusRange {
    /// Reads the bridge's bus range. Returns `None` if the firmware has not set a valid one.
    pub fn read(config: &dyn ConfigSpace, bridge: &PciFunction) -> Option<Self> {
        let buses = config.read_u32(bridge.address, BUSES);
        let (primary, first, last) = (buses as u8, (buses >> 8) as u8, (buses >> 16) as u8);
        let is_below = primary == bridge.address.bus() && first > primary;
        let is_reachable = first <= last && last <= config.last_bus();
        (is_below && is_reachable).then_some(Self { first, last })
    }

    pub(crate) const fn contains(&self, bus: u8) -> bool {
        self.first <= bus && bus <= self.last
    }
}

/// Calls `found` for every function from bus 0 on.
pub fn visit_functions(config: &dyn ConfigSpace, found: &mut dyn FnMut(PciFunction)) {
    visit_bus(config, 0, PciAddress::DEVICES, found);
}

/// Calls `found` for every function of a bus and of the buses behind it.
pub(crate) fn visit_bus(
    config: &dyn ConfigSpace,
    bus: u8,
    devices: u8,
    found: &mut dyn FnMut(PciFunction),
) {
    let mut seen = [0u64; 4];
    let mut waiting: Queue<(u8, u8), BRIDGES_MAX> = Queue::new();
    // Cannot fail: the queue is empty.
    let _ = waiting.push((bus, devices));
    while let Some((bus, devices)) = waiting.pop() {
        let (word, bit) = (usize::from(bus / 64), 1u64 << (bus % 64));
        if seen[word] & bit != 0 {
            continue;
        }
        seen[word] |= bit;
        for device in 0..devices {
            visit_device(config, bus, device, &mut |function| {
                found(function);
                if function.header == HeaderType::Bridge
                    && let Some(buses) = BusRange::read(config, &function)
                {
                    let devices = match is_point_to_point(config, &function) {
                        true => 1,
                        false => PciAddress::DEVICES,
                    };
                    // If the queue is full, the devices behind this bridge are not enumerated.
                    let _ = waiting.push((buses.first, devices));
                }
            });
        }
    }
}

fn visit_device(config: &dyn ConfigSpace, bus: u8, device: u8, found: &mut dyn FnMut(PciFunction)) {
    for number in 0..PciAddress::FUNCTIONS {
        let function = PciAddress::new(bus, device, number)
            .and_then(|address| PciFunction::read(config, address));
        match function {
            Some(function) => {
                found(function);
                if number == 0 && !function.is_multi_function {
                    return;
                }
            }
            None if number == 0 => return,
            None => {}
        }
    }
}
