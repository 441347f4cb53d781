//! A thread that reports a hanging control loop and feeds the chipset's timer.
//!
//! The watchdog has priority over every other thread. On a single core it relies on the timer interrupt, so it cannot
//! catch a loop that hangs with interrupts disabled. The chipset's watchdog ends such a hang, and any other that stops
//! this thread.
//!
//! The watchdog counts its own checks instead of time, so a pause of the machine counts as at most one interval.

use super::control;
use super::notes::log;
use crate::failure;
use crate::records::LOG;
use crate::sched::{self, PRIORITY_WATCHDOG, SpawnOptions};
use alloc::boxed::Box;
use alloc::sync::Arc;
use rayos_base::log::Level;
use rayos_base::time::Duration;
use rayos_drivers::acpi::{Acpi, AddressSpace, Register};
use rayos_drivers::pci::config::{ConfigSpace, NoPciBus, SharedRegisters};
use rayos_drivers::watchdog::{self, Watchdog};
use rayos_platform::arch::port::PortRegisters;
use rayos_platform::arch::{clock, core_local};
use rayos_platform::limits::STACK_BYTES;
use rayos_platform::memory::DeviceRegisters;
use spin::Once;

const INTERVAL: Duration = Duration::from_secs(1);
/// The number of intervals after which a tick counts as hung. It matches Linux's soft lockup detector. A tick normally
/// takes milliseconds, but can take seconds on a starved virtual machine.
const INTERVALS_MAX: u32 = 20;

/// The chipset's watchdog, once it runs.
static HARDWARE: Once<Box<dyn Watchdog>> = Once::new();

/// Starts the chipset's watchdog, if there is one. Returns whether it has ended the previous boot.
pub(super) fn start_hardware(acpi: &Acpi, pci: Option<&dyn ConfigSpace>) -> bool {
    let pci = pci.unwrap_or(&NoPciBus);
    let Some(hardware) = watchdog::find(acpi.watchdog.as_ref(), pci, &map_registers) else {
        log(Level::Info, format_args!("no hardware watchdog found"));
        return false;
    };

    let name = hardware.name();
    let has_fired = hardware.has_fired();
    if has_fired {
        let text =
            format_args!("the previous boot hung, and the {name} watchdog reset the machine");
        log(Level::Critical, text);
    }

    match hardware.start() {
        Ok(()) => {
            HARDWARE.call_once(|| hardware);
            log(Level::Info, format_args!("started the {name} watchdog"));
        }
        Err(reason) => log(
            Level::Info,
            format_args!("cannot start the {name} watchdog: {reason}"),
        ),
    }
    has_fired
}

fn map_registers(Register { space, address }: Register, bytes: usize) -> Option<SharedRegisters> {
    Some(match space {
        AddressSpace::Port => Arc::new(PortRegisters::new(address, bytes)?),
        AddressSpace::Memory => Arc::new(DeviceRegisters::map(address, bytes, "watchdog").ok()?),
    })
}

/// The watchdog thread must not run after this, because feeding starts some watchdogs again.
pub(super) fn stop_hardware() {
    if let Some(hardware) = HARDWARE.get() {
        hardware.stop();
    }
}

pub(crate) fn start() {
    let last = core_local::online_cores().map(|(index, _)| index).last();
    let started = sched::spawn(SpawnOptions {
        name: "watchdog",
        priority: PRIORITY_WATCHDOG,
        pinned_to: last,
        entry: run,
        argument: 0,
        stack_bytes: STACK_BYTES,
    });
    if let Err(error) = started {
        stop_hardware();
        log(
            Level::Error,
            format_args!("cannot start the watchdog: {error}"),
        );
    }
}

fn run(_: usize) {
    let mut watched = None;
    let mut intervals = 0;
    let mut logged_nmis = 0;
    loop {
        if let Some(hardware) = HARDWARE.get() {
            hardware.feed();
        }

        let start = control::tick_started_at();
        let is_same_tick = start.is_some() && start == watched;
        intervals = if is_same_tick { intervals + 1 } else { 0 };
        if intervals >= INTERVALS_MAX
            && let (Some(start), Some(thread)) = (start, control::thread_id())
        {
            failure::on_hang(thread, clock::now().since(start));
        }
        watched = start;

        // Some machines raise NMIs all the time, so the count must double between two messages.
        let nmis = failure::unknown_nmi_count();
        if nmis > 2 * logged_nmis {
            let text = format_args!("ignored NMIs with an unknown reason: {nmis} since boot");
            LOG.write(clock::now(), Level::Warn, "watchdog", text);
            logged_nmis = nmis;
        }

        sched::sleep_until(clock::now() + INTERVAL);
    }
}
