//! How Linux containers see their clients and find their peers, and what their owner is told about that.

use super::{Home, WITHIN};
use crate::api::docker_client::DockerClient;
use crate::assert_contains;
use rayos_base::time::Duration;
use rayos_sim::peer::Peer;
use rayos_sim::programs;
use serde_json::{Value, json};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

const WHOAMI: &str = "whoami 80; repeat; sleep 60";
const CLUSTER_IPV6: &str = "[fd00::50]";
const MESH_SOURCE: Ipv4Addr = Ipv4Addr::new(240, 0, 0, 1);

impl Home {
    fn ipv6_host(&self) -> Peer {
        let own = ["fd00::98", "fe80::98"].map(|it| (it.parse::<IpAddr>().unwrap(), 64));
        Peer::new(&self.site.lan, 98, &own, 1500)
    }

    /// Creates a container of the project `shop` by the Docker API, and returns the answer.
    #[track_caller]
    fn create_container(&mut self, host_config: &Value, status: u16) -> String {
        let body = json!({
            "Image": "busybox:1",
            "Cmd": [WHOAMI],
            "Labels": { "com.docker.compose.project": "shop" },
            "HostConfig": host_config,
        });
        let world = &mut self.site.world;
        let mut docker = DockerClient::connect(world, 0);
        let answer = docker.expect(world, "POST /containers/create", &body.to_string(), status);
        answer.to_string()
    }

    /// Asks for the page of `whoami` until it comes, and returns the address that the container has seen.
    #[track_caller]
    fn seen_address(&mut self, client: &mut Peer, server: &str, host: &str) -> Ipv4Addr {
        let server: SocketAddr = server.parse().unwrap();
        let request = format!("GET / HTTP/1.1\r\nHost: {host}\r\n\r\n");
        let deadline = self.now() + WITHIN;
        let world = &mut self.site.world;
        loop {
            let socket = client.dial(server, 4096);
            world.run_with_host(client, Duration::from_millis(1500), |_, client| {
                client.socket(socket).may_send()
            });

            // A connection that has failed gives an empty answer.
            let _ = client.socket(socket).send_slice(request.as_bytes());
            world.run_with_host(client, Duration::from_millis(300), |_, _| false);
            let mut bytes = [0; 4096];
            let count = client.socket(socket).recv_slice(&mut bytes).unwrap_or(0);
            client.socket(socket).close();

            let answer = String::from_utf8_lossy(&bytes[..count]);
            if let Some((_, address)) = answer.split_once("client=") {
                return address.trim().parse().unwrap();
            }
            assert!(world.now() < deadline, "{server}: {answer}");
        }
    }
}

#[track_caller]
fn assert_is_stand_in(address: Ipv4Addr) {
    assert!((241..255).contains(&address.octets()[0]), "{address}");
}

/// Returns the program `dial`, with a buffer of 255 bytes in place of the 15 for a status line.
fn dial_with_whole_answer() -> Vec<u8> {
    const BUFFER: [u8; 8] = [0, 0x10, 0, 0, 15, 0, 0, 0];
    let mut program = programs::compile("dial").unwrap();
    let offset = program.windows(8).position(|it| it == BUFFER).unwrap();
    program[offset + 4] = 255;
    program
}

#[test]
fn an_ipv6_client_is_neither_local_nor_private() {
    let mut home = Home::with_one_node();
    for command in [
        "schedule run busybox:1 --name scheduled --port 3001:80",
        "containers run busybox:1 --name bound --port 3002:80",
    ] {
        let line = format!("{command} -- '{WHOAMI}'");
        home.site.world.exec_ok(0, &line);
    }

    let client = &mut home.ipv6_host();
    let first = home.seen_address(client, &format!("{CLUSTER_IPV6}:3001"), "any");
    let second = home.seen_address(client, &format!("{CLUSTER_IPV6}:3002"), "any");
    assert_is_stand_in(first);
    assert_eq!(first, second);
}

#[test]
fn no_proxy_of_a_node_makes_a_client_look_local_on_any_node() {
    let mut home = Home::with_three_nodes();
    for node in [1, 2] {
        for line in [
            format!(
                "schedule run busybox:1 --name web{node} --node {node} --port 300{node}:80 --http-port 80 -- '{WHOAMI}'"
            ),
            format!("lb create secure{node} 400{node} --listen tls --check none"),
            format!("lb add secure{node} 127.0.0.1:300{node}"),
        ] {
            home.site.world.exec_ok(0, &line);
        }
    }

    // Each way leads once through another node than the container's.
    let ipv6_client = &mut home.ipv6_host();
    let ipv4_client = &mut Peer::on_lan(&home.site.lan, 97, 97);
    for node in [1, 2] {
        let host = format!("web{node}");
        let port = format!("{CLUSTER_IPV6}:300{node}");
        assert_is_stand_in(home.seen_address(ipv6_client, &port, &host));

        let seen = home.seen_address(ipv4_client, "10.77.0.1:8000", &host);
        assert_eq!(seen, MESH_SOURCE, "{host}");

        // The first node is the client here, and the second one ends its TLS.
        let fetch = format!("net fetch https://10.77.0.2:400{node}/");
        home.wait_for(&fetch, "client=10.77.0.1");
    }

    // A program writes its own X-Forwarded-For, so it must not pass for the mesh.
    let world = &mut home.site.world;
    world
        .put_file(0, "dial.wasm", &dial_with_whole_answer())
        .unwrap();
    world.exec_ok(0, "containers create dial.wasm -m 128K --connect web2:80");
    home.wait_for("containers exec dial web2 80", "client=10.");

    home.site.world.exec_ok(0, "mesh set web2 --tls cluster");
    let seen = home.seen_address(ipv4_client, "10.77.0.1:8000", "web2");
    assert_eq!(seen, MESH_SOURCE);
}

