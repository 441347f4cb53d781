//! The life cycle of controllers, and the names of their disks and cards.

use super::Devices;
use super::entry::{DeviceState, DeviceStatus, DeviceView, UnitView, connect_line};
use super::platform::{InterruptSignal, PendingInterrupts, signal_bit};
use crate::controller::card::{Card, PendingCard};
use crate::controller::disk::SharedDisk;
use crate::controller::{ControllerKind, Error, Host, MODEL_ONLY, Result, Task};
use crate::pci::function::{COMMAND_INTX_DISABLE, COMMAND_MASTER, COMMAND_MEMORY};
use crate::pci::msi::{MsiMessage, MsixTable, enable_msi};
use crate::virtio::pci::{PciTransport, QUEUES_MESSAGE};
use crate::virtio::{block, network};
use alloc::boxed::Box;
use alloc::rc::Rc;
use alloc::string::ToString;
use alloc::vec::Vec;
use rayos_base::network_port::NetworkPort;
use rayos_base::task::poll_once;
use rayos_base::time::{Duration, Instant};

/// The maximum number of bytes mapped per BAR.
const REGISTER_BYTES_MAX: u64 = 1 << 20;
/// How long a reboot or power-off waits for disks to flush their caches.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct Controller {
    entry: usize,
    kind: &'static ControllerKind,
    pub host: Rc<Host>,
    /// The running driver, or `None` once the controller is ready for power-off.
    task: Option<Task<'static>>,
    pub interrupt: Interrupt,
    /// The index of the controller's network port.
    port: Option<usize>,
}

