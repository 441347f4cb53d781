//! Hot-plug slots and their devices.

use super::Devices;
use super::entry::DeviceState;
use super::platform::{Platform, Signal};
use crate::limits::PCI_FUNCTIONS_MAX;
use crate::pci::bars;
use crate::pci::capabilities::Capabilities;
use crate::pci::config::ConfigSpace;
use crate::pci::enumerate::visit_bus;
use crate::pci::function::{COMMAND_MASTER, COMMAND_MEMORY, PciFunction};
use crate::pci::hot_plug::{HotPlugSlot, SlotEvent};
use crate::pci::msi::{MsiMessage, MsixTable, enable_msi};
use rayos_base::fixed;
use rayos_base::log::Level;
use rayos_base::time::Instant;

pub(crate) struct SlotEntry {
    pub slot: HotPlugSlot,
    /// `None` if the port has no interrupt; it is then polled once a second.
    pub message: Option<MsiMessage>,
}

impl SlotEntry {
    /// `None` if the function has no hot-plug slot.
    pub(crate) fn find(
        config: &dyn ConfigSpace,
        platform: &mut dyn Platform,
        function: &PciFunction,
        number: usize,
    ) -> Option<Self> {
        let capabilities = Capabilities::read(config, function);
        let slot = HotPlugSlot::find(config, function, &capabilities)?;
        let message = platform
            .allocate_message("pcie slot", Signal::Slot(number))
            .and_then(|message| {
                match connect(config, platform, function, &capabilities, &message) {
                    true => Some(message),
                    false => {
                        platform.release_message(message);
                        None
                    }
                }
            });
        slot.enable_events(config);
        Some(Self { slot, message })
    }

    /// How the port signals events.
    pub(crate) const fn interrupts(&self) -> &'static str {
        match self.message {
            Some(_) => "message",
            None => "polled",
        }
    }
}

/// Sets up the port's interrupt, with MSI-X or MSI.
fn connect(
    config: &dyn ConfigSpace,
    platform: &dyn Platform,
    function: &PciFunction,
    capabilities: &Capabilities,
    message: &MsiMessage,
) -> bool {
    let bars = bars::assigned(config, function);
    let map = &mut |physical, bytes| platform.map(physical, bytes);
    function.command(config, COMMAND_MEMORY | COMMAND_MASTER, 0);
    if let Some(table) = MsixTable::find(function, capabilities, &bars, map) {
        table.set(0, message);
        table.set_enabled(config, true);
        return true;
    }
    enable_msi(config, function, capabilities, message)
}

impl Devices {
    /// Handles events of slots that have signalled, or checks all slots.
    pub(super) fn poll_slots(&mut self, now: Instant, signalled: u64, is_check_due: bool) {
        for index in 0..self.slots.len() {
            let is_powering_up = self.slots[index].slot.next_deadline().is_some();
            if signalled & 1 << index == 0 && !is_check_due && !is_powering_up {
                continue;
            }
            let config = self.setup.config.as_ref();
            match self.slots[index].slot.poll(config, now) {
                Some(SlotEvent::Plugged) => self.on_plugged(index, now),
                Some(SlotEvent::UnplugRequested) => {
                    self.remove_downstream(index, "was unplugged", true, now);
                    let config = self.setup.config.as_ref();
                    self.slots[index].slot.release(config);
                }
                Some(SlotEvent::Removed) => {
                    self.remove_downstream(index, "was removed without warning", false, now)
                }
                Some(SlotEvent::Unresponsive) => {
                    let port = self.slots[index].slot.bridge.address;
                    let text =
                        format_args!("the card behind port {port} does not respond; unplug it");
                    self.setup.platform.log(now, Level::Warn, text);
                }
                None => {}
            }
        }
    }

    fn on_plugged(&mut self, index: usize, now: Instant) {
        let bus = self.slots[index].slot.buses.first;
        let mut found: fixed::Vec<PciFunction, PCI_FUNCTIONS_MAX> = fixed::Vec::new();
        let mut unlisted = 0;
        visit_bus(self.setup.config.as_ref(), bus, 1, &mut |function| {
            unlisted += u64::from(found.push(function).is_err());
        });
        self.unlisted += unlisted;
        for function in &found {
            let (address, description) = (function.address, super::description(function));
            let text = format_args!("{description} {address} was plugged in");
            self.setup.platform.log(now, Level::Info, text);
            self.add(*function, now);
        }
    }

    /// Removes every device downstream of a slot; `is_present` if they still respond.
    fn remove_downstream(&mut self, index: usize, reason: &str, is_present: bool, now: Instant) {
        let buses = self.slots[index].slot.buses;
        for entry in 0..self.entries.len() {
            let function = self.entries[entry].function;
            let is_downstream = buses.contains(function.address.bus());
            if !is_downstream || self.entries[entry].state == DeviceState::Gone {
                continue;
            }
            self.on_removed(entry, reason, is_present, now);
        }
    }
}
