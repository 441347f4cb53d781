//! Signs of attacks: thresholds, responses, and decaying counts per suspect.
//!
//! The thresholds were checked against the training seeds of `crates/sim/src/attacks`, not the seeds used for scoring.
//!
//! Limits: `THREAT_SUSPECTS_MAX`. A full table evicts the lowest count, so one-off sources do not displace a persistent
//! attacker.

use super::baseline::BaselineThresholds;
use alloc::vec::Vec;
use rayos_base::evidence::Suspect;
use rayos_base::time::{Duration, Instant};

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum ThreatResponse {
        Log => "log",
        Alert => "alert",
        Monitor => "monitor",
        Throttle => "throttle",
        Disconnect => "disconnect",
        Block => "block",
        Quarantine => "quarantine",
        Kill => "kill",
        LockDown => "lock-down",
        Shutdown => "shutdown",
    }
}

impl ThreatResponse {
    /// Whether the response affects the suspect.
    pub const fn affects_suspect(self) -> bool {
        !matches!(self, Self::Log | Self::Alert | Self::Monitor)
    }
}

/// Threat categories and their signs.
pub const THREAT_CATEGORIES: [(&str, &[Sign]); 12] = [
    ("unauthorised access", &[Sign::Guessing, Sign::Spraying]),
    ("memory corruption", &[Sign::MemoryTraps]),
    ("buffer overflow", &[Sign::BadBuffers]),
    (
        "privilege escalation",
        &[Sign::DeniedCommands, Sign::DeviceErrors],
    ),
    ("rootkit activity", &[Sign::AuditBroken]),
    ("anomalous calls", &[Sign::ForbiddenCalls]),
    (
        "network intrusion",
        &[
            Sign::PortScan,
            Sign::SpreadScan,
            Sign::DeniedConnections,
            Sign::OutgoingScan,
        ],
    ),
    (
        "denial of service",
        &[
            Sign::SynFlood,
            Sign::PacketFlood,
            Sign::Hoarding,
            Sign::OutgoingFlood,
        ],
    ),
    ("exfiltration", &[Sign::Upload]),
    ("malware signature", &[Sign::MiningProtocol]),
    ("behavioural anomaly", &[Sign::Computing, Sign::Exits]),
    ("timing attack", &[Sign::ClockReads]),
];

/// How a sign is recognised.
#[derive(Clone, Copy)]
pub enum DetectionMethod {
    /// Counts each suspect's violations.
    Tally(TallyThreshold),
    /// Compares a measured rate with its learned baseline.
    Baseline(BaselineThresholds),
}

const fn tally(limit: u32, decay_seconds: u64) -> DetectionMethod {
    DetectionMethod::Tally(TallyThreshold {
        limit,
        decay_interval: Duration::from_secs(decay_seconds),
    })
}

const fn baseline(floor: u64, budget: u64, learning_seconds: u32) -> DetectionMethod {
    DetectionMethod::Baseline(BaselineThresholds {
        floor,
        budget,
        learning_seconds,
    })
}

/// The length of the learning period, which starts when a workload first runs. Its baseline raises no alarms during
/// this period.
const LEARNING_SECONDS: u32 = 300;
/// A client that holds fewer connections than this is never suspected of hoarding.
pub const HOARDING_CONNECTIONS_MIN: u64 = 256;

macro_rules! signs {
    ($( $sign:ident $name:literal $unit:literal $test:expr, $response:ident; )+) => {
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Sign { $( $sign, )+ }

        impl Sign {
            pub const COUNT: usize = [$( $name ),+].len();

            pub const fn name(self) -> &'static str {
                match self { $( Self::$sign => $name, )+ }
            }

            /// Returns the unit in which this sign is measured.
            pub const fn unit(self) -> &'static str {
                match self { $( Self::$sign => $unit, )+ }
            }

            pub const fn detection_method(self) -> DetectionMethod {
                match self { $( Self::$sign => $test, )+ }
            }

            /// Returns the response that is applied automatically if `threat=respond` is set.
            pub const fn response(self) -> ThreatResponse {
                match self { $( Self::$sign => ThreatResponse::$response, )+ }
            }
        }
    };
}

