//! The device table: all PCI functions, their drivers and states.
//!
//! Every function has an entry with a state (active, idle, failed, gone) and a reason.
//! Drivers outlive their devices: a device that is plugged in again gets its previous
//! driver, name and memory.

mod controllers;
pub mod driver;
pub mod entry;
pub mod health;
mod interrupt_watchdog;
mod lifecycle;
pub mod platform;
mod undriven;

use crate::controller::card::Card;
use crate::controller::disk::SharedDisk;
use crate::limits::{
    DEVICE_LINES_MAX, DRIVERS_MAX, ENTROPY_SOURCES_MAX, HOT_PLUG_SLOTS_MAX, INPUT_DEVICES_MAX,
    NETWORK_PORTS_MAX, USB_DEVICES_MAX,
};
use crate::pci::assign::BridgeWindows;
use crate::pci::config::{ConfigSpace, PciAddress};
use crate::pci::enumerate::visit_functions;
use crate::pci::function::{HeaderType, PciFunction};
use crate::pci::{class, power};
use crate::virtio::{block, console, entropy, gpu, input, network};
use alloc::boxed::Box;
use alloc::vec::Vec;
use controllers::Controller;
use driver::{Driver, VirtioKind};
use entry::{DeviceState, DeviceView, DevicesView, Entry, Interrupts, PortView, StateReason};
use lifecycle::SlotEntry;
use platform::Platform;
use rayos_base::console::Console;
use rayos_base::disk::Disk;
use rayos_base::display::Display;
use rayos_base::fixed;
use rayos_base::input::{InputClass, InputEvent, Keymap};
use rayos_base::limits::DISKS_MAX;
use rayos_base::log::Level;
use rayos_base::metric::Usage;
use rayos_base::mmio_location::MmioLocation;
use rayos_base::network_port::NetworkPort;
use rayos_base::pause::Pause;
use rayos_base::time::{Duration, Instant};

/// The polling interval of devices without an interrupt.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The same for controllers, disks and network cards, where it bounds the latency of every request.
const FAST_POLL_INTERVAL: Duration = Duration::from_millis(1);
/// How often devices are checked for removal and for requested resets.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long the boot waits for disks that spin up and for USB devices.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// A driver, and the entry of its device.
struct DriverSlot {
    kind: u16,
    /// Index among the devices of its type.
    instance: usize,
    driver: Box<dyn Driver>,
    entry: Option<usize>,
}

/// The machine's buses and the available drivers.
pub struct DevicesSetup {
    pub config: Box<dyn ConfigSpace>,
    /// How configuration space is accessed, for reports.
    pub access: &'static str,
    /// Whether to look for root buses other than bus 0.
    pub searches_root_buses: bool,
    pub platform: Box<dyn Platform>,
    /// The address ranges available on the first bus. They are used for functions that the firmware left without
    /// addresses.
    pub windows: BridgeWindows,
    pub kinds: &'static [VirtioKind],
    pub mapped: Vec<MmioLocation>,
}

pub struct Devices {
    setup: DevicesSetup,
    /// One entry for each address at which a function was found, so the bus bounds their number.
    entries: Vec<Entry>,
    drivers: Vec<DriverSlot>,
    slots: Vec<SlotEntry>,
    controllers: Vec<Controller>,
    /// The disks of controllers, indexed by instance number. An entry is `None` if a virtio driver uses its number.
    disks: [Option<SharedDisk>; DISKS_MAX],
    cards: [Option<Box<Card>>; NETWORK_PORTS_MAX],
    /// Whether a controller's disk or card was added or removed.
    has_changes: bool,
    start: ScanState,
    next_check: Instant,
    /// For each INTx line, the recent interrupts that no function has raised; see `SPURIOUS_MAX`.
    spurious_interrupts: [u16; DEVICE_LINES_MAX],
}

/// The progress of the initial scan.
enum ScanState {
    Waiting,
    Searching,
    /// These functions are still to be added.
    Adding(Vec<PciFunction>),
    /// Controllers are probing for attached devices.
    Probing {
        until: Instant,
    },
    Done,
}

