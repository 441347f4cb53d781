//! The permission to change something: only `Around::authorize` gives one.

use super::command::{Action, Command, FullName};
use super::context::KernelContext;
use rayos_base::failure::Failure;
use rayos_base::subject::Subject;

/// A command that somebody wants to run.
pub struct CommandRequest<'a> {
    pub subject: Subject,
    pub command: &'static Command,
    pub action: &'static Action,
    pub arguments: &'a [&'a str],
    /// As it was typed.
    pub line: &'a str,
}

/// Proof that every subsystem with a say in it has agreed. Without one nothing is changed.
#[derive(Debug)]
pub struct Permit {
    subject: Subject,
    command: &'static Command,
    action: &'static Action,
}

impl Permit {
    /// Who was authorised.
    pub const fn subject(&self) -> Subject {
        self.subject
    }

    /// What was authorised.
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
