//! Notices scans and floods in the IPv4 traffic of one guest.
//!
//! A *guest* is a Linux container or a virtual machine. Honest programs also contact many hosts and send many packets,
//! so only traffic that gets no answer counts:
//!
//! - A *destination* is a TCP port of a host, or for ARP, ICMP and UDP the host itself. A *scan* leaves many different
//!   destinations with private addresses unanswered. Public addresses do not count, because most peers of a torrent are
//!   unreachable. Neither does a destination that has answered before, so an outage does not make a monitor a scanner.
//! - A *flood* is a lasting stream of TCP handshakes that are neither refused nor ever closed, or of datagrams to which
//!   almost nothing comes back.
//!
//! Limits: destinations are hashed into bitmaps of a fixed size, so a packet costs no search and no allocation.

use crate::headers::{
    ACK, ECHO_REPLY, ECHO_REQUEST, ETHERNET_BYTES, FIN, IPV4, RST, SYN, array_at, be16_at,
};
use core::net::Ipv4Addr;
use rayos_base::evidence::SuspectAction;
use rayos_base::time::{Duration, Instant};
use rayos_ip::forwarding::RoutedPacket;
use rayos_socket::packet::protocol::{ICMP, TCP, UDP};

const IPV4_SOURCE_OFFSET: usize = 26;
const ARP: u16 = 0x0806;
const ARP_OPERATION_OFFSET: usize = 20;
const ARP_SENDER_OFFSET: usize = 28;
const ARP_TARGET_OFFSET: usize = 38;
const ARP_REQUEST: u16 = 1;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A scan has this many unanswered destinations within one `SCAN_WINDOW`.
const SCAN_DESTINATIONS_MIN: u32 = 100;
const SCAN_WINDOW: Duration = Duration::from_secs(120);
/// The destinations that have answered are forgotten at this count, because a fuller bitmap would hide scans.
const ANSWERED_MAX: u32 = 768;
const FLOOD_HANDSHAKES_PER_S: u64 = 1000;
/// Several times the rate of a video stream, which gets no answers either.
const FLOOD_DATAGRAMS_PER_S: u64 = 20_000;
/// One datagram may acknowledge this many.
const DATAGRAMS_PER_ANSWER: u64 = 256;
/// A flood lasts for this many checks in a row.
const FLOOD_CHECKS_MIN: u8 = 10;

const SET_INDEX_BITS: u32 = 11;
const SET_WORDS: usize = (1 << SET_INDEX_BITS) / 64;

/// The position of a destination in a `DestinationSet`.
#[derive(Clone, Copy)]
struct Destination {
    word: usize,
    mask: u64,
}

impl Destination {
    /// Returns `None` for a public address. Port 0 stands for the host itself.
    fn private(address: Ipv4Addr, port: u16) -> Option<Self> {
        if !address.is_private() {
            return None;
        }

        // Fibonacci hashing spreads consecutive addresses and ports evenly.
        let key = u32::from(port).wrapping_mul(0x85eb_ca6b) ^ address.to_bits();
        let index = key.wrapping_mul(0x9e37_79b9) >> (u32::BITS - SET_INDEX_BITS);
        Some(Self {
            word: index as usize / 64,
            mask: 1 << (index % 64),
        })
    }
}

#[derive(Default)]
struct DestinationSet([u64; SET_WORDS]);

impl DestinationSet {
    fn count(&self) -> u32 {
        self.0.iter().map(|it| it.count_ones()).sum()
    }
}

/// The packets since the last check.
#[derive(Default)]
struct PacketCounts {
    handshakes: u64,
    /// The connections that the guest has closed, or that its peers have refused or reset.
    endings: u64,
    sent_datagrams: u64,
    received_datagrams: u64,
}

impl PacketCounts {
    /// Returns the rate of unanswered packets, if it is that of a flood.
    fn flood_per_s(&self, span: Duration) -> Option<u64> {
        let per_s = |count: u64| count * 1000 / span.as_millis().max(1);
        let handshakes = per_s(self.handshakes.saturating_sub(self.endings));
        let acknowledged = self.received_datagrams * DATAGRAMS_PER_ANSWER;
        let datagrams = per_s(self.sent_datagrams.saturating_sub(acknowledged));

        let is_flood = handshakes >= FLOOD_HANDSHAKES_PER_S || datagrams >= FLOOD_DATAGRAMS_PER_S;
        is_flood.then_some(handshakes + datagrams)
    }
}

