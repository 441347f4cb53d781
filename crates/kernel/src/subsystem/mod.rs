//! The `Subsystem` trait and the context that subsystems run in.
//!
//! A subsystem is a self-contained folder plus one line in the registry. The kernel knows only its `SubsystemEntry` and
//! this trait. Each tick runs `receive`, then `step`, then commands, then `send`.

mod command;
mod configure;
mod context;
mod enrollment;
mod health;
mod jobs;
mod login;
mod lookup;
mod machine;
mod measurements;
mod providers;
pub(crate) mod sampler;
mod sampling;
mod saved;
mod settings;
mod shares;
mod task;
mod tick;
mod usages;
mod user_commands;
mod wake_set;

pub use command::Call;
pub use command::*;
pub use command::{CommandRequest, Permit};
pub use configure::{
    CONFIGURE_TIMEOUT, ChangeError, ConfigChange, ConfigDisk, ConfigState, Controller, configure,
};
pub(crate) use configure::{CommitRequest, Unconfirmed};
pub use context::{CommandCatalog, KernelContext};
pub(crate) use enrollment::Enrollment;
pub(crate) use health::RequestHealth;
pub use jobs::{JobSiteStats, Jobs};
pub use login::{Login, Pipe, SharedPipe};
pub use lookup::Registered;
pub(crate) use lookup::{define_lookup, uses};
pub use machine::Machine;
pub use machine::{DiskSummary, MachineSnapshot};
pub use measurements::CollectionStats;
pub use providers::{HeapReserve, Providers, UserLimits, WorkloadRules};
pub use rayos_base::failure::{Failure, excerpt};
pub use sampler::SampleSchedule;
pub use saved::SavedSettings;
pub(crate) use settings::settings;
pub use settings::{
    TEMPORARY_TENANT_NOTE, change_setting, number_in, or_off, parse_time, tenant_named,
};
pub(crate) use task::ProgressLine;
pub use task::{
    CommandOutcome, ContextOwner, DeferredAction, Task, TaskContext, TaskPurpose, Terminal,
    TerminalOutput,
};
pub use tick::{PhaseView, TickView};
pub(crate) use user_commands::{CommandSlot, USER_COMMANDS_MAX};

use alloc::boxed::Box;
use core::any::Any;
use rayos_base::limits::Limit;
use rayos_base::measurement::{Measurement, MeasurementVisitor};
use rayos_base::metric::Usage;
use rayos_base::time::{Duration, Instant};
use rayos_config::Configuration;
use rayos_wal::LogArea;

/// An HTTP path that serves the output of a command.
#[derive(Clone, Copy, Debug)]
pub struct CommandRoute {
    pub path: &'static str,
    pub line: &'static str,
    pub content_type: &'static str,
}

/// The content type of a route whose command outputs binary data as upper-case hex digits.
pub const OCTET_STREAM: &str = "application/octet-stream";

/// A subsystem's entry in the registry.
pub struct SubsystemEntry {
    /// Creates the subsystem and allocates all its memory. Earlier subsystems in the registry already exist.
    pub new: fn(&mut KernelContext) -> Box<dyn Subsystem>,
    pub commands: &'static [CommandTable],
    /// The subsystem's part of the configuration. Controllers are applied in registry order.
    pub controllers: &'static [Controller],
    /// The subsystem's capacities, defined with `limits!`.
    pub limits: &'static [&'static [Limit]],
    /// The subsystem's write-ahead logs on the system disk.
    pub logs: &'static [LogArea],
    /// The subsystem's HTTP routes.
    pub routes: &'static [CommandRoute],
    /// The service name and port of a subsystem that `recover` can restart. Saved settings survive the restart.
    pub service: Option<(&'static str, u16)>,
    /// Whether the subsystem keeps ports open while it is idle, so that a client must wake it.
    pub listens_while_idle: bool,
}

impl SubsystemEntry {
    /// Creates an entry with the given constructor and default values for the other fields.
    pub const fn with_constructor(new: fn(&mut KernelContext) -> Box<dyn Subsystem>) -> Self {
        Self {
            new,
            commands: &[],
            controllers: &[],
            limits: &[],
            logs: &[],
            routes: &[],
            service: None,
            listens_while_idle: false,
        }
    }
}

