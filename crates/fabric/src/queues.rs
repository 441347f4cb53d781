//! The queues of a port, and the schedulers that choose among them.
//!
//! This includes CoDel (RFC 8289), which drops packets from a queue whose delay stays high.

use super::packet::{FabricPacket, PacketList, PacketStore};
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use rayos_base::report::Value;
use rayos_base::time::{Duration, Instant};

/// The number of FQ-CoDel flow queues; they follow the class queues.
const FLOW_QUEUES: usize = 128;
const FRAME_BYTES: usize = 1514;
/// The number of bytes that a class of weight 1 may send per round of deficit round-robin.
const QUANTUM_BYTES: i64 = 256;

/// The number of queues per port. A higher index means a higher priority. The traffic classes use queues 1 to 6.
pub const PORT_QUEUES: usize = 8;
/// The queue for unknown unicast frames.
pub(super) const UNKNOWN_UNICAST_QUEUE: u8 = 0;
/// The queue for BPDUs, which other traffic cannot starve.
pub const BPDU_QUEUE: u8 = 7;

/// Name, DSCP (RFC 4594) and VLAN priority of each queue.
pub const QUEUE_MARKS: [QueueMark; PORT_QUEUES] = [
    QueueMark::new("unknown address", 0, 0),
    QueueMark::new("background", 8, 1),
    QueueMark::new("standard", 0, 0),
    QueueMark::new("interactive", 18, 3),
    QueueMark::new("video", 34, 4),
    QueueMark::new("voice", 46, 5),
    QueueMark::new("control", 48, 6),
    QueueMark::new("spanning tree", 56, 7),
];

const TARGET: Duration = Duration::from_millis(5);
const INTERVAL: Duration = Duration::from_millis(100);
/// The time for which CoDel remembers its drop rate. If dropping resumes within this time, that rate is reused.
const RESUME_WINDOW: Duration = Duration::from_millis(1600);

pub struct QueueMark {
    pub name: &'static str,
    pub dscp: u8,
    pub vlan_priority: u8,
}

impl QueueMark {
    const fn new(name: &'static str, dscp: u8, vlan_priority: u8) -> Self {
        Self {
            name,
            dscp,
            vlan_priority,
        }
    }
}

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
    pub enum QueueDiscipline {
        #[default]
        Priority => "priority",
        /// Weighted fair queueing, self-clocked (Golestani 1994).
        Wfq => "wfq",
        /// Deficit round-robin (Shreedhar and Varghese 1995).
        Drr => "drr",
        /// Flow queueing with CoDel (RFC 8290). It schedules individual flows and ignores traffic classes.
        FqCodel => "fq-codel",
    }
}

/// The settings and counts of one class at one port.
#[derive(Clone, Copy, Default)]
pub struct ClassShare {
    pub weight: u8,
    pub shaper: RateShaper,
    pub waiting: usize,
    pub sent_bytes: u64,
    pub dropped: u64,
}

#[derive(Clone, Copy, Default)]
struct Queue {
    packets: PacketList,
    /// The virtual start time of the queue's first packet, used by weighted fair queueing.
    start: u64,
    deficit: i64,
    is_listed: bool,
    codel: Codel,
}

pub enum Dequeued {
    Send(FabricPacket),
    Drop(FabricPacket),
    /// Nothing may be sent before this time.
    Wait(Instant),
}

#[derive(Default)]
pub struct PortQueues {
    /// The scheduling discipline. It may change only while the queues are empty.
    pub discipline: QueueDiscipline,
    pub shaper: RateShaper,
    pub shares: [ClassShare; PORT_QUEUES],
    pub count: usize,
    queues: Vec<Queue>,
    virtual_time: u64,
    cursor: usize,
    /// FQ-CoDel: the lists of new and old flows.
    new_flows: VecDeque<usize>,
    old_flows: VecDeque<usize>,
}

impl PortQueues {
    pub fn new() -> Self {
        let share = |weight| ClassShare {
            weight,
            ..ClassShare::default()
        };
        Self {
            shares: [1, 1, 2, 4, 8, 16, 32, 1].map(share),
            ..Self::default()
        }
    }

