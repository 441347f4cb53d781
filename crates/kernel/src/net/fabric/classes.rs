//! Traffic classes, their queues, and rate limiting.

use rayos_base::time::{Duration, Instant};
use serde::{Deserialize, Serialize};

/// Queues per port; a higher index has higher priority. The classes use 1 to 6.
pub const PORT_QUEUES: usize = 8;
/// The queue for unknown unicast frames.
pub const UNKNOWN_UNICAST_QUEUE: u8 = 0;
/// The queue for BPDUs, which other traffic cannot starve.
pub const BPDU_QUEUE: u8 = 7;

/// Name, DSCP (RFC 4594) and VLAN priority of each queue.
pub const QUEUE_MARKS: [(&str, u8, u8); PORT_QUEUES] = [
    ("unknown address", 0, 0),
    ("background", 8, 1),
    ("standard", 0, 0),
    ("interactive", 18, 3),
    ("video", 34, 4),
    ("voice", 46, 5),
    ("control", 48, 6),
    ("spanning tree", 56, 7),
];

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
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

    pub const fn from_dscp(dscp: u8) -> Self {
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
        QUEUE_MARKS[self as usize].0
    }

    pub const fn dscp(self) -> u8 {
        QUEUE_MARKS[self as usize].1
    }
}

/// A tick may be this late without reducing the achieved rate.
const CATCH_UP: Duration = Duration::from_millis(4);
/// How far a sender may be ahead of its limit before frames are dropped.
const BURST: Duration = Duration::from_millis(100);

/// A rate limiter. Unlike a token bucket it admits a frame of any size and charges for it afterwards.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub struct RateShaper {
    /// `None` is unlimited; never 0.
    pub bytes_per_s: Option<u64>,
    #[serde(skip)]
    paid_at_ns: u64,
}

impl RateShaper {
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

    /// The time at which the debt falls to `debt_bytes`.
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

    /// Charges for a frame that cannot wait, unless it is over the limit.
    pub fn try_admit(&mut self, now: Instant, bytes: usize) -> bool {
        let is_within = self.ready_at(0) <= now + BURST;
        if is_within {
            self.charge(now, bytes);
        }
        is_within
    }
}
