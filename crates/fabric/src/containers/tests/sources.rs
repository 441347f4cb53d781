//! The addresses from which containers see their clients.

use super::*;
use rayos_socket::address::MESH_SOURCE;

/// Opens a connection of the node to `server`, offers its SYN to the router, and returns the SYN's tuple.
fn connect_for(node: &mut Node, client: &str, server: &str) -> NatTuple {
    let server: SocketAddrV4 = server.parse().unwrap();
    let remote = Endpoint::new((*server.ip()).into(), server.port());
    let tcp = &mut node.tcp;
    let id = tcp.connect(node.now, Tenant::KERNEL, GATEWAY.into(), remote);
    let id = id.unwrap();
    tcp.set_client(id, client.parse().unwrap());

    let (local, _) = tcp.endpoints(id).unwrap();
    let request = tuple(TCP, &local.to_string(), &server.to_string());
    offer(node, request, SYN);
    request
}

fn offer(node: &mut Node, tuple: NatTuple, flags: u8) {
    let bytes = frame(tuple, flags, 0);
    node.rx().deliver_locally(parse(&bytes));
}

#[test]
fn a_client_of_a_proxy_keeps_its_address_on_another_node_beside_its_direct_flow() {
    let [mut first, mut second] = [1, 2].map(Node::new);
    first.publish(2);
    second.publish(2);
    let proxied = connect_for(&mut first, "8.8.8.8", "10.79.0.2:80");
    first.pass_frames_to(&mut second);
    let seen = parse(&second.delivered()).tuple;
    assert_eq!(seen.from.ip().octets(), [8; 4]);

    let direct = tuple(TCP, &seen.from.to_string(), "10.0.0.2:8080");
    second.receive(frame(direct, SYN, 0));
    assert_ne!(parse(&second.delivered()).tuple, seen);

    second.send(&frame(seen.reversed(), SYN | ACK, 0));
    second.pass_frames_to(&mut first);
    let router = first.router.borrow();
    let flow = &router.connections.entries[&SideTuple::new(Side::Stack, proxied)];
    assert_eq!(flow.acknowledged[1].0.to_be_bytes(), ACKNOWLEDGED);
}

#[test]
fn a_connection_does_not_inherit_the_source_of_an_earlier_one_with_its_ports() {
    let mut node = Node::new(1);
    node.publish(1);
    let request = connect_for(&mut node, "8.8.8.8", "10.79.0.1:80");
    node.delivered();

    // The flow is still in the table, and TCP has forgotten the connection.
    *node.tcp = Tcp::new([7; 16], 1 << 20);
    offer(&mut node, request, SYN);
    assert_eq!(*parse(&node.delivered()).tuple.from.ip(), GATEWAY);
}

#[test]
fn only_a_node_passes_for_the_mesh() {
    let mut node = Node::new(1);
    node.publish(1);
    node.router.borrow_mut().routes.sources = SourceRules {
        node_addresses: [IpAddr::from([10, 0, 0, 2])].into(),
        mesh_ports: 8080..8081,
        ..SourceRules::default()
    };
    for (client, is_mesh) in [
        ("10.0.0.2:60000", true),
        ("10.0.0.2:20000", false),
        ("10.0.0.9:60000", false),
    ] {
        node.receive(frame(tuple(TCP, client, "10.0.0.1:8080"), SYN, 0));
        let source = *parse(&node.delivered()).tuple.from.ip();
        assert_eq!(source == MESH_SOURCE, is_mesh, "{client}");
    }
}

#[test]
fn nobody_else_sends_from_or_to_the_range_of_the_stand_ins() {
    let mut node = Node::new(1);
    node.publish(1);
    let forged = frame(tuple(TCP, "240.0.0.1:60000", "10.0.0.1:8080"), SYN, 0);
    node.receive(forged.clone());
    node.send(&forged);
    assert!(!node.stack.vm_nics.has_frame(CARD));
    assert!(node.endpoint.borrow().requests.is_empty());

    let request = tuple(TCP, "10.79.0.1:1000", "241.2.3.4:80");
    node.connect(&frame(request, SYN, 0), Decision::Masquerade);
    assert_eq!(parse(&node.delivered()).flags(), RST | ACK);
    assert!(node.wire.0.is_empty());
}

#[test]
fn a_pod_has_the_fixed_address_of_its_member_on_another_node() {
    let [mut first, mut second] = [1, 2].map(Node::new);
    let member = replica_address(5);
    first.endpoint.borrow_mut().aliases.push(member);
    for node in [&mut first, &mut second] {
        node.publish(2);
        let peers = Vec::from_iter(FixedSource::new(member, Ipv4Addr::new(172, 20, 0, 2)));
        node.router.borrow_mut().routes.sources.fixed = [(replica_address(2), peers)].into();
    }

    let request = tuple(TCP, "10.79.0.1:1000", "10.200.0.1:80");
    let seen = tuple(TCP, "172.20.0.2:1000", "10.79.0.2:80");
    first.connect(&frame(request, SYN, 0), Decision::Forward(seen.to));
    first.pass_frames_to(&mut second);
    assert_eq!(parse(&second.delivered()).tuple, seen);

    second.send(&frame(seen.reversed(), SYN | ACK, 0));
    second.pass_frames_to(&mut first);
    assert_eq!(parse(&first.delivered()).tuple, request.reversed());
}

#[test]
fn no_fixed_address_passes_for_a_node_another_container_or_the_mesh() {
    for address in ["10.78.0.1", "10.79.0.2", "127.0.0.1", "240.0.0.1"] {
        let source = FixedSource::new(replica_address(1), address.parse().unwrap());
        assert!(source.is_none(), "{address}");
    }
}
