//! The devices of this machine: PCI configuration access and interrupts.

use super::control;
use super::notes::{MissingDevices, note_missing};
use crate::cmdline::Config;
use crate::records::LOG;
use alloc::boxed::Box;
use alloc::sync::Arc;
use core::fmt;
use core::sync::atomic::AtomicU64;
use core::sync::atomic::Ordering::*;
use rayos_base::fixed::Vec;
use rayos_base::log::Level;
use rayos_base::time::{Duration, Instant};
use rayos_drivers::acpi::{Acpi, IrqOverride};
use rayos_drivers::devices::DevicesSetup;
use rayos_drivers::devices::driver::{VIRTIO_KINDS, VIRTIO_KINDS_WITH_AGENT};
use rayos_drivers::devices::platform::{InterruptSignal, PendingInterrupts, Platform, signal_bit};
use rayos_drivers::iommu;
use rayos_drivers::limits::DEVICE_LINES_MAX;
use rayos_drivers::pci::assign::BridgeWindows;
use rayos_drivers::pci::config::{BUS_BYTES, ConfigSpace, Ecam, NoPciBus, SharedRegisters};
use rayos_drivers::pci::legacy::LegacyPorts;
use rayos_drivers::pci::msi::MsiMessage;
use rayos_platform::arch::{apic, cpu, interrupts, io_apic};
use rayos_platform::memory::{DeviceRegisters, MemoryError};

/// The interrupts raised since the last call to `take_signals`.
static CONFIGS: AtomicU64 = AtomicU64::new(0);
static QUEUES: AtomicU64 = AtomicU64::new(0);
static SLOTS: AtomicU64 = AtomicU64::new(0);
static LINES: AtomicU64 = AtomicU64::new(0);

/// Prepares device discovery, which the control loop runs after the shell has printed its banner.
pub(crate) fn prepare_discovery(
    acpi: &Acpi,
    settings: &Config,
    missing: &mut MissingDevices,
) -> Option<DevicesSetup> {
    if acpi.has_other_pci_segments {
        let reason = "only segment 0 is scanned; move disks and cards to its slots";
        note_missing(missing, "other PCI segments", reason);
    }
    if acpi.has_vmbus {
        let reason =
            "no driver for its disks, network and keyboard; use a hypervisor with virtio or NVMe";
        note_missing(missing, "Hyper-V VMBus", reason);
    }

    let without = || (!settings.mmio.is_empty()).then(|| (Box::new(NoPciBus) as _, "none"));
    let Some((config, access)) = find_config(acpi).or_else(without) else {
        note_missing(missing, "pci", "no PCI bus found");
        return None;
    };

    Some(DevicesSetup {
        config,
        access,
        // The search takes 8,000 reads. In a virtual machine each is an exit, so the tables are trusted there.
        searches_root_buses: !(acpi.has_single_pci_root && cpu::has_hypervisor()),
        platform: Box::new(MetalPlatform {
            overrides: pci_overrides(acpi),
            lines: Vec::new(),
        }),
        windows: BridgeWindows::new(),
        kinds: if settings.has_agent {
            VIRTIO_KINDS_WITH_AGENT
        } else {
            VIRTIO_KINDS
        },
        mapped: settings.mmio.iter().copied().collect(),
    })
}

/// Turns off the IOMMUs. Call this before any interrupt is routed.
pub(super) fn disable_iommus(acpi: &Acpi, missing: &mut MissingDevices) {
    let mut are_off = !acpi.has_excess_iommus;
    for (kind, address) in &acpi.iommus {
        let registers = DeviceRegisters::map(*address, iommu::REGISTER_BYTES, "iommu");
        are_off &= registers.is_ok_and(|registers| kind.disable(&registers));
    }
    if !are_off {
        let reason = "cannot turn it off; if devices fail, disable DMA protection in the firmware";
        note_missing(missing, "control of the IOMMU", reason);
    }
}

fn find_config(acpi: &Acpi) -> Option<(Box<dyn ConfigSpace>, &'static str)> {
    // Some firmware claims more buses for ECAM than the chipset decodes, and the rest of the range belongs to other
    // devices. The ports reach all registers that the drivers use, and Linux prefers them too. In a virtual machine
    // they cost two exits instead of one, so the table is trusted there.
    if !cpu::has_hypervisor()
        && let Some(ports) = LegacyPorts::detect()
    {
        return Some((Box::new(ports), "ports"));
    }

    let memory = acpi.pci.and_then(|memory| {
        let buses = usize::from(memory.last_bus) + 1;
        let bytes = buses * BUS_BYTES;
        let registers = DeviceRegisters::map(memory.address, bytes, "pci configuration").ok()?;
        let ecam = Ecam::new(Arc::new(registers), memory.last_bus);
        Some(Box::new(ecam) as Box<dyn ConfigSpace>)
    });
    match memory {
        Some(config) => Some((config, "memory")),
        None => Some((Box::new(LegacyPorts::detect()?), "ports")),
    }
}

/// The legacy interrupts that PCI functions may use.
///
/// A function's interrupt line register names an input of the 8259. Only AML (`_PRT`) knows its input of the I/O APIC,
/// unless the MADT declares that interrupt as level-triggered. Any other input may be dead, stuck, or another device's.
fn pci_overrides(acpi: &Acpi) -> Vec<IrqOverride, 16> {
    let mut overrides = acpi.overrides.clone();
    overrides.retain(|it| it.is_level && Some(it.legacy.into()) != acpi.sci);
    overrides
}

/// A legacy interrupt that devices share.
#[derive(Clone, Copy)]
struct Line {
    irq: u8,
    /// The I/O APIC input to which the line is connected.
    input: u32,
}

