//! The registers that all virtio devices have (virtio 1.2, 4.2).
//!
//! A queue that violates the protocol is counted and stays off until the driver resets the device.

pub use super::queue::Message;
use super::queue::{QUEUE_SIZE, Queue};
use rayos_platform::memory::guest::GuestMemory;
use serde::{Deserialize, Serialize};

const MAGIC: u32 = u32::from_le_bytes(*b"virt");
const VERSION: u32 = 2;
const MODERN: u64 = 1 << 32;
const NEEDS_RESET: u32 = 64;
const BUFFERS_USED: u32 = 1;
const CONFIGURATION_CHANGED: u32 = 2;

#[derive(Clone, Copy, Default)]
pub struct RequestCounts {
    pub requests: u64,
    pub protocol_errors: u64,
}

#[derive(Default, Serialize, Deserialize)]
pub struct Transport {
    /// Of its kind; 0 if the machine does not have the device.
    pub number: u32,
    offered: u64,
    pub accepted: u64,
    /// Which half of the features is read, and which one written.
    halves: (u32, u32),
    selected: usize,
    status: u32,
    interrupt: u32,
    is_asking: bool,
    queues: [Queue; 2],
    /// Requests from before a reset are not answered.
    #[serde(skip)]
    pub resets: u64,
    #[serde(skip)]
    pub counts: RequestCounts,
}

impl Transport {
    pub fn new(number: u32, features: u64) -> Self {
        Self {
            number,
            offered: features | MODERN,
            ..Self::default()
        }
    }

    pub fn read(&self, offset: u64) -> u32 {
        let queue = self.queues.get(self.selected);
        match offset {
            0x00 => MAGIC,
            0x04 => VERSION,
            0x08 => self.number,
            0x10 if self.halves.0 < 2 => (self.offered >> (32 * self.halves.0)) as u32,
            0x34 if queue.is_some() => QUEUE_SIZE.into(),
            0x44 => queue.is_some_and(|queue| queue.is_ready).into(),
            0x60 => self.interrupt,
            0x70 => self.status,
            // There are no regions of shared memory.
            0xb0..=0xbc => u32::MAX,
            _ => 0,
        }
    }

    pub fn write(&mut self, offset: u64, value: u32) {
        match offset {
            0x14 => self.halves.0 = value,
            0x20 if self.halves.1 < 2 => {
                self.accepted |= u64::from(value) << (32 * self.halves.1) & self.offered
            }
            0x24 => self.halves.1 = value,
            0x30 => self.selected = value as usize,
            0x64 => (self.interrupt, self.is_asking) = (self.interrupt & !value, false),
            0x70 if value == 0 => {
                *self = Self {
                    resets: self.resets + 1,
                    counts: self.counts,
                    ..Self::new(self.number, self.offered)
                }
            }
            0x70 => self.status = value,
            _ => {
                if let Some(queue) = self.queues.get_mut(self.selected) {
                    queue.set(offset, value);
                }
            }
        }
    }

    /// Does it begin to interrupt? It does so once until the guest has taken notice.
    pub const fn interrupts(&mut self) -> bool {
        let was_asking = core::mem::replace(&mut self.is_asking, self.interrupt != 0);
        self.is_asking && !was_asking
    }

    pub const fn on_configuration_changed(&mut self) {
        if self.status != 0 {
            self.interrupt |= CONFIGURATION_CHANGED;
        }
    }

    /// The next message that the guest offers.
    pub fn take(&mut self, queue: usize, memory: &GuestMemory) -> Option<Message> {
        if !self.queues[queue].is_ready || self.queues[queue].is_empty(memory) {
            return None;
        }
        let message = self.queues[queue].take(memory);
        if message.is_none() {
            self.on_error(queue);
        }
        message
    }

    pub fn set_awaited(&self, queue: usize, memory: &mut GuestMemory, is_awaited: bool) {
        self.queues[queue].set_awaited(memory, is_awaited);
    }

    /// The messages that were taken last will be taken again.
    pub const fn put_back(&mut self, queue: usize, count: usize) {
        self.queues[queue].put_back(count as u16);
    }

    /// Gives messages back together, each with so many bytes in it.
    pub fn give_back(&mut self, queue: usize, memory: &mut GuestMemory, used: &[(Message, usize)]) {
        self.counts.requests += 1;
        match self.queues[queue].give_back(memory, used) {
            Some(true) => self.interrupt |= BUFFERS_USED,
            Some(false) => {}
            None => self.on_error(queue),
        }
    }

    /// Gives a message back with as many of these bytes as fit; says how many.
    pub fn answer(
        &mut self,
        queue: usize,
        memory: &mut GuestMemory,
        message: Message,
        bytes: &[u8],
    ) -> usize {
        let written = message.write(memory, 0, bytes);
        self.give_back(queue, memory, &[(message, written)]);
        written
    }

    const fn on_error(&mut self, queue: usize) {
        self.counts.protocol_errors += 1;
        self.queues[queue].is_ready = false;
        self.status |= NEEDS_RESET;
        self.on_configuration_changed();
    }
}