    pub fn is_shaped(&self) -> bool {
        self.shares
            .iter()
            .map(|it| &it.shaper)
            .chain([&self.shaper])
            .any(|it| it.bytes_per_s.is_some())
    }

    pub fn push(
        &mut self,
        store: &mut PacketStore,
        packet: FabricPacket,
    ) -> Result<(), FabricPacket> {
        let class = usize::from(packet.metadata.queue);
        let index =
            if self.discipline == QueueDiscipline::FqCodel && class != usize::from(BPDU_QUEUE) {
                PORT_QUEUES + packet.metadata.flow.hash as usize % FLOW_QUEUES
            } else {
                class
            };
        if index >= self.queues.len() {
            let flows = if index < PORT_QUEUES { 0 } else { FLOW_QUEUES };
            self.queues.resize(PORT_QUEUES + flows, Queue::default());
        }
        let queue = &mut self.queues[index];
        store.push(&mut queue.packets, packet)?;
        if queue.packets.count == 1 {
            queue.start = self.virtual_time;
        }
        if index >= PORT_QUEUES && !queue.is_listed {
            queue.is_listed = true;
            queue.deficit = FRAME_BYTES as i64;
            self.new_flows.push_back(index);
        }
        self.count += 1;
        self.shares[class].waiting += 1;
        Ok(())
    }

    /// The length and index of the longest queue whose first packet satisfies `is_wanted`.
    pub fn longest_queue(
        &self,
        store: &PacketStore,
        is_wanted: impl Fn(&FabricPacket) -> bool,
    ) -> Option<(usize, usize)> {
        let queues = self
            .queues
            .iter()
            .enumerate()
            .filter(|(_, it)| it.packets.count > 0);
        let queues = queues.filter(|(_, it)| store.first(&it.packets).is_some_and(&is_wanted));
        queues.map(|(index, it)| (it.packets.count, index)).max()
    }

    /// Removes the oldest packet of a queue.
    #[inline]
    pub fn take(&mut self, store: &mut PacketStore, queue: usize) -> Option<FabricPacket> {
        let packet = store.pop(&mut self.queues[queue].packets)?;
        self.count -= 1;
        self.shares[usize::from(packet.metadata.queue)].waiting -= 1;
        Some(packet)
    }

    pub fn pop(&mut self, now: Instant, store: &mut PacketStore) -> Option<Dequeued> {
        if self.count == 0 {
            return None;
        }

        let Some(index) = self.choose(now, store) else {
            let at = (0..PORT_QUEUES).filter_map(|it| self.ready_at(it)).min();
            return Some(Dequeued::Wait(at.unwrap_or(self.shaper.ready_at(0))));
        };
        if self.discipline == QueueDiscipline::Wfq && index != usize::from(BPDU_QUEUE) {
            self.virtual_time = self.virtual_time.max(self.finish_time(store, index));
            self.queues[index].start = self.virtual_time;
        }

        let packet = self.take(store, index)?;
        let queue = &mut self.queues[index];
        let bytes = packet.frame.len();
        if index >= PORT_QUEUES {
            let sojourn = now.since(packet.metadata.arrived_at);
            let is_last = queue.packets.count == 0;
            if queue.codel.should_drop(now, sojourn, is_last) {
                return Some(Dequeued::Drop(packet));
            }
        }

        if matches!(
            self.discipline,
            QueueDiscipline::Drr | QueueDiscipline::FqCodel
        ) {
            queue.deficit -= bytes as i64;
        }
        self.shaper.charge(now, bytes);
        if let Some(share) = self.shares.get_mut(index) {
            share.shaper.charge(now, bytes);
        }
        Some(Dequeued::Send(packet))
    }

