//! A network's name server: `HOST` and `HOST.NETWORK.internal` (RFC 1035).

use super::Fabric;
use super::headers::be16_at;
use alloc::vec::Vec;
use core::net::Ipv4Addr;

pub const PORT: u16 = 53;
/// The top-level domain of virtual networks. It is reserved for private use.
pub const DOMAIN: &str = "internal";

const HEADER_BYTES: usize = 12;
const NAME_BYTES_MAX: usize = 255;
/// The encoded type (A) and class (IN) of a DNS record for an IPv4 address.
const TYPE_A_IN: [u8; 4] = [0, 1, 0, 1];
const TTL_SECONDS: u8 = 10;
const NO_SUCH_NAME: u8 = 3;
const REFUSED: u8 = 5;

pub fn is_valid_label(word: &str) -> bool {
    (1..64).contains(&word.len())
        && !word.starts_with('-')
        && word
            .bytes()
            .all(|it| it.is_ascii_alphanumeric() || it == b'-')
}

pub struct NameQuery<'a> {
    /// The header and the question.
    bytes: &'a [u8],
    pub labels: Vec<&'a str>,
}

impl<'a> NameQuery<'a> {
    pub fn parse(message: &'a [u8]) -> Option<Self> {
        if be16_at(message, 2)? & 0xf800 != 0 || be16_at(message, 4)? != 1 {
            return None;
        }
        let mut labels = Vec::new();
        let mut at = HEADER_BYTES;
        while let length @ 1.. = usize::from(*message.get(at)?) {
            if length >= 64 || at > NAME_BYTES_MAX {
                return None;
            }
            labels.push(str::from_utf8(message.get(at + 1..at + 1 + length)?).ok()?);
            at += 1 + length;
        }
        Some(Self {
            bytes: message.get(..at + 1 + TYPE_A_IN.len())?,
            labels,
        })
    }

    /// Whether the name must not be forwarded to an upstream server.
    pub fn is_local(&self) -> bool {
        self.labels.len() == 1
            || self
                .labels
                .last()
                .is_some_and(|it| it.eq_ignore_ascii_case(DOMAIN))
    }

    /// Whether this is a reverse lookup in the container network, or in 240.0.0.0/4, where its clients' stand-ins are.
    pub fn is_for_container_address(&self) -> bool {
        match self.reverse_labels() {
            [.., "78" | "79", "10"] => true,
            [.., first] => matches!(first.parse::<u8>(), Ok(240..)),
            [] => false,
        }
    }

    /// The address that a reverse lookup asks for.
    pub fn reverse_address(&self) -> Option<Ipv4Addr> {
        let [d, c, b, a] = self.reverse_labels() else {
            return None;
        };
        let [a, b, c, d] = [a, b, c, d].map(|it| it.parse().ok());
        Some(Ipv4Addr::new(a?, b?, c?, d?))
    }

    /// The labels before `in-addr.arpa`. They are empty for any other name.
    fn reverse_labels(&self) -> &[&'a str] {
        match &self.labels[..] {
            [octets @ .., zone, top]
                if zone.eq_ignore_ascii_case("in-addr") && top.eq_ignore_ascii_case("arpa") =>
            {
                octets
            }
            _ => &[],
        }
    }

    pub fn build_answer(&self, found: Option<Ipv4Addr>) -> Vec<u8> {
        let code = match found {
            Some(_) => 0,
            None if self.is_local() || self.is_for_container_address() => NO_SUCH_NAME,
            None => REFUSED,
        };
        self.build(code, found)
    }

    /// Builds the answer that the name does not exist.
    pub fn build_name_error(&self) -> Vec<u8> {
        self.build(NO_SUCH_NAME, None)
    }

    fn build(&self, code: u8, found: Option<Ipv4Addr>) -> Vec<u8> {
        let mut answer = self.bytes.to_vec();
        // Flags: response, authoritative, recursion available.
        answer[2] = answer[2] & 1 | 0x84;
        answer[3] = 0x80 | code;
        answer[6..HEADER_BYTES].fill(0);
        if let Some(address) = found
            && self.bytes.ends_with(&TYPE_A_IN)
        {
            answer[7] = 1;
            answer.extend([0xc0, HEADER_BYTES as u8]);
            answer.extend(TYPE_A_IN);
            answer.extend([0, 0, 0, TTL_SECONDS, 0, 4]);
            answer.extend(address.octets());
        }
        answer
    }
}

impl Fabric {
    /// Resolves a name in the network that the query came from, or in a network that is reachable from there.
    pub fn look_up(&self, origin: usize, query: &NameQuery<'_>) -> Option<Ipv4Addr> {
        let (host, switch) = match query.labels[..] {
            [host] => (host, &self.switches[origin]),
            [host, network, _] if query.is_local() => {
                let (_, switch) = self
                    .networks()
                    .find(|(_, it)| it.name.eq_ignore_ascii_case(network))?;
                (host, switch)
            }
            _ => return None,
        };
        let gateway = switch.gateway.as_ref()?;
        let from = self.switches[origin].gateway.as_ref()?.interface;
        if from != gateway.interface && !self.has_route(from, gateway.interface) {
            return None;
        }
        if host.eq_ignore_ascii_case("gateway") {
            return Some(gateway.address);
        }
        let leased = gateway.leases.as_ref().and_then(|it| it.find_by_name(host));
        leased.or_else(|| switch.tunnel.as_ref()?.find(host))
    }
}
