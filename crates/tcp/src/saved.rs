//! Saves connections as plain data and restores them.
//!
//! The peer notices nothing, provided that no segment reaches TCP between saving and restoring. Out-of-order data is
//! left for the peer to retransmit, and the congestion window is reset.

use crate::Tcp;
use crate::chunks::ChunkPool;
use crate::connection::{Connection, ConnectionKind, State, clock_at};
use crate::half_open::HalfOpen;
use crate::header::{Header, WINDOW_SHIFT_MAX};
use crate::limits::TCP_HALF_OPEN_MAX;
use crate::receiver::AckDue;
use crate::ring::Ring;
use crate::sequence::Sequence;
use crate::socket::{ConnectionId, TcpCloseReason};
use crate::table::{Flow, FlowSlot};
use alloc::vec::Vec;
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};
use rayos_socket::cubic::Cubic;
use rayos_socket::packet::Endpoint;
use rayos_socket::rtt::RTO_MAX;
use serde::{Deserialize, Serialize};

/// Upper bound on a saved MTU. It is larger than the MTU of any interface.
const MTU_MAX: usize = 1 << 20;

/// The states in which a connection can be saved.
const STATES: [State; 6] = [
    State::Established,
    State::FinWait1,
    State::FinWait2,
    State::CloseWait,
    State::Closing,
    State::LastAck,
];

#[derive(Serialize, Deserialize)]
pub struct SavedConnection {
    endpoints: (Endpoint, Endpoint),
    /// Index into `STATES`.
    state: usize,
    is_outbound: bool,
    is_released: bool,
    has_sack: bool,
    /// Our timestamp clock and the peer's, if timestamps are in use.
    timestamps: Option<(u32, u32)>,
    peer_mss: usize,
    mtu: usize,
    round_trip_ns: Option<u64>,
    outgoing: Direction,
    unacked: Sequence,
    has_sent_fin: bool,
    last_window_update: (Sequence, Sequence),
    incoming: Direction,
}

#[derive(Serialize, Deserialize)]
struct Direction {
    next: Sequence,
    /// The buffered data. For the sending side this is the unacknowledged data, and for the receiving side the unread
    /// data.
    bytes: Vec<u8>,
    window: usize,
    window_shift: u8,
    is_ended: bool,
}

/// The connections of a port that either have not been accepted yet or have already been released.
#[derive(Default, Serialize, Deserialize)]
pub struct SavedPort {
    connections: Vec<SavedConnection>,
    half_opens: Vec<SavedHalfOpen>,
}

#[derive(Serialize, Deserialize)]
struct SavedHalfOpen {
    endpoints: (Endpoint, Endpoint),
    syn: Header,
    initial_sequence: Sequence,
    clock: u32,
    window: u16,
    mtu: usize,
}

const fn flow((local, remote): (Endpoint, Endpoint)) -> Flow {
    Flow::new(Tenant::KERNEL, local, remote)
}

/// The offset that makes this machine's timestamps continue from `clock`.
const fn clock_offset(now: Instant, clock: u32) -> u32 {
    clock.wrapping_sub(clock_at(now, 0))
}

impl Tcp {
    /// Saves and removes a connection without notifying the peer. If it is not open, does nothing and returns `None`.
    pub fn save_connection(&mut self, now: Instant, id: ConnectionId) -> Option<SavedConnection> {
        self.save_at(now, self.table.index_of(id)?)
    }

    fn save_at(&mut self, now: Instant, index: u16) -> Option<SavedConnection> {
        let connection = self.table.get_mut(index)?;
        let saved = SavedConnection::of(now, connection, &self.pool)?;
        connection.close_with(TcpCloseReason::Aborted);
        connection.is_released = true;
        self.on_closed(index);
        Some(saved)
    }

