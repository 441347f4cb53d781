//! TCP (RFC 9293): connections as machines between segments and byte streams.
//!
//! Limits: `TCP_CONNECTIONS_MAX` and its neighbours; memory is what `new` was given.
//! Nothing is allocated after `new`. Segments come in by `on_segment`; whatever is due
//! goes out by `transmit`, which the loop calls at the end of each tick.
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

mod arrive;
mod chunks;
mod confirm;
mod connection;
mod context;
mod cookies;
mod crowd;
mod depart;
mod expire;
mod flights;
mod flow;
mod gaps;
mod half_open;
mod header;
mod input;
mod lent;
mod listeners;
mod lists;
mod output;
mod rack;
mod ready;
mod receiver;
mod replies;
mod ring;
mod room;
mod saved;
mod secret;
pub mod segment;
mod sender;
mod sequence;
mod service;
mod slips;
mod streams;
mod table;
#[cfg(test)]
mod tests;
mod time_wait;
mod timers;
mod types;
mod view;

pub use saved::{SavedConnection, SavedPort};
pub use streams::{ServicePorts, TcpStreams};
pub use types::{ConnectionId, End, Event, ListenerId, Options, StateName, Status, TcpError};
pub use view::{ConnectionFilter, ConnectionView, ListenerView, TcpCounters, TcpView};

use chunks::Chunks;
use connection::{Connection, State};
use context::Context;
use crowd::Crowd;
use flow::{FlowTable, Place};
use half_open::HalfOpens;
use listeners::Listeners;
use rayos_base::limits::{
    TCP_AUDIENCES_MAX, TCP_CONNECTIONS_MAX, TCP_HALF_OPEN_MAX, TCP_LISTENERS_MAX, TCP_ORPHANS_MAX,
    TCP_TIME_WAIT_MAX,
};
use rayos_base::metric::Usage;
use rayos_base::time::Instant;
use ready::Ready;
use receiver::Confirm;
use replies::Replies;
use secret::Secret;
use table::Table;
use time_wait::{TimeWait, TimeWaits};
use timers::Timers;

/// Memory for buffers that a connection has on average; an idle one needs none. 32 MiB, which
/// a machine with 1 GiB gives, make 16,384 connections.
const BUFFER_BYTES_A_CONNECTION: usize = 2048;
/// Released connections that may still have something to say, among all.
const CONNECTIONS_AN_ORPHAN: usize = 8;

/// All connections and listeners of the machine.
pub struct Tcp {
    secret: Secret,
    pool: Chunks,
    counters: TcpCounters,
    /// Requests for a connection that were answered.
    requests_answered: u64,
    table: Table,
    flows: FlowTable,
    timers: Timers,
    listeners: Listeners,
    /// Accepted connections, and released ones, by the addresses of their peers.
    guests: Crowd,
    orphans: Crowd,
    orphans_max: usize,
    half_opens: HalfOpens,
    time_waits: TimeWaits,
    replies: Replies,
    /// Who has something to send, and whose user has something to be told.
    to_send: Ready,
    to_answer: Ready,
    /// One list for each audience.
    to_tell: [Ready; TCP_AUDIENCES_MAX],
    /// Whose user could not write for want of memory, and how many of them are to try again now.
    starved: Ready,
    starved_to_tell: usize,
    /// Moves on with each port that is chosen (RFC 6056).
    port_step: u64,
    /// The time of the last call that knew it.
    now: Instant,
    /// Answers that were not remembered may be confirmed until then.
    cookies_until: Instant,
    /// Memory has come back, and servers that wanted some are to be asked again.
    has_memory_news: bool,
    /// When the network took nothing last, and was not tried since.
    busy_since: Option<Instant>,
}

