//! A session's input side: the line editor or the framed protocol.

use super::framed::{self, FramedLine};
use super::output::SessionOutput;
use crate::cmdline::ShellMode;
use crate::subsystem::Failure;
use alloc::boxed::Box;
use rayos_base::fixed::Vec;
use rayos_base::limits::LINE_MAX;
use rayos_base::metric::Usage;
use rayos_base::time::Instant;
use rayos_shell::history::History;
use rayos_shell::keys::Key;
use rayos_shell::limits::HISTORY_MAX;
use rayos_shell::line::{Complete, EditorEvent, LineEditor, STEP_OUTPUT_MAX, TerminalSize};

pub(super) const PROMPT: &str = "rayos> ";
pub(super) const CLEAR_SCREEN: &[u8] = b"\x1b[H\x1b[2J\x1b[3J";

pub(super) enum ShellFrontend {
    Editor(Box<LineEditor>),
    Framed(Box<FramedLine>),
}

/// The result of processing an input byte.
pub(super) enum InputOutcome {
    Nothing,
    /// `line` is ready to run.
    Line,
    /// The line must not run, for the given reason.
    Rejected(Failure),
    /// Nothing to run; start the next line.
    Abandoned,
    EndOfInput,
    ClearScreen,
}

impl From<EditorEvent> for InputOutcome {
    fn from(event: EditorEvent) -> Self {
        match event {
            EditorEvent::Line => Self::Line,
            EditorEvent::Rejected(error) => Self::Rejected(error.into()),
            EditorEvent::Interrupt | EditorEvent::Pasted => Self::Abandoned,
            EditorEvent::EndOfInput => Self::EndOfInput,
            EditorEvent::ClearScreen => Self::ClearScreen,
        }
    }
}

impl ShellFrontend {
    pub(super) fn new(mode: ShellMode) -> Self {
        match mode {
            ShellMode::Interactive => Self::Editor(Box::default()),
            ShellMode::Framed | ShellMode::FramedJson => Self::Framed(Box::default()),
        }
    }

    pub(super) const fn is_terminal(&self) -> bool {
        matches!(self, Self::Editor(_))
    }

    /// Sets the terminal size, for a console that already knows it.
    pub(super) fn set_size(&mut self, size: TerminalSize) {
        if let Self::Editor(editor) = self {
            editor.set_terminal_size(size);
        }
    }

    /// The terminal size, if known.
    pub(super) fn size(&self) -> Option<TerminalSize> {
        match self {
            Self::Editor(editor) => editor.terminal_size(),
            Self::Framed(_) => None,
        }
    }

    /// Prompts for a line.
    pub(super) fn begin_line(&mut self, output: &mut SessionOutput) {
        match self {
            Self::Editor(editor) => editor.start(PROMPT, output.queue()),
            Self::Framed(line) => {
                line.clear();
                output.push_frame(framed::READY);
            }
        }
    }

    /// Output space required to process one input byte.
    pub(super) const fn space_per_byte(&self) -> usize {
        match self {
            Self::Editor(_) => STEP_OUTPUT_MAX,
            Self::Framed(_) => framed::START.len(),
        }
    }

    pub(super) fn feed(
        &mut self,
        now: Instant,
        byte: u8,
        complete: &dyn Complete,
        output: &mut SessionOutput,
    ) -> InputOutcome {
        match self {
            Self::Editor(editor) => editor
                .step(now, byte, complete, output.queue())
                .map_or(InputOutcome::Nothing, InputOutcome::from),
            Self::Framed(line) => match (line.push(byte), line.text()) {
                (false, _) => InputOutcome::Nothing,
                (true, Ok(_)) => InputOutcome::Line,
                (true, Err(error)) => InputOutcome::Rejected(error.into()),
            },
        }
    }

    /// Decodes a byte into key presses while no line is being edited. The framed protocol never produces keys.
    pub(super) fn decode_keys(
        &mut self,
        now: Instant,
        byte: u8,
        output: &mut SessionOutput,
    ) -> Vec<Key, 2> {
        match self {
            Self::Editor(editor) => editor.decode_keys(now, byte, output.queue()),
            Self::Framed(_) => Vec::new(),
        }
    }

    /// Returns the key that results when an incomplete escape sequence times out, if any.
    pub(super) fn key_on_timeout(&mut self, now: Instant) -> Option<Key> {
        match self {
            Self::Editor(editor) => editor.key_on_timeout(now),
            Self::Framed(_) => None,
        }
    }

    /// Whether a pasted line must run before more input is read.
    pub(super) fn has_pasted(&self) -> bool {
        matches!(self, Self::Editor(editor) if editor.has_pasted_line())
    }

    pub(super) fn take_pasted(&mut self, output: &mut SessionOutput) -> Option<InputOutcome> {
        match self {
            Self::Editor(editor) => editor.take_pasted(output.queue()).map(InputOutcome::from),
            Self::Framed(_) => None,
        }
    }

    pub(super) fn drop_pasted(&mut self) {
        if let Self::Editor(editor) = self {
            editor.discard_paste();
        }
    }

    /// The line to run after `InputOutcome::Line`.
    pub(super) fn line(&self) -> &str {
        match self {
            Self::Editor(editor) => editor.line(),
            Self::Framed(line) => line.text().unwrap_or_default(),
        }
    }

    pub(super) fn history(&self) -> Option<&History> {
        match self {
            Self::Editor(editor) => Some(editor.history()),
            Self::Framed(_) => None,
        }
    }

    /// Returns the time at which an incomplete escape sequence or paste times out.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        match self {
            Self::Editor(editor) => editor.next_deadline(),
            Self::Framed(_) => None,
        }
    }

    pub(super) fn on_time(&mut self, now: Instant, output: &mut SessionOutput) {
        if let Self::Editor(editor) = self
            && editor
                .next_deadline()
                .is_some_and(|deadline| deadline <= now)
        {
            editor.on_time(now, output.queue());
        }
    }

    /// Erases the line being typed; `redraw` restores it.
    pub(super) fn hide(&mut self, output: &mut SessionOutput) {
        if let Self::Editor(editor) = self {
            editor.hide(output.queue());
        }
    }

    pub(super) fn redraw(&mut self, output: &mut SessionOutput) {
        if let Self::Editor(editor) = self {
            editor.redraw(output.queue());
        }
    }

    pub(super) fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        match self {
            Self::Editor(editor) => {
                let refused = editor.dropped_char_count();
                visit(&usage!(LINE_MAX, used: editor.line().len(), refused: refused));
                visit(&usage!(HISTORY_MAX, used: editor.history().len()).evicting());
            }
            Self::Framed(line) => visit(&line.usage()),
        }
    }
}
