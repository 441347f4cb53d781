//! Line editor with history, search and completion.
//!
//! Limits: a line of `LINE_MAX` bytes; one call writes at most `STEP_OUTPUT_MAX` bytes.
//! Invariants: the terminal row matches the prompt, `line()` and `cursor()`, provided the session leaves output space
//! for a step and calls `hide` before writing. Pasted text never runs before Enter, and a line that lost input never
//! runs.

mod bindings;
mod buffer;
mod candidates;
mod completion;
mod display;
mod pasted;
mod recall;
mod search;
mod size;
mod terminal_writer;
#[cfg(test)]
mod tests;

pub use candidates::Candidates;
pub use completion::Complete;
pub use size::TerminalSize;
pub use terminal_writer::{Output, TerminalWriter};

use crate::history::History;
use crate::keys::{Key, KeyDecoder, KeysView};
use crate::limits::{PASTE_BYTES_MAX, PROMPT_MAX, SESSION_OUTPUT_BYTES};
use buffer::{EditDirection, EditUnit, LineBuffer};
use display::LineDisplay;
use pasted::PasteQueue;
use rayos_base::fixed::{Text, Vec};
use rayos_base::limits::LINE_MAX;
use rayos_base::time::{Duration, Instant};
use recall::Recall;
use search::HistorySearch;
use size::SizeDetector;

/// Maximum output of one call: two keys, each with a bell, a candidate list and two rows.
pub const STEP_OUTPUT_MAX: usize = 2
    * (2 * display::SHOW_BYTES_MAX
        + size::QUERY_BYTES
        + candidates::LIST_BYTES_MAX
        + terminal_writer::MOVE_BYTES_MAX
        + "\x07^C\r\n".len());
const _: () = assert!(STEP_OUTPUT_MAX <= SESSION_OUTPUT_BYTES);

/// Idle time after which an unterminated paste ends.
const PASTE_TIMEOUT: Duration = Duration::from_secs(1);

/// An event for the session to handle. After a line has ended, `start` begins the next.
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
    /// Longer than `LINE_MAX`.
    #[error("line too long (at most {LINE_MAX} bytes)")]
    TooLong,
    /// More than `PASTE_BYTES_MAX`, or a line of it longer than `LINE_MAX`.
    #[error(
        "paste too long (at most {PASTE_BYTES_MAX} bytes, {LINE_MAX} per line); nothing was run"
    )]
    PasteTooLong,
    /// Bytes were lost in transit or are not valid text; U+FFFD marks the position.
    #[error(
        "the line was damaged on its way here, see the {}; it was not run",
        char::REPLACEMENT_CHARACTER
    )]
    Damaged,
}

/// Input statistics since boot.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct EditorView {
    pub keys: KeysView,
    pub lines: u64,
    /// Characters that did not fit into a line.
    pub refused_characters: u64,
    pub refused_lines: u64,
    /// Keys without a binding.
    pub ignored_keys: u64,
    /// Bytes dropped because the output queue was full.
    pub lost_output_bytes: u64,
    pub history_lines: usize,
    pub history_evicted: u64,
}

#[derive(Debug)]
struct Paste {
    /// A pasted line has ended, and will be queued if more text follows.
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
    /// A line was started and has not ended.
    is_editing: bool,
    /// Characters were dropped from this line, and no later key shows that the user noticed.
    is_overlong: bool,
    /// The last key was a Tab that found several candidates.
    is_list_next: bool,
    /// The last key rang the bell; a run of rejected keys rings only once.
    has_rung: bool,
    view: EditorView,
}

/// Completer for keys produced by a timeout, which never trigger completion.
struct NoCompletion;

impl Complete for NoCompletion {
    fn candidates(&self, _: &[&str], _: &str, _: &mut Candidates<'_>) {}
}

impl LineEditor {
    /// The terminal size, if known.
    pub const fn size(&self) -> Option<TerminalSize> {
        self.size.size()
    }

