//! Capacities of disk commands.

limits! {
    /// Concurrent disk reads of load generators.
    LOAD_BUFFERS_MAX = 32;
    /// Disk commands at a time: one per console.
    DISK_ERRANDS_MAX = 4;
    /// Bytes that a disk command reads or writes: eight sectors, which fill a screen.
    DISK_ERRAND_BYTES = 4096;
    /// Maximum queue depth of a disk benchmark.
    MEASURE_DEPTH_MAX = 32;
    /// Released DMA buffers kept for reuse by the next disk; twice as many as all logs need.
    SHELF_BUFFERS_MAX = 60;
}
