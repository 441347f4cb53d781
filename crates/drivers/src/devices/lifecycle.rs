//! The life cycle of a device: discovery, start, reset and removal.

use super::entry::{DeviceLink, DeviceState, Entry, Interrupts};
use super::platform::{InterruptSignal, PendingInterrupts, Platform, signal_bit};
use super::{Devices, DriverSlot, driver, undriven};
use crate::devices::driver::DeviceEvent;
use crate::limits::{DRIVERS_MAX, HOT_PLUG_SLOTS_MAX};
use crate::pci::assign::{BridgeWindows, assign_bars, bridge_windows};
use crate::pci::config::ConfigSpace;
use crate::pci::enumerate::{BusRange, visit_card};
use crate::pci::function::{
    COMMAND_INTX_DISABLE, COMMAND_MASTER, COMMAND_MEMORY, Capabilities, HeaderType, PciFunction,
};
use crate::pci::hot_plug::{HotPlugSlot, SlotEvent, is_point_to_point};
use crate::pci::msi::{MsiMessage, MsixTable, disable_messages, enable_msi};
use crate::pci::{bars, class, power};
use crate::virtio::mmio::MmioTransport;
use crate::virtio::transport::{ProtocolError, STATUS_GONE, STATUS_NEEDS_RESET, StartError};
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::fmt;
use rayos_base::log::Level;
use rayos_base::time::{Duration, Instant};

/// How long to wait for a device to reset. All devices seen so far take less than a millisecond.
const RESET_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct SlotEntry {
    pub slot: HotPlugSlot,
    /// The port's interrupt. A port without one is polled once a second.
    pub message: Option<MsiMessage>,
}