    /// Saves all remaining connections of a local endpoint.
    pub fn save_port(&mut self, now: Instant, local: Endpoint) -> SavedPort {
        let mut saved = SavedPort::default();
        for index in self.table.indexes() {
            if self
                .table
                .get(index)
                .is_some_and(|it| it.flow.local == local)
            {
                saved.connections.extend(self.save_at(now, index));
            }
        }
        for index in 0..TCP_HALF_OPEN_MAX as u16 {
            if self
                .half_opens
                .get(index)
                .is_some_and(|it| it.flow.local == local)
                && let Some(it) = self.drop_half_open(index)
            {
                saved.half_opens.push(SavedHalfOpen {
                    endpoints: (local, it.flow.remote),
                    syn: it.syn,
                    initial_sequence: it.initial_sequence,
                    clock: clock_at(now, it.clock_offset),
                    window: it.window,
                    mtu: it.mtu,
                });
            }
        }
        saved
    }

    /// Restores a connection. Returns `None` if `saved` is invalid or no slot or memory is free; the peer then gets a
    /// reset.
    pub fn restore_connection(
        &mut self,
        now: Instant,
        saved: &SavedConnection,
    ) -> Option<ConnectionId> {
        self.now = now;
        if !saved.is_valid() {
            return None;
        }

        let flow = flow(saved.endpoints);
        let hash = self.vacate(&flow)?;
        let group = self.secret.peer_group(flow.remote.address);
        let connection = saved.to_empty_connection(now, hash, group)?;
        let index = self
            .ensure_slot(now, group)
            .then(|| self.table.insert(connection))??;

        self.flows.insert(hash, FlowSlot::Connection(index));
        if !saved.is_outbound {
            self.inbound.insert(group, index);
        }

        let id = self.table.id(index);
        let Connection {
            sender, receiver, ..
        } = self.table.get_mut(index)?;
        sender.queued = sender.ring.store(&mut self.pool, 0, &saved.outgoing.bytes);
        receiver.readable = receiver
            .ring
            .store(&mut self.pool, 0, &saved.incoming.bytes);
        if sender.queued < saved.outgoing.bytes.len()
            || receiver.readable < saved.incoming.bytes.len()
        {
            self.abort(id);
            self.release(id);
            return None;
        }

        self.reschedule(index);
        Some(id)
    }

    /// Restores the saved connections and gives them to the listener of their port.
    pub fn restore_port(&mut self, now: Instant, saved: &SavedPort) {
        for connection in &saved.connections {
            self.restore_unowned(now, connection);
        }
        for half_open in &saved.half_opens {
            self.restore_half_open(now, half_open);
        }
    }

    fn restore_unowned(&mut self, now: Instant, saved: &SavedConnection) -> Option<()> {
        let listener = self.listeners.find(&flow(saved.endpoints))?;
        let index = self.restore_connection(now, saved)?.slot() as u16;
        if saved.is_released {
            self.release_at(index);
        } else {
            let connection = self.table.get_mut(index)?;
            connection.listener = Some(listener);
            connection.idle_timeout = self.listeners.get(listener)?.idle_timeout;
            self.update_queues(index);
        }
        Some(())
    }

    fn restore_half_open(&mut self, now: Instant, saved: &SavedHalfOpen) -> Option<()> {
        if saved.syn.window_shift > Some(WINDOW_SHIFT_MAX) || saved.mtu > MTU_MAX {
            return None;
        }
        let flow = flow(saved.endpoints);
        let hash = self.vacate(&flow)?;
        let index = self.half_opens.insert(HalfOpen {
            flow,
            listener: self.listeners.find(&flow)?,
            syn: saved.syn,
            initial_sequence: saved.initial_sequence,
            clock_offset: clock_offset(now, saved.clock),
            window: saved.window,
            mtu: saved.mtu,
            sent: now,
            was_retransmitted: true,
            is_due: true,
            retries: 0,
        })?;
        self.flows.insert(hash, FlowSlot::HalfOpen(index));
        self.syn_ack_queue.push(index);
        Some(())
    }

    /// Returns a flow's hash, or `None` if the flow is in use. Drops any TIME-WAIT entry for the flow, as the address
    /// may have been on this machine before.
    fn vacate(&mut self, flow: &Flow) -> Option<u32> {
        let hash = self.flows.hash(flow);
        if let Some(FlowSlot::TimeWait(index)) = self.lookup(hash, flow) {
            self.remove_time_wait(index);
        }
        self.lookup(hash, flow).is_none().then_some(hash)
    }
}

