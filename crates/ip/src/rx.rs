//! The receive path: from a frame to its protocol, without copying.

use super::counters::DropReason;
use super::icmp::IcmpError;
use super::interface::{Interface, LOOPBACK, Medium};
use super::limits::LOOPBACK_FRAMES_MAX;
use super::nics::NIC_COUNT;
use super::reassembly::FragmentOutcome;
use super::stack::ETHERNET_HEADER_BYTES;
use super::transport::{self, TransportHeader};
use super::tx::{IpParameters, Tx};
use super::udp::{Datagram, UdpSocket};
use core::net::IpAddr;
use core::ops::Range;
use rayos_base::limits::FRAMES_PER_TICK_MAX;
use rayos_base::network_port::ChecksumStatus;
use rayos_base::tenant::Tenant;
use rayos_firewall::Verdict;
use rayos_socket::address::is_valid_source;
use rayos_socket::ip::{Fragment, IpError, IpHeader};
use rayos_socket::packet::{Direction, Endpoint, protocol};
use rayos_socket::packet_buffer::PacketBuffer;
use rayos_tcp::segment::IncomingSegment;
use rayos_tcp::{Flow, Tcp};
use smoltcp::wire::{EthernetAddress, EthernetFrame, EthernetProtocol, TcpPacket, TcpSeqNumber};

const TCP_HEADER_BYTES: usize = 20;

/// Where and how a packet arrived.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Ingress {
    pub interface: usize,
    pub tenant: Tenant,
    /// The source of the frame.
    pub from: EthernetAddress,
    /// Whether the destination is multicast or broadcast.
    pub is_multicast: bool,
    /// Whether the checksums are known to be valid.
    pub is_checksum_valid: bool,
}

impl Ingress {
    /// Describes the arrival of a packet that the stack itself has built. Such a packet has no source MAC address.
    pub(super) const fn internal(interface: usize, tenant: Tenant) -> Self {
        Self {
            interface,
            tenant,
            from: EthernetAddress([0; 6]),
            is_multicast: false,
            is_checksum_valid: true,
        }
    }
}

/// What to do with a received packet's buffer.
pub(super) enum Disposition {
    Recycle,
    /// Queue the buffer on a UDP socket.
    Enqueue(UdpDelivery),
}

pub(super) struct UdpDelivery {
    socket: UdpSocket,
    endpoints: (Endpoint, Endpoint),
    window: Range<usize>,
}

/// The receive path; borrows all state that an incoming frame can affect.
pub struct Rx<'a> {
    pub tx: Tx<'a>,
    pub tcp: &'a mut Tcp,
}

