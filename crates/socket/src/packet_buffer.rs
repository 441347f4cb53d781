//! Memory that carries one frame: a port's, or the stack's own.
//!
//! A frame of a port goes back to that port; own memory goes back to the pool
//! that it was taken from. Nothing is copied when a carrier is handed on.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::ops::Range;
use rayos_base::metric::Usage;
use rayos_base::network_port::{ChecksumStatus, Frame};

/// Where a carrier's memory belongs.
#[derive(Debug)]
enum Memory {
    Nic {
        index: usize,
        frame: Frame,
    },
    Heap {
        bytes: Box<[u8]>,
        window: Range<usize>,
    },
}

/// One frame and whose memory it lies in.
#[derive(Debug)]
pub struct PacketBuffer(Memory);

impl PacketBuffer {
    pub const fn from_nic(index: usize, frame: Frame) -> Self {
        Self(Memory::Nic { index, frame })
    }

    pub fn bytes(&self) -> &[u8] {
        match &self.0 {
            Memory::Nic { frame, .. } => frame.bytes(),
            Memory::Heap { bytes, window } => &bytes[window.clone()],
        }
    }

    pub fn bytes_mut(&mut self) -> &mut [u8] {
        match &mut self.0 {
            Memory::Nic { frame, .. } => frame.bytes_mut(),
            Memory::Heap { bytes, window } => &mut bytes[window.clone()],
        }
    }

    /// Makes the frame shorter; longer lengths change nothing.
    pub fn truncate(&mut self, length: usize) {
        match &mut self.0 {
            Memory::Nic { frame, .. } => frame.truncate(length),
            Memory::Heap { window, .. } => window.end = window.end.min(window.start + length),
        }
    }

    /// Own memory never left the machine.
    pub const fn checksums(&self) -> ChecksumStatus {
        match &self.0 {
            Memory::Nic { frame, .. } => frame.checksums,
            Memory::Heap { .. } => ChecksumStatus::Trusted,
        }
    }

    /// The port's frame, or the carrier as it was.
    pub fn into_frame(self) -> Result<(usize, Frame), Self> {
        match self.0 {
            Memory::Nic { index, frame } => Ok((index, frame)),
            own => Err(Self(own)),
        }
    }
}

/// Own frames of one size; as many as were made at the start.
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

    /// An empty frame of `length` bytes.
    pub fn take(&mut self, length: usize) -> Option<PacketBuffer> {
        if length > self.frame_bytes || self.free.is_empty() {
            self.refused += 1;
            return None;
        }
        let bytes = self.free.pop()?;
        self.high_water = self.high_water.max(self.used());
        let window = 0..length;
        Some(PacketBuffer(Memory::Heap { bytes, window }))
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
            "an own frame came back that was never taken"
        );
        self.free.push(bytes);
    }
}

fn zeroed(bytes: usize) -> Box<[u8]> {
    alloc::vec![0; bytes].into_boxed_slice()
}

/// The stack's own frames: short ones for the loopback, long ones for datagrams in fragments.
#[derive(Debug)]
pub struct PacketPools {
    pub short: PacketPool,
    pub long: PacketPool,
}

impl PacketPools {
    /// The smallest frame that is large enough.
    pub fn take(&mut self, length: usize) -> Option<PacketBuffer> {
        match length <= self.short.frame_bytes {
            true => self.short.take(length),
            false => self.long.take(length),
        }
    }

    /// Gives own memory back; the frame of a port is the caller's to give back.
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
