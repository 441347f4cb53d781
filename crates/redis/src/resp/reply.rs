//! Encodes replies in RESP2 or RESP3.

use super::RespVersion;
use crate::error::RedisError;
use crate::number::ShortestFloat;
use crate::{STORE_OUTPUT_BYTES_MAX, STORE_REPLY_BYTES_MAX};
use alloc::vec::Vec;
use core::fmt::{self, NumBuffer, Write};

/// The fixed overhead that each element adds to a reply's nominal size (its weight).
const ELEMENT_WEIGHT: usize = 8;

/// A reply of up to this size is never dropped, because the error that replaces it would be no shorter.
const SHORT_BYTES: usize = 80;

pub struct RespWriter<'a> {
    /// The output buffer, or `None` if this node applies the command for another node's client.
    out: Option<&'a mut Vec<u8>>,
    protocol: RespVersion,
    /// Nominal size of the output. It is the same on all nodes, whether or not they have a buffer.
    weight: usize,
    /// The weight at which the current command's reply begins.
    start_weight: usize,
    /// Maximum weight of one command's reply.
    bytes_max: usize,
    /// The maximum length of `out`. It differs between nodes, so it must not affect `weight`.
    buffer_max: usize,
    /// The offset in `out` at which the current command's reply begins.
    start: usize,
    is_dropped: bool,
}

impl<'a> RespWriter<'a> {
    pub const fn new(protocol: RespVersion, out: Option<&'a mut Vec<u8>>) -> Self {
        Self {
            out,
            protocol,
            weight: 0,
            start_weight: 0,
            bytes_max: STORE_REPLY_BYTES_MAX,
            buffer_max: usize::MAX,
            start: 0,
            is_dropped: false,
        }
    }

    /// Limits the size of each reply. Use this only for reads, because a write must have the same result on every node.
    pub(crate) const fn with_reply_limit(self, bytes_max: usize) -> Self {
        Self { bytes_max, ..self }
    }

    /// Replaces all but short replies with an error once the output exceeds `bytes`. The commands are still executed.
    pub(crate) fn with_buffer_limit(mut self, bytes: usize) -> Self {
        self.buffer_max = self.out.as_ref().map_or(0, |out| out.len()) + bytes;
        self
    }

    /// Continues after earlier replies of this weight.
    pub(crate) const fn with_weight(self, weight: usize) -> Self {
        Self { weight, ..self }
    }

    pub(crate) const fn has_client(&self) -> bool {
        self.out.is_some()
    }

    pub(crate) const fn reply_weight(&self) -> usize {
        self.weight - self.start_weight
    }

    pub(crate) const fn weight(&self) -> usize {
        self.weight
    }

    /// Adds a command's work to `weight`. A slow command then cuts a pipeline short in the same way as a long reply.
    pub(crate) const fn charge(&mut self, elements: usize) {
        self.weight = self
            .weight
            .saturating_add(elements.saturating_mul(ELEMENT_WEIGHT));
    }

    /// Begins the reply to the next command.
    pub(crate) fn begin(&mut self) {
        self.start_weight = self.weight;
        self.start = self.out.as_ref().map_or(0, |out| out.len());
    }

    /// Ends the reply. It is replaced by an error if the command failed or the reply is too long.
    pub fn end_reply(&mut self, result: Result<(), RedisError>) -> Result<(), RedisError> {
        let result = if self.reply_weight() <= self.bytes_max {
            result
        } else if self.bytes_max < STORE_REPLY_BYTES_MAX {
            result.and(Err(RedisError::NoReplyMemory))
        } else {
            result.and(Err(RedisError::LongReply))
        };
        let dropped = core::mem::take(&mut self.is_dropped).then_some(RedisError::ReplyDropped);
        if let Some(reason) = result.as_ref().err().or(dropped.as_ref()) {
            if let Some(out) = &mut self.out {
                out.truncate(self.start);
            }
            let mut error = RespWriter::new(self.protocol, self.out.as_deref_mut());
            error.error(&reason);
            if result.is_err() {
                self.weight = self.start_weight + error.weight;
            }
        }
        result
    }

    /// Appends a command's whole reply, which a shard has encoded.
    pub(crate) fn forward(&mut self, reply: &[u8]) {
        self.begin();
        self.append(&[reply]);
        // Cannot fail: forwarded bytes have no weight.
        let _ = self.end_reply(Ok(()));
    }

    pub fn ok(&mut self) {
        self.status("OK");
    }

    pub(crate) fn status(&mut self, text: &str) {
        self.write(&[b"+", text.as_bytes(), b"\r\n"]);
    }

    /// Writes an error reply. `text` must begin with a code, such as `ERR`, and contain no line breaks.
    pub fn error(&mut self, text: &dyn fmt::Display) {
        let _ = write!(self, "-{text}\r\n");
    }

    pub fn integer(&mut self, number: i64) {
        self.header(b':', number);
    }

    pub fn unsigned_integer(&mut self, number: usize) {
        self.header(b':', number as i64);
    }

    pub(crate) fn boolean(&mut self, is_true: bool) {
        self.header(b':', is_true.into());
    }

    pub fn bulk(&mut self, bytes: &[u8]) {
        self.header(b'$', bytes.len() as i64);
        self.write(&[bytes, b"\r\n"]);
    }

    pub fn bulk_text(&mut self, text: &dyn fmt::Display) {
        self.bulk(alloc::format!("{text}").as_bytes());
    }

