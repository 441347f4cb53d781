//! The links of containers that have an address of their own on the LAN.
//!
//! Such a container is one more host on the LAN, and may do what any host there can. But nodes trust each other's
//! addresses, and clients trust the cluster's, so the container must not send a frame that claims one of those.

use super::{ContainerEndpoint, ContainerRouter};
use crate::headers::{ETHERNET_BYTES, IPV4, array_at, be16_at};
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr};
use rayos_base::time::{Duration, Instant};
use rayos_ip::forwarding::is_on_container_network;
use rayos_ip::stack::Stack;
use rayos_ip::vm_nics::VlanLink;
use rayos_socket::address::link_local_address;
use rayos_socket::packet::protocol::{TCP, UDP};

const ARP: u16 = 0x0806;
const WAKE_ON_LAN: u16 = 0x0842;
const IPV6: u16 = 0x86dd;
const FRAME_BYTES_MAX: usize = 1514;
// The next headers of IPv6, and the types of ICMPv6.
const HOP_BY_HOP: u8 = 0;
const FRAGMENT: u8 = 44;
const ICMPV6: u8 = 58;
const NEIGHBOR_ADVERTISEMENT: u8 = 136;
const IPV6_HEADER_BYTES: usize = 40;
/// The VLANs of pods and of a node's own containers. Those of replicas are below.
const POD_VLAN_FIRST: u16 = 2048;
/// Each change of a container's address is reported to the cluster, which costs a replicated write.
const ADDRESS_CHANGE_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Clone, Copy)]
pub struct LanLink {
    mac: [u8; 6],
    /// The address that the container has last used in ARP.
    address: Option<Ipv4Addr>,
    may_change_at: Instant,
}

impl LanLink {
    pub const fn new(mac: [u8; 6]) -> Self {
        Self {
            mac,
            address: None,
            may_change_at: Instant::ZERO,
        }
    }
}

impl ContainerEndpoint {
    /// The VLAN of the container's link on the LAN. Like the address, it is unique on a node, and common to a pod.
    pub const fn lan_vlan(&self) -> u16 {
        match self.address.octets() {
            [_, 78, _, host] => POD_VLAN_FIRST + host as u16,
            [_, _, high, low] => 1 + u16::from_be_bytes([high, low]),
        }
    }

    pub(super) fn vlan_link(&self) -> Option<VlanLink> {
        Some(VlanLink {
            mac: self.lan?.mac,
            card: self.card?,
            vlan: self.lan_vlan(),
        })
    }
}

impl ContainerRouter {
    /// Returns the IPv4 address of each container on the LAN, by its MAC address.
    pub fn lan_addresses(&self) -> impl Iterator<Item = ([u8; 6], Ipv4Addr)> {
        let links = self.endpoints.iter().filter_map(|it| it.borrow().lan);
        links.filter_map(|it| Some((it.mac, it.address?)))
    }

    /// Checks a tagged frame that `card` has sent. Returns the port and the frame to send there, unless it is dropped.
    pub fn check_lan_frame(
        &self,
        now: Instant,
        stack: &Stack,
        card: [u8; 6],
        bytes: &[u8],
        is_of_other_node: &dyn Fn(IpAddr) -> bool,
    ) -> Option<(usize, Vec<u8>)> {
        let port = stack.uplink_port()?;
        let (endpoint, frame) = self.endpoints.iter().find_map(|endpoint| {
            let link = endpoint.borrow().vlan_link().filter(|it| it.card == card)?;
            Some((endpoint, link.remove_tag(bytes)?))
        })?;

        let is_protected = |address: &IpAddr| {
            stack.is_local_address(*address)
                || stack.cluster.configured().contains(address)
                || is_on_container_network(*address)
                || is_of_other_node(*address)
        };
        let claimed = claimed_addresses(&frame)?;
        let mut endpoint = endpoint.borrow_mut();
        // A node whose MAC address the container has may have reported only after the container's start.
        let has_mac_of_node = is_of_other_node(link_local_address(endpoint.lan?.mac));
        if frame.len() > FRAME_BYTES_MAX
            || has_mac_of_node
            || claimed.iter().flatten().any(is_protected)
            || !endpoint.maybe_charge(now, frame.len())
        {
            return None;
        }

        if let (Some(ARP), [Some(IpAddr::V4(address)), _]) = (be16_at(&frame, 12), claimed)
            && let Some(link) = endpoint.lan.as_mut().filter(|_| !address.is_unspecified())
            && link.address != Some(address)
            && now >= link.may_change_at
        {
            link.address = Some(address);
            link.may_change_at = now + ADDRESS_CHANGE_INTERVAL;
        }
        Some((port, frame))
    }
}

