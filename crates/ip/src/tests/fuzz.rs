//! Mutation fuzzing of the receive path.

use super::*;
use core::net::{IpAddr, Ipv6Addr};
use rayos_base::prng::Prng;
use rayos_socket::checksum::{InternetChecksum, checksum};

const FRAMES: usize = 100_000;

fn peer_ipv6() -> Ipv6Addr {
    "fe80::5054:ff:fe00:2".parse().unwrap()
}

pub(super) fn own_ipv6() -> Ipv6Addr {
    "fe80::5054:ff:fe00:1".parse().unwrap()
}

/// Builds an IPv6 packet. `chain` lists the types of its extension headers, which are 8 bytes each.
pub(super) fn ipv6(protocol: u8, hop_limit: u8, chain: &[u8], payload: &[u8]) -> Vec<u8> {
    let mut packet = std::vec![0x60, 0, 0, 0];
    let length = (chain.len() * 8 + payload.len()) as u16;
    packet.extend_from_slice(&length.to_be_bytes());
    packet.extend_from_slice(&[*chain.first().unwrap_or(&protocol), hop_limit]);
    packet.extend_from_slice(&peer_ipv6().octets());
    packet.extend_from_slice(&own_ipv6().octets());
    for index in 0..chain.len() {
        let next = *chain.get(index + 1).unwrap_or(&protocol);
        packet.extend_from_slice(&[next, 0, 1, 4, 0, 0, 0, 0]);
    }
    packet.extend_from_slice(payload);
    ethernet(OWN_MAC, PEER_MAC, 0x86dd, &packet)
}

pub(super) fn icmpv6(mut message: Vec<u8>) -> Vec<u8> {
    let source = IpAddr::V6(peer_ipv6());
    let destination = IpAddr::V6(own_ipv6());
    let mut sum = InternetChecksum::pseudo_header(source, destination, 58, message.len());
    sum.add(&message);
    message[2..4].copy_from_slice(&sum.checksum().to_be_bytes());
    message
}

fn seeds() -> Vec<Vec<u8>> {
    let header = [135, 0, 0, 0, 0, 0, 0, 0];
    let solicitation = [&header[..], &own_ipv6().octets(), &[1, 1], &PEER_MAC].concat();

    let mut advertisement = std::vec![134, 0, 0, 0, 64, 0, 7, 8, 0, 0, 0, 0, 0, 0, 0, 0];
    advertisement.extend_from_slice(&[3, 4, 64, 0xc0, 0, 0, 7, 8, 0, 0, 3, 0, 0, 0, 0, 0]);
    advertisement.extend_from_slice(&"2001:db8::".parse::<Ipv6Addr>().unwrap().octets());
    advertisement.extend_from_slice(&[5, 1, 0, 0, 0, 0, 5, 0xdc]);
    advertisement.extend_from_slice(&[25, 3, 0, 0, 0, 0, 0, 9]);
    advertisement.extend_from_slice(&peer_ipv6().octets());

    let mut unreachable = std::vec![3, 3, 0, 0, 0, 0, 5, 0xdc];
    unreachable.extend_from_slice(&from_peer(17, &udp(7, 9, b"quoted"))[14..]);

    let mut segment = std::vec![0; 32];
    segment[..4].copy_from_slice(&[0x13, 0x88, 0, 80]);
    segment[12..14].copy_from_slice(&[0x80, 2]);
    segment[20..24].copy_from_slice(&[2, 4, 5, 0xb4]);

    std::vec![
        arp(1, PEER_MAC, PEER_IP, super::OWN_IP),
        arp(2, PEER_MAC, PEER_IP, super::OWN_IP),
        from_peer(1, &echo(64)),
        from_peer(1, &unreachable),
        ipv4(PEER_IP, 1, (3, 0, true), &echo(24)[..32]),
        ipv4(PEER_IP, 1, (3, 32, false), &echo(24)),
        from_peer(17, &udp(5000, 7, b"a datagram")),
        from_peer(17, &udp(67, 68, &[2; 300])),
        from_peer(6, &segment),
        from_peer(132, b"another protocol"),
        ipv6(58, 255, &[], &icmpv6(solicitation)),
        ipv6(58, 255, &[], &icmpv6(advertisement)),
        ipv6(
            58,
            64,
            &[0, 60],
            &icmpv6(std::vec![128, 0, 0, 0, 1, 2, 3, 4, 5])
        ),
        ipv6(17, 64, &[0, 60, 43, 44], &udp(5000, 7, b"a datagram")),
        ipv6(6, 64, &[44], &segment),
    ]
}

