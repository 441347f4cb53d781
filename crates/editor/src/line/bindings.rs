//! Key bindings of the line editor.

use super::completion::{self, Completion};
use super::{
    Complete, EditDirection, EditUnit, EditorEvent, LineEditor, LineError, Paste, TerminalWriter,
};
use crate::keys::Key;
use rayos_base::fixed::Text;
use rayos_base::limits::LINE_MAX;
use rayos_base::time::Instant;

impl LineEditor {
    pub(super) fn on_key(
        &mut self,
        key: Key,
        complete: &dyn Complete,
        writer: &mut TerminalWriter<'_>,
    ) -> Option<EditorEvent> {
        if !self.is_editing {
            self.begin_line();
        }
        let had_rung = core::mem::take(&mut self.has_rung);
        let old_len = self.buffer.text().len();
        let old_refused = self.view.refused_characters;
        let event = match key {
            Key::Control('c') => Some(self.interrupt(writer)),
            _ if self.paste.is_some() => self.on_pasted_key(key, writer),
            _ => self.on_typed_key(key, complete, writer),
        };
        if self.has_rung && !had_rung {
            writer.bell();
        }
        if self.buffer.text().len() < old_len {
            self.is_overlong = false;
        }
        // Dropped characters change nothing; a megabyte of them must not cost a redraw per byte.
        let is_unchanged =
            self.view.refused_characters > old_refused && self.buffer.text().len() == old_len;
        if event.is_none() && !is_unchanged {
            self.show(writer);
        }
        event
    }

    fn on_typed_key(
        &mut self,
        key: Key,
        complete: &dyn Complete,
        writer: &mut TerminalWriter<'_>,
    ) -> Option<EditorEvent> {
        let is_list_next = core::mem::take(&mut self.is_list_next);
        if self.search.is_some() && !self.on_search_key(key) {
            return None;
        }
        match key {
            Key::Char(character) => self.insert(character),
            Key::Enter => return Some(self.end_line(writer)),
            Key::Control('d') if self.buffer.is_empty() => {
                self.leave_row(writer);
                return Some(EditorEvent::EndOfInput);
            }
            Key::Control('l') => {
                self.size.retry();
                self.size.query(writer);
                return Some(EditorEvent::ClearScreen);
            }
            Key::Tab if is_list_next => self.list(complete, writer),
            Key::Tab => self.complete(complete),
            Key::Up | Key::Control('p') => self.recall_older(),
            Key::Down | Key::Control('n') => self.recall_newer(),
            Key::Control('r') => self.begin_search(),
            Key::PasteStart => self.begin_paste(),
            _ => self.edit(key),
        }
        None
    }

    /// Handles the cursor movement and editing keys.
    fn edit(&mut self, key: Key) {
        use EditDirection::{End, Start};
        use EditUnit::{All, Chunk, Cluster, Word};
        let buffer = &mut self.buffer;
        let has_changed = match key {
            Key::Left | Key::Control('b') => return self.move_cursor(Start, Cluster),
            Key::Right | Key::Control('f') => return self.move_cursor(End, Cluster),
            Key::WordLeft | Key::Alt('b') => return self.move_cursor(Start, Word),
            Key::WordRight | Key::Alt('f') => return self.move_cursor(End, Word),
            Key::Home | Key::Control('a') => return self.move_cursor(Start, All),
            Key::End | Key::Control('e') => return self.move_cursor(End, All),
            Key::Backspace => buffer.remove(Start, Cluster),
            Key::Delete | Key::Control('d') => buffer.remove(End, Cluster),
            Key::Control('k') => buffer.cut(End, All),
            Key::Control('u') => buffer.cut(Start, All),
            Key::Control('w') => buffer.cut(Start, Chunk),
            Key::Alt('\x7f') => buffer.cut(Start, Word),
            Key::Alt('d') => buffer.cut(End, Word),
            Key::Control('y') => buffer.paste().is_ok(),
            Key::Control('t') => buffer.swap(),
            _ => {
                self.view.ignored_keys += 1;
                return;
            }
        };
        if has_changed {
            self.recall = None;
        } else {
            self.has_rung = true;
        }
    }

    fn move_cursor(&mut self, direction: EditDirection, unit: EditUnit) {
        let has_moved = self.buffer.move_cursor(direction, unit);
        // No bell for Home or End if the cursor is already there.
        self.has_rung |= !has_moved && unit != EditUnit::All;
    }

