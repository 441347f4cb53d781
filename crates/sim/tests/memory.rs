//! Load-tests every network service while allocations fail.
//!
//! The heap runs out and allocations fail at random. If an infallible allocation fails, the test aborts, just as a node
//! would stop. `RUST_BACKTRACE=1` shows the call site.

use crate::cluster::s3::{Key, signed_head};
use rayos_base::prng::Prng;
use rayos_base::seeds::seeds;
use rayos_base::time::Duration;
use rayos_redis::resp::encode_request;
use rayos_sim::peer::Peer;
use rayos_sim::segment::Segment;
use rayos_sim::{DiskSettings, Heap, Host, Settings, World, programs};
use rayos_tls::{Alpn, Authority, Config, Provider, Role, TlsBuffers, TrustedRoots};
use smoltcp::iface::SocketHandle;
use smoltcp::socket::tcp::{Socket, SocketBuffer};
use std::net::{Ipv4Addr, SocketAddr};

const NODE: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 1);
const TOKEN: &str = "correct-horse";
const PASSWORD: &str = "battery-staple";
const SSH_KEY: &str = "SHA256:nSvhA8Wslkx/qD/7+tayhERc+UmQ0YsBqnKgNSxsdNg";
const FREE_BYTES: usize = 32 << 20;
const ROUNDS: usize = 150;
const CLIENTS_MAX: usize = 300;

/// Commands that make the second node act as a client. They cover the protocols that cannot be tested by replaying
/// fixed requests.
const PEER_COMMANDS: [&str; 5] = [
    "net fetch https://10.77.0.1/",
    "net fetch h3://10.77.0.1/",
    "net dns web.mesh",
    "kv set note text",
    "diststore put notes/first text",
];

/// A request, and a fragment that a successful response must contain.
struct Exchange {
    port: u16,
    request: Vec<u8>,
    expected: &'static [u8],
}

fn http(line: &str, headers: &str, body: &[u8]) -> Vec<u8> {
    let length = body.len();
    let head = format!("{line} HTTP/1.1\r\nHost: web\r\n{headers}Content-Length: {length}\r\n\r\n");
    [head.as_bytes(), body].concat()
}

/// The connection preface and `GET /` on several streams (RFC 9113).
fn http2(streams: u32) -> Vec<u8> {
    let mut bytes = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0".to_vec();
    for stream in 0..streams {
        bytes.extend(b"\0\0\x08\x01\x05");
        bytes.extend((2 * stream + 1).to_be_bytes());
        bytes.extend(b"\x82\x86\x84\x01\x03web");
    }
    bytes
}

fn redis(args: &[&str]) -> Vec<u8> {
    let args: Vec<_> = args.iter().map(|it| it.as_bytes()).collect();
    [format!("AUTH {PASSWORD}\r\n").into(), encode_request(&args)].concat()
}

fn s3(method: &str, secret: &str, body: &[u8]) -> Vec<u8> {
    let head = signed_head(
        method,
        &Key("client", secret.into()),
        &body.len().to_string(),
    );
    [head.as_bytes(), body].concat()
}

/// The client's side of a key exchange (RFC 4253, section 7; RFC 8731).
fn ssh() -> Vec<u8> {
    let string = |bytes: &[u8]| [&(bytes.len() as u32).to_be_bytes(), bytes].concat();
    let packet = |payload: &[u8]| {
        let padding = 16 - (payload.len() + 5) % 8;
        string(&[&[padding as u8], payload, &vec![0; padding]].concat())
    };
    let cipher = "chacha20-poly1305@openssh.com";
    let lists = format!(
        "curve25519-sha256,kex-strict-c-v00@openssh.com;ssh-ed25519;{cipher};{cipher};;;none;none;;"
    );
    let mut kex_init = vec![20; 17];
    kex_init.extend(lists.split(';').flat_map(|it| string(it.as_bytes())));
    kex_init.extend([0; 5]);
    let ecdh_init = [vec![30], string(&[9; 32])].concat();
    [
        b"SSH-2.0-test\r\n".to_vec(),
        packet(&kex_init),
        packet(&ecdh_init),
    ]
    .concat()
}

fn client_hello() -> Vec<u8> {
    let provider = Provider::new([1; 32]);
    let authority = Authority::new(b"other").unwrap();
    provider.set_time(1_800_000_000);
    let names = ["client".into()];
    let config = Config::new(
        &provider,
        core::slice::from_ref(&authority),
        &names,
        Vec::new(),
        None,
        TrustedRoots::mozilla(),
    );
    let role = Role::Client("web.mesh".into(), Alpn::Http1);
    let mut connection = config
        .unwrap()
        .new_connection(&role, (NODE, 443).into())
        .unwrap();
    let mut buffers = TlsBuffers::default();
    connection.receive(&mut buffers).unwrap();
    buffers.outgoing
}

