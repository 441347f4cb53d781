//! A client's output buffer.

use alloc::vec::Vec;

/// Buffer capacity that an idle connection retains.
const IDLE_CAPACITY: usize = 64;

#[derive(Default)]
pub(crate) struct Output {
    bytes: Vec<u8>,
    sent: usize,
    /// Where the latest reply begins.
    start: usize,
    has_progressed: bool,
}

impl Output {
    pub(crate) fn len(&self) -> usize {
        self.unsent().len()
    }

    pub(crate) fn unsent(&self) -> &[u8] {
        self.bytes.get(self.sent..).unwrap_or_default()
    }

    /// Starts a new reply, and returns the buffer to append it to.
    pub(crate) fn buffer(&mut self) -> &mut Vec<u8> {
        self.start = self.bytes.len();
        &mut self.bytes
    }

    /// Allocated bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.capacity()
    }

    /// Whether output was sent since the last call, or none is pending.
    pub(crate) fn has_progressed(&mut self) -> bool {
        core::mem::take(&mut self.has_progressed) || self.len() == 0
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }

    pub(crate) fn consume(&mut self, bytes: usize) {
        self.has_progressed |= bytes > 0;
        self.sent = self.bytes.len().min(self.sent + bytes);
        if self.sent == self.bytes.len() {
            self.sent = 0;
            self.bytes.clear();
            if self.bytes.capacity() > IDLE_CAPACITY {
                self.bytes = Vec::new();
            }
        } else if self.sent > self.len() {
            // The buffer of a client that never catches up would grow for ever.
            self.bytes = self.unsent().into();
            self.sent = 0;
        }
    }

    /// Removes the latest reply if it is null.
    pub(crate) fn pop_null(&mut self) -> bool {
        let reply = self.bytes.get(self.start..).unwrap_or_default();
        let is_null = [&b"*-1\r\n"[..], b"$-1\r\n", b"_\r\n"].contains(&reply);
        if is_null {
            self.bytes.truncate(self.start);
        }
        is_null
    }
}
