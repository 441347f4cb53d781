//! Line editor: keys become a line, with history, search and completion.
//!
//! Limits: a line of `LINE_MAX` bytes; one call writes at most `STEP_OUTPUT_MAX` bytes.
//! Invariants: the terminal's row shows prompt and line as `line()` and `cursor()` say,
//! as long as the session gives room for a step and calls `hide` before it writes. Nothing
//! that is pasted runs before Enter, and no line runs in which something was lost.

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
use buffer::{EditDirection, EditUnit, LineBuffer};
use display::LineDisplay;
use pasted::PasteQueue;
use rayos_base::fixed::{Text, Vec};
use rayos_base::limits::{LINE_MAX, PROMPT_MAX, SESSION_OUTPUT_BYTES};
use rayos_base::time::{Duration, Instant};
use recall::Recall;
use search::HistorySearch;
use size::SizeDetector;

/// The most that one call of the editor writes: two keys, each with a bell, a list and two rows.
pub const STEP_OUTPUT_MAX: usize = 2
    * (2 * display::SHOW_BYTES_MAX
        + size::QUERY_BYTES
        + candidates::LIST_BYTES_MAX
        + terminal_writer::MOVE_BYTES_MAX
        + "\x07^C\r\n".len());
const _: () = assert!(STEP_OUTPUT_MAX <= SESSION_OUTPUT_BYTES);

/// A paste without its end is over when nothing came for so long.
const PASTE_TIMEOUT: Duration = Duration::from_secs(1);

/// What the session has to do; `start` begins the next line where one has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EditorEvent {
    /// `line()` is to be run.
    Line,
    /// The line is not to be run.
    Rejected(LineError),
    /// Pasted lines are to be run: each `start` is followed by `take_pasted`.
    Pasted,
    /// Ctrl-C; the line is gone.
    Interrupt,
    /// Ctrl-D on an empty line.
    EndOfInput,
    /// Ctrl-L; to be answered with an empty screen and `redraw`.
    ClearScreen,
}

/// Why a line is not run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LineError {
    /// Longer than `LINE_MAX`.
    TooLong,
    /// More than `PASTE_BYTES_MAX`, or a line of it longer than `LINE_MAX`.
    PasteTooLong,
    /// Bytes were lost on the way or are no text; U+FFFD stands where.
    Damaged,
}

/// What came in and what was refused since boot.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct EditorView {
    pub keys: KeysView,
    pub lines: u64,
    /// Characters that did not fit into a line.
    pub refused_characters: u64,
    pub refused_lines: u64,
    /// Keys that mean nothing here.
    pub ignored_keys: u64,
    /// Output for which the session gave no room.
    pub lost_output_bytes: u64,
    pub history_lines: usize,
    pub history_evicted: u64,
}

#[derive(Debug)]
struct Paste {
    /// A line ended in the paste; it is kept once more follows.
    has_line_end: bool,
    deadline: Instant,
}

#[derive(Debug)]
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
    /// The line has ended and the next one was not started.
    has_ended: bool,
    /// Characters of this line were refused and no key since then says that the user saw it.
    is_overlong: bool,
    /// The last key was a Tab that found several candidates.
    is_list_next: bool,
    /// The last key rang; a run of refused keys rings once.
    has_rung: bool,
    view: EditorView,
}

/// Knows nothing: what ends by time never asks for a completion.
struct NoCompletion;

impl Complete for NoCompletion {
    fn candidates(&self, _: &[&str], _: &str, _: &mut Candidates<'_>) {}
}

impl Default for LineEditor {
    fn default() -> Self {
        Self::new()
    }
}

impl LineEditor {
    pub const fn new() -> Self {
        Self {
            decoder: KeyDecoder::new(),
            prompt: Text::new(),
            buffer: LineBuffer::new(),
            display: LineDisplay::new(),
            history: History::new(),
            unsaved: Text::new(),
            recall: None,
            search: None,
            paste: None,
            pasted: PasteQueue::new(),
            size: SizeDetector::new(),
            has_ended: true,
            is_overlong: false,
            is_list_next: false,
            has_rung: false,
            view: EditorView {
                keys: KeyDecoder::new().view(),
                lines: 0,
                refused_characters: 0,
                refused_lines: 0,
                ignored_keys: 0,
                lost_output_bytes: 0,
                history_lines: 0,
                history_evicted: 0,
            },
        }
    }

