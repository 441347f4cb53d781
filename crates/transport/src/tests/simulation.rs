//! A simulated network with faults.
//!
//! It drops, duplicates, delays, corrupts and replays datagrams.

use crate::datagram::{ClusterDatagram, DatagramBody};
use crate::{
    CLUSTER_PORT, ClusterChannel, ClusterSendError, ClusterTransport, LanAddresses, PeerNotice,
    PeerState, TransportConfig,
};
use core::net::{IpAddr, Ipv4Addr};
use rayos_base::fixed::Vec;
use rayos_base::prng::Prng;
use rayos_base::time::{Duration, Instant};
use rayos_socket::packet::Endpoint;
use std::collections::{BTreeMap, BTreeSet};
use std::string::{String, ToString};
use std::vec::Vec as StdVec;

/// Fault rates, in per cent of datagrams.
#[derive(Clone, Copy, Default)]
pub(crate) struct LinkFaults {
    pub lost: u64,
    pub duplicated: u64,
    pub damaged: u64,
    /// Old datagrams delivered again, to any node.
    pub replayed: u64,
    pub delay: Duration,
}

pub(crate) const NO_FAULTS: LinkFaults = LinkFaults {
    lost: 0,
    duplicated: 0,
    damaged: 0,
    replayed: 0,
    delay: Duration::from_millis(1),
};

struct Datagram {
    at: Instant,
    from: usize,
    to: usize,
    is_broadcast: bool,
    bytes: StdVec<u8>,
}

pub(crate) struct Simulation {
    pub now: Instant,
    pub prng: Prng,
    pub faults: LinkFaults,
    pub nodes: StdVec<ClusterTransport>,
    pub log: StdVec<StdVec<PeerNotice>>,
    /// Whether broadcasts reach the other machines.
    pub is_lan: bool,
    /// Whether the machines call `delay_ack` for each message.
    pub delays_acks: bool,
    /// Blocked links, as `(from, to)`.
    pub cuts: BTreeSet<(usize, usize)>,
    /// The machines whose address is not that of `endpoint`.
    pub moved: BTreeMap<usize, Endpoint>,
    in_flight: StdVec<Datagram>,
    /// Datagrams to replay, each with its sender and recipient.
    recorded: StdVec<(usize, usize, StdVec<u8>)>,
    /// Every datagram outside of a session, with the machine that sent it.
    pub handshakes: BTreeSet<(usize, StdVec<u8>)>,
    /// Sender, recipient and length, by message number.
    sent: BTreeMap<u64, (usize, usize, usize)>,
    pub received: BTreeSet<u64>,
}

impl Simulation {
    /// Creates a simulation of `count` machines. Machine `n` has node ID `n + 1`.
    pub(crate) fn new(seed: u64, count: u8) -> Self {
        let mut sim = Self {
            now: Instant::ZERO,
            prng: Prng::new(seed),
            faults: NO_FAULTS,
            nodes: StdVec::new(),
            log: StdVec::new(),
            is_lan: true,
            delays_acks: false,
            cuts: BTreeSet::new(),
            moved: BTreeMap::new(),
            in_flight: StdVec::new(),
            recorded: StdVec::new(),
            handshakes: BTreeSet::new(),
            sent: BTreeMap::new(),
            received: BTreeSet::new(),
        };
        for node in 1..=count {
            sim.add(node, [7; 32]);
        }
        sim
    }

    pub(crate) fn add(&mut self, node: u8, key: [u8; 32]) {
        self.add_with_peers(node, key, &[]);
    }

    /// Adds a machine that is configured with the addresses of the machines in `peers`.
    pub(crate) fn add_with_peers(&mut self, node: u8, key: [u8; 32], peers: &[usize]) {
        let transport = self.boot(node, key, peers);
        self.nodes.push(transport);
        self.log.push(StdVec::new());
    }

    pub(crate) fn restart(&mut self, index: usize) {
        self.nodes[index] = self.boot(index as u8 + 1, [7; 32], &[]);
    }

    fn boot(&mut self, node: u8, key: [u8; 32], peers: &[usize]) -> ClusterTransport {
        let mut seed = [0; 32];
        self.prng.fill(&mut seed);
        let mut known = Vec::new();
        for index in peers {
            known.push(endpoint(*index).address).unwrap();
        }
        ClusterTransport::new(TransportConfig {
            node,
            key,
            peers: known,
            seed,
            memory_bytes: 256 << 20,
        })
    }

    pub(crate) fn run_for(&mut self, duration: Duration) {
        let end = self.now + duration;
        let mut ticks_here = 0;
        // Messages leave at the end of the tick in which they are sent.
        self.tick();
        loop {
            let arrival = self.in_flight.iter().map(|datagram| datagram.at).min();
            let deadlines = self
                .nodes
                .iter()
                .filter_map(ClusterTransport::next_deadline);
            let next = deadlines.chain(arrival).min().unwrap_or(end);
            if next > end {
                break;
            }
            ticks_here = if next > self.now { 0 } else { ticks_here + 1 };
            assert!(ticks_here < 100, "a node never rests");
            self.now = self.now.max(next);
            self.tick();
        }
        self.now = end;
    }

    fn address(&self, index: usize) -> Endpoint {
        self.moved.get(&index).copied().unwrap_or(endpoint(index))
    }

