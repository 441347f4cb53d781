//! IP prefixes, multicast groups and derived addresses.

use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use serde::{Deserialize, Serialize};
use smoltcp::wire::EthernetAddress;

/// The multicast group of all hosts on a link.
pub const ALL_SYSTEMS: Ipv4Addr = Ipv4Addr::new(224, 0, 0, 1);
pub const MDNS_GROUP: Ipv4Addr = Ipv4Addr::new(224, 0, 0, 251);
pub const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
pub const ALL_ROUTERS: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 2);
/// The address from which Linux containers get the requests of the mesh. It is reserved, so no host has it.
pub const MESH_SOURCE: Ipv4Addr = Ipv4Addr::new(240, 0, 0, 1);

/// An address with a prefix length, as in CIDR notation.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Prefix {
    pub address: IpAddr,
    pub length: u8,
}

impl Prefix {
    /// Creates a prefix, clamping `length` to the maximum of the address family.
    #[inline]
    pub const fn new(address: IpAddr, length: u8) -> Self {
        let longest = match address {
            IpAddr::V4(_) => 32,
            IpAddr::V6(_) => 128,
        };
        let length = if length > longest { longest } else { length };
        Self { address, length }
    }

    #[inline]
    pub fn contains(&self, other: IpAddr) -> bool {
        match (self.address, other) {
            (IpAddr::V4(own), IpAddr::V4(other)) => {
                let differing = own.to_bits() ^ other.to_bits();
                differing.leading_zeros() >= u32::from(self.length)
            }
            (IpAddr::V6(own), IpAddr::V6(other)) => {
                let differing = own.to_bits() ^ other.to_bits();
                differing.leading_zeros() >= u32::from(self.length)
            }
            _ => false,
        }
    }

    /// The same prefix with its host bits cleared.
    pub fn network(&self) -> Self {
        let address = match self.address {
            IpAddr::V4(address) => {
                let mask = u32::MAX.checked_shl(32 - u32::from(self.length));
                IpAddr::V4((address.to_bits() & mask.unwrap_or(0)).into())
            }
            IpAddr::V6(address) => {
                let mask = u128::MAX.checked_shl(128 - u32::from(self.length));
                IpAddr::V6((address.to_bits() & mask.unwrap_or(0)).into())
            }
        };
        Self { address, ..*self }
    }

    /// The directed broadcast address; `None` for IPv6, /31 and /32.
    pub fn broadcast(&self) -> Option<Ipv4Addr> {
        match self.address {
            IpAddr::V4(address) if self.length < 31 => {
                Some((address.to_bits() | u32::MAX >> self.length).into())
            }
            _ => None,
        }
    }
}

impl core::fmt::Display for Prefix {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "{}/{}", self.address, self.length)
    }
}

/// Whether a packet may come from `address`. Multicast, unspecified, loopback and reserved addresses are invalid.
pub fn is_valid_source(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => is_host_address(address),
        IpAddr::V6(address) => {
            !(address.is_multicast() || address.is_unspecified() || address.is_loopback())
        }
    }
}

/// The solicited-node group of an address (RFC 4291, 2.7.1).
pub const fn solicited_node_group(address: Ipv6Addr) -> Ipv6Addr {
    let bits = address.to_bits() & 0x00ff_ffff;
    Ipv6Addr::from_bits(0xff02_0000_0000_0000_0000_0001_ff00_0000 | bits)
}

/// The Ethernet address of a group (RFC 1112, RFC 2464).
pub const fn multicast_mac(group: IpAddr) -> EthernetAddress {
    match group {
        IpAddr::V4(group) => {
            let [_, b, c, d] = group.octets();
            EthernetAddress([0x01, 0x00, 0x5e, b & 0x7f, c, d])
        }
        IpAddr::V6(group) => {
            let [.., a, b, c, d] = group.octets();
            EthernetAddress([0x33, 0x33, a, b, c, d])
        }
    }
}

/// The modified EUI-64 address within `prefix` (RFC 4291, appendix A).
pub const fn eui64_address(prefix: Ipv6Addr, mac: EthernetAddress) -> Ipv6Addr {
    let [a, b, c, d, e, f] = mac.0;
    let identifier = u64::from_be_bytes([a ^ 2, b, c, 0xff, 0xfe, d, e, f]);
    let network = prefix.to_bits() & !(u64::MAX as u128);
    Ipv6Addr::from_bits(network | identifier as u128)
}

/// The link-local address that a node gives to the card with this MAC address.
pub const fn link_local_address(mac: [u8; 6]) -> IpAddr {
    let prefix = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0);
    IpAddr::V6(eui64_address(prefix, EthernetAddress(mac)))
}

pub const fn is_link_local(address: Ipv6Addr) -> bool {
    address.is_unicast_link_local()
}

/// Whether the address is usable beyond the link. Excludes 0000::/8 (unspecified, loopback, IPv4-mapped), 0100::/8
/// (discard), link-local and multicast addresses.
pub const fn is_routable(address: Ipv6Addr) -> bool {
    address.octets()[0] > 1 && !address.is_multicast() && !is_link_local(address)
}

/// Whether this is a unicast address that other hosts can reach.
pub const fn is_host_address(address: Ipv4Addr) -> bool {
    let first = address.octets()[0];
    first != 0 && first != 127 && first < 224
}

/// Returns the /64 network of an IPv6 address, because one host can use any address in its /64. Returns an IPv4 address
/// unchanged.
pub fn network_of(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => address,
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_matches_by_leading_bits() {
        let prefix = Prefix::new("10.1.2.3".parse().unwrap(), 9);
        assert!(prefix.contains("10.127.0.1".parse().unwrap()));
        assert!(!prefix.contains("10.128.0.1".parse().unwrap()));
        assert!(!prefix.contains("::1".parse().unwrap()));
        assert_eq!(std::format!("{}", prefix.network()), "10.0.0.0/9");
        assert_eq!(prefix.broadcast(), Some(Ipv4Addr::new(10, 127, 255, 255)));
        let all = Prefix::new("::9".parse().unwrap(), 0);
        assert!(all.contains("2001::1".parse().unwrap()));
        assert_eq!(std::format!("{}", all.network()), "::/0");
        let host = Prefix::new("10.1.2.3".parse().unwrap(), 99);
        assert_eq!((host.length, host.broadcast()), (32, None));
        assert_eq!(host.network(), host);
    }

    #[test]
    fn derived_addresses_match_the_rfcs() {
        let address: Ipv6Addr = "4037::01:800:200e:8c6c".parse().unwrap();
        let group = solicited_node_group(address);
        assert_eq!(std::format!("{group}"), "ff02::1:ff0e:8c6c");
        let mac = multicast_mac(IpAddr::V6(group));
        assert_eq!(mac.0, [0x33, 0x33, 0xff, 0x0e, 0x8c, 0x6c]);
        let mac = EthernetAddress([0x34, 0x56, 0x78, 0x9a, 0xbc, 0xde]);
        let stable = eui64_address("fe80::".parse().unwrap(), mac);
        assert_eq!(std::format!("{stable}"), "fe80::3656:78ff:fe9a:bcde");
    }
}
