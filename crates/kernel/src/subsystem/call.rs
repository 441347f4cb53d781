//! A command invocation with validated arguments.

use super::command::{Action, Command, UsageLine};
use rayos_base::failure::{Excerpt, Failure, shown};
use rayos_base::subject::Subject;
use rayos_base::tenant::Tenant;

/// The input of a handler. The arguments match the kinds that the action declares.
pub struct Call<'a> {
    pub command: &'static Command,
    pub action: &'static Action,
    pub arguments: &'a [&'a str],
    /// The caller.
    pub subject: Subject,
}

impl<'a> Call<'a> {
    /// The argument at `index`, if given.
    pub fn text(&self, index: usize) -> Option<&'a str> {
        self.arguments.get(index).copied()
    }

    /// The number at `index`, if given.
    pub fn number(&self, index: usize) -> Option<u64> {
        self.text(index)?.parse().ok()
    }

    /// The tenant at `index`, if given.
    pub fn tenant(&self, index: usize) -> Option<Tenant> {
        Tenant::parse(self.text(index)?)
    }

    /// The argument at `index`, shortened for an error message; empty if absent.
    pub fn excerpt(&self, index: usize) -> Excerpt {
        shown(self.text(index).unwrap_or_default())
    }

    /// The error for a missing optional argument that the other arguments make necessary.
    pub fn missing_argument(&self, index: usize) -> Failure {
        let (command, action) = (self.command, self.action);
        let name = action
            .arguments
            .get(index)
            .map_or("", |it| it.display_name());
        let usage = UsageLine { command, action };
        Failure::malformed(format_args!("missing {name}; usage: {usage}"))
    }
}
