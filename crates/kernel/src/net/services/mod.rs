//! Echo, discard and chargen (RFC 862, 863, 864), for tests and benchmarks.
//!
//! These services are off by default, because they answer anyone. Datagrams from well-known ports are ignored, because
//! two such services could otherwise answer each other for ever. Limits: `SERVICE_CONNECTIONS_MAX` connections in
//! total. At the limit, the client with the most connections loses one.

mod pattern;

pub use pattern::ChargenPattern;
pub use pattern::StreamChecksum;

use crate::cmdline::values::{TestService, TestServiceSet};
use rayos_base::fixed::{Full, Map, Table, Vec};
use rayos_base::metric::Usage;
use rayos_base::tenant::Tenant;
use rayos_ip::tx::Tx;
use rayos_ip::udp::{UdpError, UdpSocket};
use rayos_socket::fairness::{ClientKey, client_to_evict};
use rayos_socket::packet::{Endpoint, protocol};
use rayos_socket::stream::{StreamId, StreamState, Streams};
use rayos_tcp::{ServicePorts, Tcp, TcpStreams};

limits! {
    /// Concurrent connections to the test services (echo, discard and chargen).
    SERVICE_CONNECTIONS_MAX = 64;
}

/// The maximum number of bytes that one connection transfers per step, so that the others get a turn.
const STEP_BYTES: usize = 256 * 1024;
/// Maximum number of datagrams that a service handles per step.
const STEP_DATAGRAMS: usize = 256;
/// The size of the buffer through which the echo service copies data.
const BOUNCE_BYTES: usize = 4096;
/// The payload size of a chargen reply, which is the maximum that RFC 864 allows.
pub const CHARGEN_DATAGRAM_BYTES: usize = 512;
/// Source ports below this belong to services, which might respond to a reply and so cause a loop.
const WELL_KNOWN_PORTS_END: u16 = 1024;

/// The maximum number of connections that may wait to be served.
const BACKLOG: usize = SERVICE_CONNECTIONS_MAX / 4;

/// Opens and closes the services' ports.
pub trait PortBinder {
    /// Opens the port for TCP and UDP.
    fn open(&mut self, port: u16) -> Result<(), &'static str>;
    fn close(&mut self, port: u16);
}

/// Answers the datagrams received on the open ports.
pub trait DatagramResponder {
    /// Answers the oldest datagram queued at the port. `decide` chooses whether to ignore it, echo it, or reply with
    /// `generated`. Returns `false` if no datagram is queued.
    fn answer(
        &mut self,
        port: u16,
        generated: &[u8],
        decide: &mut dyn FnMut(Endpoint, &[u8]) -> DatagramReply,
    ) -> bool;
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DatagramReply {
    Nothing,
    Echo,
    Generated,
}

struct Connection {
    id: StreamId,
    service: TestService,
    received: StreamChecksum,
    sent_bytes: u64,
}

#[derive(Default)]
pub struct TestServices {
    offered: TestServiceSet,
    connections: Table<Connection, SERVICE_CONNECTIONS_MAX>,
    counters: [ServiceCounters; TestService::ALL.len()],
    last: [Option<(u64, u64)>; TestService::ALL.len()],
    pattern: ChargenPattern,
}

impl TestServices {
    /// Enables exactly the `wanted` services. Connections of a disabled service continue.
    pub fn set_enabled(
        &mut self,
        wanted: TestServiceSet,
        binder: &mut dyn PortBinder,
    ) -> Result<(), &'static str> {
        let mut result = Ok(());
        for service in TestService::ALL {
            let is_offered = self.offered.contains(service);
            let is_wanted = wanted.contains(service);
            if is_offered && !is_wanted {
                binder.close(service.port());
            }
            let mut is_open = is_wanted;
            if is_wanted && !is_offered {
                let opened = binder.open(service.port());
                if opened.is_err() {
                    is_open = false;
                    result = opened;
                }
            }
            self.offered = self.offered.with(service, is_open);
        }
        result
    }

    /// Whether no service is enabled and no connection is open.
    pub fn is_idle(&self) -> bool {
        self.offered == TestServiceSet::NONE && self.connections.is_empty()
    }

