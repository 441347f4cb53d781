//! The machine's general commands: processor, memory, devices, time and power.

mod boot_log;
mod checks;
pub(crate) mod cpu;
pub(crate) mod date;
pub(crate) mod debug;
pub(crate) mod device;
pub(crate) mod device_quota;
pub(crate) mod device_report;
pub(crate) mod display;
mod first_boot;
mod first_screen;
mod hardware_test;
pub(crate) mod input;
pub(crate) mod irq;
pub(crate) mod mem;
pub(crate) mod power;
pub(crate) mod selftest;
mod stick;
pub(crate) mod threads;
pub(crate) mod uptime;
pub(crate) mod version;
mod views;

use crate::clients::NetClients;
use crate::cluster::Cluster;
use crate::cluster::kv::Database;
use crate::net::Network;
use crate::observe::Observer;
use crate::observe::history::MetricHistory;
use crate::security::Security;
use crate::storage::Storage;
use crate::subsystem::{KernelContext, Subsystem, SubsystemEntry, uses};
use crate::workloads::containers::Containers;
use alloc::boxed::Box;
use first_screen::FirstScreen;
use rayos_base::failure::Failure;
use rayos_base::oneshot::Receiver;
use rayos_base::time::Instant;

uses!(System: Security, Storage, Network, NetClients, Cluster, Containers, Database, MetricHistory, Observer);

pub const ENTRY: SubsystemEntry = SubsystemEntry {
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
        views::cluster::COMMANDS,
        views::project::COMMANDS,
    ],
    controllers: &[first_boot::CONTROLLER, device_quota::CONTROLLER],
    ..SubsystemEntry::with_constructor(|cx| {
        views::tables::listen(cx);
        Box::<System>::default()
    })
};

#[derive(Default)]
pub(crate) struct System {
    /// The task that saves the boot log. It runs once, for the first boot stick that is found.
    boot_log: Option<Receiver<Result<(), Failure>>>,
    /// The task that applies `rayos.toml`, and why it has failed.
    first_boot: Option<Receiver<Result<(), Failure>>>,
    first_boot_error: Option<Failure>,
    first_screen: FirstScreen,
    /// Whether somebody has typed `selftest hardware`, whose report the boot must not replace.
    has_run_self_test: bool,
}

impl Subsystem for System {
    fn step(&mut self, kernel: &mut KernelContext) {
        if self.boot_log.is_none() {
            self.boot_log = boot_log::maybe_start(kernel);
        }
        match self.first_boot.as_ref().map(Receiver::try_recv) {
            None => self.first_boot = first_boot::maybe_start(kernel),
            Some(Some(Ok(Err(failure)))) => self.first_boot_error = Some(failure),
            Some(_) => {}
        }
        if kernel.has_started() {
            self.first_screen.step(kernel);
        }
    }

    fn next_deadline(&self, _: &KernelContext) -> Option<Instant> {
        self.first_screen.next_deadline()
    }

    fn visit_warnings(&self, visit: &mut dyn FnMut(&str, core::fmt::Arguments<'_>)) {
        if let Some(failure) = &self.first_boot_error {
            visit(
                "config status",
                format_args!("rayos.toml was not applied: {}", failure.text),
            );
        }
    }

    fn is_idle(&self, _: &KernelContext) -> bool {
        true
    }
}
