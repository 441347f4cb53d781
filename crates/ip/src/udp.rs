//! UDP sockets with their queues.
//!
//! A datagram stays in its receive buffer until the consumer releases it.
//! Limits: `UDP_SOCKETS_MAX` sockets; `UDP_QUEUE_MAX` datagrams per socket and `UDP_HELD_MAX` in total, so that slow
//! consumers cannot hold all of a NIC's buffers.

use super::dhcp::write_udp;
use super::limits::{UDP_HELD_MAX, UDP_QUEUE_MAX, UDP_SOCKETS_MAX};
use super::tx::{IpParameters, Tx};
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::net::IpAddr;
use core::ops::Range;
use rayos_base::fixed::{Full, Handle, Pool};
use rayos_base::metric::Usage;
use rayos_base::prng::Prng;
use rayos_base::tenant::Tenant;
use rayos_socket::ip::HOP_LIMIT;
use rayos_socket::packet::{Endpoint, protocol};
use rayos_socket::packet_buffer::PacketBuffer;
use rayos_tcp::segment::SendError;

/// The first ephemeral port (RFC 6335).
const EPHEMERAL_FIRST: u16 = 49_152;
/// The number of random ports to try before binding fails. It is much larger than the socket limit.
const EPHEMERAL_TRIES: usize = 16 * UDP_SOCKETS_MAX;

/// Number of queues allocated at boot. Further sockets allocate their queues as datagrams arrive.
const PREALLOCATED_QUEUES: usize = 32;

const UDP_HEADER_BYTES: usize = 8;

pub type UdpSocket = Handle;

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum UdpError {
    #[error("all UDP sockets are in use; see net sockets")]
    Full,
    #[error("UDP port {port} is in use; choose another one")]
    PortInUse { port: u16 },
}

/// A received datagram, still in its receive buffer.
#[derive(Debug)]
pub struct Datagram {
    pub local: Endpoint,
    pub remote: Endpoint,
    /// The interface index.
    pub interface: usize,
    pub(super) buffer: PacketBuffer,
    /// The payload's range within the buffer.
    pub(super) window: Range<usize>,
}

impl Datagram {
    #[inline]
    pub fn payload(&self) -> &[u8] {
        self.buffer
            .bytes()
            .get(self.window.clone())
            .unwrap_or_default()
    }
}

#[derive(Debug)]
pub struct Socket {
    pub tenant: Tenant,
    /// The bound address, or `None` to listen on every address of the tenant.
    pub address: Option<IpAddr>,
    pub port: u16,
    pub queue: VecDeque<Datagram>,
    pub counters: UdpCounters,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct UdpCounters {
    pub received: u64,
    pub sent: u64,
    /// Datagrams dropped because a queue limit was reached.
    pub dropped: u64,
}

#[derive(Debug)]
pub struct Udp {
    sockets: Pool<Socket, UDP_SOCKETS_MAX>,
    /// Spare queues for new sockets.
    queues: Vec<VecDeque<Datagram>>,
    held: usize,
    held_high_water: usize,
    refused: u64,
}

impl Default for Udp {
    fn default() -> Self {
        let queue = |_| VecDeque::with_capacity(UDP_QUEUE_MAX);
        Self {
            sockets: Pool::default(),
            queues: (0..PREALLOCATED_QUEUES).map(queue).collect(),
            held: 0,
            held_high_water: 0,
            refused: 0,
        }
    }
}

impl Udp {
    /// Returns whether receiving should pause so that no socket's queue overflows. `frames` is the number of frames
    /// received in this tick.
    ///
    /// Each tick may always receive as many frames as one queue holds, so an unread socket does not stall the others.
    #[inline]
    pub const fn should_pause_receive(&self, frames: usize) -> bool {
        frames >= UDP_QUEUE_MAX && self.held >= UDP_QUEUE_MAX
    }

    /// Binds a port; port 0 selects a random free one.
    pub fn bind(
        &mut self,
        tenant: Tenant,
        address: Option<IpAddr>,
        port: u16,
        prng: &mut Prng,
    ) -> Result<UdpSocket, UdpError> {
        let port = match port {
            0 => self.free_port(tenant, prng).ok_or(UdpError::Full)?,
            port => port,
        };
        let collides = |(_, socket): (Handle, &Socket)| socket.collides(tenant, address, port);
        if self.sockets.iter().any(collides) {
            return Err(UdpError::PortInUse { port });
        }
        self.sockets
            .check_capacity(1)
            .map_err(|Full| UdpError::Full)?;
        let socket = Socket {
            tenant,
            address,
            port,
            queue: self.queues.pop().unwrap_or_default(),
            counters: UdpCounters::default(),
        };
        self.sockets.insert(socket).map_err(|Full| UdpError::Full)
    }

    fn free_port(&self, tenant: Tenant, prng: &mut Prng) -> Option<u16> {
        let span = u64::from(u16::MAX - EPHEMERAL_FIRST) + 1;
        (0..EPHEMERAL_TRIES).find_map(|_| {
            let port = EPHEMERAL_FIRST + prng.below(span) as u16;
            let mut sockets = self.sockets.iter();
            let is_taken = sockets.any(|(_, socket)| socket.collides(tenant, None, port));
            (!is_taken).then_some(port)
        })
    }

    /// Closes the socket. Its datagrams must be taken and released first.
    pub fn close(&mut self, socket: UdpSocket) {
        if let Some(socket) = self.sockets.remove(socket)
            && self.queues.len() < PREALLOCATED_QUEUES
        {
            self.queues.push(socket.queue);
        }
    }

