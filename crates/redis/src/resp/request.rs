//! Reads requests as they arrive; half of one costs what has arrived.

use super::inline;
use crate::STORE_WORD_BYTES_MAX;
use crate::arguments::{Arguments, push_word};
use crate::number::integer;
use alloc::vec::Vec;
use core::fmt;

/// Words that a request may announce, as in Redis; its bytes end it earlier.
const WORDS_MAX: i64 = 1024 * 1024;
/// `*` or `$` with a number; Redis waits for as much as 64 KiB.
const HEADER_BYTES_MAX: usize = 32;
const INLINE_BYTES_MAX: usize = 4096;
/// What an idle connection keeps for its next request.
const KEPT_BYTES: usize = 64;

/// What is no request; the connection ends, because nobody knows where the next one begins.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProtocolError {
    WordCount,
    WordLength,
    /// Something else where a word's length should be.
    NoWord(u8),
    LongHeader,
    LongInline,
    Quotes,
    Http,
}

impl fmt::Display for ProtocolError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ERR Protocol error: ")?;
        match self {
            Self::WordCount => f.write_str("invalid multibulk length"),
            Self::WordLength => f.write_str("invalid bulk length"),
            Self::NoWord(byte) => write!(f, "expected '$', got '{}'", byte.escape_ascii()),
            Self::LongHeader => f.write_str("too big mbulk count string"),
            Self::LongInline => f.write_str("too big inline request"),
            Self::Http => f.write_str("this is no web server"),
            Self::Quotes => f.write_str("unbalanced quotes in request"),
        }
    }
}

/// A whole request.
#[derive(Default, Debug)]
pub struct Request {
    words: Vec<u8>,
    count: usize,
    /// Longer than a command may be; its words were not kept.
    pub is_too_long: bool,
}

impl Request {
    /// What it takes of the memory.
    pub const fn bytes(&self) -> usize {
        self.words.capacity()
    }

    pub fn words(&self) -> Arguments<'_> {
        Arguments::new(self.count, &self.words)
    }

    pub(super) fn push(&mut self, word: &[u8]) {
        push_word(&mut self.words, word);
        self.count += 1;
    }
}

#[derive(Default)]
enum Step {
    #[default]
    Begin,
    /// The line with the length of the next word.
    Length,
    /// The next word, and the end of its line.
    Word {
        missing: usize,
    },
    LineEnd {
        missing: usize,
    },
}

#[derive(Default)]
pub struct Parser {
    request: Request,
    step: Step,
    /// Words that have not begun.
    announced: i64,
    /// The part of a line that has arrived.
    line: Vec<u8>,
}

impl Parser {
    /// What it takes of the memory.
    pub fn bytes(&self) -> usize {
        self.request.words.capacity() + self.line.capacity()
    }

    /// Takes bytes until a request is complete or none are left. One that becomes longer than `bytes_max` is not kept.
    pub fn feed(
        &mut self,
        bytes: &mut &[u8],
        bytes_max: usize,
    ) -> Result<Option<Request>, ProtocolError> {
        loop {
            match self.step {
                Step::Begin => {
                    if !self.take_line(bytes)? {
                        return Ok(None);
                    }
                    self.begin()?;
                }
                Step::Length => {
                    if !self.take_line(bytes)? {
                        return Ok(None);
                    }
                    self.begin_word(bytes_max)?;
                }
                Step::Word { missing } => {
                    let (part, rest) = bytes.split_at(missing.min(bytes.len()));
                    *bytes = rest;
                    // Other clients may have taken the memory since the word was announced.
                    if !part.is_empty() && self.request.words.len() + part.len() > bytes_max {
                        self.request.is_too_long = true;
                        self.request.words = Vec::new();
                    }
                    if !self.request.is_too_long {
                        self.request.words.extend_from_slice(part);
                    }
                    self.step = match missing - part.len() {
                        0 => Step::LineEnd { missing: 2 },
                        missing => Step::Word { missing },
                    };
                }
                Step::LineEnd { missing } => {
                    let taken = missing.min(bytes.len());
                    *bytes = &bytes[taken..];
                    match missing - taken {
                        0 => self.end_word(),
                        missing => self.step = Step::LineEnd { missing },
                    }
                }
            }
            let is_complete = matches!(self.step, Step::Begin);
            if is_complete && (self.request.count > 0 || self.request.is_too_long) {
                return Ok(Some(core::mem::take(&mut self.request)));
            }
            if bytes.is_empty() {
                return Ok(None);
            }
        }
    }

    /// Gives back the memory of a request that is done with.
    pub fn reuse(&mut self, mut request: Request) {
        let is_idle = self.request.words.capacity() == 0;
        if is_idle && request.words.capacity() <= KEPT_BYTES {
            request.words.clear();
            self.request.words = request.words;
        }
    }

    /// Appends to `line` up to its end; says whether that has come.
    fn take_line(&mut self, bytes: &mut &[u8]) -> Result<bool, ProtocolError> {
        let end = bytes.iter().position(|&byte| byte == b'\n');
        let (part, rest) = bytes.split_at(end.map_or(bytes.len(), |end| end + 1));
        let first = self.line.first().or(part.first());
        let (max, error) = match (&self.step, first) {
            (Step::Begin, Some(byte)) if *byte != b'*' => {
                (INLINE_BYTES_MAX, ProtocolError::LongInline)
            }
            _ => (HEADER_BYTES_MAX, ProtocolError::LongHeader),
        };
        if self.line.len() + part.len() > max {
            return Err(error);
        }
        self.line.extend_from_slice(part);
        *bytes = rest;
        Ok(end.is_some())
    }

    fn begin(&mut self) -> Result<(), ProtocolError> {
        let line = trimmed(&self.line);
        if let Some(count) = line.strip_prefix(b"*") {
            self.announced = integer(count)
                .ok()
                .filter(|count| *count <= WORDS_MAX)
                .ok_or(ProtocolError::WordCount)?;
            if self.announced > 0 {
                self.step = Step::Length;
            }
        } else {
            inline::split(line, &mut self.request)?;
        }
        self.line.clear();
        if self.line.capacity() > KEPT_BYTES {
            self.line = Vec::new();
        }
        Ok(())
    }

    fn begin_word(&mut self, bytes_max: usize) -> Result<(), ProtocolError> {
        let line = trimmed(&self.line);
        let Some(length) = line.strip_prefix(b"$") else {
            return Err(ProtocolError::NoWord(
                line.first().copied().unwrap_or(b'\r'),
            ));
        };
        let length = integer(length)
            .ok()
            .and_then(|length| usize::try_from(length).ok());
        let missing = length
            .filter(|length| *length <= STORE_WORD_BYTES_MAX)
            .ok_or(ProtocolError::WordLength)?;
        self.line.clear();
        let words = &mut self.request.words;
        if self.request.is_too_long || words.len() + 4 + missing > bytes_max {
            self.request.is_too_long = true;
            *words = Vec::new();
        } else {
            words.extend_from_slice(&(missing as u32).to_le_bytes());
        }
        self.step = match missing {
            0 => Step::LineEnd { missing: 2 },
            _ => Step::Word { missing },
        };
        Ok(())
    }

    fn end_word(&mut self) {
        self.request.count += 1;
        self.announced -= 1;
        self.step = if self.announced > 0 {
            Step::Length
        } else {
            Step::Begin
        };
    }
}

fn trimmed(line: &[u8]) -> &[u8] {
    let line = line.strip_suffix(b"\n").unwrap_or(line);
    line.strip_suffix(b"\r").unwrap_or(line)
}
