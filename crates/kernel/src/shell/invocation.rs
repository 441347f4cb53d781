//! Resolves a command line to an action and its arguments.

use super::arguments::bind;
use super::catalog::aliases::{self, Candidate};
use super::catalog::suggest::{did_you_mean, unknown_name};
use crate::subsystem::{Action, ArgumentKind, Call, Command, Failure, FullCommandName, UsageLine};
use crate::workloads::containers::service::record::service_of_container;
use crate::workloads::name::DockerName;
use alloc::borrow::Cow;
use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;
use rayos_base::subject::Subject;
use rayos_config::Configuration;

/// A valid command line.
pub struct ResolvedCommand<'a> {
    pub command: &'static Command,
    pub action: &'static Action,
    arguments: Vec<Cow<'a, str>>,
}

impl ResolvedCommand<'_> {
    pub fn arguments(&self) -> Vec<&str> {
        self.arguments.iter().map(AsRef::as_ref).collect()
    }

    /// Replaces Docker's name of a container with the name of its service. Call this before authorisation, so that a
    /// role's check and the handler see the same service.
    pub(super) fn resolve_services(&mut self, config: &Configuration) {
        for (word, argument) in self.arguments.iter_mut().zip(self.action.arguments) {
            if matches!(argument.kind, ArgumentKind::Service)
                && let Some(service) = service_of_container(config, &DockerName::new(&**word))
            {
                *word = Cow::Owned(service.as_str().into());
            }
        }
    }

    pub(super) fn call<'a>(&self, arguments: &'a [&'a str], subject: Subject) -> Call<'a> {
        Call {
            command: self.command,
            action: self.action,
            arguments,
            subject,
        }
    }
}

pub fn resolve<'a>(words: &[&'a str]) -> Result<ResolvedCommand<'a>, Failure> {
    let help = help_topic(words).map(|topic| [&["help"], topic].concat());
    let words = help.as_deref().unwrap_or(words);
    let candidates = candidates(words);
    let (best, others) = candidates
        .split_first()
        .ok_or_else(|| unknown_name(words))?;

    let attempt = |&Candidate {
                       command,
                       action,
                       argument_count,
                       ..
                   }: &Candidate| {
        let arguments = bind(
            &UsageLine { command, action },
            &words[words.len() - argument_count..],
        )?;
        Ok(ResolvedCommand {
            command,
            action,
            arguments,
        })
    };

    attempt(best).or_else(|mut failure: Failure| {
        let Some(other) = others.iter().find_map(|it| attempt(it).ok()) else {
            return Err(failure);
        };

        // A forgotten argument must not turn `lb remove NAME SERVER` into `lb delete NAME`.
        let ResolvedCommand {
            command, action, ..
        } = other;
        let is_view = !action.run.is_mutating() && aliases::ends_with_view(best.action);
        if !best.is_exact || is_view {
            return Ok(other);
        }
        failure.text += &format!(
            "; {}",
            did_you_mean(&FullCommandName { command, action }.to_string())
        );
        Err(failure)
    })
}

/// Returns the actions that `words` may mean. The default action's name may be left out before one of its keywords, as
/// in `log warn`.
pub(super) fn candidates(words: &[&str]) -> Vec<Candidate> {
    let named = aliases::candidates(words);
    let ([], [noun, keyword, ..]) = (named.as_slice(), words) else {
        return named;
    };
    let mut defaults = aliases::candidates(&[noun]);
    defaults.retain_mut(|candidate| {
        candidate.argument_count = words.len() - 1;
        let kind = candidate.action.arguments.first().map(|it| it.kind);
        matches!(kind, Some(ArgumentKind::Keyword(known)) if known.contains(keyword))
    });
    defaults
}

/// Reads `net ping --help` and `net help` as requests for help. After an argument `--help` is an ordinary word, so that
/// any text can be printed or written to a file.
fn help_topic<'w, 't>(words: &'w [&'t str]) -> Option<&'w [&'t str]> {
    let is_help = match words {
        [noun, "help"] => aliases::find_command(noun)?.has_subcommands(),
        [topic @ .., "--help" | "-h"] => candidates(topic).iter().all(|it| it.argument_count == 0),
        _ => false,
    };
    is_help.then(|| &words[..words.len() - 1])
}