/// Why a device cannot be reset.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ResetError {
    NoSuchDevice,
    Gone,
    NoDriver,
}

impl ResetError {
    pub const fn reason(self) -> &'static str {
        match self {
            Self::NoSuchDevice => "no device at that address; see device list",
            Self::Gone => "the device at that address was unplugged",
            Self::NoDriver => "the device at that address has no driver, so it cannot be reset",
        }
    }
}

impl Devices {
    /// Creates the table without accessing any device. `poll` later finds and starts the devices one by one.
    pub fn new(setup: DevicesSetup, now: Instant) -> Self {
        Self {
            setup,
            entries: Vec::new(),
            drivers: Vec::with_capacity(DRIVERS_MAX),
            slots: Vec::new(),
            controllers: Vec::new(),
            disks: Default::default(),
            cards: Default::default(),
            has_changes: false,
            start: ScanState::Waiting,
            next_check: now + CHECK_INTERVAL,
            spurious_interrupts: [0; DEVICE_LINES_MAX],
        }
    }

    /// Whether the initial scan is complete.
    pub const fn is_scan_complete(&self) -> bool {
        matches!(self.start, ScanState::Done)
    }

    /// Continues the initial scan by one step. The first call does nothing, so that the shell
    /// can show its prompt before buses are scanned.
    fn advance_scan(&mut self, now: Instant) {
        match &mut self.start {
            ScanState::Waiting => self.start = ScanState::Searching,
            ScanState::Searching => {
                let mut found = self.find_mmio(now);
                let config = self.setup.config.as_ref();
                visit_functions(config, self.setup.searches_root_buses, &mut |function| {
                    // A bridge must be awake before the bus behind it is scanned.
                    if function.header == HeaderType::Bridge
                        || function.virtio_kind().is_some()
                        || driver::controller_for(&function).is_some()
                    {
                        power::wake(config, &function, &|span| self.setup.platform.delay(span));
                    }
                    found.push(function);
                });

                // Reverse the list, because functions are popped from its end.
                found.reverse();
                self.start = ScanState::Adding(found);
            }
            ScanState::Adding(found) => match found.pop() {
                Some(function) => self.add(function, now),
                None => {
                    self.start = ScanState::Probing {
                        until: now + PROBE_TIMEOUT,
                    };
                    let all = self.entries.len();
                    let driven = self.drivers.len();
                    let text = format_args!("found {all} PCI functions, {driven} virtio devices");
                    self.setup.platform.log(now, Level::Debug, text);
                }
            },
            ScanState::Probing { .. } | ScanState::Done => {}
        }
    }

    fn can_finish_scan(&self, now: Instant) -> bool {
        let are_probed = || self.controllers.iter().all(|it| it.host.is_probed());
        matches!(self.start, ScanState::Probing { until } if now >= until || are_probed())
    }

    /// Extends the timeouts of all devices by the time for which the machine was paused.
    pub fn on_pause(&mut self, pause: Pause) {
        if let ScanState::Probing { until } = &mut self.start {
            pause.extend_deadline(until);
        }
        for entry in self.entries.iter_mut() {
            if let DeviceState::Resetting { until } = &mut entry.state {
                pause.extend_deadline(until);
            }
        }
        for slot in self.drivers.iter_mut() {
            slot.driver.on_pause(pause);
        }
        for controller in self.controllers.iter() {
            controller
                .host
                .paused
                .update(|it| it.saturating_add(pause.length));
        }
    }

