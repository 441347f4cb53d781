//! An entry of the device table, and its snapshot for reports.

use super::health::DiskHealth;
use super::interrupt_watchdog::InterruptWatchdog;
use super::platform::{InterruptSignal, Platform};
use crate::limits::{DEVICE_ERRORS_MAX, DEVICE_QUEUES_SHOWN_MAX, DEVICE_REASON_BYTES};
use crate::pci::bars::Bars;
use crate::pci::class;
use crate::pci::config::{ConfigSpace, PciAddress};
use crate::pci::function::{
    COMMAND_INTX_DISABLE, COMMAND_MASTER, COMMAND_MEMORY, Capabilities, PciFunction,
};
use crate::pci::msi::{MsiMessage, MsixTable};
use crate::virtio::pci::{PciTransport, QUEUES_MESSAGE};
use crate::virtio::queue::QueueView;
use crate::virtio::transport::{InterruptTransport, ProtocolError, StartError};
use alloc::boxed::Box;
use alloc::string::String;
use core::fmt::{self, Write};
use rayos_base::fixed::{Text, Vec};
use rayos_base::network_port::{NetworkPort, NicCounters, NicInfo};
use rayos_base::time::{Duration, Instant};

/// Protocol errors stop counting towards `DEVICE_ERRORS_MAX` after this long without another.
pub(crate) const ERRORS_EXPIRE_AFTER: Duration = Duration::from_secs(3600);

/// The protocol errors of a device or unit that have not expired.
#[derive(Default)]
pub(crate) struct RecentErrors {
    count: usize,
    last_at: Instant,
}

impl RecentErrors {
    pub(crate) fn record(&mut self, now: Instant) {
        if now.since(self.last_at) >= ERRORS_EXPIRE_AFTER {
            self.count = 0;
        }
        self.count += 1;
        self.last_at = now;
    }

