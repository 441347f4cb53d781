//! Capacities that several crates share, each with its reason.
//!
//! Engines and subsystems define theirs with the same macro. A full table returns an error (`base::fixed::Full`) and
//! never panics. The `limits` command prints all capacities with their usage.

/// One row of the table that the shell prints.
#[derive(Clone, Copy)]
pub struct Limit {
    pub name: &'static str,
    pub value: usize,
    pub reason: &'static str,
}

#[macro_export]
macro_rules! limits {
    ($( $(#[doc = $reason:literal])+ $name:ident = $value:expr; )+) => {
        $( $(#[doc = $reason])+ pub const $name: usize = $value; )+
        /// The limits defined in this file.
        pub const LIMITS: &[$crate::limits::Limit] = &[
            $( $crate::limits::Limit { name: stringify!($name), value: $name, reason: concat!($($reason),+) }, )+
        ];
    };
}

limits! {
    /// Cores that are started; any further cores stay offline and are listed by `cpu`.
    CORES_MAX = 32;
    /// Threads, including one idle thread for each core.
    THREADS_MAX = 128;
    /// Ranges of memory whose NUMA node is known.
    NUMA_RANGES_MAX = 16;
    /// Jobs queued for a worker core; enough for a few per core.
    JOBS_MAX = 64;
    /// Frames in a sampled call stack; deeper stacks lose their outermost frames.
    SAMPLE_FRAMES_MAX = 64;
    /// Words in each core's profiler sample buffer; enough for 250 stacks of maximum depth.
    SAMPLE_WORDS_MAX = 16 * 1024;
    /// Call sites for which lock contention is tracked.
    LOCK_SITES_MAX = 64;

    /// Receive buffers of a port; fewer on machines with little memory.
    NETWORK_RECEIVE_FRAMES_MAX = 256;

    /// Tenants with their own quotas and counters; the first one is the kernel.
    TENANTS_MAX = 256;

    /// Frames of a port handled in one tick; the others wait in the device's queue.
    FRAMES_A_TICK_MAX = 128;
    /// Addresses in `peers=`; one is enough if the other nodes already know each other.
    CLUSTER_ADDRESSES_MAX = 8;

    /// TCP connections; the table has one entry per 64 KiB of memory beyond the first 32 MiB.
    TCP_CONNECTIONS_MAX = 16 * 1024;

    /// Samples of one measured operation, and of each phase of a tick.
    BENCH_SAMPLES = 256;
    /// Recent keystrokes whose response latency is recorded.
    ANSWERS_REMEMBERED = 1000;
    /// Security subjects: tenants, four consoles, and four slots for remote clients such as HTTP and SSH.
    SUBJECTS_MAX = TENANTS_MAX + 8;
    /// Granted capabilities.
    GRANTS_MAX = 256;
    /// Delegated capabilities.
    DELEGATIONS_MAX = 128;
    /// Maximum length of a delegation chain.
    DELEGATION_HOPS_MAX = 3;
    /// Constraints of all grants and delegations: port ranges, bandwidths, concurrent operations.
    CONSTRAINTS_MAX = 512;
    /// Entries in the capability event log: grants, revocations and checks.
    CAPABILITY_EVENTS_MAX = 1024;
    /// Bytes of `token=`; 64 hexadecimal digits are 256 bits.
    TOKEN_BYTES_MAX = 64;

    /// Addresses tracked for sending wrong passwords; HTTP and the store each have a table of this size.
    OFFENDERS_MAX = 64;

    /// Concurrent requests of a disk.
    BLOCK_REQUESTS_MAX = 64;
    /// Bytes of one disk request.
    BLOCK_REQUEST_BYTES_MAX = 1 << 20;
    /// Disks.
    DISKS_MAX = 8;

    /// Consoles: the serial line, the screen, a virtual display, a virtio console.
    CONSOLES_MAX = 4;
    /// Bytes of a command line.
    LINE_MAX = 1024;

    /// Blocks (tables, fields or text) in the output of one command.
    REPORT_BLOCKS_MAX = 32;
    /// Columns of a table.
    REPORT_COLUMNS_MAX = 16;
    /// Table cells in the output of one command.
    REPORT_CELLS_MAX = 4096;
    /// Bytes of text in the output of one command.
    REPORT_TEXT_BYTES = 64 * 1024;
    /// Bytes of an error message.
    REPORT_ERROR_MAX = 512;

    /// Log records in memory; the oldest are dropped first.
    LOG_RECORDS_MAX = 512;
    /// Bytes of a log message; longer ones are truncated.
    LOG_TEXT_MAX = 120;
    /// Log sources with their own level.
    LOG_FILTERS_MAX = 16;
    /// Log records that one call site may write in 10 seconds: a quarter of the log's capacity.
    LOG_SITE_RECORDS_MAX = 128;
    /// Call sites tracked at once by the log's rate limiter.
    LOG_SITES_MAX = 64;
    /// Events in the trace ring; a power of two.
    TRACE_EVENTS_MAX = 1024;
    /// Bytes of the kernel's command line.
    COMMAND_LINE_MAX = 4096;

    /// Buffers of one merged transfer.
    IO_PIECES_MAX = 128;

    /// Buffer size of a file command, which limits the length of a script and of a single write.
    FILE_WORK_BYTES = 32 * 1024;
}

const _: () = assert!(TRACE_EVENTS_MAX.is_power_of_two());
const _: () = assert!(THREADS_MAX >= 2 * CORES_MAX);
