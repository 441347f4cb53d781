//! Line editor with history, search and completion.
//!
//! Limits: a line of `LINE_MAX` bytes; one call writes at most `STEP_OUTPUT_MAX` bytes.
//! Invariants: the terminal row matches the prompt, `line()` and `cursor()`, provided the session leaves output space
//! for a step and calls `hide` before writing. Pasted text never runs before Enter, and a line that lost input never
//! runs.
//!
//! The last line of a paste stays in the editor and can be changed. Earlier lines are displayed above it and queued.
//!
//! Limits: `PASTE_BYTES_MAX` in total; a larger paste is rejected entirely.

mod buffer;
mod completion;
mod display;
mod search;
mod size;

pub use completion::Candidates;
pub use completion::Complete;
pub use display::{Output, TerminalWriter};
pub use size::TerminalSize;

use crate::history::History;
use crate::keys::{Key, KeyDecoder};
use crate::limits::{PASTE_BYTES_MAX, PROMPT_MAX, SESSION_OUTPUT_BYTES};
use alloc::string::String;
use buffer::{EditDirection, EditUnit, LineBuffer};
use completion::Completion;
use display::LineDisplay;
use rayos_base::fixed::{Text, Vec};
use rayos_base::limits::LINE_MAX;
use rayos_base::time::{Duration, Instant};
use search::{HistorySearch, Recall};
use size::SizeDetector;

/// The maximum number of bytes that one call writes. A call handles up to two keys, and each key may write a bell, a
/// candidate list and two rows.
pub const STEP_OUTPUT_MAX: usize = 2
    * (2 * display::SHOW_BYTES_MAX
        + size::QUERY_BYTES
        + completion::LIST_BYTES_MAX
        + display::MOVE_BYTES_MAX
        + "\x07^C\r\n".len());
const _: () = assert!(STEP_OUTPUT_MAX <= SESSION_OUTPUT_BYTES);

/// Idle time after which an unterminated paste ends.
const PASTE_TIMEOUT: Duration = Duration::from_secs(1);

/// An event for the session to handle. After a line has ended, call `start` to begin the next line.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EditorEvent {
    /// `line()` is ready to run.
    Line,
    /// The line must not run.
    Rejected(LineError),
    /// Pasted lines are ready to run; call `take_pasted` after each `start`.
    Pasted,
    /// Ctrl-C; the line was discarded.
    Interrupt,
    /// Ctrl-D on an empty line.
    EndOfInput,
    /// Ctrl-L; the session should clear the screen and call `redraw`.
    ClearScreen,
}

/// Why a line was rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LineError {
    /// The line is longer than `LINE_MAX`.
    #[error("line too long (at most {LINE_MAX} bytes)")]
    TooLong,
    /// The paste exceeds `PASTE_BYTES_MAX`, or one of its lines exceeds `LINE_MAX`.
    #[error(
        "paste too long (at most {PASTE_BYTES_MAX} bytes, {LINE_MAX} per line); nothing was run"
    )]
    PasteTooLong,
    /// Bytes were lost in transit or are not valid text; U+FFFD marks the position.
    #[error(
        "input was lost or corrupted at the {}; the line was not run",
        char::REPLACEMENT_CHARACTER
    )]
    Damaged,
}

#[derive(Debug)]
struct Paste {
    /// Whether a pasted line has ended. The line is queued only if more text follows.
    has_line_end: bool,
    deadline: Instant,
}

#[derive(Debug, Default)]
pub struct LineEditor {
    decoder: KeyDecoder,
    prompt: Text<PROMPT_MAX>,
    buffer: LineBuffer,
    display: LineDisplay,
    history: History,
    /// The line as it was before Up, Down or a search replaced it.
    unsaved: Text<LINE_MAX>,
    recall: Option<Recall>,
    search: Option<HistorySearch>,
    paste: Option<Paste>,
    pasted: PasteQueue,
    size: SizeDetector,
    /// Whether a line has been started and has not ended yet.
    is_editing: bool,
    /// Whether characters were dropped because the line was too long, and the user may not have noticed yet.
    is_overlong: bool,
    /// Whether the last key was a Tab with several candidates, so that another Tab lists them.
    is_list_next: bool,
    /// Whether the last key rang the bell. Consecutive rejected keys ring it only once.
    has_rung: bool,
    refused_characters: u64,
}

