//! The gateway: leases, names, NAT, port forwards, routes, ICMP errors.

use super::site::{Host::Wire, *};

/// Creates a NAT network with a VM at 10.88.0.2.
///
/// Also returns two pairs of source and destination MACs. The first is for frames from the VM to its gateway. The
/// second is for frames from 192.0.2.99 to the node.
fn web() -> (Site, Host, (Mac, Mac), (Mac, Mac)) {
    let mut site = Site::single_node(&["network create web --nat"]);
    let machine = site.attach(0, 1, "web");
    assert_eq!(site.lease(machine, mac(1)), [10, 88, 0, 2]);
    let gateway = site.exchange_arp(machine, mac(1), [10, 88, 0, 2]);
    let card = site.exchange_arp(Wire(0), mac(99), [192, 0, 2, 99]);
    (site, machine, (mac(1), gateway), (mac(99), card))
}

/// The frame that the node is expected to route to `host`.
fn routed((host, node): (Mac, Mac), from: &str, to: &str, payload: &[u8]) -> [Vec<u8>; 1] {
    [with_byte(
        udp((node, host), from, to, payload),
        TTL_OFFSET,
        63,
    )]
}

fn public_end(frame: &[u8]) -> String {
    format!("192.0.2.1:{}", u16::from_be_bytes([frame[34], frame[35]]))
}

#[test]
fn nat_lets_in_replies_and_errors_and_nothing_else() {
    let (mut site, machine, inside, outside) = web();
    let own = "10.88.0.2:5000";
    let server = "192.0.2.99:7";

    let request = udp(inside, own, server, b"?");
    let sent = site.exchange(machine, &request, Wire(0));
    let public = public_end(&sent[0]);
    assert_eq!(sent, routed(outside, &public, server, b"?"));

    let reply = udp(outside, server, &public, b"!");
    assert_eq!(
        site.exchange(Wire(0), &reply, machine),
        routed(inside, server, own, b"!")
    );

    let error = |macs, to: [u8; 4], about: &[u8]| {
        packet(
            macs,
            [[192, 0, 2, 99].into(), to.into()],
            1,
            &[&[3, 3, 0, 0, 0, 0, 0, 0], &about[14..]].concat(),
        )
    };
    let expected = error(
        (inside.1, inside.0),
        [10, 88, 0, 2],
        &with_byte(request.clone(), TTL_OFFSET, 63),
    );
    assert_eq!(
        site.exchange(Wire(0), &error(outside, [192, 0, 2, 1], &sent[0]), machine),
        [with_byte(expected, TTL_OFFSET, 63)]
    );

    for uninvited in [
        udp(outside, "192.0.2.99:8", &public, b""),
        udp(outside, server, own, b""),
    ] {
        assert!(site.exchange(Wire(0), &uninvited, machine).is_empty());
    }

    assert!(
        site.exchange(machine, &udp(inside, "192.0.2.7:1", server, b""), Wire(0))
            .is_empty()
    );
    assert_eq!(
        site.exchange(machine, &with_byte(request, TTL_OFFSET, 1), machine)[0][34],
        11
    );

    let too_large = site.exchange(machine, &udp(inside, own, server, &[0; 1500]), machine);
    assert_eq!(
        (&too_large[0][34..36], &too_large[0][40..42]),
        (&[3, 4][..], &1500_u16.to_be_bytes()[..])
    );

    site.run_for_us(122_000_000);
    assert!(site.exchange(Wire(0), &reply, machine).is_empty());
}

#[test]
fn a_forward_works_while_a_machine_opens_all_the_connections_it_may() {
    let (mut site, machine, inside, outside) = web();
    for port in 1..=5000 {
        site.send(
            machine,
            &udp(inside, &format!("10.88.0.2:{port}"), "192.0.2.99:7", b""),
        );
        site.run_for_us(10);
    }
    assert!(site.count(0, "too many connections") >= 904);
    site.ask(0, "network nat add udp 8053 10.88.0.2:53");
    let client = "192.0.2.99:4000";
    let public = "192.0.2.1:8053";
    let own = "10.88.0.2:53";
    let request = udp(outside, client, public, b"?");
    assert_eq!(
        site.exchange(Wire(0), &request, machine),
        routed(inside, client, own, b"?")
    );
    assert_eq!(
        site.exchange(machine, &udp(inside, own, client, b"!"), Wire(0)),
        routed(outside, public, client, b"!")
    );
    site.ask(0, "network nat remove udp 8053");
    assert!(site.exchange(Wire(0), &request, machine).is_empty());
}