fn exchanges(s3_secret: &str) -> Vec<Exchange> {
    const OK: &[u8] = b"HTTP/1.1 200";
    const SERVER_HELLO: &[u8] = b"\x16\x03\x03";
    const SSH_NEW_KEYS: &[u8] = b"\0\0\0\x0c\x0a\x15";

    let bearer = format!("Authorization: Bearer {TOKEN}\r\n");
    let padding = format!("Padding: {}\r\n", "x".repeat(6000));
    let upgrade = format!(
        "{bearer}Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
         Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n"
    );

    let value = "v".repeat(100_000);
    let image = wat::parse_str(format!(
        r#"(module (memory (export "memory") 2) (func (export "_start")) (data (i32.const 0) "{value}"))"#
    ));
    let channels: Vec<_> = (0..200).map(|it| format!("channel-{it}")).collect();
    let subscribe = ["SUBSCRIBE"]
        .into_iter()
        .chain(channels.iter().map(|it| &**it));

    let all: [(_, _, &[u8]); _] = [
        (22, ssh(), SSH_NEW_KEYS),
        (80, http("GET /", &padding, b""), OK),
        (80, http("GET /api/v1", &bearer, b""), OK),
        (80, http("GET /terminal", &upgrade, b""), b"HTTP/1.1 101"),
        (80, http("PUT /images/new", &bearer, &image.unwrap()), OK),
        (443, client_hello(), SERVER_HELLO),
        (6379, redis(&["DEL", "list"]), b":"),
        (6379, redis(&["SET", "key", &value]), b"+OK\r\n+OK"),
        (6379, redis(&["MGET", "key", "key", "key"]), b"vvvv"),
        (6379, redis(&["RPUSH", "list", &value]).repeat(3), b":3"),
        (6379, redis(&subscribe.collect::<Vec<_>>()), b":200"),
        (6379, redis(&["PUBLISH", "channel-0", &value]), b":"),
        (8000, http("GET /", &padding, b""), OK),
        (8000, http("POST /", "", value.as_bytes()), OK),
        (8000, http2(20), b"GATEWAY_INTERFACE"),
        (8080, http("GET /", "", b""), OK),
        (8081, http("POST /", "", value.as_bytes()), OK),
        (8443, client_hello(), SERVER_HELLO),
        (9000, s3("PUT", s3_secret, value.as_bytes()), OK),
        (9000, s3("GET", s3_secret, b""), b"vvvv"),
        (9000, s3("GET", "wrong", b""), b"HTTP/1.1 403"),
        (9100, http("GET /metrics", &bearer, b""), OK),
    ];

    let exchange = |(port, request, expected)| Exchange {
        port,
        request,
        expected,
    };
    all.map(exchange).into()
}

/// Two nodes of a cluster and a host with clients. The heap of the first node is limited.
struct Testbed {
    world: World,
    peer: Peer,
    heap: Heap,
    /// Memory that the test holds in place of containers and virtual machines.
    taken_bytes: usize,
}

impl Testbed {
    fn new(seed: u64) -> (Self, Vec<Exchange>) {
        let lan = Segment::new(seed);
        let machine = |node: u64| Settings {
            seed: 2 * seed + node,
            command_line: format!(
                "shell=framed ip=off node={node} cluster-key=scenario-key-0123456789abcdef0123 founders=2 dns={NODE} ntp=off token={TOKEN} \
                 store-password={PASSWORD} ssh-key={SSH_KEY}"
            ),
            disks: vec![DiskSettings::ssd(512)],
            segments: vec![Segment::new(node), lan.clone()],
            ..Settings::default()
        };
        let mut world =
            World::with_formatted_disks(vec![machine(1), machine(2)], Duration::from_secs(3));

        let program = programs::compile("cgi").unwrap();
        for node in 0..2 {
            world.put_file(node, "cgi.wasm", &program).unwrap();
            world.exec_ok(node, "containers run cgi.wasm --port 8081 --handler cgi");
        }

        for line in [
            "mesh register web 10.77.0.2:8081",
            "lb create front 8080",
            "lb add front 10.77.0.2:8081",
            "diststore start --replicas 2",
        ] {
            world.exec_ok(0, line);
        }

        let granted = world.exec_ok(0, "diststore keys create client");
        let exchanges = exchanges(granted.split_whitespace().last().unwrap());
        world.run_for(Duration::from_secs(5));

        let heap = world.machine(0).heap;
        heap.set_free_bytes(FREE_BYTES);
        let peer = Peer::on_lan(&lan, seed, 99);
        (
            Self {
                world,
                peer,
                heap,
                taken_bytes: 0,
            },
            exchanges,
        )
    }

