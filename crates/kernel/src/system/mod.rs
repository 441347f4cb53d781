//! The machine's general commands: processor, memory, devices, time and power.

pub mod cpu;
pub mod date;
pub mod debug;
pub mod device;
pub mod device_quota;
pub mod device_report;
pub mod display;
pub mod input;
pub mod irq;
pub mod mem;
pub mod power;
pub mod selftest;
pub mod threads;
pub mod uptime;
pub mod version;

use crate::subsystem::{KernelContext, Subsystem, SubsystemEntry};
use alloc::boxed::Box;

pub const ENTRY: SubsystemEntry = SubsystemEntry {
    uses: &["NetClients", "Database", "History", "Observer"],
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
    ..SubsystemEntry::of(|_| Box::new(System))
};

struct System;

impl Subsystem for System {
    fn is_idle(&self, _: &KernelContext) -> bool {
        true
    }
}