/// Follows whom a guest contacts, and who answers.
#[derive(Default)]
pub struct ContactWatch {
    unanswered: DestinationSet,
    answered: DestinationSet,
    window_ends_at: Instant,
    /// Whether the last check has found too many unanswered destinations. Their answers have time until the next check.
    is_scan_suspected: bool,
    counts: PacketCounts,
    /// The number of checks in a row that have found the rate of a flood.
    flood_checks: u8,
    checked_at: Instant,
}

impl ContactWatch {
    /// Takes a packet from the guest.
    pub(crate) fn on_sent(&mut self, packet: &RoutedPacket<'_>) {
        let to = packet.tuple.to;
        let flags = packet.flags();
        match packet.tuple.protocol {
            TCP if flags & (SYN | ACK) == SYN => {
                self.counts.handshakes += 1;
                self.on_attempt(*to.ip(), to.port());
            }
            TCP if flags & FIN != 0 => self.counts.endings += 1,
            ICMP if flags != ECHO_REQUEST => {}
            ICMP | UDP if !to.ip().is_multicast() => {
                self.counts.sent_datagrams += 1;
                self.on_attempt(*to.ip(), 0);
            }
            _ => {}
        }
    }

    /// Takes a packet for the guest.
    pub(crate) fn on_received(&mut self, packet: &RoutedPacket<'_>) {
        let from = packet.tuple.from;
        let flags = packet.flags();
        match packet.tuple.protocol {
            TCP if flags & RST != 0 => self.counts.endings += 1,
            TCP if flags & (SYN | ACK) == SYN | ACK => self.on_answer(*from.ip(), from.port()),
            ICMP if flags != ECHO_REPLY => {}
            ICMP | UDP => {
                self.counts.received_datagrams += 1;
                self.on_answer(*from.ip(), 0);
            }
            _ => {}
        }
    }

    /// Takes an Ethernet frame from a virtual machine. In its own subnet, only ARP requests reach an absent host.
    pub fn on_sent_frame(&mut self, frame: &[u8]) {
        if let Some(packet) = packet_of(frame) {
            self.on_sent(&packet);
        } else if let Some(target) = arp_address(frame, ARP_TARGET_OFFSET)
            && be16_at(frame, ARP_OPERATION_OFFSET) == Some(ARP_REQUEST)
        {
            self.on_attempt(target, 0);
        }
    }

    /// Takes an Ethernet frame for a virtual machine.
    pub fn on_received_frame(&mut self, frame: &[u8]) {
        // Any packet may make the guest ask for the sender's hardware address, even if the sender's address is forged.
        if be16_at(frame, 12) == Some(IPV4)
            && let Some(source) = array_at::<4>(frame, IPV4_SOURCE_OFFSET)
        {
            self.on_answer(Ipv4Addr::from(source), 0);
        }

        if let Some(packet) = packet_of(frame) {
            self.on_received(&packet);
        } else if let Some(sender) = arp_address(frame, ARP_SENDER_OFFSET) {
            self.on_answer(sender, 0);
        }
    }

    fn on_attempt(&mut self, address: Ipv4Addr, port: u16) {
        if let Some(Destination { word, mask }) = Destination::private(address, port) {
            self.unanswered.0[word] |= mask & !self.answered.0[word];
        }
    }

    fn on_answer(&mut self, address: Ipv4Addr, port: u16) {
        if let Some(Destination { word, mask }) = Destination::private(address, port) {
            self.answered.0[word] |= mask;
            self.unanswered.0[word] &= !mask;
        }
    }

    /// Returns evidence of a scan or a flood. Most calls only compare the time.
    #[inline]
    pub fn poll(&mut self, now: Instant) -> Option<SuspectAction> {
        if now < self.checked_at + CHECK_INTERVAL {
            return None;
        }
        self.check(now)
    }

