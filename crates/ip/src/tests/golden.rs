//! Golden tests: fixed input frames must produce exact output bytes.

use super::*;
use core::net::IpAddr;
use rayos_base::network_port::Offload;
use rayos_socket::checksum::{InternetChecksum, checksum};
use rayos_socket::packet::Endpoint;
use rayos_tcp::Flow;
use rayos_tcp::segment::{OutgoingSegment, SegmentSink, SendError};

#[test]
fn an_arp_request_gets_a_unicast_reply() {
    let mut rig = Rig::new();
    let sent = rig.inject(&arp(1, PEER_MAC, PEER_IP, OWN_IP));
    let header = [0, 1, 8, 0, 6, 4, 0, 2];
    let expected = [&header[..], &OWN_MAC, &OWN_IP, &PEER_MAC, &PEER_IP].concat();
    assert_eq!(sent, [ethernet(PEER_MAC, OWN_MAC, 0x0806, &expected)]);
    assert!(rig.ignores(&arp(1, PEER_MAC, PEER_IP, [10, 0, 0, 9])));
}

#[test]
fn an_echo_request_comes_back_with_the_same_data() {
    let mut rig = Rig::with_peer();
    let sent = rig.inject(&from_peer(1, &echo(56)));
    assert_eq!(sent.len(), 1);
    let reply = &sent[0];
    assert_eq!((&reply[..6], &reply[6..12]), (&PEER_MAC[..], &OWN_MAC[..]));
    assert_eq!(checksum(&reply[14..34]), 0);
    assert_eq!(reply[26..34], [OWN_IP, PEER_IP].concat());
    assert_eq!((reply[34], checksum(&reply[34..])), (0, 0));
    assert_eq!(reply[38..], echo(56)[4..]);
}

#[test]
fn a_large_echo_is_reassembled_and_answered_in_fragments() {
    let mut rig = Rig::with_peer();
    let request = echo(4000);
    let mut parts: Vec<_> = (0..3)
        .map(|index| {
            let start = index * 1480;
            let end = (start + 1480).min(request.len());
            let fragment = (77, start as u16, end < request.len());
            ipv4(PEER_IP, 1, fragment, &request[start..end])
        })
        .collect();
    parts.swap(0, 2);
    assert!(rig.ignores(&parts[0]) && rig.ignores(&parts[1]));
    // A duplicate fragment is harmless.
    assert!(rig.ignores(&parts[1]));
    let sent = rig.inject(&parts[2]);
    assert_eq!(sent.len(), 3);
    let mut reply = Vec::new();
    for (index, frame) in sent.iter().enumerate() {
        assert_eq!(checksum(&frame[14..34]), 0);
        let flags = u16::from_be_bytes([frame[20], frame[21]]);
        assert_eq!((flags & 0x1fff) as usize * 8, index * 1480);
        assert_eq!(flags & 0x2000 != 0, index < 2);
        reply.extend_from_slice(&frame[34..]);
    }
    assert_eq!((reply[0], checksum(&reply)), (0, 0));
    assert_eq!(reply[4..], request[4..]);
    rig.assert_no_leaks();
}

#[test]
fn a_datagram_to_a_closed_port_gets_port_unreachable() {
    let mut rig = Rig::with_peer();
    let frame = from_peer(17, &udp(5000, 9, b"hello"));
    let sent = rig.inject(&frame);
    assert_eq!(sent.len(), 1);
    assert_eq!(sent[0][34..36], [3, 3]);
    assert_eq!(sent[0][42..], frame[14..]);
    // No error is sent for a broadcast.
    let mut to_all = frame;
    to_all[..6].fill(0xff);
    assert!(rig.ignores(&to_all));
}

#[test]
fn errors_are_sent_at_a_bounded_rate() {
    let mut rig = Rig::with_peer();
    let mut count = 0;
    for _ in 0..1000 {
        count += rig.inject(&from_peer(17, &udp(5000, 9, b"x"))).len();
    }
    assert_eq!(count, crate::limits::ICMP_ERRORS_PER_S);
    rig.run_for(Duration::from_secs(1));
    assert_eq!(rig.inject(&from_peer(17, &udp(1, 9, b"x"))).len(), 1);
}

#[test]
fn a_socket_receives_datagrams_without_copying() {
    let mut rig = Rig::with_peer();
    let socket = rig.tx().bind_udp(TENANT, None, 7).unwrap();
    assert!(rig.ignores(&from_peer(17, &udp(5000, 7, b"hello"))));
    assert_eq!(rig.in_use()[0], ("FRAMES", 1));
    let datagram = rig.tx().take_udp(socket).unwrap();
    assert_eq!(datagram.payload(), b"hello");
    let remote = datagram.remote;
    assert_eq!((remote.address, remote.port), (IpAddr::from(PEER_IP), 5000));
    rig.tx()
        .send_udp(socket, remote, datagram.payload())
        .unwrap();
    rig.tx().release_udp(datagram);
    assert_eq!(rig.in_use()[0], ("FRAMES", 0));
    let sent = rig.take_sent();
    assert_eq!(sent[0][34..38], [0, 7, 0x13, 0x88]);
    assert_eq!(sent[0][42..], *b"hello");
    rig.tx().close_udp(socket);
}

#[test]
fn a_burst_is_lossless_if_read_and_blocks_nothing_if_not() {
    let mut rig = Rig::with_peer();
    let socket = rig.tx().bind_udp(TENANT, None, 7).unwrap();
    let burst = std::vec![from_peer(17, &udp(5000, 7, b"hello")); 200];
    rig.port.incoming.extend(burst.clone());
    let mut read = 0;
    while !rig.port.incoming.is_empty() {
        rig.tick();
        while let Some(datagram) = rig.tx().take_udp(socket) {
            rig.tx().release_udp(datagram);
            read += 1;
        }
    }
    assert_eq!(read, burst.len());

    rig.port.incoming.extend(burst);
    rig.port.incoming.push_back(from_peer(1, &echo(8)));
    (0..4).for_each(|_| rig.tick());
    assert_eq!(rig.take_sent().len(), 1);
    rig.tx().close_udp(socket);
}

