//! The MMIO registers common to all virtio devices (virtio 1.2, 4.2).
//!
//! A protocol violation is counted, and disables the queue until the driver resets the device.

pub use super::queue::DescriptorChain;
use super::queue::{GuestVirtqueue, QUEUE_SIZE};
use rayos_platform::memory::guest::GuestMemory;
use serde::{Deserialize, Serialize};

const MAGIC: u32 = u32::from_le_bytes(*b"virt");
const VERSION: u32 = 2;
const VERSION_1: u64 = 1 << 32;
const NEEDS_RESET: u32 = 64;
const BUFFERS_USED: u32 = 1;
const CONFIGURATION_CHANGED: u32 = 2;

#[derive(Clone, Copy, Default)]
pub struct RequestCounts {
    pub requests: u64,
    pub protocol_errors: u64,
}

#[derive(Default, Serialize, Deserialize)]
pub struct GuestTransport {
    /// The virtio device ID; 0 if the VM does not have the device.
    pub device_id: u32,
    device_features: u64,
    pub driver_features: u64,
    /// `DeviceFeaturesSel` and `DriverFeaturesSel`.
    feature_select: (u32, u32),
    selected: usize,
    status: u32,
    interrupt: u32,
    is_asserted: bool,
    queues: [GuestVirtqueue; 2],
    /// Reset count; requests from before a reset are not completed.
    #[serde(skip)]
    pub resets: u64,
    #[serde(skip)]
    pub counts: RequestCounts,
}

impl GuestTransport {
    pub fn new(device_id: u32, features: u64) -> Self {
        Self {
            device_id,
            device_features: features | VERSION_1,
            ..Self::default()
        }
    }

    pub fn read(&self, offset: u64) -> u32 {
        let queue = self.queues.get(self.selected);
        match offset {
            0x00 => MAGIC,
            0x04 => VERSION,
            0x08 => self.device_id,
            0x10 if self.feature_select.0 < 2 => {
                (self.device_features >> (32 * self.feature_select.0)) as u32
            }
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
            0x14 => self.feature_select.0 = value,
            0x20 if self.feature_select.1 < 2 => {
                self.driver_features |=
                    u64::from(value) << (32 * self.feature_select.1) & self.device_features
            }
            0x24 => self.feature_select.1 = value,
            0x30 => self.selected = value as usize,
            0x64 => (self.interrupt, self.is_asserted) = (self.interrupt & !value, false),
            0x70 if value == 0 => {
                *self = Self {
                    resets: self.resets + 1,
                    counts: self.counts,
                    ..Self::new(self.device_id, self.device_features)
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

    /// Whether to raise an interrupt; true only once until the guest acknowledges it.
    pub const fn poll_interrupt(&mut self) -> bool {
        let was_asserted = core::mem::replace(&mut self.is_asserted, self.interrupt != 0);
        self.is_asserted && !was_asserted
    }

    pub const fn on_configuration_changed(&mut self) {
        if self.status != 0 {
            self.interrupt |= CONFIGURATION_CHANGED;
        }
    }

    /// Pops the next available chain.
    pub fn take(&mut self, queue: usize, memory: &GuestMemory) -> Option<DescriptorChain> {
        if !self.queues[queue].is_ready || self.queues[queue].is_empty(memory) {
            return None;
        }
        let chain = self.queues[queue].take(memory);
        if chain.is_none() {
            self.on_error(queue);
        }
        chain
    }

    pub fn set_notification(&self, queue: usize, memory: &mut GuestMemory, is_enabled: bool) {
        self.queues[queue].set_notification(memory, is_enabled);
    }

    /// Puts the last `count` chains back, to be taken again.
    pub const fn put_back(&mut self, queue: usize, count: usize) {
        self.queues[queue].put_back(count as u16);
    }

    /// Adds chains to the used ring as one batch, each with its number of bytes written.
    pub fn add_used(
        &mut self,
        queue: usize,
        memory: &mut GuestMemory,
        used: &[(DescriptorChain, usize)],
    ) {
        self.counts.requests += 1;
        match self.queues[queue].add_used(memory, used) {
            Some(true) => self.interrupt |= BUFFERS_USED,
            Some(false) => {}
            None => self.on_error(queue),
        }
    }

    /// Writes `bytes` to a chain and marks it used; returns the number of bytes that fit.
    pub fn complete(
        &mut self,
        queue: usize,
        memory: &mut GuestMemory,
        chain: DescriptorChain,
        bytes: &[u8],
    ) -> usize {
        let written = chain.write(memory, 0, bytes);
        self.add_used(queue, memory, &[(chain, written)]);
        written
    }

    const fn on_error(&mut self, queue: usize) {
        self.counts.protocol_errors += 1;
        self.queues[queue].is_ready = false;
        self.status |= NEEDS_RESET;
        self.on_configuration_changed();
    }
}
