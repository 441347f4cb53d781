//! The default policy, which blocks only unexpected inbound traffic.

use crate::decision::VerdictReason;
use crate::limits::FIREWALL_SERVICE_PORTS_MAX;
use crate::rule::Rule;
use rayos_base::fixed::{Full, Map};
use rayos_base::metric::Usage;
use rayos_base::tenant::Tenant;
use rayos_socket::packet::{Direction, PacketInfo, protocol};

/// A port with a listener.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct OpenPort {
    pub tenant: Tenant,
    pub protocol: u8,
    pub port: u16,
}

#[derive(Default)]
pub(crate) struct DefaultPolicy {
    /// The number of listeners on each port. A port can have several, such as one per address family.
    open_ports: Map<OpenPort, u16, FIREWALL_SERVICE_PORTS_MAX>,
    refused: u64,
    /// Whether the rules that restrict the open ports are not known yet.
    pub is_loading: bool,
    /// Bit set of the interfaces with a running DHCP client.
    pub dhcp_clients: u64,
    /// Bit set of the interfaces that only this machine uses.
    pub loopbacks: u64,
}

const DHCP_SERVER_PORT: u16 = 67;
const DHCP_CLIENT_PORT: u16 = 68;

impl DefaultPolicy {
    pub(crate) fn open_port(&mut self, open_port: OpenPort) -> Result<(), Full> {
        if let Some(count) = self.open_ports.get_mut(&open_port) {
            *count = count.saturating_add(1);
            return Ok(());
        }
        let result = self.open_ports.insert(open_port, 1).map(|_| ());
        self.refused += u64::from(result.is_err());
        result
    }

    pub(crate) fn close_port(&mut self, open_port: OpenPort) {
        match self.open_ports.get_mut(&open_port) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(self.open_ports.remove(&open_port)),
        }
    }

    pub(crate) fn is_loopback(&self, interface: usize) -> bool {
        self.loopbacks & bit_of(interface) != 0
    }

    pub(crate) fn open_ports(&self) -> impl Iterator<Item = OpenPort> {
        self.open_ports.iter().map(|(open_port, _)| *open_port)
    }

    pub(crate) fn is_open(&self, open_port: &OpenPort) -> bool {
        !self.is_loading && self.open_ports.get(open_port).is_some()
    }

    pub(crate) fn usage(&self) -> Usage {
        usage!(FIREWALL_SERVICE_PORTS_MAX, used: self.open_ports.len(), refused: self.refused)
    }

    pub(crate) fn classify(&self, facts: &PacketInfo) -> VerdictReason {
        if self.is_loopback(facts.interface) {
            return VerdictReason::Loopback;
        }
        if facts.direction == Direction::Out {
            return VerdictReason::Outbound;
        }
        let open_port = OpenPort {
            tenant: facts.tenant,
            protocol: facts.protocol,
            port: facts.destination_port,
        };
        match facts.protocol {
            protocol::TCP | protocol::UDP if self.is_open(&open_port) => VerdictReason::OpenPort,
            protocol::UDP if self.is_dhcp(facts) => VerdictReason::Dhcp,
            protocol::ICMP if facts.icmp_type == icmp::ECHO_REQUEST => VerdictReason::Echo,
            protocol::ICMPV6 => match facts.icmp_type {
                icmp::ECHO_REQUEST_V6 => VerdictReason::Echo,
                kind if icmp::is_link_control(kind) => VerdictReason::Link,
                _ => VerdictReason::ClosedPort,
            },
            _ => VerdictReason::ClosedPort,
        }
    }

    /// Returns a rule filter if the packet is loopback traffic or essential to IP, and `None` otherwise. The filter
    /// accepts only rules that target such packets explicitly.
    ///
    /// This lets `deny in any` block outside traffic without breaking neighbour discovery or DHCP.
    pub(crate) fn exemption(&self, facts: &PacketInfo) -> Option<fn(&Rule) -> bool> {
        match facts.protocol {
            _ if self.is_loopback(facts.interface) => Some(|rule| rule.interface.is_some()),
            protocol::ICMPV6 if icmp::is_link_control(facts.icmp_type) => {
                Some(|rule| rule.protocol.is_some())
            }
            protocol::UDP if self.is_dhcp(facts) => Some(Rule::has_ports),
            _ => None,
        }
    }

    /// Whether the packet is between one of our DHCP clients and a server.
    fn is_dhcp(&self, facts: &PacketInfo) -> bool {
        let ports = match facts.direction {
            Direction::In => (facts.source_port, facts.destination_port),
            Direction::Out => (facts.destination_port, facts.source_port),
        };
        facts.source.is_ipv4()
            && ports == (DHCP_SERVER_PORT, DHCP_CLIENT_PORT)
            && self.dhcp_clients & bit_of(facts.interface) != 0
    }
}

pub(crate) fn set_bit(set: &mut u64, interface: usize, is_set: bool) {
    if is_set {
        *set |= bit_of(interface);
    } else {
        *set &= !bit_of(interface);
    }
}

/// Returns the interface's bit in a set. An interface whose index is too large has no bit, and so is in no set.
fn bit_of(interface: usize) -> u64 {
    if interface < 64 { 1 << interface } else { 0 }
}

/// Types of ICMP messages.
pub(crate) mod icmp {
    pub(crate) const ECHO_REQUEST: u8 = 8;
    pub(crate) const ECHO_REQUEST_V6: u8 = 128;

    /// Whether the ICMP type is for neighbour discovery, router discovery or multicast listeners. IPv6 does not work on
    /// a link without these (RFC 4890, section 4.4.1).
    pub(crate) const fn is_link_control(kind: u8) -> bool {
        matches!(kind, 130..=137 | 143)
    }

    /// Whether the ICMP type is an error report, which counts as part of the quoted packet's flow. Redirects are
    /// excluded.
    pub(crate) const fn is_error(kind: u8, is_ipv6: bool) -> bool {
        if is_ipv6 {
            matches!(kind, 1..=4)
        } else {
            matches!(kind, 3 | 11 | 12)
        }
    }
}
