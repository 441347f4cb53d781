//! The device's side of virtio: MMIO registers (virtio 1.2, 4.2) and queues.
//!
//! A protocol violation is counted, and disables the queue until the driver resets the device.
//!
//! The queues are split virtqueues (virtio 1.2, 2.7). Invariant: whatever a guest writes into the rings, only its own
//! memory is accessed, each descriptor is read once, and every walk of a queue terminates.

use super::pci::{CONFIG_SOURCE, Msix};
use super::{VmDeviceKind, disk_request};
use alloc::vec::Vec;
use rayos_platform::memory::guest::GuestMemory;
use serde::{Deserialize, Serialize};

const MAGIC: u32 = u32::from_le_bytes(*b"virt");
const VERSION: u32 = 2;
const VERSION_1: u64 = 1 << 32;
const NEEDS_RESET: u32 = 64;
const BUFFERS_USED: u32 = 1;
const CONFIGURATION_CHANGED: u32 = 2;

/// The offsets of the registers.
pub(super) mod register {
    pub(crate) const DEVICE_FEATURES: u64 = 0x10;
    pub(crate) const DEVICE_FEATURES_SEL: u64 = 0x14;
    pub(crate) const DRIVER_FEATURES: u64 = 0x20;
    pub(crate) const DRIVER_FEATURES_SEL: u64 = 0x24;
    pub(crate) const QUEUE_SEL: u64 = 0x30;
    pub(crate) const QUEUE_NUM_MAX: u64 = 0x34;
    pub(crate) const QUEUE_NUM: u64 = 0x38;
    pub(crate) const QUEUE_READY: u64 = 0x44;
    pub(crate) const QUEUE_NOTIFY: u64 = 0x50;
    pub(crate) const INTERRUPT_STATUS: u64 = 0x60;
    pub(crate) const INTERRUPT_ACK: u64 = 0x64;
    pub(crate) const STATUS: u64 = 0x70;
    /// The addresses of a queue's three parts. The upper half of each follows the lower one.
    pub(crate) const QUEUE_DESC: u64 = 0x80;
    pub(crate) const QUEUE_DRIVER: u64 = 0x90;
    pub(crate) const QUEUE_DEVICE: u64 = 0xa0;
    pub(crate) const CONFIGURATION: u64 = 0x100;
}

pub(super) const QUEUE_COUNT: usize = 3;
/// The maximum number of descriptors in a queue.
const QUEUE_SIZE: u16 = 512;
/// Maximum number of descriptors per chain, except for disks.
const CHAIN_LENGTH_MAX: usize = 40;

const DESCRIPTORS: usize = 0;
const AVAILABLE: usize = 1;
const USED: usize = 2;

#[derive(Clone, Copy, Default)]
pub struct RequestCounts {
    pub requests: u64,
    pub protocol_errors: u64,
}