impl Tcp {
    /// `secret` is random and never leaves the machine; `buffer_bytes` is what the buffers
    /// of all connections may take together.
    pub fn new(secret: [u8; 16], buffer_bytes: usize) -> Self {
        let pool = Chunks::new(buffer_bytes);
        let connections = (buffer_bytes / BUFFER_BYTES_A_CONNECTION).clamp(1, TCP_CONNECTIONS_MAX);
        let numbers = Table::numbers(connections);
        let flows = connections + TCP_HALF_OPEN_MAX + TCP_TIME_WAIT_MAX;
        let key = u128::from_le_bytes(secret);
        Self {
            secret: Secret::new(secret),
            counters: TcpCounters::default(),
            requests_answered: 0,
            table: Table::new(connections),
            flows: FlowTable::new(flows, (key as u64).rotate_left(32) ^ (key >> 64) as u64),
            timers: Timers::new(numbers),
            listeners: Listeners::new(numbers),
            guests: Crowd::new(numbers),
            orphans: Crowd::new(numbers),
            orphans_max: (connections / CONNECTIONS_AN_ORPHAN).clamp(1, TCP_ORPHANS_MAX),
            half_opens: HalfOpens::new(),
            time_waits: TimeWaits::new(),
            replies: Replies::new(),
            to_send: Ready::new(numbers),
            to_answer: Ready::new(TCP_HALF_OPEN_MAX),
            to_tell: core::array::from_fn(|_| Ready::new(numbers)),
            starved: Ready::new(numbers),
            starved_to_tell: 0,
            pool,
            port_step: 0,
            now: Instant::ZERO,
            cookies_until: Instant::ZERO,
            has_memory_news: false,
            busy_since: None,
        }
    }

    /// A card reads sent bytes at this address, until `unpin`.
    pub fn pin(&mut self, address: usize) {
        self.pool.pin(address);
    }

    pub fn unpin(&mut self, address: usize) {
        self.pool.unpin(address);
    }

    pub fn view(&self) -> TcpView {
        let usage = |name, capacity, used: usize, most: usize, refused| {
            Usage::of(name, capacity)
                .used(used as u64)
                .high_water(most as u64)
                .refused(refused)
        };
        let counters = TcpCounters {
            replies_dropped: self.replies.dropped,
            ..self.counters
        };
        let (table, half_opens) = (&self.table, &self.half_opens);
        let (time_waits, listening) = (&self.time_waits, self.listeners.used());
        TcpView {
            connections: usage(
                "TCP_CONNECTIONS_MAX",
                table.capacity(),
                table.used(),
                table.most(),
                counters.connections_refused + counters.guests_displaced,
            ),
            half_open: usage(
                "TCP_HALF_OPEN_MAX",
                TCP_HALF_OPEN_MAX,
                half_opens.count(),
                half_opens.most(),
                0,
            )
            .ring(),
            orphans: usage(
                "TCP_ORPHANS_MAX",
                self.orphans_max,
                self.orphans.count(),
                self.orphans.most(),
                counters.orphans_displaced,
            )
            .ring(),
            time_wait: usage(
                "TCP_TIME_WAIT_MAX",
                TCP_TIME_WAIT_MAX,
                time_waits.count(),
                time_waits.most(),
                counters.time_wait_dropped,
            )
            .ring(),
            listeners: Usage::of("TCP_LISTENERS_MAX", TCP_LISTENERS_MAX)
                .used(listening as u64)
                .refused(self.listeners.refused()),
            chunks: self.pool.usage(),
            counters,
        }
    }

    /// An id is there while the connection has a user.
    pub fn connections(&self) -> impl Iterator<Item = (Option<ConnectionId>, ConnectionView)> {
        self.table.iter().map(|(index, connection)| {
            let id = (!connection.is_released).then(|| self.table.id(index));
            (id, connection.view())
        })
    }

    /// Has a connection become ready to be accepted since the last call?
    pub fn take_newcomer(&mut self) -> bool {
        core::mem::take(&mut self.listeners.has_newcomer)
    }

    /// Silent clients that the listeners of a port have let go.
    pub fn hung_up(&self, port: u16) -> u64 {
        let listeners = self.listeners().filter(|listener| listener.port == port);
        listeners.map(|listener| listener.hung_up).sum()
    }

    pub fn listeners(&self) -> impl Iterator<Item = ListenerView> {
        self.listeners.views()
    }

    /// The window that a SYN of ours tells: what memory allows, without a scale.
    fn first_window(&self, group: u16) -> u16 {
        let bytes = rayos_base::limits::TCP_CHUNK_BYTES + self.pool.growth_bytes(group);
        u16::try_from(bytes).unwrap_or(u16::MAX)
    }

