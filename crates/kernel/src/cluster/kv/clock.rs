//! The store's clock for key expiry. No single node can move it.
//!
//! The store clock is this node's monotonic clock plus an offset. Every node polls the voters for their store clocks
//! and wall clocks, and follows only what a quorum reports. While the whole cluster is starting, wall clocks may step
//! the store clock forward to account for the downtime. After that they only slew it, so TTLs keep their length.
//!
//! The same polls tell the node's `TimeKeeper` the voters' wall clocks, which it follows if it has no time server.
//!
//! Invariant: the store clock is never behind the time of an entry that any shard is known to have committed.

use alloc::vec::Vec;
use rayos_base::codec::{DecodeError, WireReader, WireWriter};
use rayos_base::sorted::SortedMap;
use rayos_base::time::{Duration, Instant};
use rayos_base::wall_time::WallTime;
use rayos_ntp::{ClockRank, PeerClock, PeerClocks};
use rayos_raft::{Membership, NodeId};

const POLL_PERIOD: Duration = Duration::from_secs(1);
/// The interval between clock adjustments. Voters are also polled at this interval until a quorum has replied.
const ADJUST_PERIOD: Duration = Duration::from_millis(100);
const SAMPLE_AGE_MAX: Duration = Duration::from_secs(3);
/// A slower reply says too little about when the voter read its wall clock.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(100);
/// How long requests wait for a quorum of voters to report their clocks.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(2);
/// The length of the start-up phase. It is long enough for NTP to correct the real-time clocks.
const STARTUP: Duration = Duration::from_secs(60);
/// How far this node may run ahead of the quorum's store clocks.
const LEAD_MS_MAX: i64 = 100;
/// The divisor that limits slewing to 1 % of the elapsed time. A single adjustment is also capped at `SLEW_MS_MAX`.
const SLEW_DIVISOR: i64 = 100;
const SLEW_MS_MAX: i64 = 100;

/// A node's clocks, in milliseconds since 1970.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ClockReading {
    wall_ms: Option<i64>,
    wall_rank: ClockRank,
    /// The node's store clock, or `None` until a quorum has replied to it.
    store_ms: Option<i64>,
    /// The highest timestamp of any committed entry.
    committed_ms: i64,
    is_past_startup: bool,
}

/// A voter's clock reading, taken between the local times `sent` and `received`.
#[derive(Clone, Copy)]
struct Sample {
    sent: Instant,
    received: Instant,
    reading: ClockReading,
}

impl Sample {
    /// The voter's wall clock at `now`, or `None` if the sample is too old or too imprecise.
    fn wall_clock(&self, now: Instant) -> Option<PeerClock> {
        let is_recent = (self.sent..self.sent + SAMPLE_AGE_MAX).contains(&now);
        if !is_recent || self.received.since(self.sent) > ROUND_TRIP_MAX {
            return None;
        }

        let age_ms = millis(now) - millis(self.sent).midpoint(millis(self.received));
        let wall_ms = self.reading.wall_ms.map(|it| (it + age_ms).max(0) as u64);
        Some(PeerClock {
            time: wall_ms.map(|it| WallTime::from_nanos(it.saturating_mul(1_000_000))),
            rank: self.reading.wall_rank,
        })
    }
}

#[derive(Default)]
pub(super) struct StoreClock {
    /// The store clock's offset. All offsets in this module are relative to the monotonic clock.
    offset_ms: i64,
    own: ClockReading,
    /// The latest sample from each voter.
    samples: SortedMap<NodeId, Sample>,
    /// How far the store clock is ahead of the quorum's wall time, which is the highest time that a quorum of wall
    /// clocks has reached.
    ahead_ms: Option<i64>,
    /// The offset towards which the store clock slews.
    target_ms: i64,
    startup_ends: Option<Instant>,
    has_quorum: bool,
    /// When the wait for a quorum began.
    waiting_since: Option<Instant>,
    adjusted: Option<Instant>,
    polled: Option<Instant>,
}

/// Local inputs to `StoreClock::update`.
pub(super) struct ClockInputs<'a> {
    pub node: NodeId,
    pub members: &'a Membership,
    pub has_leader: bool,
    pub wall_ms: Option<u64>,
    pub wall_rank: ClockRank,
    pub committed_ms: u64,
}

impl StoreClock {
    pub(super) fn now_ms(&self, now: Instant) -> u64 {
        (millis(now) + self.offset_ms).max(0) as u64
    }