    /// How large the terminal is, where it has said so.
    pub const fn size(&self) -> Option<TerminalSize> {
        self.size.size()
    }

    /// For a terminal that need not be asked.
    pub fn set_size(&mut self, size: TerminalSize) {
        self.size.set(size);
        self.display.set_columns(Some(size.columns));
    }

    /// Begins a line. The cursor of the terminal must stand on a new row.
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

    /// Is there a pasted line to run now?
    pub const fn has_pasted(&self) -> bool {
        self.pasted.has_next()
    }

    /// Puts the next pasted line behind the prompt, as if it was typed and ended.
    pub fn take_pasted(&mut self, out: &mut Output) -> Option<EditorEvent> {
        let line = self.pasted.next_line()?;
        self.buffer.set(line);
        let mut writer = TerminalWriter::new(out);
        let event = self.end_line(&mut writer);
        self.record_lost_output(&writer);
        Some(event)
    }

    /// Pasted lines that were not run yet are not going to be.
    pub fn drop_pasted(&mut self) {
        self.pasted.clear();
    }

    /// Takes one byte. To be called while `out` has room for `STEP_OUTPUT_MAX`.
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

    /// The keys of a byte, for whoever has the terminal while no line is edited. Whoever gets
    /// `PasteStart` leaves what follows to the next line.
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

    /// The same of a silence: an Escape.
    pub fn key_on_time(&mut self, now: Instant) -> Option<Key> {
        self.decoder.on_time(now)
    }

    /// The keys of a byte; what the terminal says of itself is none.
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
            if !self.has_ended {
                // A terminal that changes its width moves what it shows.
                self.display.invalidate();
                self.show(writer);
            }
        }
        if !self.has_ended {
            self.size.enable_bracketed_paste(writer);
        }
    }

    /// When `on_time` has something to do.
    pub fn next_deadline(&self) -> Option<Instant> {
        let paste = self.paste.as_ref().map(|paste| paste.deadline);
        let deadlines = [self.decoder.next_deadline(), paste];
        deadlines.into_iter().flatten().min()
    }

    /// Ends what only silence ends. To be called when no received byte is waiting, else a
    /// sequence that waits for its turn would be taken for the Escape key.
    pub fn on_time(&mut self, now: Instant, out: &mut Output) {
        let mut writer = TerminalWriter::new(out);
        if let Some(key) = self.decoder.on_time(now) {
            let event = self.on_key(key, &NoCompletion, &mut writer);
            invariant!(event.is_none(), "a silence ended a line");
        }
        if self
            .paste
            .as_ref()
            .is_some_and(|paste| now >= paste.deadline)
        {
            self.paste = None;
        }
        self.record_lost_output(&writer);
    }

    /// Takes prompt and line off the terminal, so that others can write there.
    pub fn hide(&mut self, out: &mut Output) {
        let mut writer = TerminalWriter::new(out);
        if !self.has_ended {
            self.display.hide(&mut writer);
        }
        self.record_lost_output(&writer);
    }

    /// Shows prompt and line again, behind `hide` and what others wrote.
    pub fn redraw(&mut self, out: &mut Output) {
        let mut writer = TerminalWriter::new(out);
        if !self.has_ended {
            self.display.invalidate();
            self.show(&mut writer);
        }
        self.record_lost_output(&writer);
    }

    /// The line as it stands; behind `Event::Line` the one to run, up to the next `start`.
    pub fn line(&self) -> &str {
        self.buffer.text()
    }

    /// The byte of `line()` before which the cursor stands.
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
        self.has_ended = false;
        self.is_overlong = false;
    }

    fn show(&mut self, writer: &mut TerminalWriter<'_>) {
        let prompt = self.shown_prompt();
        let (line, cursor) = (self.buffer.text(), self.buffer.cursor());
        self.display.show(&prompt, line, cursor, writer);
    }

    /// The prompt, or what stands in its place.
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
