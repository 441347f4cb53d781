//! TLS between whole kernels: the cluster's authority, mutual TLS, renewal, and time limits.

use crate::age::{leap, leap_to, new_year};
use rayos_base::job::JobOptions;
use rayos_base::time::Duration;
use rayos_kernel::backup::Backups;
use rayos_kernel::net::network::Network;
use rayos_kernel::net::tls::Tls;
use rayos_kernel::registry::Lookup;
use rayos_kernel::subsystem::Registered;
use rayos_sim::peer::Peer;
use rayos_sim::segment::Segment;
use rayos_sim::{DiskSettings, Settings, World};
use smoltcp::iface::SocketHandle;

const SECOND: Duration = Duration::from_secs(1);

/// Two nodes of a cluster, a node of another cluster, and a client without TLS.
fn cluster() -> (World, Peer) {
    let lan = Segment::new(0);
    let mut machines = Settings::founding_nodes(&lan, 2, "");
    let stranger = "cluster-key=another-key-0123456789abcdef0123 founders=2";
    machines.push(Settings::cluster_node(&lan, 3, stranger));
    let mut world = World::new(machines);
    world.run_for(SECOND);
    (0..2).for_each(|node| world.format_disk(node, "disk0"));
    world.run_for(SECOND);
    (world, Peer::on_lan(&lan, 1, 99))
}

fn single(settings: Settings) -> World {
    let mut world = World::single(settings);
    world.run_for(SECOND);
    world
}

fn tls(world: &mut World, node: usize) -> &Tls {
    &world.kernel(node).cx().get::<Network>().tls
}

#[track_caller]
fn expect(world: &mut World, line: &str, part: &str) {
    let answer = world.exec(0, line).text;
    let answer = answer.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(answer.contains(part), "{line}: {answer}");
}

#[track_caller]
fn expect_fetch(world: &mut World, url: &str, part: &str) {
    expect(world, &format!("net fetch {url}"), part);
}

/// Opens a connection to the first node.
fn dial(world: &mut World, peer: &mut Peer, port: u16) -> SocketHandle {
    let socket = peer.dial(([10, 77, 0, 1], port), 4096);
    world.run_with_host(peer, SECOND, |_, _| false);
    socket
}

/// Sends `bytes` and returns the data received within a second.
fn exchange(world: &mut World, peer: &mut Peer, socket: SocketHandle, bytes: &[u8]) -> String {
    peer.socket(socket).send_slice(bytes).expect("it is open");
    world.run_with_host(peer, SECOND, |_, _| false);
    let mut answer = [0; 4096];
    let count = peer.socket(socket).recv_slice(&mut answer).unwrap_or(0);
    String::from_utf8_lossy(&answer[..count]).into()
}

#[test]
fn nodes_trust_their_own_cluster_and_no_other() {
    let (mut world, _) = cluster();
    let roots = [0, 1, 2].map(|node| world.exec_ok(node, "tls authority"));
    assert!(roots[0] == roots[1] && roots[0] != roots[2]);
    expect_fetch(&mut world, "https://10.77.0.2/", "status 200");
    expect_fetch(&mut world, "https://10.77.0.3/", "unknown authority");
    expect_fetch(&mut world, "https://10.77.0.2:80/", "does not speak TLS");
    expect_fetch(
        &mut world,
        "https://10.77.0.2:15443/",
        "rejected our certificate",
    );

    world.put_file(1, "roots.pem", roots[2].as_bytes()).unwrap();
    world.exec_ok(1, "tls trust other roots.pem");
    expect_fetch(&mut world, "https://10.77.0.3/", "status 200");
    // A root certificate that is trusted for servers is not trusted for cluster nodes.
    world.exec_ok(0, "mesh set web --tls cluster");
    for instance in ["10.77.0.2:80", "10.77.0.2:81", "10.77.0.3:80"] {
        world.exec_ok(0, &format!("mesh register web {instance}"));
    }
    world.exec_ok(0, "mesh routes add all --to web");
    world.run_for(Duration::from_secs(8));
    expect(
        &mut world,
        "mesh show web | where server=10.77.0.2:80",
        " healthy",
    );
    expect(&mut world, "log", "connection refused");
    expect(&mut world, "log", "unknown authority");
    expect_fetch(&mut world, "https://10.77.0.1:8443/", "status 200");
    assert_eq!(tls(&mut world, 2).counters.mutual, 0);
}

