//! A kernel and a peer on one segment, with parameters chosen by a seed.

use rayos_base::prng::Prng;
use rayos_base::time::Duration;
use rayos_sim::framed::Decoder;
use rayos_sim::peer::Peer;
use rayos_sim::segment::{Faults, Segment};
use rayos_sim::{Settings, World};
use serde_json::Value;
use smoltcp::iface::SocketHandle;
use smoltcp::socket::tcp::{CongestionControl, Socket, SocketBuffer};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::ops::Range;

const KERNEL: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 1);
pub const PEER_IP: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 2);
/// The link-local address that the kernel derives from its MAC address.
const KERNEL_IPV6: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0x5054, 0xff, 0xfe77, 1);
const PEER_IPV6: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0x5054, 0xff, 0xfe77, 2);
/// Time for duplicate address detection.
const BOOT_TIME: Duration = Duration::from_secs(3);
/// How long a test waits before it reports a hang. The limit allows for exponential backoff.
const TIMEOUT: Duration = Duration::from_secs(1800);
/// Frame loss rates of 0, 1 % and 5 %, given as values of `Faults::loss_one_in`.
pub const LOSSES: [u64; 3] = [0, 100, 20];
pub const SEEDS: Range<u64> = 0..30;

pub struct Lab {
    pub prng: Prng,
    pub segment: Segment,
    pub world: World,
    pub peer: Peer,
}

impl Lab {
    pub fn new(seed: u64) -> Self {
        let segment = Segment::new(seed);
        let mut world = World::single(Settings {
            seed,
            command_line: format!("shell=framed-json ip={KERNEL}/24 services=echo,discard,chargen"),
            segments: vec![segment.clone()],
            ..Settings::default()
        });
        world.run_for(BOOT_TIME);
        let mut prng = Prng::new(seed);
        let mtu = pick(&mut prng, &[1500, 1280]);
        let addresses = [(PEER_IP.into(), 24), (PEER_IPV6.into(), 64)];
        let peer = Peer::new(&segment, seed, &addresses, mtu);
        Self {
            prng,
            segment,
            world,
            peer,
        }
    }

    /// Enables random link faults, with a loss rate picked from `losses`.
    pub fn inject_faults(&mut self, losses: &[u64]) {
        let mut pick = |choices: &[u64]| pick(&mut self.prng, choices);
        self.segment.set_faults(Faults {
            loss_one_in: pick(losses),
            duplicate_one_in: pick(&[0, 50]),
            reorder_one_in: pick(&[0, 10]),
            reorder_by: Duration::from_micros(pick(&[100, 5_000])),
            delay: Duration::from_micros(pick(&[20, 1_000, 30_000])),
            ..Faults::default()
        });
    }

    /// A socket with random buffer sizes and options.
    pub fn socket(&mut self) -> Socket<'static> {
        let mut buffer = || pick(&mut self.prng, &[100, 1_000, 5_000, 65_535, 300_000]);
        let mut socket = socket(buffer(), buffer());
        socket.set_nagle_enabled(self.prng.one_in(2));
        if self.prng.one_in(2) {
            socket.set_ack_delay(None);
        }
        if self.prng.one_in(2) {
            socket.set_tsval_generator(Some(Peer::timestamp));
        }
        let controls = [
            CongestionControl::None,
            CongestionControl::Reno,
            CongestionControl::Cubic,
        ];
        socket.set_congestion_control(pick(&mut self.prng, &controls));
        socket
    }

    /// Connects to the kernel over IPv4 or IPv6, depending on the seed.
    pub fn connect(&mut self, socket: Socket<'static>, port: u16) -> SocketHandle {
        let addresses: [IpAddr; 2] = [KERNEL.into(), KERNEL_IPV6.into()];
        let remote = SocketAddr::new(pick(&mut self.prng, &addresses), port);
        self.peer.connect(socket, remote)
    }

    pub fn run_for(&mut self, span: Duration) {
        self.world.run_with_host(&mut self.peer, span, |_, _| false);
    }

    /// Runs until `is_reached` returns `true`. Panics on timeout.
    pub fn run_until(&mut self, mut is_reached: impl FnMut(&mut Peer) -> bool) {
        let is_reached = self
            .world
            .run_with_host(&mut self.peer, TIMEOUT, |_, peer| is_reached(peer));
        assert!(is_reached, "it hangs: {}", self.ask("net sockets"));
    }

    pub fn ask(&mut self, command: &str) -> Value {
        self.type_line(command);
        self.answer()
    }

    /// Enters a command that cannot complete until the peer responds.
    pub fn type_line(&mut self, command: &str) {
        self.world.serial(0).take_output();
        self.world.feed(0, format!("{command}\n").as_bytes());
    }

    /// Returns the output of the command entered with `type_line`.
    pub fn answer(&mut self) -> Value {
        let mut decoder = Decoder::default();
        let mut answer = None;
        self.world
            .run_with_host(&mut self.peer, TIMEOUT, |world, _| {
                let bytes = world.serial(0).take_output();
                answer = decoder.decode_answers(&bytes).pop().or(answer.take());
                answer.is_some()
            });
        serde_json::from_str(&answer.expect("an answer").text).unwrap()
    }

    /// The number of open and half-open connections in the kernel.
    pub fn connection_count(&mut self) -> u64 {
        let sockets = self.ask("net sockets");
        let counts = &sockets["report"][2]["fields"];
        let count = |name: &str| counts[name].as_u64().unwrap();
        count("connections") + count("half_open")
    }

    pub fn expect_no_connection(&mut self) {
        let end = self.world.now() + TIMEOUT;
        while self.connection_count() > 0 {
            assert!(self.world.now() < end, "{}", self.ask("net sockets"));
            self.run_for(Duration::from_secs(1));
        }
    }
}

pub fn socket(receives: usize, sends: usize) -> Socket<'static> {
    let buffer = |bytes| SocketBuffer::new(vec![0; bytes]);
    Socket::new(buffer(receives), buffer(sends))
}

fn pick<T: Copy>(prng: &mut Prng, choices: &[T]) -> T {
    choices[prng.below(choices.len() as u64) as usize]
}
