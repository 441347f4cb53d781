//! Samples of the heap: which calls have allocated the memory that is in use.
//!
//! A large block is always noted, and of the small ones that which reaches the next mark, about `INTERVAL` bytes behind
//! the last. So it stands for as many bytes as lie between two marks.
//!
//! Limits: `HEAP_SAMPLES_MAX` blocks; one that finds no room takes that of another.

use core::sync::atomic::{AtomicI64, AtomicU64, Ordering::*};
use rayos_base::limits::{HEAP_SAMPLE_FRAMES, HEAP_SAMPLES_MAX};
use rayos_base::metric::Usage;
use rayos_base::prng::Prng;
use rayos_base::sync::IrqLock;
use spin::Once;

/// Blocks whose addresses lead to the same places.
const BUCKET: usize = 8;

pub type HeapCallStack = [u32; HEAP_SAMPLE_FRAMES];

/// Writes the functions that are running, innermost first, and says how many they are.
pub type Callers = fn(&mut HeapCallStack) -> usize;

#[derive(Clone, Copy)]
pub struct HeapSample {
    /// How much memory it stands for.
    pub bytes: u64,
    pub frames: [u32; HEAP_SAMPLE_FRAMES],
    pub frame_count: usize,
}

static CALLERS: Once<Callers> = Once::new();
/// Bytes between two marks on average; 0 until there is a heap.
static INTERVAL: AtomicU64 = AtomicU64::new(0);
/// Bytes until the next mark.
static LEFT: AtomicI64 = AtomicI64::new(0);
/// The addresses of the noted blocks; 0 where there is none.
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

/// From now on, samples are taken.
pub fn set_callers(callers: Callers) {
    CALLERS.call_once(|| callers);
}

/// The calls that are running, then zeros.
pub fn callers() -> HeapCallStack {
    let mut frames = [0; HEAP_SAMPLE_FRAMES];
    CALLERS.get().map(|callers| callers(&mut frames));
    frames
}

pub fn set_heap(heap_bytes: u64) {
    // Half of the places then suffice for a full heap.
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

/// Called before anybody else can get the memory.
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

/// The noted blocks that are in use.
pub fn blocks() -> impl Iterator<Item = HeapSample> {
    let slots = ADDRESSES.iter().enumerate();
    let used = slots.filter(|(_, address)| address.load(Acquire) != 0);
    used.map(|(slot, _)| BLOCKS.with(|blocks| blocks[slot]))
}

pub fn usage() -> Usage {
    let used = ADDRESSES.iter().filter(|slot| slot.load(Relaxed) != 0);
    usage!(HEAP_SAMPLES_MAX, used: used.count()).ring()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_approximate_the_memory_in_use() {
        const HEAP: u64 = 64 << 20;
        set_heap(HEAP);
        set_callers(|frames| {
            frames[0] = 7;
            1
        });
        let in_use = || blocks().map(|block| block.bytes).sum::<u64>();
        let mut prng = Prng::new(3);
        let mut sizes = [0; 20_000].map(|_: u64| 16 + prng.below(2_000));
        sizes[5] = 3 << 20;
        let address = |index: usize| (index as u64 + 1) << 12;
        for (index, bytes) in sizes.iter().enumerate() {
            on_allocated(address(index), *bytes);
        }
        let allocated: u64 = sizes.iter().sum();
        assert!(in_use().abs_diff(allocated) < allocated / 5, "{}", in_use());
        assert!(blocks().all(|block| block.frames[..block.frame_count] == [7]));
        for index in 0..sizes.len() {
            on_freed(address(index));
        }
        assert_eq!(in_use(), 0);
    }
}
