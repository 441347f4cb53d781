//! TCP (RFC 9293): state machines that turn segments into byte streams.
//!
//! [`Tcp`] holds all listeners and connections. Segments enter through [`Tcp::on_segment`] and leave through
//! [`Tcp::transmit`], which the main loop calls at the end of each tick. [`TcpStreams`] implements `Streams` on top of
//! it.
//!
//! Limits: `TCP_CONNECTIONS_MAX` and the other `TCP_*` limits; buffer memory is set in [`Tcp::new`].
//! Nothing is allocated after `new`.
//!
//! ```
//! use rayos_base::{tenant::Tenant, time::Instant};
//! use rayos_socket::packet::Endpoint;
//! use rayos_tcp::{Tcp, TcpState};
//!
//! let secret = [7; 16]; // Must be random in real use.
//! let mut tcp = Tcp::new(secret, 4 << 20);
//! let server = Endpoint { address: [10, 0, 0, 2].into(), port: 80 };
//! let id = tcp.connect(Instant::ZERO, Tenant::KERNEL, [10, 0, 0, 1].into(), server).unwrap();
//! // The next `transmit` sends the SYN.
//! assert_eq!(tcp.status(id).unwrap().state, TcpState::SynSent);
//! ```
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

mod chunks;
mod connection;
mod eviction;
mod half_open;
mod header;
mod incoming;
mod input;
pub mod limits;
mod listeners;
mod outgoing;
mod output;
mod rack;
mod receiver;
mod ring;
mod saved;
mod scoreboard;
mod secret;
pub mod segment;
mod sender;
mod sequence;
mod socket;
mod spill_vec;
mod table;
#[cfg(test)]
mod tests;
mod time_wait;
mod timers;
mod view;

pub use listeners::Listener;
pub use saved::{SavedConnection, SavedPort};
pub use socket::{
    ConnectionId, ListenerId, TcpCloseReason, TcpError, TcpEvent, TcpOptions, TcpState, TcpStatus,
};
pub use socket::{ServicePorts, TcpStreams};
pub use table::Flow;
pub use view::{ConnectionFilter, ConnectionView, TcpCounters, TcpView};

use crate::limits::{TCP_EVENT_QUEUES_MAX, TCP_HALF_OPEN_MAX, TCP_ORPHANS_MAX, TCP_TIME_WAIT_MAX};
use chunks::ChunkPool;
use connection::{Connection, State, TcpContext};
use eviction::PeerGroups;
use half_open::HalfOpenTable;
use listeners::Listeners;
use output::{IndexQueue, ReplyQueue};
use rayos_base::limits::TCP_CONNECTIONS_MAX;
use rayos_base::metric::Usage;
use rayos_base::time::Instant;
use receiver::AckDue;
use secret::Secret;
use table::{ConnectionTable, FlowSlot, FlowTable};
use time_wait::{TimeWait, TimeWaitTable};
use timers::Timers;

/// The average buffer memory per connection. Idle connections use none. On a 1 GiB machine, TCP gets 32 MiB, which is
/// enough for 16,384 connections.
pub const BUFFER_BYTES_PER_CONNECTION: usize = 2048;
/// At most one in this many connections may be an orphan: released, but not yet closed.
const CONNECTIONS_PER_ORPHAN: usize = 8;

/// All connections and listeners of the machine.
pub struct Tcp {
    secret: Secret,
    pool: ChunkPool,
    counters: TcpCounters,
    /// Number of SYNs answered.
    syns_answered: u64,
    table: ConnectionTable,
    flows: FlowTable,
    timers: Timers,
    listeners: Listeners,
    /// Inbound and orphaned connections, grouped by peer address.
    inbound: PeerGroups,
    orphans: PeerGroups,
    orphans_max: usize,
    half_opens: HalfOpenTable,
    time_waits: TimeWaitTable,
    replies: ReplyQueue,
    /// Connections with something to send, and half-open ones whose SYN-ACK is due.
    send_queue: IndexQueue,
    syn_ack_queue: IndexQueue,
    /// Connections with pending events; one queue per socket owner.
    event_queues: [IndexQueue; TCP_EVENT_QUEUES_MAX],
    /// Connections whose write failed for lack of memory. `starved_to_wake` is how many to wake now.
    starved: IndexQueue,
    starved_to_wake: usize,
    /// Counter for ephemeral port selection (RFC 6056).
    port_step: u64,
    /// The most recent time passed in by a caller.
    now: Instant,
    /// SYN cookies are accepted until this time.
    cookies_until: Instant,
    /// Memory was freed, so servers waiting for it must be polled again.
    has_freed_memory: bool,
    /// When the sink reported `Busy`; cleared by the next `transmit`.
    busy_since: Option<Instant>,
}