    pub const fn enabled_services(&self) -> TestServiceSet {
        self.offered
    }

    /// Serves pending input; returns whether more work is ready.
    pub fn step(
        &mut self,
        streams: &mut dyn Streams,
        datagrams: &mut dyn DatagramResponder,
    ) -> bool {
        let mut has_more = false;
        for service in TestService::ALL {
            if self.offered.contains(service) {
                self.accept(service, streams);
                if self.answer_datagrams(service, datagrams) {
                    has_more = true;
                }
            }
        }
        let mut index = 0;
        while index < self.connections.len() {
            let connection = &mut self.connections[index];
            let counters = &mut self.counters[connection.service as usize];
            let moved = connection.move_bytes(streams, &self.pattern, counters);
            has_more |= moved >= STEP_BYTES;
            if connection.is_finished(streams) {
                self.end(index, streams);
            } else {
                index += 1;
            }
        }
        has_more
    }

    fn accept(&mut self, service: TestService, streams: &mut dyn Streams) {
        while let Some(id) = streams.accept(service.port()) {
            if self.connections.is_full() {
                self.evict_for(id, streams);
            }
            let counters = &mut self.counters[service as usize];
            let connection = Connection {
                id,
                service,
                received: StreamChecksum::new(),
                sent_bytes: 0,
            };
            match self.connections.push(connection) {
                Ok(()) => counters.connections += 1,
                Err(Full) => {
                    counters.connections_refused += 1;
                    streams.abort(id);
                    streams.release(id);
                }
            }
        }
    }

    /// Tries to make room for `incoming`. If another client holds an unfair share of the connections, that client's
    /// oldest connection is aborted.
    fn evict_for(&mut self, incoming: StreamId, streams: &mut dyn Streams) {
        let client = |id| {
            streams
                .remote(id)
                .map(|remote| ClientKey::of(remote.address))
        };
        let Some(incoming) = client(incoming) else {
            return;
        };
        let holders = self.connections.iter();
        let greedy = client_to_evict(
            holders.filter_map(|connection| client(connection.id)),
            incoming,
        );
        let Some(greedy) = greedy else {
            return;
        };
        let mut holders = self.connections.iter();
        let Some(oldest) = holders.position(|it| client(it.id) == Some(greedy)) else {
            return;
        };
        if let Some(connection) = self.connections.remove(oldest) {
            self.counters[connection.service as usize].connections_refused += 1;
            streams.abort(connection.id);
            streams.release(connection.id);
        }
    }

    fn end(&mut self, index: usize, streams: &mut dyn Streams) {
        let Some(connection) = self.connections.remove(index) else {
            return;
        };
        streams.finish(connection.id);
        streams.release(connection.id);
        self.last[connection.service as usize] = Some((
            connection.received.byte_count(),
            connection.received.value(),
        ));
    }

    fn answer_datagrams(
        &mut self,
        service: TestService,
        datagrams: &mut dyn DatagramResponder,
    ) -> bool {
        let counters = &mut self.counters[service as usize];
        let generated = &self.pattern.chunk(0)[..CHARGEN_DATAGRAM_BYTES];
        let mut decide = |from: Endpoint, bytes: &[u8]| {
            counters.datagrams += 1;
            counters.received_bytes += bytes.len() as u64;
            let (reply, sent_bytes) = match service {
                TestService::Discard => (DatagramReply::Nothing, 0),
                _ if from.port < WELL_KNOWN_PORTS_END => {
                    counters.datagrams_ignored += 1;
                    (DatagramReply::Nothing, 0)
                }
                TestService::Echo => (DatagramReply::Echo, bytes.len()),
                TestService::Chargen => (DatagramReply::Generated, CHARGEN_DATAGRAM_BYTES),
            };
            counters.sent_bytes += sent_bytes as u64;
            reply
        };
        for _ in 0..STEP_DATAGRAMS {
            if !datagrams.answer(service.port(), generated, &mut decide) {
                return false;
            }
        }
        true
    }

