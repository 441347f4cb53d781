//! The profiler interface of a machine, and its per-core sample rings.
//!
//! Limits: each core buffers `SAMPLE_WORDS_MAX` words; further samples are dropped and counted.
//! Invariant: each ring has one writer and one reader, and both are wait-free.

use crate::contention::LockWaits;
use crate::limits::{SAMPLE_FRAMES_MAX, SAMPLE_WORDS_MAX};
use crate::symbols::{Symbols, SymbolsError};
use crate::time::Duration;
use alloc::boxed::Box;
use core::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize, Ordering::*};

/// A call stack, as the low 32 bits of kernel code addresses; the high bits are constant.
pub type StackFrames = [u32; SAMPLE_FRAMES_MAX];

const UPPER_HALF: u64 = 0xffff_ffff_0000_0000;

/// A machine whose cores can be sampled.
pub trait Profiler {
    /// Starts sampling each busy core `rate` times per second.
    fn start(&self, rate: u64);
    fn stop(&self);
    /// Takes the next sample, innermost frame first; returns the number of frames.
    fn take(&self, frames: &mut StackFrames) -> Option<usize>;
    /// Returns the sampling statistics since boot.
    fn stats(&self) -> SamplingStats;
    /// Visits the lock waits since boot, per call site.
    fn visit_locks(&self, visit: &mut dyn FnMut(&LockWaits));
    /// Visits samples of live allocations, each as a size in bytes and the allocating call stack.
    fn visit_heap(&self, visit: &mut dyn FnMut(u64, &[u32]));
    fn symbols(&self) -> Result<Symbols<'static>, SymbolsError>;
}

/// The number of samples and their overhead.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct SamplingStats {
    pub samples: u64,
    /// The number of samples dropped because a ring was full.
    pub lost: u64,
    /// The total time spent sampling.
    pub cost: Duration,
    pub longest: Duration,
}

/// The unread samples of one core.
pub struct SampleRing {
    words: Box<[AtomicU32]>,
    written: AtomicUsize,
    read: AtomicUsize,
    lost: AtomicU64,
}

impl Default for SampleRing {
    fn default() -> Self {
        Self {
            words: (0..SAMPLE_WORDS_MAX).map(|_| AtomicU32::new(0)).collect(),
            written: AtomicUsize::new(0),
            read: AtomicUsize::new(0),
            lost: AtomicU64::new(0),
        }
    }
}

impl SampleRing {
    fn word(&self, position: usize) -> &AtomicU32 {
        &self.words[position % SAMPLE_WORDS_MAX]
    }

    /// Appends a sample. Only the core that owns the ring calls this, with interrupts disabled.
    pub fn push(&self, frames: &[u32]) {
        let written = self.written.load(Relaxed);
        let used = written.wrapping_sub(self.read.load(Acquire));
        if used + 1 + frames.len() > SAMPLE_WORDS_MAX {
            self.lost.fetch_add(1, Relaxed);
            return;
        }
        self.word(written).store(frames.len() as u32, Relaxed);
        for (position, frame) in (written + 1..).zip(frames) {
            self.word(position).store(*frame, Relaxed);
        }
        self.written.store(written + 1 + frames.len(), Release);
    }

    /// Takes the oldest sample. Only the ring's single reader calls this.
    pub fn pop(&self, frames: &mut StackFrames) -> Option<usize> {
        let read = self.read.load(Relaxed);
        if read == self.written.load(Acquire) {
            return None;
        }
        let count = self.word(read).load(Relaxed) as usize;
        for (position, frame) in (read + 1..).zip(frames.iter_mut().take(count)) {
            *frame = self.word(position).load(Relaxed);
        }
        self.read.store(read + 1 + count, Release);
        Some(count)
    }

    pub fn lost_count(&self) -> u64 {
        self.lost.load(Relaxed)
    }
}

/// Returns the full code address of a 32-bit entry of a sampled call stack.
pub const fn expand_address(frame: u32) -> u64 {
    UPPER_HALF | frame as u64
}

/// Returns the low 32 bits of a code address, or `None` if the address is outside the kernel's code.
pub fn compress_address(address: u64) -> Option<u32> {
    (address & UPPER_HALF == UPPER_HALF).then_some(address as u32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_come_out_whole_and_in_order_however_often_the_ring_is_full() {
        let ring = SampleRing::default();
        let mut frames = [0; SAMPLE_FRAMES_MAX];
        let mut pushed = 0;
        let mut popped = 0;
        for round in 0..40u32 {
            let lost = ring.lost_count();
            while ring.lost_count() == lost {
                let sample = [pushed; SAMPLE_FRAMES_MAX];
                ring.push(&sample[..1 + pushed as usize % SAMPLE_FRAMES_MAX]);
                pushed += u32::from(ring.lost_count() == lost);
            }
            for _ in 0..100 + round {
                let count = ring.pop(&mut frames).expect("the ring is full");
                assert_eq!(count, 1 + popped as usize % SAMPLE_FRAMES_MAX);
                assert!(frames[..count].iter().all(|frame| *frame == popped));
                popped += 1;
            }
        }
        while ring.pop(&mut frames).is_some() {
            popped += 1;
        }
        assert_eq!((popped, ring.lost_count()), (pushed, 40));
    }

    #[test]
    fn only_kernel_addresses_are_frames() {
        let address = 0xffff_ffff_8020_0000;
        assert_eq!(compress_address(address).map(expand_address), Some(address));
        assert_eq!(compress_address(0x20_0000), None);
    }
}