    /// Sets the size of a terminal that need not be queried.
    pub fn set_size(&mut self, size: TerminalSize) {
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
                .set_columns(self.size().map(|size| size.columns));
            self.size.enable_bracketed_paste(&mut writer);
        }
        self.record_lost_output(&writer);
    }

    /// Whether a pasted line is ready to run.
    pub const fn has_pasted(&self) -> bool {
        self.pasted.has_next()
    }

    /// Submits the next pasted line as if it had been typed at the prompt.
    pub fn take_pasted(&mut self, out: &mut Output) -> Option<EditorEvent> {
        let line = self.pasted.next_line()?;
        self.buffer.set(line);
        let mut writer = TerminalWriter::new(out);
        let event = self.end_line(&mut writer);
        self.record_lost_output(&writer);
        Some(event)
    }

    /// Discards the pasted lines that have not run yet.
    pub fn drop_pasted(&mut self) {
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
        self.record_lost_output(&writer);
        event
    }

    /// Decodes a byte into keys while no line is being edited. After `PasteStart`, the caller must leave further input
    /// to the next line.
    pub fn keys(&mut self, now: Instant, byte: u8, out: &mut Output) -> Vec<Key, 2> {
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

    /// Like `keys`, for the key produced by a timeout: Escape.
    pub fn key_on_time(&mut self, now: Instant) -> Option<Key> {
        self.decoder.on_time(now)
    }

    /// Decodes a byte into keys, consuming cursor position reports.
    fn decode(&mut self, now: Instant, byte: u8, writer: &mut TerminalWriter<'_>) -> Vec<Key, 2> {
        self.size.on_byte(byte);
        let mut keys = Vec::new();
        for key in &self.decoder.step(now, byte) {
            if let Key::CursorAt { row, column } = *key {
                let (columns, rows) = (column, row);
                self.on_size(TerminalSize { columns, rows }, writer);
            } else {
                let pushed = keys.push(*key);
                invariant!(pushed.is_ok(), "a byte became more keys than it had");
            }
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

    /// When `on_time` is next due.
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
            invariant!(event.is_none(), "a silence ended a line");
        }
        self.paste.take_if(|paste| now >= paste.deadline);
        self.record_lost_output(&writer);
    }

    /// Erases the prompt and line to make way for other output.
    pub fn hide(&mut self, out: &mut Output) {
        let mut writer = TerminalWriter::new(out);
        if self.is_editing {
            self.display.hide(&mut writer);
        }
        self.record_lost_output(&writer);
    }

    /// Draws the prompt and line again after `hide` and any other output.
    pub fn redraw(&mut self, out: &mut Output) {
        let mut writer = TerminalWriter::new(out);
        if self.is_editing {
            self.display.invalidate();
            self.show(&mut writer);
        }
        self.record_lost_output(&writer);
    }

    /// The current line; from `Event::Line` until the next `start`, the line to run.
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

    pub fn view(&self) -> EditorView {
        EditorView {
            keys: self.decoder.view(),
            history_lines: self.history.len(),
            history_evicted: self.history.evicted(),
            ..self.view
        }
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
        let (line, cursor) = (self.buffer.text(), self.buffer.cursor());
        self.display.show(&prompt, line, cursor, writer);
    }

    /// The prompt as displayed, including any search or paste status.
    fn shown_prompt(&self) -> Text<PROMPT_MAX> {
        match (&self.search, self.pasted.held()) {
            (Some(search), _) => search.prompt(),
            (None, 0) => self.prompt.clone(),
            (None, 1) => Text::format(format_args!("(1 line pasted) {}", self.prompt)),
            (None, held) => Text::format(format_args!("({held} lines pasted) {}", self.prompt)),
        }
    }

    fn record_lost_output(&mut self, writer: &TerminalWriter<'_>) {
        if writer.lost() > 0 {
            self.view.lost_output_bytes += writer.lost();
            self.display.invalidate();
        }
    }
}