    #[cold]
    fn check(&mut self, now: Instant) -> Option<SuspectAction> {
        let span = now.since(self.checked_at);
        self.checked_at = now;
        if self.answered.count() > ANSWERED_MAX {
            self.answered = DestinationSet::default();
        }
        self.check_flood(span).or_else(|| self.check_scan(now))
    }

    fn check_flood(&mut self, span: Duration) -> Option<SuspectAction> {
        let Some(per_s) = core::mem::take(&mut self.counts).flood_per_s(span) else {
            self.flood_checks = 0;
            return None;
        };
        self.flood_checks += 1;
        if self.flood_checks < FLOOD_CHECKS_MIN {
            return None;
        }

        self.flood_checks = 0;
        Some(SuspectAction::Flood(per_s.try_into().unwrap_or(u16::MAX)))
    }

    fn check_scan(&mut self, now: Instant) -> Option<SuspectAction> {
        let scan = self.scan();
        if scan.is_some() && !self.is_scan_suspected {
            self.is_scan_suspected = true;
            return None;
        }

        self.is_scan_suspected = false;
        if scan.is_some() || now >= self.window_ends_at {
            self.unanswered = DestinationSet::default();
            self.window_ends_at = now + SCAN_WINDOW;
        }
        scan
    }

    /// Returns evidence of a scan without waiting for further answers, as is right for a guest that has ended.
    pub fn scan(&self) -> Option<SuspectAction> {
        let count = self.unanswered.count();
        (count >= SCAN_DESTINATIONS_MIN).then_some(SuspectAction::Scan(count as u16))
    }
}

fn packet_of(frame: &[u8]) -> Option<RoutedPacket<'_>> {
    if be16_at(frame, 12) != Some(IPV4) {
        return None;
    }
    RoutedPacket::parse(frame.get(ETHERNET_BYTES..)?)
}

