//! The transmit path: builds packets in place, checks them and submits them.

use super::counters::DropReason;
use super::forwarding::GATEWAY;
use super::handoff::POOL_OWNER;
use super::interface::{LOOPBACK, Medium};
use super::limits::LOOPBACK_FRAMES_MAX;
use super::neighbours::{NeighbourLookup, PendingPacket};
use super::nics::{FrameAdmission, NIC_COUNT, Nics};
use super::stack::{ETHERNET_HEADER_BYTES, Stack};
use super::transport::{self, TransportHeader};
use core::net::IpAddr;
use rayos_base::network_port::{Frame, NicInfo, Offload};
use rayos_base::tenant::Tenant;
use rayos_base::time::Instant;
use rayos_firewall::Verdict;
use rayos_socket::address::multicast_mac;
use rayos_socket::ip::{Fragment, HOP_LIMIT, OutgoingIpHeader};
use rayos_socket::packet::{Direction, protocol};
use rayos_socket::packet_buffer::PacketBuffer;
use rayos_tcp::TcpCloseReason;
use rayos_tcp::segment::SendError;
use smoltcp::wire::{EthernetAddress, EthernetFrame, EthernetProtocol};

/// A handle for sending packets. It borrows the network stack, the NICs and the quotas.
pub struct Tx<'a> {
    pub stack: &'a mut Stack,
    pub nics: &'a mut dyn Nics,
    pub admission: &'a mut dyn FrameAdmission,
    pub now: Instant,
}

/// The link-layer destination of a packet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Hop {
    Loopback,
    /// A MAC address that needs no resolution.
    Direct(EthernetAddress),
    Neighbour(IpAddr),
}

/// The result of a route look-up: interface, addresses, next hop and MTU.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TxPath {
    pub interface: usize,
    pub tenant: Tenant,
    pub source: IpAddr,
    pub destination: IpAddr,
    pub hop: Hop,
    pub mtu: usize,
}

impl TxPath {
    pub(super) const fn ether_type(&self) -> EthernetProtocol {
        match self.destination {
            IpAddr::V4(_) => EthernetProtocol::Ipv4,
            IpAddr::V6(_) => EthernetProtocol::Ipv6,
        }
    }
}

/// The IP header fields that the `TxPath` does not determine.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct IpParameters {
    pub protocol: u8,
    pub hop_limit: u8,
    pub ecn: u8,
    pub bytes: usize,
}

impl IpParameters {
    /// Creates parameters with the default hop limit and without ECN.
    pub const fn new(protocol: u8, bytes: usize) -> Self {
        Self {
            protocol,
            hop_limit: HOP_LIMIT,
            ecn: 0,
            bytes,
        }
    }
}

impl Stack {
    /// Finds the path to `destination`; `on` selects the interface for multicast and link-local addresses.
    pub fn path(
        &self,
        now: Instant,
        tenant: Tenant,
        source: Option<IpAddr>,
        destination: IpAddr,
        on: Option<usize>,
    ) -> Option<TxPath> {
        let interfaces = &self.interfaces;
        if tenant == Tenant::KERNEL && self.container_addresses.contains(&destination) {
            return Some(TxPath {
                interface: LOOPBACK,
                tenant,
                source: source.unwrap_or(GATEWAY.into()),
                destination,
                hop: Hop::Loopback,
                mtu: interfaces.get(LOOPBACK)?.port_mtu,
            });
        }

        // A floating address may migrate, so local clients treat it as if it were on another node.
        let node = self.floating.routes.get(&destination).copied();
        if let Some(owner) = interfaces.find_by_address(tenant, destination) {
            let index = if node.is_some() { owner } else { LOOPBACK };
            let interface = interfaces.get(index)?;
            return Some(TxPath {
                interface: LOOPBACK,
                tenant,
                source: source.or(node).unwrap_or(destination),
                destination,
                hop: Hop::Loopback,
                mtu: interface.mtu().min(interfaces.get(LOOPBACK)?.port_mtu),
            });
        }

        let is_usable = |index: usize| {
            let interface = &interfaces[index];
            let is_chosen = on.is_none_or(|on| on == index);
            let has_source = source.is_none_or(|source| {
                interface.has_address(source) || self.cluster.is_used_on(index, source)
            });
            interface.is_up && interface.tenant == tenant && is_chosen && has_source
        };
        let (index, hop) = match self.cluster.link_to(source, destination) {
            Some(index) if is_usable(index) => (index, Hop::Neighbour(destination)),
            _ => self.next_hop(node.unwrap_or(destination), is_usable)?,
        };

        let interface = interfaces.get(index)?;
        let mtu = interface.mtu_to(destination);
        let path_mtu = self.path_mtus.get(now, destination);
        let gateway = match hop {
            Hop::Neighbour(gateway) => Some(gateway),
            Hop::Loopback | Hop::Direct(_) => None,
        };
        Some(TxPath {
            interface: index,
            tenant,
            source: source.or_else(|| interface.source_address_via(destination, gateway))?,
            destination,
            hop,
            mtu: path_mtu.map_or(mtu, |path_mtu| path_mtu.min(mtu)),
        })
    }

