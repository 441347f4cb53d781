//! A simulated host that answers DHCP, ARP and NTP on a network segment.
//!
//! It can also claim addresses, to cause conflicts.

use super::server::{DhcpReply, DhcpServer};
use crate::segment::{Segment, SegmentPort};
use crate::world::{Host, World};
use rayos_base::time::{Duration, Instant};
use rayos_base::wall_time::WallTime;
use rayos_dhcp::{CLIENT_PORT, SERVER_PORT};
use rayos_socket::checksum::{InternetChecksum, checksum};
use std::collections::BTreeMap;
use std::net::Ipv4Addr;

const BROADCAST: [u8; 6] = [0xff; 6];
const IPV4: [u8; 2] = [8, 0];
const ARP: [u8; 2] = [8, 6];
const UDP: u8 = 17;
const NTP_PORT: u16 = 123;
/// Seconds from the NTP epoch (1900) to the Unix epoch.
const SECONDS_BEFORE_1970: u64 = 2_208_988_800;
/// The total length of the Ethernet, IP and UDP headers, without IP options.
const HEADERS_BYTES: usize = 14 + 20 + 8;

pub struct DhcpHost {
    pub server: DhcpServer,
    port: SegmentPort,
    /// Addresses in use without a lease; this host answers ARP for them.
    pub squatted: Vec<Ipv4Addr>,
    /// Delayed replies, keyed by due time and serial number.
    waiting: BTreeMap<(Instant, u64), DhcpReply>,
    answers: u64,
    /// The wall time at the start of the simulation. If it is `None`, the host ignores NTP requests.
    pub time: Option<WallTime>,
    pub ntp_requests: u64,
}

impl DhcpHost {
    pub fn new(segment: &Segment, mut server: DhcpServer) -> Self {
        let port = segment.add_port("server");
        server.hardware_address = port.hardware_address();
        Self {
            server,
            port,
            squatted: Vec::new(),
            waiting: BTreeMap::new(),
            answers: 0,
            time: None,
            ntp_requests: 0,
        }
    }

    /// Runs the world and this host for `span`.
    pub fn run_for(&mut self, world: &mut World, span: Duration) {
        self.run_until(world, span, |_, _| false);
    }

    /// Runs the world and this host for at most `span`. Returns whether `is_reached` became true.
    pub fn run_until(
        &mut self,
        world: &mut World,
        span: Duration,
        mut is_reached: impl FnMut(&mut World, &Self) -> bool,
    ) -> bool {
        world.run_with_host(self, span, |world, host| is_reached(world, host))
    }

    fn on_frame(&mut self, now: Instant, bytes: &[u8]) {
        match bytes.get(12..14) {
            Some(kind) if kind == ARP && bytes.len() >= 42 => self.on_arp(bytes),
            Some(kind) if kind == IPV4 && bytes.len() > HEADERS_BYTES => {
                self.on_packet(now, bytes);
            }
            _ => {}
        }
    }

    /// Answers ARP requests for the server's address and the squatted ones.
    fn on_arp(&mut self, bytes: &[u8]) {
        let is_request = bytes[20..22] == [0, 1];
        let target = address_at(bytes, 38);
        let is_here = target == self.server.address || self.squatted.contains(&target);
        if is_request && is_here && address_at(bytes, 28) != target {
            let sender = hardware_at(bytes, 22);
            self.send_arp(2, target, sender, address_at(bytes, 28));
        }
    }

    /// Broadcasts an ARP announcement for `address`.
    pub fn announce_address(&mut self, address: Ipv4Addr) {
        self.send_arp(1, address, BROADCAST, address);
    }

    fn send_arp(&mut self, operation: u8, from: Ipv4Addr, to: [u8; 6], target: Ipv4Addr) {
        let own = self.port.hardware_address();
        let mut frame = ethernet(to, own, ARP);
        frame.extend([0, 1, 8, 0, 6, 4, 0, operation]);
        frame.extend(own);
        frame.extend(from.octets());
        frame.extend(to);
        frame.extend(target.octets());
        frame.resize(60, 0);
        self.port.send(&frame);
    }

    fn on_packet(&mut self, now: Instant, bytes: &[u8]) {
        let is_udp = bytes[14] == 0x45 && bytes[23] == UDP;
        let to_port = u16::from_be_bytes([bytes[36], bytes[37]]);
        let destination = address_at(bytes, 30);
        let is_for_us = destination.is_broadcast() || destination == self.server.address;
        if is_udp && to_port == NTP_PORT && is_for_us {
            return self.on_ntp_request(now, bytes);
        }
        if !is_udp || to_port != SERVER_PORT || !is_for_us {
            return;
        }
        // Drop corrupted packets, as a real host would.
        let length = usize::from(u16::from_be_bytes([bytes[16], bytes[17]]));
        let Some(packet) = bytes.get(14..14 + length.max(28)) else {
            return;
        };
        if checksum(&packet[..20]) != 0 || transport_checksum(packet) != 0 {
            return;
        }
        let is_broadcast = destination.is_broadcast();
        if let Some(answer) = self.server.receive(now, &packet[28..], is_broadcast) {
            self.answers += 1;
            self.waiting
                .insert((now + answer.after, self.answers), answer);
        }
    }

