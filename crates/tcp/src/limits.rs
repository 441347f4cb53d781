//! Capacities of the TCP stack.

use rayos_base::limits::{FRAMES_PER_TICK_MAX, TCP_CONNECTIONS_MAX};

limits! {
    /// Maximum number of released TCP connections still closing. They may fill an eighth of the table.
    TCP_ORPHANS_MAX = TCP_CONNECTIONS_MAX / 8;
    /// Maximum number of half-open TCP connections. Further SYNs are answered with SYN cookies.
    TCP_HALF_OPEN_MAX = 256;
    /// Maximum number of TCP connections in TIME-WAIT. The oldest are evicted first.
    TCP_TIME_WAIT_MAX = 1024;
    /// Maximum number of listening TCP ports. This allows one per container, plus 32.
    TCP_LISTENERS_MAX = 160;
    /// Number of TCP event queues. The store, the load balancers, the mesh and TLS each have one.
    TCP_EVENT_QUEUES_MAX = 4;
    /// Size of one chunk of a TCP buffer; an idle connection holds no chunks.
    TCP_CHUNK_BYTES = 8 * 1024;
    /// Size of a small TCP buffer for a short request or response; the pool has one per connection.
    TCP_SMALL_BUFFER_BYTES = 256;
    /// Maximum number of buffer chunks for all TCP connections. There is one for four connections.
    TCP_CHUNKS_MAX = TCP_CONNECTIONS_MAX / 4;
    /// Maximum number of chunks per TCP buffer (2 MiB). This allows 1 Gbit/s at a 16 ms round trip.
    TCP_RING_CHUNKS_MAX = 256;
    /// Maximum number of out-of-order byte ranges per TCP connection. A 5% loss rate needs about 70.
    TCP_OUT_OF_ORDER_MAX = 128;
    /// Maximum number of sent byte ranges whose delivery one TCP connection tracks.
    TCP_SENT_RANGES_MAX = 128;
    /// Maximum number of stateless TCP replies, such as resets, that can wait to be sent.
    TCP_REPLIES_MAX = 2 * FRAMES_PER_TICK_MAX;
    /// Maximum number of TCP resets per second for unknown connections. This limits replies to scans.
    TCP_RESETS_PER_S = 500;
    /// Maximum payload size of one TCP send. Devices accept no more for segmentation offload.
    TCP_OFFLOAD_BYTES_MAX = 63 * 1024;
}

const _: () = assert!(TCP_CHUNKS_MAX < u16::MAX as usize && TCP_CHUNK_BYTES.is_power_of_two());
const _: () =
    assert!(TCP_CONNECTIONS_MAX + TCP_HALF_OPEN_MAX + TCP_TIME_WAIT_MAX < u16::MAX as usize);
const _: () = assert!(TCP_RING_CHUNKS_MAX * TCP_CHUNK_BYTES <= u16::MAX as usize * (1 << 14));
const _: () = assert!(TCP_OFFLOAD_BYTES_MAX + 120 <= u16::MAX as usize);
