//! A command as it was called, its arguments checked.

use super::command::{Action, Command, UsageLine};
use rayos_base::failure::{Excerpt, Failure, shown};
use rayos_base::subject::Subject;
use rayos_base::tenant::Tenant;

/// What a handler is called with; the arguments are of the kinds that the row says.
pub struct Call<'a> {
    pub command: &'static Command,
    pub action: &'static Action,
    pub arguments: &'a [&'a str],
    /// Who calls.
    pub subject: Subject,
}

impl<'a> Call<'a> {
    /// The argument at `index`, where it was given.
    pub fn text(&self, index: usize) -> Option<&'a str> {
        self.arguments.get(index).copied()
    }

    /// The number at `index`, where it was given.
    pub fn number(&self, index: usize) -> Option<u64> {
        self.text(index)?.parse().ok()
    }

    /// The tenant at `index`, where one was given.
    pub fn tenant(&self, index: usize) -> Option<Tenant> {
        Tenant::parse(self.text(index)?)
    }

    /// The argument at `index` for an error, or nothing.
    pub fn excerpt(&self, index: usize) -> Excerpt {
        shown(self.text(index).unwrap_or_default())
    }

    /// An argument is missing that only some of the others need.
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
