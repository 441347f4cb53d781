//! The Docker API with client certificates, through a node that issued none.

use super::docker_streams::CAT;
use crate::assert_contains;
use rayos_base::time::Duration;
use rayos_kernel::net::network::Network;
use rayos_kernel::net::tls::Tls;
use rayos_kernel::registry::Lookup;
use rayos_sim::peer::Peer;
use rayos_sim::segment::Segment;
use rayos_sim::{Settings, World};
use rayos_tls::{Certificate, Config, Connection, Provider, TlsBuffers};
use smoltcp::iface::SocketHandle;
use std::sync::Arc;

const SECOND: Duration = Duration::from_secs(1);
const PORT: u16 = 2376;
const BUFFER_BYTES: usize = 4096;

struct Site {
    world: World,
    peer: Peer,
}

struct Client {
    socket: SocketHandle,
    connection: Connection,
    buffers: TlsBuffers,
}

impl Site {
    fn new() -> Self {
        let lan = Segment::new(0);
        let mut world = World::with_formatted_disks(Settings::founding_nodes(&lan, 2, ""), SECOND);
        world.exec_ok(0, "user create al --role operator");
        let peer = Peer::on_lan(&lan, 1, 99);
        Self { world, peer }
    }

    fn tls(&mut self, node: usize) -> &Tls {
        &self.world.kernel(node).cx().get::<Network>().tls
    }

    fn is_listening(&mut self) -> bool {
        self.world.run_for(SECOND);
        self.tls(1).ports().any(|port| port == PORT)
    }

    fn first_node(&mut self) -> Arc<Config> {
        self.world.exec_ok(0, "tls authority");
        self.tls(0).config.clone().unwrap().unwrap()
    }

    fn issue(&mut self, arguments: &str) -> Certificate {
        let files = self
            .world
            .exec_ok(0, &format!("user certificate create {arguments}"));
        assert!(self.is_listening());
        let (_, pem) = files.split_once("cert.pem:").unwrap();
        Certificate::from_pem(pem.as_bytes(), &Provider::new([0; 32])).unwrap()
    }

    /// Moves the records of one round trip.
    fn exchange(&mut self, client: &mut Client) {
        let outgoing = std::mem::take(&mut client.buffers.outgoing);
        self.peer
            .socket(client.socket)
            .send_slice(&outgoing)
            .unwrap();
        self.world
            .run_with_host(&mut self.peer, SECOND, |_, _| false);
        let mut bytes = [0; BUFFER_BYTES];
        let count = self
            .peer
            .socket(client.socket)
            .recv_slice(&mut bytes)
            .unwrap_or(0);
        client.buffers.incoming.extend(&bytes[..count]);
        client.connection.receive(&mut client.buffers).unwrap();
    }

    #[track_caller]
    fn expect(&mut self, certificate: &Certificate, line: &str, status: u16) -> Client {
        let mut client = Client {
            connection: self.first_node().client_with(certificate).unwrap(),
            socket: self.peer.dial(([10, 77, 0, 2], PORT), BUFFER_BYTES),
            buffers: TlsBuffers::default(),
        };
        self.world
            .run_with_host(&mut self.peer, SECOND, |_, _| false);
        client.connection.receive(&mut client.buffers).unwrap();
        self.exchange(&mut client);
        client.send(&format!("{line} HTTP/1.1\r\nHost: docker\r\n\r\n"));
        self.exchange(&mut client);
        assert_contains(&client.received(), &format!("HTTP/1.1 {status}"));
        client
    }
}

impl Client {
    fn send(&mut self, text: &str) {
        self.connection
            .send(text.as_bytes(), &mut self.buffers)
            .unwrap();
    }

    fn end_input(&mut self) {
        self.connection
            .send_close_notify(&mut self.buffers)
            .unwrap();
    }

    fn received(&self) -> String {
        String::from_utf8_lossy(&self.buffers.plain).into()
    }
}

#[test]
fn a_certificate_logs_in_until_it_is_revoked_or_expires() {
    let mut site = Site::new();
    assert!(!site.is_listening());
    let operator = site.issue("al");
    let list = site.world.exec_ok(0, "user certificate list");
    let id = list
        .split_whitespace()
        .skip_while(|it| *it != "al")
        .nth(1)
        .unwrap();
    site.world.exec_ok(0, "user create bo");
    let reader = site.issue("bo --expires 20s");
    site.expect(&reader, "DELETE /containers/web", 403);
    let node = site.first_node().identity.clone();
    site.expect(&node, "GET /_ping", 401);

    let mut events = site.expect(&operator, "GET /events", 200);
    assert!(!events.buffers.is_ended);
    let trail = site.world.exec_ok(1, "audit filter subject=user-al --json");
    assert_contains(&trail, &format!("certificate {id}"));
    site.world
        .exec_ok(0, &format!("user certificate delete al {id}"));
    site.exchange(&mut events);
    assert!(events.buffers.is_ended);
    assert_contains(&site.world.exec_ok(0, "config rollback"), "still revoked");
    site.expect(&operator, "GET /_ping", 401);

    site.world.run_for(Duration::from_secs(10));
    site.expect(&reader, "GET /_ping", 401);
    site.world.exec_ok(0, "user delete bo");
    assert!(!site.is_listening());
}

#[test]
fn only_an_attached_client_outlasts_the_end_of_its_input() {
    let mut site = Site::new();
    site.world
        .put_file(1, "cat.wasm", &wat::parse_str(CAT).unwrap())
        .unwrap();
    site.world.exec_ok(
        1,
        "containers create cat.wasm --interactive --stdin-once --restart no",
    );
    site.world.exec_ok(1, "containers start cat");
    let certificate = site.issue("al");
    let attach = "POST /containers/cat/attach?stream=1&stdin=1&stdout=1";
    let mut attached = site.expect(&certificate, attach, 200);
    attached.send("last words");
    attached.end_input();
    site.exchange(&mut attached);
    assert_contains(&attached.received(), "last words");
    assert!(attached.buffers.is_ended);

    let mut events = site.expect(&certificate, "GET /events", 200);
    events.end_input();
    site.exchange(&mut events);
    assert!(events.buffers.is_ended);
}
