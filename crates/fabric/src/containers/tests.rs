//! Crafted frames through the router and a real stack.

mod handover;
mod lan;
mod sources;

use super::*;
use crate::headers::FIN;
use rayos_base::buffer::Buffer;
use rayos_base::network_port::{Frame, NetworkPort, NicCounters, NicInfo};
use rayos_firewall::FlowLimits;
use rayos_firewall::parser::parse_rule;
use rayos_ip::handoff::FramePool;
use rayos_ip::interface::{AddressConfig, AddressSource, NicLinks};
use rayos_ip::nics::{FrameAdmission, Nics};
use rayos_ip::uplink::UplinkChoice;
use rayos_socket::packet_buffer::PacketBuffer;
use rayos_tcp::Tcp;

const NODE_MAC: [u8; 6] = [2, 0, 0, 0, 0, 1];
const HOST_MAC: [u8; 6] = [2, 0, 0, 0, 0, 2];
const CARD: [u8; 6] = [2, 0, 0, 0, 0, 3];
const ACKNOWLEDGED: [u8; 4] = [1, 2, 3, 4];

#[derive(Default)]
struct Wire(Vec<(Vec<u8>, Offload)>);

fn new_frame(bytes: Vec<u8>) -> Frame {
    let window = 0..bytes.len();
    Frame::new(Buffer::new(bytes.leak(), 0), window)
}

impl NetworkPort for Wire {
    fn info(&self) -> NicInfo {
        NicInfo {
            name: "eth0",
            hardware_address: NODE_MAC,
            is_link_up: true,
            mtu: 1500,
            has_checksum_offload: true,
            tso_bytes_max: 65_535,
            ..NicInfo::default()
        }
    }
    fn receive(&mut self) -> Option<Frame> {
        None
    }
    fn recycle(&mut self, _: Frame) {}
    fn take_frame(&mut self, bytes: usize) -> Option<Frame> {
        Some(new_frame(vec![0xa5; bytes]))
    }
    fn transmit(&mut self, frame: Frame, offload: Offload) {
        self.0.push((frame.bytes().to_vec(), offload));
    }
    fn flush(&mut self) {}
    fn counters(&self) -> NicCounters {
        NicCounters::default()
    }
}

impl Nics for Wire {
    fn port(&mut self, index: usize) -> Option<&mut dyn NetworkPort> {
        (index == 0).then_some(self as &mut dyn NetworkPort)
    }
}

struct Stub;

impl FrameAdmission for Stub {
    fn admit_received(&mut self, _: Instant, _: Tenant, _: &[u8]) -> bool {
        true
    }
    fn admit_sent(&mut self, _: Instant, _: Tenant, _: &[u8]) -> bool {
        true
    }
    fn admit_gathered(&mut self, _: Instant, _: Tenant, _: usize, _: u16) -> bool {
        true
    }
}

impl FramePool for Stub {
    fn take(&mut self, _: usize) -> Option<Frame> {
        None
    }
    fn put(&mut self, _: Frame) {}
    fn used_count(&self) -> usize {
        0
    }
    fn shrink(&mut self) {}
}

impl TunnelCipher for Stub {
    fn seal(&mut self, _: u8, bytes: &mut [u8]) {
        bytes.reverse();
    }
    fn open(&mut self, bytes: &mut [u8]) -> Option<()> {
        bytes.reverse();
        Some(())
    }
}

fn tuple(protocol: u8, from: &str, to: &str) -> NatTuple {
    NatTuple {
        protocol,
        from: from.parse().unwrap(),
        to: to.parse().unwrap(),
    }
}

fn frame(tuple: NatTuple, flags: u8, payload_bytes: usize) -> Vec<u8> {
    let header = match tuple.protocol {
        TCP => [[0; 4], [0; 4], ACKNOWLEDGED, [0x50, flags, 1, 0], [0; 4]].concat(),
        _ => vec![flags, 0, 0, 0, 0, 0, 0, 0],
    };
    let (mut frame, _) = RoutedPacket::new(tuple, &header, &vec![7; payload_bytes]).to_frame(false);
    frame[..14].copy_from_slice(&[&GATEWAY_MAC[..], &CARD, &[8, 0]].concat());
    frame
}