    /// Handles interrupts, deadlines and changes of all devices.
    pub fn poll(&mut self, now: Instant) {
        self.advance_scan(now);
        let is_check_due = now >= self.next_check;
        let mut signals = if is_check_due {
            self.take_signals_and_check_lines(now)
        } else {
            self.setup.platform.take_signals()
        };
        signals.lines = self.without_stuck_lines(signals.lines, now, is_check_due);
        if is_check_due {
            self.check_messages(now);
        }

        for index in 0..self.entries.len() {
            match self.entries[index].state {
                DeviceState::Driven => self.poll_driven(index, now, &signals, is_check_due),
                DeviceState::Resetting { .. } => self.continue_reset(index, now),
                _ => {}
            }
        }
        self.poll_controllers(now, &signals, is_check_due);

        if self.can_finish_scan(now) {
            self.start = ScanState::Done;
        }
        if self.has_changes && self.is_scan_complete() {
            self.assign_names(now);
        }

        for line in 0..DEVICE_LINES_MAX as u8 {
            if signals.lines & 1 << line != 0 {
                self.setup.platform.unmask_line(line);
            }
        }

        self.poll_slots(now, signals.slots, is_check_due);
        if is_check_due {
            self.next_check = now + CHECK_INTERVAL;
        }
    }

    /// Called before the loop sleeps. Returns true if a device has pending work.
    pub fn prepare_sleep(&mut self, now: Instant) -> bool {
        let mut has_more = !self.controllers.is_empty() && self.prepare_controllers_for_sleep(now);
        has_more |= match self.start {
            ScanState::Done => self.has_changes,
            ScanState::Probing { .. } => self.can_finish_scan(now),
            _ => true,
        };
        for index in 0..self.drivers.len() {
            match self.drivers[index].driver.prepare_sleep() {
                Ok(more) => has_more |= more,
                Err(error) => {
                    if let Some(entry) = self.drivers[index].entry {
                        self.on_protocol_error(entry, error, now);
                    }
                }
            }
        }
        has_more
    }

    pub fn next_deadline(&self, now: Instant) -> Option<Instant> {
        let mut next = (!self.entries.is_empty()).then_some(self.next_check);
        let mut earliest = |at: Instant| next = Some(next.map_or(at, |next| next.min(at)));
        for entry in &self.entries {
            let polled = entry.link.as_ref().is_some_and(|link| {
                entry.watchdog.has_fallen_back || matches!(link.interrupts, Interrupts::Polled)
            });
            if polled && entry.function.is_storage_or_network() {
                earliest(now + FAST_POLL_INTERVAL);
            } else if polled || matches!(entry.state, DeviceState::Resetting { .. }) {
                earliest(now + POLL_INTERVAL);
            }
        }
        for slot in &self.drivers {
            if let Some(at) = slot.driver.next_deadline() {
                earliest(at);
            }
        }
        for controller in &self.controllers {
            earliest(controller.next_deadline(now));
            if self.is_polled(controller) {
                earliest(now + FAST_POLL_INTERVAL);
            }
        }
        for slot in &self.slots {
            if slot.slot.next_deadline().is_some() {
                earliest(now + POLL_INTERVAL);
            }
        }
        next
    }

    /// Returns the driver with this device type and instance number, even if it has no device at present.
    pub(crate) fn driver_mut(
        &mut self,
        kind: u16,
        instance: usize,
    ) -> Option<&mut (dyn Driver + 'static)> {
        let mut slots = self.drivers.iter_mut();
        let slot = slots.find(|slot| slot.kind == kind && slot.instance == instance)?;
        Some(slot.driver.as_mut())
    }

    /// Returns network port `index`. A port continues to exist after its card is removed.
    pub fn network_port(&mut self, index: usize) -> Option<&mut dyn NetworkPort> {
        if self.cards.get(index)?.is_some() {
            return Some(self.cards[index].as_deref_mut()?);
        }
        self.driver_mut(network::KIND, index)?.network_port()
    }

    /// Resets a device at the user's request.
    pub fn reset(&mut self, address: PciAddress, now: Instant) -> Result<(), ResetError> {
        let index = self.find(address).ok_or(ResetError::NoSuchDevice)?;
        match self.entries[index].state {
            DeviceState::Gone => Err(ResetError::Gone),
            _ if self.entries[index].function.header == HeaderType::Bridge => {
                Err(ResetError::NoDriver)
            }
            DeviceState::Idle
                if driver::controller_for(&self.entries[index].function).is_none() =>
            {
                Err(ResetError::NoDriver)
            }
            DeviceState::Resetting { .. } => Ok(()),
            DeviceState::Driven => {
                self.retry_line(index);
                self.begin_reset(index, now, format_args!("was reset by command"));
                Ok(())
            }
            DeviceState::Idle | DeviceState::Failed => {
                self.entries[index].errors = 0;
                self.entries[index].recent_errors = Default::default();
                self.start(index, now);
                Ok(())
            }
        }
    }

