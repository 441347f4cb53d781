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
        version::ROWS,
        uptime::ROWS,
        date::ROWS,
        cpu::ROWS,
        mem::ROWS,
        threads::ROWS,
        irq::ROWS,
        device::ROWS,
        device_report::ROWS,
        device_quota::ROWS,
        display::ROWS,
        input::ROWS,
        selftest::ROWS,
        debug::ROWS,
        power::ROWS,
    ],
    ..SubsystemEntry::of(|_| Box::new(System))
};

struct System;

impl Subsystem for System {
    fn is_idle(&self, _: &KernelContext) -> bool {
        true
    }
}
