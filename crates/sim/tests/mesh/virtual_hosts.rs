//! Services share ports 80 and 443 with the dashboard.

use crate::assert_contains;
use rayos_base::time::Duration;
use rayos_http::limits::HTTP_CONNECTIONS_MAX;
use rayos_sim::peer::Peer;
use rayos_sim::segment::Segment;
use rayos_sim::{Settings, World, programs};
use smoltcp::iface::SocketHandle;

const SECOND: Duration = Duration::from_secs(1);
const FLOATING: [u8; 4] = [10, 77, 0, 50];
const SERVICE: &str = "\r\n\r\nhello\n";
const DASHBOARD: &str = "text/html";

struct Site {
    world: World,
    peer: Peer,
}

impl Site {
    /// Two nodes with a service for `web.test`.
    fn new() -> Self {
        let lan = Segment::new(0);
        let machines = Settings::founding_nodes(&lan, 2, "hosts=admin.test");
        let mut world = World::with_formatted_disks(machines, Duration::from_secs(2));
        let program = programs::compile("web").unwrap();
        world.put_file(0, "web.wasm", &program).unwrap();
        for line in [
            "cluster address add 10.77.0.50",
            "containers run web.wasm --port 8081 --memory 512K",
            "mesh set web --check none",
            "mesh register web 10.77.0.1:8081",
            "mesh routes add web --host web.test --to web",
        ] {
            world.exec_ok(0, line);
        }
        world.run_for(Duration::from_secs(2));
        let peer = Peer::on_lan(&lan, 99, 99);
        Self { world, peer }
    }

    fn wait(&mut self) {
        let time = Duration::from_millis(50);
        self.world.run_with_host(&mut self.peer, time, |_, _| false);
    }

    fn dial(&mut self, port: u16) -> SocketHandle {
        let socket = self.peer.dial((FLOATING, port), 8192);
        self.wait();
        socket
    }

    fn exchange(&mut self, socket: SocketHandle, text: &str) -> String {
        self.peer
            .socket(socket)
            .send_slice(text.as_bytes())
            .unwrap();
        self.wait();
        let mut answer = [0; 8192];
        let count = self.peer.socket(socket).recv_slice(&mut answer);
        String::from_utf8_lossy(&answer[..count.unwrap_or(0)]).into()
    }

    fn get(&mut self, port: u16, host: &str, path: &str) -> String {
        let socket = self.dial(port);
        self.exchange(socket, &request(host, path))
    }

    /// Makes port 8080 a TLS client of port 443, which asks for `name` and verifies it.
    fn tunnel_to(&mut self, name: &str) {
        let create = format!("lb create tunnel 8080 --tls {name} --check none");
        self.world.exec_ok(0, &create);
        self.world.exec_ok(0, "lb add tunnel 10.77.0.2:443");
        self.world.run_for(SECOND);
    }
}

fn request(host: &str, path: &str) -> String {
    format!("GET {path} HTTP/1.1\r\nHost: {host}\r\n\r\n")
}

#[test]
fn each_request_of_a_connection_goes_to_its_host_wherever_it_is_cut() {
    let mut site = Site::new();
    site.tunnel_to("node2");
    // The API would reject a request line of this length.
    let long = request("Web.test:80", &"/a".repeat(1500));
    for port in [80, 8080] {
        let socket = site.dial(port);
        for cut in [0, 2, 2900, long.len() - 9, long.len() - 1] {
            assert_eq!(site.exchange(socket, &long[..cut]), "");
            assert_contains(&site.exchange(socket, &long[cut..]), SERVICE);
            assert_contains(&site.exchange(socket, &request("node1", "/")), DASHBOARD);
        }
    }
    assert_contains(&site.get(80, "web.test", "/api/v1/status"), SERVICE);
    assert_contains(&site.get(9100, "web.test", "/"), " 421 ");
    site.world.exec_ok(0, "mesh routes remove web");
    assert_contains(&site.get(80, "web.test", "/"), " 421 ");
}

#[test]
fn every_node_serves_a_routed_host_over_tls_and_http3() {
    let Site { mut world, .. } = Site::new();
    world.exec_ok(0, "mesh routes add shop --host shop.mesh --to web");
    world.run_for(SECOND);
    for node in 0..2 {
        for scheme in ["http", "https", "h3"] {
            let page = world.exec_ok(node, &format!("net fetch {scheme}://shop.mesh/"));
            assert_contains(&page, "hello");
        }
    }
}

#[test]
fn no_route_takes_a_name_of_the_dashboard() {
    let mut site = Site::new();
    site.world.exec_ok(0, "mesh routes add all --to web");
    for (routed, host) in [
        ("10.77.0.50", "10.77.0.50"),
        ("node1", "node1"),
        ("a.LocalHost", "a.localhost"),
        ("ADMIN.test", "admin.test"),
        ("admin.test.", "admin.test."),
        ("[fd00", "[fd00::1]"),
    ] {
        let add = format!("mesh routes add own --host '{routed}' --to web");
        assert_contains(&site.world.exec_ok(0, &add), "8000 and 8443 only");
        assert_contains(&site.get(80, host, "/"), DASHBOARD);
    }
    site.world
        .exec_ok(0, "mesh routes add own --host node7.local --to web");
    assert_contains(&site.get(80, "node7.local", "/"), " 421 ");
}