    fn next_hop(
        &self,
        destination: IpAddr,
        is_usable: impl Fn(usize) -> bool,
    ) -> Option<(usize, Hop)> {
        let first_usable = || {
            let uplink = self.uplink_interface().into_iter();
            uplink
                .chain(1..self.interfaces.len())
                .find(|index| is_usable(*index))
        };
        let broadcast = Hop::Direct(EthernetAddress::BROADCAST);
        match destination {
            _ if destination.is_unspecified() => None,
            _ if destination.is_multicast() => {
                Some((first_usable()?, Hop::Direct(multicast_mac(destination))))
            }
            IpAddr::V4(ip) if ip.is_broadcast() => Some((first_usable()?, broadcast)),
            IpAddr::V6(ip) if ip.is_unicast_link_local() => {
                Some((first_usable()?, Hop::Neighbour(destination)))
            }
            _ => {
                let route = self.routes.find(destination, &is_usable);
                if route.is_none_or(|it| it.gateway.is_some())
                    && let Some(index) = self.link_peers.interface_of(destination)
                    && is_usable(index)
                {
                    return Some((index, Hop::Neighbour(destination)));
                }

                let route = route?;
                let interface = self.interfaces.get(route.interface)?;
                let hop = match (route.gateway, destination) {
                    (Some(gateway), _) => Hop::Neighbour(gateway),
                    (None, IpAddr::V4(ip)) if interface.is_broadcast(ip) => broadcast,
                    (None, _) => Hop::Neighbour(destination),
                };
                Some((route.interface, hop))
            }
        }
    }
}