fn parse(frame: &[u8]) -> RoutedPacket<'_> {
    RoutedPacket::parse(&frame[ETHERNET_BYTES..]).unwrap()
}

/// Node N has the address 10.0.0.N, and a container at 10.79.0.N.
struct Node {
    stack: Box<Stack>,
    tcp: Box<Tcp>,
    wire: Wire,
    admission: Stub,
    now: Instant,
    router: Rc<RefCell<ContainerRouter>>,
    endpoint: EndpointHandle,
}

impl Node {
    fn new(number: u8) -> Self {
        Self::one_of(2, number)
    }

    fn one_of(count: u8, number: u8) -> Self {
        let mut router = ContainerRouter::new(64, [7; 16]);
        let endpoint = router
            .add_endpoint(replica_address(number.into()), "web")
            .unwrap();
        endpoint.borrow_mut().gateway_mac = GATEWAY_MAC;
        endpoint.borrow_mut().card = Some(CARD);

        router.routes.own_node = number;
        let others = Vec::from_iter((1..=count).filter(|it| *it != number));
        for &other in &others {
            let peer = TunnelPeer {
                address: Ipv4Addr::new(10, 0, 0, other),
                cipher: Box::new(Stub),
            };
            router.peers.insert(other, peer);
        }

        let mut node = Self {
            stack: Box::new(Stack::new(1, FlowLimits::MIN, Box::new(Stub))),
            tcp: Box::new(Tcp::new([7; 16], 1 << 20)),
            wire: Wire::default(),
            admission: Stub,
            now: Instant::from_nanos(1_000_000_000),
            router: Rc::new(RefCell::new(router)),
            endpoint,
        };

        let address = Ipv4Addr::new(10, 0, 0, number);
        let config = AddressConfig {
            uplink: UplinkChoice::Auto,
            address: AddressSource::Fixed {
                address,
                prefix: 24,
            },
            gateway: Some(Ipv4Addr::new(10, 0, 0, 9)),
            lan: None,
        };
        NicLinks::new(config).poll(&mut node.rx());

        for host in others.into_iter().chain([9]) {
            let request = [8, 6, 0, 1, 8, 0, 6, 4, 0, 1];
            node.receive(
                [
                    &[0; 12][..],
                    &request,
                    &HOST_MAC,
                    &[10, 0, 0, host],
                    &[0; 6],
                    &address.octets(),
                ]
                .concat(),
            );
        }
        node.wire.0.clear();

        node.stack.hook = Some(node.router.clone());
        node.stack.vm_nics.add(CARD_PORT, CARD).unwrap();
        node
    }

    fn rx(&mut self) -> Rx<'_> {
        self.stack
            .rx(&mut self.tcp, self.now, &mut self.wire, &mut self.admission)
    }

    fn receive(&mut self, mut bytes: Vec<u8>) {
        bytes[..12].copy_from_slice(&[NODE_MAC, HOST_MAC].concat());
        self.rx()
            .on_buffer(0, PacketBuffer::from_nic(0, new_frame(bytes)));
    }

    fn pass_frames_to(&mut self, other: &mut Self) {
        for (bytes, offload) in self.wire.0.drain(..) {
            assert!(bytes.len() <= 1514);
            let mut frame = new_frame(bytes);
            frame.pending = offload;
            crate::rewrite::complete_checksum(&mut frame);
            other.receive(frame.bytes().to_vec());
        }
    }

    fn send(&mut self, frame: &[u8]) {
        let router = self.router.clone();
        assert!(ContainerRouter::on_frame(
            &router,
            &mut self.rx(),
            frame,
            Offload::None
        ));
    }

    fn connect(&mut self, frame: &[u8], decision: Decision) {
        self.send(frame);
        let request = self.endpoint.borrow_mut().requests.pop_front().unwrap();
        let packet = RoutedPacket::parse(&request).unwrap();
        let router = self.router.clone();
        router.borrow_mut().decide(&mut self.rx(), packet, decision);
    }

    /// Publishes port 80 of the container on `node` as 8080.
    fn publish(&mut self, node: u8) {
        let address = replica_address(node.into());
        let servers = vec![SocketAddrV4::new(address, 80)];
        let router = self.router.clone();
        let own_node = router.borrow().routes.own_node;
        router.borrow_mut().set_routes(ClusterRoutes {
            own_node,
            replicas: [(address, node)].into(),
            published: [TCP, UDP].map(|it| ((it, 8080), servers.clone())).into(),
            ..ClusterRoutes::default()
        });
        router.borrow_mut().step(&mut self.rx());
    }

    fn delivered(&mut self) -> Vec<u8> {
        self.stack.vm_nics.take_frame(CARD).unwrap().bytes
    }

    fn sent(&mut self) -> Vec<u8> {
        self.wire.0.remove(0).0
    }
}