/// Applies one mutation: truncates, extends, changes a byte or splices in another frame.
fn mutate(frame: &mut Vec<u8>, others: &[Vec<u8>], prng: &mut Prng) {
    let length = frame.len() as u64;
    match prng.below(8) {
        0 => frame.truncate(prng.below(length + 1) as usize),
        1 => frame.extend((0..prng.below(64)).map(|byte| byte as u8)),
        2 | 3 => {
            let at = prng.below(length) as usize;
            frame[at] = prng.next_u64() as u8;
        }
        4 => {
            let at = prng.below(length) as usize;
            let extremes = [0, 1, 0x7f, 0x80, 0xff];
            frame[at] = extremes[prng.below(5) as usize];
        }
        5 => {
            let at = 14 + prng.below(8) as usize;
            if let Some(byte) = frame.get_mut(at) {
                *byte = prng.next_u64() as u8;
            }
        }
        6 => {
            let other = &others[prng.below(others.len() as u64) as usize];
            let start = (14 + prng.below(40) as usize).min(frame.len());
            frame.truncate(start);
            frame.extend_from_slice(&other[14.min(other.len())..]);
        }
        _ => {
            let at = prng.below(length) as usize;
            frame[at] ^= 1 << prng.below(8);
        }
    }
}

/// Recomputes the checksums, so that the mutated frame passes verification.
fn repair(frame: &mut [u8]) {
    if frame.len() < 34 || frame[12..14] != [8, 0] {
        return;
    }
    let header_bytes = usize::from(frame[14] & 0xf) * 4;
    let total = usize::from(u16::from_be_bytes([frame[16], frame[17]]));
    if header_bytes < 20 || 14 + header_bytes > frame.len() {
        return;
    }
    frame[24..26].fill(0);
    let sum = checksum(&frame[14..14 + header_bytes]);
    frame[24..26].copy_from_slice(&sum.to_be_bytes());
    let start = 14 + header_bytes;
    let end = (14 + total).min(frame.len());
    let at = start + if frame[23] == 6 { 16 } else { 2 };
    if !matches!(frame[23], 1 | 6) || at + 2 > end || start >= end {
        return;
    }
    frame[at..at + 2].fill(0);
    let mut sum = match frame[23] {
        6 => {
            let source: [u8; 4] = frame[26..30].try_into().unwrap();
            let destination: [u8; 4] = frame[30..34].try_into().unwrap();
            InternetChecksum::pseudo_header(source.into(), destination.into(), 6, end - start)
        }
        _ => InternetChecksum::new(),
    };
    sum.add(&frame[start..end]);
    frame[at..at + 2].copy_from_slice(&sum.checksum().to_be_bytes());
}

/// Runs with and without checksum verification, since unverified frames reach the deepest code.
#[test]
fn malformed_frames_break_no_invariant_and_leak_no_memory() {
    let seeds = seeds();
    let mut prng = Prng::new(2);
    let mut rig = Rig::with_peer();
    let socket = rig.tx().bind_udp(TENANT, None, 7).unwrap();

    for round in 0..FRAMES {
        let mut frame = seeds[prng.below(seeds.len() as u64) as usize].clone();
        for _ in 0..1 + prng.below(4) {
            if !frame.is_empty() {
                mutate(&mut frame, &seeds, &mut prng);
            }
        }
        if !prng.one_in(4) {
            repair(&mut frame);
        }

        rig.port.are_checksums_trusted = prng.one_in(2);
        rig.inject(&frame);
        while let Some(datagram) = rig.tx().take_udp(socket) {
            rig.tx().release_udp(datagram);
        }
        if round % 512 == 0 {
            rig.run_for(Duration::from_millis(700));
        }
    }

    rig.tx().close_udp(socket);
    rig.run_for(Duration::from_secs(200));
    rig.assert_no_leaks();

    rig.port.are_checksums_trusted = false;
    rig.take_sent();
    rig.introduce_peer();
    let sent = rig.inject(&from_peer(1, &echo(56)));
    assert!(sent.iter().any(|frame| frame[34] == 0), "it still answers");
}
