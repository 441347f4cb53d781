//! The socket API: listen, connect, read, write and close.

use crate::Tcp;
use crate::connection::{Connection, State};
use crate::limits::TCP_LISTENERS_MAX;
use crate::output::IndexQueue;
use crate::secret::Purpose;
use crate::sequence::Sequence;
use crate::table::{Flow, FlowSlot};
use core::net::IpAddr;
use rayos_base::fixed::{Handle, Map};
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};
use rayos_socket::packet::{EPHEMERAL_PORT_FIRST, Endpoint};
use rayos_socket::stream::{ConnectError, SocketOwner, StreamId, StreamState, Streams};

/// Number of ephemeral ports.
const EPHEMERAL_PORTS: u64 = 28_232;

impl Tcp {
    /// Listens on a port, at one address or at all of the tenant's addresses. Up to `backlog` connections may wait to
    /// be accepted.
    pub(crate) fn listen(
        &mut self,
        tenant: Tenant,
        local: Option<IpAddr>,
        port: u16,
        backlog: usize,
    ) -> Result<ListenerId, TcpError> {
        self.listeners.insert(tenant, local, port, backlog, None)
    }

    /// Like `listen`, but `accept` returns a connection only once its peer has sent data. Idle connections are closed
    /// after `timeout`.
    pub fn listen_deferred(
        &mut self,
        tenant: Tenant,
        local: Option<IpAddr>,
        port: u16,
        timeout: Duration,
    ) -> Result<ListenerId, TcpError> {
        let backlog = self.table.capacity();
        self.listeners
            .insert(tenant, local, port, backlog, Some(timeout))
    }

    /// Stops listening and aborts connections not yet accepted.
    pub fn unlisten(&mut self, listener: ListenerId) {
        let Some(listener_index) = self.listeners.index_of(listener) else {
            return;
        };
        while let Some(half_open) = self.half_opens.find_by_listener(listener_index) {
            self.drop_half_open(half_open);
        }
        for index in self.table.indexes() {
            if self
                .table
                .get(index)
                .is_some_and(|it| it.listener == Some(listener_index))
            {
                self.abort_at(index);
            }
        }
        self.listeners.remove(listener_index);
    }

    /// Takes the oldest connection from the accept queue.
    pub fn accept(&mut self, listener: ListenerId) -> Option<ConnectionId> {
        let listener_index = self.listeners.index_of(listener)?;
        let index = self.listeners.first_waiting(listener_index)?;
        self.detach_from_listener(index);
        let connection = self.table.get_mut(index)?;
        connection.idle_timeout = None;
        // Clear the `Opened` event, since accepting the connection implies it.
        connection.events &= !(1 << TcpEvent::Opened as u8);
        if connection.events != 0 {
            self.notify_owner(index);
        }
        Some(self.table.id(index))
    }

    /// Delivers the connection's events to `owner` from now on.
    pub fn set_owner(&mut self, id: ConnectionId, owner: SocketOwner) {
        if let Some((index, connection)) = self.table.by_id_mut(id) {
            connection.owner = owner;
            if connection.events != 0 {
                self.notify_owner(index);
            }
        }
    }

    pub fn connect(
        &mut self,
        now: Instant,
        tenant: Tenant,
        source: IpAddr,
        remote: Endpoint,
    ) -> Result<ConnectionId, TcpError> {
        let is_bad = remote.port == 0
            || remote.address.is_unspecified()
            || remote.address.is_multicast()
            || source.is_unspecified()
            || source.is_ipv4() != remote.address.is_ipv4();
        if is_bad {
            return Err(TcpError::BadEndpoint);
        }

        self.now = now;
        let group = self.secret.peer_group(remote.address);
        if !self.ensure_slot(now, group) {
            return Err(TcpError::ConnectionsFull);
        }

        let (flow, hash) = self.ephemeral_flow(tenant, source, remote)?;
        let connection = Connection::active_open(
            now,
            flow,
            hash,
            self.initial_sequence(now, &flow),
            self.clock_offset(&flow),
            self.initial_window(group),
            group,
        );
        let index = self
            .table
            .insert(connection)
            .ok_or(TcpError::ConnectionsFull)?;

        self.flows.insert(hash, FlowSlot::Connection(index));
        self.counters.connections_opened += 1;
        self.send_queue.push(index);
        Ok(self.table.id(index))
    }