    fn insert(&mut self, character: char) {
        let fits = self.buffer.text().len() + character.len_utf8() <= LINE_MAX;
        self.is_overlong |= !fits;
        if !self.is_overlong && self.buffer.insert_char(character).is_ok() {
            self.recall = None;
        } else {
            self.view.refused_characters += 1;
            self.has_rung = true;
        }
    }

    pub(super) const fn begin_paste(&mut self) {
        self.paste = Some(Paste {
            has_line_end: false,
            deadline: Instant::FAR_FUTURE,
        });
    }

    /// Pasted text never runs directly: lines are queued and tabs become spaces.
    fn on_pasted_key(&mut self, key: Key, writer: &mut TerminalWriter<'_>) -> Option<EditorEvent> {
        let character = match key {
            Key::Char(character) => character,
            Key::Tab => ' ',
            Key::Enter => {
                let has_text = !self.buffer.before_cursor().is_empty();
                if let Some(paste) = &mut self.paste {
                    paste.has_line_end |= has_text;
                }
                return None;
            }
            Key::PasteEnd => {
                self.paste = None;
                return None;
            }
            _ => {
                self.view.ignored_keys += 1;
                return None;
            }
        };
        let paste = self.paste.as_mut();
        if paste.is_some_and(|paste| core::mem::take(&mut paste.has_line_end)) {
            self.queue_line(writer);
        }
        self.insert(character);
        None
    }

    /// Queues the text before the cursor as a line, displayed above until Enter is pressed.
    fn queue_line(&mut self, writer: &mut TerminalWriter<'_>) {
        let rest: Text<LINE_MAX> = Text::truncated(self.buffer.after_cursor());
        self.buffer.remove(EditDirection::End, EditUnit::All);
        self.show(writer);
        writer.new_row();
        self.display.on_new_row();
        let is_whole = !core::mem::take(&mut self.is_overlong);
        self.pasted.push(self.buffer.text(), is_whole);
        self.buffer.set(&rest);
        self.buffer.set_cursor(0);
    }

    fn complete(&mut self, complete: &dyn Complete) {
        match completion::extend(&mut self.buffer, complete) {
            Completion::Extended => self.recall = None,
            Completion::Ambiguous => {
                self.is_list_next = true;
                self.has_rung = true;
            }
            Completion::Nothing => self.has_rung = true,
            Completion::Waiting => {}
        }
    }

    fn list(&mut self, complete: &dyn Complete, writer: &mut TerminalWriter<'_>) {
        self.is_list_next = true;
        let display = &mut self.display;
        completion::with_candidates(self.buffer.before_cursor(), complete, |candidates| {
            writer.new_row();
            candidates.list(display.columns(), writer);
            display.on_new_row();
        });
    }

    fn interrupt(&mut self, writer: &mut TerminalWriter<'_>) -> EditorEvent {
        self.paste = None;
        self.pasted.clear();
        self.display.move_to_end(writer);
        writer.text("^C");
        self.leave_row(writer);
        self.buffer.set("");
        EditorEvent::Interrupt
    }

    pub(super) fn end_line(&mut self, writer: &mut TerminalWriter<'_>) -> EditorEvent {
        self.show(writer);
        self.leave_row(writer);
        if let Some(line_error) = self.line_error() {
            self.is_overlong = false;
            self.view.refused_lines += 1;
            if line_error == LineError::Damaged {
                // Add the line to the history, so that the user can recall and correct it.
                self.history.add(self.buffer.text());
            }
            self.pasted.clear();
            self.buffer.set("");
            return EditorEvent::Rejected(line_error);
        }
        if self.pasted.held() > 0 {
            self.pasted.push(self.buffer.text(), true);
            self.pasted.run();
            return EditorEvent::Pasted;
        }
        self.view.lines += 1;
        self.history.add(self.buffer.text());
        EditorEvent::Line
    }

    fn line_error(&self) -> Option<LineError> {
        let is_damaged = |text: &str| text.contains(char::REPLACEMENT_CHARACTER);
        let is_paste = self.pasted.held() > 0;
        if is_paste && (self.pasted.is_overlong() || self.is_overlong) {
            Some(LineError::PasteTooLong)
        } else if self.is_overlong {
            Some(LineError::TooLong)
        } else if is_damaged(self.buffer.text()) || is_paste && is_damaged(self.pasted.text()) {
            Some(LineError::Damaged)
        } else {
            None
        }
    }

    fn leave_row(&mut self, writer: &mut TerminalWriter<'_>) {
        writer.new_row();
        self.display.on_new_row();
        self.is_editing = false;
    }
}