    pub fn bulk_or_null(&mut self, bytes: Option<&[u8]>) {
        match bytes {
            Some(bytes) => self.bulk(bytes),
            None => self.null(),
        }
    }

    pub(crate) fn null(&mut self) {
        self.write(&[self.by_protocol("$-1\r\n", "_\r\n").as_bytes()]);
    }

    pub fn null_array(&mut self) {
        self.write(&[self.by_protocol("*-1\r\n", "_\r\n").as_bytes()]);
    }

    pub(crate) fn double(&mut self, number: f64) {
        match self.protocol {
            RespVersion::Resp2 => self.bulk_text(&ShortestFloat(number)),
            RespVersion::Resp3 => {
                let _ = write!(self, ",{}\r\n", ShortestFloat(number));
            }
        }
    }

    pub fn begin_array(&mut self, elements: usize) {
        self.header(b'*', elements as i64);
    }

    pub fn begin_set(&mut self, elements: usize) {
        self.header(self.by_protocol(b'*', b'~'), elements as i64);
    }

    /// Begins a map; `2 * pairs` elements follow.
    pub fn begin_map(&mut self, pairs: usize) {
        match self.protocol {
            RespVersion::Resp2 => self.begin_array(2 * pairs),
            RespVersion::Resp3 => self.header(b'%', pairs as i64),
        }
    }

    /// Begins a map that is an array of pairs in RESP2. Each value follows a `nested_key`.
    pub(crate) fn begin_nested_map(&mut self, pairs: usize) {
        self.header(self.by_protocol(b'*', b'%'), pairs as i64);
    }

    pub(crate) fn nested_key(&mut self, key: &[u8]) {
        if self.protocol == RespVersion::Resp2 {
            self.begin_array(2);
        }
        self.bulk(key);
    }

    /// Begins an out-of-band push message.
    pub(crate) fn push(&mut self, elements: usize) {
        self.header(self.by_protocol(b'*', b'>'), elements as i64);
    }

    /// Begins an array of pairs, which is nested in RESP3 and flat in RESP2.
    pub(crate) fn pairs(&mut self, pairs: usize) {
        self.begin_array(self.by_protocol(2 * pairs, pairs));
    }

    /// Begins one pair in an array that `pairs` has begun.
    pub(crate) fn pair(&mut self) {
        if self.protocol == RespVersion::Resp3 {
            self.begin_array(2);
        }
    }

    /// Writes an array of `count` names. If `write_value` is given, each name is paired with its value.
    pub(crate) fn entries<'e, V>(
        &mut self,
        count: usize,
        entries: impl Iterator<Item = (&'e [u8], V)>,
        write_value: Option<impl Fn(&mut Self, V)>,
    ) {
        let Some(write_value) = write_value else {
            self.begin_array(count);
            return entries.for_each(|(name, _)| self.bulk(name));
        };
        self.pairs(count);
        for (name, value) in entries {
            self.pair();
            self.bulk(name);
            write_value(self, value);
        }
    }

    /// Writes an array whose length is not known in advance. `write` writes the elements and returns their number.
    pub(crate) fn array_of(&mut self, write: impl FnOnce(&mut Self) -> usize) {
        let start = self.out.as_ref().map_or(0, |out| out.len());
        let elements = write(self);
        let end = self.out.as_ref().map_or(0, |out| out.len());
        self.begin_array(elements);
        if let Some(out) = &mut self.out {
            // The header was written after its elements; move it to the front.
            let header = out.len() - end;
            out[start..].rotate_right(header);
        }
    }

    /// Writes an array of bulk strings.
    pub(crate) fn texts(&mut self, texts: impl Iterator<Item = impl AsRef<[u8]>>) {
        self.array_of(|reply| texts.map(|text| reply.bulk(text.as_ref())).count());
    }

    fn by_protocol<T>(&self, resp2: T, resp3: T) -> T {
        match self.protocol {
            RespVersion::Resp2 => resp2,
            RespVersion::Resp3 => resp3,
        }
    }

    fn header(&mut self, kind: u8, number: i64) {
        let mut buffer = NumBuffer::new();
        let digits = number.format_into(&mut buffer);
        self.weight += ELEMENT_WEIGHT;
        // Do not add the digits to the weight, because a count can differ between nodes (`PUBLISH`).
        self.append(&[&[kind], digits.as_bytes(), b"\r\n"]);
    }

    /// Appends bytes that are already encoded.
    pub(crate) fn write(&mut self, parts: &[&[u8]]) {
        self.weight += parts.iter().map(|part| part.len()).sum::<usize>();
        self.append(parts);
    }

    fn append(&mut self, parts: &[&[u8]]) {
        let fits = self.reply_weight() <= self.bytes_max;
        let Some(out) = self.out.as_mut().filter(|_| fits) else {
            return;
        };
        let bytes: usize = parts.iter().map(|part| part.len()).sum();
        let length = out.len() + bytes;
        self.is_dropped |= length > self.buffer_max.max(self.start + SHORT_BYTES);
        if self.is_dropped {
            return;
        }
        // Grow a large buffer by only a quarter: doubling it would far exceed the limit.
        if length > out.capacity().max(STORE_OUTPUT_BYTES_MAX) {
            out.reserve_exact(bytes + length / 4);
        }
        parts.iter().for_each(|part| out.extend_from_slice(part));
    }
}

impl fmt::Write for RespWriter<'_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.write(&[text.as_bytes()]);
        Ok(())
    }
}
