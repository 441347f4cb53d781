//! Tests malformed frames on every kind of port, and address floods.

use super::site::{Host::Wire, *};
use rayos_base::prng::Prng;

const FRAMES: u64 = 100_000;

/// Fuzzing seeds: frames that reach deep into the data path.
fn seeds(own: Mac, card: Mac) -> Vec<Vec<u8>> {
    let inside = (own, [2, 0x67, 10, 88, 0, 1]);
    let out = [[10, 88, 0, 2].into(), [192, 0, 2, 99].into()];
    let datagram = udp(inside, "10.88.0.2:5", "192.0.2.99:7", b"out");
    let quoting = [
        &[3, 3, 0, 0, 0, 0, 0, 0],
        &udp(inside, "192.0.2.99:7", "10.88.0.2:5", b"")[14..],
    ]
    .concat();

    vec![
        sample_frame(own, BROADCAST_MAC),
        sample_frame(own, mac(7)),
        dhcp(own, &[53, 1, 3, 50, 4, 10, 88, 0, 2, 12, 1, b'a']),
        udp(
            inside,
            "10.88.0.2:5",
            "10.88.0.1:53",
            &query("a.lan.internal"),
        ),
        udp((own, card), "192.0.2.99:5", "192.0.2.1:8000", b"in"),
        packet(inside, out, 6, &[0x52; 24]),
        packet(inside, out, 1, &[8; 12]),
        packet(inside, out, 1, &quoting),
        vxlan(card, &vxlan(card, &datagram)),
        [
            &BROADCAST_MAC[..],
            &own,
            &[0x86, 0xdd, 0x60, 0, 0, 0, 0, 16, 44, 9],
            &[0xfe; 32],
            &[17],
            &[0; 15],
        ]
        .concat(),
        datagram,
    ]
}

fn mutate(prng: &mut Prng, seeds: &[Vec<u8>]) -> Vec<u8> {
    let mut frame = seeds[prng.below(seeds.len() as u64) as usize].clone();
    while prng.one_in(4) {
        frame = with_vlan_tag(&frame, 10 * prng.below(3) as u8);
    }
    for _ in 0..prng.below(4) {
        let at = prng.below(frame.len() as u64) as usize;
        frame[at] = prng.next_u64() as u8;
    }
    if prng.one_in(6) {
        let longest = if prng.one_in(9) { 9000 } else { frame.len() };
        frame.resize(prng.below(longest as u64) as usize, 0xa5);
    }
    frame
}

/// Sends mutated frames, and checks that two machines on another network lose nothing.
fn fuzz(site: &mut Site, host: Host, seeds: &[Vec<u8>], wrap: &dyn Fn(Vec<u8>) -> Vec<u8>) {
    let mut prng = Prng::new(site.world.now().as_nanos());
    let before = site.count(0, "frames");
    for _ in 0..FRAMES / 100 {
        for _ in 0..100 {
            let mut frame = wrap(mutate(&mut prng, seeds));
            // A VM's NIC forwards only frames with its own source address.
            if let Host::Machine(_, number) = host {
                frame.resize(frame.len().max(14), 0);
                frame[6..12].copy_from_slice(&mac(number));
            }
            site.send(host, &frame);
        }
        let one = Host::Machine(0, 0x5151);
        let two = Host::Machine(0, 0x5252);
        let frame = sample_frame(mac(0x5151), mac(0x5252));
        assert_eq!(site.exchange(one, &frame, two), [frame]);
        assert!(site.receive(one).is_empty());
    }
    assert!(site.count(0, "frames") + site.count(0, "no buffer") >= before + FRAMES);
}

#[test]
fn a_hundred_thousand_mutated_frames_at_each_kind_of_port_do_no_harm() {
    let mut site = Site::single_node(&[
        "network create lan --nat --subnet 10.88.0.0/24 --overlay 42 --stp --uplink eth1",
        "network connect lan eth2 --trunk 10,20 --native 1 --class video",
        "network connect lan vxlan --trunk 10 --native 1",
        "network peers add lan 192.0.2.99",
        "network nat add udp 8000 10.88.0.2:5",
        "network mirror lan on",
        "netio shape eth1 --rate 1mbit --scheduler fq-codel",
        "network create cable --direct --uplink eth3",
        "network create quiet",
    ]);
    let [machine, direct, ..] = [
        (1, "lan"),
        (2, "cable"),
        (0x5151, "quiet"),
        (0x5252, "quiet"),
    ]
    .map(|(number, it)| site.attach(0, number, it));
    site.run_for_us(4_000_000);

    let bpdu = site
        .receive(Wire(1))
        .into_iter()
        .find(|it| it[..3] == [1, 0x80, 0xc2])
        .unwrap();
    let card = site.exchange_arp(Wire(0), mac(99), [192, 0, 2, 99]);
    site.exchange_arp(machine, mac(1), [10, 88, 0, 2]);

    for host in [machine, direct, Wire(0), Wire(1), Wire(2), Wire(3)] {
        fuzz(
            &mut site,
            host,
            &seeds(mac(if host == machine { 1 } else { 5 }), card),
            &|it| it,
        );
    }
    fuzz(&mut site, Wire(0), &seeds(mac(6), card), &|it| {
        vxlan(card, &it)
    });
    fuzz(&mut site, Wire(1), &[bpdu], &|it| it);

    println!("{}", site.ask(0, "netio"));
    for reason in [
        "malformed",
        "stacked VLAN tags",
        "VLAN not allowed",
        "spoofed source",
        "too large",
        "unknown peer",
    ] {
        assert!(site.count(0, reason) > 100, "{reason}");
    }

    site.run_for_us(100_000_000);
    assert_eq!(
        site.count_copies(machine, &sample_frame(mac(1), BROADCAST_MAC), Wire(1)),
        1
    );

    // Remove the peer. Otherwise a BPDU would always be waiting for address resolution.
    site.ask(0, "network peers remove lan 192.0.2.99");
    site.assert_no_buffers_leaked();
}

#[test]
fn a_million_addresses_take_nothing_from_other_hosts() {
    let mut site = Site::single_node(&[
        "network create lan --uplink eth1 --uplink eth2 --uplink eth3 --subnet 10.1.0.0/24",
    ]);
    site.exchange(Wire(2), &sample_frame(mac(2), BROADCAST_MAC), Wire(3));

    let mut frame = sample_frame(mac(0), mac(1000));
    for number in 1000..1_001_000 {
        frame[6..12].copy_from_slice(&mac(number));
        match number {
            ..2000 => site.send(Wire(1), &dhcp(mac(number), &[53, 1, 1])),
            _ => site.send(Wire(1), &frame),
        }
        if number % 200 == 199 {
            assert_eq!(
                site.count_copies(Wire(3), &sample_frame(mac(3), mac(2)), Wire(2)),
                1
            );
        }
    }

    site.exchange(Wire(3), &sample_frame(mac(4), BROADCAST_MAC), Wire(2));
    assert_eq!(
        site.count_copies(Wire(2), &sample_frame(mac(2), mac(4)), Wire(1)),
        0,
        "a new host is learned, not flooded to"
    );

    let machine = site.attach(0, 5, "lan");
    site.lease(machine, mac(5));

    let limits = site
        .report(0, "limits | where name=PORT_ADDRESSES_MAX")
        .to_string();
    assert!(limits.contains(&(1_000_000 - 1024).to_string()), "{limits}");
    assert!(site.count(0, "no address to lease") > 700);

    site.run_for_us(302_000_000);
    assert!(!site.ask(0, "network bridges").contains("02:00"));
}
