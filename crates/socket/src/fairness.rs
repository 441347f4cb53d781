//! Who counts as one client, and who gives way where places are few.

use core::net::IpAddr;

/// One client: an IPv4 address, or the /64 that an IPv6 host may choose addresses from.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Client(u64);

impl Client {
    pub fn of(address: IpAddr) -> Self {
        match address.to_canonical() {
            // No IPv6 host has such a prefix: it is that of groups.
            IpAddr::V4(address) => Self(0xffff_ffff << 32 | u64::from(address.to_bits())),
            IpAddr::V6(address) => Self((address.to_bits() >> 64) as u64),
        }
    }

    pub const fn number(self) -> u64 {
        self.0
    }
}

/// Would whoever holds so many places still hold more than the newcomer after giving one up?
pub const fn is_greedy(held: usize, newcomer_holds: usize) -> bool {
    held > newcomer_holds + 1
}

/// The holder of most places, if that client is greedy beside the newcomer.
pub fn greediest<I: Iterator<Item = Client> + Clone>(
    holders: I,
    newcomer: Client,
) -> Option<Client> {
    let held_by = |client| holders.clone().filter(|other| *other == client).count();
    let (held, client) = holders.clone().map(|it| (held_by(it), it)).max()?;
    is_greedy(held, held_by(newcomer)).then_some(client)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_is_an_ipv4_address_or_half_an_ipv6_address() {
        let client = |text: &str| Client::of(text.parse().unwrap());
        assert_eq!(client("fd77::1"), client("fd77::2:0:0:3"));
        assert_ne!(client("fd77::1"), client("fd77:0:0:1::1"));
        assert_eq!(client("10.0.0.1"), client("::ffff:10.0.0.1"));
        assert_ne!(client("10.0.0.1"), client("10.0.0.2"));
    }

    #[test]
    fn only_who_holds_more_gives_way() {
        let of = |text: &str| text.bytes().map(|byte| Client(byte.into())).collect();
        let cases = [
            ("aaab", 'c', Some('a')),
            ("aaab", 'b', Some('a')),
            ("aabb", 'b', None),
            ("ab", 'c', None),
            ("aaaa", 'a', None),
            ("", 'a', None),
        ];
        for (holders, newcomer, expected) in cases {
            let holders: std::vec::Vec<Client> = of(holders);
            let found = greediest(holders.iter().copied(), Client(newcomer.into()));
            assert_eq!(found, expected.map(|client| Client(client.into())));
        }
    }
}
