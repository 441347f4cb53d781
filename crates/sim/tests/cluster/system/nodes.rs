//! Whole nodes with hostile clients over TCP.

use rayos_base::time::Duration;
use rayos_sim::peer::Peer;
use rayos_sim::segment::Segment;
use rayos_sim::{Host, Settings, World};
use smoltcp::iface::SocketHandle;

struct Lab {
    world: World,
    client: Peer,
}

impl Lab {
    fn new(nodes: u8, settings: &str) -> Self {
        let lan = Segment::new(0);
        let machines = Settings::founding_nodes(&lan, nodes.into(), settings);
        let world = World::with_formatted_disks(machines, Duration::from_secs(3));
        let mut client = Peer::on_lan(&lan, 99, 99);
        client.poll(world.now());
        Self { world, client }
    }

    fn wait(&mut self, millis: u64) {
        self.world
            .run_with_host(&mut self.client, Duration::from_millis(millis), |_, _| {
                false
            });
    }

    fn send(&mut self, node: u8, port: u16, text: &str) -> SocketHandle {
        let handle = self.client.dial(([10, 77, 0, node], port), 256 << 10);
        let is_open = |_: &mut World, client: &mut Peer| client.socket(handle).may_send();
        self.world
            .run_with_host(&mut self.client, Duration::from_secs(5), is_open);
        self.client
            .socket(handle)
            .send_slice(text.as_bytes())
            .unwrap();
        handle
    }

    fn ask(&mut self, port: u16, text: &str) -> String {
        let handle = self.send(1, port, text);
        self.wait(200);
        let read = |bytes: &mut [u8]| (bytes.len(), String::from_utf8_lossy(bytes).into_owned());
        self.client.socket(handle).recv(read).unwrap()
    }

    fn has_instance(&mut self) -> bool {
        self.wait(100);
        self.world
            .exec_ok(0, "mesh instances")
            .contains("10.77.0.7")
    }
}

#[test]
fn the_token_and_the_store_password_do_not_replace_each_other() {
    let mut lab = Lab::new(1, "token=correct-horse store-password=battery-staple");
    for (secret, store, api) in [
        ("correct-horse", "-WRONGPASS", "HTTP/1.1 200"),
        ("battery-staple", "+OK", "HTTP/1.1 401"),
    ] {
        let reply = lab.ask(6379, &format!("AUTH {secret}\r\n"));
        assert!(reply.starts_with(store), "{reply}");
        let reply = lab.ask(80, &format!("GET /api/v1/version HTTP/1.1\r\nHost: 10.77.0.1\r\nAuthorization: Bearer {secret}\r\n\r\n"));
        assert!(reply.starts_with(api), "{reply}");
    }
}

#[test]
fn without_a_usable_password_the_store_is_closed() {
    for settings in [
        "",
        "token=correct-horse",
        "token=correct-horse store=open",
        "token=correct-horse store-password=correct-horse",
        "store=open store-password=short",
    ] {
        let reply = Lab::new(1, settings).ask(6379, "PING\r\n");
        assert!(
            reply.starts_with("-DENIED") && reply.contains("store-password"),
            "{settings}: {reply}"
        );
    }
}

#[test]
fn no_client_command_reaches_the_mesh() {
    let mut lab = Lab::new(3, "store=open");
    lab.world.exec_ok(0, "mesh register web 10.77.0.7:80");
    for shards in [1, 2] {
        if shards > 1 {
            lab.world.exec_ok(0, "shard split 0");
            lab.wait(3000);
        }
        for (line, expected) in [
            ("KEYS *", "*0"),
            ("DBSIZE", ":0"),
            ("DEL rayos:mesh mesh", ":0"),
            ("SELECT 16", "-ERR"),
            ("RAYOS.RESTORE 1 0", "-NOPERM"),
            ("HSET rayos:mesh a b", ":1"),
            ("RENAME rayos:mesh foo", "+OK"),
            ("FLUSHALL", "+OK"),
        ] {
            let reply = lab.ask(6379, &format!("{line}\r\n"));
            assert!(reply.starts_with(expected), "{line}: {reply}");
        }
        assert!(lab.has_instance());
    }
}

#[test]
fn a_flood_of_writes_does_not_delay_the_control_plane() {
    let mut lab = Lab::new(2, "store=open");
    let set = format!(
        "*3\r\n$3\r\nSET\r\n$1\r\na\r\n$20000\r\n{}\r\n",
        "x".repeat(20_000)
    );
    let clients: Vec<_> = (0..32)
        .map(|index| lab.send(1 + index % 2, 6379, ""))
        .collect();
    for node in 0..2 {
        for client in &clients {
            lab.client
                .socket(*client)
                .send_slice(set.repeat(4).as_bytes())
                .unwrap();
        }
        lab.wait(5);
        let start = lab.world.now();
        lab.world.exec_ok(node, "raft add");
        // A write that the leader drops is resent after a second.
        let elapsed = lab.world.now().since(start);
        assert!(elapsed < Duration::from_millis(500), "{elapsed:?}");
    }
}
