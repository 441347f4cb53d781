//! The mirror port of a switch: its newest frames, for reading as pcap.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use rayos_base::time::Instant;
use rayos_base::wall_clock::WallClock;

pub const MIRROR_BYTES: usize = 128 << 10;
const FRAMES_MAX: usize = 1024;
/// The snapshot length; only jumbo and TSO frames are truncated.
const SNAP_BYTES: usize = 1600;
/// Times in nanoseconds, version 2.4, no time zone, Ethernet.
const FILE_HEADER: [u32; 6] = [0xa1b2_3c4d, 0x0004_0002, 0, 0, SNAP_BYTES as u32, 1];

pub struct MirrorRing {
    /// Timestamp and original length of each frame.
    frames: VecDeque<(Instant, usize)>,
    bytes: VecDeque<u8>,
}

impl MirrorRing {
    pub fn new() -> Self {
        Self {
            frames: VecDeque::with_capacity(FRAMES_MAX),
            bytes: VecDeque::with_capacity(MIRROR_BYTES),
        }
    }

    /// Returns the number of bytes captured.
    pub fn record(&mut self, now: Instant, frame: &[u8]) -> usize {
        let captured = &frame[..frame.len().min(SNAP_BYTES)];
        while (self.frames.len() == FRAMES_MAX || self.bytes.len() + captured.len() > MIRROR_BYTES)
            && let Some((_, length)) = self.frames.pop_front()
        {
            self.bytes.drain(..length.min(SNAP_BYTES));
        }
        self.frames.push_back((now, frame.len()));
        self.bytes.extend(captured);
        captured.len()
    }

    /// Exports a pcap file. Timestamps count from boot if the wall clock is not set.
    pub fn pcap(&self, clock: &WallClock) -> Vec<u8> {
        let mut file = FILE_HEADER.map(u32::to_le_bytes).concat();
        let mut bytes = self.bytes.iter();
        for &(at, length) in &self.frames {
            let nanos = clock.at(at).map_or(at.as_nanos(), |it| it.as_nanos());
            let captured = length.min(SNAP_BYTES);
            let head = [
                nanos / 1_000_000_000,
                nanos % 1_000_000_000,
                captured as u64,
                length as u64,
            ];
            file.extend(head.map(|it| (it as u32).to_le_bytes()).as_flattened());
            file.extend(bytes.by_ref().take(captured));
        }
        file
    }
}