    /// Lets a connection do something and sees to what follows from it.
    fn with<T>(
        &mut self,
        now: Instant,
        index: u16,
        act: impl FnOnce(&mut Connection, &mut Context<'_>) -> T,
    ) -> Option<T> {
        let connection = self.table.get_mut(index)?;
        let mut context = Context {
            now,
            pool: &mut self.pool,
            counters: &mut self.counters,
        };
        let result = act(connection, &mut context);
        self.settle(index);
        Some(result)
    }

    /// Enters a connection in the lists that its new state asks for.
    fn settle(&mut self, index: u16) {
        let Some(connection) = self.table.get(index) else {
            return;
        };
        if connection.state.is_over() {
            self.settle_ended(index);
            return;
        }
        if connection.wants_to_send(&self.pool) {
            self.to_send.push(index);
        }
        if let Some(deadline) = connection.deadline() {
            self.timers.arm(index, deadline);
        }
        if connection.waits_at.is_some() {
            self.maybe_offer(index);
        } else if connection.events != 0 && !connection.is_released {
            self.announce(index);
        }
        self.refresh(index);
    }

    /// Whoever uses the connection is to hear of it.
    fn announce(&mut self, index: u16) {
        let audience = self.table.get(index).map(|it| usize::from(it.audience));
        if let Some(list) = audience.and_then(|it| self.to_tell.get_mut(it)) {
            list.push(index);
        }
    }

    fn settle_ended(&mut self, index: u16) {
        let now = self.now;
        let Some(connection) = self.table.get_mut(index) else {
            return;
        };
        if core::mem::replace(&mut connection.is_listed, false) {
            let hash = connection.hash;
            let remembered = (connection.state == State::TimeWait).then(|| {
                let receiver = &connection.receiver;
                let segment = connection.segment_received();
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
            let owes_confirmation = connection.receiver.confirm == Confirm::Now;
            let (group, standing) = (connection.group, connection.standing);
            self.leave_crowd(group, standing, index);
            self.flows.remove(hash, Place::Connection(index));
            self.timers.disarm(index);
            if let Some(time_wait) = remembered {
                self.remember(now, time_wait, owes_confirmation);
            }
        }
        // Whoever would have accepted it never hears of it.
        let has_waited = self.stop_waiting(index).is_some();
        let Some(connection) = self.table.get_mut(index) else {
            return;
        };
        connection.is_released |= has_waited;
        if connection.is_released {
            self.free(index);
        } else if connection.events != 0 {
            self.announce(index);
        }
    }

    /// A connection is over in good order: its end is remembered, and confirmed if owed.
    fn remember(&mut self, now: Instant, time_wait: TimeWait, owes_confirmation: bool) {
        if let Some(oldest) = self.time_waits.in_the_way() {
            self.counters.time_wait_dropped += 1;
            self.forget(oldest);
        }
        if owes_confirmation {
            self.replies.push(time_wait.flow, time_wait.answer(now));
        }
        if let Some(index) = self.time_waits.insert(now, time_wait) {
            self.flows.insert(time_wait.hash, Place::TimeWait(index));
        }
    }

    fn forget(&mut self, time_wait: u16) {
        if let Some(entry) = self.time_waits.remove(time_wait) {
            self.flows.remove(entry.hash, Place::TimeWait(time_wait));
        }
    }

    fn free(&mut self, index: u16) {
        if let Some(mut connection) = self.table.remove(index) {
            connection.give_back(&mut self.pool);
        }
    }

    #[cfg(test)]
    fn assert_consistent(&self) {
        let (mut owned, mut standing) = (0, [0; 3]);
        for (index, connection) in self.table.iter() {
            standing[connection.standing as usize] += usize::from(connection.is_listed);
            connection.assert_consistent();
            owned += connection.sender.ring.owned() + connection.receiver.ring.owned();
            let place = self.place_of(connection.hash, &connection.flow);
            let is_found = place == Some(Place::Connection(index));
            assert_eq!(is_found, connection.is_listed);
        }
        assert_eq!(self.pool.used(), owned, "pieces of memory are lost");
        let crowds = [self.guests.count(), self.orphans.count()];
        assert_eq!(crowds, standing[1..], "connections are miscounted");
        let listed = self.table.iter().filter(|(_, it)| it.is_listed).count();
        let known = listed + self.half_opens.count() + self.time_waits.count();
        assert_eq!(self.flows.count(), known, "flows are lost");
    }
}
