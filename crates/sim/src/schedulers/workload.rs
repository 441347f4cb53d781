//! Workloads on which the I/O schedulers are compared.

use crate::disk::ModelKind;
use rayos_base::time::Duration;
use rayos_block::IoPriority;
use rayos_block::schedulers::ADAPTATION_TIME;

rayos_base::named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum Workload {
        Random => "random",
        Sequential => "sequential",
        SequentialMixed => "sequential-mixed",
        Mixed => "mixed",
        Flood => "flood",
        RealTime => "real-time",
        Background => "background",
        Shares => "shares",
    }
}

/// A source of similar requests.
pub struct RequestStream {
    pub tenant: usize,
    pub priority: IoPriority,
    pub pattern: AccessPattern,
    /// How many of every eight requests are writes.
    pub writes: u64,
    pub sectors: u64,
    pub pace: RequestPacing,
    /// Delay from a completion to the next request.
    pub think_time: Duration,
    /// Deadline of each request, relative to its arrival.
    pub deadline: Option<Duration>,
    /// Whether this stream's latencies are reported.
    pub is_timed: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AccessPattern {
    Random,
    /// Consecutive sectors in the stream's own region of the disk.
    Sequential,
}

pub enum RequestPacing {
    /// Closed loop: keeps this many requests in flight.
    AtOnce(usize),
    /// Open loop: one request per interval, regardless of completions.
    Every { hdd: Duration, ssd: Duration },
}

/// The weights of the three tenants that share the disk.
pub const TENANT_WEIGHTS: [u64; 3] = [4, 2, 1];

const USUAL: RequestStream = RequestStream {
    tenant: 0,
    priority: IoPriority::DEFAULT,
    pattern: AccessPattern::Random,
    writes: 0,
    // 4 KiB.
    sectors: 8,
    pace: RequestPacing::AtOnce(128),
    think_time: Duration::ZERO,
    deadline: None,
    is_timed: true,
};

/// A stream of small sequential requests.
const fn small_steps(tenant: usize, writes: u64) -> RequestStream {
    RequestStream {
        tenant,
        pattern: AccessPattern::Sequential,
        writes,
        pace: RequestPacing::AtOnce(32),
        think_time: Duration::from_micros(100),
        ..USUAL
    }
}

const SMALL_STEPS: &[RequestStream] = &[
    small_steps(1, 0),
    small_steps(2, 0),
    small_steps(3, 0),
    small_steps(4, 8),
];

const fn sharer(tenant: usize, priority: IoPriority) -> RequestStream {
    RequestStream {
        tenant,
        priority,
        // More than the disk's queue depth, so that each tenant always has a backlog.
        pace: RequestPacing::AtOnce(40),
        ..USUAL
    }
}

/// Open-loop reads.
const READS: RequestStream = RequestStream {
    pace: RequestPacing::Every {
        hdd: Duration::from_millis(50),
        ssd: Duration::from_millis(1),
    },
    ..USUAL
};

const fn writes_at_once(count: usize) -> RequestStream {
    RequestStream {
        writes: 8,
        pace: RequestPacing::AtOnce(count),
        is_timed: false,
        ..USUAL
    }
}

const FLOOD: &[RequestStream] = &[
    writes_at_once(200),
    RequestStream {
        deadline: Some(Duration::from_millis(500)),
        ..READS
    },
];

const REAL_TIME: &[RequestStream] = &[
    writes_at_once(200),
    RequestStream {
        priority: IoPriority::REAL_TIME,
        deadline: Some(Duration::from_millis(50)),
        ..READS
    },
];

const BACKGROUND: &[RequestStream] = &[writes_at_once(64), READS];

const SHARERS: &[RequestStream] = &[
    sharer(1, IoPriority::best_effort(4)),
    sharer(2, IoPriority::best_effort(6)),
    sharer(3, IoPriority::best_effort(7)),
];

impl Workload {
    pub const fn title(self) -> &'static str {
        match self {
            Self::Random => "random: reads of 4 KiB, 128 at once (simulated disks)",
            Self::Sequential => "sequential: one reader, 64 KiB, 4 at once (simulated disks)",
            Self::SequentialMixed => {
                "sequential-mixed: 3 readers and a writer, 4 KiB, 32 at once each (simulated disks)"
            }
            Self::Mixed => "mixed: 5 reads and 3 writes of 8, 4 KiB, 64 at once (simulated disks)",
            Self::Flood => {
                "flood: 200 writes at once, and reads wanted within 500 ms, which are timed (simulated disks)"
            }
            Self::RealTime => {
                "real-time: 200 writes at once, and real-time reads wanted within 50 ms, which are timed (simulated disks)"
            }
            Self::Background => {
                "background: 64 writes at once, and reads now and then, timed from the first second on (simulated disks)"
            }
            Self::Shares => {
                "shares: 3 tenants of weights 4, 2 and 1, 40 reads at once each (simulated disks)"
            }
        }
    }

    pub const fn streams(self) -> &'static [RequestStream] {
        match self {
            Self::Random => &[USUAL],
            Self::Sequential => &[RequestStream {
                pattern: AccessPattern::Sequential,
                sectors: 128,
                pace: RequestPacing::AtOnce(4),
                ..USUAL
            }],
            Self::SequentialMixed => SMALL_STEPS,
            Self::Mixed => &[RequestStream {
                writes: 3,
                pace: RequestPacing::AtOnce(64),
                ..USUAL
            }],
            Self::Flood => FLOOD,
            Self::RealTime => REAL_TIME,
            Self::Background => BACKGROUND,
            Self::Shares => SHARERS,
        }
    }

    /// Returns how long the scheduler may adapt before latencies are recorded.
    pub const fn warm_up_time(self) -> Duration {
        match self {
            Self::Background => ADAPTATION_TIME,
            _ => Duration::ZERO,
        }
    }

    /// Number of completions after which a run ends.
    pub const fn request_count(self, kind: ModelKind) -> u64 {
        match (kind, self) {
            (_, Self::Sequential | Self::SequentialMixed) => 40_000,
            (ModelKind::Hdd, Self::Shares) => 8_000,
            (ModelKind::Hdd, _) => 4_000,
            // Enough requests for several rounds of CFQ's time slices.
            (ModelKind::Ssd, Self::Shares) => 64_000,
            // A few seconds, long enough for Kyber to tune its queue depths.
            (ModelKind::Ssd, Self::Background) => 100_000,
            (ModelKind::Ssd, _) => 8_000,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tenants_have_the_documented_weights() {
        let streams = Workload::Shares.streams();
        let weights = streams.iter().map(|it| u64::from(it.priority.weight()));
        assert!(weights.eq(TENANT_WEIGHTS));
        for workload in Workload::ALL {
            assert_eq!(Workload::parse(workload.name()), Some(workload));
            assert!(workload.title().starts_with(workload.name()));
            assert!(workload.title().contains("simulated"));
        }
    }
}
