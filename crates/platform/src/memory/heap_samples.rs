//! Heap profile: samples the call stacks that allocated live memory.
//!
//! Large blocks are always sampled. Small blocks are sampled about once every `INTERVAL` allocated bytes, so each
//! sample represents that many bytes.
//!
//! Limits: `HEAP_SAMPLES_MAX` samples; if a bucket is full, a new sample replaces an old one.

use crate::limits::{HEAP_SAMPLE_FRAMES, HEAP_SAMPLES_MAX};
use core::sync::atomic::{AtomicI64, AtomicU64, Ordering::*};
use rayos_base::metric::Usage;
use rayos_base::prng::Prng;
use rayos_base::sync::IrqLock;
use spin::Once;

/// Slots per hash bucket.
const BUCKET: usize = 8;

pub type HeapCallStack = [u32; HEAP_SAMPLE_FRAMES];

/// Captures the call stack, innermost first, and returns its depth.
pub type CaptureStackFn = fn(&mut HeapCallStack) -> usize;

#[derive(Clone, Copy)]
pub struct HeapSample {
    /// Bytes that the sample represents.
    pub bytes: u64,
    pub frames: [u32; HEAP_SAMPLE_FRAMES],
    pub frame_count: usize,
}

static CALLERS: Once<CaptureStackFn> = Once::new();
/// The average number of bytes allocated between two samples. It is 0 until the heap is set up.
static INTERVAL: AtomicU64 = AtomicU64::new(0);
/// The number of bytes to be allocated before the next sample is taken.
static LEFT: AtomicI64 = AtomicI64::new(0);
/// Addresses of the sampled blocks; 0 for an empty slot.
static ADDRESSES: [AtomicU64; HEAP_SAMPLES_MAX] = [const { AtomicU64::new(0) }; HEAP_SAMPLES_MAX];
static BLOCKS: IrqLock<[HeapSample; HEAP_SAMPLES_MAX]> = IrqLock::new(
    [const {
        HeapSample {
            bytes: 0,
            frames: [0; HEAP_SAMPLE_FRAMES],
            frame_count: 0,
        }
    }; HEAP_SAMPLES_MAX],
);

/// Sets the function that captures call stacks, which enables sampling.
pub fn set_stack_capture(callers: CaptureStackFn) {
    CALLERS.call_once(|| callers);
}

/// The current call stack, padded with zeros.
pub fn capture_stack() -> HeapCallStack {
    let mut frames = [0; HEAP_SAMPLE_FRAMES];
    CALLERS.get().map(|callers| callers(&mut frames));
    frames
}

pub fn set_heap_size(heap_bytes: u64) {
    // With this interval, a full heap fills half of the sample slots.
    INTERVAL.store(2 * heap_bytes / HEAP_SAMPLES_MAX as u64, Relaxed);
}

fn bucket(address: u64) -> usize {
    const GOLDEN: u64 = 0x9e37_79b9_7f4a_7c15;
    let hash = (address >> 4).wrapping_mul(GOLDEN) >> 32;
    hash as usize % (HEAP_SAMPLES_MAX / BUCKET) * BUCKET
}

#[inline]
pub fn on_allocated(address: u64, bytes: u64) {
    let interval = INTERVAL.load(Relaxed);
    if interval == 0 {
        return;
    }
    if bytes >= interval {
        return record(address, bytes);
    }
    if LEFT.fetch_sub(bytes as i64, Relaxed) <= bytes as i64 {
        let next = 1 + Prng::new(address ^ bytes).below(2 * interval);
        LEFT.fetch_add(next as i64, Relaxed);
        record(address, interval);
    }
}

/// Removes a freed block's sample, if any. Must be called before the memory can be reallocated.
#[inline]
pub fn on_freed(address: u64) {
    if INTERVAL.load(Relaxed) == 0 {
        return;
    }
    let slots = ADDRESSES[bucket(address)..].iter().take(BUCKET);
    for slot in slots {
        if slot.load(Relaxed) == address {
            slot.store(0, Release);
        }
    }
}

#[cold]
fn record(address: u64, bytes: u64) {
    let Some(callers) = CALLERS.get() else {
        return;
    };
    let mut frames = [0; HEAP_SAMPLE_FRAMES];
    let frame_count = callers(&mut frames);
    let first = bucket(address);
    BLOCKS.with(|blocks| {
        let mut slots = ADDRESSES[first..].iter().take(BUCKET);
        let free = slots.position(|slot| slot.load(Acquire) == 0);
        let slot = first + free.unwrap_or(0);
        blocks[slot] = HeapSample {
            bytes,
            frames,
            frame_count,
        };
        ADDRESSES[slot].store(address, Release);
    });
}

/// The samples of live blocks.
pub fn live_samples() -> impl Iterator<Item = HeapSample> {
    let slots = ADDRESSES.iter().enumerate();
    let used = slots.filter(|(_, address)| address.load(Acquire) != 0);
    used.map(|(slot, _)| BLOCKS.with(|blocks| blocks[slot]))
}

pub fn usage() -> Usage {
    let used = ADDRESSES.iter().filter(|slot| slot.load(Relaxed) != 0);
    usage!(HEAP_SAMPLES_MAX, used: used.count()).evicting()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_approximate_the_memory_in_use() {
        const HEAP: u64 = 64 << 20;
        set_heap_size(HEAP);
        set_stack_capture(|frames| {
            frames[0] = 7;
            1
        });
        let in_use = || live_samples().map(|block| block.bytes).sum::<u64>();
        let mut prng = Prng::new(3);
        let mut sizes = [0; 20_000].map(|_: u64| 16 + prng.below(2_000));
        sizes[5] = 3 << 20;
        let address = |index: usize| (index as u64 + 1) << 12;
        for (index, bytes) in sizes.iter().enumerate() {
            on_allocated(address(index), *bytes);
        }
        let allocated: u64 = sizes.iter().sum();
        assert!(in_use().abs_diff(allocated) < allocated / 5, "{}", in_use());
        assert!(live_samples().all(|block| block.frames[..block.frame_count] == [7]));
        for index in 0..sizes.len() {
            on_freed(address(index));
        }
        assert_eq!(in_use(), 0);
    }
}