signs! {
    Guessing "guessing" "different wrong secrets" tally(10, 600), Block;
    Spraying "spraying" "different wrong secrets" tally(40, 30), Alert;
    MemoryTraps "memory-traps" "traps" tally(3, 600), Alert;
    BadBuffers "bad-buffers" "calls" tally(8, 60), Quarantine;
    DeniedCommands "denied-commands" "different commands" tally(8, 120), Alert;
    DeviceErrors "device-errors" "protocol errors" tally(3, 600), Quarantine;
    AuditBroken "audit-broken" "failed verification" tally(1, 1), LockDown;
    ForbiddenCalls "forbidden-calls" "calls" tally(8, 60), Quarantine;
    PortScan "port-scan" "different closed ports" tally(12, 600), Monitor;
    SpreadScan "spread-scan" "different closed ports" tally(64, 2), Alert;
    DeniedConnections "denied-connections" "different destinations" tally(6, 600), Quarantine;
    OutgoingScan "outgoing-scan" "unanswered destinations" tally(1, 1), Alert;
    SynFlood "syn-flood" "unfinished handshakes/s" baseline(20, 100, 0), Alert;
    PacketFlood "packet-flood" "denied packets/s" baseline(200, 1000, 0), Alert;
    Hoarding "hoarding" "connections" baseline(HOARDING_CONNECTIONS_MIN, 1000, 0), Throttle;
    OutgoingFlood "outgoing-flood" "unanswered packets/s" tally(1, 1), Throttle;
    Upload "upload" "KiB/s" baseline(8, 4096, LEARNING_SECONDS), Quarantine;
    MiningProtocol "mining-protocol" "Stratum request" tally(1, 1), Kill;
    Computing "computing" "% of a core" baseline(20, 2000, LEARNING_SECONDS), Throttle;
    ClockReads "clock-reads" "reads of a clock/s" baseline(10_000, 100_000, LEARNING_SECONDS), Alert;
    Exits "exits" "exits/s" baseline(5000, 100_000, LEARNING_SECONDS), Log;
}

impl Sign {
    /// Whether an attacker can trigger the sign with a spoofed source.
    pub const fn is_forgeable(self) -> bool {
        matches!(
            self,
            Self::PortScan | Self::SpreadScan | Self::SynFlood | Self::PacketFlood
        )
    }

    /// Whether the sign means that a workload attacks other hosts.
    pub const fn is_outgoing_attack(self) -> bool {
        matches!(self, Self::OutgoingScan | Self::OutgoingFlood)
    }
}

limits! {
    /// The maximum number of suspects whose violations are counted. Spoofable sources have a second table.
    THREAT_SUSPECTS_MAX = 128;
}

/// Number of recent attempts kept to detect repeats.
const RECENT_ATTEMPTS: usize = 16;

#[derive(Clone, Copy)]
pub struct TallyThreshold {
    pub limit: u32,
    /// The interval at which the count decreases by one.
    pub decay_interval: Duration,
}

#[derive(Clone, Copy)]
pub enum ThreatAttempt {
    /// An attempt that is counted unless it repeats a recent one.
    Distinct(u32),
    Times(u16),
}

struct Tally {
    sign: Sign,
    suspect: Suspect,
    count: u32,
    /// When the count next drops.
    decays_at: Instant,
    decay_interval: Duration,
    /// The fingerprints of recent attempts, newest first.
    attempts: [Option<u32>; RECENT_ATTEMPTS],
}

impl Tally {
    fn decay(&mut self, now: Instant) {
        if now >= self.decays_at {
            let period = self.decay_interval.as_nanos();
            let times = now.since(self.decays_at).as_nanos() / period + 1;
            self.count = u64::from(self.count).saturating_sub(times) as u32;
            self.decays_at = self.decays_at + Duration::from_nanos(times * period);
        }
    }

    fn is_new(&mut self, attempt: u32) -> bool {
        let known = self.attempts.iter().position(|it| *it == Some(attempt));
        self.attempts[..=known.unwrap_or(RECENT_ATTEMPTS - 1)].rotate_right(1);
        self.attempts[0] = Some(attempt);
        known.is_none()
    }
}