#[test]
fn a_full_queue_drops_and_closing_releases_all_frames() {
    let mut rig = Rig::with_peer();
    let socket = rig.tx().bind_udp(TENANT, None, 7).unwrap();
    for _ in 0..200 {
        rig.inject(&from_peer(17, &udp(5000, 7, b"hello")));
    }
    assert_eq!(rig.in_use()[0].1, crate::limits::UDP_QUEUE_MAX as u64);
    rig.tx().close_udp(socket);
    assert_eq!(rig.in_use()[0].1, 0);
}

#[test]
fn a_packet_waits_for_resolution_and_is_dropped_if_it_fails() {
    let mut rig = Rig::new();
    let ping = rig.ping(PEER_IP);
    rig.tick();
    let sent = rig.take_sent();
    assert_eq!(
        (sent.len(), sent[0][12], sent[0][13]),
        (1, 8, 6),
        "asked by ARP"
    );
    assert_eq!(rig.in_use()[0].1, 1, "the request waits");
    let mut reply = arp(2, PEER_MAC, PEER_IP, OWN_IP);
    reply[..6].copy_from_slice(&OWN_MAC);
    let sent = rig.inject(&reply);
    assert_eq!((sent.len(), sent[0][34]), (1, 8), "the request went out");
    assert_eq!(sent[0][..6], PEER_MAC);
    drop(ping);
    let ping = rig.ping([10, 0, 0, 77]);
    rig.run_for(Duration::from_secs(9));
    assert!(ping.try_recv().unwrap().unwrap().unreachable > 0);
    assert_eq!(rig.in_use()[0].1, 0, "nothing waits any more");
}

fn segment<'a>(payload: &'a [&'a [u8]], header: &'a [u8]) -> OutgoingSegment<'a> {
    let end = |address: [u8; 4], port| Endpoint::new(address.into(), port);
    OutgoingSegment {
        flow: Flow::new(TENANT, end(OWN_IP, 80), end(PEER_IP, 5000)),
        header,
        payload,
        segment_bytes: 100,
    }
}

/// Builds a TCP header with ports 80 and 5000, sequence number 1000, and the flags ACK, PSH and FIN.
fn tcp_header() -> Vec<u8> {
    let mut header = std::vec![0; 20];
    header[..4].copy_from_slice(&[0, 80, 0x13, 0x88]);
    header[4..8].copy_from_slice(&1000_u32.to_be_bytes());
    header[12..14].copy_from_slice(&[0x50, 0b0001_1001]);
    header
}

#[test]
fn without_tso_segmentation_is_done_in_software() {
    let mut rig = Rig::with_peer();
    let data: Vec<u8> = (0..=249).collect();
    let header = tcp_header();
    let parts = [&data[..30], &data[30..30], &data[30..]];
    rig.tx().send(&segment(&parts, &header)).unwrap();
    let sent = rig.take_sent();
    assert_eq!(sent.len(), 3);
    let mut joined = Vec::new();
    for (index, frame) in sent.iter().enumerate() {
        let sequence = u32::from_be_bytes(frame[38..42].try_into().unwrap());
        assert_eq!(sequence as usize, 1000 + index * 100);
        assert_eq!(
            frame[47] & 0b1001 != 0,
            index == 2,
            "FIN and PSH at the end"
        );
        let mut sum =
            InternetChecksum::pseudo_header(OWN_IP.into(), PEER_IP.into(), 6, frame.len() - 34);
        sum.add(&frame[34..]);
        assert_eq!(sum.checksum(), 0);
        joined.extend_from_slice(&frame[54..]);
    }
    assert_eq!(joined, data);
}

#[test]
fn with_tso_the_device_gets_one_large_frame() {
    let mut rig = Rig::with_nic_info(|facts| {
        facts.has_checksum_offload = true;
        facts.tso_bytes_max = 2000;
    });
    rig.introduce_peer();
    let route = rig.tx().route(TENANT, None, PEER_IP.into()).unwrap();
    assert_eq!(route.source, IpAddr::from(OWN_IP));
    assert_eq!(route.payload_bytes_max, 2000 - 14 - 20 - 60);
    let data = [9; 250];
    let header = tcp_header();
    rig.tx().send(&segment(&[&data], &header)).unwrap();
    let sent = core::mem::take(&mut rig.port.sent);
    assert_eq!((sent.len(), sent[0].0.len()), (1, 54 + 250));
    let expected = Offload::Segments {
        start: 34,
        offset: 16,
        headers_bytes: 54,
        segment_bytes: 100,
        is_ipv6: false,
    };
    assert_eq!(sent[0].1, expected);
    let pseudo = InternetChecksum::pseudo_header(OWN_IP.into(), PEER_IP.into(), 6, 270);
    assert_eq!(sent[0].0[50..52], pseudo.partial_sum().to_be_bytes());
}

#[test]
fn sending_fails_without_a_route_or_a_buffer() {
    let mut rig = Rig::with_peer();
    let header = tcp_header();
    let mut nowhere = segment(&[], &header);
    nowhere.flow.remote.address = "2001:db8::1".parse().unwrap();
    assert_eq!(rig.tx().send(&nowhere), Err(SendError::Unreachable));
    rig.port.free.clear();
    let result = rig.tx().send(&segment(&[], &header));
    assert_eq!(result, Err(SendError::Busy));
}
