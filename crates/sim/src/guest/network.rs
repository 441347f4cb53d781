//! The guest's network card (virtio 1.2, 5.1), and the network namespace of each container.
//!
//! A container sends everything to its gateway, without ARP. If it has an address on the LAN, it also answers the hosts
//! there, through a VLAN on the same card. It has no DHCP client, so that address must be fixed.

use super::tcp::{Connection, TcpState, reset_for};
use super::vcpu::Cpu;
use super::virtio::{Device, Queue};
use rayos_init_protocol::NetworkSpec;
use rayos_vmm::devices::VmDeviceKind;
use serde::{Deserialize, Serialize};
use smoltcp::phy::ChecksumCapabilities;
use smoltcp::wire::{
    ArpOperation, ArpPacket, ArpRepr, EthernetAddress, IpProtocol, Ipv4Packet, Ipv4Repr,
    TcpControl, TcpPacket, TcpRepr, UdpPacket, UdpRepr,
};
use std::collections::{BTreeMap, VecDeque};
use std::net::{Ipv4Addr, SocketAddrV4};

const VIRTIO_HEADER_BYTES: usize = 12;
const ETHER_TYPE_IPV4: [u8; 2] = [8, 0];
const ETHER_TYPE_ARP: [u8; 2] = [8, 6];
const ETHER_TYPE_VLAN: [u8; 2] = [0x81, 0];
const DNS_PORT: u16 = 53;
const EPHEMERAL_PORT_MIN: u16 = 32_768;

#[derive(Serialize, Deserialize)]
pub(super) struct Card {
    rx: Queue,
    tx: Queue,
    unsent: VecDeque<Vec<u8>>,
}

impl Card {
    pub fn start(cpu: &mut Cpu) -> Self {
        let [rx, tx] = Device::fixed(VmDeviceKind::Network).start(cpu, 0, [0, 1]);
        Self {
            rx,
            tx,
            unsent: VecDeque::new(),
        }
    }

    pub fn receive(&mut self, cpu: &mut Cpu) -> Option<Vec<u8>> {
        while self.tx.take(cpu).is_some() {}
        Some(self.rx.take(cpu)?.split_off(VIRTIO_HEADER_BYTES))
    }

    pub fn transmit(&mut self, cpu: &mut Cpu) {
        while self.tx.has_room()
            && let Some(frame) = self.unsent.pop_front()
        {
            self.tx.add(cpu, frame, 0);
        }
        self.tx.notify(cpu);
        self.rx.refill(cpu);
    }
}