#[derive(Default)]
pub struct SuspectTallies(Vec<Tally>);

impl SuspectTallies {
    /// Counts an attempt. Once the limit is reached, returns the count and resets it.
    pub fn add(
        &mut self,
        now: Instant,
        sign: Sign,
        suspect: &Suspect,
        attempt: ThreatAttempt,
        tolerance: TallyThreshold,
    ) -> Option<u32> {
        let mut all = self.0.iter();
        let found = all.position(|it| it.sign == sign && it.suspect == *suspect);
        let index = found.unwrap_or_else(|| {
            self.evict_if_full(now);
            self.0.push(Tally {
                sign,
                suspect: suspect.clone(),
                count: 0,
                decays_at: now + tolerance.decay_interval,
                decay_interval: tolerance.decay_interval,
                attempts: [None; RECENT_ATTEMPTS],
            });
            self.0.len() - 1
        });
        let tally = &mut self.0[index];
        tally.decay(now);
        tally.count += match attempt {
            ThreatAttempt::Distinct(attempt) => u32::from(tally.is_new(attempt)),
            ThreatAttempt::Times(times) => u32::from(times),
        };
        (tally.count >= tolerance.limit).then(|| core::mem::take(&mut tally.count))
    }

    fn evict_if_full(&mut self, now: Instant) {
        if self.0.len() == THREAT_SUSPECTS_MAX {
            self.0.iter_mut().for_each(|it| it.decay(now));
            let all = self.0.iter().enumerate();
            let lowest = all.min_by_key(|(_, it)| (it.count, it.decays_at));
            self.0.swap_remove(lowest.map_or(0, |(index, _)| index));
        }
    }

    pub fn forget(&mut self, suspect: &Suspect) {
        self.0.retain(|it| it.suspect != *suspect);
    }

    pub fn used(&self) -> usize {
        self.0.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use core::net::Ipv4Addr;

    #[test]
    fn every_sign_has_one_category_and_a_row_in_the_documentation() {
        let page = include_str!("../../../../docs/guide/threats.md");
        let mut seen = [0; Sign::COUNT];
        for (category, signs) in THREAT_CATEGORIES {
            for sign in signs {
                seen[*sign as usize] += 1;
                let start = std::format!("| {category} | `{}` |", sign.name());
                let row = page.lines().find(|line| line.starts_with(&start));
                let end = std::format!("| {} |", sign.response().name());
                assert!(row.is_some_and(|row| row.ends_with(&end)), "{start}");
                assert!(!(sign.is_forgeable() && sign.response().affects_suspect()));
            }
        }
        assert_eq!(seen, [1; Sign::COUNT]);
    }

    fn try_port(tallies: &mut SuspectTallies, second: u64, host: u32, port: u32) -> Option<u32> {
        let suspect = Suspect::Address(Ipv4Addr::from(host).into());
        let tolerance = TallyThreshold {
            limit: 4,
            decay_interval: Duration::from_secs(10),
        };
        let now = Instant::ZERO + Duration::from_secs(second);
        tallies.add(
            now,
            Sign::PortScan,
            &suspect,
            ThreatAttempt::Distinct(port),
            tolerance,
        )
    }

    #[test]
    fn repeated_and_rare_attempts_do_not_add_up() {
        let mut tallies = SuspectTallies::default();
        for step in 0..100 {
            assert_eq!(try_port(&mut tallies, step, 1, step as u32 % 3), None);
            assert_eq!(try_port(&mut tallies, step * 10, 2, step as u32), None);
        }
        let counts = [1, 2, 3, 4].map(|port| try_port(&mut tallies, 0, 3, port));
        assert_eq!(counts, [None, None, None, Some(4)]);
    }

    #[test]
    fn many_one_off_sources_do_not_hide_a_persistent_one() {
        let mut tallies = SuspectTallies::default();
        for port in 0..3 {
            try_port(&mut tallies, 0, 1, port);
        }
        for host in 2..10_000 {
            try_port(&mut tallies, 1, host, 23);
        }
        assert_eq!(tallies.used(), THREAT_SUSPECTS_MAX);
        assert_eq!(try_port(&mut tallies, 2, 1, 3), Some(4));
    }
}
