//! The machine's general commands: processor, memory, devices, time and power.

mod boot_log;
pub(crate) mod cpu;
pub(crate) mod date;
pub(crate) mod debug;
pub(crate) mod device;
pub(crate) mod device_quota;
pub(crate) mod device_report;
pub(crate) mod display;
mod first_boot;
pub(crate) mod input;
pub(crate) mod irq;
pub(crate) mod mem;
mod next_step;
pub(crate) mod power;
pub(crate) mod selftest;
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
use alloc::string::ToString;
use next_step::NextStep;
use rayos_base::failure::Failure;
use rayos_base::oneshot::Receiver;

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
    next_step: Option<NextStep>,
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
            let next_step = NextStep::find(kernel);
            if next_step != self.next_step {
                self.next_step = next_step;
                kernel.console_hint = next_step.map(|it| it.to_string());
            }
        }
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
