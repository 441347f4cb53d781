//! Capacities of the TCP stack.

use rayos_base::limits::{FRAMES_A_TICK_MAX, TCP_CONNECTIONS_MAX};

limits! {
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
}

const _: () = assert!(TCP_CHUNKS_MAX < u16::MAX as usize && TCP_CHUNK_BYTES.is_power_of_two());
const _: () = assert!(TCP_CONNECTIONS_MAX + TCP_HALF_OPEN_MAX + TCP_TIME_WAIT_MAX < 1 << 15);
const _: () = assert!(TCP_RING_CHUNKS_MAX * TCP_CHUNK_BYTES <= u16::MAX as usize * (1 << 14));
const _: () = assert!(TCP_DEPARTURE_BYTES_MAX + 120 <= u16::MAX as usize);