pub(crate) enum Interrupt {
    Message(&'static str, MsiMessage),
    Line(u8),
    Polled,
}

fn task(kind: &'static ControllerKind, host: Rc<Host>) -> Option<Task<'static>> {
    Some(Box::pin(async move { (kind.run)(&host).await }))
}

impl Controller {
    /// Whether a network port belongs to the controller or to one of its units.
    fn has_port(&self, port: usize) -> bool {
        let units = self.host.units.borrow();
        self.port == Some(port) || units.iter().any(|it| it.network_port.get() == Some(port))
    }

    pub(crate) fn next_deadline(&self, now: Instant) -> Instant {
        let due = self.host.due.get() + self.host.paused.get();
        due.max(now)
    }
}

impl Devices {
    pub(super) fn controller_of(&self, entry: usize) -> Option<usize> {
        self.controllers.iter().position(|it| it.entry == entry)
    }

    pub(super) fn is_polled(&self, controller: &Controller) -> bool {
        matches!(controller.interrupt, Interrupt::Polled)
            || self.entries[controller.entry].watchdog.has_fallen_back
    }

    pub(super) fn start_controller(
        &mut self,
        entry: usize,
        kind: &'static ControllerKind,
        now: Instant,
    ) -> Result {
        let capabilities = self.prepare_function(entry);
        self.assign_addresses(entry)?;
        let config = self.setup.config.as_ref();
        let platform = self.setup.platform.as_mut();
        let function = &self.entries[entry].function;
        let bars = &self.entries[entry].bars;
        function.update_command(config, COMMAND_MEMORY | COMMAND_INTX_DISABLE, 0);

        let map = &mut |physical, bytes| platform.map(physical, bytes);
        let mut host = Host {
            device: function.device,
            pci_revision: function.revision(config),
            ..Host::default()
        };
        for index in kind.bars {
            let bar = bars.iter().find(|bar| bar.index == *index);
            let bar = bar.ok_or(Error::Lacks("registers in memory"))?;
            host.bars
                .push(map(bar.start, bar.bytes.min(REGISTER_BYTES_MAX) as usize)?);
        }
        if kind.bars.is_empty() {
            host.virtio = Some(PciTransport::find(&capabilities, bars, map)?);
        }

        let table = MsixTable::find(function, &capabilities, bars, map);
        let message = platform.allocate_message(kind.name, InterruptSignal::Queues(entry));
        let interrupt = match (message, table.filter(|_| kind.uses_msix)) {
            (Some(message), Some(table)) => {
                // Virtio has a second entry for its queues.
                let count = 1 + usize::from(host.virtio.is_some());
                table.enable(config, &[message; 2][..count]);
                if let Some(transport) = &mut host.virtio {
                    transport.set_msix(table.entry_count() > QUEUES_MESSAGE);
                }
                Interrupt::Message("msi-x", message)
            }
            (Some(message), None) if enable_msi(config, function, &capabilities, &message) => {
                Interrupt::Message("message", message)
            }
            _ => {
                message
                    .into_iter()
                    .for_each(|it| platform.release_message(it));
                // Drivers that expect MSI-X do not acknowledge INTx interrupts, so they are polled instead.
                let line = (!kind.uses_msix).then(|| connect_line(function, config, platform));
                line.flatten().map_or(Interrupt::Polled, Interrupt::Line)
            }
        };

        let host = Rc::new(host);
        let task = task(kind, host.clone());
        self.controllers.push(Controller {
            entry,
            kind,
            host,
            task,
            interrupt,
            port: None,
        });
        self.entries[entry].set_state(DeviceState::Driven, now, format_args!(""));
        Ok(())
    }

    /// Stops the driver and reclaims all memory; the driver restarts at the next poll.
    pub(super) fn reset_controller(&mut self, index: usize, is_present: bool) {
        let controller = &mut self.controllers[index];
        let config = self.setup.config.as_ref();
        if is_present {
            let function = self.entries[controller.entry].function;
            (controller.kind.halt)(&controller.host);
            function.update_command(config, 0, COMMAND_MASTER);
            // A read flushes the device's posted writes.
            function.is_present(config);
        }
        controller.task = task(controller.kind, controller.host.clone());
        controller.host.reclaim();
        if let Some(card) = controller.port.and_then(|port| self.cards[port].as_mut()) {
            card.detach();
        }
    }

    pub(super) fn remove_controller(&mut self, index: usize, is_present: bool) {
        self.reset_controller(index, is_present);
        let Controller {
            host, interrupt, ..
        } = self.controllers.remove(index);
        host.remove_stale_units();
        self.has_changes = true;
        if let Interrupt::Message(_, message) = interrupt {
            self.setup.platform.release_message(message);
        }
    }

    pub(super) fn poll_controllers(
        &mut self,
        now: Instant,
        signals: &PendingInterrupts,
        is_check_due: bool,
    ) {
        // Iterate backwards, because a failed controller is removed.
        for index in (0..self.controllers.len()).rev() {
            let Controller {
                entry,
                port,
                ref host,
                ref interrupt,
                ..
            } = self.controllers[index];
            let is_polled = self.is_polled(&self.controllers[index]);
            let is_interrupted = match interrupt {
                Interrupt::Message(..) => signals.queues & signal_bit(entry) != 0,
                Interrupt::Line(line) => signals.lines & 1 << line != 0,
                Interrupt::Polled => false,
            };

            if is_interrupted
                && !is_check_due
                && port.is_some()
                && matches!(interrupt, Interrupt::Message(..))
            {
                // Handle frames first; defer the slow register accesses to the end of the tick.
                host.wake();
                continue;
            }

            let result = if is_check_due && !self.is_present(entry) {
                Err(Error::Gone)
            } else {
                self.run(index, now, is_interrupted || is_polled || is_check_due)
            };
            result.unwrap_or_else(|error| self.on_controller_error(entry, error, now));
        }
    }

    /// Submits new requests. Returns true if work is pending for the next tick.
    pub(super) fn prepare_controllers_for_sleep(&mut self, now: Instant) -> bool {
        let mut has_more = false;
        for index in (0..self.controllers.len()).rev() {
            let entry = self.controllers[index].entry;
            let was_up = self.controllers[index].host.is_link_up.get();
            let result = self.run(index, now, false).and_then(|()| {
                let controller = &self.controllers[index];
                let mut ports = (0..self.cards.len()).filter(|it| controller.has_port(*it));
                ports.try_fold(false, |has_work, port| match &mut self.cards[port] {
                    Some(card) => Ok(card.prepare_sleep(now)? || has_work),
                    None => Ok(has_work),
                })
            });
            let host = &self.controllers[index].host;
            has_more |= result != Ok(false)
                || host.is_link_up.get() != was_up
                || !host.keys.borrow().is_empty();
            if let Err(error) = result {
                self.on_controller_error(entry, error, now);
            }
        }
        has_more
            || self
                .disks
                .iter()
                .flatten()
                .any(|disk| disk.0.has_completions())
    }

    /// Polls a driver if it was interrupted or its deadline has passed.
    fn run(&mut self, index: usize, now: Instant, is_interrupted: bool) -> Result {
        let controller = &mut self.controllers[index];
        let driver_now = now - controller.host.paused.get();
        if !is_interrupted && driver_now < controller.host.due.get() {
            return Ok(());
        }

        let host = controller.host.clone();
        let entry = controller.entry;
        host.now.set(driver_now);
        host.due.set(Instant::FAR_FUTURE);
        host.is_interrupted.set(is_interrupted);

        let mut result = Ok(());
        if let Some(ended) = controller.task.as_mut().and_then(poll_once) {
            controller.task = None;
            result = ended;
        }

        if host.wants_dma.take() {
            self.entries[entry].function.update_command(
                self.setup.config.as_ref(),
                COMMAND_MASTER,
                0,
            );
        }
        if host.is_probed() {
            host.remove_stale_units();
        }
        for (level, note) in host.log_lines.take() {
            self.log(entry, level, now, format_args!("{note}"));
        }
        self.has_changes |= host.has_changes.take();
        result
    }

    fn is_present(&self, entry: usize) -> bool {
        self.entries[entry]
            .function
            .is_present(self.setup.config.as_ref())
    }

    fn on_controller_error(&mut self, entry: usize, error: Error, now: Instant) {
        match error {
            _ if !self.is_present(entry) => {
                self.on_removed(entry, "was removed without warning", false, now)
            }
            Error::Protocol(error) => self.on_protocol_error(entry, error, now),
            error => self.fail_start(entry, &error, now),
        }
    }

    /// The lowest unused instance number of a virtio type. Non-virtio disks and NICs use the same numbering.
    pub(super) fn free_instance(&self, kind: u16) -> usize {
        let is_taken = |instance: &usize| match kind {
            block::KIND if self.disks.get(*instance).is_some_and(Option::is_some) => true,
            network::KIND if self.cards.get(*instance).is_some_and(Option::is_some) => true,
            _ => self
                .drivers
                .iter()
                .any(|it| (it.kind, it.instance) == (kind, *instance)),
        };
        (0..usize::MAX).take_while(is_taken).count()
    }

    /// Names new disks and cards. The order does not depend on which of them was ready first.
    pub(super) fn assign_names(&mut self, now: Instant) {
        // Leave a removed disk's name unused for a tick, so that a new disk is not mistaken for the old one.
        let is_removed = |disk: &SharedDisk| disk.0.is_removed();
        self.has_changes = self.disks.iter().flatten().any(is_removed);
        if self.has_changes {
            for disk in &mut self.disks {
                disk.take_if(|disk| disk.0.is_removed() && !disk.0.has_completions());
            }
            return;
        }

        // Fixed disks are named before removable ones.
        let hosts: Vec<_> = self
            .controllers
            .iter()
            .map(|it| (it.entry, it.host.clone()))
            .collect();
        for is_removable in [false, true] {
            for unit in hosts
                .iter()
                .flat_map(|(_, host)| host.units.borrow().clone())
            {
                let disk = unit
                    .disk
                    .borrow()
                    .clone()
                    .filter(|it| it.name.get().is_empty());
                let Some(disk) = disk.filter(|it| it.geometry.is_removable == is_removable) else {
                    continue;
                };
                let instance = self.free_instance(block::KIND);
                match block::NAMES.get(instance) {
                    Some(name) => {
                        self.disks[instance]
                            .insert(SharedDisk(disk))
                            .0
                            .name
                            .set(name);
                        unit.info.borrow_mut().reason.clear();
                    }
                    None => unit.info.borrow_mut().reason = Error::TooMany("DISKS_MAX").to_string(),
                }
            }
        }

        for (entry, host) in &hosts {
            if let Err(error) = self.name_card(*entry, host) {
                self.fail_start(*entry, &error, now);
            }
        }

        for (_, host) in &hosts {
            for unit in host.units.borrow().iter() {
                let Some(card) = unit.card.take() else {
                    continue;
                };
                match self.attach_card(unit.network_port.get(), host, card) {
                    Ok(port) => unit.network_port.set(Some(port)),
                    Err(error) => unit.set_idle(error.to_string()),
                }
            }
        }
    }

    fn name_card(&mut self, entry: usize, host: &Rc<Host>) -> Result {
        if let Some((index, card)) = self.controller_of(entry).zip(host.card.take()) {
            let port = self.attach_card(self.controllers[index].port, host, card)?;
            self.controllers[index].port = Some(port);
        }
        Ok(())
    }

    /// Attaches a card to the port that it had before a reset, or else to a vacant or a new one. Returns the port.
    fn attach_card(
        &mut self,
        port: Option<usize>,
        host: &Rc<Host>,
        card: PendingCard,
    ) -> Result<usize> {
        let is_vacant = |port: &usize| {
            self.cards[*port].is_some() && !self.controllers.iter().any(|it| it.has_port(*port))
        };
        let port = port.or_else(|| (0..self.cards.len()).find(is_vacant));
        let port = port.unwrap_or_else(|| self.free_instance(network::KIND));
        let name = network::NAMES
            .get(port)
            .ok_or(Error::TooMany("NETWORK_PORTS_MAX"))?;
        self.cards[port]
            .get_or_insert_with(|| Box::new(Card::new(name)))
            .attach(host.clone(), card)?;
        Ok(port)
    }

    /// Flushes and stops the disks before a reboot or power-off.
    pub fn shut_down(&mut self, clock: &mut dyn FnMut() -> Instant) {
        let end = clock() + SHUTDOWN_TIMEOUT;
        while self.controllers.iter().any(|it| it.task.is_some()) && clock() < end {
            for index in 0..self.controllers.len() {
                self.controllers[index].host.is_powering_off.set(true);
                // Errors do not prevent power-off.
                let _ = self.run(index, clock(), true);
            }
        }
    }

    /// The name of a controller's card.
    pub(super) fn card_name(&self, entry: usize) -> Option<&'static str> {
        let port = self.controllers[self.controller_of(entry)?].port?;
        Some(self.cards[port].as_ref()?.info().name)
    }

    pub(super) fn view_controller(
        &self,
        index: usize,
        view: &mut DeviceView,
        units: &mut Vec<UnitView>,
    ) {
        let Controller {
            entry,
            kind,
            host,
            interrupt,
            ..
        } = &self.controllers[index];

        view.driver = kind.name;
        view.label = self.card_name(*entry).unwrap_or_default();
        (view.interrupts, view.interrupts_count) = match interrupt {
            Interrupt::Message(name, message) => (*name, Some(self.setup.platform.count(message))),
            Interrupt::Line(_) => ("intx", None),
            Interrupt::Polled => ("polled", None),
        };

        if !host.is_probed() {
            view.state = DeviceStatus::Starting;
        }
        if let Some(status) = host.link_status.get().filter(|_| !host.is_link_up.get()) {
            view.add_note(&alloc::format!("no link, status {status:#x}"));
        }
        if host.is_model_only.get() {
            view.add_note(MODEL_ONLY);
        }

        view.errors += host.unit_errors.get();
        if let ("", Some(error)) = (view.last_error, host.last_unit_error.get()) {
            view.last_error = error.field_name();
        }

        units.extend(host.units.borrow().iter().map(|unit| UnitView {
            controller: view.address.to_string(),
            ..unit.view()
        }));
    }
}