    pub fn fill_view(&self, view: &mut DevicesView) {
        view.devices.clear();
        view.access = self.setup.access;
        view.units.clear();
        for (index, entry) in self.entries.iter().enumerate() {
            let mut device = self.view_of(entry);
            if let Some(controller) = self.controller_of(index) {
                self.view_controller(controller, &mut device, &mut view.units);
            }
            if entry.may_hide_disks && entry.state != DeviceState::Gone {
                device.needs_driver = true;
                device.reason = StateReason::format(format_args!("{}", undriven::RAID_REMEDY));
            }
            if device.has_fallen_back {
                device.interrupts = "polled";
                device.add_note("its interrupt does not work");
            }
            view.devices.push(device);
        }
        view.devices.sort_unstable_by_key(|device| device.address);
        view.ports = (0..NETWORK_PORTS_MAX)
            .filter_map(|it| self.port_view(it))
            .collect();
    }

    fn port_view(&self, index: usize) -> Option<PortView> {
        if let Some(card) = &self.cards[index] {
            return Some(PortView::of(card.as_ref()));
        }
        let mut slots = self.drivers.iter();
        let slot = slots.find(|it| it.kind == network::KIND && it.instance == index)?;
        slot.driver.port_view()
    }

    fn view_of(&self, entry: &Entry) -> DeviceView {
        let slot = entry.driver.and_then(|index| self.drivers.get(index));
        let function = &entry.function;
        let interrupts = entry.link.as_ref().map(|link| &link.interrupts);
        let counts = |message| self.setup.platform.count(message);
        let port = self.slot_of(entry);

        let mut view = DeviceView {
            address: function.address,
            vendor: function.vendor,
            device: function.device,
            class: [function.class, function.subclass, function.interface],
            description: description(function),
            driver: slot.map_or(self.bridge_driver(entry), |slot| slot.driver.name()),
            label: slot.map_or("", |slot| slot.driver.label()),
            state: entry.state.status(),
            reason: entry.reason.clone(),
            needs_driver: match entry.state {
                DeviceState::Idle => entry.needs_driver,
                DeviceState::Failed => true,
                _ => false,
            },
            since: entry.since,
            interrupts: match (interrupts, port) {
                (Some(interrupts), _) => interrupts.name(),
                (None, Some(port)) => port.interrupts(),
                (None, None) => "",
            },
            interrupts_count: match (interrupts, port) {
                (Some(Interrupts::Msix { config, queues, .. }), _) => {
                    Some(counts(config) + counts(queues))
                }
                (Some(Interrupts::Edge(_, message)), _) => Some(counts(message)),
                (_, Some(port)) => port.message.as_ref().map(counts),
                _ => None,
            },
            has_fallen_back: entry.watchdog.has_fallen_back,
            resets: entry.resets,
            errors: entry.errors,
            last_error: entry.last_error.map_or("", |error| error.field_name()),
            queues: fixed::Vec::new(),
        };

        if let Some(slot) = slot {
            slot.driver.visit_queues(&mut |queue| {
                // Queues beyond the view's capacity are omitted.
                let _ = view.queues.push(*queue);
            });
        }
        view
    }

    /// The degrees left before an AMD processor throttles. Its sensor is behind the PCI root complex.
    pub fn thermal_margin(&self) -> Option<u8> {
        crate::amd_temperature::thermal_margin(self.setup.config.as_ref())
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        visit(&Usage::of("DRIVERS_MAX", DRIVERS_MAX).used(self.drivers.len() as u64));
        let slots = self.slots.iter().filter(|it| it.message.is_some());
        visit(&usage!(HOT_PLUG_SLOTS_MAX, used: slots.count()));
        let ports = self
            .drivers
            .iter()
            .filter(|slot| slot.kind == network::KIND);
        let ports = ports.count() + self.cards.iter().flatten().count();
        visit(&usage!(NETWORK_PORTS_MAX, used: ports));
        for host in self.controllers.iter().map(|it| &it.host) {
            let units = host.units.borrow();
            if let count @ 1.. = units
                .iter()
                .filter(|it| it.info.borrow().id.is_some())
                .count()
            {
                visit(&usage!(USB_DEVICES_MAX, used: count));
                visit(&host.keys.borrow().occupancy("USB_KEY_EVENTS_MAX"));
            }
        }
    }

