//! Overlays: between the nodes of a cluster, and with a foreign peer.

use super::site::{Host::Wire, *};

#[test]
fn nodes_share_hosts_and_names_and_nobody_reads_or_replays_their_frames() {
    const CREATE: &str = "network create all --overlay 7 --encrypt --nat";
    let mut site = Site::new(&[[0, 1, 2, 3], [0, 1, 4, 5]], true);
    (0..2).for_each(|it| _ = site.ask(it, CREATE));
    let one = site.attach(0, 1, "all");
    let two = site.attach(1, 2, "all");
    assert_eq!(
        [site.lease(one, mac(1)), site.lease(two, mac(2))],
        [[10, 135, 1, 2], [10, 135, 2, 2]]
    );

    site.run_for_us(2_100_000);
    assert!(
        site.ask(0, "network bridges").contains("02:00:00:00:00:02"),
        "before it has sent anything"
    );

    let asking = udp(
        (mac(1), [2, 0x67, 10, 135, 0, 1]),
        "10.135.1.2:999",
        "10.135.0.1:53",
        &query("vm2"),
    );
    assert!(site.exchange(one, &asking, one)[0].ends_with(&[10, 135, 2, 2]));

    let frame = sample_frame(mac(1), mac(2));
    let sealed = site
        .exchange(one, &frame, Wire(1))
        .into_iter()
        .find(|it| it[36..38] == 7078_u16.to_be_bytes())
        .unwrap();
    assert_eq!(site.receive(two), [&frame[..]]);
    assert!(!sealed.windows(9).any(|it| it == b"your eyes"));

    let mut renumbered = sealed.clone();
    *renumbered.last_mut().unwrap() += 1;
    for attack in [&sealed, &renumbered] {
        assert!(site.exchange(Wire(1), attack, two).is_empty());
    }
    assert_eq!(site.count(1, "forged or replayed"), 2);

    site.world.restart(1);
    site.run_for_us(3_000_000);
    site.ask(1, CREATE);
    site.attach(1, 2, "all");
    site.run_for_us(3_000_000);
    assert!(site.exchange(Wire(1), &sealed, two).is_empty());
    assert_eq!(
        (
            site.count_copies(one, &frame, two),
            site.count_copies(two, &sample_frame(mac(2), BROADCAST_MAC), one)
        ),
        (1, 1)
    );

    site.world.crash(1);
    site.run_for_us(12_000_000);
    assert!(site.ask(0, "network").contains("configuring"));
}

#[test]
fn only_peers_are_unwrapped_once_and_nothing_is_copied() {
    let mut site = Site::single_node(&["network create all --overlay 42 --uplink eth2"]);
    let card = site.exchange_arp(Wire(0), mac(99), [192, 0, 2, 99]);
    let frame = sample_frame(mac(1), mac(2));
    assert!(
        site.exchange(Wire(0), &vxlan(card, &frame), Wire(2))
            .is_empty()
    );
    site.ask(0, "network peers add all 192.0.2.99");
    let copied = site.count(0, "copied_bytes");
    for inner in [vxlan(card, &frame), frame] {
        assert_eq!(
            site.exchange(Wire(0), &vxlan(card, &inner), Wire(2)),
            [inner]
        );
    }
    let back = sample_frame(mac(2), mac(1));
    assert_eq!(
        site.exchange(Wire(2), &back, Wire(0))[0][42..],
        vxlan(card, &back)[42..]
    );
    assert_eq!(
        (site.count(0, "copied_bytes"), site.count(0, "unknown peer")),
        (copied, 1)
    );
}