/// A non-blocking state machine. All methods are optional.
///
/// The kernel calls each method on many subsystems. A question that only one of them answers belongs in `Providers`.
pub trait Subsystem: Any {
    /// Processes input that has arrived.
    fn receive(&mut self, _cx: &mut KernelContext) {}

    /// Advances the state machine and handles expired timers.
    fn step(&mut self, _cx: &mut KernelContext) {}

    /// Sends pending output. Subsystems are called in reverse registry order.
    fn send(&mut self, _cx: &mut KernelContext) {}

    /// Returns when the subsystem must run again even if no input arrives. A time in the past means immediately.
    fn next_deadline(&self, _cx: &KernelContext) -> Option<Instant> {
        None
    }

    /// Returns whether the subsystem is idle, meaning that it expects no urgent event.
    ///
    /// Ticks skip an idle subsystem until its deadline passes, another part of the kernel changes it, or a client
    /// connects (see `listens_while_idle`). A busy node still visits it at least every 20 ms.
    fn is_idle(&self, _cx: &KernelContext) -> bool {
        false
    }

    /// Reports the usage of bounded resources, by limit name.
    fn visit_usages(&self, _cx: &KernelContext, _visit: &mut dyn FnMut(&Usage)) {}

    /// Reports current warnings for the operator, each with the command that shows details.
    fn visit_warnings(&self, _visit: &mut dyn FnMut(&str, core::fmt::Arguments<'_>)) {}

    /// Emits measurements for monitoring.
    fn visit_measurements(&self, _cx: &KernelContext, _visit: &mut MeasurementVisitor<'_>) {}

    /// Subscribes to samples of the other subsystems' measurements. Called once, in the first tick.
    fn sample_schedule(&self, _cx: &KernelContext) -> Option<SampleSchedule> {
        None
    }

    /// Called before the measurements of a sample are collected.
    fn begin_sample(&mut self, _cx: &mut KernelContext, _at: Instant) {}

    /// Receives one measurement of a sample. Those of limits are left out.
    fn on_measurement(&mut self, _measurement: &Measurement<'_>) {}

    /// Called after the last measurement of a sample. `late` is the time since the sample was due.
    fn end_sample(&mut self, _cx: &mut KernelContext, _at: Instant, _late: Duration) {}

    /// Stores state that is private to this node, such as its keys. Set `KernelContext::is_unsaved` when it changes.
    fn save(&self, _saved: &mut SavedSettings) {}

    /// Restores the saved state when a disk becomes the system disk, just after its configuration has been applied.
    fn restore(&mut self, _cx: &mut KernelContext, _saved: &SavedSettings) {}

    /// Prepares for a restart: closes ports and resets clients. The subsystem is replaced once it is idle.
    fn retire(&mut self, _cx: &mut KernelContext) {}

    /// Begins a power-off or reboot: asks workloads to stop, while disks, network and cluster still serve them.
    fn stop_workloads(&mut self, _cx: &KernelContext) {}

    /// Whether `quiesce` may follow. The subsystem must bound the wait itself.
    fn are_workloads_stopped(&self) -> bool {
        true
    }

    /// Prepares for power-off or reboot: starts making pending data durable.
    fn quiesce(&mut self) {}

    /// Whether the subsystem is ready for power-off or reboot.
    fn is_quiesced(&self, _cx: &KernelContext) -> bool {
        true
    }

    /// Whether the subsystem is ready for commands to be accepted.
    fn accepts_commands(&self) -> bool {
        true
    }

    /// Decides whether a command may run.
    fn authorize(
        &mut self,
        _cx: &mut KernelContext,
        _request: &CommandRequest<'_>,
    ) -> Result<(), Failure> {
        Ok(())
    }

    /// Adds to `draft` what the subsystem allocates for it, whoever its author is.
    ///
    /// It may also refuse the change because of what runs now, which the `check` of a `Controller` does not see.
    fn complete_change(
        &self,
        _cx: &KernelContext,
        _draft: &mut Configuration,
    ) -> Result<(), Failure> {
        Ok(())
    }
}