#[test]
fn a_routed_host_leads_to_nothing_else() {
    let mut site = Site::new();
    site.world.exec_ok(0, "mesh routes add all --to web");
    site.world
        .exec_ok(0, "mesh routes add a --host a.mesh --path /a --to web");
    site.world
        .exec_ok(0, "mesh routes add b --host web.mesh --path /a --to web");
    site.tunnel_to("a.mesh");
    assert_contains(&site.get(8080, "a.mesh", "/a"), SERVICE);
    assert_contains(&site.get(8080, "a.mesh", "/"), " 404 ");
    assert_contains(&site.get(8080, "admin.test", "/"), " 421 ");
    assert_contains(&site.get(80, "web.mesh", "/"), " 404 ");
    assert_contains(&site.get(80, "web.test", "http://web/"), " 421 ");
}

#[test]
fn a_host_with_a_certificate_is_redirected_except_for_challenges() {
    let mut site = Site::new();
    let pem = include_bytes!("../net/web.test.pem");
    site.world.put_file(0, "web.pem", pem).unwrap();
    site.world.exec_ok(0, "tls import web web.pem");
    let answer = site.get(80, "web.test:80", "/a?b");
    assert_contains(&answer, " 301 ");
    assert_contains(&answer, "Location: https://web.test/a?b\r\n");
    let socket = site.dial(80);
    let post = request("web.test", "/").replace("GET", "POST");
    assert_contains(&site.exchange(socket, &post), " 308 ");
    let challenge = site.get(80, "web.test", "/.well-known/acme-challenge/unknown");
    assert_contains(&challenge, " 404 ");
    assert_contains(&site.get(8000, "web.test", "/"), SERVICE);
    site.tunnel_to("node2");
    assert_contains(&site.get(8080, "web.test", "/"), SERVICE);
    site.world.exec_ok(0, "tls delete web");
    assert_contains(&site.get(80, "web.test", "/"), SERVICE);
}

#[test]
fn a_flood_on_a_service_evicts_no_request_of_an_admin() {
    let mut site = Site::new();
    let admin = site.dial(80);
    site.exchange(admin, "GET / HTTP/1.1\r\nHost: node1\r\n");
    for _ in 0..=HTTP_CONNECTIONS_MAX {
        let socket = site.dial(80);
        site.exchange(socket, "GET / HTTP/1.1\r\nHost: web.test\r\n");
    }
    assert_contains(&site.exchange(admin, "\r\n"), DASHBOARD);
}

#[test]
fn a_name_of_one_node_is_reserved_on_all_until_it_gives_it_up() {
    let mut site = Site::new();
    for (hosts, expected) in [(" hosts=web.test", " 421 "), (" hosts=admin.test", SERVICE)] {
        site.world.machine(1).settings.command_line += hosts;
        site.world.power_cycle(1);
        site.world.run_for(Duration::from_secs(5));
        let socket = site.peer.dial(([10, 77, 0, 1], 80), 8192);
        site.wait();
        assert_contains(&site.exchange(socket, &request("web.test", "/")), expected);
    }
}

#[test]
fn a_route_gets_no_certificate_for_a_name_outside_the_mesh() {
    let mut site = Site::new();
    site.world
        .exec_ok(0, "mesh routes add fake --host registry.internal --to web");
    site.tunnel_to("registry.internal");
    let socket = site.dial(8080);
    // The tunnel may have closed the connection already.
    if site.peer.socket(socket).may_send() {
        let answer = site.exchange(socket, &request("registry.internal", "/"));
        assert_eq!(answer, "");
    }
}

#[test]
fn one_command_routes_a_host_and_orders_a_certificate_if_it_has_none() {
    let mut site = Site::new();
    let pem = include_bytes!("../net/web.test.pem");
    site.world.put_file(0, "web.pem", pem).unwrap();
    site.world.exec_ok(0, "tls import web web.pem");
    site.wait();
    for (arguments, part) in [
        ("shop.mesh web", "added"),
        ("web.test web", "added"),
        ("A.b.test web", "letsencrypt.org"),
        ("a.b.test web --directory https://ca.test/", "ca.test"),
        ("a-b.test web", "for another host"),
        ("admin.test web", "dashboard"),
        ("c.test typo", "no such service"),
        ("c.test web --dns typo", "error"),
    ] {
        let answer = site.world.exec(0, &format!("mesh serve {arguments}"));
        assert_contains(&answer.text, part);
    }
    site.world.run_for(SECOND);
    let config = site.world.exec_ok(1, "config export");
    assert_eq!(config.matches("[acme.").count(), 1, "{config}");
    assert_contains(&site.get(80, "a.b.test", "/"), SERVICE);
    assert_contains(&site.get(80, "c.test", "/"), " 421 ");
    assert_contains(
        &site.world.exec_ok(1, "net fetch https://shop.mesh/"),
        "hello",
    );
}

#[test]
fn the_address_for_containers_serves_hosts_but_never_the_dashboard() {
    let mut site = Site::new();
    for line in [
        "lb create plain 8082 --check none",
        "lb add plain 127.0.0.3:80",
        "lb create tunnel 8083 --tls node1 --check none",
        "lb add tunnel 127.0.0.3:443",
    ] {
        site.world.exec_ok(0, line);
    }
    site.world.run_for(SECOND);
    for port in [8082, 8083] {
        let socket = site.peer.dial(([10, 77, 0, 1], port), 8192);
        site.wait();
        assert_contains(&site.exchange(socket, &request("web.test", "/")), SERVICE);
        assert_contains(&site.exchange(socket, &request("node1", "/")), " 421 ");
    }
}