#[test]
fn tcp_udp_and_pings_leave_with_the_nodes_address_and_are_answered() {
    for (protocol, to, request, reply) in [
        (TCP, "8.8.8.8:80", SYN, SYN | ACK),
        (UDP, "8.8.8.8:53", 0, 0),
        (ICMP, "8.8.8.8:0", ECHO_REQUEST, ECHO_REPLY),
    ] {
        let mut node = Node::new(1);
        let inner = tuple(protocol, "10.79.0.1:60000", to);
        node.connect(&frame(inner, request, 0), Decision::Masquerade);
        let outer = parse(&node.sent()).tuple;
        assert_eq!(outer.from.ip().octets(), [10, 0, 0, 1]);
        assert!(outer.from.port() < rayos_socket::packet::EPHEMERAL_PORT_FIRST);
        node.receive(frame(outer.reversed(), reply, 0));
        assert_eq!(parse(&node.delivered()).tuple, inner.reversed());
    }
}

#[test]
fn a_container_scans_the_lan_only_if_its_destinations_do_not_answer() {
    for (reply, is_scan) in [(SYN | ACK, false), (RST | ACK, true)] {
        let mut node = Node::new(1);
        node.router.borrow_mut().connections = Conntrack::new(4096);
        for port in 1..=150 {
            let inner = tuple(TCP, "10.79.0.1:60000", &format!("10.0.0.9:{port}"));
            node.connect(&frame(inner, SYN, 0), Decision::Masquerade);
            let outer = parse(&node.sent()).tuple;
            node.receive(frame(outer.reversed(), reply, 0));
            assert_eq!(parse(&node.delivered()).flags(), reply);
        }
        assert_eq!(node.endpoint.borrow().contacts.scan().is_some(), is_scan);
    }
}

#[test]
fn a_server_that_answers_forgotten_clients_is_no_scanner() {
    let mut node = Node::new(1);
    node.router.borrow_mut().connections = Conntrack::new(4096);
    node.publish(1);
    let mut queries = Vec::new();
    for host in 1..=150 {
        let outer = tuple(UDP, &format!("192.168.1.{host}:1000"), "10.0.0.1:8080");
        node.receive(frame(outer, 0, 10));
        queries.push(parse(&node.delivered()).tuple);
    }

    node.endpoint.borrow_mut().contacts = ContactWatch::default();
    for query in queries {
        node.send(&frame(query.reversed(), 0, 10));
    }
    assert_eq!(node.endpoint.borrow().contacts.scan(), None);
}

#[test]
fn masquerading_reaches_neither_the_node_nor_a_container() {
    let mut node = Node::new(1);
    node.publish(2);
    for to in [
        "10.0.0.1:22",
        "127.0.0.1:22",
        "10.78.0.1:22",
        "10.79.0.2:80",
        "10.0.0.255:80",
        "169.254.169.254:80",
    ] {
        node.connect(
            &frame(tuple(TCP, "10.79.0.1:1000", to), SYN, 0),
            Decision::Masquerade,
        );
        assert_eq!(parse(&node.delivered()).flags(), RST | ACK, "{to}");
    }
    assert!(node.wire.0.is_empty());
}

