//! Completion of commands, arguments, file names and columns.

use super::editing::FileNameCache;
use crate::shell::catalog;
use crate::shell::catalog::aliases::expand_noun;
use crate::shell::catalog::suggest::next_words;
use crate::shell::invocation::{candidates, resolve};
use crate::subsystem::{Action, ActionHandler, ArgumentKind, KernelContext, READ_ONLY};
use alloc::string::String;
use core::cell::RefCell;
use rayos_base::report::Report;
use rayos_base::subject::Subject;
use rayos_shell::line::{Candidates, Complete};

/// Provides tab completions for one key press. It borrows the session's report, which is unused while the user types.
pub(super) struct SessionCompleter<'a> {
    cx: &'a KernelContext,
    report: RefCell<&'a mut Report>,
    files: &'a FileNameCache,
    /// A directory whose entries are not cached yet.
    directory_to_list: RefCell<Option<String>>,
}

impl<'a> SessionCompleter<'a> {
    pub(super) fn new(
        cx: &'a KernelContext,
        report: &'a mut Report,
        files: &'a FileNameCache,
    ) -> Self {
        Self {
            cx,
            report: RefCell::new(report),
            files,
            directory_to_list: RefCell::new(None),
        }
    }

    /// Returns the directory that must be listed before the Tab key is replayed.
    pub(super) fn directory_to_list(self) -> Option<String> {
        self.directory_to_list.into_inner()
    }

    fn offer_files(&self, prefix: &str, out: &mut Candidates<'_>) {
        let directory = prefix.rfind('/').map_or("", |end| &prefix[..=end]);
        let Some(names) = self.files.entries_of(directory) else {
            *self.directory_to_list.borrow_mut() = Some(directory.into());
            return out.set_pending();
        };
        for name in names {
            out.offer(&[directory, name].concat());
        }
    }

    fn offer_argument(&self, action: &'static Action, words: &[&str], out: &mut Candidates<'_>) {
        let table = action.option_table();
        let last = words.last().copied();
        let pending = table.iter().find(|it| Some(it.long_name()) == last);
        match pending.and_then(|it| it.value_name()) {
            Some("FILE") => return self.offer_files(out.prefix(), out),
            Some(values) => {
                let keywords = values
                    .split('|')
                    .filter(|it| !it.contains(char::is_uppercase));
                return keywords.for_each(|it| out.offer(it));
            }
            None => {}
        }

        let named = action.arguments.iter().filter(|it| !it.option.is_empty());
        let takes_value = |word: &str| {
            named
                .clone()
                .find(|it| it.option == word && !matches!(it.kind, ArgumentKind::Flag))
        };
        let argument = last.and_then(takes_value).or_else(|| {
            let options = words.iter().filter(|it| it.starts_with("--"));
            let used: usize = options
                .map(|it| 1 + usize::from(takes_value(it).is_some()))
                .sum();
            let mut positional = action.arguments.iter().filter(|it| it.is_positional());
            let repeated = positional.clone().find(|it| it.is_repeated);
            let next = positional
                .nth(words.len().saturating_sub(used))
                .or(repeated);
            if next.is_none() || out.prefix().starts_with('-') {
                let unused = named
                    .clone()
                    .map(|it| it.option)
                    .filter(|it| !words.contains(it));
                unused
                    .chain(table.iter().map(|it| it.long_name()))
                    .for_each(|it| out.offer(it));
            }
            next
        });

        match argument.map(|argument| argument.kind) {
            Some(ArgumentKind::Keyword(words)) => words.iter().for_each(|word| out.offer(word)),
            Some(ArgumentKind::Command) => offer_commands(out),
            Some(ArgumentKind::Phrase(expect)) => expect(words, &mut |word| out.offer(word)),
            Some(ArgumentKind::File) => self.offer_files(out.prefix(), out),
            _ => {}
        }
    }
}

impl Complete for SessionCompleter<'_> {
    fn candidates(&self, words_before: &[&str], _prefix: &str, out: &mut Candidates<'_>) {
        let line = expand_noun(strip_watch(words_before));
        let Some((name, words)) = line.split_first() else {
            return offer_commands(out);
        };
        let Some(command) = catalog::find(name) else {
            return;
        };
        if command.name == "watch" {
            // There is nothing to offer for SECONDS.
            return;
        }
        next_words(command, words)
            .iter()
            .for_each(|it| out.offer(it));
        if let Some(found) = candidates(&line).first() {
            self.offer_argument(
                found.action,
                &line[line.len() - found.argument_count..],
                out,
            );
        }
    }

    /// Runs the command, if it is read-only, and offers the columns of its report.
    fn columns(&self, command: &[&str], _prefix: &str, out: &mut Candidates<'_>) {
        let Ok(resolved) = resolve(strip_watch(command)) else {
            return;
        };
        let arguments = resolved.arguments();
        let call = resolved.call(&arguments, Subject::KERNEL);
        let ActionHandler::ReadOnly(handler) = call.action.run else {
            return;
        };
        if call.action.access != READ_ONLY {
            return;
        }
        let mut report = self.report.borrow_mut();
        report.begin("");
        if handler(&call, self.cx, &mut report).is_ok() {
            for block in report.blocks() {
                block.columns().iter().for_each(|column| out.offer(column));
            }
        }
    }
}

/// Strips a `watch SECONDS` prefix.
fn strip_watch<'w, 't>(words: &'w [&'t str]) -> &'w [&'t str] {
    match words {
        ["watch", _, rest @ ..] => rest,
        _ => words,
    }
}

fn offer_commands(out: &mut Candidates<'_>) {
    catalog::commands().for_each(|command| out.offer(command.name));
}