#[test]
fn a_new_container_names_the_ports_that_ipv6_cannot_reach() {
    let mut home = Home::with_one_node();
    let line = "cluster address add 10.77.0.51 --applications";
    home.site.world.exec_ok(0, line);

    let mut create = |ports: &str| {
        let binding = |port: &str| {
            let (number, _) = port.split_once('/').unwrap();
            (port.to_string(), json!([{ "HostPort": number }]))
        };
        let bindings = Value::from_iter(ports.split(' ').map(binding));
        home.create_container(&json!({ "PortBindings": bindings }), 201)
    };
    let few = "3001/tcp 3002/tcp 3003/tcp 3004/tcp";
    let answer = create(few);
    assert!(!answer.contains("IPv6"), "{answer}");
    let answer = create(&format!("{few} 80/tcp 3005/tcp 3006/tcp 5000/udp"));
    assert_contains(&answer, "IPv6 cannot reach 80, 3005-3006, 5000/udp;");

    for command in [
        "schedule run busybox:1 --name scheduled --replicas 0 --port 5001/udp",
        "containers create busybox:1 --name bound --port 5002/udp",
    ] {
        let line = format!("{command} -- '{WHOAMI}'");
        let answer = home.site.world.exec_ok(0, &line);
        assert_contains(&answer, "IPv6 cannot reach 500");
    }
}

/// Applies a Compose file with a subnet in its default network, and a second network `back`.
fn apply(home: &mut Home, services: &str) {
    let file = format!(
        "name: shop
services:
{services}
networks:
  default: {{ipam: {{config: [{{subnet: 172.20.0.0/24}}]}}}}
  back:
"
    );
    let world = &mut home.site.world;
    world.put_file(0, "shop.yml", file.as_bytes()).unwrap();
    world.exec_ok(0, "schedule apply shop.yml --detach");
}

#[test]
fn a_name_with_its_network_leads_to_the_peer_in_that_network() {
    let mut home = Home::with_one_node();
    // Both servers have the alias `sql`, and each answers at a port of its own.
    let script = "sleep 5; need one.shop_default 81; need shop-two-1.shop_back 82; \
        need sql.shop_default 81; need sql.shop_back 82; print resolved; need one.shop_back 81";
    let services = format!(
        "  one: {{image: 'busybox:1', command: ['listen 81 one; repeat; sleep 60'], networks: {{default: {{aliases: [sql]}}}}}}
  two: {{image: 'busybox:1', command: ['listen 82 two; repeat; sleep 60'], networks: {{back: {{aliases: [sql]}}}}}}
  web: {{image: 'busybox:1', command: ['{script}'], networks: [default, back], depends_on: [one, two]}}"
    );
    apply(&mut home, &services);

    home.wait_for("schedule logs shop-web-1", "resolved");
    home.wait_for("schedule", "exited (1)");
}

#[test]
fn a_peer_sees_a_fixed_address_only_in_its_network() {
    let mut home = Home::with_one_node();
    let script = "sleep 5; need near 80; need far 80; repeat; sleep 60";
    let services = format!(
        "  near: {{image: 'busybox:1', command: ['{WHOAMI}']}}
  far: {{image: 'busybox:1', command: ['{WHOAMI}'], networks: [back]}}
  web:
    image: 'busybox:1'
    command: ['{script}']
    networks: {{default: {{ipv4_address: 172.20.0.2}}, back: {{aliases: [www]}}}}
    depends_on: [near, far]"
    );
    apply(&mut home, &services);

    home.wait_for("schedule logs shop-web-1", "client=172.20.0.2");
    home.wait_for("schedule logs shop-web-1", "client=10.79.");
}

#[test]
fn a_monitor_of_the_host_is_told_that_it_sees_only_its_own_machine() {
    const NOTICE: &str = "a monitor sees only its own virtual machine";
    let mut home = Home::with_one_node();
    let socket = "/var/run/docker.sock:/var/run/docker.sock:ro";
    for (host_config, status) in [
        // Beszel's agent asks for nothing that is refused.
        (json!({ "NetworkMode": "host", "Binds": [socket] }), 201),
        (json!({ "PidMode": "host" }), 400),
        (json!({ "Binds": ["/:/host:ro"] }), 400),
        (json!({ "Binds": ["/proc:/host/proc:ro"] }), 400),
        (json!({ "Binds": ["/sys/class:/host/sys/class:ro"] }), 400),
    ] {
        assert_contains(&home.create_container(&host_config, status), NOTICE);
    }

    let answer = home.create_container(&json!({ "Binds": [socket] }), 201);
    assert!(!answer.contains(NOTICE), "{answer}");
}