    /// Adjusts how much memory the test holds, so that the kernel has `bytes` to spare. Never takes memory that the
    /// kernel has reserved.
    fn leave_spare(&mut self, bytes: usize) {
        self.heap.inject_failures(0);
        let free = self.heap.free_bytes().unwrap() + self.taken_bytes;
        self.heap.set_free_bytes(free);
        let spare = self.world.kernel(0).cx().spare_heap_bytes();
        // Do not refill the part of the reserve that the kernel has used.
        self.taken_bytes = match spare.saturating_sub(self.taken_bytes) {
            0 if bytes == 0 => self.taken_bytes,
            _ => spare.saturating_sub(bytes),
        };
        self.heap.set_free_bytes(free - self.taken_bytes);
    }

    fn connect<'a>(&mut self, port: u16, request: &'a [u8]) -> Client<'a> {
        let buffer = |bytes| SocketBuffer::new(vec![0; bytes]);
        let mut socket = Socket::new(buffer(16 << 10), buffer(64 << 10));
        socket.set_ack_delay(None);
        self.peer.poll(self.world.now());
        Client {
            socket: self.peer.connect(socket, SocketAddr::from((NODE, port))),
            unsent: request,
            received: Some(Vec::new()),
        }
    }

    fn disconnect(&mut self, client: Client<'_>) {
        self.peer.socket(client.socket).abort();
        self.run(&mut [], 1);
        self.peer.remove(client.socket);
    }

    fn run(&mut self, clients: &mut [Client<'_>], milliseconds: u64) {
        for _ in 0..milliseconds {
            clients.iter_mut().for_each(|it| it.poll(&mut self.peer));
            self.peer.poll(self.world.now());
            self.world.run_for(Duration::from_millis(1));
        }
    }

    #[track_caller]
    fn expect_all_served(&mut self, exchanges: &[Exchange]) {
        for line in PEER_COMMANDS {
            self.world.exec_ok(1, line);
        }
        for (index, exchange) in exchanges.iter().enumerate() {
            let mut client = [self.connect(exchange.port, &exchange.request)];
            let is_served = (0..1000).any(|_| {
                self.run(&mut client, 10);
                let mut parts = client[0].received().windows(exchange.expected.len());
                parts.any(|part| part == exchange.expected)
            });
            let [client] = client;
            let answer = String::from_utf8_lossy(client.received());
            assert!(
                is_served,
                "request {index} to port {}: {answer:.400}",
                exchange.port
            );
            self.disconnect(client);
        }
    }

    /// Sends bursts of requests. Some clients stop mid-request, and some never read the response.
    fn overload(&mut self, exchanges: &[Exchange], prng: &mut Prng) {
        let mut clients = Vec::new();
        let mut below = |bound: usize| prng.below(bound as u64) as usize;
        for round in 0..ROUNDS {
            self.leave_spare(if below(8) == 0 { below(4 << 20) } else { 0 });
            self.heap.inject_failures(below(20) as u64);
            let Exchange { port, request, .. } = &exchanges[below(exchanges.len())];
            for _ in 0..1 << below(6) {
                let length = request.len().min(below(4 * request.len()));
                let mut client = self.connect(*port, &request[..length]);
                client.received.take_if(|_| below(3) == 0);
                clients.push(client);
            }
            if round % 5 == 0 {
                let line = PEER_COMMANDS[below(PEER_COMMANDS.len())];
                self.world.feed(1, format!("\x03{line}\n").as_bytes());
            }
            self.run(&mut clients, 30);
            while clients.len() > CLIENTS_MAX {
                self.disconnect(clients.swap_remove(below(clients.len())));
            }
        }
        self.world.exec_ok(0, "status all");
        clients.into_iter().for_each(|it| self.disconnect(it));
    }
}

struct Client<'a> {
    socket: SocketHandle,
    unsent: &'a [u8],
    /// The bytes received so far, or `None` if the client does not read.
    received: Option<Vec<u8>>,
}

impl Client<'_> {
    fn poll(&mut self, peer: &mut Peer) {
        let socket = peer.socket(self.socket);
        self.unsent = &self.unsent[socket.send_slice(self.unsent).unwrap_or(0)..];
        if let Some(received) = &mut self.received {
            // A closed socket has nothing to read.
            let _ = socket.recv(|bytes| {
                received.extend_from_slice(bytes);
                (bytes.len(), ())
            });
        }
    }

    fn received(&self) -> &[u8] {
        self.received.as_deref().unwrap_or_default()
    }
}

#[test]
fn all_services_survive_failing_allocations_and_recover_for_any_seed() {
    for seed in seeds(0..1) {
        let (mut testbed, exchanges) = Testbed::new(seed);
        testbed.expect_all_served(&exchanges);
        testbed.overload(&exchanges, &mut Prng::new(seed));
        testbed.leave_spare(FREE_BYTES);
        // Lets requests time out and circuit breakers close.
        testbed
            .world
            .run_with_host(&mut testbed.peer, Duration::from_secs(70), |_, _| false);
        testbed.expect_all_served(&exchanges);
    }
}
