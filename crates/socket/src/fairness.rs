//! Per-client fairness: whom to evict when a table is full.

use core::net::IpAddr;

/// Identifies a client by its IPv4 address or by the /64 prefix of its IPv6 address. An IPv6 host may use any address
/// in its /64.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ClientKey(u64);

impl ClientKey {
    pub fn of(address: IpAddr) -> Self {
        match address.to_canonical() {
            // IPv4 keys use a multicast prefix, so they cannot collide with the key of an IPv6 host.
            IpAddr::V4(address) => Self(0xffff_ffff << 32 | u64::from(address.to_bits())),
            IpAddr::V6(address) => Self((address.to_bits() >> 64) as u64),
        }
    }

    pub const fn as_u64(self) -> u64 {
        self.0
    }
}

/// Returns whether a client with `held` slots could give up one slot and still hold more than the requester.
pub const fn is_greedy(held: usize, requester_holds: usize) -> bool {
    held > requester_holds + 1
}

/// Returns the client with the most slots, if it is greedy relative to the requester (see `is_greedy`).
pub fn client_to_evict<I: Iterator<Item = ClientKey> + Clone>(
    holders: I,
    requester: ClientKey,
) -> Option<ClientKey> {
    let held_by = |client| holders.clone().filter(|other| *other == client).count();
    let (held, client) = holders.clone().map(|it| (held_by(it), it)).max()?;
    is_greedy(held, held_by(requester)).then_some(client)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_is_an_ipv4_address_or_an_ipv6_prefix() {
        let client = |text: &str| ClientKey::of(text.parse().unwrap());
        assert_eq!(client("fd77::1"), client("fd77::2:0:0:3"));
        assert_ne!(client("fd77::1"), client("fd77:0:0:1::1"));
        assert_eq!(client("10.0.0.1"), client("::ffff:10.0.0.1"));
        assert_ne!(client("10.0.0.1"), client("10.0.0.2"));
    }

    #[test]
    fn only_a_client_with_more_slots_is_evicted() {
        let of = |text: &str| text.bytes().map(|byte| ClientKey(byte.into())).collect();
        let cases = [
            ("aaab", 'c', Some('a')),
            ("aaab", 'b', Some('a')),
            ("aabb", 'b', None),
            ("ab", 'c', None),
            ("aaaa", 'a', None),
            ("", 'a', None),
        ];
        for (holders, requester, expected) in cases {
            let holders: std::vec::Vec<ClientKey> = of(holders);
            let found = client_to_evict(holders.iter().copied(), ClientKey(requester.into()));
            assert_eq!(found, expected.map(|client| ClientKey(client.into())));
        }
    }
}
