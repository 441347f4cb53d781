//! A benchmark workload: the packets of a busy node and a long rule list.
//!
//! Ten of every twelve packets belong to 64 connections, which reopen after 12 packets each way. One packet comes from
//! a denied port scanner, and one from a host that is seen only once. The first rule denies the scanner, and each
//! remaining rule denies one port.

use crate::conntrack::{ACK, SYN};
use crate::{Firewall, PortRange, Prefix, Rule, Verdict};
use core::net::{IpAddr, Ipv4Addr};
use rayos_base::tenant::Tenant;
use rayos_socket::packet::{Direction, PacketInfo, protocol};

/// The number of rules in the benchmark. Adding more would exceed a command's time budget.
pub const RULE_COUNT: usize = 256;
const LOCAL: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 2, 15));
const SERVER: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 7));
const SCANNER: IpAddr = IpAddr::V4(Ipv4Addr::new(203, 0, 113, 9));
const UNKNOWN_HOSTS: u32 = 0xc633_0000;
const DENIED_PORTS: u16 = 1_000;
const CONNECTIONS: u32 = 64;
const PACKETS_EACH_WAY: u32 = 12;

/// A fresh firewall with `RULE_COUNT` rules.
pub fn firewall(seed: u64) -> Firewall {
    let mut firewall = Firewall::new(seed, crate::FlowLimits::MIN);
    let mut scanner = Rule::catch_all(Verdict::Deny);
    scanner.source.prefix = Some(Prefix::host(SCANNER));
    let ports = (DENIED_PORTS..).map(|port| {
        let mut rule = Rule::catch_all(Verdict::Deny);
        rule.direction = Some(Direction::In);
        rule.protocol = Some(protocol::TCP);
        rule.destination.ports = PortRange::new(port, port);
        rule
    });
    for rule in [scanner].into_iter().chain(ports).take(RULE_COUNT) {
        let added = firewall.add_rule(rule, None);
        invariant!(added.is_ok(), "the rules do not fit in an empty firewall");
    }
    firewall
}

/// Generates packet `number` of the workload.
pub fn packet(number: u32) -> PacketInfo {
    let round = number / 12;
    let step = number % 12;
    match step {
        10 => incoming(SCANNER, 7, round as u16, SYN),
        11 => incoming(unknown_host(round), 9, 22, SYN),
        _ => {
            let exchange = round * 5 + step / 2;
            let cycle = exchange / CONNECTIONS;
            let connection = exchange % CONNECTIONS;
            let opened = cycle / PACKETS_EACH_WAY;
            let sent = cycle % PACKETS_EACH_WAY;
            let port = 40_000 + (connection + CONNECTIONS * (opened % 8)) as u16;
            let reply = incoming(SERVER, 80, port, ACK);
            match (step % 2, sent) {
                (1, _) => reply,
                (_, 0) => reversed(reply, SYN),
                _ => reversed(reply, ACK),
            }
        }
    }
}

/// Generates a packet that comes from a new host and matches only the last rule.
pub fn last_rule_packet(number: u32) -> PacketInfo {
    let port = DENIED_PORTS + RULE_COUNT as u16 - 2;
    incoming(unknown_host(number), 9, port, SYN)
}

fn unknown_host(number: u32) -> IpAddr {
    Ipv4Addr::from_bits(UNKNOWN_HOSTS + number % (1 << 17)).into()
}

fn incoming(source: IpAddr, from: u16, to: u16, tcp_flags: u8) -> PacketInfo {
    PacketInfo {
        direction: Direction::In,
        interface: 1,
        tenant: Tenant::KERNEL,
        source,
        destination: LOCAL,
        protocol: protocol::TCP,
        source_port: from,
        destination_port: to,
        tcp_flags,
        icmp_type: 0,
        quoted: None,
        bytes: 100,
    }
}

/// The outbound counterpart of `packet`.
fn reversed(packet: PacketInfo, tcp_flags: u8) -> PacketInfo {
    PacketInfo {
        direction: Direction::Out,
        source: packet.destination,
        destination: packet.source,
        source_port: packet.destination_port,
        destination_port: packet.source_port,
        tcp_flags,
        ..packet
    }
}