/// A completer with no candidates, used for keys produced by a timeout.
struct NoCompletion;

impl Complete for NoCompletion {
    fn candidates(&self, _: &[&str], _: &str, _: &mut Candidates<'_>) {}
}

impl LineEditor {
    /// The terminal size, if known.
    pub const fn terminal_size(&self) -> Option<TerminalSize> {
        self.size.size()
    }

    /// Sets the terminal size explicitly, so that the terminal need not be queried.
    pub fn set_terminal_size(&mut self, size: TerminalSize) {
        self.size.set(size);
        self.display.set_columns(Some(size.columns));
    }

    /// Begins a line. The terminal's cursor must be on a new row.
    pub fn start(&mut self, prompt: &str, out: &mut Output) {
        self.prompt.set_truncated(prompt);
        self.display.on_new_row();
        self.begin_line();
        let mut writer = TerminalWriter::new(out);
        self.show(&mut writer);
        if !self.pasted.has_next() {
            self.size.query(&mut writer);
            self.display
                .set_columns(self.terminal_size().map(|size| size.columns));
            self.size.enable_bracketed_paste(&mut writer);
        }
        self.redraw_after_overflow(&writer);
    }

    /// Whether a pasted line is ready to run.
    pub const fn has_pasted_line(&self) -> bool {
        self.pasted.has_next()
    }

    /// Submits the next pasted line as if it had been typed at the prompt.
    pub fn take_pasted(&mut self, out: &mut Output) -> Option<EditorEvent> {
        let line = self.pasted.next_line()?;
        self.buffer.set(line);
        let mut writer = TerminalWriter::new(out);
        let event = self.end_line(&mut writer);
        self.redraw_after_overflow(&writer);
        Some(event)
    }

    /// Discards the pasted lines that have not run yet.
    pub fn discard_paste(&mut self) {
        self.pasted.clear();
    }

    /// Processes one byte. `out` must have `STEP_OUTPUT_MAX` bytes free.
    pub fn step(
        &mut self,
        now: Instant,
        byte: u8,
        complete: &dyn Complete,
        out: &mut Output,
    ) -> Option<EditorEvent> {
        let mut writer = TerminalWriter::new(out);
        let mut event = None;
        for key in &self.decode(now, byte, &mut writer) {
            event = event.or(self.on_key(*key, complete, &mut writer));
        }
        if let Some(paste) = &mut self.paste {
            paste.deadline = now + PASTE_TIMEOUT;
        }
        self.redraw_after_overflow(&writer);
        event
    }

    /// Decodes a byte into keys while no line is being edited. After `PasteStart`, the caller must hold back further
    /// input until the next line starts.
    pub fn decode_keys(&mut self, now: Instant, byte: u8, out: &mut Output) -> Vec<Key, 2> {
        let keys = self.decode(now, byte, &mut TerminalWriter::new(out));
        for key in &keys {
            match key {
                Key::PasteStart => self.begin_paste(),
                Key::PasteEnd => self.paste = None,
                _ => {}
            }
        }
        keys
    }

    /// Returns the Escape key once a lone ESC has timed out. Used with `decode_keys`.
    pub fn key_on_timeout(&mut self, now: Instant) -> Option<Key> {
        self.decoder.on_time(now)
    }

    /// Decodes a byte into keys, consuming cursor position reports.
    fn decode(&mut self, now: Instant, byte: u8, writer: &mut TerminalWriter<'_>) -> Vec<Key, 2> {
        self.size.on_byte(byte);
        let mut keys = self.decoder.step(now, byte);
        if let Some(&Key::CursorAt { row, column }) = keys.last() {
            keys.pop();
            let columns = column;
            let rows = row;
            self.on_size(TerminalSize { columns, rows }, writer);
        }
        keys
    }

