//! Tests of the tables and state machines. The simulator tests whole networks.

use super::headers::Mac;
use super::router::{Conntrack, InterfaceTuple, NatTuple};
use super::spanning_tree::{Bpdu, PortState, SpanningTree};
use super::switch::{MacTable, PortPeer};
use super::{FabricDrop, PORT_ADDRESSES_MAX};
use core::net::SocketAddrV4;
use rayos_base::prng::Prng;
use rayos_base::time::{Duration, Instant};
use rayos_socket::packet::protocol::UDP;

const HOST: [u8; 4] = [10, 88, 0, 2];
const NODE: [u8; 4] = [192, 0, 2, 1];

fn to_server(address: [u8; 4], port: u16) -> NatTuple {
    NatTuple {
        protocol: UDP,
        from: SocketAddrV4::new(address.into(), port),
        to: SocketAddrV4::new([198, 51, 100, 1].into(), 53),
    }
}

/// Opens a connection from `HOST` on interface 2, which leaves on interface 1.
fn masquerade(table: &mut Conntrack, switch_port: u8, port: u16) -> Result<NatTuple, FabricDrop> {
    let ingress = InterfaceTuple::new(2, to_server(HOST, port));
    let egress = InterfaceTuple::new(1, to_server(NODE, port));
    let mut prng = Prng::new(1);
    table.on_request(
        Instant::ZERO,
        switch_port,
        0,
        ingress,
        egress,
        Some((&mut prng, crate::router::NAT_PORTS)),
    )
}

#[test]
fn a_reply_is_translated_back_only_on_the_egress_interface() {
    let mut table = Conntrack::new(8);
    let reply = masquerade(&mut table, 5, 1000).unwrap().reversed();
    let expected = InterfaceTuple::new(2, to_server(HOST, 1000).reversed());
    assert_eq!(
        table.on_reply(Instant::ZERO, InterfaceTuple::new(1, reply), 0),
        Some(expected)
    );
    assert_eq!(
        table.on_reply(Instant::ZERO, InterfaceTuple::new(3, reply), 0),
        None
    );
}

#[test]
fn one_switch_port_gets_at_most_half_of_the_connections() {
    let mut table = Conntrack::new(8);
    for port in 1000..1004 {
        masquerade(&mut table, 5, port).unwrap();
    }
    assert_eq!(
        masquerade(&mut table, 5, 1004),
        Err(FabricDrop::ConnectionsFull)
    );
    assert!(masquerade(&mut table, 6, 1004).is_ok());
}

#[test]
fn mac_flooding_displaces_nothing_and_leaves_room_for_other_ports() {
    let mut table = MacTable::default();
    for number in 1..=2 * PORT_ADDRESSES_MAX as u64 {
        table.learn(Instant::ZERO, (1, Mac(number)), PortPeer::at(0));
    }
    table.learn(Instant::ZERO, (1, Mac(1 << 20)), PortPeer::at(1));
    assert!(table.entries.contains_key(&(1, Mac(1))));
    assert_eq!(table.counts[..2], [PORT_ADDRESSES_MAX, 1]);
}

#[test]
fn of_two_parallel_links_one_is_blocked() {
    use PortState::{Discarding, Forwarding};
    let macs = [Mac(2), Mac(4)];
    let mut bridges = macs.map(|mac| SpanningTree::new(0x8000, mac));
    let mut now = Instant::ZERO;
    for bridge in &mut bridges {
        bridge.set_link_state(now, 0, true);
        bridge.set_link_state(now, 1, true);
    }
    for _ in 0..10 {
        now = now + Duration::from_millis(100);
        for (from, to) in [(0, 1), (1, 0)] {
            while let Some((port, message)) = bridges[from].step(now) {
                let frame = message.emit(macs[from]);
                bridges[to].on_message(now, port, Bpdu::parse(&frame).unwrap());
            }
        }
    }
    let states = bridges.map(|it| [it.ports[0].state, it.ports[1].state]);
    assert_eq!(states, [[Forwarding, Forwarding], [Forwarding, Discarding]]);
}
