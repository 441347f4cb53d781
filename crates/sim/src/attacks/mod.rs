//! Scores the threat monitor on attacks and benign workloads.
//!
//! Every run uses a fresh kernel with `threat=respond`. An attack counts as detected if the first event has an expected
//! sign and occurs after the attack began. Any event in a benign run is a false positive.

mod cases;

pub use cases::{ATTACKS, BENIGN_CASES, ThreatCase};

use crate::peer::Peer;
use crate::segment::{Segment, SegmentPort};
use crate::{DiskSettings, Host, Settings, World};
use rayos_anomaly::threat::ThreatResponse;
use rayos_base::invariant;
use rayos_base::prng::Prng;
use rayos_base::time::{Duration, Instant};
use rayos_kernel::registry::Lookup;
use rayos_kernel::threats::{ThreatEvent, ThreatMonitor};
use smoltcp::iface::SocketHandle;
use smoltcp::socket::tcp::{Socket, SocketBuffer};
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;

/// First seed for tuning thresholds; scoring uses separate seeds.
const TRAINING_FROM: u64 = 1;
const SCORED_FROM: u64 = 2001;
const DETECTION_GOAL_PERCENT: usize = 95;
const FALSE_GOAL_PERCENT: usize = 5;

pub const TOKEN: &str = "correct-horse";
pub const TCP: u8 = 6;
pub const UDP: u8 = 17;
pub const SYN: u8 = 0x02;
/// MAC address of the first port on a segment.
const NODE_MAC: [u8; 6] = [0x52, 0x54, 0x00, 0x77, 0x00, 1];
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// The first threat event that the monitor reported during a run.
#[derive(Debug)]
pub struct Detection {
    pub is_right: bool,
    /// Time since the attack began.
    pub after: Duration,
    /// The simulated time from the last piece of evidence to the detection.
    pub took: Duration,
    pub response: ThreatResponse,
}

impl ThreatCase {
    pub fn run(&self, seed: u64) -> Option<Detection> {
        let mut stage = AttackRig::new(seed, "threat=respond debug=1");
        (self.play)(&mut stage);
        stage.wait(2000);
        let began = stage.began;
        let event = stage.threat_events().next()?;
        Some(Detection {
            is_right: event.at >= began && event.sign.is_some_and(|it| self.signs.contains(&it)),
            after: event.at.since(began),
            took: event.latency,
            response: event.response,
        })
    }

    /// Runs the case once per seed. Returns the correct detections of an attack, or a benign case's false positives.
    fn flagged(&self, seeds: Range<u64>) -> Vec<Detection> {
        let detections = seeds.filter_map(|seed| self.run(seed));
        detections
            .filter(|it| it.is_right || self.signs.is_empty())
            .collect()
    }
}

/// Runs the drill and formats its result tables.
///
/// Each case normally gets one scored run. If `long` is set, it gets two training runs and ten scored runs.
pub fn report(long: bool) -> String {
    let (training, scored) = if long { (2, 10) } else { (0, 1) };
    score(
        TRAINING_FROM..TRAINING_FROM + training,
        SCORED_FROM..SCORED_FROM + scored,
    )
}

fn score(training: Range<u64>, scored: Range<u64>) -> String {
    let tried = training.clone().count();
    let runs = scored.clone().count();
    let mut text = String::new();
    let mut slowest = Duration::ZERO;
    let tables = [
        ("attack", "detected", ATTACKS),
        ("honest use", "flagged", BENIGN_CASES),
    ];

    let [detected, false_positives] = tables.map(|(title, verb, cases)| {
        text += &row([title, "training", verb, "after", "response", ""]);
        let mut sum = 0;
        for case in cases {
            let trained = match tried {
                0 => "-".into(),
                _ => format!("{}/{tried}", case.flagged(training.clone()).len()),
            };

            let mut flagged = case.flagged(scored.clone());
            flagged.sort_by_key(|it| it.after);
            sum += flagged.len();
            slowest = flagged
                .iter()
                .map(|it| it.took)
                .fold(slowest, Duration::max);

            let median = flagged.get(flagged.len() / 2);
            let after = median.map_or("-".into(), |it| {
                format!("{:.1} s", it.after.as_millis() as f64 / 1e3)
            });
            let note = match (case.signs.is_empty(), flagged.len()) {
                (false, count) if count < runs => format!("MISSED: {}", case.weakness),
                (true, 1..) => format!("FALSE: {}", case.weakness),
                _ => String::new(),
            };
            let count = format!("{}/{runs}", flagged.len());
            let response = median.map_or("-", |it| it.response.name());
            text += &row([case.name, &trained, &count, &after, response, &note]);
        }

        text.push('\n');
        (sum, cases.len() * runs)
    });

    let is_met = detected.0 * 100 >= detected.1 * DETECTION_GOAL_PERCENT;
    let verdict = |is_met| match (runs, is_met) {
        (1, _) => "too few runs to tell; use --long",
        (_, true) => "met",
        (_, false) => "MISSED",
    };
    let share = |(count, all): (usize, usize)| {
        let percent = count as f64 * 100.0 / all as f64;
        format!("{count} of {all}, {percent:.1} %")
    };

    let goal = format!("at least {DETECTION_GOAL_PERCENT} %: {}", verdict(is_met));
    text += &format!("attacks detected: {} (goal {goal})\n", share(detected));

    let is_met = false_positives.0 * 100 < false_positives.1 * FALSE_GOAL_PERCENT;
    let goal = format!("below {FALSE_GOAL_PERCENT} %: {}", verdict(is_met));
    text += &format!(
        "false positives: {} (goal {goal})\n",
        share(false_positives)
    );

    let micros = slowest.as_micros();
    text + &format!(
        "from evidence to response: at most {micros} us of simulated time, in which a tick takes 1 us\n"
    )
}

