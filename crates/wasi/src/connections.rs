//! A program's connection table, shared with the kernel.
//!
//! Limits: `CONNECTIONS_MAX` clients and `SLOTS` connections at a time, with `WINDOW_BYTES` each way.

use crate::context::{WasiResult, WasiStop};
use crate::errno::Errno;
use crate::guest::copy_prefix;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::IpAddr;
use rayos_base::fixed::Queue;
use rayos_base::time::{Duration, Instant};
use rayos_socket::packet::Endpoint;
use rayos_socket::stream::TlsMode;
use serde::{Deserialize, Serialize};

/// The maximum number of concurrent clients. A single-threaded program could not serve more of them well.
pub(crate) const CONNECTIONS_MAX: usize = 32;
pub(crate) const WINDOW_BYTES: usize = 8_192;
/// Total connection slots. Clients cannot take the last few, so that a busy program still receives its probes and can
/// reach its backends.
const SLOTS: usize = CONNECTIONS_MAX + CONNECTIONS_MAX / 4;
/// How long an answer is kept for the other instances that wait for it.
const ANSWER_TTL: Duration = Duration::from_secs(1);
/// An answer that nobody has fetched this long after the request is stale.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a client may read nothing while it holds what others need.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);
/// The time for a dropped client's slot to become free, so that no more are dropped than necessary.
const SHED_INTERVAL: Duration = Duration::from_millis(10);
/// How long the queue is served newest first after a client was dropped for not reading. Those that came with it
/// probably do not read either, and each would hold an instance until that shows.
const NEWEST_FIRST_TIME: Duration = Duration::from_secs(2);

/// The order in which waiting requests get an instance of a component.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum QueueOrder {
    OldestFirst,
    NewestFirst,
}

impl QueueOrder {
    /// Whether the request with this deadline is the next of those that are queued.
    pub fn is_next(self, deadline: Instant, mut queued: impl Iterator<Item = Instant>) -> bool {
        match self {
            Self::OldestFirst => queued.all(|it| it >= deadline),
            Self::NewestFirst => queued.all(|it| it <= deadline),
        }
    }
}

pub struct WasiConnections {
    /// The number under which the program knows each port.
    pub ports: Vec<u16>,
    /// The accept queue of each port, oldest first.
    pub waiting: Vec<VecDeque<usize>>,
    /// Pending connect requests: slot and destination.
    pub dialed: VecDeque<(usize, Endpoint)>,
    pub lookup: HostLookup,
    lookup_deadline: Instant,
    /// Recent lookups, oldest first: host, address and expiry.
    pub(crate) answers: VecDeque<(String, Option<IpAddr>, Instant)>,
    pub(crate) slots: Vec<Option<Box<WasiConnection>>>,
    /// When a stalled client was last dropped.
    shed_at: Option<Instant>,
}

/// The state of the program's host name lookup.
#[derive(Default)]
pub enum HostLookup {
    #[default]
    Idle,
    Requested(String),
    Done(String, Option<IpAddr>),
}

/// The state of an outgoing connection.
#[derive(Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum DialState {
    Unconnected,
    Requested,
    /// The kernel rejected the request without trying to connect.
    Refused,
    Connecting,
    /// The connection attempt has succeeded or failed. Incoming connections start in this state.
    #[default]
    Done,
}

#[derive(Default)]
pub struct WasiConnection {
    pub received: Queue<u8, WINDOW_BYTES>,
    pub sent: Queue<u8, WINDOW_BYTES>,
    /// Whether the program opened this connection. The flag does not survive a migration.
    pub is_outgoing: bool,
    /// The client's address and the node's port, if the connection came from outside the pod.
    pub endpoints: Option<(IpAddr, u16)>,
    /// The local and the remote end, unless the connection is within the pod.
    pub addresses: Option<(Endpoint, Endpoint)>,
    /// Whether the peer has finished sending.
    pub is_ended: bool,
    /// Whether the peer is gone, so that nothing more can be sent.
    pub is_broken: bool,
    /// Whether the program has finished sending.
    pub is_finished: bool,
    /// Whether the program has closed the connection. Queued data is still sent.
    pub is_closed: bool,
    pub dial: DialState,
    /// Why connecting failed.
    pub error: Option<Errno>,
    /// How the kernel protects an outgoing connection. Only components use TLS, and they do not migrate.
    pub tls_mode: TlsMode,
    /// When the kernel resets the connection, if the program has closed it and it still exists.
    pub reset_at: Option<Instant>,
    /// Since when the peer has had no room for `sent`. The kernel sets it.
    pub stalled_since: Option<Instant>,
    /// The stream's error message, if it has ended with one.
    pub failure: Option<&'static str>,
}

impl WasiConnections {
    pub(crate) fn new(ports: usize) -> Self {
        Self {
            ports: Vec::new(),
            waiting: (0..ports).map(|_| VecDeque::new()).collect(),
            dialed: VecDeque::new(),
            lookup: HostLookup::Idle,
            lookup_deadline: Instant::ZERO,
            answers: VecDeque::new(),
            slots: [const { None }; SLOTS].into(),
            shed_at: None,
        }
    }

    /// Asks the kernel for a connection, and returns its slot.
    pub fn dial(&mut self, to: Endpoint) -> Option<usize> {
        let slot = self.slots.iter().rposition(Option::is_none)?;
        let connection = self.slots[slot].insert(Box::default());
        connection.dial = DialState::Requested;
        connection.is_outgoing = true;
        self.dialed.push_back((slot, to));
        Some(slot)
    }