impl Tx<'_> {
    /// Like `Stack::path`, at the current time.
    #[inline]
    pub fn path(
        &self,
        tenant: Tenant,
        source: Option<IpAddr>,
        destination: IpAddr,
        on: Option<usize>,
    ) -> Option<TxPath> {
        self.stack.path(self.now, tenant, source, destination, on)
    }

    pub fn nic_info(&mut self, interface: usize) -> Option<NicInfo> {
        match self.stack.interfaces.get(interface)?.medium {
            Medium::Loopback => None,
            Medium::Port(port) => self.nics.port(port).map(|port| port.info()),
        }
    }

    /// Sends a packet, fragmenting it if it exceeds the path MTU. `fill` writes the transport header and the data.
    pub fn send_packet(
        &mut self,
        path: &TxPath,
        content: IpParameters,
        fill: &mut dyn FnMut(&mut [u8]),
    ) -> Result<(), SendError> {
        let header = self.header(path, &content);
        if header.header_len() + content.bytes > path.mtu && content.protocol != protocol::TCP {
            return self.send_in_fragments(path, content, fill);
        }
        let start = ETHERNET_HEADER_BYTES + header.header_len();
        let mut buffer = self.allocate(path.interface, start + content.bytes)?;
        let frame = buffer.bytes_mut();
        let (head, payload) = frame.split_at_mut(start);
        fill(payload);
        header.emit(&mut head[ETHERNET_HEADER_BYTES..]);
        // Packets on the loopback need no checksum.
        let facts = self.nic_info(path.interface);
        let completes = facts.is_none_or(|facts| facts.has_checksum_offload);
        let addresses = (path.source, path.destination);
        let offload =
            transport::fill_checksum(addresses, content.protocol, payload, start, completes);
        if let Err(error) = self.check_firewall(path, &content, payload) {
            self.recycle(buffer);
            return Err(error);
        }
        self.count_sent(path, content.protocol);
        self.resolve_and_send(path, buffer, offload)
    }

    /// Sends a packet and ignores errors, which are already counted as drops.
    pub fn send_best_effort(
        &mut self,
        path: &TxPath,
        content: IpParameters,
        fill: &mut dyn FnMut(&mut [u8]),
    ) {
        let _ = self.send_packet(path, content, fill);
    }

    pub(super) const fn header(&self, path: &TxPath, content: &IpParameters) -> OutgoingIpHeader {
        OutgoingIpHeader {
            source: path.source,
            destination: path.destination,
            protocol: content.protocol,
            hop_limit: content.hop_limit,
            ecn: content.ecn,
            payload_bytes: content.bytes,
            may_fragment: content.protocol != protocol::TCP,
            fragment: None,
        }
    }

    fn send_in_fragments(
        &mut self,
        path: &TxPath,
        content: IpParameters,
        fill: &mut dyn FnMut(&mut [u8]),
    ) -> Result<(), SendError> {
        let Some(mut whole) = self.stack.pools.long.take(content.bytes) else {
            let is_too_large = content.bytes > self.stack.pools.long.frame_bytes();
            return Err(if is_too_large {
                self.count_drop(path.interface, DropReason::TooLarge)
            } else {
                self.count_drop(path.interface, DropReason::NoFrame)
            });
        };
        fill(whole.bytes_mut());
        let addresses = (path.source, path.destination);
        transport::fill_checksum(addresses, content.protocol, whole.bytes_mut(), 0, false);
        let mut result = self.check_firewall(path, &content, whole.bytes());
        if result.is_ok() {
            self.count_sent(path, content.protocol);
            result = self.emit_fragments(path, &content, whole.bytes());
        }
        self.recycle(whole);
        result
    }

    pub(super) fn emit_fragments(
        &mut self,
        path: &TxPath,
        content: &IpParameters,
        whole: &[u8],
    ) -> Result<(), SendError> {
        let identification = self.stack.next_fragment_id();
        let mut header = self.header(path, content);
        header.fragment = Some(Fragment::default());
        let fragment_bytes = path.mtu.saturating_sub(header.header_len()) & !7;
        if fragment_bytes == 0 {
            return Err(self.count_drop(path.interface, DropReason::TooLarge));
        }
        for (index, fragment_data) in whole.chunks(fragment_bytes).enumerate() {
            let offset = index * fragment_bytes;
            header.payload_bytes = fragment_data.len();
            header.fragment = Some(Fragment {
                identification,
                offset,
                has_more: offset + fragment_data.len() < whole.len(),
            });
            let start = ETHERNET_HEADER_BYTES + header.header_len();
            let mut buffer = self.allocate(path.interface, start + fragment_data.len())?;
            let (head, payload) = buffer.bytes_mut().split_at_mut(start);
            payload.copy_from_slice(fragment_data);
            header.emit(&mut head[ETHERNET_HEADER_BYTES..]);
            self.resolve_and_send(path, buffer, Offload::None)?;
        }
        Ok(())
    }

    pub(super) fn check_firewall(
        &mut self,
        path: &TxPath,
        content: &IpParameters,
        payload: &[u8],
    ) -> Result<(), SendError> {
        let number = content.protocol;
        let Some(parsed) = TransportHeader::parse(number, payload) else {
            return Err(self.count_drop(path.interface, DropReason::Malformed));
        };
        let addresses = (path.source, path.destination);
        let facts = parsed.packet_info(
            Direction::Out,
            path.interface,
            path.tenant,
            addresses,
            number,
            content.bytes,
        );
        // Outgoing segments come from TCP itself, so no connection look-up is needed.
        match self.stack.firewall.check(self.now, &facts, || true) {
            Verdict::Allow => Ok(()),
            Verdict::Deny | Verdict::Reject => {
                Err(self.count_drop(path.interface, DropReason::Firewall))
            }
        }
    }

    /// Counts an outgoing drop, and returns the error to report to the sender.
    pub(super) fn count_drop(&mut self, interface: usize, reason: DropReason) -> SendError {
        self.stack.count_drop(interface, Direction::Out, reason);
        match reason {
            DropReason::TooLarge | DropReason::Malformed => SendError::TooLarge,
            DropReason::Firewall => SendError::Forbidden,
            _ => SendError::Busy,
        }
    }

    pub(super) fn count_sent(&mut self, path: &TxPath, number: u8) {
        let protocols = &mut self.stack.protocols;
        match path.destination {
            IpAddr::V4(_) => protocols.ipv4.sent += 1,
            IpAddr::V6(_) => protocols.ipv6.sent += 1,
        }
        match number {
            protocol::ICMP => protocols.icmp.sent += 1,
            protocol::ICMPV6 => protocols.icmpv6.sent += 1,
            protocol::UDP => protocols.udp.sent += 1,
            protocol::TCP => protocols.tcp.sent += 1,
            _ => {}
        }
    }

    /// Allocates a buffer for sending on the interface.
    pub(super) fn allocate(
        &mut self,
        interface: usize,
        bytes: usize,
    ) -> Result<PacketBuffer, SendError> {
        let buffer = match self.stack.interfaces[interface].medium {
            Medium::Loopback => self.stack.pools.take(bytes),
            Medium::Port(NIC_COUNT..) => {
                let frame = self.stack.handoff.pool.take(bytes);
                frame.map(|frame| PacketBuffer::from_nic(POOL_OWNER, frame))
            }
            Medium::Port(index) => self.nics.port(index).and_then(|port| {
                let mut frame = port.take_frame(bytes)?;
                frame.truncate(bytes);
                if frame.len() < bytes {
                    port.recycle(frame);
                    return None;
                }
                Some(PacketBuffer::from_nic(index, frame))
            }),
        };
        buffer.ok_or_else(|| self.count_drop(interface, DropReason::NoFrame))
    }

    pub fn recycle(&mut self, buffer: PacketBuffer) {
        if let Some((owner, frame)) = self.stack.pools.release(buffer) {
            self.recycle_frame(owner, frame);
        }
    }

    /// Returns a frame to its owner. A port outlives its device, so this works even if the NIC was unplugged.
    #[inline]
    pub fn recycle_frame(&mut self, owner: usize, frame: Frame) {
        if owner == POOL_OWNER {
            self.stack.handoff.pool.put(frame);
        } else if let Some(port) = self.nics.port(owner) {
            port.recycle(frame);
        }
    }

    /// Writes the Ethernet header and submits the packet, or queues it until the next hop is resolved.
    pub fn resolve_and_send(
        &mut self,
        path: &TxPath,
        mut buffer: PacketBuffer,
        offload: Offload,
    ) -> Result<(), SendError> {
        let kind = path.ether_type();
        let own = self.stack.interfaces[path.interface].mac;
        write_ethernet(buffer.bytes_mut(), own, EthernetAddress([0; 6]), kind);

        let neighbour = match path.hop {
            Hop::Loopback => return self.submit(path.interface, path.tenant, buffer, offload),
            Hop::Direct(mac) => {
                set_destination(buffer.bytes_mut(), mac);
                return self.submit(path.interface, path.tenant, buffer, offload);
            }
            Hop::Neighbour(neighbour) => neighbour,
        };

        match self
            .stack
            .neighbours
            .lookup(self.now, path.interface, neighbour)
        {
            NeighbourLookup::Known(mac) => {
                set_destination(buffer.bytes_mut(), mac);
                self.submit(path.interface, path.tenant, buffer, offload)
            }
            NeighbourLookup::Unknown { must_solicit } => {
                let pending = PendingPacket { buffer, offload };
                let displaced = self
                    .stack
                    .neighbours
                    .enqueue(path.interface, neighbour, pending);
                if let Some(displaced) = displaced {
                    self.count_drop(path.interface, DropReason::Neighbour);
                    self.recycle(displaced.buffer);
                }
                if must_solicit {
                    self.solicit_neighbour(path.interface, neighbour, None);
                }
                Ok(())
            }
            NeighbourLookup::Full => {
                self.recycle(buffer);
                // Treat it as packet loss: an immediate retry would fail too.
                self.count_drop(path.interface, DropReason::NeighbourFull);
                Ok(())
            }
        }
    }

    /// Sends a packet whose next hop has been resolved.
    pub(super) fn send_pending(
        &mut self,
        interface: usize,
        mac: EthernetAddress,
        mut pending: PendingPacket,
    ) {
        let tenant = self.stack.interfaces[interface].tenant;
        set_destination(pending.buffer.bytes_mut(), mac);
        // The error can be ignored: `submit` counts the drop, and the original send call has already returned.
        let _ = self.submit(interface, tenant, pending.buffer, pending.offload);
    }

    /// Checks the capability and quota, counts the frame and passes it to the device. This is the last step of a send.
    pub(super) fn submit(
        &mut self,
        interface: usize,
        tenant: Tenant,
        buffer: PacketBuffer,
        offload: Offload,
    ) -> Result<(), SendError> {
        let bytes = buffer.bytes().len();
        let iface = &mut self.stack.interfaces[interface];
        if let Medium::Port(_) = iface.medium
            && !self.admission.admit_sent(self.now, tenant, buffer.bytes())
        {
            self.recycle(buffer);
            return Err(self.count_drop(interface, DropReason::Quota));
        }

        iface.counters.sent_frames += 1;
        iface.counters.sent_bytes += bytes as u64;

        let medium = iface.medium;
        if let Medium::Port(port @ ..NIC_COUNT) = medium
            && !self.stack.vm_nics.is_empty()
            && self.stack.vm_nics.deliver(port, buffer.bytes(), offload)
        {
            self.recycle(buffer);
            return Ok(());
        }

        match (buffer.into_frame(), medium) {
            (Ok((owner, frame)), Medium::Port(port))
                if self.stack.handoff.intercepts(port, owner) =>
            {
                self.stack.handoff.push(port, owner, frame, offload);
                Ok(())
            }
            (Ok((index, frame)), _) => match self.nics.port(index) {
                Some(port) => {
                    port.transmit(frame, offload);
                    Ok(())
                }
                None => Err(self.count_drop(interface, DropReason::LinkDown)),
            },
            (Err(own), _) => {
                if self.stack.loopback.len() == LOOPBACK_FRAMES_MAX {
                    self.recycle(own);
                    return Err(self.count_drop(interface, DropReason::NoFrame));
                }
                self.stack.loopback.push_back((tenant, own));
                Ok(())
            }
        }
    }
}