#[test]
fn a_service_that_asks_for_tls_gets_no_old_connection_without_it() {
    let (mut world, _) = cluster();
    world.exec_ok(0, "mesh register web 10.77.0.2:80");
    world.exec_ok(0, "mesh routes add all --to web");
    for (options, handshakes) in [("", 0), ("--tls cluster", 1), ("--tls cluster", 1)] {
        world.exec_ok(0, &format!("mesh set web --check none {options}"));
        expect_fetch(&mut world, "http://10.77.0.1:8000/", "status 200");
        assert_eq!(tls(&mut world, 0).counters.mutual, handshakes);
    }
}

#[test]
fn a_container_on_another_node_is_reached_with_mutual_tls() {
    let (mut world, _) = cluster();
    let program = rayos_sim::programs::compile("web").unwrap();
    world.put_file(1, "web.wasm", &program).unwrap();
    world.exec_ok(1, "containers run web.wasm --port 8081 --memory 512K");
    world.run_for(SECOND);
    world.exec_ok(0, "mesh set web --tls cluster --check none");
    world.exec_ok(0, "mesh register web 10.77.0.2:8081");
    world.exec_ok(0, "mesh routes add all --to web");
    for _ in 0..2 {
        expect_fetch(&mut world, "http://10.77.0.1:8000/", "status 200");
    }
    let counters = &tls(&mut world, 1).counters;
    assert_eq!((counters.mutual, counters.resumed), (2, 1));
}

#[test]
fn new_identities_break_no_connection_between_nodes() {
    let (mut world, mut peer) = cluster();
    world.exec_ok(0, "lb create web 8080 --tls cluster --check none");
    world.exec_ok(0, "lb add web 10.77.0.2:80");
    let mut sockets = Vec::new();
    for renewed in [0, 1, 0] {
        sockets.push(dial(&mut world, &mut peer, 8080));
        world.exec_ok(renewed, "tls reload");
        for socket in &sockets {
            let answer = exchange(
                &mut world,
                &mut peer,
                *socket,
                b"HEAD / HTTP/1.1\r\nHost: a\r\n\r\n",
            );
            assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
        }
    }
    let counters = &tls(&mut world, 1).counters;
    assert_eq!(
        (
            counters.mutual,
            counters.resumed,
            counters.failed,
            counters.broken
        ),
        (3, 0, 0, 0)
    );
}

#[test]
fn a_bulk_transfer_is_encrypted_by_other_cores_and_arrives_before_the_close() {
    let (mut world, mut peer) = cluster();
    world.exec_ok(0, "net serve echo");
    world.exec_ok(0, "lb create front 8080 --tls node2 --check none");
    world.exec_ok(0, "lb add front 10.77.0.2:8081");
    world.exec_ok(1, "lb create back 8081 --listen tls --check none");
    world.exec_ok(1, "lb add back 10.77.0.1:7");
    let data: Vec<u8> = (0..100_000u32).flat_map(u32::to_be_bytes).collect();
    let socket = peer.dial(([10, 77, 0, 1], 8080), data.len());
    world.run_with_host(&mut peer, SECOND, |_, _| false);
    assert_eq!(peer.socket(socket).send_slice(&data), Ok(data.len()));
    peer.socket(socket).close();
    world.run_with_host(&mut peer, Duration::from_secs(3), |_, _| false);
    let mut echoed = vec![0; data.len()];
    assert_eq!(peer.socket(socket).recv_slice(&mut echoed), Ok(data.len()));
    assert!(echoed == data);
    for node in 0..2 {
        let tls = tls(&mut world, node);
        let offloaded = tls.counters.offloaded_bytes;
        assert!(offloaded > data.len() as u64 / 2, "{offloaded}");
        assert_eq!(tls.connection_count(), 0);
    }
}

#[test]
fn a_batch_does_not_wait_behind_a_job_of_the_same_tick() {
    let mut world = single(Settings {
        memory_bytes: 256 << 20,
        ..Settings::default()
    });
    world.exec_ok(0, "uptime");
    let cx = world.kernel(0).cx();
    let batch = cx.jobs.offload.spawn(64 << 10, || ());
    assert!(!batch.is_ready());
    cx.start_job(JobOptions::normal(SECOND), || ()).unwrap();
    world.wake(0);
    world.run_for(Duration::from_millis(5));
    assert!(batch.is_ready());
}