    /// Picks an ephemeral port that has no connection to `remote` (RFC 6056, section 3.3.4).
    fn ephemeral_flow(
        &mut self,
        tenant: Tenant,
        source: IpAddr,
        remote: Endpoint,
    ) -> Result<(Flow, u32), TcpError> {
        let mut flow = Flow::new(tenant, Endpoint::new(source, 0), remote);
        let offset = self.secret.flow_hash(Purpose::PortOffset, &flow) >> 1;
        for _ in 0..EPHEMERAL_PORTS {
            self.port_step += 1;
            flow.local.port =
                EPHEMERAL_PORT_FIRST + ((offset + self.port_step) % EPHEMERAL_PORTS) as u16;
            let hash = self.flows.hash(&flow);
            if self.lookup(hash, &flow).is_none() {
                return Ok((flow, hash));
            }
        }
        Err(TcpError::PortsFull)
    }

    /// Chooses the initial sequence number: a 4 us clock plus a keyed hash of the flow (RFC 6528).
    pub(crate) fn initial_sequence(&self, now: Instant, flow: &Flow) -> Sequence {
        let clock = (now.as_nanos() / 4_000) as u32;
        let hash = self.secret.flow_hash(Purpose::InitialSequence, flow) as u32;
        Sequence::new(clock.wrapping_add(hash))
    }

    pub(crate) fn clock_offset(&self, flow: &Flow) -> u32 {
        self.secret.flow_hash(Purpose::Clock, flow) as u32
    }

    /// Charges the connection's future buffers to a memory share that belongs to `client`.
    pub(crate) fn charge_to(&mut self, id: ConnectionId, client: IpAddr) {
        // Use a different group from the client's own connections. Otherwise those connections could use up the group's
        // memory, leaving none for forwarding their data.
        let group = self.secret.peer_group(client) ^ 1;
        if let Some((_, connection)) = self.table.by_id_mut(id) {
            connection.sender.ring.set_group(group);
            connection.receiver.ring.set_group(group);
        }
    }

    pub fn set_options(&mut self, id: ConnectionId, options: TcpOptions) {
        if let Some((index, connection)) = self.table.by_id_mut(id) {
            connection.options = options;
            self.reschedule(index);
        }
    }

    /// The first contiguous slice of received data; more may follow.
    pub fn readable(&self, id: ConnectionId) -> &[u8] {
        match self.table.by_id(id) {
            Some(connection) => {
                let receiver = &connection.receiver;
                receiver.ring.slice(&self.pool, 0, receiver.readable)
            }
            None => &[],
        }
    }

    pub fn consume(&mut self, id: ConnectionId, count: usize) {
        if let Some((index, connection)) = self.table.by_id_mut(id) {
            connection.receiver.consume(&mut self.pool, count);
            self.reschedule(index);
        }
    }

    /// Returns the number of written bytes that have not been acknowledged yet.
    pub(crate) fn unacked_bytes(&self, id: ConnectionId) -> usize {
        let connection = self.table.by_id(id);
        connection.map_or(0, |connection| connection.sender.queued)
    }

    /// Returns the number of bytes that `write` would accept now.
    pub fn write_space(&self, id: ConnectionId) -> usize {
        match self.table.by_id(id) {
            Some(connection) if !connection.state.is_closed() => {
                connection.sender.space(&self.pool)
            }
            _ => 0,
        }
    }

    /// Queues as many bytes as fit and returns the count. Returns 0 if no memory is free, in which case the main loop
    /// runs again as soon as memory is freed.
    pub fn write(&mut self, id: ConnectionId, bytes: &[u8]) -> usize {
        let Some((index, connection)) = self.table.by_id_mut(id) else {
            return 0;
        };
        if connection.state.is_closed() {
            return 0;
        }
        let refused = self.pool.refused();
        let written = connection.sender.write(&mut self.pool, bytes);
        if self.pool.refused() > refused {
            self.starved.push(index);
        }
        if written > 0 && !connection.state.is_opening() {
            self.send_queue.push(index);
        }
        written
    }

    /// Shuts down writing: queued data is sent, followed by a FIN.
    pub fn shutdown(&mut self, id: ConnectionId) {
        if let Some(index) = self.table.index_of(id) {
            self.shutdown_at(index);
        }
    }

