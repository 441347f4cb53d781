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
    /// Cores that are started; the others stay off and `cpu` shows them.
    CORES_MAX = 32;
    /// Threads, including one idle thread for each core.
    THREADS_MAX = 128;
    /// Stack of a kernel thread; the deepest path measured uses less than two thirds.
    STACK_BYTES = 64 * 1024;
    /// Stack of the boot, of the control loop, which runs every subsystem, and of workers, which run jobs of all kinds.
    LARGE_STACK_BYTES = 192 * 1024;
    /// Stacks: one for each thread, and five for each core's exceptions and start.
    STACK_SLOTS_MAX = THREADS_MAX + 5 * CORES_MAX;
    /// Bytes of the heap, which grows as long as the machine has free memory.
    HEAP_BYTES_MAX = 64 << 30;
    /// Compiled programs that a setting allows; the node's own compiler serves all others.
    NATIVE_PROGRAMS_MAX = 24;
    /// Areas for programs: memory, stack and code of 128 containers, and some more.
    PROGRAM_AREAS_MAX = 512;
    /// Bytes of a thread's name.
    THREAD_NAME_MAX = 24;
    /// Ranges of the memory map, after neighbours are merged.
    MEMORY_RANGES_MAX = 128;
    /// Ranges of memory whose NUMA node is known.
    NUMA_RANGES_MAX = 16;
    /// Mapped ranges of device registers; a PCI device needs two.
    MMIO_RANGES_MAX = 160;
    /// Jobs that wait for a core: some for each.
    JOBS_MAX = 64;
    /// Functions of a sampled call stack; those called first are left out of a deeper one.
    SAMPLE_FRAMES_MAX = 64;
    /// Words of a core's samples that wait to be counted: 250 of the deepest.
    SAMPLE_WORDS_MAX = 16 * 1024;
    /// Places in the source that have waited for a lock of another core.
    LOCK_SITES_MAX = 64;
    /// Blocks of the heap of which the allocating calls are known; twice as many as a full heap has samples.
    HEAP_SAMPLES_MAX = 2048;
    /// Functions that are kept of those calls: the allocator's own, and some behind them.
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
    /// Bytes of the reason that a device's row shows.
    DEVICE_REASON_BYTES = 120;
    /// Queues of one device that are shown.
    DEVICE_QUEUES_SHOWN_MAX = 4;
    /// Entries of a virtqueue; devices offer 256.
    VIRTIO_QUEUE_ENTRIES_MAX = 256;
    /// Network ports; each has buffers of its own.
    NETWORK_PORTS_MAX = 4;
    /// Cores that only forward frames, each with a pair of queues of every card.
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
    /// Pending input events of a tenant; it loses newer ones until it has read these.
    INPUT_TENANT_EVENTS_MAX = 64;
    /// Remembered device events: denials, console lines, quota changes.
    DEVICE_AUDIT_MAX = 256;
    /// Bytes of a console line in the audit; longer lines are truncated.
    DEVICE_AUDIT_TEXT_MAX = 96;

    /// Concurrent disk reads of load generators.
    LOAD_BUFFERS_MAX = 32;
    /// Operations held by a load generator.
    LOAD_TICKETS_MAX = 256;
    /// Operations of a load generator in one step, so that all get their turn.
    LOAD_OPERATIONS_A_STEP = 32;

    /// Firewall rules.
    FIREWALL_RULES_MAX = 2048;
    /// Flows that the firewall follows; a machine has one for each 32 KiB of its memory, and 1024 at least.
    FLOWS_MAX = 32 * 1024;
    /// Flows that one tenant begins, so that it leaves room for others.
    FLOWS_TENANT_MAX = 128;
    /// Ports opened by services.
    FIREWALL_OFFERS_MAX = 256;

    /// Interfaces: the loopback, one a port for the kernel, eight for tenants.
    INTERFACES_MAX = 1 + NETWORK_PORTS_MAX + 8;
    /// IPv4 addresses of an interface.
    IPV4_ADDRESSES_MAX = 4;
    /// IPv6 addresses of one interface: link-local, and one for each prefix of each router.
    IPV6_ADDRESSES_MAX = 1 + ROUTERS_MAX * ROUTER_PREFIXES_MAX;
    /// Routers of one interface; a new one takes the place of one that has never answered.
    ROUTERS_MAX = 4;
    /// Prefixes of one router: global, unique local, and those of before.
    ROUTER_PREFIXES_MAX = 4;
    /// Name servers of one router.
    ROUTER_NAME_SERVERS_MAX = 4;
    /// Routes of all interfaces: those of a lease, and of each router its own and its prefixes.
    ROUTES_MAX = INTERFACES_MAX * (2 + 2 * LEASE_ROUTES_MAX + ROUTERS_MAX * (1 + ROUTER_PREFIXES_MAX));
    /// Neighbours with or without a known hardware address, of all interfaces.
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
    /// Addresses of `peers=`; one is enough where the others know each other.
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
    /// Datagrams queued at one socket; half of what one tick can bring.
    UDP_QUEUE_MAX = 64;
    /// Datagrams queued at all sockets.
    UDP_HELD_MAX = 128;
    /// Concurrent pings.
    PINGS_MAX = 8;
    /// Unanswered echo requests of one ping.
    PING_OUTSTANDING_MAX = 32;

    /// TCP connections; a machine has one for each 64 KiB of its memory beyond the first 32 MiB.
    TCP_CONNECTIONS_MAX = 16 * 1024;
    /// Released TCP connections with something left to send; an eighth of all, and the first to give way.
    TCP_ORPHANS_MAX = 2048;
    /// Connections that a peer has asked for and not confirmed; more are answered with SYN cookies.
    TCP_HALF_OPEN_MAX = 256;
    /// Ended connections that are remembered against late segments; the oldest make room.
    TCP_TIME_WAIT_MAX = 1024;
    /// Ports of this machine that take TCP connections: one for each container, and 32 more.
    TCP_LISTENERS_MAX = 160;
    /// Servers that hear of their own connections: the store, the load balancers, the mesh, TLS.
    TCP_AUDIENCES_MAX = 4;
    /// A piece of a connection's buffer; an idle connection has none.
    TCP_CHUNK_BYTES = 8 * 1024;
    /// A small piece, for a short request or answer; there is one for each connection.
    TCP_SLIP_BYTES = 256;
    /// Pieces of all connections' buffers: 64 MiB, of which a machine gives what it can spare.
    TCP_CHUNKS_MAX = 8192;
    /// Pieces of one direction's buffer: 2 MiB fill a gigabit at 16 ms of delay.
    TCP_RING_CHUNKS_MAX = 256;
    /// Runs of received bytes with gaps before them; at 5 % loss a full buffer has about 70.
    TCP_GAPS_MAX = 128;
    /// Runs of sent bytes that share a fate: on their way, arrived, lost.
    TCP_FLIGHTS_MAX = 128;
    /// Answers without a connection (resets, confirmations) that wait to be sent.
    TCP_REPLIES_MAX = 2 * FRAMES_A_TICK_MAX;
    /// Resets to strangers in one second; a scan of all ports gets no more.
    TCP_RESETS_A_SECOND = 500;
    /// Payload bytes of one hand-over to the network: what devices cut apart at most.
    TCP_DEPARTURE_BYTES_MAX = 63 * 1024;

    /// Samples of one measured operation, and of each phase of a tick.
    BENCH_SAMPLES = 256;
    /// Typed keys of which it is known how long they waited for their answer.
    ANSWERS_REMEMBERED = 1000;
    /// Subjects that can have rights: tenants, four consoles, HTTP clients with and without a token, two spare.
    SUBJECTS_MAX = TENANTS_MAX + 8;
    /// Granted capabilities.
    GRANTS_MAX = 256;
    /// Delegated capabilities.
    DELEGATIONS_MAX = 128;
    /// How often a granted capability can be passed on.
    DELEGATION_HOPS_MAX = 3;
    /// Constraints of all grants and delegations: port ranges, bandwidths, concurrent operations.
    CONSTRAINTS_MAX = 512;
    /// Remembered grants, revocations and checks.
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
    /// Bytes of an audit entry's object; so an entry with its hash takes 192 bytes.
    AUDIT_OBJECT_MAX = 36;
    /// Kinds of repeated denials that are merged into one entry at the same time.
    AUDIT_REPEATS_MAX = 16;
    /// Remembered anchors of the audit trail.
    AUDIT_ANCHORS_MAX = 16;
    /// Remembered violations of compliance requirements.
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

    /// Concurrent HTTP requests, each with a buffer for a whole one; idle connections do not count.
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

    /// Names of reverse proxies whose requests are not taken for those of other sites.
    HOST_NAMES_MAX = 4;
    /// Commands that run for HTTP requests at the same time; each has a session with its report.
    API_WORKERS_MAX = 4;
    /// Bytes of an answer buffered for a slow HTTP client.
    API_ANSWER_BYTES = 16 * 1024;
    /// Denied HTTP requests that wait for their audit entry; the others are counted.
    API_DENIALS_MAX = 16;
    /// Addresses that sent a wrong password; HTTP and the store remember so many each.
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
    /// Bytes of a DHCP option, its parts joined (RFC 3396).
    DHCP_OPTION_BYTES_MAX = 512;
    /// Routers, name servers and time servers of a lease, each.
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
    /// Virtio consoles; each has a session's memory.
    VIRTIO_CONSOLES_MAX = 1;
    /// Virtual displays; each has a session's memory and that of a picture.
    DISPLAYS_MAX = 1;
    /// Buffered random bytes.
    ENTROPY_BYTES = 256;
    /// Receive buffer of the virtio console.
    VIRTIO_CONSOLE_RECEIVE_BYTES = 4096;
    /// Send buffer of the virtio console.
    VIRTIO_CONSOLE_TRANSMIT_BYTES = 16 * 1024;
    /// Buffers shared with the virtio console, for each direction.
    VIRTIO_CONSOLE_BUFFERS = 8;
    /// Bytes of the virtual display's picture: 2560 x 1600 pixels.
    GPU_DISPLAY_BYTES_MAX = 16_384_000;
    /// Concurrent commands of a GPU.
    GPU_COMMANDS_MAX = 4;
    /// Unread events of a virtio input device.
    VIRTIO_INPUT_EVENTS_MAX = 64;
    /// Input devices.
    INPUT_DEVICES_MAX = 6;
    /// Devices on one USB controller, hubs included.
    USB_DEVICES_MAX = 32;
    /// Key events of one USB controller in a tick; a report makes up to 20.
    USB_KEY_EVENTS_MAX = 64;
    /// Disks.
    DISKS_MAX = 8;

    /// Consoles: the serial line, the screen, a virtual display, a virtio console.
    CONSOLES_MAX = 4;
    /// Bytes of a command line.
    LINE_MAX = 1024;
    /// Bytes of pasted lines that wait for Enter; more are refused whole.
    PASTE_BYTES_MAX = 64 * 1024;
    /// Bytes of a text that can be edited: what one command reads of a file.
    TEXT_FILE_BYTES_MAX = FILE_WORK_BYTES;
    /// Words of one command.
    WORDS_MAX = 64;
    /// Filters after one command.
    FILTERS_MAX = 8;
    /// Filters in one line.
    LINE_FILTERS_MAX = 32;
    /// Commands in one line, separated by semicolons.
    LINE_COMMANDS_MAX = 16;
    /// Words, bars and semicolons in one line.
    LINE_TOKENS_MAX = 192;
    /// Depth of scripts that call scripts.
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

    /// Blocks (tables, fields or text) of one answer.
    REPORT_BLOCKS_MAX = 32;
    /// Columns of a table.
    REPORT_COLUMNS_MAX = 16;
    /// Table cells of one answer.
    REPORT_CELLS_MAX = 4096;
    /// Bytes of text in one answer.
    REPORT_TEXT_BYTES = 64 * 1024;
    /// Bytes of an error message.
    REPORT_ERROR_MAX = 512;

    /// Log records in memory; the oldest are dropped first.
    LOG_RECORDS_MAX = 512;
    /// Bytes of a log message; longer ones are truncated.
    LOG_TEXT_MAX = 120;
    /// Log sources with their own level.
    LOG_FILTERS_MAX = 16;
    /// Records that one place in the code may write in 10 seconds: a quarter of the log.
    LOG_SITE_RECORDS_MAX = 128;
    /// Places in the code whose records are counted at the same time.
    LOG_SITES_MAX = 64;
    /// Events in the trace ring; a power of two.
    TRACE_EVENTS_MAX = 1024;
    /// Bytes of a rule for alerts: a line.
    ALERT_RULE_BYTES_MAX = 160;
    /// Rules for alerts in the settings; the shell can add more.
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
    /// Buffer to identify and format disks: it reads 80 KiB, because signatures of other systems are up to 64 KiB
    /// from the start.
    LAYOUT_BUFFER_BYTES = 128 * 1024;
    /// Requests of a disk benchmark at a time.
    MEASURE_DEPTH_MAX = 32;
    /// Returned DMA buffers that are kept for the next disk: those of all logs, twice.
    SHELF_BUFFERS_MAX = 60;
    /// Partitions of a disk that are read: the usual size of a GPT.
    PARTITIONS_MAX = 128;
    /// Requests in the queue of a disk: four times what the device accepts.
    IO_REQUESTS_MAX = 256;
    /// Buffers of one merged transfer.
    IO_PIECES_MAX = 128;
    /// Merged transfers of a disk at a time; each has a list of buffers.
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
    /// Blocks of 4 KiB in the pool: 16 GiB; each takes a byte and a bit of memory.
    VOLUME_POOL_BLOCKS_MAX = 4 << 20;
    /// Cached map pages.
    VOLUME_MAP_PAGES = 96;
    /// Map pages changed by one transaction.
    VOLUME_DIRTY_PAGES_MAX = 56;
    /// Blocks of memory for requests that lie in several places on the disk.
    VOLUME_BOUNCES = 32;
    /// Pending requests of volumes.
    VOLUME_REQUESTS_MAX = 64;
    /// Blocks of one request: 128 KiB.
    VOLUME_REQUEST_BLOCKS_MAX = 32;
    /// Transfers that the volumes have with disks: the pages of a transaction, and a request's blocks each by itself.
    VOLUME_TRANSFERS_MAX = 128;
    /// Blocks freed by one transaction.
    VOLUME_FREED_MAX = 4096;
    /// Trees that are taken apart in the background; as many as a transaction can drop, four times.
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
    /// Bytes of a batch of a log with records of that length; headers are counted in.
    LOG_BATCH_BYTES = 66 * 1024;
    /// Bytes of a batch of a log with small records; as long as both superblocks.
    LOG_SMALL_BATCH_BYTES = 8 * 1024;
    /// Unfinished batches of a write-ahead log.
    LOG_BATCHES_MAX = 3;
    /// Buffers of a write-ahead log.
    LOG_BUFFERS_MAX = LOG_BATCHES_MAX + 3;
    /// Disk requests of a write-ahead log.
    LOG_REQUESTS_MAX = LOG_BATCHES_MAX + 5;
    /// Records of earlier boots in one answer.
    CHRONICLE_SHOWN_MAX = 256;
    /// Bytes of such an answer.
    CHRONICLE_ANSWER_BYTES = CHRONICLE_SHOWN_MAX * 288;
    /// Places that a log remembers; between them it reads.
    LOG_INDEX_MAX = 256;
    /// File commands at a time, downloads included: one per console.
    FILE_WORKS_MAX = 4;
    /// Buffer of a file command: the longest script, and what is written at once.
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
