//! Switches: learning, ageing, VLANs, rules, states, the spanning tree.

use super::site::{Host::Wire, *};

#[test]
fn a_flow_is_decided_once_and_not_copied_until_its_address_ages() {
    let mut site = Site::single_node(&[
        "network create lan --uplink eth1 --uplink eth2 --uplink eth3 --ageing 10s",
    ]);

    let frame = sample_frame(mac(1), mac(2));
    assert_eq!(
        site.count_copies(Wire(1), &frame, Wire(3)),
        1,
        "unknown, so flooded"
    );
    assert_eq!(
        site.count_copies(Wire(2), &sample_frame(mac(2), mac(1)), Wire(3)),
        0
    );

    let copied = site.count(0, "copied_bytes");
    let decided = site.count(0, "decisions");
    (0..100).for_each(|_| assert_eq!(site.count_copies(Wire(1), &frame, Wire(2)), 1));
    assert!(site.receive(Wire(3)).is_empty());
    assert_eq!(
        (site.count(0, "copied_bytes"), site.count(0, "decisions")),
        (copied, decided + 1)
    );

    for (command, copies) in [
        ("firewall add deny udp port 9000", 0),
        ("firewall remove 1", 1),
        ("network suspend lan", 0),
        ("network resume lan", 1),
    ] {
        site.ask(0, command);
        assert_eq!(
            site.count_copies(Wire(1), &frame, Wire(2)),
            copies,
            "{command}"
        );
    }

    for (now_at, not_at) in [(2, 3), (3, 2)] {
        site.exchange(Wire(now_at), &sample_frame(mac(2), mac(1)), Wire(1));
        assert_eq!(site.count_copies(Wire(1), &frame, Wire(not_at)), 0);
    }

    site.run_for_us(12_000_000);
    assert_eq!(site.count_copies(Wire(1), &frame, Wire(2)), 1);
    site.assert_no_buffers_leaked();
}

#[test]
fn vlans_keep_their_frames_and_a_port_can_set_the_class() {
    let mut site = Site::single_node(&[
        "network create lan",
        "network connect lan eth1 --trunk 10,20",
        "network connect lan eth2 --access 10",
        "network connect lan vm3 --access 20 --class voice",
    ]);
    let machine = site.attach(0, 3, "lan");

    let frame = sample_frame(mac(1), BROADCAST_MAC);
    assert_eq!(
        site.exchange(Wire(2), &frame, Wire(1)),
        [with_vlan_tag(&frame, 10)]
    );
    assert!(site.receive(machine).is_empty());
    assert_eq!(
        site.exchange(Wire(1), &with_vlan_tag(&frame, 20), machine),
        [&frame[..]]
    );

    for (wire, hopping) in [
        (2, with_vlan_tag(&frame, 20)),
        (2, with_vlan_tag(&with_vlan_tag(&frame, 20), 0)),
        (1, frame),
        (1, with_vlan_tag(&sample_frame(mac(3), BROADCAST_MAC), 20)),
    ] {
        assert!(site.exchange(Wire(wire), &hopping, machine).is_empty());
    }
    assert_eq!(
        ["VLAN not allowed", "stacked VLAN tags", "spoofed source"].map(|it| site.count(0, it)),
        [2, 1, 1]
    );

    let mut marked = with_vlan_tag(
        &with_byte(sample_frame(mac(3), BROADCAST_MAC), TOS_OFFSET, 46 << 2),
        20,
    );
    marked[14] = 5 << 5;
    assert_eq!(
        site.exchange(machine, &sample_frame(mac(3), BROADCAST_MAC), Wire(1)),
        [marked]
    );
}

#[test]
fn the_node_keeps_its_address_on_a_bridged_card() {
    let mut site = Site::single_node(&["network create lan --uplink eth0"]);
    for (host, number) in [(Wire(0), 8), (site.attach(0, 9, "lan"), 9)] {
        let card = site.exchange_arp(host, mac(number.into()), [192, 0, 2, number]);
        let ends = [[192, 0, 2, number].into(), [192, 0, 2, 1].into()];
        let ping = packet(
            (mac(number.into()), card),
            ends,
            1,
            &[8, 0, 0, 0, 0, 1, 0, 1],
        );
        assert_eq!(
            site.exchange(host, &ping, host)[0][34],
            0,
            "{host:?} gets a reply"
        );
    }
}

#[test]
fn a_direct_network_is_a_cable_and_ends_with_its_machine() {
    let mut site = Site::single_node(&["network create cable --direct --uplink eth2"]);
    let machine = site.attach(0, 1, "cable");
    assert_eq!(
        site.count_copies(
            Wire(2),
            &with_vlan_tag(&sample_frame(mac(7), mac(8)), 5),
            machine
        ),
        1
    );
    assert_eq!(
        site.count_copies(machine, &sample_frame(mac(1), mac(8)), Wire(2)),
        1
    );
    assert!(
        site.network(0)
            .attach_workload("third", "cable", mac(2))
            .is_err()
    );
    site.segments[2].set_link(8, false);
    assert!(site.ask(0, "network").contains("failed"));
    site.ask(0, "network delete cable");
    assert!(site.ask(0, "network").contains("deactivating"));
    site.network(0).detach_vm_nic(mac(1));
    assert!(site.ask(0, "network").contains("destroyed"));
}

/// Asserts that each broadcast reaches the other hosts exactly once.
fn assert_tree(site: &mut Site, when: &str) {
    for (from, to) in [(4, 5), (5, 6), (6, 4), (5, 4)] {
        let copies = site.count_copies(
            Wire(from),
            &sample_frame(mac(from as u32), BROADCAST_MAC),
            Wire(to),
        );
        assert_eq!(
            copies,
            1,
            "{when}: {}",
            [0, 1, 2].map(|it| site.ask(it, "network stp")).concat()
        );
    }
}

#[test]
fn a_loop_of_three_switches_is_broken_and_heals_at_every_link() {
    let mut site = Site::new(&[[0, 1, 2, 4], [0, 2, 3, 5], [0, 3, 1, 6]], false);
    (0..3).for_each(|it| {
        _ = site.ask(
            it,
            "network create lan --stp --uplink eth1 --uplink eth2 --uplink eth3",
        )
    });
    site.run_for_us(3_100_000);
    assert_tree(&mut site, "at first");

    for link in 1..=3 {
        let segment = site.segments[link].clone();
        let one = 4 * link;
        let other = 4 * link + 1;

        for is_up in [false, true] {
            segment.set_link(one, is_up);
            segment.set_link(other, is_up);
            (0..3).for_each(|it| site.world.wake(it));
            site.run_for_us(300_000);
            assert_eq!(
                site.count_copies(Wire(4), &sample_frame(mac(4), mac(5)), Wire(5)),
                1,
                "old addresses are forgotten"
            );
            assert_tree(&mut site, "after a change of the carrier");
            site.run_for_us(5_000_000);
        }

        segment.cut(one, other);
        segment.cut(other, one);
        site.run_for_us(6_300_000);
        assert_tree(&mut site, "after three silent hellos");

        segment.heal();
        site.run_for_us(2_300_000);
        assert_tree(&mut site, "after the next hello");
        site.run_for_us(5_000_000);
    }
}
