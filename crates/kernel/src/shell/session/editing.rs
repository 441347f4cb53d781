//! `edit`, and the editors' internal requests: listing files and saving.
//!
//! Internal requests are authorised and run like any command, but their reports are not printed.

use super::frontend::CLEAR_SCREEN;
use super::run::{CommandExecution, CommandInvocation};
use super::{CTRL_C, ShellSession, State};
use crate::shell::catalog;
use crate::storage::commands::files;
use crate::subsystem::{CommandRequest, KernelContext, TaskPurpose};
use alloc::boxed::Box;
use alloc::string::String;
use rayos_base::limits::LINE_MAX;
use rayos_base::report::Value;
use rayos_base::time::{Duration, Instant};
use rayos_fat::files::{FileAction, FileRequest};
use rayos_shell::line::TerminalWriter;
use rayos_shell::text_editor::{EditorAction, TextEditor};

/// The timeout for listing a directory. It is short, because the user cannot type while a completion is pending.
const LISTING_TIMEOUT: Duration = Duration::from_secs(2);

/// An open text editor, and the command to resume when it exits.
pub(super) struct EditSession {
    pub editor: TextEditor,
    /// Whether the screen shows the editor's current state.
    pub is_drawn: bool,
    execution: CommandExecution,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum InternalRequest {
    /// Lists file names for completion, until the given deadline.
    Listing(Instant),
    Saving,
}

/// The entries of one directory, cached for the line being typed.
#[derive(Default)]
pub(super) struct FileNameCache {
    directory: String,
    /// One name per line; directory names end in a slash.
    names: String,
    is_known: bool,
}

impl FileNameCache {
    /// The entries of `directory`, if cached.
    pub(super) fn entries_of(&self, directory: &str) -> Option<impl Iterator<Item = &str>> {
        (self.is_known && self.directory == directory).then(|| self.names.lines())
    }

    pub(super) fn invalidate(&mut self) {
        self.is_known = false;
    }
}

impl ShellSession {
    /// Opens the editor on the file contents in the report.
    pub(super) fn begin_edit(&mut self, execution: CommandExecution, path: &str) {
        let text = match self.report.block(0).map(|block| block.value(0, 0)) {
            Some(Value::Text(text)) => text,
            _ => "",
        };
        let Some(size) = self.frontend.size() else {
            return self.start_printing(execution);
        };
        self.edit = Some(Box::new(EditSession {
            editor: TextEditor::new(path, text, size),
            is_drawn: false,
            execution,
        }));
        self.state = State::EditingText;
    }

    /// Processes pending keys, then redraws once none are left.
    pub(super) fn edit_text(&mut self, now: Instant, cx: &mut KernelContext) -> bool {
        self.state = State::EditingText;
        while let Some(key) = self.take_key(now) {
            let Some(edit) = &mut self.edit else {
                break;
            };
            edit.is_drawn = false;
            match edit.editor.on_key(key) {
                EditorAction::Nothing => {}
                EditorAction::Save => {
                    self.save_text(cx);
                    return false;
                }
                EditorAction::Quit => {
                    self.end_edit(now);
                    return true;
                }
            }
        }
        self.draw_text();
        false
    }

    fn draw_text(&mut self) {
        let size = self.frontend.size();
        let Some(edit) = self.edit.as_mut().filter(|_| self.input.is_empty()) else {
            return;
        };
        if let Some(size) = size {
            edit.is_drawn &= !edit.editor.set_terminal_size(size);
        }
        while !edit.is_drawn && self.output.space() >= edit.editor.draw_bytes_max() {
            edit.is_drawn = !edit
                .editor
                .draw(&mut TerminalWriter::new(self.output.queue()));
        }
    }

    fn end_edit(&mut self, now: Instant) {
        let Some(edit) = self.edit.take() else {
            return;
        };
        self.output.push(CLEAR_SCREEN);
        self.report.begin("");
        self.on_printed(now, edit.execution);
    }

    /// Returns the time at which the editor must run again, even if no input arrives.
    pub(super) fn next_edit_deadline(&self, now: Instant) -> Option<Instant> {
        let is_drawn = self.edit.as_ref().is_none_or(|edit| edit.is_drawn);
        let has_space = self.has_space_for_byte();
        let has_work = !is_drawn || !self.input.is_empty();
        (has_work && has_space)
            .then_some(now)
            .or(self.frontend.next_deadline())
    }

    /// Requests a directory listing for tab completion. The Tab key is processed again when the listing arrives.
    pub(super) fn request_listing(
        &mut self,
        now: Instant,
        directory: String,
        cx: &mut KernelContext,
    ) {
        self.files.directory = directory;
        self.files.names.clear();
        self.files.is_known = true;
        self.next_key = Some(b'\t');

        let line = alloc::format!("ls '{}'", self.files.directory);
        // Completion never inserts a name that contains a quote.
        if line.len() > LINE_MAX || self.files.directory.contains('\'') {
            return;
        }

        let invocation = CommandInvocation {
            line: &line,
            command: 0,
            history: None,
            is_terminal: true,
            has_screen: false,
            script_depth: None,
            caller: self.caller,
        };
        if let Some(execution) = invocation.run(&mut self.scratch, cx, &mut self.report)
            && execution.task.is_some()
        {
            self.internal_request = Some(InternalRequest::Listing(now + LISTING_TIMEOUT));
            self.on_started(execution);
        }
    }

    pub(super) fn save_text(&mut self, cx: &mut KernelContext) {
        let Some(edit) = &mut self.edit else {
            return;
        };

        let path = edit.editor.path();
        let text = edit.editor.contents();
        let command = catalog::find("edit");
        let permit = command.map(|command| {
            cx.authorize(&CommandRequest {
                subject: self.caller.subject,
                command,
                action: &command.actions[0],
                arguments: &[path],
                line: &self.line,
                is_scoped: false,
            })
        });

        match (permit, FileRequest::new(path, FileAction::Put { text })) {
            (Some(Ok(permit)), Ok(request)) => {
                let execution = CommandExecution {
                    task: Some(files::file_task(request, TaskPurpose::Show)),
                    permit: Some(permit),
                    ..CommandExecution::default()
                };
                self.report.begin("");
                self.internal_request = Some(InternalRequest::Saving);
                self.on_started(execution);
            }
            _ => edit
                .editor
                .on_saved(Err("you may not write files; see cap list")),
        }
    }

    /// Handles a finished internal request, whose result is in the report.
    pub(super) fn on_internal_response(&mut self, request: InternalRequest) {
        match request {
            InternalRequest::Listing(_) => {
                self.cache_names();
                self.state = State::Editing;
            }
            InternalRequest::Saving => {
                if let Some(edit) = &mut self.edit {
                    edit.editor
                        .on_saved(self.report.error().map_or(Ok(()), Err));
                    edit.is_drawn = false;
                }
                self.state = State::EditingText;
            }
        }
    }

    fn cache_names(&mut self) {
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

    /// Cancels a listing on timeout or Ctrl-C; returns whether it did.
    pub(super) fn maybe_cancel_listing(&mut self, now: Instant) -> bool {
        let Some(InternalRequest::Listing(until)) = self.internal_request else {
            return false;
        };
        if !self.is_interrupted && now < until {
            return false;
        }
        if core::mem::take(&mut self.is_interrupted) {
            self.next_key = Some(CTRL_C);
        }
        self.internal_request = None;
        true
    }
}