#[test]
fn neither_another_card_nor_a_host_can_use_a_containers_address() {
    let mut node = Node::new(1);
    node.publish(1);
    let mut forged = frame(tuple(UDP, "10.79.0.1:1000", "10.0.0.1:8080"), 0, 0);
    forged[11] += 1;
    node.send(&forged);
    node.receive(forged);
    node.receive(frame(tuple(UDP, "10.0.0.9:1000", "10.79.0.1:80"), 0, 0));
    assert!(node.endpoint.borrow().requests.is_empty());
    assert!(!node.stack.vm_nics.has_frame(CARD));
}

#[test]
fn a_replica_on_another_node_sees_the_client_who_is_reset_when_it_goes() {
    let [mut near, mut far] = [1, 2].map(Node::new);
    near.publish(2);
    let outer = tuple(TCP, "8.8.8.8:1000", "10.0.0.1:8080");
    near.receive(frame(outer, SYN, 0));
    near.pass_frames_to(&mut far);
    let inner = parse(&far.delivered()).tuple;
    assert_eq!(inner, tuple(TCP, "8.8.8.8:1000", "10.79.0.2:80"));
    assert!(!far.router.borrow().has_clients(*inner.to.ip()));
    far.send(&frame(inner.reversed(), ACK, 5000));
    assert!(far.router.borrow().has_clients(*inner.to.ip()));
    far.pass_frames_to(&mut near);
    let mut payload_bytes = 0;
    for (bytes, _) in near.wire.0.drain(..) {
        assert_eq!(parse(&bytes).tuple, outer.reversed());
        payload_bytes += parse(&bytes).payload.len();
    }
    assert_eq!(payload_bytes, 5000);
    near.receive(frame(outer, ACK, 0));
    near.wire.0.clear();
    near.publish(1);
    let reset = near.sent();
    assert_eq!(parse(&reset).flags(), RST);
    assert_eq!(parse(&reset).header[4..8], ACKNOWLEDGED);
}

#[test]
fn an_idle_connection_is_reset_when_the_clients_node_restarts() {
    let [mut near, mut far] = [1, 2].map(Node::new);
    near.publish(2);
    near.receive(frame(tuple(TCP, "8.8.8.8:1000", "10.0.0.1:8080"), SYN, 0));
    near.pass_frames_to(&mut far);
    let reply = parse(&far.delivered()).tuple.reversed();
    far.send(&frame(reply, ACK, 0));
    for boot_id in [7, 7, 8] {
        assert!(!far.stack.vm_nics.has_frame(CARD));
        far.router.borrow_mut().set_boot_id(1, boot_id);
        far.publish(2);
    }
    assert_eq!(parse(&far.delivered()).flags(), RST);
}

#[test]
fn a_replica_behind_a_tunnel_without_keys_gets_no_clients() {
    let node = Node::new(1);
    let servers = [1, 2, 3].map(|it| SocketAddrV4::new(replica_address(it), 80));
    let mut router = node.router.borrow_mut();
    router.set_routes(ClusterRoutes {
        own_node: 1,
        replicas: [1u8, 2, 3]
            .map(|it| (replica_address(it.into()), it))
            .into(),
        published: [((TCP, 8080), servers.to_vec())].into(),
        ..ClusterRoutes::default()
    });
    assert_eq!(router.published(TCP, 8080), Some(servers[..2].to_vec()));
}

#[test]
fn a_large_datagram_crosses_the_tunnel_and_its_flow_follows_the_service() {
    let [mut near, mut far] = [1, 2].map(Node::new);
    near.publish(2);
    let query = frame(tuple(UDP, "8.8.8.8:1000", "10.0.0.1:8080"), 0, 1472);
    near.receive(query.clone());
    near.pass_frames_to(&mut far);
    assert_eq!(parse(&far.delivered()).payload.len(), 1472);
    near.publish(1);
    near.receive(query);
    assert_eq!(parse(&near.delivered()).payload.len(), 1472);
}

