//! One rule: which packets it matches, and what happens to them.

use crate::tuple::PacketTuple;
use core::fmt;
use core::net::IpAddr;
use rayos_base::tenant::Tenant;
use rayos_socket::packet::{Direction, protocol};

named_enum! {
    /// The action taken on a packet.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum Verdict {
        Allow => "allow",
        /// Dropped silently.
        Deny => "deny",
        /// The packet is dropped. The sender gets a TCP reset, or an ICMP error for other protocols.
        Reject => "reject",
    }
}

/// A rule, which gives a verdict to the packets that meet all its conditions. An omitted condition matches any packet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Rule {
    pub verdict: Verdict,
    pub direction: Option<Direction>,
    pub protocol: Option<u8>,
    pub source: EndpointMatch,
    pub destination: EndpointMatch,
    pub tenant: Option<Tenant>,
    /// Index into the interface table.
    pub interface: Option<usize>,
}

/// Conditions on the source or destination of a packet.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct EndpointMatch {
    pub prefix: Option<Prefix>,
    pub ports: Option<PortRange>,
}

/// A network prefix in CIDR form.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Prefix {
    /// The network address. Its bits beyond `length` are zero.
    pub(crate) address: IpAddr,
    pub(crate) length: u8,
}

/// An inclusive range of ports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PortRange {
    pub(crate) first: u16,
    pub(crate) last: u16,
}

impl Rule {
    /// Creates a rule that matches every packet.
    pub fn catch_all(verdict: Verdict) -> Self {
        Self {
            verdict,
            direction: None,
            protocol: None,
            source: EndpointMatch::default(),
            destination: EndpointMatch::default(),
            tenant: None,
            interface: None,
        }
    }

    pub fn matches(&self, tuple: &PacketTuple) -> bool {
        self.direction.is_none_or(|it| it == tuple.direction)
            && self.protocol.is_none_or(|it| it == tuple.protocol)
            && self.tenant.is_none_or(|it| it == tuple.tenant)
            && self.interface.is_none_or(|it| it == tuple.interface)
            && self.source.matches(tuple.source, tuple.source_port)
            && self
                .destination
                .matches(tuple.destination, tuple.destination_port)
            && (!self.has_ports() || matches!(tuple.protocol, protocol::TCP | protocol::UDP))
    }

    /// Displays the source condition, as it is written after `from` in a rule.
    pub fn display_source(&self) -> impl fmt::Display {
        self.source.display("source-port")
    }

    /// Displays the destination condition, as it is written after `to` in a rule.
    pub fn display_destination(&self) -> impl fmt::Display {
        self.destination.display("port")
    }

    pub(crate) const fn has_ports(&self) -> bool {
        self.source.ports.is_some() || self.destination.ports.is_some()
    }
}

impl EndpointMatch {
    /// Displays the conditions in command syntax, with `keyword` before the ports.
    fn display(&self, keyword: &'static str) -> impl fmt::Display {
        fmt::from_fn(move |f| {
            match self.prefix {
                Some(prefix) => write!(f, "{prefix}")?,
                None => f.write_str("any")?,
            }
            self.ports.map_or(Ok(()), |it| write!(f, " {keyword} {it}"))
        })
    }

    fn matches(&self, address: IpAddr, port: u16) -> bool {
        self.prefix.is_none_or(|prefix| prefix.contains(address))
            && self.ports.is_none_or(|ports| ports.contains(port))
    }
}

impl Prefix {
    /// The prefix of this length that contains `address`.
    pub(crate) fn containing(address: IpAddr, length: u8) -> Option<Self> {
        let network = rayos_socket::address::Prefix::new(address, length).network();
        let address = network.address;
        (network.length == length).then_some(Self { address, length })
    }

    /// The prefix that contains only `address`.
    pub(crate) const fn host(address: IpAddr) -> Self {
        let length = if address.is_ipv4() { 32 } else { 128 };
        Self { address, length }
    }

    pub(crate) fn contains(&self, address: IpAddr) -> bool {
        rayos_socket::address::Prefix::new(self.address, self.length).contains(address)
    }

    pub(crate) const fn is_host(&self) -> bool {
        self.length == if self.address.is_ipv4() { 32 } else { 128 }
    }
}

impl PortRange {
    /// Creates a range. Returns `None` if `last` is below `first`.
    pub(crate) fn new(first: u16, last: u16) -> Option<Self> {
        (first <= last).then_some(Self { first, last })
    }

    pub(crate) const fn contains(&self, port: u16) -> bool {
        self.first <= port && port <= self.last
    }
}

impl fmt::Display for Prefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.address)?;
        if self.is_host() {
            Ok(())
        } else {
            write!(f, "/{}", self.length)
        }
    }
}

impl fmt::Display for PortRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.first == self.last {
            write!(f, "{}", self.first)
        } else {
            write!(f, "{}-{}", self.first, self.last)
        }
    }
}

impl fmt::Display for Rule {
    /// Formats the rule in the syntax of `firewall add`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.verdict.name())?;
        if let Some(direction) = self.direction {
            write!(f, " {}", direction.name())?;
        }
        match self.protocol {
            Some(number) => match protocol_name(number) {
                Some(name) => write!(f, " {name}")?,
                None => write!(f, " protocol {number}")?,
            },
            None => f.write_str(" any")?,
        }
        write!(
            f,
            " from {} to {}",
            self.display_source(),
            self.display_destination()
        )?;
        if let Some(tenant) = self.tenant {
            write!(f, " tenant {tenant}")?;
        }
        if let Some(interface) = self.interface {
            write!(f, " interface {interface}")?;
        }
        Ok(())
    }
}

/// The protocols that have a name in rules.
pub(crate) const PROTOCOLS: [(&str, u8); 4] = [
    ("tcp", protocol::TCP),
    ("udp", protocol::UDP),
    ("icmp", protocol::ICMP),
    ("icmpv6", protocol::ICMPV6),
];

pub fn protocol_name(number: u8) -> Option<&'static str> {
    let mut known = PROTOCOLS.into_iter();
    Some(known.find(|(_, it)| *it == number)?.0)
}
