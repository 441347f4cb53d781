//! Per-core data, accessed through the GS base.

use core::arch::asm;
use core::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering::*};
use rayos_base::limits::CORES_MAX;
use x86_64::VirtAddr;
use x86_64::registers::model_specific::GsBase;

/// The data of one core. The first two fields are read as `gs:[0]` and `gs:[8]`.
#[repr(C)]
pub struct CoreLocal {
    index: AtomicUsize,
    /// A thread-local word, preserved across context switches.
    thread_word: AtomicUsize,
    pub apic_id: AtomicU32,
    pub is_online: AtomicBool,
    pub interrupts: AtomicU64,
    /// The number of nested interrupt handlers.
    pub interrupt_depth: AtomicUsize,
    /// The vector of the exception that a self-test expects, plus one. It is 0 if no exception is expected.
    pub expected_exception: AtomicU64,
    /// The address at which the self-test resumes after the expected exception.
    pub resume_at: AtomicU64,
    /// The error code of the expected exception.
    pub seen_error: AtomicU64,
    /// Address of the instruction at which this core was stopped by a panic on another core.
    pub stopped_at: AtomicU64,
    pub stopped_frame: AtomicU64,
    /// The number of Wasmtime locks that this core holds.
    pub locks: AtomicUsize,
    pub had_interrupts: AtomicBool,
    /// Whether a breakpoint is set to preempt a program.
    pub has_breakpoint: AtomicBool,
}

impl CoreLocal {
    const fn new() -> Self {
        Self {
            index: AtomicUsize::new(0),
            thread_word: AtomicUsize::new(0),
            apic_id: AtomicU32::new(0),
            is_online: AtomicBool::new(false),
            interrupts: AtomicU64::new(0),
            interrupt_depth: AtomicUsize::new(0),
            expected_exception: AtomicU64::new(0),
            resume_at: AtomicU64::new(0),
            seen_error: AtomicU64::new(0),
            stopped_at: AtomicU64::new(0),
            stopped_frame: AtomicU64::new(0),
            locks: AtomicUsize::new(0),
            had_interrupts: AtomicBool::new(false),
            has_breakpoint: AtomicBool::new(false),
        }
    }

    pub fn has_thread_word(&self) -> bool {
        self.thread_word.load(Relaxed) != 0
    }
}

static CORES: [CoreLocal; CORES_MAX] = [const { CoreLocal::new() }; CORES_MAX];

/// Sets up the running core's data. Each core must call this before it does anything else.
pub fn install(index: usize) {
    let local = &CORES[index];
    local.index.store(index, Relaxed);
    GsBase::write(VirtAddr::from_ptr(local));
}

/// Returns the index of the running core. Unless interrupts are off, the thread may move to another core before the
/// caller uses the index.
#[inline]
pub fn index() -> usize {
    let index: usize;
    // SAFETY: every core installs its `CoreLocal` before it runs anything else, and `index` is the first field.
    unsafe { asm!("mov {}, gs:[0]", out(reg) index, options(nostack, readonly, preserves_flags)) };
    index
}

/// Reads the thread-local word in one instruction, so that the thread cannot migrate meanwhile.
pub fn thread_word() -> usize {
    let word: usize;
    // SAFETY: as for `index`.
    unsafe { asm!("mov {}, gs:[8]", out(reg) word, options(nostack, readonly, preserves_flags)) };
    word
}

/// Sets the thread-local word and returns the old value.
#[inline]
pub(super) fn swap_thread_word(mut word: usize) -> usize {
    // SAFETY: as for `index`; the field belongs to this core and is atomic.
    unsafe { asm!("xchg {}, gs:[8]", inout(reg) word, options(nostack, preserves_flags)) };
    word
}

#[inline]
pub fn current() -> &'static CoreLocal {
    &CORES[index()]
}

pub fn for_core(index: usize) -> Option<&'static CoreLocal> {
    CORES.get(index)
}

/// The cores that are online.
pub fn online_cores() -> impl Iterator<Item = (usize, &'static CoreLocal)> {
    CORES
        .iter()
        .enumerate()
        .filter(|(_, local)| local.is_online.load(Acquire))
}