struct MetalPlatform {
    overrides: Vec<IrqOverride, 16>,
    lines: Vec<Line, DEVICE_LINES_MAX>,
}

/// The I/O APIC input of each line, for the handler.
static INPUTS: [AtomicU64; DEVICE_LINES_MAX] = [const { AtomicU64::new(0) }; DEVICE_LINES_MAX];

fn on_config(function: usize) {
    CONFIGS.fetch_or(signal_bit(function), Release);
    control::wake();
}

fn on_queues(function: usize) {
    QUEUES.fetch_or(signal_bit(function), Release);
    control::wake();
}

fn on_slot(slot: usize) {
    SLOTS.fetch_or(signal_bit(slot), Release);
    control::wake();
}

/// Handles a legacy interrupt. The line is masked, because it stays asserted until the control loop has serviced its
/// devices.
fn on_line(line: usize) {
    if let Some(input) = INPUTS.get(line) {
        io_apic::set_masked(input.load(Relaxed) as u32, true);
    }
    LINES.fetch_or(1 << line, Release);
    control::wake();
}

/// MSI address; bits 12 to 19 hold the APIC ID of the target core.
const MESSAGE_ADDRESS: u64 = 0xfee0_0000;

impl Platform for MetalPlatform {
    fn map(&self, physical: u64, bytes: usize) -> Result<SharedRegisters, MemoryError> {
        let registers = DeviceRegisters::map(physical, bytes, "pci device")?;
        Ok(Arc::new(registers))
    }

    fn allocate_message(
        &mut self,
        source: &'static str,
        signal: InterruptSignal,
    ) -> Option<MsiMessage> {
        let (run, argument): (fn(usize), usize) = match signal {
            InterruptSignal::Config(function) => (on_config, function),
            InterruptSignal::Queues(function) => (on_queues, function),
            InterruptSignal::Slot(slot) => (on_slot, slot),
        };
        let core = apic::short_destination(apic::id())?;
        let vector = interrupts::allocate_vector(source, None, 0, run, argument)?;
        Some(MsiMessage {
            address: MESSAGE_ADDRESS | u64::from(core) << 12,
            data: u32::from(vector),
            vector,
        })
    }

    fn release_message(&mut self, message: MsiMessage) {
        interrupts::release_vector(message.vector);
    }

    fn count(&self, message: &MsiMessage) -> u64 {
        interrupts::count_of(message.vector)
    }

    fn connect_line(&mut self, irq: u8) -> Option<u8> {
        let known = self.lines.iter().position(|line| line.irq == irq);
        if let Some(index) = known {
            return Some(index as u8);
        }
        let index = self.lines.len();
        let irq_override = self.overrides.iter().find(|entry| entry.legacy == irq)?;
        let input = irq_override.line;
        let line = Line { irq, input };
        if index == DEVICE_LINES_MAX {
            return None;
        }
        let vector = interrupts::allocate_vector("pci line", Some(input), 0, on_line, index)?;
        INPUTS[index].store(u64::from(input), Relaxed);
        let signal = io_apic::LineMode {
            is_active_low: irq_override.is_active_low,
            is_level: true,
        };
        if !io_apic::route(input, vector, apic::id(), signal) {
            interrupts::release_vector(vector);
            return None;
        }
        // Cannot fail: the length was checked above.
        let _ = self.lines.push(line);
        Some(index as u8)
    }

    fn unmask_line(&mut self, line: u8) {
        if let Some(line) = self.lines.get(usize::from(line)) {
            io_apic::set_masked(line.input, false);
        }
    }

    fn connect_edge(
        &mut self,
        source: &'static str,
        input: u32,
        signal: InterruptSignal,
    ) -> Option<MsiMessage> {
        const RISING: io_apic::LineMode = io_apic::LineMode {
            is_active_low: false,
            is_level: false,
        };
        let message = self.allocate_message(source, signal)?;
        if !io_apic::route(input, message.vector, apic::id(), RISING) {
            self.release_message(message);
            return None;
        }
        Some(message)
    }

    fn release_edge(&mut self, input: u32, message: MsiMessage) {
        io_apic::set_masked(input, true);
        self.release_message(message);
    }

    fn take_signals(&mut self) -> PendingInterrupts {
        let take = |bits: &AtomicU64| match bits.load(Relaxed) {
            0 => 0,
            _ => bits.swap(0, AcqRel),
        };
        PendingInterrupts {
            configs: take(&CONFIGS),
            queues: take(&QUEUES),
            slots: take(&SLOTS),
            lines: take(&LINES),
        }
    }

    fn delay(&self, span: Duration) {
        super::cores::pause(span);
    }

    #[track_caller]
    fn log(&self, now: Instant, level: Level, text: fmt::Arguments<'_>) {
        LOG.write(now, level, "devices", text);
        super::progress::print_log();
    }
}

/// Routes a legacy interrupt to the boot core.
pub(super) fn route_legacy_irq(
    acpi: &Acpi,
    irq: u8,
    source: &'static str,
    run: fn(usize),
) -> Result<(), &'static str> {
    route_line(acpi.route_of_irq(irq), source, run)
}

pub(super) fn route_line(
    line: IrqOverride,
    source: &'static str,
    run: fn(usize),
) -> Result<(), &'static str> {
    let Some(vector) = interrupts::allocate_vector(source, Some(line.line), 0, run, 0) else {
        return super::polling::add(run);
    };
    let signal = io_apic::LineMode {
        is_active_low: line.is_active_low,
        is_level: line.is_level,
    };
    if io_apic::route(line.line, vector, apic::id(), signal) {
        Ok(())
    } else {
        Err("no I/O APIC handles its interrupt")
    }
}
