//! Permits for changes, issued only by `KernelContext::authorize`.

use super::command::{Action, Command, FullName};
use super::context::KernelContext;
use rayos_base::failure::Failure;
use rayos_base::subject::Subject;

/// A command that is to be authorised.
pub struct CommandRequest<'a> {
    pub subject: Subject,
    pub command: &'static Command,
    pub action: &'static Action,
    pub arguments: &'a [&'a str],
    /// The command line as typed.
    pub line: &'a str,
}

/// Proof that all subsystems have authorised a command. Every change requires one.
#[derive(Debug)]
pub struct Permit {
    subject: Subject,
    command: &'static Command,
    action: &'static Action,
}

impl Permit {
    /// The authorised subject.
    pub const fn subject(&self) -> Subject {
        self.subject
    }

    /// The authorised command.
    pub const fn name(&self) -> FullName<'static> {
        FullName {
            command: self.command,
            action: self.action,
        }
    }
}

impl KernelContext {
    pub fn authorize(&mut self, request: &CommandRequest<'_>) -> Result<Permit, Failure> {
        let mut decision = Ok(());
        self.each(|subsystem, cx| {
            if decision.is_ok() {
                decision = subsystem.authorize(cx, request);
            }
        });
        decision.map(|()| Permit {
            subject: request.subject,
            command: request.command,
            action: request.action,
        })
    }
}