    fn on_size(&mut self, size: TerminalSize, writer: &mut TerminalWriter<'_>) {
        if self.size.on_response(size) {
            self.display.set_columns(Some(size.columns));
            if self.is_editing {
                // Terminals reflow their contents when the width changes.
                self.display.invalidate();
                self.show(writer);
            }
        }
        if self.is_editing {
            self.size.enable_bracketed_paste(writer);
        }
    }

    /// Returns the time at which `on_time` must next be called.
    pub fn next_deadline(&self) -> Option<Instant> {
        let paste = self.paste.as_ref().map(|paste| paste.deadline);
        let deadlines = [self.decoder.next_deadline(), paste];
        deadlines.into_iter().flatten().min()
    }

    /// Handles the escape and paste timeouts. Call only when no input is pending, or a partly processed sequence would
    /// be mistaken for the Escape key.
    pub fn on_time(&mut self, now: Instant, out: &mut Output) {
        let mut writer = TerminalWriter::new(out);
        if let Some(key) = self.decoder.on_time(now) {
            let event = self.on_key(key, &NoCompletion, &mut writer);
            invariant!(event.is_none(), "an input timeout submitted a line");
        }
        self.paste.take_if(|paste| now >= paste.deadline);
        self.redraw_after_overflow(&writer);
    }

    /// Erases the prompt and line to make way for other output.
    pub fn hide(&mut self, out: &mut Output) {
        let mut writer = TerminalWriter::new(out);
        if self.is_editing {
            self.display.hide(&mut writer);
        }
        self.redraw_after_overflow(&writer);
    }

    /// Draws the prompt and line again after `hide` and any other output.
    pub fn redraw(&mut self, out: &mut Output) {
        let mut writer = TerminalWriter::new(out);
        if self.is_editing {
            self.display.invalidate();
            self.show(&mut writer);
        }
        self.redraw_after_overflow(&writer);
    }

    /// Returns the current line. Between `EditorEvent::Line` and the next `start`, this is the line to run.
    pub fn line(&self) -> &str {
        self.buffer.text()
    }

    /// Byte offset of the cursor in `line()`.
    pub const fn cursor(&self) -> usize {
        self.buffer.cursor()
    }

    pub const fn history(&self) -> &History {
        &self.history
    }

    /// Returns the number of characters that did not fit into a line or search.
    pub const fn dropped_char_count(&self) -> u64 {
        self.refused_characters
    }

    fn begin_line(&mut self) {
        self.buffer.set("");
        self.recall = None;
        self.search = None;
        self.is_editing = true;
        self.is_overlong = false;
    }

    fn show(&mut self, writer: &mut TerminalWriter<'_>) {
        let prompt = self.shown_prompt();
        let line = self.buffer.text();
        let cursor = self.buffer.cursor();
        self.display.show(&prompt, line, cursor, writer);
    }

    /// The prompt as displayed, including any search or paste status.
    fn shown_prompt(&self) -> Text<PROMPT_MAX> {
        match (&self.search, self.pasted.waiting_count()) {
            (Some(search), _) => search.prompt(),
            (None, 0) => self.prompt.clone(),
            (None, 1) => Text::format(format_args!("(1 line pasted) {}", self.prompt)),
            (None, held) => Text::format(format_args!("({held} lines pasted) {}", self.prompt)),
        }
    }

    fn redraw_after_overflow(&mut self, writer: &TerminalWriter<'_>) {
        if writer.has_overflowed {
            self.display.invalidate();
        }
    }

