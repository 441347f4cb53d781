//! A simulated serial line and its remote end.

use rayos_base::console::{Console, ConsoleView, INPUT_LOST};
use rayos_base::prng::Prng;
use rayos_base::time::{Duration, Instant};
use rayos_drivers::limits::SERIAL_TRANSMIT_BYTES;
use std::collections::VecDeque;

/// The height that a console reports if its width is known. It is large enough for any command's output.
const ROWS: u16 = 1000;

/// A machine's console line, including both the kernel's end and the remote end.
pub struct Wire {
    name: &'static str,
    columns: Option<u16>,
    /// Transmission time per byte; may be zero.
    byte_time: Duration,
    /// One in this many bytes to the kernel is lost; 0 for none.
    loss_one_in: u64,
    prng: Prng,
    /// The arrival time of the byte that is being transmitted.
    next_out_at: Instant,
    is_stuck: bool,
    to_kernel: VecDeque<u8>,
    from_kernel: VecDeque<u8>,
    arrived: Vec<u8>,
    view: ConsoleView,
}

impl Wire {
    pub fn new(name: &'static str, columns: Option<u16>, seed: u64) -> Self {
        Self {
            name,
            columns,
            byte_time: Duration::ZERO,
            loss_one_in: 0,
            prng: Prng::new(seed),
            next_out_at: Instant::ZERO,
            is_stuck: false,
            to_kernel: VecDeque::new(),
            from_kernel: VecDeque::new(),
            arrived: Vec::new(),
            view: ConsoleView {
                name,
                ..ConsoleView::default()
            },
        }
    }

    /// Sets the line speed; 0 for unlimited.
    pub fn set_speed(&mut self, bytes_per_s: u64) {
        self.byte_time = match bytes_per_s {
            0 => Duration::ZERO,
            speed => Duration::from_nanos(1_000_000_000 / speed),
        };
    }

    pub fn set_loss_one_in(&mut self, one_in: u64) {
        self.loss_one_in = one_in;
    }

    /// Stalls or resumes transmission. A stalled line accepts bytes only until its buffer is full.
    pub fn set_stalled(&mut self, is_stuck: bool) {
        self.is_stuck = is_stuck;
    }

    /// Sends bytes from the remote end. They are queued until the kernel reads them.
    pub fn feed(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            let is_lost = self.loss_one_in > 0 && self.prng.one_in(self.loss_one_in);
            self.view.receive_dropped_bytes += u64::from(is_lost);
            self.to_kernel
                .push_back(if is_lost { INPUT_LOST } else { byte });
            self.view.received_bytes += 1;
        }
    }

    /// Lets the device work until `now`.
    pub fn advance(&mut self, now: Instant) {
        while !self.is_stuck
            && self.next_out_at <= now
            && let Some(byte) = self.from_kernel.pop_front()
        {
            self.arrived.push(byte);
            self.view.sent_bytes += 1;
            self.next_out_at = self.next_out_at + self.byte_time;
        }
        if self.from_kernel.is_empty() || self.is_stuck {
            self.next_out_at = self.next_out_at.max(now);
        }
    }

    /// When the device next frees buffer space.
    pub fn next_event(&self) -> Option<Instant> {
        (!self.is_stuck && !self.from_kernel.is_empty()).then_some(self.next_out_at)
    }

    /// Takes the kernel's output that has reached the remote end since the last call.
    pub fn take_output(&mut self) -> Vec<u8> {
        core::mem::take(&mut self.arrived)
    }

    pub fn output(&self) -> &[u8] {
        &self.arrived
    }
}

impl Console for Wire {
    fn name(&self) -> &'static str {
        self.name
    }

    fn read(&mut self, buffer: &mut [u8]) -> usize {
        let count = buffer.len().min(self.to_kernel.len());
        for (slot, byte) in buffer.iter_mut().zip(self.to_kernel.drain(..count)) {
            *slot = byte;
        }
        count
    }

    fn write_space(&self) -> usize {
        SERIAL_TRANSMIT_BYTES - self.from_kernel.len()
    }

    fn write(&mut self, bytes: &[u8]) -> usize {
        let count = bytes.len().min(self.write_space());
        self.from_kernel.extend(&bytes[..count]);
        count
    }

    fn is_drained(&self) -> bool {
        self.from_kernel.is_empty()
    }

    fn columns(&self) -> Option<u16> {
        self.columns
    }

    fn rows(&self) -> Option<u16> {
        self.columns.map(|_| ROWS)
    }

    fn view(&self) -> ConsoleView {
        self.view
    }
}