    pub(crate) const fn is_within_limit(&self) -> bool {
        self.count <= DEVICE_ERRORS_MAX
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum DeviceState {
    /// No driver is available or needed.
    Idle,
    Driven,
    /// The device has not yet completed its reset.
    Resetting {
        until: Instant,
    },
    /// Failed to start, or had too many protocol errors.
    Failed,
    /// The device was unplugged.
    Gone,
}

named_enum! {
    /// The state of a device or unit, as reported to the rest of the kernel.
    #[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
    pub enum DeviceStatus {
        #[default]
        Idle => "idle",
        Starting => "starting",
        Driven => "active",
        Failed => "failed",
        Gone => "gone",
    }
}

impl DeviceState {
    pub(crate) const fn status(self) -> DeviceStatus {
        match self {
            Self::Idle => DeviceStatus::Idle,
            Self::Driven => DeviceStatus::Driven,
            Self::Resetting { .. } => DeviceStatus::Starting,
            Self::Failed => DeviceStatus::Failed,
            Self::Gone => DeviceStatus::Gone,
        }
    }
}

/// How a device signals events.
pub(crate) enum Interrupts {
    Msix {
        table: MsixTable,
        config: MsiMessage,
        queues: MsiMessage,
    },
    Line(u8),
    /// A dedicated I/O APIC input.
    Edge(u32, MsiMessage),
    /// No interrupt is available.
    Polled,
}

/// The resources that a device uses while a driver runs it.
pub(crate) struct DeviceLink {
    pub transport: Box<dyn InterruptTransport>,
    pub interrupts: Interrupts,
}

pub(crate) struct Entry {
    pub function: PciFunction,
    pub state: DeviceState,
    pub reason: StateReason,
    /// Whether the device would be useful if it had a driver.
    pub needs_driver: bool,
    /// Whether the device is a SATA controller whose RAID mode seems to hide disks.
    pub may_hide_disks: bool,
    pub since: Instant,
    /// The index of the device's driver.
    pub driver: Option<usize>,
    pub link: Option<DeviceLink>,
    pub watchdog: InterruptWatchdog,
    /// The device's BARs. They are empty until the device is started.
    pub bars: Bars,
    pub resets: u64,
    pub errors: u64,
    pub recent_errors: RecentErrors,
    pub last_error: Option<ProtocolError>,
}

impl Entry {
    pub(crate) fn new(function: PciFunction, now: Instant) -> Self {
        Self {
            function,
            state: DeviceState::Idle,
            reason: StateReason::new(),
            needs_driver: false,
            may_hide_disks: false,
            since: now,
            driver: None,
            link: None,
            watchdog: InterruptWatchdog::default(),
            bars: Bars::new(),
            resets: 0,
            errors: 0,
            recent_errors: RecentErrors::default(),
            last_error: None,
        }
    }

    pub(crate) fn set_state(
        &mut self,
        state: DeviceState,
        now: Instant,
        reason: fmt::Arguments<'_>,
    ) {
        self.state = state;
        self.since = now;
        self.reason = StateReason::format(reason);
    }

    /// Whether all BARs that the driver needs have an address.
    pub(crate) fn has_addresses(&self, capabilities: &Capabilities) -> bool {
        let mut needed = capabilities.needed_bars();
        needed.all(|index| self.bars.iter().any(|bar| bar.index == index))
    }

    /// Maps the device's registers and sets up its interrupts.
    pub(crate) fn link(
        &mut self,
        config: &dyn ConfigSpace,
        platform: &mut dyn Platform,
        capabilities: &Capabilities,
        index: usize,
        source: &'static str,
    ) -> Result<(), StartError> {
        const WHOLE_BYTES_MAX: u64 = 64 << 10;

        let on = COMMAND_MEMORY | COMMAND_MASTER | COMMAND_INTX_DISABLE;
        self.function.update_command(config, on, 0);
        for bar in &self.bars {
            if bar.bytes <= WHOLE_BYTES_MAX && bar.start != 0 {
                // Map the whole BAR once, so that its parts need no mappings of their own. If
                // that fails, mapping the parts reports the error.
                let _ = platform.map(bar.start, bar.bytes as usize);
            }
        }

        let map = &mut |physical, bytes| platform.map(physical, bytes);
        let function = &self.function;
        let mut transport = PciTransport::find(capabilities, &self.bars, map)?;
        let table = MsixTable::find(function, capabilities, &self.bars, map);
        let interrupts = match table.filter(|table| table.entry_count() > QUEUES_MESSAGE) {
            Some(table) => connect_msix(table, config, platform, index, source),
            None => connect_line(&self.function, config, platform)
                .map_or(Interrupts::Polled, Interrupts::Line),
        };

        transport.set_msix(matches!(interrupts, Interrupts::Msix { .. }));
        self.link = Some(DeviceLink {
            transport: Box::new(transport),
            interrupts,
        });
        Ok(())
    }

    /// Releases the interrupts. If the device is still present, also disables its bus mastering and interrupts.
    pub(crate) fn unlink(
        &mut self,
        config: &dyn ConfigSpace,
        platform: &mut dyn Platform,
        is_present: bool,
    ) {
        if is_present && self.function.address.mmio_number().is_none() {
            let off = COMMAND_MASTER | COMMAND_MEMORY;
            self.function
                .update_command(config, COMMAND_INTX_DISABLE, off);
        }
        self.watchdog = InterruptWatchdog::default();
        let Some(link) = self.link.take() else {
            return;
        };
        if let Interrupts::Edge(line, message) = link.interrupts {
            platform.release_edge(line, message);
        }
        if let Interrupts::Msix {
            table,
            config: first,
            queues,
        } = link.interrupts
        {
            if is_present {
                table.disable(config);
            }
            platform.release_message(first);
            platform.release_message(queues);
        }
    }
}

fn connect_msix(
    table: MsixTable,
    config: &dyn ConfigSpace,
    platform: &mut dyn Platform,
    index: usize,
    source: &'static str,
) -> Interrupts {
    let Some(first) = platform.allocate_message(source, InterruptSignal::Config(index)) else {
        return Interrupts::Polled;
    };
    let Some(second) = platform.allocate_message(source, InterruptSignal::Queues(index)) else {
        platform.release_message(first);
        return Interrupts::Polled;
    };
    table.enable(config, &[first, second]);
    Interrupts::Msix {
        table,
        config: first,
        queues: second,
    }
}

pub(crate) fn connect_line(
    function: &PciFunction,
    config: &dyn ConfigSpace,
    platform: &mut dyn Platform,
) -> Option<u8> {
    let line = platform.connect_line(function.interrupt_line(config)?)?;
    function.update_command(config, 0, COMMAND_INTX_DISABLE);
    // A line that was stuck gets another try.
    platform.unmask_line(line);
    Some(line)
}

impl Interrupts {
    pub(crate) const fn name(&self) -> &'static str {
        match self {
            Self::Msix { .. } => "msi-x",
            Self::Line(_) => "intx",
            Self::Edge(..) => "line",
            Self::Polled => "polled",
        }
    }
}

#[derive(Clone, Debug, Default)]
pub struct DevicesView {
    pub devices: alloc::vec::Vec<DeviceView>,
    pub units: alloc::vec::Vec<UnitView>,
    /// The network ports, in the order of their names.
    pub ports: alloc::vec::Vec<PortView>,
    /// How configuration space is accessed, or why it is not available.
    pub access: &'static str,
}

impl DevicesView {
    /// The names and the reports of the disks that report their health.
    pub fn disk_health(&self) -> impl Iterator<Item = (&'static str, DiskHealth)> {
        let named = self.units.iter().filter(|it| !it.label.is_empty());
        named.filter_map(|it| Some((it.label, it.health?)))
    }