    /// The kernel resolves one name at a time. Any caller collects the answer, so an abandoned lookup blocks no other.
    pub fn look_up(&mut self, host: String, now: Instant) -> WasiResult<IpAddr> {
        self.answers.retain(|(.., expiry)| now < *expiry);
        match core::mem::take(&mut self.lookup) {
            HostLookup::Done(name, address) if now < self.lookup_deadline => {
                if self.answers.len() == SLOTS {
                    self.answers.pop_front();
                }
                self.answers.push_back((name, address, now + ANSWER_TTL));
            }
            HostLookup::Done(..) => {}
            unfinished => self.lookup = unfinished,
        }
        if let Some((_, address, _)) = self.answers.iter().find(|(name, ..)| *name == host) {
            return Ok(address.ok_or(Errno::NoEntry)?);
        }
        if matches!(self.lookup, HostLookup::Idle) {
            self.lookup = HostLookup::Requested(host);
            self.lookup_deadline = now + LOOKUP_TIMEOUT;
        }
        Err(WasiStop::Blocked(None))
    }

    /// Allocates a slot for an incoming connection on this port, if one is free.
    pub fn open_incoming(&mut self, port: usize) -> Option<usize> {
        let waiting = self.waiting.get_mut(port)?;
        let index = self.slots.iter().position(Option::is_none)?;
        self.slots[index] = Some(Box::default());
        waiting.push_back(index);
        Some(index)
    }

    /// Allocates a slot for an outgoing connection.
    pub(crate) fn open_unconnected(&mut self) -> Option<usize> {
        let index = self.slots.iter().position(Option::is_none)?;
        self.slots[index].insert(Box::default()).dial = DialState::Unconnected;
        Some(index)
    }

    /// Whether a slot is free for another client.
    pub fn has_free_slot(&self) -> bool {
        self.slots[..CONNECTIONS_MAX].iter().any(Option::is_none)
    }

    /// The slot of the client that has read nothing for longest, and when it may be dropped.
    fn next_stalled(&self) -> Option<(usize, Instant)> {
        let stalled = self.slots.iter().enumerate().filter_map(|(index, slot)| {
            let client = slot
                .as_ref()
                .filter(|it| !it.is_outgoing && !it.is_broken)?;
            Some((index, client.stalled_since?))
        });
        let (index, since) = stalled.min_by_key(|(_, since)| *since)?;
        let earliest = self.shed_at.map_or(Instant::ZERO, |at| at + SHED_INTERVAL);
        Some((index, earliest.max(since + STALL_TIMEOUT)))
    }

    /// When `shed_stalled_client` will next have an effect.
    pub fn shed_deadline(&self) -> Option<Instant> {
        self.next_stalled().map(|(_, at)| at)
    }

    /// Breaks the connection of one client that does not read. A server calls this while it lacks room for others.
    pub fn shed_stalled_client(&mut self, now: Instant) {
        if let Some((index, at)) = self.next_stalled()
            && at <= now
            && let Ok(client) = self.get(index)
        {
            client.is_broken = true;
            client.is_ended = true;
            // A FIN would look like the end of a body without a length.
            client.reset_at = Some(now);
            self.shed_at = Some(now);
        }
    }

    /// Whether a client of a component lacks an instance, or would find no slot.
    pub fn is_contended(&self, has_queue: bool) -> bool {
        has_queue || !self.has_free_slot()
    }

    /// Drops a component's client that does not read, if others need what it holds. Returns how to serve the queue.
    pub fn make_way(&mut self, now: Instant, has_queue: bool) -> QueueOrder {
        if self.is_contended(has_queue) {
            self.shed_stalled_client(now);
        }
        match self.shed_at {
            Some(at) if now < at + NEWEST_FIRST_TIME => QueueOrder::NewestFirst,
            _ => QueueOrder::OldestFirst,
        }
    }

    pub fn get(&mut self, index: usize) -> Result<&mut WasiConnection, Errno> {
        let slot = self.slots.get_mut(index);
        let slot = slot.and_then(Option::as_deref_mut);
        slot.ok_or(Errno::BadDescriptor)
    }

    /// Closes the program's side of a connection.
    pub fn close(&mut self, index: usize) {
        if let Ok(connection) = self.get(index) {
            connection.is_closed = true;
            // The kernel has not opened a connection in these states, so the slot can be freed at once.
            if matches!(
                connection.dial,
                DialState::Unconnected | DialState::Requested | DialState::Refused
            ) {
                self.dialed.retain(|(slot, _)| *slot != index);
                self.remove(index);
            }
        }
    }

    /// Frees a connection's slot.
    pub fn remove(&mut self, index: usize) {
        self.slots[index] = None;
    }
}

impl WasiConnection {
    pub fn read(&mut self, into: &mut [u8]) -> usize {
        let mut total = 0;
        while let count @ 1.. = copy_prefix(self.received.front_slice(), &mut into[total..]) {
            self.received.skip(count);
            total += count;
        }
        total
    }

    pub(crate) fn is_readable(&self) -> bool {
        !self.received.is_empty() || self.is_ended || self.is_broken
    }

    pub(crate) fn is_writable(&self) -> bool {
        (self.dial == DialState::Done && self.sent.free_space() > 0) || self.is_broken
    }

    /// Whether the program has closed the connection and nothing more can be sent.
    pub fn is_fully_closed(&self) -> bool {
        self.is_closed && (self.sent.is_empty() || self.is_broken)
    }
}