    fn tick(&mut self) {
        let now = self.now;
        let due = self.in_flight.extract_if(.., |datagram| datagram.at <= now);
        for datagram in due.collect::<StdVec<_>>() {
            let from = self.address(datagram.from);
            self.nodes[datagram.to].receive(now, from, &datagram.bytes);
            if datagram.is_broadcast {
                self.nodes[datagram.to].follow_announcer();
            }
        }
        for index in 0..self.nodes.len() {
            self.take_messages(index);
            let lan = LanAddresses {
                own: self.address(index).address,
                broadcast: BROADCAST,
            };
            let node = &mut self.nodes[index];
            node.step(now, self.is_lan.then_some(lan));
            self.log[index].extend(core::iter::from_fn(|| node.take_notice()));
            let mut outgoing = StdVec::new();
            node.transmit(now, &mut |to, bytes| {
                outgoing.push((to, bytes.to_vec()));
                true
            });
            for (to, bytes) in outgoing {
                self.route(index, to.address, &bytes);
            }
        }
    }

    fn route(&mut self, from: usize, address: IpAddr, bytes: &[u8]) {
        if !matches!(
            ClusterDatagram::parse(bytes).unwrap().body,
            DatagramBody::Sealed { .. }
        ) {
            self.handshakes.insert((from, bytes.to_vec()));
        }

        for to in 0..self.nodes.len() {
            let is_addressed = address == BROADCAST || address == self.address(to).address;
            if to == from || !is_addressed || self.cuts.contains(&(from, to)) {
                continue;
            }

            let faults = self.faults;
            let mut chance = |percent| self.prng.below(100) < percent;
            let copies = u64::from(!chance(faults.lost)) + u64::from(chance(faults.duplicated));
            let is_damaged = chance(faults.damaged);
            let is_recorded = chance(10);

            if chance(faults.replayed) && !self.recorded.is_empty() {
                let index = self.prng.below(self.recorded.len() as u64) as usize;
                let (from, _, bytes) = self.recorded[index].clone();
                self.inject(from, to, bytes);
            }

            for _ in 0..copies {
                let mut bytes = bytes.to_vec();
                if is_damaged {
                    let bit = self.prng.below(8 * bytes.len() as u64) as usize;
                    bytes[bit / 8] ^= 1 << (bit % 8);
                }
                self.inject(from, to, bytes);
                self.in_flight.last_mut().unwrap().is_broadcast = address == BROADCAST;
            }
            if is_recorded {
                self.recorded.push((from, to, bytes.to_vec()));
            }
        }
    }

    pub(crate) fn inject(&mut self, from: usize, to: usize, bytes: StdVec<u8>) {
        let delay = self.prng.below(self.faults.delay.as_nanos() + 1);
        let at = self.now + Duration::from_nanos(delay);
        self.in_flight.push(Datagram {
            at,
            from,
            to,
            is_broadcast: false,
            bytes,
        });
    }

    /// Replays every recorded datagram to its original recipient.
    pub(crate) fn replay_all(&mut self) {
        for (from, to, bytes) in core::mem::take(&mut self.recorded) {
            self.inject(from, to, bytes);
        }
    }

    /// Sends `length` bytes derived from the message's number.
    pub(crate) fn send(
        &mut self,
        from: usize,
        to: usize,
        length: usize,
    ) -> Result<u64, ClusterSendError> {
        let number = self.sent.len() as u64;
        let node = self.nodes[to].node();
        self.nodes[from].send(node, ClusterChannel::Raft, &text(number, length))?;
        self.sent.insert(number, (from, to, length));
        Ok(number)
    }

    fn take_messages(&mut self, index: usize) {
        while let Some((node, message)) = self.nodes[index].next_message(ClusterChannel::Raft) {
            let number = message
                .first_chunk()
                .map_or(0, |bytes| u64::from_le_bytes(*bytes));
            let (from, to, length) = self.sent[&number];
            assert_eq!((from + 1, to), (usize::from(node), index));
            assert!(
                message == text(number, length),
                "message {number} was changed"
            );
            assert!(self.received.insert(number), "message {number} came twice");
            if self.delays_acks {
                self.nodes[index].delay_ack(node);
            }
        }
    }

    pub(crate) fn state(&self, of: usize, at: usize) -> Option<PeerState> {
        let node = self.nodes[of].node();
        let mut peers = self.nodes[at].peers();
        peers.find(|peer| peer.node == node).map(|peer| peer.state)
    }

    pub(crate) fn all_have_joined(&self) -> bool {
        let count = self.nodes.len();
        let pairs = (0..count).flat_map(|a| (0..count).map(move |b| (a, b)));
        let mut others = pairs.filter(|(a, b)| a != b);
        others.all(|(a, b)| self.state(a, b) == Some(PeerState::Joined))
    }

    /// A node's log lines, without timestamps.
    pub(crate) fn log_lines(&self, index: usize) -> StdVec<String> {
        self.log[index].iter().map(ToString::to_string).collect()
    }
}

const BROADCAST: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 77, 0, 255));

pub(crate) fn endpoint(index: usize) -> Endpoint {
    Endpoint {
        address: Ipv4Addr::new(10, 77, 0, index as u8 + 1).into(),
        port: CLUSTER_PORT,
    }
}

fn text(number: u64, length: usize) -> StdVec<u8> {
    let mut bytes = std::vec![0; length.max(8)];
    Prng::new(number).fill(&mut bytes);
    bytes[..8].copy_from_slice(&number.to_le_bytes());
    bytes
}