    pub(crate) fn shutdown_at(&mut self, index: u16) {
        let connection = invariant!(some self.table.get_mut(index), "the caller found it");
        if connection.state.is_closed() || connection.sender.is_finished {
            return;
        }
        connection.sender.is_finished = true;
        connection.state = match connection.state {
            State::Established => State::FinWait1,
            State::CloseWait => State::LastAck,
            other => other,
        };
        self.reschedule(index);
    }

    /// Resets the connection; the id stays valid until it is released.
    pub fn abort(&mut self, id: ConnectionId) {
        if let Some(index) = self.table.index_of(id) {
            self.abort_at(index);
        }
    }

    pub(crate) fn abort_at(&mut self, index: u16) {
        let Some(connection) = self.table.get_mut(index) else {
            return;
        };
        if !connection.state.is_closed() {
            if !matches!(connection.state, State::SynSent { .. }) {
                self.replies.push(connection.flow, connection.reset());
            }
            connection.close_with(TcpCloseReason::Aborted);
        }
        self.on_closed(index);
    }

    /// Invalidates the id. Queued data is still sent.
    pub fn release(&mut self, id: ConnectionId) {
        if let Some(index) = self.table.index_of(id) {
            self.release_at(index);
        }
    }

    /// Updates the send queue and timer after a change that cannot close the connection.
    pub(crate) fn reschedule(&mut self, index: u16) {
        let Some(connection) = self.table.get(index) else {
            return;
        };
        if connection.state.is_closed() {
            return;
        }
        if connection.wants_to_send(&self.pool) {
            self.send_queue.push(index);
        }
        if let Some(deadline) = connection.deadline() {
            self.timers.arm(index, deadline);
        }
    }

    /// Returns a connection's status, or `None` if the id is invalid or stale.
    pub fn status(&self, id: ConnectionId) -> Option<TcpStatus> {
        self.table.by_id(id).map(Connection::status)
    }

    pub fn endpoints(&self, id: ConnectionId) -> Option<(Endpoint, Endpoint)> {
        let connection = self.table.by_id(id)?;
        Some((connection.flow.local, connection.flow.remote))
    }

    /// Whether a connection exists between the endpoints, including in TIME-WAIT.
    pub fn has_flow(&self, flow: Flow) -> bool {
        self.lookup(self.flows.hash(&flow), &flow).is_some()
    }

    /// Names the client for which a proxy has opened the connection.
    pub fn set_client(&mut self, id: ConnectionId, client: IpAddr) {
        if let Some((_, connection)) = self.table.by_id_mut(id) {
            connection.client = Some(client);
        }
    }

    /// Returns the client that `set_client` has named for the connection between the endpoints.
    pub fn client_of(&self, flow: Flow) -> Option<IpAddr> {
        match self.lookup(self.flows.hash(&flow), &flow)? {
            FlowSlot::Connection(index) => self.table.get(index)?.client,
            FlowSlot::HalfOpen(_) | FlowSlot::TimeWait(_) => None,
        }
    }

    /// Takes the next event for the connections of `owner`; each is delivered once.
    pub fn next_event(&mut self, owner: SocketOwner) -> Option<(ConnectionId, TcpEvent)> {
        const ORDER: [TcpEvent; 4] = [
            TcpEvent::Opened,
            TcpEvent::Readable,
            TcpEvent::Writable,
            TcpEvent::Closed,
        ];
        let queue = usize::from(owner);
        while let Some(index) = self.event_queues.get(queue).and_then(IndexQueue::first) {
            if let Some(connection) = self.table.get_mut(index)
                && !connection.is_released
                && connection.owner == owner
                && let Some(event) = ORDER
                    .into_iter()
                    .find(|event| connection.events & 1 << *event as u8 != 0)
            {
                connection.events &= !(1 << event as u8);
                return Some((self.table.id(index), event));
            }
            self.event_queues[queue].pop();
        }
        None
    }
}

/// A generational handle to a connection.
pub type ConnectionId = Handle;

/// A generational handle to a listener.
pub type ListenerId = Handle;

named_enum! {
    /// The state of a connection (RFC 9293, section 3.3.2).
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum TcpState {
        SynSent => "syn-sent",
        SynReceived => "syn-received",
        Established => "established",
        FinWait1 => "fin-wait-1",
        FinWait2 => "fin-wait-2",
        CloseWait => "close-wait",
        Closing => "closing",
        LastAck => "last-ack",
        TimeWait => "time-wait",
        Closed => "closed",
    }
}

