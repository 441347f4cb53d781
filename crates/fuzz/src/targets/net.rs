//! Frames for the network stack, and the protocols on top of UDP.

use crate::{Harness, accepted, messages, padded};
use rayos_base::network_port::NetworkPort;
use rayos_base::time::{Duration, Instant};
use rayos_dns::update::{TsigKey, UpdateRequest};
use rayos_fabric::containers::{
    ClusterRoutes, ContainerRouter, TUNNEL_PORT, TunnelPeer, replica_address,
};
use rayos_fabric::names::NameQuery;
use rayos_fabric::spanning_tree::Bpdu;
use rayos_fabric::tunnel::{CIPHER_TRAILER_BYTES, TunnelCipher};
use rayos_ip::forwarding::{NatTuple, PacketHook, RoutedPacket};
use rayos_ip::mdns;
use rayos_ip::nics::Nics;
use rayos_ip::rx::Rx;
use rayos_kernel::cmdline::Config;
use rayos_kernel::handlers::DeviceHandlers;
use rayos_kernel::net::network::{Network, NetworkConfig};
use rayos_ntp::NtpKey;
use rayos_sim::segment::{Segment, SegmentPort};
use rayos_socket::checksum::{InternetChecksum, checksum};
use rayos_tcp::Tcp;
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};

pub const HARNESSES: &[(&str, Harness)] = &[
    ("frames", frames),
    ("bpdu", |it| accepted(Bpdu::parse(it))),
    ("dhcp", |it| {
        accepted(rayos_dhcp::DhcpMessage::parse(
            it,
            &mut rayos_dhcp::DhcpErrorCounts::default(),
        ))
    }),
    ("dns-query", dns_query),
    ("dns-reply", dns_reply),
    ("mdns", |it| {
        accepted(mdns::message::parse(
            it,
            &rayos_dns::DomainName::parse("node.local")?,
            "node",
        ))
    }),
    ("ntp", ntp_reply),
    ("dns-update-reply", dns_update_reply),
    ("tsig-key", |it| {
        accepted(TsigKey::parse(str::from_utf8(it).ok()?))
    }),
    ("container-tunnel", container_tunnel),
    ("lan-frame", |it| {
        rayos_fabric::containers::claimed_addresses(it).map(drop)
    }),
];

const TCP: u8 = 6;
const UDP: u8 = 17;

fn ntp_reply(input: &[u8]) -> Option<()> {
    let key = NtpKey {
        id: 1,
        bytes: [7; 16],
    };
    assert!(
        rayos_ntp::message::parse_signed(input, 1, Some(&key)).is_err(),
        "forged signature"
    );
    accepted(rayos_ntp::message::parse(input, 1))
}

fn dns_query(input: &[u8]) -> Option<()> {
    let local = NameQuery::parse(input).map(|it| it.build_answer(Some([10, 0, 0, 1].into())));
    rayos_dns::DnsQuestion::parse(input)?.reply(rayos_dns::DnsVerdict::NoSuchName);
    accepted(local)
}

fn dns_update_reply(input: &[u8]) -> Option<()> {
    let key =
        TsigKey::parse("key rayos { algorithm hmac-sha256; secret MDEyMzQ1Njc4OWFiY2RlZg==; };")
            .ok()?;
    let name = rayos_dns::DomainName::parse("_acme-challenge.web.test")?;
    let request = key.sign(UpdateRequest::FindZone(&name), 0x1234, 1_798_774_239);
    accepted(key.verify(&request, input))
}

fn dns_reply(input: &[u8]) -> Option<()> {
    let name = rayos_dns::DomainName::parse("a.test")?;
    let parse = |kind| rayos_dns::message::parse(input, 1, &name, kind);
    accepted(parse(rayos_dns::DnsRecordType::A).or(parse(rayos_dns::DnsRecordType::Aaaa)))
}

struct OnePort(SegmentPort);

impl Nics for OnePort {
    fn port(&mut self, index: usize) -> Option<&mut dyn NetworkPort> {
        (index == 0).then_some(&mut self.0)
    }
}

fn new_network() -> Network {
    let config = Config::parse("ip=10.0.0.1/24 gateway=10.0.0.2 services=echo,discard");
    Network::new(NetworkConfig {
        secret: [7; 32],
        memory_bytes: 16 << 20,
        tcp_buffer_bytes: 1 << 20,
        tls_bytes: 2 << 20,
        flows: rayos_firewall::FlowLimits::MIN,
        uplink: config.uplink,
        address: config.ip,
        gateway: config.gateway,
        lan: None,
        services: config.services,
    })
}

struct NullCipher;

impl TunnelCipher for NullCipher {
    fn seal(&mut self, _: u8, _: &mut [u8]) {}

    fn open(&mut self, _: &mut [u8]) -> Option<()> {
        Some(())
    }
}

