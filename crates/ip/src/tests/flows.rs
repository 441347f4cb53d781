//! A full or flushed flow table must not interrupt traffic.

use super::*;
use rayos_firewall::parser::{RemoteFilter, parse_rule};
use rayos_socket::packet::Endpoint;

const WHOLE: (u16, u16, bool) = (0, 0, false);
const SYN: u8 = 2;
const ACK: u8 = 16;

/// An echo request; each identifier creates a new firewall flow.
fn ping(source: [u8; 4], identifier: u16) -> Vec<u8> {
    let mut message = echo(8);
    message[4..6].copy_from_slice(&identifier.to_be_bytes());
    ipv4(source, 1, WHOLE, &message)
}

/// A segment from the peer's port 443; `numbers` holds the sequence and acknowledgement numbers.
fn segment(to: u16, numbers: (u32, u32), flags: u8, data: &[u8]) -> Vec<u8> {
    let mut bytes = 443_u16.to_be_bytes().to_vec();
    bytes.extend_from_slice(&to.to_be_bytes());
    bytes.extend_from_slice(&numbers.0.to_be_bytes());
    bytes.extend_from_slice(&numbers.1.to_be_bytes());
    bytes.extend_from_slice(&[0x50, flags, 0xff, 0xff, 0, 0, 0, 0]);
    bytes.extend_from_slice(data);
    from_peer(6, &bytes)
}

#[test]
fn a_ping_flood_does_not_lock_out_other_hosts() {
    let mut rig = Rig::new();
    rig.port.are_checksums_trusted = true;
    rig.introduce_peer();
    let flows = rig.stack.firewall.flows().capacity() as u16;
    // Send everything twice, so that the flows count as established.
    for _ in 0..2 {
        for identifier in 0..2 * flows {
            assert_eq!(rig.inject(&ping(PEER_IP, identifier)).len(), 1);
        }
        rig.run_for(Duration::from_secs(3));
    }
    rig.take_sent();
    let other = [10, 0, 0, 3];
    // The reply waits for address resolution, so the ARP request is sent first.
    assert_eq!(rig.inject(&ping(other, 7)).len(), 1);
    let flows = rig.stack.firewall.flows();
    assert!(
        flows
            .flows_per_remote()
            .any(|(address, _)| address == core::net::IpAddr::from(other))
    );
}

#[test]
fn a_connection_survives_flow_removal_and_a_deny_all_rule() {
    let mut rig = Rig::new();
    rig.port.are_checksums_trusted = true;
    rig.introduce_peer();
    let now = rig.now;
    let remote = Endpoint::new(PEER_IP.into(), 443);
    let tcp = &mut rig.tcp;
    let id = tcp.connect(now, TENANT, OWN_IP.into(), remote).unwrap();
    rig.tick();
    let syn = rig.take_sent().pop().unwrap();
    let local = u16::from_be_bytes([syn[34], syn[35]]);
    let ours = u32::from_be_bytes([syn[38], syn[39], syn[40], syn[41]]).wrapping_add(1);
    rig.inject(&segment(local, (1_000, ours), SYN | ACK, b""));

    let firewall = &mut rig.stack.firewall;
    assert_eq!(firewall.flows().flow_count(), 1);
    firewall.set_rules(&[]);
    let rule = parse_rule(&["deny", "in", "any"]).unwrap().rule;
    firewall.add_rule(rule, None).unwrap();
    firewall.remove_flows(&RemoteFilter::parse("10.0.0.2").unwrap());
    assert_eq!(firewall.flows().flow_count(), 0);

    assert!(rig.ignores(&segment(local ^ 1, (1_001, ours), ACK, b"lost")));
    rig.inject(&segment(local, (1_001, ours), ACK, b"data"));
    assert_eq!(rig.tcp.readable(id), b"data");
    assert_eq!(rig.stack.firewall.flows().flow_count(), 1);
}

#[test]
fn a_port_that_the_firewall_cannot_open_leaves_no_listener() {
    let mut rig = Rig::new();
    let firewall = &mut rig.stack.firewall;
    assert!((1..).any(|port| firewall.open_port(TENANT, 17, port).is_err()));
    let listen = || rayos_tcp::ServicePorts::default().listen(&mut rig.tcp, 8080, 1);
    assert!(rig.stack.open_tcp_port(8080, listen).is_err());
    assert!(rig.tcp.listeners().all(|it| it.port != 8080));
}
