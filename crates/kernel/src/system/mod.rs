//! The machine's general commands: processor, memory, devices, time and power.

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

pub const ENTRY: SubsystemEntry = SubsystemEntry {
    uses: &["NetClients", "Database", "MetricHistory", "Observer"],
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
    ..SubsystemEntry::with_constructor(|_| Box::new(System))
};

struct System;

impl Subsystem for System {
    fn is_idle(&self, _: &KernelContext) -> bool {
        true
    }
}
