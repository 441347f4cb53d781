//! The filter for the frames that a container sends to the LAN.

use super::{CARD, Node};
use crate::containers::lan::LanLink;
use core::net::{IpAddr, Ipv6Addr};
use rayos_socket::address::link_local_address;

const OWN_MAC: [u8; 6] = [6, 0, 0, 0, 0, 1];
const OTHER_NODE_MAC: [u8; 6] = [0x52, 0x54, 0, 0, 0, 2];

fn link_local_octets(mac: [u8; 6]) -> [u8; 16] {
    match link_local_address(mac) {
        IpAddr::V6(address) => address.octets(),
        IpAddr::V4(address) => panic!("{address} is no IPv6 address"),
    }
}

/// Whether a neighbour advertisement of a container with that MAC address reaches the LAN.
fn may_advertise(mac: [u8; 6], source: [u8; 16], target: [u8; 16]) -> bool {
    let node = Node::new(1);
    node.endpoint.borrow_mut().lan = Some(LanLink::new(mac));
    let vlan = node.endpoint.borrow().lan_vlan().to_be_bytes();

    let ethernet = [&[0xff; 6][..], &mac, &[0x81, 0], &vlan, &[0x86, 0xdd]].concat();
    let ipv6 = [&[0x60, 0, 0, 0, 0, 24, 58, 255][..], &source, &[0xff; 16]].concat();
    let advertisement = [&[136, 0, 0, 0, 0, 0, 0, 0][..], &target].concat();
    let frame = [ethernet, ipv6, advertisement].concat();

    let is_of_other_node = |address| address == link_local_address(OTHER_NODE_MAC);
    let router = node.router.borrow();
    let sent = router.check_lan_frame(node.now, &node.stack, CARD, &frame, &is_of_other_node);
    sent.is_some()
}

#[test]
fn a_container_cannot_claim_the_link_local_address_of_another_node() {
    let [own, of_node] = [OWN_MAC, OTHER_NODE_MAC].map(link_local_octets);
    assert!(may_advertise(OWN_MAC, own, own));
    assert!(!may_advertise(OWN_MAC, of_node, own));
    assert!(!may_advertise(OWN_MAC, own, of_node));
}

#[test]
fn a_container_with_the_mac_address_of_another_node_sends_nothing() {
    let address = Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 0x70).octets();
    assert!(may_advertise(OWN_MAC, address, address));
    assert!(!may_advertise(OTHER_NODE_MAC, address, address));
}
