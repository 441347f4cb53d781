//! Unpredictable initial sequence numbers, ports and timestamp offsets.
//!
//! RFC 6528 and RFC 6056 call for a keyed hash of the endpoints. This uses SipHash-2-4, by Aumasson and Bernstein.

use crate::eviction::GROUPS;
use crate::sequence::Sequence;
use crate::table::Flow;
use core::hash::Hasher;
use core::net::IpAddr;
use rayos_socket::fairness::ClientKey;

/// What a hash is used for. The same endpoints hash to unrelated values for different purposes.
#[derive(Clone, Copy)]
pub(crate) enum Purpose {
    InitialSequence = 1,
    PortOffset = 2,
    Clock = 3,
    Cookie = 4,
}

#[derive(Clone, Debug)]
pub(crate) struct Secret {
    low: u64,
    high: u64,
}

impl Secret {
    pub(crate) fn new(key: [u8; 16]) -> Self {
        let number = u128::from_le_bytes(key);
        Self {
            low: number as u64,
            high: (number >> 64) as u64,
        }
    }

    pub(crate) fn flow_hash(&self, purpose: Purpose, flow: &Flow) -> u64 {
        let mut message = [0; 40];
        message[0] = purpose as u8;
        message[1] = flow.tenant.index() as u8;
        message[2..18].copy_from_slice(&octets(flow.local.address));
        message[18..34].copy_from_slice(&octets(flow.remote.address));
        message[34..36].copy_from_slice(&flow.local.port.to_be_bytes());
        message[36..38].copy_from_slice(&flow.remote.port.to_be_bytes());
        self.hash(&message)
    }

    /// The cookie hash for a SYN with this sequence number in this period.
    pub(crate) fn cookie(&self, flow: &Flow, sequence: Sequence, period: u32) -> u32 {
        let number = self.flow_hash(Purpose::Cookie, flow);
        let mut message = [0; 16];
        message[..8].copy_from_slice(&number.to_le_bytes());
        message[8..12].copy_from_slice(&sequence.number().to_le_bytes());
        message[12..].copy_from_slice(&period.to_le_bytes());
        self.hash(&message) as u32
    }

    /// The group in which the connections of an address are counted.
    pub(crate) fn peer_group(&self, address: IpAddr) -> u16 {
        let client = ClientKey::of(address).as_u64();
        (self.hash(&client.to_le_bytes()) % GROUPS as u64) as u16
    }

    fn hash(&self, message: &[u8]) -> u64 {
        #[expect(deprecated, reason = "its replacement needs std and takes no key")]
        let mut hasher = core::hash::SipHasher::new_with_keys(self.low, self.high);
        hasher.write(message);
        hasher.finish()
    }
}

fn octets(address: IpAddr) -> [u8; 16] {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped().octets(),
        IpAddr::V6(address) => address.octets(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hash_matches_the_siphash_test_vectors() {
        let bytes = core::array::from_fn::<u8, 16, _>(|index| index as u8);
        let secret = Secret::new(bytes);
        assert_eq!(secret.hash(&[]), 0x726f_db47_dd0e_0e31);
        assert_eq!(secret.hash(&bytes[..15]), 0xa129_ca61_49be_45e5);
    }
}