/// Returns the IP addresses that a frame uses as its own. Returns `None` if the frame has another MAC address inside, or
/// is of a kind in which an address could hide.
pub fn claimed_addresses(frame: &[u8]) -> Option<[Option<IpAddr>; 2]> {
    let packet = frame.get(ETHERNET_BYTES..)?;
    let ipv4_at = |offset| array_at::<4>(packet, offset).map(IpAddr::from);
    let ipv6_at = |offset| array_at::<16>(packet, offset).map(IpAddr::from);

    // Some hosts parse a packet by its IP version and ignore the EtherType, so the two must agree.
    let version = packet.first()? >> 4;
    match be16_at(frame, 12)? {
        WAKE_ON_LAN => Some([None, None]),
        IPV4 if version == 4 => Some([Some(ipv4_at(12)?), None]),
        ARP => {
            // RFC 826: the sizes of the addresses, the operation, and then the sender's addresses.
            let is_own = packet.get(4..6)? == [6, 4] && packet.get(8..14)? == &frame[6..12];
            is_own.then_some([Some(ipv4_at(14)?), None])
        }
        IPV6 if version == 6 => {
            let source = Some(ipv6_at(8)?);
            let mut next_header = *packet.get(6)?;
            let mut offset = IPV6_HEADER_BYTES;
            // Multicast Listener Discovery has this extension header.
            if next_header == HOP_BY_HOP {
                next_header = *packet.get(offset)?;
                offset += 8 * (1 + usize::from(*packet.get(offset + 1)?));
            }
            match next_header {
                ICMPV6 if *packet.get(offset)? == NEIGHBOR_ADVERTISEMENT => {
                    Some([source, Some(ipv6_at(offset + 8)?)])
                }
                ICMPV6 | TCP | UDP => Some([source, None]),
                // Any other fragment could be a part of an advertisement (RFC 6980).
                FRAGMENT if *packet.get(offset)? == UDP => Some([source, None]),
                _ => None,
            }
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use core::net::Ipv6Addr;

    const MAC: [u8; 6] = [6, 1, 2, 3, 4, 5];

    fn frame(ether_type: u16, parts: &[&[u8]]) -> Vec<u8> {
        [
            &[0xff; 6],
            &MAC[..],
            &ether_type.to_be_bytes(),
            &parts.concat(),
        ]
        .concat()
    }

    #[test]
    fn an_arp_packet_claims_its_sender_and_must_have_the_frames_mac() {
        let arp = |mac: &[u8]| {
            frame(
                ARP,
                &[&[0, 1, 8, 0, 6, 4, 0, 2], mac, &[10, 0, 0, 1], &[0; 10]],
            )
        };
        assert_eq!(
            claimed_addresses(&arp(&MAC)),
            Some([Some([10, 0, 0, 1].into()), None])
        );
        assert_eq!(claimed_addresses(&arp(&[2; 6])), None);
    }

    #[test]
    fn no_extension_header_or_second_tag_hides_an_address() {
        let target = Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 0x50);
        let advertisement = [
            &[NEIGHBOR_ADVERTISEMENT, 0, 0, 0, 0, 0, 0, 0],
            &target.octets()[..],
        ]
        .concat();
        let behind = |header: u8| {
            let extension = [ICMPV6, 0, 0, 0, 0, 0, 0, 0];
            frame(
                IPV6,
                &[
                    &[0x60, 0, 0, 0, 0, 32, header, 255],
                    &[0; 32],
                    &extension,
                    &advertisement,
                ],
            )
        };
        assert_eq!(
            claimed_addresses(&behind(HOP_BY_HOP)).unwrap()[1],
            Some(target.into())
        );
        assert_eq!(claimed_addresses(&behind(60)), None);
        assert_eq!(claimed_addresses(&behind(FRAGMENT)), None);
        assert_eq!(
            claimed_addresses(&frame(IPV4, &[&behind(HOP_BY_HOP)[ETHERNET_BYTES..]])),
            None
        );
        assert_eq!(claimed_addresses(&frame(0x8100, &[&[0; 60]])), None);
    }
}