#[test]
fn half_a_handshake_and_an_idle_connection_are_closed_in_time() {
    let (mut world, mut peer) = cluster();
    world.exec_ok(0, "lb create web 8080 --tls node2 --check none");
    world.exec_ok(0, "lb add web 10.77.0.2:443");
    let [half, idle] = [443, 8080].map(|port| dial(&mut world, &mut peer, port));
    exchange(&mut world, &mut peer, half, &[22, 3, 1]);
    world.run_with_host(&mut peer, Duration::from_secs(11), |_, _| false);
    assert!(!peer.socket(half).may_recv() && peer.socket(idle).may_recv());
    assert_eq!(tls(&mut world, 0).counters.timed_out, 1);
    world.run_with_host(&mut peer, rayos_http::IDLE_TIMEOUT, |_, _| false);
    assert!(!peer.socket(idle).may_recv());
    assert_eq!(tls(&mut world, 1).connection_count(), 0);
}

#[test]
fn a_tls_connection_wakes_only_listeners_and_only_for_a_request() {
    let (mut world, mut peer) = cluster();
    world.exec_ok(0, "lb create web 8080 --tls node2 --check none");
    world.exec_ok(0, "lb add web 10.77.0.2:443");
    let socket = dial(&mut world, &mut peer, 8080);
    assert_eq!(tls(&mut world, 1).connection_count(), 1);
    // This subsystem is always idle, so it is awake after a tick only if all were woken.
    let are_all_woken = |world: &mut World| world.kernel(1).cx().is_awake(Backups::INDEX);
    let full_ticks = (0..100).filter(|_| {
        world.wake(1);
        world.run_for(Duration::from_millis(1));
        are_all_woken(&mut world)
    });
    let full_ticks = full_ticks.count();
    assert!(full_ticks <= 2, "{full_ticks} of 100 ticks woke all");

    let request = b"HEAD / HTTP/1.1\r\nHost: a\r\n\r\n";
    peer.socket(socket).send_slice(request).unwrap();
    let is_read = world.run_with_host(&mut peer, SECOND, |world, _| {
        tls(world, 1).counters.received_bytes > 0
    });
    assert!(is_read);
    let cx = world.kernel(1).cx();
    let (web, _) = cx.find_service("web").unwrap();
    assert!(cx.is_awake(web), "the request waited for a round");
    assert!(!are_all_woken(&mut world));
}

#[test]
fn a_single_node_keeps_its_authority_once_it_has_a_disk() {
    let disks = vec![DiskSettings::ssd(64)];
    let mut world = single(Settings {
        disks,
        ..Settings::default()
    });
    let root = world.exec_ok(0, "tls authority");
    expect(&mut world, "tls certificates", "lost at reboot");
    world.format_disk(0, "disk0");
    world.run_for(SECOND);
    expect(&mut world, "tls certificates", "secret generated");
    world.power_cycle(0);
    assert_eq!(world.exec_ok(0, "tls authority"), root);
    world.exec_ok(0, "put web.pem nonsense");
    expect(
        &mut world,
        "tls import web web.pem",
        "no certificate in PEM format",
    );
    expect_fetch(&mut world, "https://127.0.0.1/", "status 200");
}

#[test]
fn a_certificate_is_renewed_after_a_day() {
    let mut world = single(Settings::default());
    let mut expiry_after = |hours: u64| {
        leap(&mut world, Duration::from_secs(hours * 3600));
        expect_fetch(&mut world, "https://127.0.0.1/", "status 200");
        let config = tls(&mut world, 0).config.clone().unwrap().unwrap();
        config.identity.expires_unix_secs
    };
    let first = expiry_after(0);
    assert_eq!(expiry_after(23), first);
    assert!(expiry_after(1) >= first + 86_400);
}

#[test]
fn without_a_clock_there_is_no_tls() {
    let mut world = single(Settings {
        rtc: None,
        ..Settings::default()
    });
    expect_fetch(&mut world, "https://127.0.0.1/", "TLS needs the date");
}

const WEB_PEM: &[u8] = include_bytes!("web.test.pem");

/// Requests a path from the first node, without a token.
fn get(world: &mut World, peer: &mut Peer, path: &str) -> String {
    let socket = dial(world, peer, 80);
    exchange(
        world,
        peer,
        socket,
        format!("GET {path} HTTP/1.1\r\nHost: web.test\r\n\r\n").as_bytes(),
    )
}

#[test]
fn anybody_gets_both_roots_during_a_rotation() {
    let (mut world, mut peer) = cluster();
    let old = world.exec_ok(1, "tls authority");
    assert!(get(&mut world, &mut peer, "/ca.pem").ends_with(&old));
    expect(&mut world, "tls certificates", "secret generated");
    world.exec_ok(1, "tls rotate --overlap 10s");
    let both = world.exec_ok(1, "tls authority");
    assert!(get(&mut world, &mut peer, "/ca.pem").ends_with(&both));
    // A client that trusts only the new root.
    world.format_disk(2, "disk0");
    world.run_for(SECOND);
    world
        .put_file(2, "new.pem", both.strip_prefix(&old).unwrap().as_bytes())
        .unwrap();
    world.exec_ok(2, "tls trust new new.pem");
    assert!(!world.exec(2, "net fetch https://10.77.0.1/").has_succeeded);
    world.run_for(Duration::from_secs(10));
    world.exec_ok(2, "net fetch https://10.77.0.1/");
    expect_fetch(&mut world, "https://10.77.0.2/", "status 200");
}