    /// Returns the earliest time at which the rate limits allow a class to send, or `None` if its queue is empty.
    #[inline]
    fn ready_at(&self, index: usize) -> Option<Instant> {
        // A higher-priority class may overdraw the rate limiter further, so that it is not delayed by a lower-priority
        // frame that was just sent.
        let is_ranked =
            self.discipline == QueueDiscipline::Priority || index == usize::from(BPDU_QUEUE);
        let debt = if is_ranked {
            index * 2 * FRAME_BYTES
        } else {
            0
        };
        (self.queues[index].packets.count > 0).then(|| {
            self.shaper
                .ready_at(debt)
                .max(self.shares[index].shaper.ready_at(0))
        })
    }

    #[inline]
    fn is_ready(&self, now: Instant, index: usize) -> bool {
        self.ready_at(index).is_some_and(|at| at <= now)
    }

    fn choose(&mut self, now: Instant, store: &PacketStore) -> Option<usize> {
        let highest = (0..PORT_QUEUES).rev().find(|it| self.is_ready(now, *it));
        match self.discipline {
            _ if highest == Some(usize::from(BPDU_QUEUE)) => highest,
            QueueDiscipline::Priority => highest,
            QueueDiscipline::Wfq => (0..PORT_QUEUES)
                .filter(|it| self.is_ready(now, *it))
                .min_by_key(|it| self.finish_time(store, *it)),
            QueueDiscipline::Drr if highest.is_some() => Some(self.next_in_round(now)),
            QueueDiscipline::FqCodel if self.shaper.ready_at(0) <= now => self.next_flow(),
            QueueDiscipline::Drr | QueueDiscipline::FqCodel => None,
        }
    }

    fn finish_time(&self, store: &PacketStore, index: usize) -> u64 {
        let queue = &self.queues[index];
        let bytes = store.first(&queue.packets).map_or(0, |it| it.frame.len());
        queue.start + ((bytes as u64) << 8) / u64::from(self.shares[index].weight)
    }

    /// Returns the next class to serve in the round. At least one class must be ready to send.
    fn next_in_round(&mut self, now: Instant) -> usize {
        loop {
            if self.is_ready(now, self.cursor) {
                let deficit = &mut self.queues[self.cursor].deficit;
                if *deficit > 0 {
                    return self.cursor;
                }
                *deficit += QUANTUM_BYTES * i64::from(self.shares[self.cursor].weight);
            }
            self.cursor = (self.cursor + 1) % PORT_QUEUES;
        }
    }

    fn next_flow(&mut self) -> Option<usize> {
        loop {
            let is_new = !self.new_flows.is_empty();
            let list = if is_new {
                &mut self.new_flows
            } else {
                &mut self.old_flows
            };
            let index = *list.front()?;
            let queue = &mut self.queues[index];
            if queue.deficit <= 0 {
                queue.deficit += FRAME_BYTES as i64;
            } else if queue.packets.count > 0 {
                return Some(index);
            } else {
                // Move an empty flow from the list of new flows to the list of old flows. If it were removed at once,
                // it could return as a new flow and keep its priority indefinitely.
                queue.is_listed = is_new;
            }
            list.pop_front();
            if queue.is_listed {
                self.old_flows.push_back(index);
            }
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TrafficClass {
    Background = 1,
    Standard,
    Interactive,
    Video,
    Voice,
    Control,
}

impl TrafficClass {
    pub const ALL: [Self; 6] = [
        Self::Control,
        Self::Voice,
        Self::Video,
        Self::Interactive,
        Self::Standard,
        Self::Background,
    ];

    pub(super) const fn from_dscp(dscp: u8) -> Self {
        match dscp {
            1 | 8..16 => Self::Background,
            0..8 => Self::Standard,
            16..24 => Self::Interactive,
            24..40 => Self::Video,
            40..48 => Self::Voice,
            _ => Self::Control,
        }
    }

    pub fn parse(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|it| it.name() == word)
    }

    #[inline]
    pub const fn queue(self) -> u8 {
        self as u8
    }

    pub const fn name(self) -> &'static str {
        QUEUE_MARKS[self as usize].name
    }

    #[inline]
    pub const fn dscp(self) -> u8 {
        QUEUE_MARKS[self as usize].dscp
    }
}

/// How late a tick may be without reducing the achieved rate.
const CATCH_UP: Duration = Duration::from_millis(4);
/// How far a sender may be ahead of its limit before frames are dropped.
const BURST: Duration = Duration::from_millis(100);

/// A rate limiter. Unlike a token bucket it admits a frame of any size and charges for it afterwards.
#[derive(Clone, Copy, Default)]
pub struct RateShaper {
    /// The rate limit, or `None` if the rate is unlimited. It is never 0.
    pub bytes_per_s: Option<u64>,
    paid_at_ns: u64,
}

/// Compares the rates, but not what has been sent.
impl PartialEq for RateShaper {
    fn eq(&self, other: &Self) -> bool {
        self.bytes_per_s == other.bytes_per_s
    }
}

impl From<RateShaper> for Value<'_> {
    fn from(shaper: RateShaper) -> Self {
        shaper.bytes_per_s.map_or(Self::Text("none"), Self::Count)
    }
}

