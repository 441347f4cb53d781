//! `edit`: gives the terminal to a text editor until it exits.

use super::frontend::CLEAR_SCREEN;
use super::run::CommandExecution;
use super::{ShellSession, State};
use crate::subsystem::KernelContext;
use alloc::boxed::Box;
use rayos_base::report::Value;
use rayos_base::time::Instant;
use rayos_editor::line::TerminalWriter;
use rayos_editor::text_editor::{EditorAction, TextEditor};

/// An open text editor, and the command to resume when it exits.
pub struct EditSession {
    pub editor: TextEditor,
    /// The screen is up to date.
    pub is_drawn: bool,
    execution: CommandExecution,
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
            edit.is_drawn &= !edit.editor.set_size(size);
        }
        while !edit.is_drawn && self.output.space() >= edit.editor.space_per_row() {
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

    /// When the editor needs a tick even without new input.
    pub(super) fn next_edit_deadline(&self, now: Instant) -> Option<Instant> {
        let is_drawn = self.edit.as_ref().is_none_or(|edit| edit.is_drawn);
        let has_space = self.has_space_for_byte();
        let has_work = !is_drawn || !self.input.is_empty();
        (has_work && has_space)
            .then_some(now)
            .or(self.frontend.next_deadline())
    }
}
