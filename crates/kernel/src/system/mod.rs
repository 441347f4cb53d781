//! The machine's general commands: processor, memory, devices, time and power.

mod boot_log;
pub(crate) mod cpu;
pub(crate) mod date;
pub(crate) mod debug;
pub(crate) mod device;
pub(crate) mod device_quota;
pub(crate) mod device_report;
pub(crate) mod display;
pub(crate) mod input;
pub(crate) mod irq;
pub(crate) mod mem;
pub(crate) mod power;
pub(crate) mod selftest;
pub(crate) mod threads;
pub(crate) mod uptime;
pub(crate) mod version;

use crate::subsystem::{KernelContext, Subsystem, SubsystemEntry};
use alloc::boxed::Box;
use rayos_base::failure::Failure;
use rayos_base::oneshot::Receiver;

pub const ENTRY: SubsystemEntry = SubsystemEntry {
    uses: &[
        "Storage",
        "Network",
        "NetClients",
        "Database",
        "MetricHistory",
        "Observer",
    ],
    commands: &[
        version::COMMANDS,
        uptime::COMMANDS,
        date::COMMANDS,
        cpu::COMMANDS,
        mem::COMMANDS,
        threads::COMMANDS,
        irq::COMMANDS,
        device::COMMANDS,
        device_report::COMMANDS,
        device_quota::COMMANDS,
        display::COMMANDS,
        input::COMMANDS,
        selftest::COMMANDS,
        debug::COMMANDS,
        power::COMMANDS,
    ],
    controllers: &[device_quota::CONTROLLER],
    ..SubsystemEntry::with_constructor(|_| Box::<System>::default())
};

#[derive(Default)]
struct System {
    /// The task that saves the boot log. It runs once, for the first boot stick that is found.
    boot_log: Option<Receiver<Result<(), Failure>>>,
}

impl Subsystem for System {
    fn step(&mut self, kernel: &mut KernelContext) {
        if self.boot_log.is_none() {
            self.boot_log = boot_log::maybe_start(kernel);
        }
    }

    fn is_idle(&self, _: &KernelContext) -> bool {
        true
    }
}
