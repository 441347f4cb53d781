//! The other end of a console: a person with an editor, or a program.

use super::framed::{self, FramedLine};
use super::output::Output;
use crate::config::ShellMode;
use alloc::boxed::Box;
use core::fmt;
use rayos_base::fixed::Vec;
use rayos_base::limits::{HISTORY_MAX, LINE_MAX, PASTE_BYTES_MAX};
use rayos_base::metric::Usage;
use rayos_base::time::Instant;
use rayos_editor::history::History;
use rayos_editor::keys::Key;
use rayos_editor::line::{self, Complete, Event, LineEditor, STEP_OUTPUT_MAX, Size};

pub const PROMPT: &str = "rayos> ";
pub const CLEAR_SCREEN: &[u8] = b"\x1b[H\x1b[2J\x1b[3J";

pub enum Front {
    Person(Box<LineEditor>),
    Program(Box<FramedLine>),
}

/// What a byte has brought about.
pub enum Typed {
    Nothing,
    /// `line` is to be run.
    Line,
    /// A line that is not to be run; why not.
    Refused(Refusal),
    /// Nothing is to be run, and the next line is to be begun.
    Abandoned,
    EndOfInput,
    ClearScreen,
}

pub enum Refusal {
    Typed(line::Refusal),
    Framed(framed::LineError),
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Typed(line::Refusal::TooLong) => {
                write!(f, "line too long (at most {LINE_MAX} bytes)")
            }
            Self::Typed(line::Refusal::PasteTooLong) => write!(
                f,
                "paste too long (at most {PASTE_BYTES_MAX} bytes, {LINE_MAX} per line); nothing was run"
            ),
            Self::Typed(line::Refusal::Damaged) => write!(
                f,
                "the line was damaged on its way here, see the {}; it was not run",
                char::REPLACEMENT_CHARACTER
            ),
            Self::Framed(error) => error.fmt(f),
        }
    }
}

impl From<Event> for Typed {
    fn from(event: Event) -> Self {
        match event {
            Event::Line => Self::Line,
            Event::Refused(refusal) => Self::Refused(Refusal::Typed(refusal)),
            Event::Interrupt | Event::Pasted => Self::Abandoned,
            Event::EndOfInput => Self::EndOfInput,
            Event::ClearScreen => Self::ClearScreen,
        }
    }
}

impl Front {
    pub fn new(mode: ShellMode) -> Self {
        match mode {
            ShellMode::Interactive => Self::Person(Box::default()),
            ShellMode::Framed | ShellMode::FramedJson => Self::Program(Box::default()),
        }
    }

    pub const fn is_person(&self) -> bool {
        matches!(self, Self::Person(_))
    }

    /// For a console that knows its size.
    pub fn set_size(&mut self, size: Size) {
        if let Self::Person(editor) = self {
            editor.set_size(size);
        }
    }

    /// How large the terminal is, where there is one that said so.
    pub fn size(&self) -> Option<Size> {
        match self {
            Self::Person(editor) => editor.size(),
            Self::Program(_) => None,
        }
    }

    /// Asks for a line.
    pub fn begin_line(&mut self, output: &mut Output) {
        match self {
            Self::Person(editor) => editor.start(PROMPT, output.queue()),
            Self::Program(line) => {
                line.clear();
                output.push_frame(framed::READY);
            }
        }
    }

    /// Room that the output must have before a byte is taken.
    pub const fn room_for_byte(&self) -> usize {
        match self {
            Self::Person(_) => STEP_OUTPUT_MAX,
            Self::Program(_) => framed::ANSWER.len(),
        }
    }

    pub fn take(
        &mut self,
        now: Instant,
        byte: u8,
        complete: &dyn Complete,
        output: &mut Output,
    ) -> Typed {
        match self {
            Self::Person(editor) => editor
                .step(now, byte, complete, output.queue())
                .map_or(Typed::Nothing, Typed::from),
            Self::Program(line) => match (line.push(byte), line.text()) {
                (false, _) => Typed::Nothing,
                (true, Ok(_)) => Typed::Line,
                (true, Err(error)) => Typed::Refused(Refusal::Framed(error)),
            },
        }
    }

    /// The keys of a byte that is for no line; a program presses none.
    pub fn keys(&mut self, now: Instant, byte: u8, output: &mut Output) -> Vec<Key, 2> {
        match self {
            Self::Person(editor) => editor.keys(now, byte, output.queue()),
            Self::Program(_) => Vec::new(),
        }
    }

    /// The key that a silence ends.
    pub fn key_on_time(&mut self, now: Instant) -> Option<Key> {
        match self {
            Self::Person(editor) => editor.key_on_time(now),
            Self::Program(_) => None,
        }
    }

    /// Is there a pasted line to run before anything else is read?
    pub fn has_pasted(&self) -> bool {
        matches!(self, Self::Person(editor) if editor.has_pasted())
    }

    pub fn take_pasted(&mut self, output: &mut Output) -> Option<Typed> {
        match self {
            Self::Person(editor) => editor.take_pasted(output.queue()).map(Typed::from),
            Self::Program(_) => None,
        }
    }

    pub fn drop_pasted(&mut self) {
        if let Self::Person(editor) = self {
            editor.drop_pasted();
        }
    }

    /// The line behind `Typed::Line`.
    pub fn line(&self) -> &str {
        match self {
            Self::Person(editor) => editor.line(),
            Self::Program(line) => line.text().unwrap_or_default(),
        }
    }

    pub fn history(&self) -> Option<&History> {
        match self {
            Self::Person(editor) => Some(editor.history()),
            Self::Program(_) => None,
        }
    }

    /// When silence ends something.
    pub fn next_deadline(&self) -> Option<Instant> {
        match self {
            Self::Person(editor) => editor.next_deadline(),
            Self::Program(_) => None,
        }
    }

    pub fn on_time(&mut self, now: Instant, output: &mut Output) {
        if let Self::Person(editor) = self
            && editor
                .next_deadline()
                .is_some_and(|deadline| deadline <= now)
        {
            editor.on_time(now, output.queue());
        }
    }

    /// Takes the line that is being typed off the screen, and with `redraw` back again.
    pub fn hide(&mut self, output: &mut Output) {
        if let Self::Person(editor) = self {
            editor.hide(output.queue());
        }
    }

    pub fn redraw(&mut self, output: &mut Output) {
        if let Self::Person(editor) = self {
            editor.redraw(output.queue());
        }
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        match self {
            Self::Person(editor) => {
                let view = editor.view();
                visit(&usage!(
                    LINE_MAX, used: editor.line().len(), refused: view.refused_characters
                ));
                visit(&usage!(HISTORY_MAX, used: view.history_lines).ring());
            }
            Self::Program(line) => visit(&line.usage()),
        }
    }
}