/// The way to a peer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum NextHop {
    Gateway,
    Lan([u8; 6]),
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct SocketId {
    pub local: SocketAddrV4,
    pub remote: SocketAddrV4,
    next_hop: NextHop,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Namespace {
    spec: NetworkSpec,
    pub listeners: Vec<u16>,
    /// A connection is gone once it has ended.
    pub connections: BTreeMap<SocketId, Connection>,
    /// The name server's answers, by the port of the query. `None` means that the name has no address.
    pub resolved: BTreeMap<u16, Option<Ipv4Addr>>,
    /// A counter for ports and initial sequence numbers.
    next_number: u32,
}

impl Namespace {
    pub const fn new(spec: NetworkSpec, random: u32) -> Self {
        Self {
            spec,
            listeners: Vec::new(),
            connections: BTreeMap::new(),
            resolved: BTreeMap::new(),
            next_number: random,
        }
    }

    fn lan_address(&self) -> Option<Ipv4Addr> {
        Some(self.spec.lan?.fixed?.address.into())
    }

    fn new_socket(&mut self, remote: SocketAddrV4) -> SocketId {
        self.next_number = self.next_number.wrapping_add(1);
        let port = self.next_number as u16 | EPHEMERAL_PORT_MIN;
        SocketId {
            local: SocketAddrV4::new(self.spec.address.into(), port),
            remote,
            next_hop: NextHop::Gateway,
        }
    }

    pub fn connect(&mut self, remote: SocketAddrV4) -> SocketId {
        let id = self.new_socket(remote);
        let connection = Connection::connect(self.next_number.reverse_bits());
        self.connections.insert(id, connection);
        id
    }

    pub fn abort(&mut self, card: &mut Card, id: SocketId) {
        if let Some(mut connection) = self.connections.remove(&id) {
            send_segment(card, &self.spec, id, connection.abort());
        }
    }

    /// Asks for the name's IPv4 address (RFC 1035, 4.1), and returns the key of the answer in `resolved`.
    pub fn resolve(&mut self, card: &mut Card, name: &str) -> u16 {
        let header = [0, 0, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
        let mut query = Vec::from(header);
        for label in name.split('.').chain([""]) {
            query.push(label.len() as u8);
            query.extend(label.bytes());
        }
        query.extend([0, 1, 0, 1]);

        let id = self.new_socket(SocketAddrV4::new(self.spec.gateway.into(), DNS_PORT));
        let udp = UdpRepr {
            src_port: id.local.port(),
            dst_port: DNS_PORT,
        };
        let mut datagram = vec![0; udp.header_len() + query.len()];
        udp.emit(
            &mut UdpPacket::new_unchecked(&mut datagram),
            &(*id.local.ip()).into(),
            &(*id.remote.ip()).into(),
            query.len(),
            |payload| payload.copy_from_slice(&query),
            &ChecksumCapabilities::default(),
        );
        send_packet(card, &self.spec, id, IpProtocol::Udp, &datagram);
        id.local.port()
    }

    /// Tells the hosts of the LAN where the container's address is, if it has one. Returns whether it has.
    pub fn maybe_announce(&self, card: &mut Card) -> bool {
        let Some(own) = self.lan_address() else {
            return false;
        };
        self.send_arp(card, ArpOperation::Request, EthernetAddress::BROADCAST, own);
        true
    }

    fn send_arp(
        &self,
        card: &mut Card,
        operation: ArpOperation,
        to: EthernetAddress,
        target: Ipv4Addr,
    ) {
        let (Some(lan), Some(own)) = (self.spec.lan, self.lan_address()) else {
            return;
        };
        let arp = ArpRepr::EthernetIpv4 {
            operation,
            source_hardware_addr: EthernetAddress(lan.mac),
            source_protocol_addr: own,
            target_hardware_addr: to,
            target_protocol_addr: target,
        };
        let mut packet = vec![0; arp.buffer_len()];
        arp.emit(&mut ArpPacket::new_unchecked(&mut packet));
        send_frame(
            card,
            &self.spec,
            NextHop::Lan(to.0),
            ETHER_TYPE_ARP,
            &packet,
        );
    }

    /// Handles a frame if it is for this container. Returns whether that has answered an ARP request.
    pub fn on_frame(&mut self, card: &mut Card, frame: &[u8]) -> bool {
        let Some((next_hop, ether_type, packet)) = self.parse_frame(frame) else {
            return false;
        };
        if ether_type == ETHER_TYPE_IPV4 {
            self.on_packet(card, next_hop, packet);
        }

        let arp = ArpPacket::new_checked(packet).and_then(|it| ArpRepr::parse(&it));
        let Ok(ArpRepr::EthernetIpv4 {
            operation: ArpOperation::Request,
            source_hardware_addr,
            source_protocol_addr,
            target_protocol_addr,
            ..
        }) = arp
        else {
            return false;
        };
        let is_asked =
            ether_type == ETHER_TYPE_ARP && self.lan_address() == Some(target_protocol_addr);
        if is_asked {
            self.send_arp(
                card,
                ArpOperation::Reply,
                source_hardware_addr,
                source_protocol_addr,
            );
        }
        is_asked
    }

    fn parse_frame<'a>(&self, frame: &'a [u8]) -> Option<(NextHop, [u8; 2], &'a [u8])> {
        let (source, rest) = frame.get(6..)?.split_first_chunk()?;
        let (next_hop, rest) = match rest.strip_prefix(&ETHER_TYPE_VLAN) {
            Some(tagged) => {
                let vlan = self.spec.lan?.vlan.to_be_bytes();
                (NextHop::Lan(*source), tagged.strip_prefix(&vlan)?)
            }
            None => (NextHop::Gateway, rest),
        };
        let (ether_type, packet) = rest.split_first_chunk()?;
        Some((next_hop, *ether_type, packet))
    }

    fn on_packet(&mut self, card: &mut Card, next_hop: NextHop, packet: &[u8]) -> Option<()> {
        let checksums = ChecksumCapabilities::default();
        let packet = Ipv4Packet::new_checked(packet).ok()?;
        let ip = Ipv4Repr::parse(&packet, &checksums).ok()?;
        let own = match next_hop {
            NextHop::Gateway => self.spec.address.into(),
            NextHop::Lan(_) => self.lan_address()?,
        };
        if ip.dst_addr != own {
            return None;
        }

        if ip.next_header == IpProtocol::Udp {
            let datagram = UdpPacket::new_checked(packet.payload()).ok()?;
            // If there is an answer, its address is the end of the message.
            let message = datagram.payload();
            let has_answer = message.get(6..8)? != [0, 0];
            let address = message.last_chunk::<4>().filter(|_| has_answer);
            self.resolved
                .insert(datagram.dst_port(), address.copied().map(Ipv4Addr::from));
            return Some(());
        }

        let tcp = TcpPacket::new_checked(packet.payload()).ok()?;
        let segment = TcpRepr::parse(&tcp, &ip.src_addr.into(), &own.into(), &checksums).ok()?;
        let id = SocketId {
            local: SocketAddrV4::new(own, segment.dst_port),
            remote: SocketAddrV4::new(ip.src_addr, segment.src_port),
            next_hop,
        };
        self.on_segment(card, id, &segment);
        Some(())
    }

    fn on_segment(&mut self, card: &mut Card, id: SocketId, segment: &TcpRepr) {
        let is_request = segment.control == TcpControl::Syn && segment.ack_number.is_none();
        if let Some(connection) = self.connections.get_mut(&id) {
            connection.on_segment(segment);
            if connection.state == TcpState::Closed {
                self.connections.remove(&id);
            }
        } else if is_request && self.listeners.contains(&id.local.port()) {
            self.next_number = self.next_number.wrapping_add(1);
            let connection = Connection::accept(self.next_number.reverse_bits(), segment);
            self.connections.insert(id, connection);
        } else if segment.control != TcpControl::Rst {
            send_segment(card, &self.spec, id, reset_for(segment));
        }
    }

    pub fn transmit(&mut self, cpu: &mut Cpu, card: &mut Card) {
        self.connections.retain(|id, connection| {
            if let Some(segment) = connection.next_segment(cpu) {
                send_segment(card, &self.spec, *id, segment);
            }
            connection.state != TcpState::Closed
        });
    }
}

fn send_segment(card: &mut Card, spec: &NetworkSpec, id: SocketId, segment: TcpRepr) {
    let segment = TcpRepr {
        src_port: id.local.port(),
        dst_port: id.remote.port(),
        ..segment
    };
    let mut bytes = vec![0; segment.buffer_len()];
    segment.emit(
        &mut TcpPacket::new_unchecked(&mut bytes),
        &(*id.local.ip()).into(),
        &(*id.remote.ip()).into(),
        &ChecksumCapabilities::default(),
    );
    send_packet(card, spec, id, IpProtocol::Tcp, &bytes);
}

fn send_packet(
    card: &mut Card,
    spec: &NetworkSpec,
    id: SocketId,
    protocol: IpProtocol,
    payload: &[u8],
) {
    let ip = Ipv4Repr {
        src_addr: *id.local.ip(),
        dst_addr: *id.remote.ip(),
        next_header: protocol,
        payload_len: payload.len(),
        hop_limit: 64,
    };
    let mut packet = vec![0; ip.buffer_len()];
    let checksums = ChecksumCapabilities::default();
    ip.emit(&mut Ipv4Packet::new_unchecked(&mut packet), &checksums);
    packet.extend(payload);
    send_frame(card, spec, id.next_hop, ETHER_TYPE_IPV4, &packet);
}

fn send_frame(
    card: &mut Card,
    spec: &NetworkSpec,
    next_hop: NextHop,
    ether_type: [u8; 2],
    packet: &[u8],
) {
    let addresses = match (next_hop, spec.lan) {
        (NextHop::Lan(peer), Some(lan)) => [
            &peer[..],
            &lan.mac,
            &ETHER_TYPE_VLAN,
            &lan.vlan.to_be_bytes(),
        ]
        .concat(),
        _ => [spec.gateway_mac, spec.mac].concat(),
    };
    let frame = [
        &[0; VIRTIO_HEADER_BYTES][..],
        &addresses,
        &ether_type,
        packet,
    ];
    card.unsent.push_back(frame.concat());
}