    /// Sends a reply by hardware address, since the client may have no IP address yet.
    fn send_answer(&mut self, answer: &DhcpReply) {
        let (to, destination) = match answer.to {
            Some(to) => (to, address_at(&answer.message, 16)),
            None => (BROADCAST, Ipv4Addr::BROADCAST),
        };
        let destination = if destination.is_unspecified() {
            address_at(&answer.message, 12)
        } else {
            destination
        };
        self.send_udp(to, destination, (SERVER_PORT, CLIENT_PORT), &answer.message);
    }

    /// Replies as a stratum 1 server (RFC 5905).
    fn on_ntp_request(&mut self, now: Instant, bytes: &[u8]) {
        self.ntp_requests += 1;
        let (Some(start), Some(request)) = (self.time, bytes.get(42..90)) else {
            return;
        };
        let time = start + now.since(Instant::ZERO);
        let seconds = ((time.as_secs() + SECONDS_BEFORE_1970) as u32).to_be_bytes();
        let fraction = ((time.as_nanos() % 1_000_000_000) << 32) / 1_000_000_000;
        let stamp = [seconds, (fraction as u32).to_be_bytes()].concat();
        let mut answer = vec![0x24, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
        answer.extend(b"GPS\0");
        answer.extend([&stamp, &request[40..], &stamp, &stamp].concat());
        let client_port = u16::from_be_bytes([bytes[34], bytes[35]]);
        let ports = (NTP_PORT, client_port);
        self.send_udp(hardware_at(bytes, 6), address_at(bytes, 26), ports, &answer);
    }

    fn send_udp(&mut self, to: [u8; 6], destination: Ipv4Addr, ports: (u16, u16), payload: &[u8]) {
        let udp_bytes = (8 + payload.len()) as u16;
        let header = [ports.0, ports.1, udp_bytes, 0].map(u16::to_be_bytes);
        let datagram = [header.as_flattened(), payload].concat();
        let mut frame = ethernet(to, self.port.hardware_address(), IPV4);
        frame.extend(ipv4_packet(
            self.server.address,
            destination,
            UDP,
            &datagram,
        ));
        self.port.send(&frame);
    }
}

impl Host for DhcpHost {
    fn poll(&mut self, now: Instant) {
        self.port.advance(now);
        while let Some(bytes) = self.port.receive_bytes() {
            self.on_frame(now, &bytes);
        }
        while let Some(entry) = self.waiting.first_entry() {
            if entry.key().0 > now {
                return;
            }
            let answer = entry.remove();
            self.send_answer(&answer);
        }
    }

    fn next_event(&mut self) -> Option<Instant> {
        let waiting = self.waiting.keys().next().map(|(at, _)| *at);
        waiting.into_iter().chain(self.port.next_event()).min()
    }
}

fn ethernet(to: [u8; 6], from: [u8; 6], kind: [u8; 2]) -> Vec<u8> {
    [&to[..], &from, &kind].concat()
}

fn address_at(bytes: &[u8], at: usize) -> Ipv4Addr {
    match bytes.get(at..at + 4) {
        Some(&[a, b, c, d]) => Ipv4Addr::new(a, b, c, d),
        _ => Ipv4Addr::UNSPECIFIED,
    }
}

fn hardware_at(bytes: &[u8], at: usize) -> [u8; 6] {
    let mut address = [0; 6];
    address.copy_from_slice(&bytes[at..at + 6]);
    address
}

/// Wraps a UDP datagram or TCP segment in an IPv4 header, and fills in both checksums.
pub(crate) fn ipv4_packet(from: Ipv4Addr, to: Ipv4Addr, protocol: u8, payload: &[u8]) -> Vec<u8> {
    let [high, low] = (20 + payload.len() as u16).to_be_bytes();
    let header = [0x45, 0, high, low, 0, 0, 0, 0, 64, protocol, 0, 0];
    let mut packet = [&header[..], &from.octets(), &to.octets(), payload].concat();
    let transport_at = if protocol == UDP { 26 } else { 36 };
    for (at, sum) in [
        (10, checksum(&packet[..20])),
        (transport_at, transport_checksum(&packet)),
    ] {
        packet[at..at + 2].copy_from_slice(&sum.to_be_bytes());
    }
    packet
}

/// Computes the UDP or TCP checksum of an IPv4 packet. The result is 0 if the packet already holds the correct
/// checksum.
fn transport_checksum(packet: &[u8]) -> u16 {
    let [from, to] = [12, 16].map(|at| address_at(packet, at).into());
    let mut sum = InternetChecksum::pseudo_header(from, to, packet[9], packet.len() - 20);
    sum.add(&packet[20..]);
    sum.checksum()
}