#[test]
fn networks_share_packets_and_names_only_with_a_route() {
    let (mut site, machine, inside, outside) = web();
    site.ask(0, "network create db --subnet 10.9.0.0/24");
    let other = site.attach(0, 2, "db");
    let address = site.lease(other, mac(2));
    site.exchange_arp(other, mac(2), address);
    let dns_query = |name| udp(inside, "10.88.0.2:999", "10.88.0.1:53", &query(name));

    for (command, is_open) in [
        ("network", false),
        ("network routes add web db", true),
        ("network routes remove db web", false),
    ] {
        site.ask(0, command);
        assert_eq!(
            site.exchange(
                machine,
                &udp(inside, "10.88.0.2:1", "10.9.0.2:2", b""),
                other
            )
            .len(),
            usize::from(is_open)
        );
        assert_eq!(
            site.exchange(machine, &dns_query("vm2.db.internal"), machine)[0].ends_with(&address),
            is_open
        );
    }

    assert!(site.exchange(machine, &dns_query("VM1"), machine)[0].ends_with(&[10, 88, 0, 2]));
    let sent = site.exchange(machine, &dns_query("example.org"), Wire(0));
    let answer = udp(outside, "192.0.2.99:53", &public_end(&sent[0]), b"!");
    assert_eq!(
        site.exchange(Wire(0), &answer, machine),
        routed(inside, "10.88.0.1:53", "10.88.0.2:999", b"!")
    );
}

#[test]
fn a_machine_gets_the_next_name_server_only_if_one_does_not_answer() {
    let mut site = Site::with_name_servers(&[[0, 1, 2, 3]], false, "192.0.2.99,192.0.2.98");
    site.ask(0, "network create web --nat");
    let machine = site.attach(0, 1, "web");
    let address = site.lease(machine, mac(1));
    let inside = (mac(1), site.exchange_arp(machine, mac(1), address));
    let dns_query = udp(
        inside,
        "10.88.0.2:999",
        "10.88.0.1:53",
        &query("example.org"),
    );

    for (server, is_answered) in [(99, true), (99, false), (98, true), (98, true)] {
        site.run_for_us(2_500_000);
        let card = site.exchange_arp(Wire(0), mac(server.into()), [192, 0, 2, server]);
        let sent = site.exchange(machine, &dns_query, Wire(0));
        assert_eq!(sent[0][30..34], [192, 0, 2, server]);

        if is_answered {
            let from = format!("192.0.2.{server}:53");
            let answer = udp(
                (mac(server.into()), card),
                &from,
                &public_end(&sent[0]),
                b"!",
            );
            assert_eq!(site.exchange(Wire(0), &answer, machine).len(), 1);
        }
    }
}

#[test]
fn a_machine_reaches_a_container_of_its_network_and_the_outside_does_not() {
    const SYN_ACK: u8 = 0x12;
    let (mut site, machine, inside, outside) = web();
    site.world.format_disk(0, "disk0");
    site.run_for_us(1_000_000);
    let program = rayos_sim::programs::compile("web").unwrap();
    site.world.put_file(0, "page.wasm", &program).unwrap();
    site.ask(0, "containers run page.wasm --network web --expose 81");

    let dns_query = udp(
        inside,
        "10.88.0.2:999",
        "10.88.0.1:53",
        &query("page.web.internal"),
    );
    assert!(site.exchange(machine, &dns_query, machine)[0].ends_with(&[10, 88, 0, 3]));

    let mut is_accepted = |host, macs, ends: [[u8; 4]; 2]| {
        let syn = [
            9, 9, 0, 81, 0, 0, 0, 1, 0, 0, 0, 0, 0x50, 2, 9, 9, 0, 0, 0, 0,
        ];
        let answers = site.exchange(host, &packet(macs, ends.map(Into::into), 6, &syn), host);
        answers.iter().any(|it| it.get(47) == Some(&SYN_ACK))
    };

    assert!(!is_accepted(
        Wire(0),
        outside,
        [[192, 0, 2, 99], [10, 88, 0, 3]]
    ));
    assert!(!is_accepted(
        Wire(0),
        outside,
        [[192, 0, 2, 99], [192, 0, 2, 1]]
    ));
    assert!(is_accepted(
        machine,
        inside,
        [[10, 88, 0, 2], [10, 88, 0, 3]]
    ));
}
