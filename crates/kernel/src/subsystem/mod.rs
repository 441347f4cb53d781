//! What a subsystem is, and what it is handed.
//!
//! A subsystem is a folder with everything of its own in it, and a line of the roster. The
//! kernel knows its `Entry` and this trait, and lets all of them work in each tick: first
//! `receive`, then `step`, then commands, then `send`.

mod around;
mod attention;
mod background;
mod call;
mod command;
mod jobs;
mod login;
mod machine;
mod measurements;
mod permit;
mod saved;
mod seen;
mod task;
mod tick;
mod usages;

pub use around::Around;
pub use call::Call;
pub use command::*;
pub use jobs::{JobSite, Jobs};
pub use login::{Login, Pipe, SharedPipe};
pub use machine::Machine;
pub use measurements::Collecting;
pub use permit::{Permit, Wanted};
pub use rayos_base::failure::{Failure, shown};
pub use saved::Saved;
pub use seen::{Seen, SeenDisk};
pub use task::{Cx, Last, Lender, Purpose, Said, Task, Terminal, Then};
pub use tick::{PhaseView, TickView};

use alloc::boxed::Box;
use core::any::Any;
use rayos_base::asker::Asker;
use rayos_base::console::Console;
use rayos_base::limits::Limit;
use rayos_base::measurement::Visit;
use rayos_base::metric::Usage;
use rayos_base::subject::Subject;
use rayos_base::time::Instant;
use rayos_wal::LogArea;

/// A path of the web server that shows what a command says.
#[derive(Clone, Copy, Debug)]
pub struct Route {
    pub path: &'static str,
    pub line: &'static str,
    pub content_type: &'static str,
}

/// The content type of a path whose command writes bytes, as hexadecimal digits in capitals.
pub const BYTES: &str = "application/octet-stream";

/// A subsystem as the roster names it.
pub struct Entry {
    /// Takes all the memory that it needs; those before it in the roster are there.
    pub new: fn(&mut Around) -> Box<dyn Subsystem>,
    pub commands: &'static [Rows],
    /// Capacities of its own, as the macro `limits!` names them.
    pub limits: &'static [&'static [Limit]],
    /// Write-ahead logs of its own on the disk in use.
    pub logs: &'static [LogArea],
    /// Paths of its own at the web server.
    pub routes: &'static [Route],
    /// How many sessions it brings.
    pub consoles: usize,
    /// The name under which `recover` can restart it, and its port; what it saves is kept.
    pub service: Option<(&'static str, u16)>,
}

impl Entry {
    /// One that has nothing else of its own.
    pub const fn of(new: fn(&mut Around) -> Box<dyn Subsystem>) -> Self {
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
    fn receive(&mut self, _around: &mut Around) {}

    /// Decides, and does what its time has come for.
    fn step(&mut self, _around: &mut Around) {}

    /// Sends what is to leave; higher subsystems have done so before.
    fn send(&mut self, _around: &mut Around) {}

    /// When it wants the next tick though nothing arrives; the past is at once.
    fn next_deadline(&self, _around: &Around) -> Option<Instant> {
        None
    }

    /// Does nothing that it waits for need an answer at once? Then a busy node visits it only at its
    /// deadline, when somebody changes it, when a client connects, and at least every 20 ms.
    fn is_at_rest(&self, _around: &Around) -> bool {
        false
    }

    /// How full its bounded things are, by their names among the limits.
    fn visit_usages(&self, _around: &Around, _visit: &mut dyn FnMut(&Usage)) {}

    /// What a person should know now, each with the command that shows more.
    fn visit_warnings(&self, _visit: &mut dyn FnMut(&str, core::fmt::Arguments<'_>)) {}

    /// Memory of the heap that it takes later, and that others must leave to it.
    fn reserved_bytes(&self) -> u64 {
        0
    }

    /// What it has counted and timed, for monitoring.
    fn visit_measurements(&self, _around: &Around, _visit: &mut Visit<'_>) {}

    /// Lists what it wants back after a reboot; it sets `Around::is_unsaved` when that changes.
    fn save(&self, _saved: &mut Saved) {}

    /// A disk has come into use: adds what was saved there and is not here yet.
    fn restore(&mut self, _around: &mut Around, _saved: &Saved) {}

    /// It is about to be restarted: closes its ports and resets its clients. It is replaced once it is at rest.
    fn retire(&mut self, _around: &mut Around) {}

    /// The power is to go soon: what is not safe yet has to be.
    fn settle(&mut self) {}

    /// May the power go, as far as it knows?
    fn is_settled(&self, _around: &Around) -> bool {
        true
    }

    /// Can commands be taken already?
    fn is_open(&self) -> bool {
        true
    }

    /// May this command run?
    fn judge(&mut self, _around: &mut Around, _wanted: &Wanted<'_>) -> Result<(), Failure> {
        Ok(())
    }

    /// A line is about to run.
    fn on_line(&mut self, _around: &mut Around, _by: Subject, _line: &str) {}

    /// A command that was allowed was not carried out.
    fn on_refused(&mut self, _around: &mut Around, _permit: &Permit, _reason: &str) {}

    /// One of the consoles that it brings, while somebody sits there.
    fn console(&mut self, _index: usize) -> Option<&mut dyn Console> {
        None
    }

    /// Whose commands are typed there.
    fn asker(&self, _index: usize) -> Asker {
        Asker::looking(Subject::Visitor)
    }

    /// The session there has ended.
    fn on_session_left(&mut self, _index: usize) {}
}
