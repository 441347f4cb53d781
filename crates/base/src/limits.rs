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
    /// Maximum number of cores that are started. Further cores stay offline, but `cpu` lists them.
    CORES_MAX = 32;
    /// Maximum number of threads, including one idle thread for each core.
    THREADS_MAX = 128;
    /// Maximum number of memory ranges whose NUMA node is recorded.
    NUMA_RANGES_MAX = 16;
    /// Maximum number of jobs waiting for a worker core. This allows a few jobs per core.
    JOBS_MAX = 64;
    /// Maximum depth of a sampled call stack. Deeper stacks lose their outermost frames.
    SAMPLE_FRAMES_MAX = 64;
    /// Size of each core's profiler buffer, in words. It holds 250 call stacks of maximum depth.
    SAMPLE_WORDS_MAX = 16 * 1024;
    /// Maximum number of call sites for which lock contention is tracked.
    LOCK_SITES_MAX = 64;

    /// Maximum number of receive buffers per virtio card or USB adapter. Machines with little memory use fewer.
    NETWORK_RECEIVE_FRAMES_MAX = 256;

    /// Maximum number of tenants, including the kernel. Each has its own quotas and counters.
    TENANTS_MAX = 256;

    /// Maximum number of frames handled per network port in one tick. The rest wait in the device.
    FRAMES_PER_TICK_MAX = 128;
    /// Maximum number of addresses in `peers=`. One is enough if the other nodes know each other.
    CLUSTER_ADDRESSES_MAX = 8;

    /// Maximum number of TCP connections. It follows memory, and `limit=` sets it.
    TCP_CONNECTIONS_MAX = 48 * 1024;

    /// Number of timing samples for each benchmarked operation and for each phase of a tick.
    BENCH_SAMPLES = 256;
    /// Number of recent keystrokes whose response time is recorded.
    KEYSTROKE_SAMPLES = 1000;
    /// Maximum number of security subjects: tenants, users, four consoles and four slots for remote clients.
    SUBJECTS_MAX = TENANTS_MAX + USERS_MAX + 8;
    /// Maximum number of named users.
    USERS_MAX = 250;
    /// Maximum number of capability grants.
    GRANTS_MAX = 256;
    /// Maximum number of capability delegations.
    DELEGATIONS_MAX = 128;
    /// Maximum length of a delegation chain.
    DELEGATION_HOPS_MAX = 3;
    /// Maximum number of port, bandwidth and concurrency constraints on all grants and delegations.
    CONSTRAINTS_MAX = 512;
    /// Maximum number of events (grants, revocations and checks) in the capability log.
    CAPABILITY_EVENTS_MAX = 1024;
    /// Maximum length of the `token=` setting, in bytes. This fits 256 bits written in hexadecimal.
    TOKEN_BYTES_MAX = 64;

    /// Maximum number of addresses tracked for wrong passwords. HTTP and the store each track this many.
    OFFENDERS_MAX = 64;

    /// Maximum number of concurrent requests per disk.
    BLOCK_REQUESTS_MAX = 64;
    /// Maximum size of a disk request, in bytes.
    BLOCK_REQUEST_BYTES_MAX = 1 << 20;
    /// Maximum number of disks.
    DISKS_MAX = 8;

    /// Maximum number of consoles: the serial line, the screen, a virtual display and a virtio console.
    CONSOLES_MAX = 4;
    /// Maximum length of a shell command line, in bytes.
    LINE_MAX = 1024;

    /// Maximum number of blocks (tables, fields or text) in the output of one command.
    REPORT_BLOCKS_MAX = 32;
    /// Maximum number of columns in a table.
    REPORT_COLUMNS_MAX = 16;
    /// Maximum number of table cells in the output of one command.
    REPORT_CELLS_MAX = 4096;
    /// Maximum size of the text in the output of one command, in bytes.
    REPORT_TEXT_BYTES = 64 * 1024;
    /// Maximum length of an error message, in bytes.
    REPORT_ERROR_MAX = 512;

    /// Maximum number of log records in memory. The oldest are dropped first.
    LOG_RECORDS_MAX = 512;
    /// Maximum length of a log message, in bytes. Longer messages are truncated.
    LOG_TEXT_MAX = 120;
    /// Maximum number of log sources that have their own log level.
    LOG_FILTERS_MAX = 16;
    /// Maximum number of records that one call site may log in 10 seconds (a quarter of the log).
    LOG_SITE_RECORDS_MAX = 128;
    /// Maximum number of call sites that the log's rate limiter tracks at once.
    LOG_SITES_MAX = 64;
    /// Maximum number of events in the trace ring. It must be a power of two.
    TRACE_EVENTS_MAX = 1024;
    /// Maximum length of the kernel's command line, in bytes.
    COMMAND_LINE_MAX = 4096;

    /// Maximum number of buffers in one merged disk transfer.
    IO_SEGMENTS_MAX = 128;

    /// Size of a file command's buffer, in bytes. It limits the length of a script and of one write.
    FILE_BUFFER_BYTES = 32 * 1024;
}

const _: () = assert!(TRACE_EVENTS_MAX.is_power_of_two());
const _: () = assert!(THREADS_MAX >= 2 * CORES_MAX);