/// Why a connection closed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TcpCloseReason {
    /// Both sides closed normally.
    Finished,
    /// Reset by the peer.
    Reset,
    /// The remote port has no listener.
    Refused,
    /// The peer stopped responding.
    TimedOut,
    /// There is no route to the peer's network.
    Unreachable,
    /// The peer's network has no such host.
    HostUnreachable,
    /// Blocked by the firewall.
    Forbidden,
    /// Aborted locally.
    Aborted,
}

impl TcpCloseReason {
    /// Returns the error message to show to users, or `None` if this reason is not an error.
    pub const fn error_message(self) -> Option<&'static str> {
        match self {
            Self::Finished | Self::Aborted => None,
            Self::Reset => Some("connection reset by peer"),
            Self::Refused => Some("connection refused"),
            Self::TimedOut => Some("connection timed out"),
            Self::Unreachable => Some("network is unreachable"),
            Self::HostUnreachable => Some("no route to host"),
            Self::Forbidden => Some("blocked by the firewall; see firewall list"),
        }
    }
}

/// The status of a connection, as seen by its owner.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TcpStatus {
    pub state: TcpState,
    /// The peer has finished sending, and all its data was consumed.
    pub is_end_of_stream: bool,
    /// All written data has been acknowledged.
    pub is_flushed: bool,
    /// Why the connection closed, or `None` if it has not closed.
    pub end: Option<TcpCloseReason>,
}

/// A readiness or state change of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TcpEvent {
    /// `connect` has succeeded.
    Opened,
    /// New data can be read, or the stream has ended.
    Readable,
    /// A quarter of the send buffer is free again.
    Writable,
    /// The connection closed; `status` gives the reason. Received data can still be read.
    Closed,
}

/// Per-connection socket options.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TcpOptions {
    /// Delays a short segment until the previous one is acknowledged (Nagle, Minshall's variant).
    pub nagle: bool,
    /// Idle time before keep-alive probes start.
    pub keep_alive: Option<Duration>,
}

impl TcpOptions {
    /// The default options with Nagle's algorithm off.
    pub const NO_DELAY: Self = Self {
        nagle: false,
        keep_alive: None,
    };
}

impl Default for TcpOptions {
    fn default() -> Self {
        Self {
            nagle: true,
            keep_alive: None,
        }
    }
}

/// An error from `listen` or `connect`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TcpError {
    /// The port already has a listener.
    #[error("the port is already in use; choose another")]
    PortInUse,
    /// `TCP_LISTENERS_MAX` is reached.
    #[error("too many listening ports; stop a service")]
    ListenersFull,
    /// There is no free connection slot, or not enough memory for the smallest buffers.
    #[error("too many connections; close one or wait")]
    ConnectionsFull,
    /// Every ephemeral port already has a connection to that endpoint.
    #[error("too many connections to that endpoint; close one or wait")]
    PortsFull,
    /// Port 0 or an invalid address.
    #[error("cannot connect to that address or port")]
    BadEndpoint,
}

/// The ports of the kernel's own services.
#[derive(Clone, Default)]
pub struct ServicePorts {
    listeners: Map<u16, ListenerId, TCP_LISTENERS_MAX>,
    /// The address to listen on, or `None` for all addresses of the node.
    address: Option<IpAddr>,
    /// Receives the events of connections accepted or opened through these ports.
    pub owner: SocketOwner,
}

impl ServicePorts {
    /// Creates ports whose events go to `owner`, for a server that polls `next_event`.
    pub fn owned_by(owner: SocketOwner) -> Self {
        Self {
            owner,
            ..Self::default()
        }
    }

    pub fn bound_to(address: IpAddr) -> Self {
        Self {
            address: Some(address),
            ..Self::default()
        }
    }

    pub fn listen(&mut self, tcp: &mut Tcp, port: u16, backlog: usize) -> Result<(), TcpError> {
        let listener = tcp.listen(Tenant::KERNEL, self.address, port, backlog)?;
        self.register(port, listener)
    }

    /// Listens on a port where a connection can be accepted only once its client has sent data. Clients that send
    /// nothing are disconnected after `timeout`.
    pub fn listen_for_requests(
        &mut self,
        tcp: &mut Tcp,
        port: u16,
        timeout: Duration,
    ) -> Result<(), TcpError> {
        let listener = tcp.listen_deferred(Tenant::KERNEL, self.address, port, timeout)?;
        self.register(port, listener)
    }

