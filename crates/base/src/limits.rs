//! Capacities of the kernel, each with its reason.
//!
//! Subsystems may define their own limits with the same macro. A full table returns an error (`base::fixed::Full`) and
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
    /// Stack size of a kernel thread; the deepest measured call path uses less than two thirds of it.
    STACK_BYTES = 64 * 1024;
    /// Stack size for boot, the control loop and workers, which may run any subsystem or job.
    LARGE_STACK_BYTES = 192 * 1024;
    /// Stacks: one per thread, plus five per core for exceptions and startup.
    STACK_SLOTS_MAX = THREADS_MAX + 5 * CORES_MAX;
    /// Maximum size of the heap, which grows on demand while the machine has free memory.
    HEAP_BYTES_MAX = 64 << 30;
    /// Precompiled programs that the settings can allow; the node compiles all other programs itself.
    NATIVE_PROGRAMS_MAX = 24;
    /// Program memory areas: memory, stack and code for each of 128 containers, plus spares.
    PROGRAM_AREAS_MAX = 512;
    /// Bytes of a thread's name.
    THREAD_NAME_MAX = 24;
    /// Ranges in the memory map, after adjacent ranges are merged.
    MEMORY_RANGES_MAX = 128;
    /// Ranges of memory whose NUMA node is known.
    NUMA_RANGES_MAX = 16;
    /// Mapped ranges of device registers; a PCI device needs two.
    MMIO_RANGES_MAX = 160;
    /// Jobs queued for a worker core; enough for a few per core.
    JOBS_MAX = 64;
    /// Frames in a sampled call stack; deeper stacks lose their outermost frames.
    SAMPLE_FRAMES_MAX = 64;
    /// Words in each core's profiler sample buffer; enough for 250 stacks of maximum depth.
    SAMPLE_WORDS_MAX = 16 * 1024;
    /// Call sites for which lock contention is tracked.
    LOCK_SITES_MAX = 64;
    /// Sampled heap allocations with a recorded call stack; a full heap uses half of the slots.
    HEAP_SAMPLES_MAX = 2048;
    /// Stack frames kept per heap sample: the allocator's own frames and their nearest callers.
    HEAP_SAMPLE_FRAMES = 16;
    /// Interrupt sources with a handler.
    INTERRUPT_SOURCES_MAX = 64;

    /// PCI functions; each has one bit in a 64-bit word.
    PCI_FUNCTIONS_MAX = 64;
    /// Drivers, including those whose device was unplugged.
    DRIVERS_MAX = 32;
    /// Hot-plug slots; each has one bit in a 64-bit word.
    HOT_PLUG_SLOTS_MAX = 32;
    /// Legacy interrupt lines shared by PCI devices.
    DEVICE_LINES_MAX = 8;
    /// Protocol errors after which a device is disabled until `device reset`.
    DEVICE_ERRORS_MAX = 5;
    /// Bytes of the text that explains a device's state in the device list.
    DEVICE_REASON_BYTES = 120;
    /// Queues listed per device.
    DEVICE_QUEUES_SHOWN_MAX = 4;
    /// Entries of a virtqueue; devices offer 256.
    VIRTIO_QUEUE_ENTRIES_MAX = 256;
    /// Network ports; each has buffers of its own.
    NETWORK_PORTS_MAX = 4;
    /// Cores dedicated to forwarding frames; each has its own queue pair on every NIC.
    FORWARDING_CORES_MAX = 4;
    /// Receive buffers of a port; fewer on machines with little memory.
    NETWORK_RECEIVE_FRAMES_MAX = 256;
    /// Send buffers of a port, for frames of normal size.
    NETWORK_SEND_FRAMES_MAX = 256;
    /// Send buffers of up to 64 KiB, which the device splits into frames.
    NETWORK_SEND_SEGMENTS_MAX = 64;

    /// Tenants with their own quotas and counters; the first one is the kernel.
    TENANTS_MAX = 256;
    /// Default quota: bytes of display memory for each tenant.
    GPU_TENANT_BYTES = 128 << 20;
    /// Pending GPU commands of a tenant; more would delay the other tenants.
    GPU_TENANT_COMMANDS_MAX = 32;
    /// Default quota: network bytes per second for each tenant and direction (100 Mbit/s).
    NETWORK_TENANT_BYTES_PER_S = 12_500_000;
    /// Default quota: disk space that a tenant can address.
    BLOCK_TENANT_BYTES = 10 << 30;
    /// Default quota: disk reads per second.
    BLOCK_TENANT_READS_PER_S = 10_000;
    /// Default quota: disk writes per second.
    BLOCK_TENANT_WRITES_PER_S = 10_000;
    /// Pending disk requests of a tenant: a fair share of a queue of 128.
    BLOCK_TENANT_REQUESTS_MAX = 16;
    /// Unread input events per tenant; new events are dropped while the queue is full.
    INPUT_TENANT_EVENTS_MAX = 64;
    /// Entries in the device audit log: denials, console lines and quota changes.
    DEVICE_AUDIT_MAX = 256;
    /// Bytes of a console line in the audit; longer lines are truncated.
    DEVICE_AUDIT_TEXT_MAX = 96;

    /// Concurrent disk reads of load generators.
    LOAD_BUFFERS_MAX = 32;
    /// Admitted operations that a load generator can hold open at once.
    LOAD_TICKETS_MAX = 256;
    /// Operations per load generator per step, so that no generator starves the others.
    LOAD_OPERATIONS_A_STEP = 32;

    /// Firewall rules.
    FIREWALL_RULES_MAX = 2048;
    /// Flows tracked by the firewall; the table has one entry per 32 KiB of memory, and at least 1024.
    FLOWS_MAX = 32 * 1024;
    /// Flows initiated by one tenant, so that no tenant can fill the flow table.
    FLOWS_TENANT_MAX = 128;
    /// Ports opened by services.
    FIREWALL_OFFERS_MAX = 256;

    /// Network interfaces: loopback, one per port for the kernel, and eight for tenants.
    INTERFACES_MAX = 1 + NETWORK_PORTS_MAX + 8;
    /// IPv4 addresses of an interface.
    IPV4_ADDRESSES_MAX = 4;
    /// IPv6 addresses of one interface: link-local, and one for each prefix of each router.
    IPV6_ADDRESSES_MAX = 1 + ROUTERS_MAX * ROUTER_PREFIXES_MAX;
    /// Routers per interface; when the table is full, a new router replaces one that has never responded.
    ROUTERS_MAX = 4;
    /// Prefixes per router: enough for a global and a unique local prefix, and their predecessors.
    ROUTER_PREFIXES_MAX = 4;
    /// Name servers of one router.
    ROUTER_NAME_SERVERS_MAX = 4;
    /// Routes across all interfaces: DHCP routes, plus a default route and prefix routes for each router.
    ROUTES_MAX = INTERFACES_MAX * (2 + 2 * LEASE_ROUTES_MAX + ROUTERS_MAX * (1 + ROUTER_PREFIXES_MAX));
    /// Neighbour cache entries across all interfaces, resolved or not.
    NEIGHBOURS_MAX = 256;
    /// Unresolved neighbours; a scan of unknown addresses cannot fill the table.
    NEIGHBOURS_ASKED_MAX = 64;
    /// Destinations with a path MTU below that of the interface.
    PATH_MTUS_MAX = 64;
    /// Frames of a port handled in one tick; the others wait in the device's queue.
    FRAMES_A_TICK_MAX = 128;
    /// Frames queued on the loopback interface.
    LOOPBACK_FRAMES_MAX = 64;
    /// MTU of the loopback interface.
    LOOPBACK_FRAME_BYTES = 4096;
    /// Addresses in `peers=`; one is enough if the other nodes already know each other.
    CLUSTER_ADDRESSES_MAX = 8;
    /// Datagrams being reassembled or fragmented.
    REASSEMBLIES_MAX = 8;
    /// Bytes of a fragmented datagram, including its IP header.
    DATAGRAM_BYTES_MAX = 16 * 1024;
    /// Gaps in a datagram that is being reassembled.
    REASSEMBLY_PIECES_MAX = 16;
    /// Extension headers of an IPv6 packet.
    EXTENSION_HEADERS_MAX = 8;
    /// ICMP errors sent per second (RFC 1812, RFC 4443).
    ICMP_ERRORS_PER_S = 100;
    /// UDP sockets: 32 for the kernel's services, and one for each flow of a load balancer.
    UDP_SOCKETS_MAX = 32 + 256;
    /// Datagrams queued per socket; half the number of frames that a port can deliver in one tick.
    UDP_QUEUE_MAX = 64;
    /// Datagrams queued at all sockets.
    UDP_HELD_MAX = 128;
    /// Concurrent pings.
    PINGS_MAX = 8;
    /// Unanswered echo requests of one ping.
    PING_OUTSTANDING_MAX = 32;

    /// TCP connections; the table has one entry per 64 KiB of memory beyond the first 32 MiB.
    TCP_CONNECTIONS_MAX = 16 * 1024;
    /// Orphaned TCP connections that are still sending; at most an eighth of the table, and evicted first.
    TCP_ORPHANS_MAX = 2048;
    /// Half-open TCP connections; further SYNs are answered with SYN cookies.
    TCP_HALF_OPEN_MAX = 256;
    /// TCP connections in TIME-WAIT, kept to absorb late segments; the oldest are evicted first.
    TCP_TIME_WAIT_MAX = 1024;
    /// Listening TCP ports: one per container, plus 32.
    TCP_LISTENERS_MAX = 160;
    /// TCP event queues: one each for the store, the load balancers, the mesh and TLS.
    TCP_AUDIENCES_MAX = 4;
    /// Size of one chunk of a TCP buffer; an idle connection holds no chunks.
    TCP_CHUNK_BYTES = 8 * 1024;
    /// Size of a small TCP buffer for a short request or response; the pool has one per connection.
    TCP_SLIP_BYTES = 256;
    /// Buffer chunks shared by all TCP connections: 64 MiB, or less on machines with little memory.
    TCP_CHUNKS_MAX = 8192;
    /// Chunks per TCP send or receive buffer: 2 MiB, enough for 1 Gbit/s at a 16 ms round-trip time.
    TCP_RING_CHUNKS_MAX = 256;
    /// Out-of-order byte ranges per TCP connection; a full buffer has about 70 at 5% packet loss.
    TCP_GAPS_MAX = 128;
    /// Ranges of sent bytes tracked per TCP connection, each marked as in flight, delivered or lost.
    TCP_FLIGHTS_MAX = 128;
    /// Stateless TCP replies, such as resets and acknowledgements, queued for transmission.
    TCP_REPLIES_MAX = 2 * FRAMES_A_TICK_MAX;
    /// TCP resets sent per second for unknown connections, which limits the replies to a port scan.
    TCP_RESETS_A_SECOND = 500;
    /// Payload bytes per TCP transmission: the maximum that devices accept for segmentation offload.
    TCP_DEPARTURE_BYTES_MAX = 63 * 1024;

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
    /// Rules of the security policy.
    POLICY_RULES_MAX = 256;
    /// Security contexts.
    POLICY_CONTEXTS_MAX = 256;
    /// Objects with their own label.
    POLICY_LABELS_MAX = 256;
    /// Transitions between security contexts.
    POLICY_TRANSITIONS_MAX = 64;
    /// Bytes of a context's or an object's name.
    POLICY_NAME_MAX = 48;
    /// Audit entries in memory.
    AUDIT_ENTRIES_MAX = 8192;
    /// Bytes of an audit entry's text; longer texts are truncated.
    AUDIT_TEXT_MAX = 96;
    /// Bytes of an audit entry's object name, chosen so that an entry and its hash take 192 bytes.
    AUDIT_OBJECT_MAX = 36;
    /// Distinct denials tracked at once so that their repeats can be merged into one audit entry.
    AUDIT_REPEATS_MAX = 16;
    /// Audit trail anchors kept in memory.
    AUDIT_ANCHORS_MAX = 16;
    /// Compliance violations kept in memory.
    COMPLIANCE_VIOLATIONS_MAX = 64;
    /// PCRs that are shown and quoted.
    PCRS_SHOWN = 16;
    /// Bytes of the firmware's measurement log; QEMU's firmware uses 64 KiB.
    FIRMWARE_LOG_BYTES_MAX = 96 * 1024;
    /// Bytes of the measurement log, at most 1/16 of the heap; `tpm verify` hashes all of it.
    EVENT_LOG_BYTES_MAX = 8 * 1024 * 1024;
    /// Bytes of a TPM command or response; every TPM supports 4 KiB minus a header.
    TPM_MESSAGE_BYTES_MAX = 3968;
    /// Queued jobs of the TPM.
    TPM_JOBS_MAX = 32;
    /// Concurrent TPM commands of users.
    TPM_REQUESTS_MAX = 6;
    /// Bytes of the policy record stored in the TPM.
    TPM_NV_BYTES = 256;
    /// Bytes of `token=`; 64 hexadecimal digits are 256 bits.
    TOKEN_BYTES_MAX = 64;

    /// Concurrent HTTP requests, each with a full-size request buffer; idle connections do not count.
    HTTP_CONNECTIONS_MAX = 64;
    /// Bytes of an HTTP request line.
    HTTP_REQUEST_LINE_MAX = 2048;
    /// Bytes of an HTTP request's header; browsers also send cookies of other servers on this host.
    HTTP_HEADER_BYTES_MAX = 8 * 1024;
    /// Header fields of an HTTP message.
    HTTP_HEADERS_MAX = 64;
    /// Bytes of an HTTP request's body.
    HTTP_BODY_BYTES_MAX = 2048;
    /// Bytes of an HTTP response's header.
    HTTP_ANSWER_HEADER_MAX = 928;
    /// HTTP requests in the request log.
    HTTP_REQUESTS_SHOWN = 32;
    /// Bytes of a path in the request log.
    HTTP_PATH_SHOWN = 64;
    /// Concurrent HTTP downloads.
    HTTP_FETCHES_MAX = 4;
    /// Bytes of a URL.
    HTTP_URL_MAX = 1024;
    /// Bytes of a download that are shown.
    HTTP_FETCH_SHOWN_BYTES = 16 * 1024;

    /// Host names of reverse proxies whose requests are not treated as cross-site.
    HOST_NAMES_MAX = 4;
    /// Concurrent commands run for HTTP requests; each has its own session and report.
    API_WORKERS_MAX = 4;
    /// Bytes of a response buffered for a slow HTTP client.
    API_ANSWER_BYTES = 16 * 1024;
    /// Denied HTTP requests queued for the audit trail; further denials are only counted.
    API_DENIALS_MAX = 16;
    /// Addresses tracked for sending wrong passwords; HTTP and the store each have a table of this size.
    OFFENDERS_MAX = 64;

    /// Name servers.
    NAME_SERVERS_MAX = 8;
    /// Concurrent DNS lookups.
    DNS_LOOKUPS_MAX = 8;
    /// Cached DNS answers; those that expire first are dropped.
    DNS_CACHE_MAX = 64;
    /// Addresses kept from one DNS answer.
    DNS_ADDRESSES_MAX = 8;
    /// Bytes of a name, dots included (RFC 1035, 2.3.4).
    DNS_NAME_MAX = 253;
    /// Bytes of a DNS answer over TCP.
    DNS_MESSAGE_MAX = 4096;

    /// DHCP clients, one for each tenant's interface.
    DHCP_CLIENTS_MAX = 8;
    /// Events in a DHCP client's history.
    DHCP_HISTORY_MAX = 16;
    /// Messages and actions of a DHCP client in one step.
    DHCP_OUTPUTS_MAX = 8;
    /// Bytes of a DHCP option after its parts are concatenated (RFC 3396).
    DHCP_OPTION_BYTES_MAX = 512;
    /// Addresses in each list of a DHCP lease: routers, name servers and time servers.
    LEASE_ADDRESSES_MAX = 4;
    /// Static routes of a lease.
    LEASE_ROUTES_MAX = 8;
    /// Search domains of a lease.
    LEASE_DOMAINS_MAX = 4;
    /// Bytes of a host or domain name in a lease.
    LEASE_NAME_MAX = 64;
    /// Concurrent requests of a disk.
    BLOCK_REQUESTS_MAX = 64;
    /// Bytes of one disk request.
    BLOCK_REQUEST_BYTES_MAX = 1 << 20;
    /// Entropy devices; the second one is a spare.
    ENTROPY_SOURCES_MAX = 2;
    /// Virtio consoles; each needs memory for a shell session.
    VIRTIO_CONSOLES_MAX = 1;
    /// Virtual displays; each needs memory for a shell session and a frame buffer.
    DISPLAYS_MAX = 1;
    /// Buffered random bytes.
    ENTROPY_BYTES = 256;
    /// Receive buffer of the virtio console.
    VIRTIO_CONSOLE_RECEIVE_BYTES = 4096;
    /// Send buffer of the virtio console.
    VIRTIO_CONSOLE_TRANSMIT_BYTES = 16 * 1024;
    /// Buffers shared with the virtio console, for each direction.
    VIRTIO_CONSOLE_BUFFERS = 8;
    /// Bytes of the virtual display's frame buffer: 2560 x 1600 pixels.
    GPU_DISPLAY_BYTES_MAX = 16_384_000;
    /// Concurrent commands of a GPU.
    GPU_COMMANDS_MAX = 4;
    /// Unread events of a virtio input device.
    VIRTIO_INPUT_EVENTS_MAX = 64;
    /// Input devices.
    INPUT_DEVICES_MAX = 6;
    /// Devices on one USB controller, hubs included.
    USB_DEVICES_MAX = 32;
    /// Key events per USB controller per tick; one HID report can produce up to 20.
    USB_KEY_EVENTS_MAX = 64;
    /// Disks.
    DISKS_MAX = 8;

    /// Consoles: the serial line, the screen, a virtual display, a virtio console.
    CONSOLES_MAX = 4;
    /// Bytes of a command line.
    LINE_MAX = 1024;
    /// Bytes of pasted text held until Enter is pressed; a larger paste is rejected entirely.
    PASTE_BYTES_MAX = 64 * 1024;
    /// Size of the largest editable text file, which is as much as one file command can read.
    TEXT_FILE_BYTES_MAX = FILE_WORK_BYTES;
    /// Words of one command.
    WORDS_MAX = 64;
    /// Filters after one command.
    FILTERS_MAX = 8;
    /// Filters in one line.
    LINE_FILTERS_MAX = 32;
    /// Commands in one line, separated by semicolons.
    LINE_COMMANDS_MAX = 16;
    /// Tokens in one command line: words, pipes and semicolons.
    LINE_TOKENS_MAX = 192;
    /// Nesting depth of scripts.
    SCRIPT_DEPTH_MAX = 4;
    /// Lines in a session's history.
    HISTORY_MAX = 64;
    /// Bytes of a session's history; the oldest lines are dropped first.
    HISTORY_BYTES = 8 * 1024;
    /// Bytes of a prompt, including that of the history search.
    PROMPT_MAX = 128;
    /// Bytes of a search term in the history.
    SEARCH_MAX = 48;
    /// Completions that are listed.
    CANDIDATES_MAX = 64;
    /// Bytes of all listed completions.
    CANDIDATES_BYTES = 2 * 1024;
    /// Bytes of input read while a command runs.
    SESSION_INPUT_BYTES = 1024;
    /// Bytes of output buffered for a slow console.
    SESSION_OUTPUT_BYTES = 16 * 1024;
    /// Unread scan codes of the keyboard.
    KEYBOARD_SCANCODES_MAX = 256;
    /// Receive buffer of the serial port.
    SERIAL_RECEIVE_BYTES = 4096;
    /// Send buffer of the serial port.
    SERIAL_TRANSMIT_BYTES = 16 * 1024;

    /// Columns of the screen; wider displays keep a margin on the right.
    SCREEN_COLUMNS_MAX = 256;
    /// Rows of the screen; taller displays keep a margin at the bottom.
    SCREEN_ROWS_MAX = 128;
    /// Lines of the screen's scrollback buffer.
    SCREEN_SCROLL_BACK_LINES = 400;
    /// Bytes that the screen accepts in one call.
    SCREEN_WRITE_BYTES = 4096;
    /// Unread bytes typed on the keyboard.
    KEYBOARD_INPUT_BYTES = 1024;
    /// Parameters of an escape sequence; the longest in use has 10.
    ESCAPE_NUMBERS_MAX = 16;
    /// Bytes of a terminal title or similar string.
    ESCAPE_STRING_MAX = 512;
    /// Status reads while the keyboard controller starts, about a microsecond each.
    PS2_STATUS_READS_MAX = 1_000_000;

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
    /// Bytes of an alert rule, which is a single line.
    ALERT_RULE_BYTES_MAX = 160;
    /// Alert rules in the settings; more can be added from the shell.
    ALERT_SETTINGS_MAX = 8;
    /// Bytes of the kernel's command line.
    COMMAND_LINE_MAX = 4096;
    /// Bytes of the name of a time server in the configuration.
    TIME_SERVER_NAME_MAX = 64;
    /// Configuration problems that are listed; the others are counted.
    CONFIG_PROBLEMS_MAX = 8;

    /// Connections of the test services echo, discard and chargen.
    SERVICE_CONNECTIONS_MAX = 64;

    /// Disk commands at a time: one per console.
    DISK_ERRANDS_MAX = 4;
    /// Bytes that a disk command reads or writes: eight sectors, which fill a screen.
    DISK_ERRAND_BYTES = 4096;
    /// Buffer for probing and formatting disks; probes read 80 KiB to find signatures at offsets up to 64 KiB.
    LAYOUT_BUFFER_BYTES = 128 * 1024;
    /// Maximum queue depth of a disk benchmark.
    MEASURE_DEPTH_MAX = 32;
    /// Released DMA buffers kept for reuse by the next disk; twice as many as all logs need.
    SHELF_BUFFERS_MAX = 60;
    /// Partitions of a disk that are read: the usual size of a GPT.
    PARTITIONS_MAX = 128;
    /// Requests in the queue of a disk: four times what the device accepts.
    IO_REQUESTS_MAX = 256;
    /// Buffers of one merged transfer.
    IO_PIECES_MAX = 128;
    /// Merged transfers in flight per disk; each needs a scatter-gather list.
    IO_MERGES_MAX = 16;
    /// Bytes of one merged transfer.
    IO_MERGED_BYTES_MAX = 1 << 20;
    /// Volumes.
    VOLUMES_MAX = 32;
    /// Snapshots of all volumes.
    VOLUME_SNAPSHOTS_MAX = 128;
    /// Disks that mirror the pool.
    VOLUME_REPLICAS_MAX = 3;
    /// Bytes of the name of a volume or snapshot.
    VOLUME_NAME_MAX = 32;
    /// 4 KiB blocks in the volume pool (16 GiB in total); each costs nine bits of memory.
    VOLUME_POOL_BLOCKS_MAX = 4 << 20;
    /// Cached map pages.
    VOLUME_MAP_PAGES = 96;
    /// Map pages changed by one transaction.
    VOLUME_DIRTY_PAGES_MAX = 56;
    /// Bounce buffers for volume requests whose blocks are not contiguous on disk.
    VOLUME_BOUNCES = 32;
    /// Pending requests of volumes.
    VOLUME_REQUESTS_MAX = 64;
    /// Blocks of one request: 128 KiB.
    VOLUME_REQUEST_BLOCKS_MAX = 32;
    /// Concurrent disk transfers of volumes: enough for a transaction's pages plus one per block of a request.
    VOLUME_TRANSFERS_MAX = 128;
    /// Blocks freed by one transaction.
    VOLUME_FREED_MAX = 4096;
    /// Dropped trees waiting to be freed in the background; four times what one transaction can drop.
    VOLUME_DROPPED_MAX = 4 * (VOLUME_DIRTY_PAGES_MAX + VOLUME_CHANGES_MAX);
    /// Pending changes to the table of volumes.
    VOLUME_CHANGES_MAX = 16;
    /// Bytes of a transaction's record: the new roots of all volumes, and some rows of the table.
    VOLUME_RECORD_BYTES = 4096;
    /// Bytes of an object's key.
    VOLUME_KEY_MAX = 64;
    /// Concurrent volume commands of users.
    VOLUME_ERRANDS_MAX = 8;

    /// Bytes of a record in a write-ahead log.
    LOG_RECORD_BYTES_MAX = 64 * 1024;
    /// Bytes of a write-ahead log batch: enough for a record of maximum size plus headers.
    LOG_BATCH_BYTES = 66 * 1024;
    /// Bytes of a batch in a log with small records; equal to the size of both superblocks together.
    LOG_SMALL_BATCH_BYTES = 8 * 1024;
    /// Unfinished batches of a write-ahead log.
    LOG_BATCHES_MAX = 3;
    /// Buffers of a write-ahead log.
    LOG_BUFFERS_MAX = LOG_BATCHES_MAX + 3;
    /// Disk requests of a write-ahead log.
    LOG_REQUESTS_MAX = LOG_BATCHES_MAX + 5;
    /// Records from earlier boots returned in one response.
    CHRONICLE_SHOWN_MAX = 256;
    /// Bytes of a response that lists records from earlier boots.
    CHRONICLE_ANSWER_BYTES = CHRONICLE_SHOWN_MAX * 288;
    /// Entries in a write-ahead log's sparse index; records between entries are found by scanning.
    LOG_INDEX_MAX = 256;
    /// File commands at a time, downloads included: one per console.
    FILE_WORKS_MAX = 4;
    /// Buffer size of a file command, which limits the length of a script and of a single write.
    FILE_WORK_BYTES = 32 * 1024;
    /// Bytes of one line of the file system's cache.
    FILE_LINE_BYTES = 4096;
    /// Lines of the file system's cache; the largest change needs ten.
    FILE_LINES_MAX = 32;
    /// Sectors that one transaction changes: a directory's cluster of 64 KiB, and the links to it.
    FILE_CHANGED_SECTORS_MAX = 160;
    /// Bytes of one write to a file system.
    FILE_WRITE_BYTES = 16 * 1024;
    /// Writes to a file system at a time.
    FILE_WRITES_MAX = 4;
}

