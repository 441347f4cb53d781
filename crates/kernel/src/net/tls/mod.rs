//! TLS 1.3 between TCP and the services that use `Streams`.
//!
//! A TLS port hands its connections to the service of another port once their handshake is done, so servers need not
//! know of TLS. A connection keeps the id that TCP gave it.
//!
//! Limits: `TLS_BYTES_MAX`, `TLS_JOBS_MAX`, `TLS_BYTES_A_TICK`, and TCP's connections.
//! Invariants: handshakes are computed in jobs, never in the control loop; nothing that a service writes to a TLS
//! connection reaches TCP unencrypted.

mod framing;
mod handshakes;
mod link;
mod links;
mod ports;
mod step;
mod streams;

pub use ports::{NODE_TLS_PORT, TlsPort};
pub use streams::TlsStreams;

use alloc::collections::{BTreeMap, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;
use handshakes::Handshakes;
use links::TlsLinks;
use ports::Listener;
use rayos_base::histogram::Histogram;
use rayos_base::metric::Usage;
use rayos_base::time::{Duration, Instant};
use rayos_socket::packet::Endpoint;
use rayos_socket::stream::SocketOwner;
use rayos_socket::stream::StreamId;
use rayos_tcp::limits::TCP_AUDIENCES_MAX;
use rayos_tls::Config;

limits! {
    /// Memory for all TLS connections, also capped at twice the TCP buffer memory.
    TLS_BYTES_MAX = 64 << 20;
    /// Concurrent handshake jobs, limited to leave worker capacity for other jobs.
    TLS_JOBS_MAX = 8;
    /// Bytes per tick in each direction, after which decryption pauses and encryption is throttled.
    TLS_BYTES_A_TICK = 128 * 1024;
}

/// The TCP event queue reserved for TLS.
const TLS_OWNER: SocketOwner = (TCP_AUDIENCES_MAX - 1) as SocketOwner;
/// Time allowed for a handshake, and for flushing a released connection.
const TIMEOUT: Duration = Duration::from_secs(10);

counters! {
    /// TLS connection statistics.
    pub struct Counters: "tls" {
        /// Completed TLS handshakes.
        handshakes,
        /// Handshakes that resumed a session.
        resumed,
        /// Mutually authenticated handshakes with other nodes.
        mutual,
        /// Handshakes that failed.
        failed,
        /// Handshakes that failed by timing out.
        timed_out,
        /// Connections that ended with a TLS error after their handshake.
        broken,
        /// Connections evicted because the TLS memory limit was reached.
        evicted,
        /// Bytes that were decrypted.
        received_bytes,
        /// Bytes that were encrypted.
        sent_bytes,
        /// Time from the start of a connection to the completion of its handshake.
        handshake_time: Histogram,
    }
}

#[derive(Default)]
pub struct Tls {
    /// `None` until the certificates are loaded, which handshakes wait for; `Err` if they are unavailable.
    pub config: Option<Result<Arc<Config>, &'static str>>,
    pub counters: Counters,
    pub last_failure: Option<(Endpoint, &'static str)>,
    listeners: Vec<Listener>,
    links: TlsLinks,
    handshakes: Handshakes,
    /// Connections ready to be accepted, keyed by service port.
    backlogs: BTreeMap<u16, VecDeque<StreamId>>,
    /// Connections with a pending event, per socket owner.
    events: [VecDeque<StreamId>; TCP_AUDIENCES_MAX],
    /// Consecutive writes to one connection, which become one record.
    staged: Vec<u8>,
    staged_for: Option<StreamId>,
    tick: Tick,
    sweep_at: Instant,
    bytes_max: usize,
    /// Spare heap memory in this tick.
    pub(super) spare_bytes: usize,
}

/// The work of the current tick.
#[derive(Default)]
struct Tick {
    number: u64,
    now: Instant,
    decrypted: usize,
    encrypted: usize,
    /// A listener may have more connections to accept.
    has_more: bool,
}

impl Tls {
    pub fn new(tcp_buffer_bytes: usize) -> Self {
        Self {
            bytes_max: TLS_BYTES_MAX.min(2 * tcp_buffer_bytes),
            ..Self::default()
        }
    }

    pub const fn connections(&self) -> usize {
        self.links.count()
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        let bytes = Usage::of("TLS_BYTES_MAX", self.bytes_max)
            .used(self.links.bytes() as u64)
            .refused(self.counters.evicted);
        visit(&bytes);
        visit(&usage!(TLS_JOBS_MAX, used: self.handshakes.running()));
    }
}
