//! Tests of the firewall as a whole.

mod eviction;
mod flows;
mod parser;
mod rules;
mod speed;

use crate::conntrack::{ACK, SYN};
use crate::parser::parse_rule;
use crate::{EndpointMatch, Firewall, FlowLimits, PortRange, Prefix, Rule, Verdict};
use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use rayos_base::prng::Prng;
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};
use rayos_socket::packet::Direction::{In, Out};
use rayos_socket::packet::{Direction, PacketInfo, protocol};

pub(crate) const LOCAL: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 2, 15));
pub(crate) const REMOTE: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 7));

/// A firewall for the smallest machine, which tracks `FLOWS` flows.
pub(crate) fn firewall(seed: u64) -> Firewall {
    Firewall::new(seed, FlowLimits::MIN)
}

pub(crate) const FLOWS: u32 = 1_024;

/// Checks a packet that belongs to no TCP connection.
pub(crate) fn check(firewall: &mut Firewall, now: Instant, facts: &PacketInfo) -> Verdict {
    firewall.check(now, facts, || false)
}

pub(crate) fn at(secs: u64) -> Instant {
    Instant::ZERO + Duration::from_secs(secs)
}

/// A TCP segment between the ports `remote` and `local`.
pub(crate) fn tcp(direction: Direction, remote: u16, local: u16, tcp_flags: u8) -> PacketInfo {
    PacketInfo {
        tcp_flags,
        ..packet(direction, protocol::TCP, remote, local)
    }
}

pub(crate) fn udp(direction: Direction, remote: u16, local: u16) -> PacketInfo {
    packet(direction, protocol::UDP, remote, local)
}

pub(crate) fn icmp(direction: Direction, icmp_type: u8, identifier: u16) -> PacketInfo {
    PacketInfo {
        icmp_type,
        ..packet(direction, protocol::ICMP, identifier, identifier)
    }
}

pub(crate) fn packet(direction: Direction, protocol: u8, remote: u16, local: u16) -> PacketInfo {
    let (source, destination) = match direction {
        In => ((REMOTE, remote), (LOCAL, local)),
        Out => ((LOCAL, local), (REMOTE, remote)),
    };
    PacketInfo {
        direction,
        interface: 0,
        tenant: Tenant::KERNEL,
        source: source.0,
        destination: destination.0,
        protocol,
        source_port: source.1,
        destination_port: destination.1,
        tcp_flags: 0,
        icmp_type: 0,
        quoted: None,
        bytes: 100,
    }
}

/// Replaces the packet's remote address with the address of test host `number`.
pub(crate) fn with_remote(mut facts: PacketInfo, number: u32) -> PacketInfo {
    let remote = IpAddr::V4(Ipv4Addr::from_bits(0xc633_0000 + number));
    match facts.direction {
        In => facts.source = remote,
        Out => facts.destination = remote,
    }
    facts
}

pub(crate) fn add(firewall: &mut Firewall, line: &str) {
    let args: std::vec::Vec<_> = line.split_whitespace().collect();
    let new = parse_rule(&args).unwrap_or_else(|error| panic!("{line}: {error}"));
    firewall.add_rule(new.rule, new.number).unwrap();
}

/// A random rule. Values come from small sets, so that packets often match.
pub(crate) fn any_rule(prng: &mut Prng) -> Rule {
    let is_ipv6 = prng.one_in(3);
    // One rule in five matches all packets of a single host, as on a deny list.
    let is_host_rule = prng.one_in(5);
    let source = any_side(prng, is_ipv6, is_host_rule);
    if is_host_rule {
        return Rule {
            source,
            direction: any_of(prng, &[None, Some(In), Some(Out)]),
            ..Rule::catch_all(any_of(prng, &Verdict::ALL))
        };
    }
    Rule {
        verdict: any_of(prng, &Verdict::ALL),
        direction: any_of(prng, &[None, Some(In), Some(Out)]),
        protocol: any_of(
            prng,
            &[None, Some(6), Some(17), Some(1), Some(58), Some(200)],
        ),
        source,
        destination: any_side(prng, is_ipv6, false),
        tenant: any_of(prng, &[None, None, Tenant::new(0), Tenant::new(3)]),
        interface: any_of(prng, &[None, None, None, Some(0), Some(2), Some(18)]),
    }
}

