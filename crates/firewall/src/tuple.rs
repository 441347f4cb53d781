//! The packet fields that rules match on; the key of the verdict cache.

use core::net::IpAddr;
use rayos_base::tenant::Tenant;
use rayos_socket::packet::{Direction, PacketInfo};

/// The packet fields that rules match on. Packets with equal tuples are decided by the same rule.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PacketTuple {
    pub direction: Direction,
    pub interface: usize,
    pub tenant: Tenant,
    pub source: IpAddr,
    pub destination: IpAddr,
    pub protocol: u8,
    pub source_port: u16,
    pub destination_port: u16,
}

impl PacketTuple {
    pub const fn from_packet(facts: &PacketInfo) -> Self {
        Self {
            direction: facts.direction,
            interface: facts.interface,
            tenant: facts.tenant,
            source: facts.source,
            destination: facts.destination,
            protocol: facts.protocol,
            source_port: facts.source_port,
            destination_port: facts.destination_port,
        }
    }
}

/// Converts an address to a 128-bit number. The address family must be compared separately.
pub(crate) const fn address_bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_bits() as u128,
        IpAddr::V6(address) => address.to_bits(),
    }
}

/// An incremental hash; the seed stops attackers from choosing collisions.
#[derive(Clone, Copy)]
pub struct SeededHash(u64);

impl SeededHash {
    pub const fn new(seed: u64) -> Self {
        Self(seed ^ 0x9e37_79b9_7f4a_7c15)
    }

    /// Mixes `word` into the hash. A folded multiplication lets every bit of `word` affect both halves of the result.
    #[inline]
    pub const fn mix(self, word: u64) -> Self {
        let product = (self.0 ^ word) as u128 * 0xa076_1d64_78bd_642f_u128;
        Self((product >> 64) as u64 ^ product as u64)
    }

    pub(crate) const fn mix_address(self, address: IpAddr) -> Self {
        let bits = address_bits(address);
        self.mix(bits as u64)
            .mix((bits >> 64) as u64 ^ address.is_ipv6() as u64)
    }

    pub(crate) const fn mix_tuple(self, tuple: &PacketTuple) -> Self {
        let ports = (tuple.source_port as u64) << 16 | tuple.destination_port as u64;
        let rest = (tuple.protocol as u64) << 32
            | (tuple.direction as u64) << 40
            | (tuple.tenant.index() as u64) << 48
            | (tuple.interface as u64) << 56;
        self.mix_address(tuple.source)
            .mix_address(tuple.destination)
            .mix(ports | rest)
    }

    /// An index into a table of `size` buckets.
    #[inline]
    pub const fn bucket(self, size: usize) -> usize {
        (self.0 % size as u64) as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ports_of_one_address_spread_over_a_table() {
        const BUCKETS: usize = 1024;
        let address = SeededHash::new(7).mix_address([10, 77, 0, 66].into());
        let mut counts = [0; BUCKETS];
        for port in 0..BUCKETS as u64 * 8 {
            counts[address.mix(port << 16 | 80).bucket(BUCKETS)] += 1;
        }
        // With a random hash, the fullest bucket would hold about 22 entries.
        assert!(counts.iter().all(|count| *count < 32), "{counts:?}");
    }
}