    fn on_key(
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
        let old_refused = self.refused_characters;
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

        // Skip the redraw for a dropped character, so that a megabyte of excess input is not redrawn byte by byte.
        let is_unchanged =
            self.refused_characters > old_refused && self.buffer.text().len() == old_len;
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
                self.size.resume_queries();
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
            Key::Control('t') => buffer.transpose(),
            _ => return,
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
            self.refused_characters += 1;
            self.has_rung = true;
        }
    }

    const fn begin_paste(&mut self) {
        self.paste = Some(Paste {
            has_line_end: false,
            deadline: Instant::FAR_FUTURE,
        });
    }

    /// Handles a key that is part of a paste. Lines are queued instead of run, and tabs become spaces.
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
            _ => return None,
        };
        let paste = self.paste.as_mut();
        if paste.is_some_and(|paste| core::mem::take(&mut paste.has_line_end)) {
            self.queue_line(writer);
        }
        self.insert(character);
        None
    }

    /// Queues the text before the cursor as a line. It is displayed above the prompt until Enter is pressed.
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
        match completion::complete_word(&mut self.buffer, complete) {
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
        writer.write_text("^C");
        self.leave_row(writer);
        self.buffer.set("");
        EditorEvent::Interrupt
    }

    fn end_line(&mut self, writer: &mut TerminalWriter<'_>) -> EditorEvent {
        self.show(writer);
        self.leave_row(writer);
        if let Some(line_error) = self.line_error() {
            self.is_overlong = false;
            if line_error == LineError::Damaged {
                // Add the line to the history, so that the user can recall and correct it.
                self.history.add(self.buffer.text());
            }
            self.pasted.clear();
            self.buffer.set("");
            return EditorEvent::Rejected(line_error);
        }
        if self.pasted.waiting_count() > 0 {
            self.pasted.push(self.buffer.text(), true);
            self.pasted.confirm();
            return EditorEvent::Pasted;
        }
        self.history.add(self.buffer.text());
        EditorEvent::Line
    }

    fn line_error(&self) -> Option<LineError> {
        let is_damaged = |text: &str| text.contains(char::REPLACEMENT_CHARACTER);
        let is_paste = self.pasted.waiting_count() > 0;
        if is_paste && (self.pasted.is_overlong || self.is_overlong) {
            Some(LineError::PasteTooLong)
        } else if self.is_overlong {
            Some(LineError::TooLong)
        } else if is_damaged(self.buffer.text()) || is_paste && is_damaged(&self.pasted.text) {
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

#[derive(Debug, Default)]
pub(crate) struct PasteQueue {
    /// The queued lines, each ending in a line feed.
    text: String,
    /// Number of queued lines.
    count: usize,
    /// Offset of the next line to run.
    at: usize,
    is_running: bool,
    /// Whether part of the paste did not fit.
    is_overlong: bool,
}

impl PasteQueue {
    /// Number of lines waiting for Enter.
    pub(crate) const fn waiting_count(&self) -> usize {
        if self.is_running { 0 } else { self.count }
    }

    /// Whether a line is ready to run.
    pub(crate) const fn has_next(&self) -> bool {
        self.is_running && self.at < self.text.len()
    }

    /// Queues a line; `is_whole` is false if it was truncated.
    pub(crate) fn push(&mut self, line: &str, is_whole: bool) {
        if self.is_running {
            // The previous paste has finished running.
            self.clear();
        }
        let bytes = line.len() + 1;
        let fits = self.text.len() + bytes <= PASTE_BYTES_MAX;
        self.count += 1;
        if is_whole && fits && self.text.try_reserve(bytes).is_ok() {
            self.text.push_str(line);
            self.text.push('\n');
        } else {
            self.is_overlong = true;
        }
    }

    pub(crate) const fn confirm(&mut self) {
        self.is_running = true;
    }

    /// Takes the next line to run.
    pub(crate) fn next_line(&mut self) -> Option<&str> {
        let rest = self.text.get(self.at..).filter(|_| self.is_running)?;
        let end = self.at + rest.find('\n')?;
        let start = core::mem::replace(&mut self.at, end + 1);
        Some(&self.text[start..end])
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests;