fn copy_front(ring: &Ring, pool: &ChunkPool, count: usize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(count);
    while let slice @ [_, ..] = ring.slice(pool, bytes.len(), count - bytes.len()) {
        bytes.extend_from_slice(slice);
    }
    bytes
}

impl SavedConnection {
    fn of(now: Instant, connection: &Connection, pool: &ChunkPool) -> Option<Self> {
        let Connection {
            flow,
            sender,
            receiver,
            ..
        } = connection;

        Some(Self {
            endpoints: (flow.local, flow.remote),
            state: STATES.iter().position(|it| *it == connection.state)?,
            is_outbound: connection.kind == ConnectionKind::Outbound,
            is_released: connection.is_released,
            has_sack: connection.has_sack,
            timestamps: connection.timestamps(now).map(|it| (it.value, it.echo)),
            peer_mss: connection.peer_mss,
            mtu: connection.mtu,
            round_trip_ns: sender.rtt.smoothed().map(Duration::as_nanos),
            outgoing: Direction {
                next: sender.next,
                bytes: copy_front(&sender.ring, pool, sender.queued),
                window: sender.window,
                window_shift: sender.window_shift,
                is_ended: sender.is_finished,
            },
            unacked: sender.unacked,
            has_sent_fin: sender.has_sent_fin,
            last_window_update: sender.last_window_update,
            incoming: Direction {
                next: receiver.next,
                bytes: copy_front(&receiver.ring, pool, receiver.readable),
                window: receiver.edge.since(receiver.next),
                window_shift: receiver.window_shift,
                is_ended: receiver.is_ended,
            },
        })
    }

    /// Validates the saved state, which comes from another node.
    fn is_valid(&self) -> bool {
        let outgoing = &self.outgoing;
        let in_flight = outgoing.next.since(self.unacked);
        in_flight <= outgoing.bytes.len() + usize::from(self.has_sent_fin)
            && outgoing.window_shift.max(self.incoming.window_shift) <= WINDOW_SHIFT_MAX
            && outgoing.window <= usize::from(u16::MAX) << WINDOW_SHIFT_MAX
            && self.peer_mss <= usize::from(u16::MAX)
            && self.mtu <= MTU_MAX
    }

    fn to_empty_connection(&self, now: Instant, hash: u32, group: u16) -> Option<Connection> {
        let outgoing = &self.outgoing;
        let incoming = &self.incoming;
        let first = self.unacked;
        let mut connection =
            Connection::active_open(now, flow(self.endpoints), hash, first - 1, 0, 0, group);
        connection.state = *STATES.get(self.state)?;
        if !self.is_outbound {
            connection.kind = ConnectionKind::Inbound;
        }

        connection.has_sack = self.has_sack;
        connection.has_timestamps = self.timestamps.is_some();
        connection.peer_mss = self.peer_mss;
        connection.mtu = self.mtu;
        if let Some((own, peer)) = self.timestamps {
            connection.clock_offset = clock_offset(now, own);
            connection.receiver.start_timestamps(now, peer);
        }

        let mss = connection.mss();
        let Connection {
            sender, receiver, ..
        } = &mut connection;

        receiver.restart(incoming.next, incoming.window);
        receiver.window_shift = incoming.window_shift;
        receiver.ack_due = AckDue::Now;
        receiver.is_ended = incoming.is_ended;
        receiver.end = incoming.is_ended.then(|| incoming.next - 1);

        sender.next = outgoing.next;
        sender.last_sent = now;
        sender.is_finished = outgoing.is_ended;
        sender.has_sent_fin = self.has_sent_fin;
        sender.window = outgoing.window;
        sender.window_max = outgoing.window;
        sender.window_shift = outgoing.window_shift;
        sender.last_window_update = self.last_window_update;
        sender.congestion = Cubic::new(mss);

        if let Some(nanos) = self.round_trip_ns {
            sender
                .rtt
                .add_sample(now, Duration::from_nanos(nanos).min(RTO_MAX));
        }
        if first != sender.next {
            sender.scoreboard.push(first, sender.next, now, 0);
        }
        Some(connection)
    }
}