    /// The median of the voters' wall clocks. If those that answer have none, the store clock decides between them.
    pub(super) fn quorum_wall_ms(&self, now: Instant) -> Option<u64> {
        self.has_quorum
            .then(|| (millis(now) + self.target_ms).max(0) as u64)
    }

    /// Whether requests may use the clock. After a boot, a pause or a jump of the monotonic clock, they wait until a
    /// quorum has reported its clocks, or for `QUORUM_TIMEOUT`.
    pub(super) fn is_usable(&self, now: Instant) -> bool {
        let has_timed_out = |since| now.since(since) >= QUORUM_TIMEOUT;
        self.has_quorum || self.waiting_since.is_some_and(has_timed_out)
    }

    /// Whether the store time must be logged periodically, because wall clocks could not restore it after a restart.
    pub(super) fn needs_checkpoints(&self) -> bool {
        self.ahead_ms.is_none_or(|ahead| ahead > 1000)
    }

    /// This node's clocks as of the last `update`.
    pub(super) const fn reading(&self) -> ClockReading {
        self.own
    }

    /// How far a voter's wall clock is ahead of the store.
    pub(super) fn skew_ms(&self, node: NodeId) -> Option<i64> {
        let sample = self.samples.get(&node)?;
        let taken = millis(sample.sent).midpoint(millis(sample.received));
        Some(sample.reading.wall_ms? - taken - self.offset_ms)
    }

    /// How far this node's wall clock is ahead of the store.
    pub(super) fn own_skew_ms(&self) -> Option<i64> {
        Some(self.own.wall_ms? - self.own.store_ms?)
    }

    /// The wall clocks of the other voters at `now`, as seen by the node `local`.
    pub(super) fn peer_clocks(
        &self,
        now: Instant,
        local: NodeId,
        members: &Membership,
    ) -> PeerClocks {
        let others = members.voters().filter(|it| it.node != local);
        let samples = others.filter_map(|it| self.samples.get(&it.node));
        PeerClocks {
            others: samples.filter_map(|it| it.wall_clock(now)).collect(),
            voter_count: members.voters().count(),
            is_voter: members.voters().any(|it| it.node == local),
        }
    }

    pub(super) fn next_poll(&self) -> Instant {
        let period = if self.has_quorum {
            POLL_PERIOD
        } else {
            ADJUST_PERIOD
        };
        self.polled.map_or(Instant::ZERO, |at| at + period)
    }

    pub(super) const fn on_polled(&mut self, now: Instant) {
        self.polled = Some(now);
    }

    /// Records a voter's reply to the poll that was sent at `sent`.
    pub(super) fn on_reply(
        &mut self,
        now: Instant,
        node: NodeId,
        sent: Instant,
        reading: ClockReading,
    ) {
        let sample = Sample {
            sent,
            received: now,
            reading,
        };
        self.samples.insert(node, sample);
    }

    pub(super) fn update(&mut self, now: Instant, local: &ClockInputs<'_>) {
        self.own.wall_ms = local.wall_ms.map(|it| it as i64);
        self.own.wall_rank = local.wall_rank;
        self.own.committed_ms = self.own.committed_ms.max(local.committed_ms as i64);
        if !self.has_quorum || self.adjusted.is_none_or(|at| now >= at + ADJUST_PERIOD) {
            self.adjust(now, local);
        }
        self.offset_ms = self.offset_ms.max(self.own.committed_ms - millis(now));
        let has_started = self.has_quorum || self.own.store_ms.is_some();
        self.own.store_ms = has_started.then_some(millis(now) + self.offset_ms);
        let is_waiting = !self.has_quorum && (has_started || local.has_leader);
        if !is_waiting {
            self.waiting_since = None;
        } else if self.waiting_since.is_none() {
            self.waiting_since = Some(now);
        }
    }