impl RateShaper {
    /// Adopts the rate of `other`. An unchanged rate gives no extra burst.
    pub fn set_rate(&mut self, other: Self) {
        if *self != other {
            *self = other;
        }
    }

    pub const fn new(bytes_per_s: Option<u64>) -> Self {
        Self {
            bytes_per_s,
            paid_at_ns: 0,
        }
    }

    #[inline]
    pub fn transmit_time(&self, bytes: usize) -> Duration {
        Duration::from_nanos(
            self.bytes_per_s
                .map_or(0, |rate| bytes as u64 * 1_000_000_000 / rate.max(1)),
        )
    }

    /// Returns the time at which the sender will be at most `debt_bytes` ahead of the allowed rate.
    #[inline]
    pub fn ready_at(&self, debt_bytes: usize) -> Instant {
        Instant::from_nanos(
            self.paid_at_ns
                .saturating_sub(self.transmit_time(debt_bytes).as_nanos()),
        )
    }

    #[inline]
    pub fn charge(&mut self, now: Instant, bytes: usize) {
        let earliest = now.as_nanos().saturating_sub(CATCH_UP.as_nanos());
        self.paid_at_ns = self.paid_at_ns.max(earliest) + self.transmit_time(bytes).as_nanos();
    }

    /// Charges for a frame that cannot be queued. Returns false if the rate limit is exceeded.
    pub fn try_admit(&mut self, now: Instant, bytes: usize) -> bool {
        let is_within = self.ready_at(0) <= now + BURST;
        if is_within {
            self.charge(now, bytes);
        }
        is_within
    }
}

#[derive(Clone, Copy, Default)]
pub(super) struct Codel {
    above_since: Option<Instant>,
    drop_at: Option<Instant>,
    is_dropping: bool,
    count: u64,
    count_at_start: u64,
}

impl Codel {
    /// Whether to drop the packet that was just dequeued.
    pub(super) fn should_drop(&mut self, now: Instant, sojourn: Duration, is_last: bool) -> bool {
        if sojourn < TARGET || is_last {
            self.above_since = None;
            self.is_dropping = false;
            return false;
        }
        let above_since = *self.above_since.get_or_insert(now);
        if now < above_since + INTERVAL {
            return false;
        }

        let next_drop = if self.is_dropping { self.drop_at } else { None };
        let from = match next_drop {
            Some(at) if now < at => return false,
            Some(at) => {
                self.count += 1;
                at
            }
            None => {
                let is_recent = self.drop_at.is_some_and(|at| now < at + RESUME_WINDOW);
                self.count = if is_recent {
                    (self.count - self.count_at_start).max(1)
                } else {
                    1
                };
                self.count_at_start = self.count;
                self.is_dropping = true;
                now
            }
        };

        // CoDel's control law: the time between drops is the interval divided by the square root of the count.
        let pause = (INTERVAL.as_nanos().pow(2) / self.count).isqrt();
        self.drop_at = Some(from + Duration::from_nanos(pause));
        true
    }
}