fn arp_address(frame: &[u8], offset: usize) -> Option<Ipv4Addr> {
    if be16_at(frame, 12) != Some(ARP) {
        return None;
    }
    array_at::<4>(frame, offset).map(Ipv4Addr::from)
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;
    use core::net::SocketAddrV4;
    use rayos_ip::forwarding::NatTuple;

    const GUEST: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(192, 168, 1, 250), 40_000);

    fn lan(host: u32, port: u32) -> SocketAddrV4 {
        SocketAddrV4::new(Ipv4Addr::new(192, 168, 1, host as u8), port as u16)
    }

    fn internet(host: u32) -> SocketAddrV4 {
        SocketAddrV4::new(Ipv4Addr::from(0x5000_0000 + host), 6881)
    }

    fn frame(protocol: u8, flags: u8, from: SocketAddrV4, to: SocketAddrV4) -> Vec<u8> {
        let header = match protocol {
            TCP => [[0; 4], [0; 4], [0; 4], [0x50, flags, 1, 0], [0; 4]].concat(),
            _ => vec![flags, 0, 0, 0, 0, 0, 0, 0],
        };
        let tuple = NatTuple { protocol, from, to };
        let (mut frame, _) = RoutedPacket::new(tuple, &header, &[]).to_frame(false);
        frame[12..14].copy_from_slice(&IPV4.to_be_bytes());
        frame
    }

    impl ContactWatch {
        fn send(&mut self, protocol: u8, flags: u8, to: SocketAddrV4) {
            self.on_sent_frame(&frame(protocol, flags, GUEST, to));
        }

        fn receive(&mut self, protocol: u8, flags: u8, from: SocketAddrV4) {
            self.on_received_frame(&frame(protocol, flags, from, GUEST));
        }
    }

    /// Calls `act` `per_s` times in each second, with a running number. Returns the first evidence.
    fn run(seconds: u32, per_s: u32, act: fn(&mut ContactWatch, u32)) -> Option<SuspectAction> {
        let mut watch = ContactWatch::default();
        (0..seconds).find_map(|second| {
            let found = watch.poll(Instant::ZERO + Duration::from_secs(u64::from(second) + 1));
            for index in 0..per_s {
                act(&mut watch, second * per_s + index);
            }
            found
        })
    }

    #[test]
    fn sweeps_and_port_scans_of_the_lan_are_reported() {
        let scans: [fn(&mut ContactWatch, u32); 4] = [
            |watch, host| watch.send(TCP, SYN, lan(host, 22)),
            |watch, host| watch.send(ICMP, ECHO_REQUEST, lan(host, 0)),
            |watch, port| {
                watch.send(TCP, SYN, lan(1, port));
                watch.receive(TCP, RST | ACK, lan(1, port));
            },
            |watch, host| {
                let header = [8, 6, 0, 1, 8, 0, 6, 4, 0, 1];
                let target = lan(host, 0).ip().octets();
                watch.on_sent_frame(&[&[0; 12][..], &header, &[0; 16], &target].concat());
            },
        ];
        for (index, scan) in scans.into_iter().enumerate() {
            let found = run(100, 2, scan);
            assert!(matches!(found, Some(SuspectAction::Scan(_))), "{index}");
        }
    }

    #[test]
    fn pings_from_forged_addresses_do_not_make_a_machine_a_scanner() {
        let found = run(100, 2, |watch, host| {
            watch.receive(ICMP, ECHO_REQUEST, lan(host, 0));
            let header = [8, 6, 0, 1, 8, 0, 6, 4, 0, 1];
            let target = lan(host, 0).ip().octets();
            watch.on_sent_frame(&[&[0; 12][..], &header, &[0; 16], &target].concat());
        });
        assert_eq!(found, None);
    }

    #[test]
    fn floods_are_reported_if_they_last() {
        let handshakes = |watch: &mut ContactWatch, _| {
            watch.send(TCP, SYN, lan(1, 80));
            watch.receive(TCP, SYN | ACK, lan(1, 80));
            watch.send(TCP, RST, lan(1, 80));
        };
        assert_eq!(run(9, 1000, handshakes), None);
        assert_eq!(run(11, 1000, handshakes), Some(SuspectAction::Flood(1000)));

        let found = run(11, 20_000, |watch, _| watch.send(UDP, 0, internet(1)));
        assert_eq!(found, Some(SuspectAction::Flood(20_000)));
    }

    #[test]
    fn ordinary_applications_are_not_reported() {
        // A torrent client, whose peers do not answer. Some of them have announced private addresses.
        let torrent = run(300, 200, |watch, peer| {
            watch.send(TCP, SYN, internet(peer));
            watch.send(UDP, 0, internet(peer));
            if peer % 500 == 0 {
                watch.send(TCP, SYN, lan(peer / 500, peer));
            }
        });
        assert_eq!(torrent, None);

        // A DNS server with many clients.
        let dns = run(20, 500, |watch, query| {
            watch.receive(UDP, 0, lan(query, query));
            watch.send(UDP, 0, internet(query));
            watch.send(UDP, 0, lan(query, query));
        });
        assert_eq!(dns, None);

        // A monitor of 200 hosts, of which 20 are off. After 10 s, the switch fails.
        let monitor = run(300, 200, |watch, check| {
            let host = lan(check % 200, 80);
            watch.send(TCP, SYN, host);
            if check < 2000 && check % 10 != 0 {
                watch.receive(TCP, SYN | ACK, host);
            }
        });
        assert_eq!(monitor, None);

        // A web application that connects for each request. After 15 s, its database refuses it.
        let web = run(30, 2000, |watch, request| {
            watch.send(TCP, SYN, lan(5, 5432));
            if request < 30_000 {
                watch.receive(TCP, SYN | ACK, lan(5, 5432));
                watch.send(TCP, FIN | ACK, lan(5, 5432));
            } else {
                watch.receive(TCP, RST | ACK, lan(5, 5432));
            }
        });
        assert_eq!(web, None);

        // An upload through a VPN.
        let tunnel = run(12, 25_000, |watch, datagram| {
            watch.send(UDP, 0, internet(1));
            if datagram % 64 == 0 {
                watch.receive(UDP, 0, internet(1));
            }
        });
        assert_eq!(tunnel, None);
    }
}