fn any_side(prng: &mut Prng, is_ipv6: bool, is_host: bool) -> EndpointMatch {
    let address = any_address(prng, is_ipv6);
    let lengths: &[u8] = if is_ipv6 {
        &[0, 1, 64, 96, 120, 127, 128]
    } else {
        &[0, 1, 8, 16, 24, 30, 31, 32]
    };
    let length = if is_host {
        lengths[lengths.len() - 1]
    } else {
        any_of(prng, lengths)
    };
    let first = any_port(prng);
    let ports = PortRange::new(first, first.saturating_add(prng.below(4) as u16));
    let has_ports = !is_host && prng.one_in(3);
    EndpointMatch {
        prefix: Prefix::containing(address, length).filter(|_| is_host || !prng.one_in(4)),
        ports: ports.filter(|_| has_ports),
    }
}

fn any_address(prng: &mut Prng, is_ipv6: bool) -> IpAddr {
    let low = any_of(
        prng,
        &[
            0,
            1,
            2,
            3,
            0x0a00_0001,
            0x0a00_0101,
            0x0aff_ffff,
            0xc0a8_0001,
        ],
    );
    let low = low + prng.below(4) as u32;
    if is_ipv6 {
        // The first prefix collides with IPv4 addresses widened to 128 bits.
        let high: u128 = any_of(prng, &[0, 0xfd00 << 112, 0xfe80 << 112]);
        Ipv6Addr::from_bits(high | u128::from(low)).into()
    } else {
        Ipv4Addr::from_bits(low).into()
    }
}

fn any_port(prng: &mut Prng) -> u16 {
    any_of(prng, &[0, 22, 23, 53, 80, 1_000, 65_533, 65_535])
}

pub(crate) fn any_packet(prng: &mut Prng) -> PacketInfo {
    let is_ipv6 = prng.one_in(3);
    PacketInfo {
        direction: any_of(prng, &[In, Out]),
        interface: any_of(prng, &[0, 1, 2, 18]),
        tenant: any_of(prng, &[Tenant::KERNEL, Tenant::new(3).unwrap()]),
        source: any_address(prng, is_ipv6),
        destination: any_address(prng, is_ipv6),
        protocol: any_of(prng, &[6, 17, 1, 58, 200]),
        source_port: any_port(prng) ^ prng.below(4) as u16,
        destination_port: any_port(prng) ^ prng.below(4) as u16,
        tcp_flags: prng.below(64) as u8,
        icmp_type: any_of(prng, &[0, 3, 8, 128, 129, 135]),
        quoted: None,
        bytes: 20 + prng.below(1_480) as usize,
    }
}

pub(crate) fn any_of<T: Copy>(prng: &mut Prng, values: &[T]) -> T {
    values[prng.below(values.len() as u64) as usize]
}

impl Firewall {
    /// Whether a packet that belongs to no TCP connection is allowed.
    fn passes(&mut self, now: Instant, facts: &PacketInfo) -> bool {
        check(self, now, facts) == Verdict::Allow
    }
}

/// A firewall with one open port.
pub(crate) fn with_open_port(protocol: u8, port: u16) -> Firewall {
    let mut firewall = firewall(9);
    firewall.open_port(Tenant::KERNEL, protocol, port).unwrap();
    firewall
}

/// Completes an outbound handshake to port 80 of a host.
pub(crate) fn connect_out(firewall: &mut Firewall, now: Instant, remote: u32, local: u16) {
    for (direction, flags) in [(Out, SYN), (In, SYN | ACK), (Out, ACK)] {
        let packet = with_remote(tcp(direction, 80, local, flags), remote);
        assert!(firewall.passes(now, &packet));
    }
}

/// Completes an inbound handshake to port 80, and acknowledges the first data.
pub(crate) fn connect_in(firewall: &mut Firewall, now: Instant, remote: u32, port: u16) {
    for (direction, flags) in [(In, SYN), (Out, SYN | ACK), (In, ACK), (Out, ACK)] {
        let packet = with_remote(tcp(direction, port, 80, flags), remote);
        assert!(firewall.passes(now, &packet));
    }
}

impl Firewall {
    /// Removes and returns rule `number`, counted from 1.
    fn remove_rule(&mut self, number: usize) -> Option<crate::RuleEntry> {
        let entry = *self.rules().get(number.checked_sub(1)?)?;
        let mut rules = Vec::from_iter(self.rules().iter().map(|it| it.rule));
        rules.remove(number - 1);
        self.set_rules(&rules);
        Some(entry)
    }
}