impl Tcp {
    /// Creates the TCP stack. `secret` must be random and never leave the machine. `buffer_bytes` limits the total
    /// buffer memory of all connections.
    pub fn new(secret: [u8; 16], buffer_bytes: usize) -> Self {
        let pool = ChunkPool::new(buffer_bytes);
        let connections =
            (buffer_bytes / BUFFER_BYTES_PER_CONNECTION).clamp(1, TCP_CONNECTIONS_MAX);
        let slots = ConnectionTable::slot_count(connections);
        let flows = connections + TCP_HALF_OPEN_MAX + TCP_TIME_WAIT_MAX;
        let key = u128::from_le_bytes(secret);

        Self {
            secret: Secret::new(secret),
            counters: TcpCounters::default(),
            syns_answered: 0,
            table: ConnectionTable::new(connections),
            flows: FlowTable::new(flows, (key as u64).rotate_left(32) ^ (key >> 64) as u64),
            timers: Timers::new(slots),
            listeners: Listeners::new(slots),
            inbound: PeerGroups::new(slots),
            orphans: PeerGroups::new(slots),
            orphans_max: (connections / CONNECTIONS_PER_ORPHAN).clamp(1, TCP_ORPHANS_MAX),
            half_opens: HalfOpenTable::new(),
            time_waits: TimeWaitTable::new(),
            replies: ReplyQueue::new(),
            send_queue: IndexQueue::new(slots),
            syn_ack_queue: IndexQueue::new(TCP_HALF_OPEN_MAX),
            event_queues: core::array::from_fn(|_| IndexQueue::new(slots)),
            starved: IndexQueue::new(slots),
            starved_to_wake: 0,
            pool,
            port_step: 0,
            now: Instant::ZERO,
            cookies_until: Instant::ZERO,
            has_freed_memory: false,
            busy_since: None,
        }
    }

    /// Pins the send buffer at `address` while a NIC reads it. The buffer is not reused until `unpin_chunk` is called.
    pub fn pin_chunk(&mut self, address: usize) {
        self.pool.pin(address);
    }

    pub fn unpin_chunk(&mut self, address: usize) {
        self.pool.unpin(address);
    }

    pub fn view(&self) -> TcpView {
        let counters = TcpCounters {
            replies_dropped: self.replies.dropped,
            ..self.counters
        };
        TcpView {
            connections: Usage::of("TCP_CONNECTIONS_MAX", self.table.capacity())
                .used(self.table.used() as u64)
                .high_water(self.table.high_water() as u64)
                .refused(counters.connections_refused + counters.inbound_evicted),
            half_open: self.half_opens.usage().refused(0),
            orphans: Usage::of("TCP_ORPHANS_MAX", self.orphans_max)
                .used(self.orphans.count() as u64)
                .high_water(self.orphans.high_water() as u64)
                .refused(counters.orphans_evicted)
                .evicting(),
            time_wait: self.time_waits.usage().refused(counters.time_wait_dropped),
            listeners: self.listeners.usage(),
            chunks: self.pool.usage(),
            counters,
        }
    }

    /// Lists all connections. Released ones have no id.
    pub fn connections(&self) -> impl Iterator<Item = (Option<ConnectionId>, ConnectionView)> {
        self.table.iter().map(|(index, connection)| {
            let id = (!connection.is_released).then(|| self.table.id(index));
            (id, connection.view())
        })
    }

    /// Whether a connection became ready to accept since the last call.
    pub fn take_accept_ready(&mut self) -> bool {
        core::mem::take(&mut self.listeners.is_accept_ready)
    }

    /// Number of idle connections that the listeners on `port` have closed.
    pub fn idle_close_count(&self, port: u16) -> u64 {
        let listeners = self.listeners().filter(|listener| listener.port == port);
        listeners.map(|listener| listener.idle_closed).sum()
    }

    pub fn listeners(&self) -> impl Iterator<Item = &Listener> {
        self.listeners.iter()
    }

    /// The unscaled window to advertise in a SYN, limited by available memory.
    fn initial_window(&self, group: u16) -> u16 {
        let bytes = crate::limits::TCP_CHUNK_BYTES + self.pool.growth_bytes(group);
        u16::try_from(bytes).unwrap_or(u16::MAX)
    }

