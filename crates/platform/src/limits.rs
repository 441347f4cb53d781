//! Capacities of memory management and interrupts.

use rayos_base::limits::{CORES_MAX, THREADS_MAX};

limits! {
    /// Stack size of a kernel thread; the deepest measured call path uses less than two thirds of it.
    STACK_BYTES = 64 * 1024;
    /// Stack size for boot, the control loop and workers, which may run any subsystem or job.
    LARGE_STACK_BYTES = 192 * 1024;
    /// Stacks: one per thread, plus five per core for exceptions and startup.
    STACK_SLOTS_MAX = THREADS_MAX + 5 * CORES_MAX;
    /// Maximum size of the heap, which grows on demand while the machine has free memory.
    HEAP_BYTES_MAX = 64 << 30;
    /// Program memory areas: memory, stack and code for each of 128 containers, plus spares.
    PROGRAM_AREAS_MAX = 512;
    /// Bytes of a thread's name.
    THREAD_NAME_MAX = 24;
    /// Ranges in the memory map, after adjacent ranges are merged.
    MEMORY_RANGES_MAX = 128;
    /// Mapped ranges of device registers; a PCI device needs two.
    MMIO_RANGES_MAX = 160;
    /// Sampled heap allocations with a recorded call stack; a full heap uses half of the slots.
    HEAP_SAMPLES_MAX = 2048;
    /// Stack frames kept per heap sample: the allocator's own frames and their nearest callers.
    HEAP_SAMPLE_FRAMES = 16;
    /// Interrupt sources with a handler.
    INTERRUPT_SOURCES_MAX = 64;
}

const _: () = assert!(LARGE_STACK_BYTES >= STACK_BYTES);
