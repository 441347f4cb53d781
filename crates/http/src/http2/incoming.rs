//! The message that a stream receives, buffered until it is read as HTTP/1.1.
//!
//! Chunks are formed when they are read, so that tiny DATA frames take no more memory than their content.
//! Invariant: the reader sees a complete message only after the stream has ended with the announced length.

use super::frame::{Http2Reason, require};
use super::head::Http1Head;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

#[derive(Default)]
pub(crate) struct IncomingMessage {
    /// Read before `data`: a head, or chunk framing.
    text: VecDeque<u8>,
    data: VecDeque<u8>,
    /// Bytes of the announced length not yet received.
    missing: Option<u64>,
    /// Unread bytes of the current chunk; `None` if not chunked, or after the last chunk.
    chunk: Option<usize>,
    trailers: Option<Vec<u8>>,
    pub has_head: bool,
    pub has_ended: bool,
}

impl IncomingMessage {
    pub(crate) fn on_head(&mut self, head: Http1Head) {
        match self.text.is_empty() {
            true => self.text = head.text.into(),
            false => self.text.extend(&head.text),
        }
        if !head.is_interim {
            self.has_head = true;
            self.missing = head.length;
            self.chunk = head.is_chunked.then_some(0);
        }
    }

    pub(crate) fn on_data(&mut self, bytes: &[u8]) -> Result<(), Http2Reason> {
        require(self.has_head, Http2Reason::Malformed)?;
        let length = self.data.len() + bytes.len();
        // Windows are powers of two, so the buffer does not outgrow what was reserved.
        let mut capacity = length.next_power_of_two();
        if let Some(missing) = &mut self.missing {
            *missing = missing
                .checked_sub(bytes.len() as u64)
                .ok_or(Http2Reason::Malformed)?;
            capacity = capacity.min(length.saturating_add(*missing as usize));
        }
        self.data.reserve_exact(capacity - self.data.len());
        self.data.extend(bytes);
        self.start_chunk();
        Ok(())
    }

    pub(crate) fn on_end(&mut self, trailers: Option<Vec<u8>>) -> Result<(), Http2Reason> {
        require(
            self.has_head && self.missing.unwrap_or(0) == 0,
            Http2Reason::Malformed,
        )?;
        self.has_ended = true;
        self.trailers = trailers;
        self.start_chunk();
        Ok(())
    }

    /// Bytes that count against the window.
    pub(crate) fn buffered(&self) -> usize {
        self.data.len()
    }

    pub(crate) fn capacity(&self) -> usize {
        self.text.capacity()
            + self.data.capacity()
            + self.trailers.as_ref().map_or(0, Vec::capacity)
    }

    /// The unused part of the window after the message has ended. Returns 0 if the message announced its length,
    /// because it may not have reserved a whole window.
    pub(crate) fn unused_window(&self, window_size: usize) -> usize {
        match self.missing {
            Some(_) => 0,
            None => window_size.saturating_sub(self.data.capacity()),
        }
    }

    pub(crate) fn readable(&self) -> &[u8] {
        let (run, limit) = match self.text.is_empty() {
            true => (self.data.as_slices().0, self.chunk.unwrap_or(usize::MAX)),
            false => (self.text.as_slices().0, usize::MAX),
        };
        let holds_last_byte = self.missing == Some(0) && self.chunk.is_none() && !self.has_ended;
        let all = (self.text.len() + self.data.len()).saturating_sub(usize::from(holds_last_byte));
        &run[..run.len().min(limit).min(all)]
    }

    pub(crate) fn consume(&mut self, count: usize) {
        let count = count.min(self.readable().len());
        if count == 0 || !self.text.is_empty() {
            self.text.drain(..count);
            return;
        }
        self.data.drain(..count);
        self.chunk = self.chunk.map(|left| left - count);
        if self.chunk == Some(0) {
            self.text.extend(b"\r\n");
            self.start_chunk();
        }
    }

    fn start_chunk(&mut self) {
        let size = self.data.len();
        if self.chunk != Some(0) || size == 0 && !self.has_ended {
            return;
        }
        self.text.extend(alloc::format!("{size:x}\r\n").as_bytes());
        self.chunk = (size > 0).then_some(size);
        if size == 0 {
            self.text
                .extend(self.trailers.take().as_deref().unwrap_or(b"\r\n"));
        }
    }
}
