//! A session's output buffer.

use alloc::boxed::Box;
use rayos_base::console::Console;
use rayos_base::fixed::Queue;
use rayos_base::metric::Usage;
use rayos_editor::limits::SESSION_OUTPUT_BYTES;

/// Erases the rest of the row.
const ERASE_REST: &str = "\x1b[K";

/// Queued output bytes; overflow is dropped and counted.
pub struct SessionOutput {
    queue: Box<Queue<u8, SESSION_OUTPUT_BYTES>>,
    /// Whether lines end in CR LF.
    is_terminal: bool,
    /// Whether responses are framed by control bytes.
    pub has_frames: bool,
    /// Inserted before each line ending while overpainting.
    line_end: &'static str,
    refused: u64,
}

impl SessionOutput {
    pub fn new(is_terminal: bool) -> Self {
        Self {
            queue: Box::new(Queue::new()),
            is_terminal,
            has_frames: !is_terminal,
            line_end: "",
            refused: 0,
        }
    }

    /// Selects between overwriting the screen and appending to it.
    pub fn set_overpainting(&mut self, is_overpainting: bool) {
        self.line_end = if is_overpainting { ERASE_REST } else { "" };
    }

    /// The raw queue, for editors that produce terminal output themselves.
    pub fn queue(&mut self) -> &mut Queue<u8, SESSION_OUTPUT_BYTES> {
        &mut self.queue
    }

    pub fn space(&self) -> usize {
        self.queue.space()
    }

    pub fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Maximum output of `push_lines` for `length` bytes.
    pub const fn worst_case(length: usize) -> usize {
        // The worst case is all line feeds.
        length * (ERASE_REST.len() + "\r\n".len())
    }

    /// Adds bytes as they are.
    pub fn push(&mut self, bytes: &[u8]) {
        let pushed = self.queue.push_some(bytes);
        self.refused += (bytes.len() - pushed) as u64;
    }

    pub fn push_frame(&mut self, bytes: &[u8]) {
        if self.has_frames {
            self.push(bytes);
        }
    }

    /// Adds text, converting line feeds to this console's line ending.
    pub fn push_lines(&mut self, text: &[u8]) {
        for (index, line) in text.split(|byte| *byte == b'\n').enumerate() {
            if index > 0 {
                self.push(self.line_end.as_bytes());
                self.push(if self.is_terminal { b"\r\n" } else { b"\n" });
            }
            self.push(line);
        }
    }

    /// Writes as much as the console accepts.
    pub fn send(&mut self, console: &mut dyn Console) {
        while !self.queue.is_empty() && console.write_space() > 0 {
            let taken = console.write(self.queue.oldest());
            self.queue.skip(taken);
            if taken == 0 {
                return;
            }
        }
    }

    /// Discards unsent output.
    pub fn clear(&mut self) {
        self.queue.clear();
    }

    pub fn usage(&self) -> Usage {
        let level = self.queue.occupancy("SESSION_OUTPUT_BYTES");
        level.refused(self.refused)
    }
}