const _: () = assert!(TENANTS_MAX + FLOWS_MAX < u16::MAX as usize);
const _: () = assert!(PCI_FUNCTIONS_MAX <= 64 && HOT_PLUG_SLOTS_MAX <= 64);
const _: () = assert!(TRACE_EVENTS_MAX.is_power_of_two());
const _: () = assert!(SERIAL_TRANSMIT_BYTES >= 4 * LINE_MAX);
const _: () = assert!(SESSION_OUTPUT_BYTES >= 8 * LINE_MAX);
const _: () = assert!(HISTORY_BYTES >= 4 * LINE_MAX && HISTORY_BYTES <= u16::MAX as usize);
const _: () = assert!(PROMPT_MAX >= 2 * SEARCH_MAX);
const _: () = assert!(LINE_TOKENS_MAX >= 2 * WORDS_MAX && LINE_TOKENS_MAX <= LINE_MAX / 2);
const _: () = assert!(HTTP_HEADER_BYTES_MAX >= 2 * HTTP_REQUEST_LINE_MAX);
const _: () = assert!(HTTP_REQUEST_LINE_MAX >= LINE_MAX && HTTP_BODY_BYTES_MAX >= LINE_MAX);
// An error response must fit in one write: the command and the message, mostly escaped.
const _: () = assert!(API_ANSWER_BYTES / 2 >= 3 * (LINE_MAX + REPORT_ERROR_MAX));
const _: () = assert!(THREADS_MAX >= 2 * CORES_MAX);
const _: () = assert!(LARGE_STACK_BYTES >= STACK_BYTES);
const _: () = assert!(TCP_CHUNKS_MAX < u16::MAX as usize && TCP_CHUNK_BYTES.is_power_of_two());
const _: () = assert!(TCP_CONNECTIONS_MAX + TCP_HALF_OPEN_MAX + TCP_TIME_WAIT_MAX < 1 << 15);
const _: () = assert!(TCP_RING_CHUNKS_MAX * TCP_CHUNK_BYTES <= u16::MAX as usize * (1 << 14));
const _: () = assert!(TCP_DEPARTURE_BYTES_MAX + 120 <= u16::MAX as usize);
const _: () = assert!(IO_REQUESTS_MAX >= BLOCK_REQUESTS_MAX && IO_REQUESTS_MAX < u16::MAX as usize);
const _: () = assert!(IO_MERGED_BYTES_MAX <= BLOCK_REQUEST_BYTES_MAX);
const _: () = assert!(LOG_RECORD_BYTES_MAX + 512 <= LOG_BATCH_BYTES);
const _: () =
    assert!(LOG_BATCH_BYTES.is_multiple_of(512) && LOG_SMALL_BATCH_BYTES.is_multiple_of(512));
const _: () = assert!(IO_PIECES_MAX + 2 <= VIRTIO_QUEUE_ENTRIES_MAX);
// One write's data, plus four copies of the FAT sectors that one change examines.
const _: () = assert!(FILE_WORK_BYTES / 512 + 4 * 18 <= FILE_CHANGED_SECTORS_MAX);
// The cache must hold all those sectors at once, plus some for other operations.
const _: () = assert!(FILE_LINES_MAX * FILE_LINE_BYTES / 512 >= 4 * 18);
const _: () = assert!(FILE_CHANGED_SECTORS_MAX < u8::MAX as usize);