#[test]
fn a_download_keeps_its_offload_and_is_bound_by_the_bandwidth() {
    let mut node = Node::new(1);
    node.publish(1);
    node.endpoint.borrow_mut().set_bandwidth(Some(1000));
    node.receive(frame(tuple(TCP, "8.8.8.8:1000", "10.0.0.1:8080"), SYN, 0));
    let reply = parse(&node.delivered()).tuple.reversed();
    for _ in 0..5 {
        node.send(&frame(reply, ACK, 60_000));
    }
    assert!(matches!(
        node.wire.0[..],
        [(_, Offload::Segments { .. }), _]
    ));
}

#[test]
fn a_container_reaches_itself_through_its_service() {
    let mut node = Node::new(1);
    let request = tuple(TCP, "10.79.0.1:1000", "10.200.0.1:80");
    let seen = tuple(TCP, "10.78.0.1:1000", "10.79.0.1:80");
    node.connect(&frame(request, SYN, 0), Decision::Forward(seen.to));
    assert_eq!(parse(&node.delivered()).tuple, seen);
    node.send(&frame(seen.reversed(), SYN | ACK, 0));
    assert_eq!(parse(&node.delivered()).tuple, request.reversed());
}

#[test]
fn a_new_firewall_rule_ends_a_flow() {
    let mut node = Node::new(1);
    node.publish(1);
    let query = frame(tuple(UDP, "8.8.8.8:1000", "10.0.0.1:8080"), 0, 0);
    node.receive(query.clone());
    node.delivered();
    let new = parse_rule(&["deny", "in", "udp", "port", "8080"]).unwrap();
    node.stack.firewall.add_rule(new.rule, None).unwrap();
    node.publish(1);
    node.receive(query);
    assert!(!node.stack.vm_nics.has_frame(CARD));
}

#[test]
fn a_flood_of_clients_leaves_room_and_is_soon_forgotten() {
    let mut node = Node::new(1);
    node.publish(1);
    let syn = |host| {
        frame(
            tuple(TCP, &format!("8.8.8.{host}:1000"), "10.0.0.1:8080"),
            SYN,
            0,
        )
    };
    for host in 1..100 {
        node.receive(syn(host));
    }
    assert_eq!(node.router.borrow().connections.entries.len(), 24);
    node.now = node.now + Duration::from_secs(2);
    node.receive(syn(100));
    assert_eq!(node.router.borrow().connections.entries.len(), 1);
}

#[test]
fn no_damaged_byte_or_truncation_causes_a_panic() {
    let mut node = Node::new(1);
    for protocol in [TCP, UDP, ICMP] {
        let good = frame(tuple(protocol, "10.79.0.1:1", "8.8.8.8:1"), 3, 28);
        for index in 0..good.len() {
            node.send(&good[..index]);
            for value in [0, 0x45, 0xff] {
                let mut damaged = good.clone();
                damaged[index] = value;
                node.send(&damaged);
            }
        }
    }
    assert!(node.wire.0.is_empty());
}

#[test]
fn only_its_pod_can_use_a_containers_address_on_a_shared_card() {
    let mut node = Node::new(1);
    let endpoints = [(5, "pod"), (6, "other"), (5, "earlier"), (5, "pod")].map(|(slot, name)| {
        let mut router = node.router.borrow_mut();
        router.add_endpoint(replica_address(slot), name).unwrap()
    });
    let [victim, neighbour, predecessor, member] = &endpoints;
    victim.borrow_mut().card = Some(CARD);
    let mut query = frame(tuple(UDP, "10.79.0.5:1000", "8.8.8.8:53"), 0, 0);
    node.send(&query);
    for (sender, count) in [(neighbour, 0), (predecessor, 0), (member, 1)] {
        query[..6].copy_from_slice(&sender.borrow().gateway_mac);
        node.send(&query);
        assert_eq!(victim.borrow().requests.len(), count);
    }
}

