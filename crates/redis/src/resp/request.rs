//! Incremental request parser, which allocates only for bytes received.

use super::inline;
use crate::STORE_ARGUMENT_BYTES_MAX;
use crate::arguments::{Arguments, push_arg};
use crate::entry::FIRST_ARGS_OFFSET;
use crate::number::integer;
use alloc::vec::Vec;

/// The maximum number of arguments in a request, as in Redis. In practice, a request reaches the size limit first.
const ARGS_MAX: i64 = 1024 * 1024;
/// Maximum length of a `*` or `$` line; Redis allows 64 KiB.
const HEADER_BYTES_MAX: usize = 32;
const INLINE_BYTES_MAX: usize = 4096;
/// Buffer capacity that an idle connection retains.
const IDLE_CAPACITY: usize = 128;

/// A malformed request. It closes the connection, because the start of the next request is unknown.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RespError {
    #[error("ERR Protocol error: invalid multibulk length")]
    ArgCount,
    #[error("ERR Protocol error: invalid bulk length")]
    ArgLength,
    /// This byte was found where the `$` that starts an argument was expected.
    #[error("ERR Protocol error: expected '$', got '{}'", .0.escape_ascii())]
    ExpectedBulk(u8),
    #[error("ERR Protocol error: too big mbulk count string")]
    LongHeader,
    #[error("ERR Protocol error: too big inline request")]
    LongInline,
    #[error("ERR Protocol error: unbalanced quotes in request")]
    Quotes,
    #[error("ERR Protocol error: this is no web server")]
    Http,
}

/// A complete request.
#[derive(Default, Debug)]
pub struct RespRequest {
    /// The arguments, preceded by headroom unless the buffer is empty. The headroom lets the buffer become a log entry
    /// without being copied.
    buffer: Vec<u8>,
    count: usize,
    /// Whether the request exceeded the size limit, in which case its arguments were discarded.
    pub is_too_long: bool,
}

impl RespRequest {
    pub const fn allocated_bytes(&self) -> usize {
        self.buffer.capacity()
    }

    pub(crate) fn args(&self) -> Arguments<'_> {
        Arguments::new(self.count, self.encoded())
    }

    fn encoded(&self) -> &[u8] {
        self.buffer.get(FIRST_ARGS_OFFSET..).unwrap_or_default()
    }

    fn buffer_mut(&mut self) -> &mut Vec<u8> {
        if self.buffer.is_empty() {
            self.buffer.reserve(IDLE_CAPACITY);
            self.buffer.resize(FIRST_ARGS_OFFSET, 0);
        }
        &mut self.buffer
    }

    /// Returns the buffer, which holds `FIRST_ARGS_OFFSET` zeros followed by the arguments.
    pub(crate) fn into_buffer(mut self) -> Vec<u8> {
        core::mem::take(self.buffer_mut())
    }

    pub(super) fn push(&mut self, arg: &[u8]) {
        push_arg(self.buffer_mut(), arg);
        self.count += 1;
    }
}

#[derive(Default)]
enum Step {
    #[default]
    Begin,
    /// Reading the line with the next argument's length.
    Length,
    /// Reading an argument's bytes.
    Arg {
        missing: usize,
    },
    LineEnd {
        missing: usize,
    },
}

#[derive(Default)]
pub struct RespParser {
    request: RespRequest,
    step: Step,
    /// The number of arguments that the request has announced.
    arg_count: i64,
    /// The part of a line that has arrived.
    line: Vec<u8>,
}

impl RespParser {
    pub fn allocated_bytes(&self) -> usize {
        self.request.buffer.capacity() + self.line.capacity()
    }