fn row([name, training, scored, after, response, note]: [&str; 6]) -> String {
    let line = format!("{name:36}{training:>8}{scored:>10}{after:>10}  {response:12}{note}");
    format!("{}\n", line.trim_end())
}

/// Returns the address of host `number`. Host 1 is the gateway, host 2 is the node, and host 3 is the peer of the
/// node's containers.
pub const fn host_address(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, number)
}

pub struct AttackRig {
    pub world: World,
    pub segment: Segment,
    pub prng: Prng,
    /// When the attack began.
    pub began: Instant,
    /// The simulated hosts, keyed by the last byte of their address.
    hosts: BTreeMap<u8, Peer>,
    /// Sends packets with spoofed sources; never receives.
    forger: SegmentPort,
}

impl AttackRig {
    pub fn new(seed: u64, settings: &str) -> Self {
        let segment = Segment::new(seed);
        let machine = |line: String| Settings {
            seed,
            command_line: format!("shell=framed observe=off {line}"),
            segments: vec![segment.clone()],
            disks: vec![DiskSettings::ssd(24)],
            ..Settings::default()
        };
        let mut world = World::new(vec![
            machine(format!(
                "ip=10.77.0.2/24 gateway=10.77.0.1 token={TOKEN} store-password=battery-staple observe=on {settings}"
            )),
            machine("ip=10.77.0.3/24 services=discard".into()),
        ]);
        world.run_for(Duration::from_secs(3));
        Self {
            began: world.now(),
            world,
            prng: Prng::new(seed),
            hosts: BTreeMap::new(),
            forger: segment.add_port("forger"),
            segment,
        }
    }

    pub fn random_in(&mut self, range: Range<u64>) -> u64 {
        range.start + self.prng.below(range.end - range.start)
    }

    pub fn wait(&mut self, milliseconds: u64) {
        let span = Duration::from_millis(milliseconds);
        self.world
            .run_with_host(&mut self.hosts, span, |_, _| false);
    }

    pub fn wait_random(&mut self, milliseconds: Range<u64>) {
        let milliseconds = self.random_in(milliseconds);
        self.wait(milliseconds);
    }

    pub fn threat_events(&mut self) -> impl Iterator<Item = &ThreatEvent> {
        self.world.kernel(0).cx().get::<ThreatMonitor>().events()
    }

    /// Runs `step` up to `times` times, stopping early if the node reports a threat.
    pub fn repeat_until_threat(&mut self, times: u64, mut step: impl FnMut(&mut Self, u64)) {
        for round in 0..times {
            if self.threat_events().next().is_none() {
                step(self, round);
            }
        }
    }

    /// Waits until the node reports a threat, or for at most `seconds`.
    pub fn wait_for_threat(&mut self, seconds: u64) {
        self.repeat_until_threat(seconds, |stage, _| stage.wait(1000));
    }

    pub fn command(&mut self, line: &str) -> String {
        self.world.exec(0, line).text
    }

