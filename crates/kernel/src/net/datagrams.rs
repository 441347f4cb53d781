//! UDP for services: bind, send, take, release, close.

use super::dhcp::write_udp;
use super::ip::HOP_LIMIT;
use super::tx::{IpParameters, Tx};
use super::udp::{Datagram, UdpError, UdpSocket};
use core::net::IpAddr;
use rayos_base::tenant::Tenant;
use rayos_socket::packet::{Endpoint, protocol};
use rayos_tcp::segment::SendError;

const UDP_HEADER_BYTES: usize = 8;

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

    /// Like `send_udp`, with a source address, for replying from the address that was queried.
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
        let local = self.stack.udp.local(socket);
        let (tenant, address, port) = local.ok_or(SendError::Unreachable)?;
        let path = self.path(tenant, source.or(address), to.address, interface);
        let path = path.ok_or(SendError::Unreachable)?;
        let content = IpParameters {
            protocol: protocol::UDP,
            hop_limit,
            ecn: 0,
            bytes: UDP_HEADER_BYTES + payload.len(),
        };
        if content.bytes > usize::from(u16::MAX) {
            return Err(SendError::TooLarge);
        }
        self.send_packet(&path, content, &mut |bytes| {
            write_udp(bytes, port, to.port, payload);
        })?;
        self.stack.udp.on_sent(socket, payload.len());
        Ok(())
    }

    /// Dequeues the oldest datagram without copying. Pass it to `release_udp` afterwards.
    pub fn take_udp(&mut self, socket: UdpSocket) -> Option<Datagram> {
        self.stack.udp.take(socket)
    }

    /// Recycles the datagram's buffer.
    pub fn release_udp(&mut self, datagram: Datagram) {
        self.stack.udp.on_released();
        self.recycle(datagram.buffer);
    }

    pub fn close_udp(&mut self, socket: UdpSocket) {
        while let Some(datagram) = self.take_udp(socket) {
            self.release_udp(datagram);
        }
        self.stack.udp.close(socket);
    }
}