    pub fn view(&self, service: TestService) -> ServiceView {
        let connections = self.connections.iter();
        ServiceView {
            is_offered: self.offered.contains(service),
            open: connections.filter(|it| it.service == service).count(),
            counters: self.counters[service as usize],
            last: self.last[service as usize],
        }
    }

    pub fn usage(&self) -> Usage {
        let refused = self.counters.iter().map(|it| it.connections_refused).sum();
        let level = self.connections.occupancy("SERVICE_CONNECTIONS_MAX");
        level.refused(refused)
    }
}

impl Connection {
    /// Transfers data within the step's budget; returns the number of bytes.
    fn move_bytes(
        &mut self,
        streams: &mut dyn Streams,
        pattern: &ChargenPattern,
        counters: &mut ServiceCounters,
    ) -> usize {
        let sent_before = self.sent_bytes;
        let received_before = self.received.byte_count();
        let mut moved = 0;
        while moved < STEP_BYTES {
            let count = match self.service {
                TestService::Echo => self.echo(streams),
                TestService::Discard => self.discard(streams),
                TestService::Chargen => {
                    let received = self.discard(streams);
                    let sent = self.generate(streams, pattern);
                    received + sent
                }
            };
            if count == 0 {
                break;
            }
            moved += count;
        }
        counters.sent_bytes += self.sent_bytes - sent_before;
        counters.received_bytes += self.received.byte_count() - received_before;
        moved
    }

    fn discard(&mut self, streams: &mut dyn Streams) -> usize {
        let bytes = streams.readable(self.id);
        let count = bytes.len();
        if count > 0 {
            self.received.add(bytes);
            streams.consume(self.id, count);
        }
        count
    }

    fn echo(&mut self, streams: &mut dyn Streams) -> usize {
        let space = streams.write_space(self.id).min(BOUNCE_BYTES);
        let bytes = streams.readable(self.id);
        let mut bounce = Vec::<u8, BOUNCE_BYTES>::new();
        if bounce
            .extend_from_slice(&bytes[..bytes.len().min(space)])
            .is_err()
        {
            return 0;
        }
        let written = streams.write(self.id, &bounce);
        self.received.add(&bounce[..written]);
        self.sent_bytes += written as u64;
        streams.consume(self.id, written);
        written
    }

    fn generate(&mut self, streams: &mut dyn Streams, pattern: &ChargenPattern) -> usize {
        let written = streams.write(self.id, pattern.chunk(self.sent_bytes));
        self.sent_bytes += written as u64;
        written
    }

    /// Whether the peer has closed the connection and all its data was processed.
    fn is_finished(&self, streams: &dyn Streams) -> bool {
        match streams.state(self.id) {
            StreamState::Connecting | StreamState::Open => false,
            StreamState::Ended => streams.readable(self.id).is_empty(),
            StreamState::Closed => true,
        }
    }
}

counters! {
    /// Counters of a test service since boot.
    #[derive(Copy)]
    pub struct ServiceCounters: "service" {
        /// Connections to a test service.
        connections,
        /// Connections to a test service that were refused or evicted because all slots were in use.
        connections_refused,
        /// Bytes that a test service has received.
        received_bytes,
        /// Bytes that a test service has sent.
        sent_bytes,
        /// Datagrams that a test service has received.
        datagrams,
        /// Datagrams from well-known ports, ignored because a reply could cause a packet loop.
        datagrams_ignored,
    }
}

/// The status of one test service, as `net serve` shows it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ServiceView {
    pub is_offered: bool,
    pub open: usize,
    pub counters: ServiceCounters,
    /// The byte count and checksum of the data received on the most recently closed connection.
    pub last: Option<(u64, u64)>,
}

type Sockets = Map<u16, UdpSocket, { TestService::ALL.len() }>;

#[derive(Default)]
pub struct TestServiceHost {
    pub services: TestServices,
    listeners: ServicePorts,
    sockets: Sockets,
    /// The services to enable in the first step; `None` afterwards.
    wanted: Option<TestServiceSet>,
    has_more: bool,
}

impl TestServiceHost {
    pub fn new(wanted: TestServiceSet) -> Self {
        Self {
            wanted: (wanted != TestServiceSet::NONE).then_some(wanted),
            ..Self::default()
        }
    }

