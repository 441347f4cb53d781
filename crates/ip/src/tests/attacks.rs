//! Hostile hosts: floods, spoofing and inconsistent fragments.

use super::*;
use rayos_base::prng::Prng;

const ATTACKER: [u8; 6] = [0x66, 0, 0, 0, 0, 0x66];

/// Returns the MAC address to which the stack sends packets for the peer.
fn peer_mac(rig: &mut Rig) -> Vec<u8> {
    let socket = rig.tx().bind_udp(TENANT, None, 99).unwrap();
    let to = rayos_socket::packet::Endpoint::new(PEER_IP.into(), 7);
    rig.tx().send_udp(socket, to, b"x").unwrap();
    rig.tx().close_udp(socket);
    let sent = rig.take_sent();
    let datagram = sent.iter().find(|frame| frame[12..14] == [8, 0]);
    datagram.map_or(Vec::new(), |frame| frame[..6].to_vec())
}

#[test]
fn an_arp_flood_does_not_disturb_neighbours_in_use() {
    let mut rig = Rig::with_peer();
    assert_eq!(peer_mac(&mut rig), PEER_MAC);
    for host in 0..2000_u16 {
        let [high, low] = host.to_be_bytes();
        let source = [10, 0, 0, low];
        if low > 2 {
            rig.inject(&arp(1, [0x66, 0, 0, 0, high, low], source, OWN_IP));
        }
        // An attacker also claims the peer's address.
        let claimed = rig.inject(&arp(1 + (low & 1), ATTACKER, PEER_IP, OWN_IP));
        assert!(claimed.len() <= 2);
        assert_eq!(peer_mac(&mut rig), PEER_MAC, "host {host}");
    }
    // The real peer answers the probe.
    rig.run_for(Duration::from_secs(1));
    rig.inject(&arp(2, PEER_MAC, PEER_IP, OWN_IP));
    assert_eq!(peer_mac(&mut rig), PEER_MAC);
    assert_eq!(rig.in_use()[0].1, 0);
}

#[test]
fn a_fixed_address_that_others_claim_is_defended_at_most_every_ten_seconds() {
    let mut rig = Rig::with_peer();
    let claim = arp(1, ATTACKER, OWN_IP, OWN_IP);
    let is_announcement = |frame: &&Vec<u8>| frame[..6] == [0xff; 6] && frame[28..32] == OWN_IP;
    for (wait, expected) in [(0, 1), (1, 0), (8, 0), (1, 1)] {
        rig.run_for(Duration::from_secs(wait));
        let sent = rig.inject(&claim);
        assert_eq!(sent.iter().filter(is_announcement).count(), expected);
    }
    let conflict = rig.tx().stack.conflicts.take_unlogged_conflict().unwrap();
    assert_eq!(
        (conflict.address.octets(), conflict.mac.0),
        (OWN_IP, ATTACKER)
    );
}

#[test]
fn a_flood_from_unknown_hosts_causes_bounded_solicitations() {
    let mut rig = Rig::new();
    let mut solicitations = 0;
    for host in 3..250 {
        let sent = rig.inject(&ipv4([10, 0, 0, host], 1, (0, 0, false), &echo(8)));
        solicitations += sent.len();
    }
    assert_eq!(solicitations, crate::limits::NEIGHBOURS_INCOMPLETE_MAX);
    rig.run_for(Duration::from_secs(10));
    rig.assert_no_leaks();
}

#[test]
fn fragments_that_overlap_are_never_delivered() {
    let mut rig = Rig::with_peer();
    let request = echo(24);
    let fragment = |start: usize, end: usize, has_more| {
        ipv4(
            PEER_IP,
            1,
            (5, start as u16, has_more),
            &request[start..end],
        )
    };
    rig.inject(&fragment(0, 16, true));
    let mut other = fragment(8, 32, false);
    other[40] ^= 0xff;
    assert!(rig.ignores(&other));
    // The datagram is not reassembled even if consistent fragments follow.
    assert!(rig.ignores(&fragment(0, 16, true)));
    assert!(rig.ignores(&fragment(16, 32, false)));
    rig.run_for(Duration::from_secs(31));
    rig.assert_no_leaks();
    // After the timeout, the same fragments reassemble normally.
    rig.inject(&fragment(0, 16, true));
    assert_eq!(rig.inject(&fragment(16, 32, false)).len(), 1);
}

#[test]
fn a_fragment_flood_stays_within_the_reassembly_limit() {
    let mut rig = Rig::with_peer();
    let mut prng = Prng::new(3);
    for _ in 0..5000 {
        let offset = (prng.below(8192) * 8) as u16;
        let fragment = (prng.below(64) as u16, offset, prng.one_in(2));
        let bytes = std::vec![7; 8 * (1 + prng.below(20) as usize)];
        rig.inject(&ipv4(PEER_IP, 17, fragment, &bytes));
    }
    assert!(rig.stack.pools.long.used() <= crate::limits::REASSEMBLIES_MAX);
    rig.run_for(Duration::from_secs(31));
    rig.assert_no_leaks();
}

#[test]
fn all_datagrams_in_a_full_reassembly_table_can_complete() {
    let mut rig = Rig::with_peer();
    let request = echo(24);
    let ids = 0..crate::limits::REASSEMBLIES_MAX as u16;
    for id in ids.clone() {
        rig.inject(&ipv4(PEER_IP, 1, (id, 0, true), &request[..16]));
    }
    for id in ids {
        let sent = rig.inject(&ipv4(PEER_IP, 1, (id, 16, false), &request[16..]));
        assert_eq!(sent.len(), 1, "datagram {id}");
    }
}

#[test]
fn a_reassembly_timeout_is_reported_to_the_sender() {
    let mut rig = Rig::with_peer();
    rig.inject(&ipv4(PEER_IP, 17, (9, 0, true), &udp(1, 7, &[0; 16])));
    rig.run_for(Duration::from_secs(31));
    let sent = rig.take_sent();
    assert!(
        sent.iter().any(|frame| frame[34..36] == [11, 1]),
        "{sent:?}"
    );
}

#[test]
fn packets_from_invalid_sources_are_dropped() {
    let mut rig = Rig::new();
    for source in [
        [127, 0, 0, 1],
        [224, 0, 0, 1],
        [255; 4],
        OWN_IP,
        [0, 0, 0, 5],
    ] {
        assert!(rig.ignores(&ipv4(source, 1, (0, 0, false), &echo(8))));
    }
    let from_group = ethernet(super::OWN_MAC, [1, 0, 0, 0, 0, 1], 0x0800, &[0x45; 40]);
    assert!(rig.ignores(&from_group));
}
