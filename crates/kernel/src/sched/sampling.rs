//! Sampling profiler: records each core's call stack at random times.
//!
//! Each core takes one sample per period at a random offset, so that periodic work is neither missed nor oversampled.
//! The scheduler sets the timer for it, unless the core is idle. A sample is taken with interrupts off, without locks
//! and without allocating.

use super::table::CURRENT;
use super::threads::{idle_slot, reschedule};
use core::cell::Cell;
use core::sync::atomic::{AtomicU64, Ordering::*};
use rayos_base::contention::{self, LockWaits};
use rayos_base::limits::{CORES_MAX, SAMPLE_FRAMES_MAX};
use rayos_base::prng::Prng;
use rayos_base::profiler::{Profiler, SampleRing, SamplingStats, StackFrames, compress_address};
use rayos_base::symbols::{Symbols, SymbolsError};
use rayos_base::time::{Duration, Instant};
use rayos_platform::arch::traps::TrapFrame;
use rayos_platform::arch::{apic, backtrace, clock, core_local};
use rayos_platform::memory::{heap_samples, image, stacks};
use spin::Once;

struct Core {
    /// The core's sample ring, which is allocated when sampling first starts.
    ring: Once<SampleRing>,
    /// Time of the next sample in nanoseconds; 0 while sampling is off.
    next: AtomicU64,
    samples: AtomicU64,
    cost_nanos: AtomicU64,
    longest_nanos: AtomicU64,
}

static CORES: [Core; CORES_MAX] = [const {
    Core {
        ring: Once::new(),
        next: AtomicU64::new(0),
        samples: AtomicU64::new(0),
        cost_nanos: AtomicU64::new(0),
        longest_nanos: AtomicU64::new(0),
    }
}; CORES_MAX];
/// The sampling period in nanoseconds, or 0 while sampling is off.
static PERIOD: AtomicU64 = AtomicU64::new(0);

/// Runs after the outermost interrupt handler.
pub fn after_interrupt(frame: &TrapFrame) {
    maybe_take(core_local::index(), Some(frame.rip), frame.rbp, frame.rsp);
    reschedule();
}

/// Takes an overdue sample before a context switch, so that it is attributed to the outgoing thread.
#[inline(always)]
pub(super) fn before_switch(core: usize) {
    let frame = backtrace::frame_pointer();
    maybe_take(core, None, frame, frame);
}

/// Time of a busy core's next sample.
#[inline]
pub(super) fn next(core: usize) -> Option<Instant> {
    let next = CORES[core].next.load(Relaxed);
    (next != 0).then(|| Instant::from_nanos(next))
}

#[inline(always)]
fn maybe_take(core: usize, at: Option<u64>, frame_pointer: u64, stack_pointer: u64) {
    let next = CORES[core].next.load(Relaxed);
    if next == 0 {
        return;
    }
    let now = clock::now();
    if next <= now.as_nanos() {
        take(core, now, at, frame_pointer, stack_pointer);
    }
}

#[inline(never)]
fn take(core: usize, now: Instant, at: Option<u64>, frame_pointer: u64, stack_pointer: u64) {
    let state = &CORES[core];
    state.next.store(next_sample_time(now, core), Relaxed);
    let is_idle = idle_slot(core) == Some(CURRENT[core].load(Relaxed));
    let Some(ring) = state.ring.get().filter(|_| !is_idle) else {
        return;
    };
    let mut frames = [0; SAMPLE_FRAMES_MAX];
    let count = walk(&mut frames, at, frame_pointer, stack_pointer);
    ring.push(&frames[..count]);
    let cost = clock::now().since(now).as_nanos();
    state.samples.fetch_add(1, Relaxed);
    state.cost_nanos.fetch_add(cost, Relaxed);
    state.longest_nanos.fetch_max(cost, Relaxed);
}

/// Collects the call stack, innermost first.
fn walk(frames: &mut [u32], at: Option<u64>, frame_pointer: u64, stack_pointer: u64) -> usize {
    let mut count = 0;
    let mut add = |address| {
        if let (Some(slot), Some(frame)) = (frames.get_mut(count), compress_address(address)) {
            *slot = frame;
            count += 1;
        }
    };
    at.into_iter().for_each(&mut add);
    // On the stack of a compiled program, only the innermost function is known.
    let Some(end) = stacks::stack_top_of(stack_pointer) else {
        return count;
    };
    // Assembly code may use `rbp` for something else, so check that each frame lies above the previous one.
    let above = Cell::new(stack_pointer);
    let is_readable = |frame: u64, bytes: u64| {
        let is_above = above.replace(frame + 1) <= frame;
        is_above && frame <= end - bytes
    };
    // The call instruction ends just before the return address.
    backtrace::walk(frame_pointer, is_readable, |address| add(address - 1));
    count
}

/// Gives the heap profiler a way to capture call stacks.
pub fn enable_heap_backtraces() {
    heap_samples::set_stack_capture(|frames| {
        let frame = backtrace::frame_pointer();
        walk(frames, None, frame, frame)
    });
}

/// The core's next sample time after `now`; 0 if sampling is off.
fn next_sample_time(now: Instant, core: usize) -> u64 {
    let period = PERIOD.load(Relaxed);
    if period == 0 {
        return 0;
    }
    let moment = |number: u64| {
        let seed = number * CORES_MAX as u64 + core as u64;
        number * period + Prng::new(seed).below(period)
    };
    let number = now.as_nanos() / period;
    let moments = [number, number + 1].map(moment);
    moments[usize::from(moments[0] <= now.as_nanos())]
}

/// The profiler for this machine's cores.
pub struct Sampler;

impl Profiler for Sampler {
    fn start(&self, rate: u64) {
        PERIOD.store(1_000_000_000 / rate.max(1), Relaxed);
        let now = clock::now();
        for (core, state) in core_local::online_cores() {
            CORES[core].ring.call_once(SampleRing::default);
            CORES[core].next.store(next_sample_time(now, core), Release);
            if core != core_local::index() {
                // Make the core set its timer.
                apic::send_reschedule(state.apic_id.load(Relaxed));
            }
        }
    }

    fn stop(&self) {
        PERIOD.store(0, Relaxed);
        for core in &CORES {
            core.next.store(0, Relaxed);
        }
    }

    fn take(&self, frames: &mut StackFrames) -> Option<usize> {
        let rings = CORES.iter().filter_map(|core| core.ring.get());
        rings.map(|ring| ring.pop(frames)).find(Option::is_some)?
    }

    fn stats(&self) -> SamplingStats {
        let sum = |read: fn(&Core) -> u64| CORES.iter().map(read).sum();
        let longest = CORES.iter().map(|core| core.longest_nanos.load(Relaxed));
        SamplingStats {
            samples: sum(|core| core.samples.load(Relaxed)),
            lost: sum(|core| core.ring.get().map_or(0, SampleRing::lost_count)),
            cost: Duration::from_nanos(sum(|core| core.cost_nanos.load(Relaxed))),
            longest: Duration::from_nanos(longest.max().unwrap_or(0)),
        }
    }

    fn visit_locks(&self, visit: &mut dyn FnMut(&LockWaits)) {
        contention::wait_sites().for_each(|site| visit(&site));
    }

    fn visit_heap(&self, visit: &mut dyn FnMut(u64, &[u32])) {
        heap_samples::live_samples()
            .for_each(|block| visit(block.bytes, &block.frames[..block.frame_count]));
    }

    fn symbols(&self) -> Result<Symbols<'static>, SymbolsError> {
        Symbols::parse(image::symbols())
    }
}