    /// Consumes `bytes` until a request is complete. The arguments of a request longer than `bytes_max` are discarded.
    pub(crate) fn feed(
        &mut self,
        bytes: &mut &[u8],
        bytes_max: usize,
    ) -> Result<Option<RespRequest>, RespError> {
        loop {
            match self.step {
                Step::Begin | Step::Length => {
                    if !self.take_line(bytes)? {
                        return Ok(None);
                    }
                    match self.step {
                        Step::Begin => self.begin()?,
                        _ => self.begin_arg(bytes_max)?,
                    }
                }
                Step::Arg { missing } => {
                    let (part, rest) = bytes.split_at(missing.min(bytes.len()));
                    *bytes = rest;
                    // Other clients may have taken the memory since the argument's length was read.
                    if !part.is_empty() && self.request.encoded().len() + part.len() > bytes_max {
                        self.request.is_too_long = true;
                        self.request.buffer = Vec::new();
                    }
                    if !self.request.is_too_long {
                        self.request.buffer.extend_from_slice(part);
                    }
                    self.step = match missing - part.len() {
                        0 => Step::LineEnd { missing: 2 },
                        missing => Step::Arg { missing },
                    };
                }
                Step::LineEnd { missing } => {
                    let taken = missing.min(bytes.len());
                    *bytes = &bytes[taken..];
                    self.request.count += usize::from(taken == missing);
                    self.step = match missing - taken {
                        0 if self.request.count as i64 == self.arg_count => Step::Begin,
                        0 => Step::Length,
                        missing => Step::LineEnd { missing },
                    };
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

    /// Recycles the buffer of a finished request.
    pub(crate) fn reuse(&mut self, mut request: RespRequest) {
        let is_idle = self.request.buffer.capacity() == 0;
        if is_idle && request.buffer.capacity() <= IDLE_CAPACITY {
            request.buffer.clear();
            self.request.buffer = request.buffer;
        }
    }

    /// Appends to `line` up to the next newline. Returns whether the line is complete.
    fn take_line(&mut self, bytes: &mut &[u8]) -> Result<bool, RespError> {
        let end = bytes.iter().position(|&byte| byte == b'\n');
        let (part, rest) = bytes.split_at(end.map_or(bytes.len(), |end| end + 1));
        let first = self.line.first().or(part.first());
        let (max, error) = match (&self.step, first) {
            (Step::Begin, Some(byte)) if *byte != b'*' => (INLINE_BYTES_MAX, RespError::LongInline),
            _ => (HEADER_BYTES_MAX, RespError::LongHeader),
        };
        if self.line.len() + part.len() > max {
            return Err(error);
        }
        self.line.extend_from_slice(part);
        *bytes = rest;
        Ok(end.is_some())
    }

    fn begin(&mut self) -> Result<(), RespError> {
        let line = trimmed(&self.line);
        if let Some(count) = line.strip_prefix(b"*") {
            self.arg_count = integer(count)
                .ok()
                .filter(|count| *count <= ARGS_MAX)
                .ok_or(RespError::ArgCount)?;
            if self.arg_count > 0 {
                self.step = Step::Length;
            }
        } else {
            inline::split(line, &mut self.request)?;
        }
        self.line.clear();
        if self.line.capacity() > IDLE_CAPACITY {
            self.line = Vec::new();
        }
        Ok(())
    }

    fn begin_arg(&mut self, bytes_max: usize) -> Result<(), RespError> {
        let line = trimmed(&self.line);
        let Some(length) = line.strip_prefix(b"$") else {
            return Err(RespError::ExpectedBulk(
                line.first().copied().unwrap_or(b'\r'),
            ));
        };
        let length = integer(length)
            .ok()
            .and_then(|length| usize::try_from(length).ok());
        let missing = length
            .filter(|length| *length <= STORE_ARGUMENT_BYTES_MAX)
            .ok_or(RespError::ArgLength)?;
        self.line.clear();
        if self.request.is_too_long || self.request.encoded().len() + 4 + missing > bytes_max {
            self.request.is_too_long = true;
            self.request.buffer = Vec::new();
        } else {
            self.request
                .buffer_mut()
                .extend_from_slice(&(missing as u32).to_le_bytes());
        }
        self.step = match missing {
            0 => Step::LineEnd { missing: 2 },
            _ => Step::Arg { missing },
        };
        Ok(())
    }
}

fn trimmed(line: &[u8]) -> &[u8] {
    line.trim_suffix(b"\n").trim_suffix(b"\r")
}
