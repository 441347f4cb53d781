//! Two TCP instances on a link that drops, delays, reorders and duplicates.

use crate::Flow;
use crate::header::{HEADER_BYTES_MAX, Header};
use crate::segment::{IncomingSegment, OutgoingSegment, Route, SegmentSink, SendError};
use crate::{ConnectionId, ListenerId, Tcp};
use core::net::{IpAddr, Ipv4Addr};
use rayos_base::prng::Prng;
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};
use rayos_socket::packet::Endpoint;
use std::collections::BTreeMap;
use std::vec::Vec;

pub(crate) const PORT: u16 = 80;

pub(crate) fn address(side: usize) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(10, 0, 0, side as u8 + 1))
}

impl Tcp {
    /// Receives a segment from `remote`, addressed to `port` of side 1.
    pub(crate) fn inject(
        &mut self,
        now: Instant,
        port: u16,
        remote: Endpoint,
        header: &Header,
        payload: &[u8],
    ) {
        let mut buffer = [0; HEADER_BYTES_MAX];
        let segment = IncomingSegment {
            flow: Flow::new(Tenant::KERNEL, Endpoint::new(address(1), port), remote),
            header: header.emit(remote.port, port, &mut buffer),
            payload,
        };
        self.on_segment(now, &segment);
    }

    /// The numbers of connections, chunks, half-open entries and TIME-WAIT entries in use.
    pub(crate) fn in_use(&self) -> [u64; 4] {
        let it = self.view();
        [it.connections, it.chunks, it.half_open, it.time_wait].map(|usage| usage.used.unwrap())
    }

    /// Writes `block` until nothing more is accepted, and returns the total length.
    pub(crate) fn fill(&mut self, id: ConnectionId, block: &[u8]) -> usize {
        let counts = core::iter::repeat_with(|| self.write(id, block));
        counts.take_while(|count| *count > 0).sum()
    }

    /// Consumes all received data and returns its length.
    pub(crate) fn drain(&mut self, id: ConnectionId) -> usize {
        let mut total = 0;
        while let count @ 1.. = self.readable(id).len() {
            self.consume(id, count);
            total += count;
        }
        total
    }
}

/// Properties and fault rates of the simulated link.
#[derive(Clone, Debug)]
pub(crate) struct LinkConditions {
    pub delay: Duration,
    /// Maximum random extra delay, which reorders segments.
    pub jitter: Duration,
    /// Loss rate per thousand segments.
    pub lost: u64,
    pub duplicated: u64,
    /// The number of sends, out of every thousand, that fail with `Busy`.
    pub refused: u64,
    pub mtu: usize,
    pub departure_bytes_max: usize,
    /// Batches arrive as one segment, as with receive offload.
    pub is_coalesced: bool,
    /// The link's speed in bytes per second. Segments that would wait longer than `queue` are dropped.
    pub rate: Option<u64>,
    pub queue: Duration,
}

impl Default for LinkConditions {
    fn default() -> Self {
        Self {
            delay: Duration::from_millis(5),
            jitter: Duration::ZERO,
            lost: 0,
            duplicated: 0,
            refused: 0,
            mtu: 1500,
            departure_bytes_max: 65_000,
            is_coalesced: false,
            rate: None,
            queue: Duration::from_millis(50),
        }
    }
}

#[derive(Clone)]
struct Packet {
    to: usize,
    flow: Flow,
    pub header: Vec<u8>,
    pub payload: Vec<u8>,
}

pub(crate) struct Wire {
    pub conditions: LinkConditions,
    pub prng: Prng,
    /// The packets in flight, by arrival time and serial number.
    packets: BTreeMap<(Instant, u64), Packet>,
    sent: u64,
    free_at: [Instant; 2],
    /// Whether the link drops every segment.
    pub is_cut: bool,
}

/// One side's view of the wire.
struct Socket<'a> {
    wire: &'a mut Wire,
    now: Instant,
    side: usize,
}

impl SegmentSink for Socket<'_> {
    fn route(&mut self, _: Tenant, _: Option<IpAddr>, _: IpAddr) -> Option<Route> {
        Some(Route {
            source: address(self.side),
            mtu: self.wire.conditions.mtu,
            payload_bytes_max: self.wire.conditions.departure_bytes_max,
        })
    }

    fn send(&mut self, departure: &OutgoingSegment<'_>) -> Result<usize, SendError> {
        let refused = self.wire.conditions.refused;
        if self.wire.prng.below(1000) < refused {
            return Err(SendError::Busy);
        }

        let payload = departure.payload.concat();
        let size = departure.segment_bytes;
        let headers = departure.header.len() + 20;
        assert!(
            payload.len() <= size || size + headers <= self.wire.conditions.mtu,
            "a segment of {size} with {headers} is too large for the path"
        );
        assert!(payload.len() <= self.wire.conditions.departure_bytes_max.max(size));

        let size = if self.wire.conditions.is_coalesced {
            payload.len().max(1)
        } else {
            size
        };
        let count = payload.len().div_ceil(size).max(1);
        for index in 0..count {
            let start = index * size;
            if index > 0 && refused > 0 && self.wire.prng.below(1000) < refused {
                return Ok(payload.len() - start);
            }

            let end = payload.len().min(start + size);
            let mut header = departure.header.to_vec();
            let sequence = u32::from_be_bytes([header[4], header[5], header[6], header[7]]);
            let sequence = sequence.wrapping_add(start as u32);
            header[4..8].copy_from_slice(&sequence.to_be_bytes());
            if index + 1 < count {
                // Only the last segment of a batch carries FIN and PSH.
                header[13] &= !0x09;
            }

            let packet = Packet {
                to: 1 - self.side,
                flow: Flow::new(Tenant::KERNEL, departure.flow.remote, departure.flow.local),
                header,
                payload: payload[start..end].to_vec(),
            };
            self.wire.enqueue(self.now, packet);
        }
        Ok(0)
    }
}

