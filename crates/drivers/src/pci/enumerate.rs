//! Enumerates all functions, following bridges; each bus is visited once.

use super::config::{ConfigSpace, PciAddress};
use super::function::{HeaderType, PciFunction};
use super::hot_plug::is_point_to_point;

const BUSES: u8 = 0x18;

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
        // The primary bus number is ignored, because some PCI Express ports hardwire it to 0.
        let first = (buses >> 8) as u8;
        let last = (buses >> 16) as u8;
        let is_below = first > bridge.address.bus();
        let is_reachable = first <= last.min(config.last_bus());
        (is_below && is_reachable).then_some(Self { first, last })
    }

    pub(crate) const fn contains(&self, bus: u8) -> bool {
        self.first <= bus && bus <= self.last
    }
}

/// Calls `found` for every function from bus 0 on.
///
/// Only AML lists the buses of other host bridges. `searches_root_buses` finds them by probing every bus that is not
/// behind a bridge.
pub fn visit_functions(
    config: &dyn ConfigSpace,
    searches_root_buses: bool,
    found: &mut dyn FnMut(PciFunction),
) {
    let mut devices = [PciAddress::DEVICES; 256];
    if !searches_root_buses {
        devices[1..].fill(0);
    }
    visit_buses(config, devices, found);
}

/// Calls `found` for every function of the card on a slot's bus, and of the buses behind it.
pub(crate) fn visit_card(config: &dyn ConfigSpace, bus: u8, found: &mut dyn FnMut(PciFunction)) {
    let mut devices = [0; 256];
    devices[usize::from(bus)] = 1;
    visit_buses(config, devices, found);
}

/// Probes `devices[bus]` device numbers on each bus that is not behind a bridge, and follows the bridges. One pass
/// suffices, because they lead to higher bus numbers.
fn visit_buses(
    config: &dyn ConfigSpace,
    mut devices: [u8; 256],
    found: &mut dyn FnMut(PciFunction),
) {
    let mut secondary = [None; 256];
    for bus in 0..=config.last_bus() {
        for device in 0..secondary[usize::from(bus)].unwrap_or(devices[usize::from(bus)]) {
            visit_device(config, bus, device, &mut |function| {
                found(function);
                if function.header == HeaderType::Bridge
                    && let Some(buses) = BusRange::read(config, &function)
                {
                    devices[usize::from(buses.first)..=usize::from(buses.last)].fill(0);
                    // The device on a link may respond to every device number.
                    secondary[usize::from(buses.first)] = if is_point_to_point(config, &function) {
                        Some(1)
                    } else {
                        Some(PciAddress::DEVICES)
                    };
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