/// Each message comes from node 2 through the containers' tunnel: an IP packet, or a datagram that hands flows over.
/// Replica 1 runs on this node, and replica 2 is migrating to it. Returns `Some` if the router has had a flow.
fn container_tunnel(input: &[u8]) -> Option<()> {
    let mut network = new_network();
    let segment = Segment::new(0);
    let mut port = OnePort(segment.add_port("eth0"));
    let mut handlers = DeviceHandlers::new();
    let mut now = Instant::ZERO;

    // Advance time first, so that the node can finish probing its addresses.
    for _ in 0..6 {
        now = now + Duration::from_secs(1);
        port.0.advance(now);
        network.receive(now, &mut port, &mut handlers);
        network.step(now, &mut port, &mut handlers);
        network.transmit(now, &mut port, &mut handlers);
    }

    let outer = NatTuple {
        protocol: UDP,
        from: SocketAddrV4::new(Ipv4Addr::new(10, 0, 0, 2), TUNNEL_PORT),
        to: SocketAddrV4::new(Ipv4Addr::new(10, 0, 0, 1), TUNNEL_PORT),
    };
    let peer = TunnelPeer {
        address: *outer.from.ip(),
        cipher: Box::new(NullCipher),
    };
    let mut router = ContainerRouter::new(16, [7; 16]);
    router.peers.insert(2, peer);
    router.set_routes(ClusterRoutes {
        own_node: 1,
        replicas: [(replica_address(1), 1), (replica_address(2), 2)].into(),
        migrations: [(replica_address(2), 1)].into(),
        ..ClusterRoutes::default()
    });
    let endpoint = router.add_endpoint(replica_address(1), "web")?;
    endpoint.borrow_mut().card = Some([2; 6]);

    let mut tcp = Tcp::new([7; 16], 1 << 20);
    let mut rx = Rx {
        tx: network.tx(now, &mut port, &mut handlers),
        tcp: &mut tcp,
    };
    let mut has_had_flow = false;
    for message in messages(input).take(64) {
        let mut sealed = message.to_vec();
        fix_up_packet(&mut sealed, 0);
        sealed.extend([0; CIPHER_TRAILER_BYTES]);
        router.on_packet(&mut rx, 1, RoutedPacket::new(outer, &[0; 8], &sealed));
        has_had_flow |= !router.connections.entries.is_empty();
        router.step(&mut rx);
    }
    has_had_flow.then_some(())
}

/// Each message is an Ethernet frame without its addresses. An empty message advances time. Returns `Some` if, after
/// the last frame, the node sends the peer an IP packet other than a TCP reset.
fn frames(input: &[u8]) -> Option<()> {
    let mut network = new_network();
    let segment = Segment::new(0);
    let mut port = OnePort(segment.add_port("eth0"));
    let mut peer = segment.add_port("peer");
    let addresses = [port.0.hardware_address(), peer.hardware_address()];

    let mut handlers = DeviceHandlers::new();
    let mut now = Instant::ZERO;
    let mut initial_sequence = 0;
    let mut has_replied = false;

    // Advance time first, so that the node can finish probing its addresses.
    for message in [&[][..]; 6].into_iter().chain(messages(input).take(64)) {
        if let Some((ether_type, packet)) = message.split_at_checked(2) {
            let mut packet = packet.to_vec();
            fix_up_packet(&mut packet, initial_sequence);
            peer.send(&[addresses.as_flattened(), ether_type, &packet].concat());
        }

        let step = Duration::from_millis(if message.is_empty() { 1000 } else { 1 });
        now = now + step;
        port.0.advance(now);
        network.receive(now, &mut port, &mut handlers);
        network.step(now, &mut port, &mut handlers);
        network.transmit(now, &mut port, &mut handlers);

        now = now + step;
        peer.advance(now);
        has_replied = false;
        while let Some(frame) = peer.receive_bytes() {
            let Some((protocol, start, _)) = transport(&frame[14..]) else {
                continue;
            };
            let header: [u8; 14] = padded(&frame[14 + start..]);
            let [is_syn, is_reset] = [2, 4].map(|flag| protocol == TCP && header[13] & flag != 0);
            if is_syn {
                initial_sequence = u32::from_be_bytes(padded(&header[4..]));
            }
            has_replied |= frame.starts_with(&addresses[1]) && !is_reset;
        }
    }

    has_replied.then_some(())
}

/// Returns an IP packet's protocol, payload offset and addresses.
fn transport(packet: &[u8]) -> Option<(u8, usize, [IpAddr; 2])> {
    let header: [u8; 40] = padded(packet);
    let (protocol, start, addresses) = match header[0] {
        0x45..=0x4f => (
            header[9],
            usize::from(header[0] & 15) * 4,
            [12, 16].map(|at| padded::<4>(&header[at..]).into()),
        ),
        0x60..=0x6f => (
            header[6],
            40,
            [8, 24].map(|at| padded::<16>(&header[at..]).into()),
        ),
        _ => return None,
    };
    (start <= packet.len()).then_some((protocol, start, addresses))
}

/// Fills in the IP length and the checksums if they are zero, since a fuzzer cannot guess them. Also adds the node's
/// initial sequence number to the TCP acknowledgement number.
pub fn fix_up_packet(packet: &mut [u8], initial_sequence: u32) -> Option<()> {
    let fill = |bytes: &mut [u8], at: usize, value: u16| {
        if let Some(field @ [0, 0]) = bytes.get_mut(at..at + 2) {
            field.copy_from_slice(&value.to_be_bytes());
        }
    };

    let (protocol, start, [source, destination]) = transport(packet)?;
    let (header, payload) = packet.split_at_mut(start);
    if source.is_ipv4() {
        fill(header, 2, (start + payload.len()) as u16);
        let sum = checksum(header);
        fill(header, 10, sum);
    } else {
        fill(header, 4, payload.len() as u16);
    }

    if protocol == TCP {
        let ack = payload.get_mut(8..)?.first_chunk_mut()?;
        *ack = initial_sequence
            .wrapping_add(u32::from_be_bytes(*ack))
            .to_be_bytes();
    }

    let pseudo_header =
        InternetChecksum::pseudo_header(source, destination, protocol, payload.len());
    let (mut sum, at) = match protocol {
        1 => (InternetChecksum::new(), 2),
        TCP => (pseudo_header, 16),
        UDP => (pseudo_header, 6),
        58 => (pseudo_header, 2),
        _ => return None,
    };
    sum.add(payload);
    fill(payload, at, sum.checksum());
    Some(())
}
