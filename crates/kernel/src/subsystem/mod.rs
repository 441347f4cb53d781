//! What a subsystem is, and what it is handed.
//!
//! A subsystem is a folder with everything of its own in it, and a line of the roster. The
//! kernel knows its `Entry` and this trait, and lets all of them work in each tick: first
//! `receive`, then `step`, then commands, then `send`.

mod background;
mod call;
mod command;
mod context;
mod jobs;
mod login;
mod machine;
mod measurements;
mod permit;
mod saved;
mod snapshot;
mod task;
mod tick;
mod usages;
mod wake_set;

pub use call::Call;
pub use command::*;
pub use context::KernelContext;
pub use jobs::{JobSite, Jobs};
pub use login::{Login, Pipe, SharedPipe};
pub use machine::Machine;
pub use measurements::CollectionStats;
pub use permit::{CommandRequest, Permit};
pub use rayos_base::failure::{Failure, shown};
pub use saved::SavedSettings;
pub use snapshot::{DiskSummary, MachineSnapshot};
pub use task::{
    CommandOutcome, ContextOwner, DeferredAction, Task, TaskContext, TaskPurpose, Terminal,
    TerminalOutput,
};
pub use tick::{PhaseView, TickView};

use alloc::boxed::Box;
use core::any::Any;
use rayos_base::caller::Caller;
use rayos_base::console::Console;
use rayos_base::limits::Limit;
use rayos_base::measurement::Visit;
use rayos_base::metric::Usage;
use rayos_base::subject::Subject;
use rayos_base::time::Instant;
use rayos_wal::LogArea;

/// A path of the web server that shows what a command says.
#[derive(Clone, Copy, Debug)]
pub struct CommandRoute {
    pub path: &'static str,
    pub line: &'static str,
    pub content_type: &'static str,
}

/// The content type of a path whose command writes bytes, as hexadecimal digits in capitals.
pub const OCTET_STREAM: &str = "application/octet-stream";

/// A subsystem as the roster names it.
pub struct SubsystemEntry {
    /// Takes all the memory that it needs; those before it in the roster are there.
    pub new: fn(&mut KernelContext) -> Box<dyn Subsystem>,
    pub commands: &'static [CommandTable],
    /// Capacities of its own, as the macro `limits!` names them.
    pub limits: &'static [&'static [Limit]],
    /// Write-ahead logs of its own on the disk in use.
    pub logs: &'static [LogArea],
    /// Paths of its own at the web server.
    pub routes: &'static [CommandRoute],
    /// How many sessions it brings.
    pub consoles: usize,
    /// The name under which `recover` can restart it, and its port; what it saves is kept.
    pub service: Option<(&'static str, u16)>,
}

impl SubsystemEntry {
    /// One that has nothing else of its own.
    pub const fn of(new: fn(&mut KernelContext) -> Box<dyn Subsystem>) -> Self {
        Self {
            new,
            commands: &[],
            limits: &[],
            logs: &[],
            routes: &[],
            consoles: 0,
            service: None,
        }
    }
}

/// A state machine that never waits. All of it is optional.
pub trait Subsystem: Any {
    /// Takes what has arrived.
    fn receive(&mut self, _cx: &mut KernelContext) {}

    /// Decides, and does what its time has come for.
    fn step(&mut self, _cx: &mut KernelContext) {}

    /// Sends what is to leave; higher subsystems have done so before.
    fn send(&mut self, _cx: &mut KernelContext) {}

    /// When it wants the next tick though nothing arrives; the past is at once.
    fn next_deadline(&self, _cx: &KernelContext) -> Option<Instant> {
        None
    }

    /// Does nothing that it waits for need an answer at once? Then a busy node visits it only at its
    /// deadline, when somebody changes it, when a client connects, and at least every 20 ms.
    fn is_idle(&self, _cx: &KernelContext) -> bool {
        false
    }

    /// How full its bounded things are, by their names among the limits.
    fn visit_usages(&self, _cx: &KernelContext, _visit: &mut dyn FnMut(&Usage)) {}

    /// What a person should know now, each with the command that shows more.
    fn visit_warnings(&self, _visit: &mut dyn FnMut(&str, core::fmt::Arguments<'_>)) {}

    /// Memory of the heap that it takes later, and that others must leave to it.
    fn reserved_bytes(&self) -> u64 {
        0
    }

    /// What it has counted and timed, for monitoring.
    fn visit_measurements(&self, _cx: &KernelContext, _visit: &mut Visit<'_>) {}

    /// Lists what it wants back after a reboot; it sets `Around::is_unsaved` when that changes.
    fn save(&self, _saved: &mut SavedSettings) {}

    /// A disk has come into use: adds what was saved there and is not here yet.
    fn restore(&mut self, _cx: &mut KernelContext, _saved: &SavedSettings) {}

    /// It is about to be restarted: closes its ports and resets its clients. It is replaced once it is at rest.
    fn retire(&mut self, _cx: &mut KernelContext) {}

    /// The power is to go soon: what is not safe yet has to be.
    fn quiesce(&mut self) {}

    /// May the power go, as far as it knows?
    fn is_quiesced(&self, _cx: &KernelContext) -> bool {
        true
    }

    /// Can commands be taken already?
    fn accepts_commands(&self) -> bool {
        true
    }

    /// May this command run?
    fn authorize(
        &mut self,
        _cx: &mut KernelContext,
        _request: &CommandRequest<'_>,
    ) -> Result<(), Failure> {
        Ok(())
    }

    /// A line is about to run.
    fn on_line(&mut self, _cx: &mut KernelContext, _by: Subject, _line: &str) {}

    /// A command that was allowed was not carried out.
    fn on_refused(&mut self, _cx: &mut KernelContext, _permit: &Permit, _reason: &str) {}

    /// One of the consoles that it brings, while somebody sits there.
    fn console(&mut self, _index: usize) -> Option<&mut dyn Console> {
        None
    }

    /// Whose commands are typed there.
    fn caller(&self, _index: usize) -> Caller {
        Caller::read_only(Subject::Anonymous)
    }

    /// The session there has ended.
    fn on_session_ended(&mut self, _index: usize) {}
}