impl Rx<'_> {
    /// Reads the NICs round-robin. Returns whether frames may be left in one.
    pub fn receive_from_nics(&mut self) -> bool {
        let mut is_empty = [false; NIC_COUNT];
        for frames in 0..FRAMES_PER_TICK_MAX {
            if !is_empty.contains(&false) || self.tx.stack.udp.should_pause_receive(frames) {
                break;
            }
            for (index, is_empty) in is_empty.iter_mut().enumerate() {
                if *is_empty {
                    continue;
                }
                let Some(port) = self.tx.nics.port(index) else {
                    *is_empty = true;
                    continue;
                };
                let Some(frame) = port.receive() else {
                    *is_empty = true;
                    continue;
                };
                let vm_nics = &mut self.tx.stack.vm_nics;
                if !vm_nics.is_empty() && vm_nics.deliver(index, frame.bytes(), frame.pending) {
                    port.recycle(frame);
                    continue;
                }
                self.on_buffer(index, PacketBuffer::from_nic(index, frame));
            }
        }
        is_empty.contains(&false)
    }

    pub fn receive_from_loopback(&mut self) {
        for _ in 0..LOOPBACK_FRAMES_MAX {
            match self.tx.stack.loopback.pop_front() {
                Some((tenant, buffer)) => self.on_loopback(tenant, buffer),
                None => break,
            }
        }
    }

    /// Delivers a frame to every interface on the port that accepts it.
    pub fn on_buffer(&mut self, port: usize, buffer: PacketBuffer) {
        let mut recipient = self.next_recipient(port, LOOPBACK + 1, &buffer);
        if recipient.is_none() {
            self.count_stray(port, buffer.bytes());
        }
        while let Some(ingress) = recipient {
            recipient = self.next_recipient(port, ingress.interface + 1, &buffer);
            match self.on_ethernet(&ingress, buffer.bytes()) {
                Disposition::Recycle => {}
                Disposition::Enqueue(delivery) if recipient.is_some() => {
                    self.enqueue_udp_copy(&ingress, delivery, &buffer);
                }
                Disposition::Enqueue(delivery) => {
                    return self.enqueue_udp(&ingress, delivery, buffer);
                }
            }
        }
        self.tx.recycle(buffer);
    }

    /// Finds the first interface that accepts the frame, searching from index `next`.
    fn next_recipient(&self, port: usize, next: usize, buffer: &PacketBuffer) -> Option<Ingress> {
        let frame = EthernetFrame::new_checked(buffer.bytes()).ok()?;
        let to = frame.dst_addr();
        let from = frame.src_addr();
        let accepts = |iface: &Interface| {
            iface.medium == Medium::Port(port) && iface.is_up && iface.accepts_mac(to)
        };
        let mut interfaces = self.tx.stack.interfaces.iter();
        let (index, iface) = interfaces.find(|(index, iface)| *index >= next && accepts(iface))?;
        Some(Ingress {
            interface: index,
            tenant: iface.tenant,
            from,
            is_multicast: to.is_multicast(),
            is_checksum_valid: buffer.checksum_status() == ChecksumStatus::Trusted,
        })
    }

    /// Counts the drop of a frame that no interface accepts. The drop is attributed to the port's first interface.
    fn count_stray(&mut self, port: usize, bytes: &[u8]) {
        let interfaces = &self.tx.stack.interfaces;
        let is_on_port = |iface: &Interface| iface.medium == Medium::Port(port);
        let found = interfaces.iter().find(|(_, iface)| is_on_port(iface));
        let found = found.map(|(index, _)| index);
        let reason = if bytes.len() < ETHERNET_HEADER_BYTES {
            DropReason::Frame
        } else {
            DropReason::NotForUs
        };
        if let Some(index) = found {
            self.drop_at(index, reason);
        }
    }

    pub(super) fn drop_at(&mut self, interface: usize, reason: DropReason) {
        let stack = &mut self.tx.stack;
        stack.count_drop(interface, Direction::In, reason);
    }

    fn on_ethernet(&mut self, ingress: &Ingress, bytes: &[u8]) -> Disposition {
        let tx = &mut self.tx;
        if !tx.admission.admit_received(tx.now, ingress.tenant, bytes) {
            self.drop_at(ingress.interface, DropReason::Quota);
            return Disposition::Recycle;
        }
        let iface = &mut self.tx.stack.interfaces[ingress.interface];
        iface.counters.received_frames += 1;
        iface.counters.received_bytes += bytes.len() as u64;
        if ingress.from == iface.mac || !ingress.from.is_unicast() {
            iface.counters.received_drops.increment(DropReason::Source);
            return Disposition::Recycle;
        }
        match EthernetFrame::new_unchecked(bytes).ethertype() {
            EthernetProtocol::Arp => self.on_arp(ingress, &bytes[ETHERNET_HEADER_BYTES..]),
            EthernetProtocol::Ipv4 | EthernetProtocol::Ipv6 => {
                return self.on_ip(ingress, bytes, ETHERNET_HEADER_BYTES);
            }
            _ => self.drop_at(ingress.interface, DropReason::Frame),
        }
        Disposition::Recycle
    }

    /// Handles a frame that the machine has sent to itself.
    pub fn on_loopback(&mut self, tenant: Tenant, buffer: PacketBuffer) {
        let ingress = Ingress::internal(LOOPBACK, tenant);
        let counters = &mut self.tx.stack.interfaces[LOOPBACK].counters;
        counters.received_frames += 1;
        counters.received_bytes += buffer.bytes().len() as u64;
        let disposition = self.on_ip(&ingress, buffer.bytes(), ETHERNET_HEADER_BYTES);
        self.dispose(&ingress, disposition, buffer);
    }

    fn dispose(&mut self, ingress: &Ingress, disposition: Disposition, buffer: PacketBuffer) {
        match disposition {
            Disposition::Recycle => self.tx.recycle(buffer),
            Disposition::Enqueue(delivery) => self.enqueue_udp(ingress, delivery, buffer),
        }
    }

    /// Handles the IP packet at offset `start` in `bytes`.
    pub(super) fn on_ip(&mut self, ingress: &Ingress, bytes: &[u8], start: usize) -> Disposition {
        let packet = bytes.get(start..).unwrap_or_default();
        let is_ipv6 = packet.first().is_some_and(|first| first >> 4 == 6);
        let protocols = &mut self.tx.stack.protocols;
        let counters = if is_ipv6 {
            &mut protocols.ipv6
        } else {
            &mut protocols.ipv4
        };
        counters.received += 1;

        let header = match IpHeader::parse(packet) {
            Ok(header) => header,
            Err(error) => {
                counters.errors += 1;
                self.on_ip_error(ingress, packet, error);
                return Disposition::Recycle;
            }
        };

        if self.maybe_divert(ingress, &header, packet) {
            return Disposition::Recycle;
        }

        let mut ingress = *ingress;
        let continued = self.continued_cluster_flow(&ingress, &header, packet);
        match self.check_addresses(&mut ingress, &header) {
            None => {}
            // A former holder of the cluster's address finishes its connections.
            Some(DropReason::NotForUs) if continued.is_some() => {}
            Some(reason) => {
                self.drop_at(ingress.interface, reason);
                return Disposition::Recycle;
            }
        }

        if let Some(flow) = continued
            && self.maybe_forward_to_predecessor(&ingress, &header, packet, flow)
        {
            return Disposition::Recycle;
        }
        if let Some(fragment) = header.fragment {
            self.on_fragment(&ingress, &header, fragment, packet);
            return Disposition::Recycle;
        }
        self.on_packet(&ingress, &header, bytes, start)
    }

    fn on_ip_error(&mut self, ingress: &Ingress, packet: &[u8], error: IpError) {
        let reason = match error {
            IpError::Checksum => DropReason::Checksum,
            _ => DropReason::Malformed,
        };
        self.drop_at(ingress.interface, reason);
        if let IpError::Parameter { code, pointer } = error {
            let error = IcmpError::ParameterProblem { code, pointer };
            self.tx.send_icmp_error(ingress, packet, error);
        }
    }

    /// Returns a drop reason if the source or destination is unacceptable. Sets `is_multicast` for group destinations.
    fn check_addresses(&self, ingress: &mut Ingress, header: &IpHeader) -> Option<DropReason> {
        if ingress.interface == LOOPBACK {
            return None;
        }
        let interface = self.tx.stack.interfaces.get(ingress.interface)?;
        let source = header.source;
        let destination = header.destination;

        // DHCP and duplicate address detection send without a source address.
        let is_unspecified = source.is_unspecified();
        let may_be_unspecified = match header.protocol {
            protocol::UDP => destination.is_ipv4(),
            protocol::ICMPV6 => destination.is_multicast(),
            _ => false,
        };
        // A segment that we sent is forwarded back to us if its destination address has just moved to this node.
        let is_floating = header.protocol == protocol::TCP
            && interface.floating.contains(&destination)
            && !self.tx.stack.cluster.configured().contains(&destination);
        let is_source_valid = if is_unspecified {
            may_be_unspecified
        } else if is_floating {
            is_valid_source(source)
        } else {
            is_valid_source(source) && !interface.has_address(source)
        };
        if !is_source_valid || destination.is_loopback() {
            return Some(DropReason::Source);
        }

        if interface.is_in_group(destination) {
            ingress.is_multicast = true;
            return None;
        }
        if interface.has_address(destination) {
            return None;
        }

        // A DHCP offer comes to an address that we do not have yet.
        let is_for_client = header.protocol == protocol::UDP && destination.is_ipv4();
        if is_for_client && !ingress.is_multicast && !destination.is_multicast() {
            None
        } else {
            Some(DropReason::NotForUs)
        }
    }

    pub(super) fn on_fragment(
        &mut self,
        ingress: &Ingress,
        header: &IpHeader,
        fragment: Fragment,
        packet: &[u8],
    ) {
        let now = self.tx.now;
        let index = ingress.interface;
        let stack = &mut self.tx.stack;
        let evicted = stack
            .reassembly
            .evict_if_full(index, header, fragment, &stack.pools.long);
        if let Some(evicted) = evicted {
            stack.count_drop(evicted.interface, Direction::In, DropReason::FragmentFull);
            if let Some(buffer) = evicted.buffer {
                self.tx.recycle(buffer);
            }
        }

        let payload = packet.get(header.payload_start..header.end);
        let payload = payload.unwrap_or_default();
        let stack = &mut self.tx.stack;
        let memory = &mut stack.pools.long;
        let outcome = stack
            .reassembly
            .on_fragment(now, index, header, fragment, payload, memory);

        match outcome {
            FragmentOutcome::Incomplete => {}
            FragmentOutcome::NoMemory => self.drop_at(index, DropReason::FragmentFull),
            FragmentOutcome::Invalid(buffer) => {
                self.drop_at(index, DropReason::Fragment);
                if let Some(buffer) = buffer {
                    self.tx.recycle(buffer);
                }
            }
            FragmentOutcome::Complete(buffer) => self.on_reassembled(ingress, buffer),
        }
    }

    fn on_reassembled(&mut self, ingress: &Ingress, buffer: PacketBuffer) {
        let disposition = match IpHeader::parse(buffer.bytes()) {
            // Parse again, because some headers are visible only after reassembly.
            Ok(header) if header.fragment.is_none() => {
                // The device cannot verify the checksum of a fragmented packet.
                let ingress = Ingress {
                    is_checksum_valid: false,
                    ..*ingress
                };
                self.on_packet(&ingress, &header, buffer.bytes(), 0)
            }
            _ => {
                self.drop_at(ingress.interface, DropReason::Malformed);
                Disposition::Recycle
            }
        };
        self.dispose(ingress, disposition, buffer);
    }

    fn on_packet(
        &mut self,
        ingress: &Ingress,
        header: &IpHeader,
        bytes: &[u8],
        start: usize,
    ) -> Disposition {
        let packet = bytes.get(start..start + header.end).unwrap_or_default();
        let payload = packet.get(header.payload_start..).unwrap_or_default();
        let Some(parsed) = TransportHeader::parse(header.protocol, payload) else {
            self.count_transport(header.protocol, true);
            self.drop_at(ingress.interface, DropReason::Malformed);
            return Disposition::Recycle;
        };

        let payload = payload.get(..parsed.bytes).unwrap_or_default();
        if !ingress.is_checksum_valid && !transport::verify_checksum(header, payload) {
            self.count_transport(header.protocol, true);
            self.drop_at(ingress.interface, DropReason::Checksum);
            return Disposition::Recycle;
        }

        if self.maybe_hook(ingress, header, packet) {
            return Disposition::Recycle;
        }
        self.count_transport(header.protocol, false);

        let addresses = (header.source, header.destination);
        let facts = parsed.packet_info(
            Direction::In,
            ingress.interface,
            ingress.tenant,
            addresses,
            header.protocol,
            header.end,
        );

        let (local, remote) = parsed.endpoints(header.destination, header.source);
        let flow = Flow::new(ingress.tenant, local, remote);
        let is_connected = || self.tcp.has_flow(flow);
        let firewall = &mut self.tx.stack.firewall;
        match firewall.check(self.tx.now, &facts, is_connected) {
            Verdict::Allow => {}
            verdict => {
                self.drop_at(ingress.interface, DropReason::Firewall);
                if verdict == Verdict::Reject {
                    self.reject(ingress, header, packet, &parsed);
                }
                return Disposition::Recycle;
            }
        }

        let at = start + header.payload_start;
        self.dispatch(ingress, header, packet, &parsed, at)
    }

    fn count_transport(&mut self, number: u8, is_error: bool) {
        let protocols = &mut self.tx.stack.protocols;
        let counters = match number {
            protocol::ICMP => &mut protocols.icmp,
            protocol::ICMPV6 => &mut protocols.icmpv6,
            protocol::UDP => &mut protocols.udp,
            protocol::TCP => &mut protocols.tcp,
            _ => return,
        };
        counters.received += 1;
        if is_error {
            counters.errors += 1;
        }
    }

    /// Passes a packet to its protocol handler. `at` is the offset of the transport header in the frame.
    fn dispatch(
        &mut self,
        ingress: &Ingress,
        header: &IpHeader,
        packet: &[u8],
        parsed: &TransportHeader,
        at: usize,
    ) -> Disposition {
        let payload = packet.get(header.payload_start..).unwrap_or_default();
        let payload = payload.get(..parsed.bytes).unwrap_or_default();
        let (local, remote) = parsed.endpoints(header.destination, header.source);

        match header.protocol {
            protocol::ICMP | protocol::ICMPV6 => self.on_icmp(ingress, header, payload),
            protocol::TCP if ingress.is_multicast => {
                self.drop_at(ingress.interface, DropReason::NoListener);
            }
            protocol::TCP => {
                let (head, data) = payload.split_at(parsed.header_bytes.min(payload.len()));
                self.tcp.on_segment(
                    self.tx.now,
                    &IncomingSegment {
                        flow: Flow::new(ingress.tenant, local, remote),
                        header: head,
                        payload: data,
                    },
                );
            }
            protocol::UDP => {
                let data = payload.get(parsed.header_bytes..).unwrap_or_default();
                let window = at + parsed.header_bytes..at + parsed.bytes;
                return self.on_udp(ingress, packet, (local, remote), data, window);
            }
            _ => {
                self.drop_at(ingress.interface, DropReason::NoListener);
                let pointer = header.protocol_offset;
                self.tx.send_icmp_error(
                    ingress,
                    packet,
                    IcmpError::ProtocolUnreachable { pointer },
                );
            }
        }
        Disposition::Recycle
    }

    fn on_udp(
        &mut self,
        ingress: &Ingress,
        packet: &[u8],
        endpoints: (Endpoint, Endpoint),
        data: &[u8],
        window: Range<usize>,
    ) -> Disposition {
        let (local, remote) = endpoints;
        let is_dhcp = local.port == rayos_dhcp::CLIENT_PORT && ingress.interface != LOOPBACK;
        if is_dhcp && let IpAddr::V4(address) = remote.address {
            let sender = rayos_dhcp::DhcpSource {
                hardware_address: ingress.from.0,
                address,
            };
            let input = rayos_dhcp::DhcpInput::Datagram {
                bytes: data,
                sender,
            };
            if self.step_dhcp(ingress.interface, input) {
                return Disposition::Recycle;
            }
        }

        let is_ours = ingress.interface == LOOPBACK
            || ingress.is_multicast
            || self.tx.stack.interfaces[ingress.interface].has_address(local.address);
        if !is_ours {
            self.drop_at(ingress.interface, DropReason::NotForUs);
            return Disposition::Recycle;
        }

        match self.tx.stack.udp.find_bound(ingress.tenant, local) {
            Some(socket) => Disposition::Enqueue(UdpDelivery {
                socket,
                endpoints,
                window,
            }),
            None => {
                self.drop_at(ingress.interface, DropReason::NoListener);
                self.tx
                    .send_icmp_error(ingress, packet, IcmpError::PortUnreachable);
                Disposition::Recycle
            }
        }
    }

    /// Queues the buffer on its socket.
    fn enqueue_udp(&mut self, ingress: &Ingress, delivery: UdpDelivery, buffer: PacketBuffer) {
        let index = ingress.interface;
        let (local, remote) = delivery.endpoints;
        let datagram = Datagram {
            local,
            remote,
            interface: index,
            buffer,
            window: delivery.window,
        };
        if let Err(datagram) = self.tx.stack.udp.deliver(delivery.socket, datagram) {
            self.drop_at(index, DropReason::QueueFull);
            self.tx.recycle(datagram.buffer);
        }
    }

    /// Queues a copy of the buffer on its socket, because other interfaces still need the frame.
    fn enqueue_udp_copy(
        &mut self,
        ingress: &Ingress,
        delivery: UdpDelivery,
        buffer: &PacketBuffer,
    ) {
        let bytes = buffer.bytes();
        match self.tx.stack.pools.take(bytes.len()) {
            Some(mut copy) => {
                copy.bytes_mut().copy_from_slice(bytes);
                self.enqueue_udp(ingress, delivery, copy);
            }
            None => self.drop_at(ingress.interface, DropReason::QueueFull),
        }
    }

    /// Answers a rejected packet with a reset if it is TCP, and with an ICMP error otherwise.
    pub(super) fn reject(
        &mut self,
        ingress: &Ingress,
        header: &IpHeader,
        packet: &[u8],
        parsed: &TransportHeader,
    ) {
        if header.protocol != protocol::TCP {
            self.tx
                .send_icmp_error(ingress, packet, IcmpError::Prohibited);
            return;
        }

        let payload = packet.get(header.payload_start..).unwrap_or_default();
        let Ok(segment) = TcpPacket::new_checked(payload) else {
            return;
        };
        if segment.rst() || ingress.is_multicast || !self.tx.may_send_error() {
            return;
        }
        let Some(path) = self
            .tx
            .reply_path(ingress, header.destination, header.source)
        else {
            return;
        };

        let content = IpParameters::new(protocol::TCP, TCP_HEADER_BYTES);
        let from = parsed.destination_port;
        let to = parsed.source_port;
        self.tx.send_best_effort(&path, content, &mut |bytes| {
            bytes.fill(0);
            let mut reset = TcpPacket::new_unchecked(bytes);
            reset.set_header_len(TCP_HEADER_BYTES as u8);
            reset.set_src_port(from);
            reset.set_dst_port(to);
            reset.set_rst(true);
            // Build the reset in the same way as for a closed port (RFC 9293 3.10.7.1).
            if segment.ack() {
                reset.set_seq_number(segment.ack_number());
            } else {
                let length = segment.segment_len();
                reset.set_seq_number(TcpSeqNumber(0));
                reset.set_ack_number(segment.seq_number() + length);
                reset.set_ack(true);
            }
        });
    }
}