    /// Runs `act` on a connection, then updates its queues and timer.
    fn with_connection<T>(
        &mut self,
        now: Instant,
        index: u16,
        act: impl FnOnce(&mut Connection, &mut TcpContext<'_>) -> T,
    ) -> Option<T> {
        let connection = self.table.get_mut(index)?;
        let mut context = TcpContext {
            now,
            pool: &mut self.pool,
            counters: &mut self.counters,
        };
        let result = act(connection, &mut context);
        self.update_queues(index);
        Some(result)
    }

    /// Updates the queues and timer of a connection to match its state.
    fn update_queues(&mut self, index: u16) {
        let Some(connection) = self.table.get(index) else {
            return;
        };
        if connection.state.is_closed() {
            self.on_closed(index);
            return;
        }
        if connection.wants_to_send(&self.pool) {
            self.send_queue.push(index);
        }
        if let Some(deadline) = connection.deadline() {
            self.timers.arm(index, deadline);
        }
        if connection.listener.is_some() {
            self.maybe_enqueue(index);
        } else if connection.events != 0 && !connection.is_released {
            self.notify_owner(index);
        }
        self.touch(index);
    }

    /// Queues the connection for event delivery to its owner.
    fn notify_owner(&mut self, index: u16) {
        let owner = self.table.get(index).map(|it| usize::from(it.owner));
        if let Some(list) = owner.and_then(|it| self.event_queues.get_mut(it)) {
            list.push(index);
        }
    }

    fn on_closed(&mut self, index: u16) {
        let now = self.now;
        let Some(connection) = self.table.get_mut(index) else {
            return;
        };
        if core::mem::replace(&mut connection.is_in_flow_table, false) {
            let hash = connection.hash;
            let entry = (connection.state == State::TimeWait).then(|| {
                let receiver = &connection.receiver;
                let segment = connection.receive_mss();
                TimeWait {
                    flow: connection.flow,
                    hash,
                    next_send: connection.sender.next,
                    next_receive: receiver.next,
                    window: receiver.window(&self.pool, segment),
                    clock: connection
                        .has_timestamps
                        .then(|| (connection.clock_offset, receiver.timestamp_echo())),
                    until: now,
                }
            });

            let is_ack_due = connection.receiver.ack_due == AckDue::Now;
            let group = connection.group;
            let kind = connection.kind;
            self.leave_group(group, kind, index);
            self.flows.remove(hash, FlowSlot::Connection(index));
            self.timers.disarm(index);
            if let Some(time_wait) = entry {
                self.enter_time_wait(now, time_wait, is_ack_due);
            }
        }

        // A connection that was not accepted yet is dropped without notice.
        let was_unaccepted = self.detach_from_listener(index).is_some();
        let Some(connection) = self.table.get_mut(index) else {
            return;
        };
        connection.is_released |= was_unaccepted;
        if connection.is_released {
            self.free(index);
        } else if connection.events != 0 {
            self.notify_owner(index);
        }
    }

    /// Records a closed connection in the TIME-WAIT table and sends the final ACK if it is due.
    fn enter_time_wait(&mut self, now: Instant, time_wait: TimeWait, is_ack_due: bool) {
        if let Some(oldest) = self.time_waits.eviction_candidate() {
            self.counters.time_wait_dropped += 1;
            self.remove_time_wait(oldest);
        }
        if is_ack_due {
            self.replies.push(time_wait.flow, time_wait.ack(now));
        }
        if let Some(index) = self.time_waits.insert(now, time_wait) {
            self.flows.insert(time_wait.hash, FlowSlot::TimeWait(index));
        }
    }

    fn remove_time_wait(&mut self, time_wait: u16) {
        if let Some(entry) = self.time_waits.remove(time_wait) {
            self.flows.remove(entry.hash, FlowSlot::TimeWait(time_wait));
        }
    }

    fn free(&mut self, index: u16) {
        if let Some(mut connection) = self.table.remove(index) {
            connection.release_buffers(&mut self.pool);
        }
    }

    #[cfg(test)]
    fn assert_consistent(&self) {
        let mut owned = 0;
        let mut by_kind = [0; 3];
        for (index, connection) in self.table.iter() {
            by_kind[connection.kind as usize] += usize::from(connection.is_in_flow_table);
            connection.assert_consistent();
            owned += connection.sender.ring.owned() + connection.receiver.ring.owned();
            let slot = self.lookup(connection.hash, &connection.flow);
            let is_found = slot == Some(FlowSlot::Connection(index));
            assert_eq!(is_found, connection.is_in_flow_table);
        }
        assert_eq!(self.pool.used(), owned, "pieces of memory are lost");
        let grouped = [self.inbound.count(), self.orphans.count()];
        assert_eq!(grouped, by_kind[1..], "connections are miscounted");
        let listed = self
            .table
            .iter()
            .filter(|(_, it)| it.is_in_flow_table)
            .count();
        let known = listed + self.half_opens.count() + self.time_waits.count();
        assert_eq!(self.flows.count(), known, "flows are lost");
    }
}