    fn adjust(&mut self, now: Instant, local: &ClockInputs<'_>) {
        let elapsed_ms = millis(now) - millis(self.adjusted.unwrap_or(now));
        self.adjusted = Some(now);
        if self.own.store_ms.is_some() {
            self.own.store_ms = Some(millis(now) + self.offset_ms);
        }
        if local.members.member_configs().is_empty() {
            return;
        }
        self.on_reply(now, local.node, now, self.own);
        self.samples.retain(|node, sample| {
            // A reply to a poll sent before a reboot may carry a timestamp in the future.
            (sample.sent..sample.sent + SAMPLE_AGE_MAX).contains(&now)
                && local.members.voters().any(|it| it.node == *node)
        });
        for Sample { reading, .. } in self.samples.values() {
            self.own.committed_ms = self.own.committed_ms.max(reading.committed_ms);
            self.own.is_past_startup |= reading.is_past_startup;
        }
        let quorum = local.members.voters().count() / 2 + 1;
        self.has_quorum = self.samples.len() >= quorum;
        if self.has_quorum {
            self.follow_store_clocks(quorum);
            self.follow_wall_clocks(now, quorum, elapsed_ms);
        }
    }

    /// Keeps the clock close to the store time that a quorum has reached. If too few voters have reported for a quorum,
    /// the lowest reported time is used.
    fn follow_store_clocks(&mut self, quorum: usize) {
        let reached = |offsets: Vec<i64>| offsets.iter().rev().take(quorum).min().copied();
        let lower = self.offsets(|it| (it.reading.store_ms, it.received));
        let upper = self.offsets(|it| (it.reading.store_ms, it.sent));
        if let Some(lower) = reached(lower)
            && let Some(upper) = reached(upper)
        {
            self.offset_ms = self.offset_ms.min(upper + LEAD_MS_MAX).max(lower);
        }
    }

    /// Moves the store clock towards the wall clocks, but only if a quorum of them agrees on the direction.
    fn follow_wall_clocks(&mut self, now: Instant, quorum: usize, elapsed_ms: i64) {
        let walls = self.offsets(|it| (it.reading.wall_ms, it.received));
        let bounds = walls.iter().nth_back(quorum - 1).zip(walls.get(quorum - 1));
        self.target_ms = self.offset_ms;
        if let Some((&lower, &upper)) = bounds {
            let startup_ends = *self.startup_ends.get_or_insert(now + STARTUP);
            if now >= startup_ends {
                self.own.is_past_startup = true;
            }
            self.target_ms = self.offset_ms.min(upper).max(lower);
            let error = self.target_ms - self.offset_ms;
            let slew = (elapsed_ms / SLEW_DIVISOR).min(SLEW_MS_MAX);
            self.offset_ms += if self.own.is_past_startup {
                error.clamp(-slew, slew)
            } else {
                error.max(-slew)
            };
        }
        self.ahead_ms = bounds.map(|(lower, _)| self.offset_ms - lower);
    }

    /// Returns each voter's offset for the clock that `clock` selects, in ascending order.
    fn offsets(&self, clock: fn(&Sample) -> (Option<i64>, Instant)) -> Vec<i64> {
        let times = self.samples.values().map(clock);
        let offsets = times.filter_map(|(time, at)| Some(time? - millis(at)));
        let mut offsets: Vec<_> = offsets.collect();
        offsets.sort_unstable();
        offsets
    }
}

const fn millis(at: Instant) -> i64 {
    (at.as_nanos() / 1_000_000) as i64
}

impl ClockReading {
    const UNKNOWN: u64 = u64::MAX;
    /// The largest time accepted. It is beyond any wall clock, but small enough that sums cannot overflow.
    const TIME_MAX: u64 = 1 << 48;

    pub fn emit<'a, 'b>(&self, out: &'a mut WireWriter<'b>) -> &'a mut WireWriter<'b> {
        for time in [self.wall_ms, self.store_ms, Some(self.committed_ms)] {
            out.u64(time.map_or(Self::UNKNOWN, |time| time as u64));
        }
        out.u8(self.is_past_startup.into())
            .u8(self.wall_rank.has_server.into())
            .u32(self.wall_rank.generation)
    }

    pub fn parse(reader: &mut WireReader<'_>) -> Result<Self, DecodeError> {
        let mut time = || match reader.u64()? {
            Self::UNKNOWN => Ok(None),
            time @ ..Self::TIME_MAX => Ok(Some(time as i64)),
            _ => Err(DecodeError::Malformed),
        };
        Ok(Self {
            wall_ms: time()?,
            store_ms: time()?,
            committed_ms: time()?.ok_or(DecodeError::Malformed)?,
            is_past_startup: reader.flag()?,
            wall_rank: ClockRank {
                has_server: reader.flag()?,
                generation: reader.u32()?,
            },
        })
    }
}