    fn find(&self, address: PciAddress) -> Option<usize> {
        let mut entries = self.entries.iter();
        entries.position(|entry| entry.function.address == address)
    }

    fn slot_of(&self, entry: &Entry) -> Option<&SlotEntry> {
        let address = entry.function.address;
        let mut slots = self.slots.iter();
        slots.find(|slot| slot.slot.bridge.address == address)
    }

    fn bridge_driver(&self, entry: &Entry) -> &'static str {
        match entry.function.header {
            HeaderType::Bridge if self.slot_of(entry).is_some() => "pcie-hot-plug",
            HeaderType::Bridge => "pci-bridge",
            _ => "",
        }
    }

    /// Returns disk `index`, or `None` while it is unplugged.
    pub fn disk(&mut self, index: usize) -> Option<&mut dyn Disk> {
        if self.disks.get(index)?.is_some() {
            return Some(self.disks[index].as_mut()?);
        }
        self.driver_mut(block::KIND, index)?.disk()
    }

    /// The virtio console (port 0).
    pub fn console(&mut self) -> Option<&mut dyn Console> {
        self.driver_mut(console::KIND, 0)?.console()
    }

    /// The guest agent's port of the virtio console.
    pub fn agent_port(&mut self) -> Option<&mut dyn Console> {
        self.driver_mut(console::KIND, 0)?.agent_port()
    }

    /// The virtual display, once it can show something.
    pub fn display(&mut self) -> Option<&mut dyn Display> {
        self.driver_mut(gpu::KIND, 0)?.display()
    }

    /// Fills `bytes` with random data. Returns false if no device has enough random bytes available.
    pub fn fill_entropy(&mut self, bytes: &mut [u8]) -> bool {
        (0..ENTROPY_SOURCES_MAX).any(|instance| {
            let driver = self.driver_mut(entropy::KIND, instance);
            let source = driver.and_then(|driver| driver.entropy());
            source.is_some_and(|source| source.take(bytes))
        })
    }

    /// Passes key events to the display, if there is one, and all other events to `other`.
    pub fn route_input(&mut self, keymap: Keymap, other: &mut dyn FnMut(&InputEvent)) {
        if let Some(display) = self.display() {
            display.set_keymap(keymap);
        }
        for instance in 0..INPUT_DEVICES_MAX + self.controllers.len() {
            while let Some(event) = self.next_input(instance) {
                match self.display() {
                    Some(display) if event.class() == InputClass::Keyboard => {
                        display.on_key(&event)
                    }
                    _ => other(&event),
                }
            }
        }
        let leds = self.display().and_then(|display| display.take_leds());
        let Some(leds) = leds else {
            return;
        };
        for instance in 0..INPUT_DEVICES_MAX {
            let driver = self.driver_mut(input::KIND, instance);
            if let Some(device) = driver.and_then(Driver::input) {
                device.set_leds(leds);
            }
        }
    }

    /// The next event of an input source. Controllers are indexed after the virtio devices.
    fn next_input(&mut self, instance: usize) -> Option<InputEvent> {
        match instance.checked_sub(INPUT_DEVICES_MAX) {
            Some(index) => self.controllers[index].host.keys.borrow_mut().pop(),
            None => self
                .driver_mut(input::KIND, instance)?
                .input()?
                .next_event(),
        }
    }
}

fn description(function: &PciFunction) -> &'static str {
    match function.virtio_kind() {
        Some(kind) => class::virtio_name(kind),
        None => class::name(function.class, function.subclass),
    }
}

#[cfg(test)]
mod tests;