impl SlotEntry {
    /// Finds the function's hot-plug slot, if it has one.
    pub(crate) fn find(
        config: &dyn ConfigSpace,
        platform: &mut dyn Platform,
        function: &PciFunction,
        number: usize,
    ) -> Option<Self> {
        let capabilities = Capabilities::read(config, function);
        let slot = HotPlugSlot::find(config, function, &capabilities)?;
        let on = COMMAND_MEMORY | COMMAND_MASTER | COMMAND_INTX_DISABLE;
        function.update_command(config, on, 0);
        disable_messages(config, function, &capabilities);
        let message = (number < HOT_PLUG_SLOTS_MAX)
            .then_some(InterruptSignal::Slot(number))
            .and_then(|signal| platform.allocate_message("pcie slot", signal))
            .and_then(|message| {
                if connect(config, platform, function, &capabilities, &message) {
                    Some(message)
                } else {
                    platform.release_message(message);
                    None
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
    let bars = bars::read_assigned(config, function);
    let map = &mut |physical, bytes| platform.map(physical, bytes);
    if let Some(table) = MsixTable::find(function, capabilities, &bars, map) {
        table.enable(config, &[*message]);
        return true;
    }
    enable_msi(config, function, capabilities, message)
}

impl Devices {
    /// Adds a function to the table, and starts it if it has a driver.
    pub(super) fn add(&mut self, function: PciFunction, now: Instant) {
        let index = self.allocate_entry(function, now);
        if function.virtio_kind().is_some() {
            return self.start(index, now);
        }

        let config = self.setup.config.as_ref();
        let platform = self.setup.platform.as_ref();
        let impact = undriven::impact(&function, config, platform);
        let entry = &mut self.entries[index];
        entry.may_hide_disks = undriven::may_hide_disks(&function, config, platform);
        if function.header == HeaderType::Bridge {
            match BusRange::read(config, &function) {
                Some(_) => entry.set_state(DeviceState::Driven, now, format_args!("")),
                None => entry.set_state(
                    DeviceState::Failed,
                    now,
                    format_args!("the firmware assigned no bus number"),
                ),
            }
            return self.watch_slot(&function);
        }

        let has_driver = driver::controller_for(&function).is_some();
        if has_driver && impact.is_some() {
            return self.start(index, now);
        }
        undriven::quiesce(&function, config);
        if has_driver {
            // Every chipset has a SATA controller; skip it if nothing is attached, to save time and memory.
            return entry.set_state(DeviceState::Idle, now, format_args!("no disk attached"));
        }

        entry.needs_driver = impact.is_some();
        match impact {
            _ if class::needs_no_driver(function.class, function.subclass) => {
                entry.set_state(DeviceState::Idle, now, format_args!("needs no driver"));
            }
            Some(impact) => {
                entry.set_state(DeviceState::Idle, now, format_args!("no driver; {impact}"))
            }
            None => entry.set_state(DeviceState::Idle, now, format_args!("no driver")),
        }
    }

    /// Returns the table entry for a PCI function: the one that had its address, or else a new one.
    fn allocate_entry(&mut self, function: PciFunction, now: Instant) -> usize {
        let entry = Entry::new(function, now);
        if let Some(index) = self.find(function.address) {
            self.entries[index] = Entry {
                resets: self.entries[index].resets,
                ..entry
            };
            return index;
        }
        self.entries.push(entry);
        self.entries.len() - 1
    }

    /// Starts a device, if there is a driver for it.
    pub(super) fn start(&mut self, index: usize, now: Instant) {
        self.log(index, Level::Info, now, format_args!("is starting"));
        if let Some(kind) = driver::controller_for(&self.entries[index].function) {
            let started = self.start_controller(index, kind, now);
            return started.unwrap_or_else(|error| self.fail_start(index, &error, now));
        }

        let entry = &mut self.entries[index];
        let number = entry.function.virtio_kind().unwrap_or_default();
        let kind = self.setup.kinds.iter().find(|kind| kind.number == number);
        let Some(kind) = kind else {
            entry.needs_driver = true;
            let reason = format_args!("no driver for this kind of virtio device");
            return entry.set_state(DeviceState::Idle, now, reason);
        };

        let made = self.driver_for(kind.number, kind.make);
        let Some(driver) = made else {
            let error = StartError::TooMany(kind.limit);
            return self.fail_start(index, &error, now);
        };

        let name = self.drivers[driver].driver.name();
        self.drivers[driver].entry = Some(index);
        self.entries[index].driver = Some(driver);

        let function = self.entries[index].function;
        let linked = match function.address.mmio_number() {
            Some(number) => self.link_mmio(index, number, name),
            None => self.link_on_bus(index, name),
        };
        match linked {
            Ok(()) => self.request_reset(index, now),
            Err(error) => self.fail_start(index, &error, now),
        }
    }

    /// Undoes what the firmware may have left in a function and on the path to it. Returns its capabilities.
    pub(super) fn prepare_function(&self, index: usize) -> Capabilities {
        let config = self.setup.config.as_ref();
        let function = &self.entries[index].function;
        let bus = function.address.bus();
        let functions = self.entries.iter().map(|it| &it.function);
        for bridge in functions.filter(|it| it.header == HeaderType::Bridge) {
            let Some(buses) = BusRange::read(config, bridge).filter(|it| it.contains(bus)) else {
                continue;
            };
            // Firmware enables only the bridges to devices that it uses itself.
            bridge.update_command(config, COMMAND_MEMORY | COMMAND_MASTER, 0);
            if buses.first == bus && is_point_to_point(config, bridge) {
                // With ASPM, many cards hang unless their driver has chip-specific workarounds. The card goes first.
                visit_card(config, bus, &mut |it| power::disable_aspm(config, &it));
                power::disable_aspm(config, bridge);
            }
        }
        let capabilities = Capabilities::read(config, function);
        disable_messages(config, function, &capabilities);
        capabilities
    }

    fn link_on_bus(&mut self, index: usize, source: &'static str) -> Result<(), StartError> {
        let capabilities = self.prepare_function(index);
        self.ensure_addresses(index, &capabilities)?;
        let config = self.setup.config.as_ref();
        let platform = self.setup.platform.as_mut();
        self.entries[index].link(config, platform, &capabilities, index, source)
    }

    /// Returns the index of an idle driver for this device type, creating one if there is none.
    fn driver_for(
        &mut self,
        kind: u16,
        make: fn(usize) -> Option<Box<dyn super::Driver>>,
    ) -> Option<usize> {
        let mut drivers = self.drivers.iter();
        let idle = drivers.position(|slot| slot.kind == kind && slot.entry.is_none());
        if idle.is_some() || self.drivers.len() == DRIVERS_MAX {
            return idle;
        }
        let instance = self.free_instance(kind);
        let driver = make(instance)?;
        self.drivers.push(DriverSlot {
            kind,
            instance,
            driver,
            entry: None,
        });
        Some(self.drivers.len() - 1)
    }

    /// Reads the BARs, and assigns addresses if the firmware has not.
    fn ensure_addresses(
        &mut self,
        index: usize,
        capabilities: &Capabilities,
    ) -> Result<(), StartError> {
        let config = self.setup.config.as_ref();
        let function = self.entries[index].function;
        self.entries[index].bars = bars::read_assigned(config, &function);
        if self.entries[index].has_addresses(capabilities) {
            return Ok(());
        }
        self.assign_addresses(index)
    }

    /// Sizes the BARs, and assigns addresses to those that have none.
    pub(super) fn assign_addresses(&mut self, index: usize) -> Result<(), StartError> {
        let config = self.setup.config.as_ref();
        let function = self.entries[index].function;
        self.entries[index].bars = bars::probe_all(config, &function);
        if self.entries[index].bars.iter().all(|bar| bar.start != 0) {
            return Ok(());
        }

        let bus = self.entries[index].function.address.bus();
        let windows = self.windows_of_bus(bus);
        let mut bars = self.entries[index].bars.clone();

        // To avoid overlaps, read the BARs of all other devices on the bus. Sizing them would turn off their decoding,
        // and one may be the frame buffer or a bridge.
        for other in 0..self.entries.len() {
            let entry = &mut self.entries[other];
            let is_neighbour = other != index && entry.function.address.bus() == bus;
            let is_known = !entry.bars.is_empty() || entry.link.is_some();
            if is_neighbour && !is_known && entry.state != DeviceState::Gone {
                entry.bars = bars::read_assigned(config, &entry.function);
            }
        }

        let is_taken = |start: u64, end: u64| {
            let others = self.entries.iter().enumerate();
            let others = others.filter(|(other, entry)| {
                let is_neighbour = entry.function.address.bus() == bus;
                *other != index && is_neighbour && entry.state != DeviceState::Gone
            });
            let mut bars = others.flat_map(|(_, entry)| &entry.bars);
            let other = bars.find(|bar| bar.start != 0 && bar.start < end && start < bar.end());
            other.map(|bar| bar.end())
        };

        if !assign_bars(config, &function, &mut bars, &windows, &is_taken) {
            return Err(StartError::Lacks("address space in the bridge's windows"));
        }
        self.entries[index].bars = bars;
        Ok(())
    }

    fn windows_of_bus(&self, bus: u8) -> BridgeWindows {
        let config = self.setup.config.as_ref();
        let bridge = self.entries.iter().find(|entry| {
            let is_bridge = entry.function.header == HeaderType::Bridge;
            let buses = BusRange::read(config, &entry.function).filter(|_| is_bridge);
            buses.is_some_and(|buses| buses.first == bus)
        });
        match bridge {
            Some(entry) => bridge_windows(config, &entry.function),
            None => self.setup.windows.clone(),
        }
    }

    fn request_reset(&mut self, index: usize, now: Instant) {
        let until = now + RESET_TIMEOUT;
        let entry = &mut self.entries[index];
        entry.state = DeviceState::Resetting { until };
        if let Some(link) = &mut entry.link {
            link.transport.set_status(0);
        }
        self.continue_reset(index, now);
    }

    /// Checks on a device that is resetting, and attaches its driver once the reset is complete.
    pub(super) fn continue_reset(&mut self, index: usize, now: Instant) {
        let entry = &mut self.entries[index];
        let (DeviceState::Resetting { until }, Some(link)) = (entry.state, &mut entry.link) else {
            return;
        };
        match link.transport.status() {
            STATUS_GONE => self.on_removed(index, "stopped responding", false, now),
            0 => self.attach(index, now),
            _ if now >= until => self.fail_start(index, &StartError::ResetTimeout, now),
            _ => {}
        }
    }

    fn attach(&mut self, index: usize, now: Instant) {
        let entry = &mut self.entries[index];
        let (Some(driver), Some(link)) = (entry.driver, &entry.link) else {
            return;
        };
        let transport = link.transport.duplicate();
        let driver = &mut self.drivers[driver].driver;
        // First take back the buffers from before the reset.
        driver.reclaim();
        match driver.attach(transport, now) {
            Ok(()) => {
                entry.state = DeviceState::Driven;
                entry.since = now;
            }
            Err(error) => self.fail_start(index, &error, now),
        }
    }

    /// Marks a device that could not be started as failed.
    pub(super) fn fail_start(&mut self, index: usize, error: &StartError, now: Instant) {
        if let StartError::Protocol(error) = error {
            self.entries[index].last_error = Some(*error);
            self.entries[index].errors += 1;
            self.entries[index].recent_errors.record(now);
        }
        self.detach(index, true);
        self.entries[index].set_state(DeviceState::Failed, now, format_args!("{error}"));
        self.log(
            index,
            Level::Warn,
            now,
            format_args!("failed to start: {error}"),
        );
    }

    /// Handles the removal of a device; `is_present` says whether it still responds.
    pub(super) fn on_removed(
        &mut self,
        index: usize,
        reason: &str,
        is_present: bool,
        now: Instant,
    ) {
        self.log(index, Level::Warn, now, format_args!("{reason}"));
        let label = self.label(index);
        self.detach(index, is_present);
        let name = if label.is_empty() { "it" } else { label };
        self.entries[index].set_state(DeviceState::Gone, now, format_args!("{name} {reason}"));
    }

    /// Detaches the driver and releases all resources of the device.
    pub(super) fn detach(&mut self, index: usize, is_present: bool) {
        if let Some(controller) = self.controller_of(index) {
            self.remove_controller(controller, is_present);
        }
        let driver = self.entries[index].driver;
        if let Some(driver) = driver {
            self.drivers[driver].driver.stop();
        }
        let config = &self.setup.config;
        let platform = &mut self.setup.platform;
        let entry = &mut self.entries[index];
        if let Some(link) = entry.link.as_mut().filter(|_| is_present) {
            link.transport.set_status(0);
        }
        // After this the device cannot access memory, whether it has completed its reset or
        // not.
        entry.unlink(config.as_ref(), platform.as_mut(), is_present);
        entry.driver = None;
        if let Some(driver) = driver {
            self.drivers[driver].driver.reclaim();
            self.drivers[driver].entry = None;
        }
    }

    /// Resets a running device.
    pub(super) fn begin_reset(&mut self, index: usize, now: Instant, reason: fmt::Arguments<'_>) {
        self.log(index, Level::Warn, now, reason);
        let entry = &mut self.entries[index];
        entry.resets += 1;
        entry.set_state(DeviceState::Driven, now, reason);
        if let Some(driver) = entry.driver {
            self.drivers[driver].driver.stop();
        }
        match self.controller_of(index) {
            Some(controller) => self.reset_controller(controller, true),
            None => self.request_reset(index, now),
        }
    }

    /// Resets a device after a protocol error, or disables it after `DEVICE_ERRORS_MAX` of
    /// them.
    pub(super) fn on_protocol_error(&mut self, index: usize, error: ProtocolError, now: Instant) {
        let entry = &mut self.entries[index];
        entry.errors += 1;
        entry.last_error = Some(error);
        entry.recent_errors.record(now);
        if entry.recent_errors.is_within_limit() {
            return self.begin_reset(
                index,
                now,
                format_args!("was reset after a protocol error: {error}"),
            );
        }
        self.log(
            index,
            Level::Error,
            now,
            format_args!("was disabled after too many protocol errors: {error}"),
        );
        self.detach(index, true);
        let reason = format_args!("too many protocol errors: {error}; device reset tries again");
        self.entries[index].set_state(DeviceState::Failed, now, reason);
    }

    pub(super) fn poll_driven(
        &mut self,
        index: usize,
        now: Instant,
        signals: &PendingInterrupts,
        is_check_due: bool,
    ) {
        let entry = &mut self.entries[index];
        let (Some(driver), Some(link)) = (entry.driver, &mut entry.link) else {
            return;
        };

        let is_in = |bits: u64| bits & signal_bit(index) != 0;
        let cause = match &link.interrupts {
            _ if entry.watchdog.has_fallen_back => link.transport.take_interrupt_cause(),
            Interrupts::Msix { .. } => u8::from(is_in(signals.configs)) << 1,
            Interrupts::Line(line) if signals.lines & 1 << line == 0 => 0,
            Interrupts::Edge(..) if !is_in(signals.queues) && !is_check_due => 0,
            _ => link.transport.take_interrupt_cause(),
        };
        let event = DeviceEvent {
            has_config_changed: cause & 2 != 0,
        };

        if is_check_due || event.has_config_changed {
            match link.transport.status() {
                STATUS_GONE => {
                    return self.on_removed(index, "was removed without warning", false, now);
                }
                status if status & STATUS_NEEDS_RESET != 0 => {
                    let reason = format_args!("was reset at its own request");
                    return self.begin_reset(index, now, reason);
                }
                _ => {}
            }
        }

        if let Err(error) = self.drivers[driver].driver.poll(now, event) {
            self.on_protocol_error(index, error, now);
        }
    }

    pub(super) fn log(
        &self,
        index: usize,
        level: Level,
        now: Instant,
        message: fmt::Arguments<'_>,
    ) {
        let entry = &self.entries[index];
        let label = self.label(index);
        let address = entry.function.address;
        let name = super::description(&entry.function);
        let separator = if label.is_empty() { "" } else { " " };
        let text = format_args!("{name} {address}{separator}{label} {message}");
        self.setup.platform.log(now, level, text);
    }

    fn label(&self, index: usize) -> &'static str {
        match self.entries[index].driver {
            Some(driver) => self.drivers[driver].driver.label(),
            None => self.card_name(index).unwrap_or_default(),
        }
    }

    fn watch_slot(&mut self, function: &PciFunction) {
        let number = self.slots.len();
        let config = &self.setup.config;
        let platform = &mut self.setup.platform;
        let found = SlotEntry::find(config.as_ref(), platform.as_mut(), function, number);
        self.slots.extend(found);
    }

    fn transport_of(&self, number: u8) -> Result<MmioTransport, StartError> {
        let region = self.setup.mapped[usize::from(number)];
        let registers = self.setup.platform.map(region.address, region.bytes)?;
        MmioTransport::find(registers).ok_or(StartError::Gone)
    }

    pub(super) fn find_mmio(&self, now: Instant) -> Vec<PciFunction> {
        let regions = (0..).zip(&self.setup.mapped);
        let found = regions.filter_map(|(number, region)| {
            let transport = self.transport_of(number).inspect_err(|_| {
                let text = format_args!("no virtio device at {:#x}", region.address);
                self.setup.platform.log(now, Level::Warn, text);
            });
            Some(PciFunction::mmio(number, transport.ok()?.kind))
        });
        found.collect()
    }

    pub(super) fn link_mmio(
        &mut self,
        index: usize,
        number: u8,
        source: &'static str,
    ) -> Result<(), StartError> {
        let transport = self.transport_of(number)?;
        transport.check_version()?;
        let line = self.setup.mapped[usize::from(number)].line;
        let platform = self.setup.platform.as_mut();
        let edge = platform.connect_edge(source, line, InterruptSignal::Queues(index));
        self.entries[index].link = Some(DeviceLink {
            transport: Box::new(transport),
            interrupts: edge.map_or(Interrupts::Polled, |it| Interrupts::Edge(line, it)),
        });
        Ok(())
    }

    /// Handles the events of hot-plug slots that raised an interrupt. If `is_check_due`, checks every slot.
    pub(super) fn poll_slots(&mut self, now: Instant, signalled: u64, is_check_due: bool) {
        for index in 0..self.slots.len() {
            let is_powering_up = self.slots[index].slot.next_deadline().is_some();
            if signalled & signal_bit(index) == 0 && !is_check_due && !is_powering_up {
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
        let mut found = Vec::new();
        visit_card(self.setup.config.as_ref(), bus, &mut |it| found.push(it));
        for function in &found {
            let address = function.address;
            let description = super::description(function);
            let text = format_args!("{description} {address} was plugged in");
            self.setup.platform.log(now, Level::Info, text);
            self.add(*function, now);
        }
    }

    /// Removes all devices downstream of a slot. `is_present` says whether they still respond.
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
