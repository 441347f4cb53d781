//! Line editor tests: scripted sessions and random input.

mod guarantees;
mod sessions;
mod storm;
mod terminal;

use crate::line::{
    Candidates, Complete, EditorEvent, LineEditor, Output, STEP_OUTPUT_MAX, TerminalSize,
};
use crate::parse::{ParsedLine, TokenBuffer};
use rayos_base::time::{Duration, Instant};
use rayos_base::width::display_width;
use std::boxed::Box;
use std::string::{String, ToString};
use terminal::Terminal;

pub(crate) const PROMPT: &str = "rayos> ";
const CLEAR_SCREEN: &[u8] = b"\x1b[H\x1b[J";

pub(crate) struct TestCompleter;

impl Complete for TestCompleter {
    fn candidates(&self, words_before: &[&str], _prefix: &str, out: &mut Candidates<'_>) {
        let known: &[&str] = match words_before {
            [] => &["help", "status", "mem", "threads", "trace ring", "echo"],
            ["mem"] => &["status", "pools"],
            ["echo"] => &["two words", "日本 語", "日本 人"],
            _ => &[],
        };
        known.iter().for_each(|word| out.offer(word));
    }
}

#[derive(Default)]
pub(crate) struct Rig {
    pub editor: Box<LineEditor>,
    pub terminal: Terminal,
    pub now: Instant,
    pub lines_run: u64,
    pub last_line: String,
    pub max_output: usize,
    columns: usize,
    out: Box<Output>,
    scratch: Box<TokenBuffer>,
}

impl Rig {
    /// Sets the editor's width to `columns`, if given; the default is 80.
    pub(crate) fn new(columns: Option<u16>) -> Self {
        let cells = columns.unwrap_or(80).into();
        let mut rig = Self {
            terminal: Terminal::new(cells),
            columns: cells,
            ..Self::default()
        };
        if let Some(columns) = columns {
            rig.editor
                .set_terminal_size(TerminalSize { columns, rows: 24 });
        }
        rig.start();
        rig
    }

    /// Attaches a terminal of the given width, without telling the editor that width.
    pub(crate) fn at_terminal(columns: usize) -> Self {
        let mut rig = Self::new(None);
        rig.terminal = Terminal::new(columns);
        rig.columns = columns;
        rig.start();
        rig
    }

    /// Feeds the terminal's responses to the editor.
    pub(crate) fn answer_queries(&mut self) {
        let answers = core::mem::take(&mut self.terminal.responses);
        self.type_bytes(&answers);
    }

    pub(crate) fn type_bytes(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.type_byte(*byte);
        }
    }

    pub(crate) fn type_byte(&mut self, byte: u8) -> Option<EditorEvent> {
        let event = self
            .editor
            .step(self.now, byte, &TestCompleter, &mut self.out);
        self.drain();
        self.on_event(event);
        while self.editor.has_pasted_line() {
            let event = self.editor.take_pasted(&mut self.out);
            self.drain();
            self.on_event(event);
        }
        event
    }

    fn on_event(&mut self, event: Option<EditorEvent>) {
        match event {
            None => {}
            Some(EditorEvent::ClearScreen) => {
                self.terminal.write(CLEAR_SCREEN);
                self.editor.redraw(&mut self.out);
                self.drain();
            }
            Some(EditorEvent::Line) => {
                self.last_line.clear();
                self.last_line.push_str(self.editor.line());
                self.lines_run += 1;
                self.respond();
                self.start();
            }
            Some(EditorEvent::Rejected(error)) => {
                let error = std::format!("refused: {error:?}\r\n");
                self.terminal.write(error.as_bytes());
                self.start();
            }
            Some(EditorEvent::Interrupt | EditorEvent::EndOfInput | EditorEvent::Pasted) => {
                self.start()
            }
        }
    }

    /// Advances time without input.
    pub(crate) fn wait(&mut self, span: Duration) {
        self.now = self.now + span;
        if self.editor.next_deadline().is_some_and(|at| self.now >= at) {
            self.editor.on_time(self.now, &mut self.out);
            self.drain();
        }
    }

    /// Types a key with less output space than the editor requires.
    pub(crate) fn type_with_output_space(&mut self, byte: u8, space: usize) {
        while self.out.free_space() > space {
            let _ = self.out.push(b' ');
        }
        let event = self
            .editor
            .step(self.now, byte, &TestCompleter, &mut self.out);
        assert_eq!(event, None);
        self.out.clear();
    }

    /// Writes other output while a line is being edited.
    pub(crate) fn interject(&mut self, text: &str) {
        self.editor.hide(&mut self.out);
        self.drain();
        self.terminal.write(text.as_bytes());
        self.terminal.write(b"\r\n");
        self.editor.redraw(&mut self.out);
        self.drain();
    }

    /// Prints the result of parsing the line, instead of running it.
    fn respond(&mut self) {
        let response = match ParsedLine::parse(&self.last_line, &mut self.scratch) {
            Err(error) => error.to_string(),
            Ok(line) => {
                for command in line.commands() {
                    assert!(!command.words.is_empty(), "{}", self.last_line);
                }
                std::format!("{} run", line.commands().len())
            }
        };
        self.terminal.write(response.as_bytes());
        self.terminal.write(b"\r\n");
    }

    fn start(&mut self) {
        self.editor.start(PROMPT, &mut self.out);
        self.drain();
    }

    fn drain(&mut self) {
        self.max_output = self.max_output.max(self.out.len());
        assert!(self.out.len() <= STEP_OUTPUT_MAX && self.out.free_space() > 0);
        while !self.out.is_empty() {
            let bytes = self.out.front_slice();
            self.terminal.write(bytes);
            let count = bytes.len();
            self.out.skip(count);
        }
    }

    /// Asserts that the terminal shows the editor's line and cursor.
    pub(crate) fn check(&self) {
        let editor = &self.editor;
        let prompt = editor.shown_prompt();
        let (before, after) = self.terminal.around_cursor();
        assert_eq!(display_width(&before), self.terminal.cursor());
        let (line_before, line_after) = editor.line().split_at(editor.cursor());
        let complain =
            || panic!("{prompt:?} {line_before:?} {line_after:?} is shown as {before:?} {after:?}");

        // The last column stays empty.
        let space = self.columns - 1;
        let is_prompt_shown = display_width(&prompt) + 8 <= space;
        let prompt = if is_prompt_shown { &*prompt } else { "" };
        let Some(shown_before) = before.strip_prefix(prompt) else {
            return complain();
        };

        let after = after.trim_end();
        let is_whole = display_width(editor.line()) + display_width(prompt) <= space;
        let is_start_shown = shown_before == line_before;
        let is_end_shown = after == line_after.trim_end();
        if is_whole {
            if !is_start_shown || !is_end_shown {
                complain();
            }
            return;
        }

        let is_scrolled = shown_before
            .strip_prefix('<')
            .is_some_and(|shown| !shown.is_empty() && line_before.ends_with(shown));
        let is_cut = after
            .strip_suffix('>')
            .is_some_and(|shown| line_after.starts_with(shown) && shown.len() < line_after.len());
        if !(is_start_shown || is_scrolled) || !(is_end_shown || is_cut) {
            complain();
        }

        assert!(before.len() + after.len() > 0 && !(is_start_shown && is_end_shown));
        let cells = display_width(&before) + display_width(after);
        assert!(cells <= space, "{before:?} {after:?} fill {cells} cells");
    }
}
