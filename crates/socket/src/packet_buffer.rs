//! Packet buffers, backed by a NIC's frame or by the stack's own memory.
//!
//! A buffer returns to the NIC or pool that it came from. Passing it on copies nothing.

use alloc::boxed::Box;
use alloc::vec::Vec;
use rayos_base::metric::Usage;
use rayos_base::network_port::{ChecksumStatus, Frame, Offload};

/// The owner of a buffer's memory.
#[derive(Debug)]
enum Memory {
    Nic { index: usize, frame: Frame },
    Heap { bytes: Box<[u8]>, length: usize },
}

/// One frame, tagged with the owner of its memory.
#[derive(Debug)]
pub struct PacketBuffer(Memory);

impl PacketBuffer {
    pub const fn from_nic(index: usize, frame: Frame) -> Self {
        Self(Memory::Nic { index, frame })
    }

    pub fn bytes(&self) -> &[u8] {
        match &self.0 {
            Memory::Nic { frame, .. } => frame.bytes(),
            Memory::Heap { bytes, length } => &bytes[..*length],
        }
    }

    pub fn bytes_mut(&mut self) -> &mut [u8] {
        match &mut self.0 {
            Memory::Nic { frame, .. } => frame.bytes_mut(),
            Memory::Heap { bytes, length } => &mut bytes[..*length],
        }
    }

    /// Shortens the frame to at most `length` bytes.
    pub fn truncate(&mut self, length: usize) {
        match &mut self.0 {
            Memory::Nic { frame, .. } => frame.truncate(length),
            Memory::Heap { length: own, .. } => *own = length.min(*own),
        }
    }

    /// Returns the checksum status. Heap buffers never left the machine, so their checksums are trusted.
    pub const fn checksum_status(&self) -> ChecksumStatus {
        match &self.0 {
            Memory::Nic { frame, .. } => frame.checksums,
            Memory::Heap { .. } => ChecksumStatus::Trusted,
        }
    }

    /// Returns the NIC's index and frame, or `Err(self)` for a heap buffer.
    pub fn into_frame(self) -> Result<(usize, Frame), Self> {
        match self.0 {
            Memory::Nic { index, frame } => Ok((index, frame)),
            own => Err(Self(own)),
        }
    }
}

/// A fixed number of preallocated buffers of one size.
#[derive(Debug)]
pub struct PacketPool {
    free: Vec<Box<[u8]>>,
    frame_bytes: usize,
    count: usize,
    high_water: usize,
    refused: u64,
}

impl PacketPool {
    pub fn new(count: usize, frame_bytes: usize) -> Self {
        Self {
            free: (0..count).map(|_| zeroed(frame_bytes)).collect(),
            frame_bytes,
            count,
            high_water: 0,
            refused: 0,
        }
    }

    /// Takes a buffer for a frame of `length` bytes; `None` if the pool is empty or its buffers are too small.
    pub fn take(&mut self, length: usize) -> Option<PacketBuffer> {
        if length > self.frame_bytes || self.free.is_empty() {
            self.refused += 1;
            return None;
        }
        let bytes = self.free.pop()?;
        self.high_water = self.high_water.max(self.used());
        Some(PacketBuffer(Memory::Heap { bytes, length }))
    }

    pub const fn frame_bytes(&self) -> usize {
        self.frame_bytes
    }

    pub fn used(&self) -> usize {
        self.count - self.free.len()
    }

    pub fn usage(&self, name: &'static str) -> Usage {
        Usage::of(name, self.count)
            .used(self.used() as u64)
            .high_water(self.high_water as u64)
            .refused(self.refused)
    }

    pub fn is_exhausted(&self) -> bool {
        self.free.is_empty()
    }

    fn release(&mut self, bytes: Box<[u8]>) {
        invariant!(
            self.free.len() < self.count,
            "released a frame that was not allocated"
        );
        self.free.push(bytes);
    }
}

fn zeroed(bytes: usize) -> Box<[u8]> {
    alloc::vec![0; bytes].into_boxed_slice()
}

/// The stack's own buffers: short ones for loopback, long ones for fragmented datagrams.
#[derive(Debug)]
pub struct PacketPools {
    pub short: PacketPool,
    pub long: PacketPool,
}

impl PacketPools {
    /// Takes the smallest buffer that can hold a frame of `length` bytes.
    pub fn take(&mut self, length: usize) -> Option<PacketBuffer> {
        if length <= self.short.frame_bytes {
            self.short.take(length)
        } else {
            self.long.take(length)
        }
    }

    /// Puts a heap buffer back into its pool. If the buffer belongs to a NIC, returns the NIC's index and the frame,
    /// which the caller must recycle.
    pub fn release(&mut self, buffer: PacketBuffer) -> Option<(usize, Frame)> {
        match buffer.0 {
            Memory::Nic { index, frame } => return Some((index, frame)),
            Memory::Heap { bytes, .. } if bytes.len() == self.short.frame_bytes => {
                self.short.release(bytes);
            }
            Memory::Heap { bytes, .. } => self.long.release(bytes),
        }
        None
    }
}

/// A frame for a VM, together with the offload work that has not been done on it yet.
pub struct VmFrame {
    pub bytes: Vec<u8>,
    pub offload: Offload,
}