pub(super) fn write_ethernet(
    frame: &mut [u8],
    source: EthernetAddress,
    destination: EthernetAddress,
    kind: EthernetProtocol,
) {
    let mut frame = EthernetFrame::new_unchecked(frame);
    frame.set_src_addr(source);
    frame.set_dst_addr(destination);
    frame.set_ethertype(kind);
}

fn set_destination(frame: &mut [u8], mac: EthernetAddress) {
    EthernetFrame::new_unchecked(frame).set_dst_addr(mac);
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unreachable {
    /// This node has no route, or no source address.
    NoRoute,
    /// The local firewall blocks the packet.
    Blocked,
    /// A router has no route.
    Network,
    /// Address resolution failed on the destination's link.
    Host,
    /// Nothing is listening on the destination port.
    Port,
    /// A firewall along the path blocks the packet.
    Filtered,
    /// The hop limit expired: the path is too long or has a loop.
    TimeExceeded,
}

impl Unreachable {
    /// Maps an ICMPv4 "destination unreachable" code (RFC 792, RFC 1812 5.2.7.1).
    pub const fn from_icmpv4(code: u8) -> Self {
        match code {
            0 | 5 | 6 | 11 => Self::Network,
            2 | 3 => Self::Port,
            9 | 10 | 13 => Self::Filtered,
            _ => Self::Host,
        }
    }

    /// Maps an ICMPv6 "destination unreachable" code (RFC 4443 3.1).
    pub const fn from_icmpv6(code: u8) -> Self {
        match code {
            0 | 6 => Self::Network,
            1 | 5 => Self::Filtered,
            4 => Self::Port,
            _ => Self::Host,
        }
    }

    /// Converts a send error. Returns `None` if the error does not mean that the destination is unreachable.
    pub const fn from_send_error(error: SendError) -> Option<Self> {
        match error {
            SendError::Unreachable => Some(Self::NoRoute),
            SendError::Forbidden => Some(Self::Blocked),
            SendError::Busy | SendError::TooLarge => None,
        }
    }

    /// Returns the close reason for a TCP connection attempt that fails with this error.
    pub const fn close_reason(self) -> TcpCloseReason {
        match self {
            Self::NoRoute | Self::Network => TcpCloseReason::Unreachable,
            Self::Host | Self::Filtered | Self::TimeExceeded => TcpCloseReason::HostUnreachable,
            Self::Port => TcpCloseReason::Refused,
            Self::Blocked => TcpCloseReason::Forbidden,
        }
    }

    /// The message that `ping` prints.
    pub const fn ping_message(self) -> &'static str {
        match self {
            Self::NoRoute => "network is unreachable",
            Self::Blocked => "blocked by the firewall; see firewall list",
            Self::Network => "destination net unreachable",
            Self::Host => "destination host unreachable",
            Self::Port => "destination port unreachable",
            Self::Filtered => "packet filtered",
            Self::TimeExceeded => "time to live exceeded",
        }
    }
}