    /// Whether a device provides a feature that was reported missing at boot.
    pub fn provides_feature(&self, feature: &str) -> bool {
        feature == "keyboard"
            && self
                .units
                .iter()
                .any(|it| (it.description, it.state) == ("USB keyboard", DeviceStatus::Driven))
    }

    /// Visits what works, but more slowly than it should, with a description and the command that shows it.
    pub fn visit_degraded(&self, visit: &mut dyn FnMut(fmt::Arguments<'_>, &'static str)) {
        for device in self.devices.iter().filter(|it| it.has_fallen_back) {
            let DeviceView {
                description,
                address,
                ..
            } = device;
            let text = format_args!(
                "{description} {address} is polled, because its interrupt does not work"
            );
            visit(text, "device list");
        }
        for PortView { info, .. } in &self.ports {
            if let Some(mode) = info.link_mode.filter(|it| it.is_degraded()) {
                let text = format_args!(
                    "{} runs at {mode}; check the cable and the switch",
                    info.name
                );
                visit(text, "net interfaces");
            }
        }
    }
}

/// A network port, whether its card is a PCI function or a unit.
#[derive(Clone, Copy, Debug)]
pub struct PortView {
    pub info: NicInfo,
    pub counters: NicCounters,
}

impl PortView {
    pub fn of(port: &dyn NetworkPort) -> Self {
        Self {
            info: port.info(),
            counters: port.counters(),
        }
    }
}

pub type StateReason = Text<DEVICE_REASON_BYTES>;

#[derive(Clone, Debug)]
pub struct DeviceView {
    pub address: PciAddress,
    pub vendor: u16,
    pub device: u16,
    /// Class, subclass, programming interface.
    pub class: [u8; 3],
    /// A description, such as `virtio disk`.
    pub description: &'static str,
    /// The name of the driver, or empty if there is none.
    pub driver: &'static str,
    /// The device's name, such as `eth0` or `disk0`, or empty if it has none.
    pub label: &'static str,
    pub state: DeviceStatus,
    /// The reason for the state; may be empty.
    pub reason: StateReason,
    /// Whether functionality is lost because no driver runs the device.
    pub needs_driver: bool,
    /// When the state last changed.
    pub since: Instant,
    /// The kind of interrupt: `msi-x`, `message`, `intx`, `line` or `polled`. Empty if there is no driver.
    pub interrupts: &'static str,
    /// The number of interrupts; unknown for INTx lines, which are shared.
    pub interrupts_count: Option<u64>,
    /// Whether the device is polled because its interrupt does not work.
    pub has_fallen_back: bool,
    pub resets: u64,
    pub errors: u64,
    /// The name of the field that caused the last protocol error; empty if there was none.
    pub last_error: &'static str,
    pub queues: Vec<QueueView, DEVICE_QUEUES_SHOWN_MAX>,
}

impl DeviceView {
    /// Appends to `reason`. A text that is too long is truncated.
    pub(super) fn add_note(&mut self, note: &str) {
        let separator = if self.reason.is_empty() { "" } else { "; " };
        let _ = write!(self.reason, "{separator}{note}");
    }

    pub fn is_display(&self) -> bool {
        self.class[0] == class::DISPLAY || self.is_virtual_display()
    }

    pub fn is_virtual_display(&self) -> bool {
        self.description == class::VIRTIO_DISPLAY
    }
}

/// A device attached to a controller.
#[derive(Clone, Debug, Default)]
pub struct UnitView {
    pub controller: String,
    /// The port that the device is attached to, such as `2`, or `2.1` behind a hub.
    pub port: String,
    /// Vendor and product of a USB device.
    pub id: Option<(u16, u16)>,
    pub description: &'static str,
    pub model: String,
    /// The device's name, such as `disk0`, or empty if it has none.
    pub label: &'static str,
    pub state: DeviceStatus,
    pub errors: u64,
    pub reason: String,
    /// The latest report of an NVMe or SATA disk.
    pub health: Option<DiskHealth>,
}
