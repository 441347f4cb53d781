//! The permission to change something: only `Around::authorize` gives one.

use super::around::Around;
use super::command::{Action, Command, FullName};
use rayos_base::failure::Failure;
use rayos_base::subject::Subject;

/// A command that somebody wants to run.
pub struct Wanted<'a> {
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

impl Around {
    pub fn authorize(&mut self, wanted: &Wanted<'_>) -> Result<Permit, Failure> {
        let mut judgement = Ok(());
        self.each(|subsystem, around| {
            if judgement.is_ok() {
                judgement = subsystem.judge(around, wanted);
            }
        });
        judgement.map(|()| Permit {
            subject: wanted.subject,
            command: wanted.command,
            action: wanted.action,
        })
    }
}
