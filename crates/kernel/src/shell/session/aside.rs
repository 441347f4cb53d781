//! Tasks behind the editors: file names for Tab, and saving a text.
//!
//! It takes the way of every command, gate included, but its answer is not printed.

use super::run::{Asking, Ran};
use super::{CTRL_C, Progress, Session, State};
use crate::shell::catalog;
use crate::storage::commands::files;
use crate::subsystem::{Around, Purpose, Wanted};
use alloc::string::String;
use rayos_base::limits::LINE_MAX;
use rayos_base::report::Value;
use rayos_base::time::{Duration, Instant};
use rayos_fat::files::{Act, Wish};

/// Whoever waits for a Tab wants to go on typing.
const NAMES_WITHIN: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Aside {
    /// Names for the word at the cursor; given up at that time.
    Names(Instant),
    Saving,
}

/// The names of one directory, as of the line that is typed.
#[derive(Default)]
pub struct FileNames {
    directory: String,
    /// Each ends in a line feed, those of directories in a slash before it.
    names: String,
    is_known: bool,
}

impl FileNames {
    /// The names of a directory, where they are known.
    pub fn of(&self, directory: &str) -> Option<impl Iterator<Item = &str>> {
        (self.is_known && self.directory == directory).then(|| self.names.lines())
    }

    pub fn forget(&mut self) {
        self.is_known = false;
    }
}

impl Session {
    /// Lists a directory, so that the Tab that asked for it can be pressed again.
    pub(super) fn ask_for_names(&mut self, now: Instant, directory: String, around: &mut Around) {
        self.files.directory = directory;
        self.files.names.clear();
        self.files.is_known = true;
        self.next_key = Some(b'\t');
        let line = alloc::format!("ls '{}'", self.files.directory);
        // No name that completion may put into a line has a quote.
        if line.len() > LINE_MAX || self.files.directory.contains('\'') {
            return;
        }
        let asking = Asking {
            line: &line,
            command: 0,
            history: None,
            is_person: true,
            has_screen: false,
            scripts: None,
            asker: self.asker,
        };
        if let Some(ran) = asking.run(&mut self.scratch, around, &mut self.report)
            && ran.task.is_some()
        {
            self.aside = Some(Aside::Names(now + NAMES_WITHIN));
            self.on_ran(Progress::default(), ran);
        }
    }

    pub(super) fn save_text(&mut self, around: &mut Around) {
        let Some(edit) = &mut self.edit else {
            return;
        };
        let (path, text) = (edit.editor.path(), edit.editor.contents());
        let command = catalog::find("edit");
        let permit = command.map(|command| {
            around.authorize(&Wanted {
                subject: self.asker.subject,
                command,
                action: &command.actions[0],
                arguments: &[path],
                line: &self.line,
            })
        });
        match (permit, Wish::new(path, Act::Put { text })) {
            (Some(Ok(permit)), Ok(wish)) => {
                let ran = Ran {
                    task: Some(files::task(wish, Purpose::Shown)),
                    permit: Some(permit),
                    ..Ran::default()
                };
                self.report.begin("");
                self.aside = Some(Aside::Saving);
                self.on_ran(Progress::default(), ran);
            }
            _ => edit
                .editor
                .on_saved(Err("you may not write files; see cap list")),
        }
    }

    /// The answer is in the report.
    pub(super) fn on_aside(&mut self, aside: Aside) {
        match aside {
            Aside::Names(_) => {
                self.keep_names();
                self.state = State::Editing;
            }
            Aside::Saving => {
                if let Some(edit) = &mut self.edit {
                    edit.editor
                        .on_saved(self.report.error().map_or(Ok(()), Err));
                    edit.is_drawn = false;
                }
                self.state = State::EditingText;
            }
        }
    }

    fn keep_names(&mut self) {
        let Some(block) = self
            .report
            .block(0)
            .filter(|_| self.report.error().is_none())
        else {
            return;
        };
        let column = |key| block.columns().iter().position(|column| *column == key);
        let (Some(name), Some(kind)) = (column("name"), column("kind")) else {
            return;
        };
        for row in 0..block.row_count() {
            if let Value::Text(name) = block.value(row, name) {
                let is_directory = matches!(block.value(row, kind), Value::Text("directory"));
                self.files.names.push_str(name);
                self.files
                    .names
                    .push_str(if is_directory { "/\n" } else { "\n" });
            }
        }
    }

    /// Somebody waits for names no longer: the time is over, or Ctrl-C was pressed.
    pub(super) fn maybe_give_names_up(&mut self, now: Instant) -> bool {
        let Some(Aside::Names(until)) = self.aside else {
            return false;
        };
        if !self.is_interrupted && now < until {
            return false;
        }
        if core::mem::take(&mut self.is_interrupted) {
            self.next_key = Some(CTRL_C);
        }
        self.aside = None;
        true
    }
}
