//! Capacities of memory management and interrupts.

use rayos_base::limits::{CORES_MAX, THREADS_MAX};

limits! {
    /// The stack size of a kernel thread. The deepest measured call path uses under two thirds of it.
    STACK_BYTES = 64 * 1024;
    /// The stack size for boot and the workers, which may run any job.
    LARGE_STACK_BYTES = 192 * 1024;
    /// The stack size of the control loop, which runs all subsystems. Unoptimised crates have large stack frames.
    CONTROL_STACK_BYTES = 320 * 1024;
    /// The maximum number of stacks: one per thread, and five per core for exceptions and start-up.
    STACK_SLOTS_MAX = THREADS_MAX + 5 * CORES_MAX;
    /// Maximum size of the heap, which grows on demand while the machine has free memory.
    HEAP_BYTES_MAX = 64 << 30;
    /// The maximum number of program memory areas. An instance needs a memory and a stack, and an image its code.
    PROGRAM_AREAS_MAX = 1536;
    /// The maximum length of a thread's name in bytes.
    THREAD_NAME_MAX = 24;
    /// The maximum number of ranges in the memory map, after adjacent ranges have been merged.
    MEMORY_RANGES_MAX = 256;
    /// The maximum number of mapped ranges of device registers. A PCI device needs two.
    MMIO_RANGES_MAX = 160;
    /// The maximum number of heap allocations whose call stacks are sampled. A full heap uses half.
    HEAP_SAMPLES_MAX = 2048;
    /// The number of stack frames kept for each heap sample, including the allocator's own frames.
    HEAP_SAMPLE_FRAMES = 16;
    /// The maximum number of interrupt sources that have a handler.
    INTERRUPT_SOURCES_MAX = 64;
}

const _: () = assert!(CONTROL_STACK_BYTES > LARGE_STACK_BYTES && LARGE_STACK_BYTES > STACK_BYTES);