#[test]
fn a_container_takes_an_eighth_of_the_flows_and_gets_idle_ones_back() {
    let mut node = Node::new(1);
    let query = |port| frame(tuple(UDP, &format!("10.79.0.1:{port}"), "8.8.8.8:53"), 0, 0);
    for port in 1..64 {
        node.connect(&query(port), Decision::Masquerade);
    }
    assert_eq!(node.wire.0.len(), 8);
    node.now = node.now + Duration::from_secs(2);
    node.connect(&query(64), Decision::Masquerade);
    assert_eq!(node.wire.0.len(), 9);
}

#[test]
fn a_host_in_the_containers_range_reaches_the_node_and_its_ports() {
    let mut node = Node::new(1);
    node.publish(1);
    let ping = tuple(ICMP, "10.79.0.7:1", "10.0.0.1:0");
    node.receive(frame(ping, ECHO_REQUEST, 0));
    assert_eq!(parse(&node.sent()).tuple, ping.reversed());
    node.receive(frame(tuple(UDP, "10.78.0.1:1000", "10.0.0.1:8080"), 0, 0));
    assert!(!node.stack.vm_nics.has_frame(CARD));
    let query = tuple(UDP, "10.79.0.7:1000", "10.0.0.1:8080");
    node.receive(frame(query, 0, 0));
    let reply = parse(&node.delivered()).tuple.reversed();
    node.send(&frame(reply, 0, 0));
    assert_eq!(parse(&node.sent()).tuple, query.reversed());
}

#[test]
fn uploads_are_inspected_but_answers_to_clients_are_not() {
    let mut node = Node::new(1);
    node.publish(1);
    node.receive(frame(tuple(TCP, "8.8.8.8:1000", "10.0.0.1:8080"), SYN, 0));
    let reply = parse(&node.delivered()).tuple.reversed();
    node.send(&frame(reply, ACK, 100));
    let upload = tuple(UDP, "10.79.0.1:1000", "8.8.8.8:9");
    node.connect(&frame(upload, 0, 10), Decision::Masquerade);
    node.send(&frame(upload, 0, 20));
    assert_eq!(node.endpoint.borrow().uploads.bytes, 30);
}

#[test]
fn the_tunnel_needs_no_firewall_rule() {
    let [mut near, mut far] = [1, 2].map(Node::new);
    let new = parse_rule(&["deny", "in", "any"]).unwrap();
    far.stack.firewall.add_rule(new.rule, None).unwrap();
    near.publish(2);
    near.receive(frame(tuple(UDP, "8.8.8.8:1000", "10.0.0.1:8080"), 0, 0));
    near.pass_frames_to(&mut far);
    assert!(far.stack.vm_nics.has_frame(CARD));
}

#[test]
fn hoarding_containers_and_a_hoarding_client_leave_room_for_another_client() {
    let mut node = Node::new(1);
    node.publish(1);
    for slot in 2..30 {
        let address = replica_address(slot);
        node.endpoint.borrow_mut().address = address;
        for port in 1..10 {
            let flow = tuple(TCP, &format!("{address}:{port}"), "8.8.8.8:80");
            node.connect(&frame(flow, SYN, 0), Decision::Masquerade);
        }
    }
    assert_eq!(node.wire.0.len(), 32);
    node.endpoint.borrow_mut().address = replica_address(1);
    for port in 1..64 {
        let flow = tuple(TCP, &format!("8.8.8.8:{port}"), "10.0.0.1:8080");
        node.receive(frame(flow, SYN, 0));
    }
    while node.stack.vm_nics.take_frame(CARD).is_some() {}
    node.receive(frame(tuple(TCP, "9.9.9.9:1", "10.0.0.1:8080"), SYN, 0));
    assert!(node.stack.vm_nics.has_frame(CARD));
    assert_ne!(node.router.borrow().refused_count, 0);
}