#[derive(Default, Serialize, Deserialize)]
pub struct GuestTransport {
    /// The virtio device ID; 0 if the VM does not have the device.
    pub device_id: u32,
    pub device_features: u64,
    pub driver_features: u64,
    device_features_sel: u32,
    driver_features_sel: u32,
    selected: usize,
    status: u32,
    interrupt: u32,
    is_asserted: bool,
    pub(super) msix: Msix,
    queues: [GuestVirtqueue; QUEUE_COUNT],
    /// The number of times that the device has been reset. Requests made before a reset are never completed.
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
            register::DEVICE_FEATURES if self.device_features_sel < 2 => {
                (self.device_features >> (32 * self.device_features_sel)) as u32
            }
            register::QUEUE_NUM_MAX if queue.is_some() => QUEUE_SIZE.into(),
            register::QUEUE_READY => queue.is_some_and(|queue| queue.is_ready).into(),
            register::INTERRUPT_STATUS => self.interrupt,
            register::STATUS => self.status,
            // The shared memory registers read as all ones, which means that the device has no such region.
            0xb0..=0xbc => u32::MAX,
            _ => 0,
        }
    }

    pub fn write(&mut self, offset: u64, value: u32) {
        match offset {
            register::DEVICE_FEATURES_SEL => self.device_features_sel = value,
            register::DRIVER_FEATURES if self.driver_features_sel < 2 => {
                self.driver_features |=
                    u64::from(value) << (32 * self.driver_features_sel) & self.device_features
            }
            register::DRIVER_FEATURES_SEL => self.driver_features_sel = value,
            register::QUEUE_SEL => self.selected = value as usize,
            register::INTERRUPT_ACK => {
                self.interrupt &= !value;
                self.is_asserted = false;
            }
            register::STATUS if value == 0 => {
                *self = Self {
                    resets: self.resets + 1,
                    counts: self.counts,
                    msix: self.msix.after_reset(),
                    ..Self::new(self.device_id, self.device_features)
                }
            }
            register::STATUS => self.status = value,
            _ => {
                if let Some(queue) = self.queues.get_mut(self.selected) {
                    queue.write_register(offset, value);
                }
            }
        }
    }

    pub(super) fn selected_queue(&self) -> Option<usize> {
        (self.selected < QUEUE_COUNT).then_some(self.selected)
    }

    /// Returns whether to raise the interrupt pin of virtio-mmio. After returning `true`, it returns `false` until the
    /// guest acknowledges the interrupt.
    pub const fn take_interrupt(&mut self) -> bool {
        let was_asserted = self.is_asserted;
        self.is_asserted = self.interrupt != 0;
        self.is_asserted && !was_asserted
    }

    pub const fn on_configuration_changed(&mut self) {
        if self.status != 0 {
            self.interrupt |= CONFIGURATION_CHANGED;
            self.msix.raise(CONFIG_SOURCE);
        }
    }

    /// Pops the next available chain.
    pub fn pop_available(&mut self, queue: usize, memory: &GuestMemory) -> Option<DescriptorChain> {
        if !self.queues[queue].is_ready || self.queues[queue].is_empty(memory) {
            return None;
        }
        let length_max = if self.device_id == VmDeviceKind::Disk.id_and_features().0 {
            disk_request::SEGMENTS_MAX + 2
        } else {
            CHAIN_LENGTH_MAX
        };
        let chain = self.queues[queue].pop_available(memory, length_max);
        if chain.is_none() {
            self.on_error(queue);
        }
        chain
    }

    /// Sets whether the driver must notify the device of new buffers. Each notification costs a VM exit.
    #[inline]
    pub fn set_notification(&self, queue: usize, memory: &mut GuestMemory, is_enabled: bool) {
        const NO_NOTIFY: u16 = 1;
        let queue = &self.queues[queue];
        if queue.is_ready {
            memory.store_u16(queue.at(USED, 0), if is_enabled { 0 } else { NO_NOTIFY });
        }
    }

    /// Puts the last `count` chains back, to be taken again.
    pub const fn put_back(&mut self, queue: usize, count: usize) {
        let queue = &mut self.queues[queue];
        queue.next_available = queue.next_available.wrapping_sub(count as u16);
    }

    /// Adds chains to the used ring as one batch, and records how many bytes were written to each.
    pub fn add_used(
        &mut self,
        queue: usize,
        memory: &mut GuestMemory,
        used: &[(DescriptorChain, usize)],
    ) {
        self.counts.requests += 1;
        match self.queues[queue].add_used(memory, used) {
            Some(true) => {
                self.interrupt |= BUFFERS_USED;
                self.msix.raise(queue);
            }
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

#[derive(Default, Serialize, Deserialize)]
struct GuestVirtqueue {
    is_ready: bool,
    size: u16,
    addresses: [u64; 3],
    next_available: u16,
    next_used: u16,
}

/// A chain of guest buffers that forms one request.
pub struct DescriptorChain {
    head: u16,
    descriptors: Vec<ChainBuffer>,
}

struct ChainBuffer {
    address: u64,
    length: usize,
    /// Whether the buffer is device-writable.
    is_writable: bool,
}

impl GuestVirtqueue {
    fn write_register(&mut self, offset: u64, value: u32) {
        match offset {
            register::QUEUE_NUM => self.size = value.min(QUEUE_SIZE.into()) as u16,
            register::QUEUE_READY => {
                self.is_ready = value != 0;
                self.next_available = 0;
                self.next_used = 0;
            }
            0x80 | 0x84 | 0x90 | 0x94 | 0xa0 | 0xa4 => {
                let address = &mut self.addresses[offset as usize / 16 - 8];
                let shift = offset % 8 * 8;
                *address = *address & !(0xffff_ffff << shift) | u64::from(value) << shift;
            }
            _ => {}
        }
    }

    const fn at(&self, part: usize, offset: u64) -> u64 {
        self.addresses[part].saturating_add(offset)
    }

    fn is_empty(&self, memory: &GuestMemory) -> bool {
        memory.load_u16(self.at(AVAILABLE, 2)) == Some(self.next_available)
    }

    /// Pops the next chain from a non-empty queue; `None` if it is malformed.
    fn pop_available(
        &mut self,
        memory: &GuestMemory,
        length_max: usize,
    ) -> Option<DescriptorChain> {
        const HAS_NEXT: u16 = 1;
        const IS_WRITABLE: u16 = 2;

        let available = memory.load_u16(self.at(AVAILABLE, 2))?;
        if available.wrapping_sub(self.next_available) > self.size {
            return None;
        }
        let slot = u64::from(self.next_available.checked_rem(self.size)?);
        let head = memory.load_u16(self.at(AVAILABLE, 4 + 2 * slot))?;
        self.next_available = self.next_available.wrapping_add(1);

        let mut descriptors = Vec::new();
        let mut index = head;
        while index < self.size && descriptors.len() < length_max {
            let entry = u128::from_le_bytes(
                memory.read_array(self.at(DESCRIPTORS, 16 * u64::from(index)))?,
            );
            let address = entry as u64;
            let length = (entry >> 64) as u32 as usize;
            let flags = (entry >> 96) as u16;
            if !memory.contains(address, length) || flags > HAS_NEXT | IS_WRITABLE {
                break;
            }

            descriptors.push(ChainBuffer {
                address,
                length,
                is_writable: flags & IS_WRITABLE != 0,
            });
            if flags & HAS_NEXT == 0 {
                return Some(DescriptorChain { head, descriptors });
            }
            index = (entry >> 112) as u16;
        }
        None
    }

    /// Adds chains to the used ring. Returns whether the driver wants an interrupt; `None` if the ring is invalid.
    fn add_used(
        &mut self,
        memory: &mut GuestMemory,
        used: &[(DescriptorChain, usize)],
    ) -> Option<bool> {
        for (chain, written) in used {
            let slot = u64::from(self.next_used.checked_rem(self.size)?);
            let entry = (*written as u64) << 32 | u64::from(chain.head);
            memory.write(self.at(USED, 4 + 8 * slot), &entry.to_le_bytes())?;
            self.next_used = self.next_used.wrapping_add(1);
        }
        memory.store_u16(self.at(USED, 2), self.next_used)?;
        Some(memory.load_u16(self.at(AVAILABLE, 0))? & 1 == 0)
    }
}

impl DescriptorChain {
    /// The readable or the writable buffers, without the first `skip` bytes.
    pub(super) fn buffers(
        &self,
        is_writable: bool,
        mut skip: usize,
    ) -> impl Iterator<Item = (u64, usize)> {
        self.descriptors
            .iter()
            .filter(move |buffer| buffer.is_writable == is_writable)
            .map(move |buffer| {
                let skipped = skip.min(buffer.length);
                skip -= skipped;
                (buffer.address + skipped as u64, buffer.length - skipped)
            })
            .filter(|(_, length)| *length > 0)
    }

    /// Total length of the device-readable buffers.
    pub fn readable_len(&self) -> usize {
        self.buffers(false, 0).map(|(_, length)| length).sum()
    }

    pub fn writable_len(&self) -> usize {
        self.buffers(true, 0).map(|(_, length)| length).sum()
    }

    pub fn read_into(&self, memory: &GuestMemory, skip: usize, mut into: &mut [u8]) {
        for (address, length) in self.buffers(false, skip) {
            let (now, later) = into.split_at_mut(length.min(into.len()));
            memory.read(address, now);
            into = later;
            if into.is_empty() {
                break;
            }
        }
    }

    /// Reads at most `max` bytes, starting at offset `skip`.
    pub fn read(&self, memory: &GuestMemory, skip: usize, max: usize) -> Vec<u8> {
        let mut bytes = alloc::vec![0; self.readable_len().saturating_sub(skip).min(max)];
        self.read_into(memory, skip, &mut bytes);
        bytes
    }

    /// Writes at offset `skip`; returns the number of bytes that fit.
    pub fn write(&self, memory: &mut GuestMemory, skip: usize, bytes: &[u8]) -> usize {
        let mut written = 0;
        for (address, length) in self.buffers(true, skip) {
            let end = bytes.len().min(written + length);
            if end == written {
                break;
            }
            if memory.write(address, &bytes[written..end]).is_none() {
                break;
            }
            written = end;
        }
        written
    }
}
