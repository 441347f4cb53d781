//! The device's side of a split virtqueue (virtio 1.2, 2.7).
//!
//! Invariant: whatever a guest writes into the rings, only its own memory is accessed, each descriptor is read once,
//! and every walk of a queue terminates.

use alloc::vec::Vec;
use rayos_platform::memory::guest::GuestMemory;
use serde::{Deserialize, Serialize};

/// Enough for a disk's in-flight requests at their maximum length.
pub const QUEUE_SIZE: u16 = 512;
/// Descriptors per chain; the longest disk request has 34.
const CHAIN_LENGTH_MAX: usize = 40;

const DESCRIPTORS: usize = 0;
const AVAILABLE: usize = 1;
const USED: usize = 2;

#[derive(Default, Serialize, Deserialize)]
pub struct GuestVirtqueue {
    pub is_ready: bool,
    size: u16,
    addresses: [u64; 3],
    next_available: u16,
    next_used: u16,
}

/// A chain of guest buffers that forms one request.
pub struct DescriptorChain {
    head: u16,
    /// Address, length, and whether the buffer is device-writable.
    descriptors: Vec<(u64, usize, bool)>,
}

impl GuestVirtqueue {
    pub fn set(&mut self, offset: u64, value: u32) {
        match offset {
            0x38 => self.size = value.min(QUEUE_SIZE.into()) as u16,
            0x44 => (self.is_ready, self.next_available, self.next_used) = (value != 0, 0, 0),
            0x80 | 0x84 | 0x90 | 0x94 | 0xa0 | 0xa4 => {
                let (address, shift) = (
                    &mut self.addresses[offset as usize / 16 - 8],
                    offset % 8 * 8,
                );
                *address = *address & !(0xffff_ffff << shift) | u64::from(value) << shift;
            }
            _ => {}
        }
    }

    const fn at(&self, part: usize, offset: u64) -> u64 {
        self.addresses[part].saturating_add(offset)
    }

    pub fn is_empty(&self, memory: &GuestMemory) -> bool {
        memory.load(self.at(AVAILABLE, 2)) == Some(self.next_available)
    }

    /// Pops the next chain from a non-empty queue; `None` if it is malformed.
    pub fn take(&mut self, memory: &GuestMemory) -> Option<DescriptorChain> {
        const HAS_NEXT: u16 = 1;
        const IS_WRITABLE: u16 = 2;
        if memory
            .load(self.at(AVAILABLE, 2))?
            .wrapping_sub(self.next_available)
            > self.size
        {
            return None;
        }
        let slot = u64::from(self.next_available.checked_rem(self.size)?);
        let head = memory.load(self.at(AVAILABLE, 4 + 2 * slot))?;
        self.next_available = self.next_available.wrapping_add(1);
        let (mut descriptors, mut index) = (Vec::new(), head);
        while index < self.size && descriptors.len() < CHAIN_LENGTH_MAX {
            let entry =
                u128::from_le_bytes(memory.array(self.at(DESCRIPTORS, 16 * u64::from(index)))?);
            let (address, length, flags) = (
                entry as u64,
                (entry >> 64) as u32 as usize,
                (entry >> 96) as u16,
            );
            if !memory.contains(address, length) || flags > HAS_NEXT | IS_WRITABLE {
                break;
            }
            descriptors.push((address, length, flags & IS_WRITABLE != 0));
            if flags & HAS_NEXT == 0 {
                return Some(DescriptorChain { head, descriptors });
            }
            index = (entry >> 112) as u16;
        }
        None
    }

    /// Sets whether the driver must notify the device of new buffers, which costs a VM exit.
    pub fn set_notification(&self, memory: &mut GuestMemory, is_enabled: bool) {
        const NO_NOTIFY: u16 = 1;
        if self.is_ready {
            memory.store(self.at(USED, 0), if is_enabled { 0 } else { NO_NOTIFY });
        }
    }

    pub const fn put_back(&mut self, count: u16) {
        self.next_available = self.next_available.wrapping_sub(count);
    }

    /// Adds chains to the used ring. Returns whether the driver wants an interrupt; `None` if the ring is invalid.
    pub fn add_used(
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
        memory.store(self.at(USED, 2), self.next_used)?;
        Some(memory.load(self.at(AVAILABLE, 0))? & 1 == 0)
    }
}

impl DescriptorChain {
    /// The readable or the writable buffers, without the first `skip` bytes.
    fn buffers(&self, is_writable: bool, mut skip: usize) -> impl Iterator<Item = (u64, usize)> {
        self.descriptors
            .iter()
            .filter(move |part| part.2 == is_writable)
            .map(move |(address, length, _)| {
                let skipped = skip.min(*length);
                skip -= skipped;
                (address + skipped as u64, length - skipped)
            })
    }

    /// Total length of the device-readable buffers.
    pub fn length(&self) -> usize {
        self.buffers(false, 0).map(|(_, length)| length).sum()
    }

    pub fn writable_bytes(&self) -> usize {
        self.buffers(true, 0).map(|(_, length)| length).sum()
    }

    pub fn read_into(&self, memory: &GuestMemory, skip: usize, mut into: &mut [u8]) {
        for (address, length) in self.buffers(false, skip) {
            let (now, later) = into.split_at_mut(length.min(into.len()));
            memory.read(address, now);
            into = later;
        }
    }

    /// Reads at most `max` bytes, starting at offset `skip`.
    pub fn read(&self, memory: &GuestMemory, skip: usize, max: usize) -> Vec<u8> {
        let mut bytes = alloc::vec![0; self.length().saturating_sub(skip).min(max)];
        self.read_into(memory, skip, &mut bytes);
        bytes
    }

    /// Writes at offset `skip`; returns the number of bytes that fit.
    pub fn write(&self, memory: &mut GuestMemory, skip: usize, bytes: &[u8]) -> usize {
        let mut written = 0;
        for (address, length) in self.buffers(true, skip) {
            let end = bytes.len().min(written + length);
            if memory.write(address, &bytes[written..end]).is_none() {
                break;
            }
            written = end;
        }
        written
    }
}