impl Wire {
    fn enqueue(&mut self, now: Instant, packet: Packet) {
        if self.is_cut || self.prng.below(1000) < self.conditions.lost {
            return;
        }
        let mut leaves = now;
        if let Some(rate) = self.conditions.rate {
            let bytes = (packet.header.len() + packet.payload.len() + 34) as u64;
            let free_at = &mut self.free_at[packet.to];
            leaves = (*free_at).max(now);
            if leaves.since(now) > self.conditions.queue {
                return;
            }
            leaves = leaves + Duration::from_nanos(bytes * 1_000_000_000 / rate);
            *free_at = leaves;
        }
        let copies = 1 + u64::from(self.prng.below(1000) < self.conditions.duplicated);
        for _ in 0..copies {
            let jitter = self.prng.below(self.conditions.jitter.as_nanos() + 1);
            let arrives = leaves + self.conditions.delay + Duration::from_nanos(jitter);
            self.sent += 1;
            self.packets.insert((arrives, self.sent), packet.clone());
        }
    }
}

pub(crate) struct Simulation {
    pub now: Instant,
    pub sides: [Tcp; 2],
    pub wire: Wire,
    pub listener: ListenerId,
    pub is_checked: bool,
}

impl Simulation {
    /// Creates a simulation in which side 1 listens.
    pub(crate) fn new(seed: u64, conditions: LinkConditions) -> Self {
        Self::with_memory(seed, conditions, [16 << 20; 2])
    }

    pub(crate) fn with_memory(seed: u64, conditions: LinkConditions, memory: [usize; 2]) -> Self {
        let [one, two] = memory;
        let mut sides = [Tcp::new([1; 16], one), Tcp::new([2; 16], two)];
        let listener = sides[1].listen(Tenant::KERNEL, None, PORT, 128).unwrap();
        Self {
            now: Instant::from_nanos(1_000_000_000),
            sides,
            wire: Wire {
                conditions,
                prng: Prng::new(seed),
                packets: BTreeMap::new(),
                sent: 0,
                free_at: [Instant::ZERO; 2],
                is_cut: false,
            },
            listener,
            is_checked: true,
        }
    }

    pub(crate) fn connect(&mut self) -> ConnectionId {
        let remote = Endpoint::new(address(1), PORT);
        self.sides[0]
            .connect(self.now, Tenant::KERNEL, address(0), remote)
            .unwrap()
    }

    /// Opens a connection and returns both ends.
    pub(crate) fn open(&mut self) -> (ConnectionId, ConnectionId) {
        let client = self.connect();
        let deadline = self.now + Duration::from_secs(100);
        loop {
            assert!(self.step(deadline), "no connection");
            if let Some(server) = self.sides[1].accept(self.listener) {
                return (client, server);
            }
        }
    }

    pub(crate) fn transmit(&mut self) {
        for side in 0..2 {
            let mut socket = Socket {
                wire: &mut self.wire,
                now: self.now,
                side,
            };
            self.sides[side].transmit(self.now, &mut socket);
        }
        if self.is_checked {
            self.sides.iter().for_each(Tcp::assert_consistent);
        }
    }

    /// Advances to the next event; returns false if there is none up to `deadline`.
    pub(crate) fn step(&mut self, deadline: Instant) -> bool {
        self.transmit();
        let timers = self.sides.iter().filter_map(Tcp::next_deadline);
        let arrival = self.wire.packets.keys().next().map(|key| key.0);
        let Some(next) = timers.chain(arrival).min().filter(|it| *it <= deadline) else {
            self.now = deadline;
            return false;
        };
        self.now = self.now.max(next);
        while let Some(first) = self.wire.packets.first_entry()
            && first.key().0 <= self.now
        {
            let packet = first.remove();
            self.deliver(&packet);
        }
        true
    }

    fn deliver(&mut self, packet: &Packet) {
        self.sides[packet.to].on_segment(
            self.now,
            &IncomingSegment {
                flow: packet.flow,
                header: &packet.header,
                payload: &packet.payload,
            },
        );
        if self.is_checked {
            self.sides[packet.to].assert_consistent();
        }
    }

    pub(crate) fn run_for(&mut self, span: Duration) {
        let deadline = self.now + span;
        while self.step(deadline) {}
    }
}