#[test]
fn a_removed_node_loses_its_connections_and_its_certificates() {
    let (mut world, mut peer) = cluster();
    world.exec_ok(0, "lb create web 8080 --tls cluster --check none");
    world.exec_ok(0, "lb add web 10.77.0.2:80");
    let socket = dial(&mut world, &mut peer, 8080);
    assert_eq!(tls(&mut world, 1).connection_count(), 1);
    world.exec_ok(1, "raft remove 1");
    assert_eq!(
        exchange(&mut world, &mut peer, socket, b"HEAD / HTTP/1.0\r\n\r\n"),
        ""
    );
    assert!(
        world
            .exec(1, "net fetch https://10.77.0.1/")
            .text
            .contains("unknown authority")
    );
}

#[test]
fn an_imported_certificate_reaches_all_nodes_and_no_export() {
    let (mut world, _) = cluster();
    world.put_file(1, "web.pem", WEB_PEM).unwrap();
    world.exec_ok(1, "tls import web web.pem");
    world.exec_ok(1, "tls trust lab web.pem");
    expect(&mut world, "tls certificates", "web.test");
    assert!(!world.exec_ok(0, "config export").contains("PRIVATE"));
}

#[test]
fn status_warns_before_an_imported_certificate_expires() {
    let mut world =
        World::with_formatted_disks(Settings::founding_nodes(&Segment::new(0), 1, ""), SECOND);
    world.put_file(0, "web.pem", WEB_PEM).unwrap();
    world.exec_ok(0, "tls import web web.pem");
    // It expires on 16 February 2109.
    for (days, is_due) in [(30, false), (35, true), (50, true)] {
        leap_to(
            &mut world,
            new_year(2109) + Duration::from_secs(days * 86_400),
        );
        world.run_for(Duration::from_secs(11));
        let problems = world.exec_ok(0, "status problems");
        assert_eq!(problems.contains("tls certificates"), is_due, "{problems}");
    }
}

#[test]
fn a_failed_order_is_shown_on_all_nodes_and_a_new_leader_keeps_the_back_off() {
    let (mut world, mut peer) = cluster();
    let add = "tls acme add web.test --directory https://10.77.0.1/nothing";
    world.exec_ok(1, add);
    world.run_for(Duration::from_secs(4));
    assert!(
        world
            .exec_ok(1, "status all")
            .contains("web.test: status 404")
    );
    world.exec_ok(0, "raft transfer");
    let answer = get(&mut world, &mut peer, "/.well-known/acme-challenge/unknown");
    assert!(answer.starts_with("HTTP/1.1 404"), "{answer}");
    assert_eq!(tls(&mut world, 1).counters.handshakes, 0);
    world.exec_ok(0, add);
    world.run_for(Duration::from_secs(4));
    assert_eq!(tls(&mut world, 1).counters.handshakes, 1);
    world.put_file(1, "web.pem", WEB_PEM).unwrap();
    let answer = world.exec_ok(1, "tls import web web.pem");
    assert!(answer.contains("tls acme remove web.test"), "{answer}");
}

#[test]
fn a_dns_provider_reaches_all_nodes_and_its_key_is_never_shown() {
    const SECRET: &str = "MDEyMzQ1Njc4OWFi";
    let (mut world, _) = cluster();
    let key = format!("key a {{ algorithm hmac-sha256; secret \"{SECRET}\"; }};");
    world.put_file(1, "tsig.key", key.as_bytes()).unwrap();
    world.exec_ok(1, "tls dns add home tsig.key --server ns.test:5353");
    world.exec_ok(
        1,
        "tls acme add *.web.test --dns home --directory https://10.77.0.99/",
    );
    expect(&mut world, "tls status", "home ns.test:5353");
    expect(&mut world, "tls dns remove home", "*.web.test uses");
    for line in ["config export", "tls status", "audit tail"] {
        assert!(!world.exec_ok(1, line).contains(SECRET), "{line}");
    }
    let export = world.exec_ok(1, "config export");
    world.put_file(1, "all.toml", export.as_bytes()).unwrap();
    world.exec_ok(1, "config apply all.toml");
}