    /// Enables exactly the `wanted` services.
    pub fn set_enabled(
        &mut self,
        wanted: TestServiceSet,
        tcp: &mut Tcp,
        tx: &mut Tx<'_>,
    ) -> Result<(), &'static str> {
        self.wanted = None;
        let binder = &mut NetworkBinder {
            listeners: &mut self.listeners,
            sockets: &mut self.sockets,
            tcp,
            tx,
        };
        self.services.set_enabled(wanted, binder)
    }

    pub fn step(&mut self, tcp: &mut Tcp, tx: &mut Tx<'_>) {
        if let Some(wanted) = self.wanted {
            // If a port is already in use, its service is shown as not offered.
            let _ = self.set_enabled(wanted, tcp, tx);
        }
        if self.services.is_idle() {
            return;
        }
        let streams = &mut TcpStreams {
            now: tx.now,
            tcp,
            ports: &self.listeners,
            source_of: &mut |_| None,
        };
        let datagrams = &mut NetworkDatagrams {
            sockets: &self.sockets,
            tx,
        };
        self.has_more = self.services.step(streams, datagrams);
    }

    /// Whether more work is ready now.
    pub const fn has_pending_work(&self) -> bool {
        self.has_more || self.wanted.is_some()
    }
}

struct NetworkBinder<'a, 'b> {
    listeners: &'a mut ServicePorts,
    sockets: &'a mut Sockets,
    tcp: &'a mut Tcp,
    tx: &'a mut Tx<'b>,
}

impl PortBinder for NetworkBinder<'_, '_> {
    fn open(&mut self, port: u16) -> Result<(), &'static str> {
        let socket = self.tx.bind_udp(Tenant::KERNEL, None, port);
        let socket = socket.map_err(|error| match error {
            UdpError::Full => "all UDP sockets are in use; see net sockets",
            UdpError::PortInUse { .. } => "the UDP port is already in use; see net sockets",
        })?;
        if self.listeners.listen(self.tcp, port, BACKLOG).is_err() {
            self.tx.close_udp(socket);
            return Err("the TCP port is already in use; see net sockets");
        }
        let inserted = self.sockets.insert(port, socket);
        invariant!(inserted.is_ok(), "each service has one port");
        let firewall = &mut self.tx.stack.firewall;
        for number in [protocol::TCP, protocol::UDP] {
            // Ignore a full table of open ports. The firewall's rules then decide whether the port is reachable.
            let _ = firewall.open_port(Tenant::KERNEL, number, port);
        }
        Ok(())
    }

    fn close(&mut self, port: u16) {
        self.listeners.unlisten(self.tcp, port);
        if let Some(socket) = self.sockets.remove(&port) {
            self.tx.close_udp(socket);
        }
        let firewall = &mut self.tx.stack.firewall;
        for number in [protocol::TCP, protocol::UDP] {
            firewall.close_port(Tenant::KERNEL, number, port);
        }
    }
}

struct NetworkDatagrams<'a, 'b> {
    sockets: &'a Sockets,
    tx: &'a mut Tx<'b>,
}

impl DatagramResponder for NetworkDatagrams<'_, '_> {
    fn answer(
        &mut self,
        port: u16,
        generated: &[u8],
        decide: &mut dyn FnMut(Endpoint, &[u8]) -> DatagramReply,
    ) -> bool {
        let Some(socket) = self.sockets.get(&port).copied() else {
            return false;
        };
        let Some(datagram) = self.tx.take_udp(socket) else {
            return false;
        };
        let reply = match decide(datagram.remote, datagram.payload()) {
            DatagramReply::Nothing => None,
            DatagramReply::Echo => Some(datagram.payload()),
            DatagramReply::Generated => Some(generated),
        };
        if let Some(bytes) = reply {
            // A failed send counts as ordinary datagram loss.
            let _ = self.tx.send_udp(socket, datagram.remote, bytes);
        }
        self.tx.release_udp(datagram);
        true
    }
}

#[cfg(test)]
mod tests;