    /// Returns the tenant, address and port that the socket sends from.
    pub fn local_binding(&self, socket: UdpSocket) -> Option<(Tenant, Option<IpAddr>, u16)> {
        let socket = self.sockets.get(socket)?;
        Some((socket.tenant, socket.address, socket.port))
    }

    /// The socket bound to `local`; an exact address takes precedence over a wildcard.
    pub fn find_bound(&self, tenant: Tenant, local: Endpoint) -> Option<UdpSocket> {
        let mut found = None;
        for (handle, socket) in self.sockets.iter() {
            if socket.tenant != tenant || socket.port != local.port {
                continue;
            }
            match socket.address {
                Some(address) if address == local.address => return Some(handle),
                Some(_) => {}
                None => found = Some(handle),
            }
        }
        found
    }

    /// Queues a datagram on its socket. Returns the datagram as the error if a queue limit is reached.
    #[allow(
        clippy::result_large_err,
        reason = "the error is the datagram itself, which its owner has to release"
    )]
    pub fn deliver(&mut self, socket: UdpSocket, datagram: Datagram) -> Result<(), Datagram> {
        let Some(socket) = self.sockets.get_mut(socket) else {
            return Err(datagram);
        };
        if socket.queue.len() >= UDP_QUEUE_MAX || self.held >= UDP_HELD_MAX {
            socket.counters.dropped += 1;
            self.refused += 1;
            return Err(datagram);
        }
        socket.counters.received += 1;
        socket.queue.push_back(datagram);
        self.held += 1;
        self.held_high_water = self.held_high_water.max(self.held);
        Ok(())
    }

    pub fn sockets(&self) -> impl Iterator<Item = &Socket> {
        self.sockets.iter().map(|(_, socket)| socket)
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        visit(&self.sockets.usage("UDP_SOCKETS_MAX"));
        visit(&usage!(
            UDP_HELD_MAX, used: self.held, high_water: self.held_high_water, refused: self.refused
        ));
        let queues = self.sockets.iter().map(|(_, socket)| socket.queue.len());
        visit(&usage!(UDP_QUEUE_MAX, used: queues.max().unwrap_or(0)));
    }
}

impl Socket {
    /// Whether a binding with these parameters would conflict with this socket.
    fn collides(&self, tenant: Tenant, address: Option<IpAddr>, port: u16) -> bool {
        let is_same_address =
            self.address.is_none() || address.is_none() || self.address == address;
        self.tenant == tenant && self.port == port && is_same_address
    }
}

impl Tx<'_> {
    /// Binds a port; port 0 selects a random free one.
    pub fn bind_udp(
        &mut self,
        tenant: Tenant,
        address: Option<IpAddr>,
        port: u16,
    ) -> Result<UdpSocket, UdpError> {
        let stack = &mut *self.stack;
        stack.udp.bind(tenant, address, port, &mut stack.prng)
    }

    /// Sends a datagram; the payload is copied once, into the frame.
    pub fn send_udp(
        &mut self,
        socket: UdpSocket,
        to: Endpoint,
        payload: &[u8],
    ) -> Result<(), SendError> {
        self.send_udp_from(socket, None, to, payload)
    }

    /// Like `send_udp`, but takes a source address, so that a server can reply from the address that was queried.
    pub fn send_udp_from(
        &mut self,
        socket: UdpSocket,
        source: Option<IpAddr>,
        to: Endpoint,
        payload: &[u8],
    ) -> Result<(), SendError> {
        self.send_datagram(socket, source, None, HOP_LIMIT, to, payload)
    }

    /// Like `send_udp`, with an explicit interface and hop limit.
    pub fn send_udp_on(
        &mut self,
        socket: UdpSocket,
        interface: usize,
        hop_limit: u8,
        to: Endpoint,
        payload: &[u8],
    ) -> Result<(), SendError> {
        self.send_datagram(socket, None, Some(interface), hop_limit, to, payload)
    }

    fn send_datagram(
        &mut self,
        socket: UdpSocket,
        source: Option<IpAddr>,
        interface: Option<usize>,
        hop_limit: u8,
        to: Endpoint,
        payload: &[u8],
    ) -> Result<(), SendError> {
        let local = self.stack.udp.local_binding(socket);
        let (tenant, address, port) = local.ok_or(SendError::Unreachable)?;
        let path = self.path(tenant, source.or(address), to.address, interface);
        let path = path.ok_or(SendError::Unreachable)?;
        let content = IpParameters {
            hop_limit,
            ..IpParameters::new(protocol::UDP, UDP_HEADER_BYTES + payload.len())
        };
        if content.bytes > usize::from(u16::MAX) {
            return Err(SendError::TooLarge);
        }
        self.send_packet(&path, content, &mut |bytes| {
            write_udp(bytes, port, to.port, payload);
        })?;
        if let Some(socket) = self.stack.udp.sockets.get_mut(socket) {
            socket.counters.sent += 1;
        }
        Ok(())
    }

    /// Dequeues the oldest datagram without copying. Pass it to `release_udp` afterwards.
    pub fn take_udp(&mut self, socket: UdpSocket) -> Option<Datagram> {
        self.stack.udp.sockets.get_mut(socket)?.queue.pop_front()
    }

    /// Recycles the datagram's buffer.
    pub fn release_udp(&mut self, datagram: Datagram) {
        invariant!(self.stack.udp.held > 0, "a datagram was released twice");
        self.stack.udp.held -= 1;
        self.recycle(datagram.buffer);
    }

    pub fn close_udp(&mut self, socket: UdpSocket) {
        while let Some(datagram) = self.take_udp(socket) {
            self.release_udp(datagram);
        }
        self.stack.udp.close(socket);
    }
}