    pub fn is_listening(&self, port: u16) -> bool {
        self.listeners.get(&port).is_some()
    }

    fn register(&mut self, port: u16, listener: ListenerId) -> Result<(), TcpError> {
        let inserted = self.listeners.insert(port, listener);
        inserted.map(|_| ()).map_err(|_| TcpError::ListenersFull)
    }

    /// Stops listening and resets unaccepted connections.
    pub fn unlisten(&mut self, tcp: &mut Tcp, port: u16) {
        if let Some(listener) = self.listeners.remove(&port) {
            tcp.unlisten(listener);
        }
    }
}

/// Implements `Streams` on top of a temporarily borrowed `Tcp`.
pub struct TcpStreams<'a> {
    pub now: Instant,
    pub tcp: &'a mut Tcp,
    pub ports: &'a ServicePorts,
    /// Selects the source address for a destination.
    pub source_of: &'a mut dyn FnMut(IpAddr) -> Option<IpAddr>,
}

impl Streams for TcpStreams<'_> {
    fn accept(&mut self, port: u16) -> Option<StreamId> {
        let id = self.tcp.accept(*self.ports.listeners.get(&port)?)?;
        self.tcp.set_owner(id, self.ports.owner);
        Some(id)
    }

    fn park(&mut self, id: StreamId, port: u16) {
        match self.ports.listeners.get(&port) {
            Some(listener) => self.tcp.park(id, *listener),
            None => self.tcp.release(id),
        }
    }

    fn next_event(&mut self) -> Option<StreamId> {
        let event = self.tcp.next_event(self.ports.owner);
        event.map(|(id, _)| id)
    }

    fn connect(&mut self, remote: Endpoint) -> Result<StreamId, ConnectError> {
        let source = (self.source_of)(remote.address).ok_or(ConnectError::Unreachable)?;
        let tcp = &mut self.tcp;
        let id = tcp
            .connect(self.now, Tenant::KERNEL, source, remote)
            .map_err(|error| match error {
                TcpError::BadEndpoint => ConnectError::Unreachable,
                _ => ConnectError::Full,
            })?;
        tcp.set_owner(id, self.ports.owner);
        Ok(id)
    }

    fn set_client(&mut self, id: StreamId, client: IpAddr) {
        self.tcp.set_client(id, client);
    }

    fn charge_to(&mut self, id: StreamId, client: IpAddr) {
        self.tcp.charge_to(id, client);
    }

    fn set_no_delay(&mut self, id: StreamId) {
        self.tcp.set_options(id, TcpOptions::NO_DELAY);
    }

    fn state(&self, id: StreamId) -> StreamState {
        let Some(status) = self.tcp.status(id) else {
            return StreamState::Closed;
        };
        match (status.end, status.state) {
            (Some(_), _) => StreamState::Closed,
            (None, TcpState::SynSent | TcpState::SynReceived) => StreamState::Connecting,
            (None, _) if status.is_end_of_stream => StreamState::Ended,
            (None, _) => StreamState::Open,
        }
    }

    fn failure(&self, id: StreamId) -> Option<&'static str> {
        self.tcp.status(id)?.end?.error_message()
    }

    fn local(&self, id: StreamId) -> Option<Endpoint> {
        self.tcp.endpoints(id).map(|(local, _)| local)
    }

    fn remote(&self, id: StreamId) -> Option<Endpoint> {
        self.tcp.endpoints(id).map(|(_, remote)| remote)
    }

    fn readable(&self, id: StreamId) -> &[u8] {
        self.tcp.readable(id)
    }

    fn consume(&mut self, id: StreamId, count: usize) {
        self.tcp.consume(id, count);
    }

    fn write_space(&self, id: StreamId) -> usize {
        self.tcp.write_space(id)
    }

    fn unacknowledged(&self, id: StreamId) -> usize {
        self.tcp.unacked_bytes(id)
    }

    fn write(&mut self, id: StreamId, bytes: &[u8]) -> usize {
        self.tcp.write(id, bytes)
    }

    fn finish(&mut self, id: StreamId) {
        self.tcp.shutdown(id);
    }

    fn abort(&mut self, id: StreamId) {
        self.tcp.abort(id);
    }

    fn release(&mut self, id: StreamId) {
        self.tcp.release(id);
    }
}