#[test]
fn finished_flows_make_room_at_once_and_unfinished_ones_stay() {
    let connection = [SYN, SYN | ACK, FIN | ACK, FIN | ACK, ACK];
    for (protocol, packets) in [(TCP, &connection[..]), (UDP, &[0, 0][..])] {
        let mut node = Node::new(1);
        node.endpoint.borrow_mut().ports.insert((protocol, 53), 53);
        node.endpoint.borrow_mut().is_ready = true;
        let slow = tuple(protocol, "8.8.8.8:1000", "10.0.0.1:53");
        node.receive(frame(slow, packets[0], 0));
        let late = parse(&node.delivered()).tuple.reversed();
        for port in 1..200 {
            let request = tuple(protocol, &format!("8.8.8.8:{port}"), "10.0.0.1:53");
            for exchange in packets.chunks(2) {
                node.receive(frame(request, exchange[0], 0));
                let reply = parse(&node.delivered()).tuple.reversed();
                if let Some(&flags) = exchange.get(1) {
                    node.send(&frame(reply, flags, 0));
                    node.sent();
                }
            }
        }
        node.send(&frame(late, packets[1], 0));
        assert_eq!(parse(&node.sent()).tuple, slow.reversed());
    }
}

#[test]
fn the_reverse_lookup_of_a_container_is_nxdomain() {
    for (network, code) in [(78, 3), (79, 3), (80, 5)] {
        let name = format!("\x012\x010\x02{network}\x0210\x07IN-ADDR\x04arpa\0");
        let header = [0, 0, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
        let query = [&header[..], name.as_bytes(), &[0, 12, 0, 1]].concat();
        let answer = NameQuery::parse(&query).unwrap().build_answer(None);
        assert_eq!(answer[3] & 0xf, code);
    }
}

#[test]
fn queries_leave_a_silent_name_server_and_try_it_again_later() {
    let mut node = Node::new(1);
    let [dead, alive] = [8, 9].map(|it| Ipv4Addr::from([it; 4]));
    let query = tuple(UDP, "10.79.0.1:1000", "10.78.0.1:53");
    for (delay_s, expected) in [(0, dead), (1, dead), (2, alive), (5, alive), (60, dead)] {
        node.now = node.now + Duration::from_secs(delay_s);
        let mut servers = [dead, alive];
        node.router
            .borrow()
            .order_name_servers(node.now, *query.from.ip(), &mut servers);
        assert_eq!(servers[0], expected);
        node.wire.0.clear();
        let to = SocketAddrV4::new(expected, 53);
        node.connect(&frame(query, 0, 20), Decision::Forward(to));
        if expected == alive {
            let outer = parse(&node.sent()).tuple;
            assert_eq!(outer.to, to);
            node.receive(frame(outer.reversed(), 0, 20));
        }
    }
}

#[test]
fn an_address_that_the_node_needs_is_noticed_in_the_containers_range() {
    let mut node = Node::new(1);
    let router = node.router.borrow();
    let inside = IpAddr::from([10, 79, 3, 1]);
    assert_eq!(router.find_overlap(&node.stack, &[]), None);
    let found = router.find_overlap(&node.stack, &[inside]);
    assert_eq!(found, Some(("name server", inside)));
    node.stack.interfaces[1].ipv4[0].address = inside;
    let found = router.find_overlap(&node.stack, &[]);
    assert_eq!(found, Some(("address", inside)));
    let unused = ContainerRouter::new(64, [7; 16]);
    assert_eq!(unused.find_overlap(&node.stack, &[]), None);
}

#[test]
fn a_connection_is_reset_when_its_containers_are_disconnected() {
    let [mut near, mut far] = [1, 2].map(Node::new);
    near.publish(2);
    let request = tuple(TCP, "10.79.0.1:1000", "10.79.0.2:80");
    near.connect(&frame(request, SYN, 0), Decision::Forward(request.to));
    near.pass_frames_to(&mut far);
    let reply = parse(&far.delivered()).tuple.reversed();
    far.send(&frame(reply, ACK, 0));
    for other in [3, 1] {
        assert!(!far.stack.vm_nics.has_frame(CARD));
        far.router
            .borrow_mut()
            .disconnect([2, other].map(replica_address));
        far.publish(2);
    }
    assert_eq!(parse(&far.delivered()).flags(), RST);
}
