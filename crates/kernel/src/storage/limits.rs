//! Capacities of disk commands.

limits! {
    /// The maximum number of disk reads that load generators can have in flight.
    LOAD_BUFFERS_MAX = 32;
    /// The maximum number of disk commands that run at the same time, one for each console.
    DISK_COMMANDS_MAX = 4;
    /// The maximum number of bytes that a disk command reads or writes. Eight sectors fill a screen.
    DISK_COMMAND_BYTES = 4096;
    /// The maximum number of bytes in one request for an update or a file of the boot partition.
    RAW_REQUEST_BYTES = 64 * 1024;
    /// Maximum queue depth of a disk benchmark.
    DISK_BENCH_DEPTH_MAX = 32;
    /// The maximum number of released DMA buffers kept for reuse. It is twice what all logs need.
    DMA_POOL_BUFFERS_MAX = 60;
}