    /// Sends an empty packet with a forged source address. `flags` holds the TCP flags.
    pub fn send_spoofed(&mut self, source: Ipv4Addr, (protocol, port): (u8, u16), flags: u8) {
        let from = self.random_in(1024..65_536) as u16;
        let mut segment = [from.to_be_bytes(), port.to_be_bytes()].concat();
        if protocol == TCP {
            segment.extend((self.prng.next_u64() as u32).to_be_bytes());
            segment.extend([0, 0, 0, 0, 5 << 4, flags, 0xff, 0xff, 0, 0, 0, 0]);
        } else {
            segment.extend([0, 8, 0, 0]);
        }
        let packet = crate::dhcp::ipv4_packet(source, host_address(2), protocol, &segment);
        let own = self.forger.hardware_address();
        self.forger.advance(self.world.now());
        self.forger
            .send(&[&NODE_MAC[..], &own, &[8, 0], &packet].concat());
    }

    /// Begins a real connection from a host.
    pub fn connect(&mut self, from: u8, port: u16) -> SocketHandle {
        let seed = self.prng.next_u64();
        let new = || Peer::on_lan(&self.segment, seed, from);
        let peer = self.hosts.entry(from).or_insert_with(new);
        peer.poll(self.world.now());
        let buffer = |bytes| SocketBuffer::new(vec![0; bytes]);
        let socket = Socket::new(buffer(1024), buffer(256));
        peer.connect(socket, SocketAddr::new(host_address(2).into(), port))
    }

    /// Sends a request on a new connection; returns the first line of the response, if any.
    pub fn request(&mut self, from: u8, port: u16, text: &str) -> Option<String> {
        let handle = self.connect(from, port);
        let mut is_sent = false;
        let mut answer = None;
        self.world
            .run_with_host(&mut self.hosts, RESPONSE_TIMEOUT, |_, hosts| {
                let Some(socket) = hosts.get_mut(&from).map(|it| it.socket(handle)) else {
                    return true;
                };
                is_sent = is_sent || socket.send_slice(text.as_bytes()).is_ok();
                if socket.can_recv() {
                    let read = |bytes: &mut [u8]| {
                        (bytes.len(), String::from_utf8_lossy(bytes).into_owned())
                    };
                    answer = answer.take().or(socket.recv(read).ok());
                }
                answer.is_some() || !socket.is_open()
            });
        let peer = self.hosts.get_mut(&from)?;
        peer.socket(handle).abort();
        peer.poll(self.world.now());
        peer.remove(handle);
        Some(answer?.lines().next()?.to_string())
    }

    /// Sends a GET request, with `token` unless it is empty.
    pub fn http_get(&mut self, from: u8, token: &str) -> Option<String> {
        let text = match token {
            "" => "GET /api/v1/version HTTP/1.1\r\nHost: 10.77.0.2\r\n\r\n".to_string(),
            _ => format!(
                "GET /api/v1/version HTTP/1.1\r\nHost: 10.77.0.2\r\nAuthorization: Bearer {token}\r\n\r\n"
            ),
        };
        self.request(from, 80, &text)
    }

    pub fn guess_token(&mut self, from: u8) -> Option<String> {
        let token = format!("{:x}", self.prng.next_u64());
        self.http_get(from, &token)
    }

    /// Formats the node's disk, which the store and containers need.
    pub fn format_disk(&mut self) {
        self.world.format_disk(0, "disk0");
        self.wait(3000);
        self.began = self.world.now();
    }

    /// Runs `script` in the container `actor`. The script's verbs are defined in `actor.wat`.
    pub fn run_script(&mut self, script: &str, options: &str) {
        self.format_disk();
        let text = include_str!("actor.wat").replace("    SCRIPT", script);
        let program = wat::parse_str(text).map_err(|error| error.to_string());
        let stored = program.and_then(|bytes| self.world.put_file(0, "actor.wasm", &bytes));
        invariant!(stored.is_ok(), "{stored:?}");
        let line = format!(
            "containers run actor.wasm --name actor -m 128K --connect 10.77.0.3:9 --restart no {options}"
        );
        self.world.exec_ok(0, &line);
        self.began = self.world.now();
    }
}

/// Returns the WebAssembly text of one script step, which calls `verb` with `number`.
pub fn script_call(verb: &str, number: u64) -> String {
    format!("(call ${verb} (i32.const {number}))")
}

/// Repeats `steps` in a script `count` times. Repetitions cannot be nested.
pub fn script_repeat(count: u64, steps: &[String]) -> String {
    let again = "(br_if 0 (local.tee $round (i32.sub (local.get $round) (i32.const 1))))";
    format!(
        "(local.set $round (i32.const {count})) (loop {} {again})",
        steps.concat()
    )
}
