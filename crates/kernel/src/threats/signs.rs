//! Signs of attacks, with their thresholds and responses.
//!
//! The thresholds were checked against the training seeds of `crates/sim/src/attacks`, not the seeds used for scoring.

use super::baseline::BaselineAllowance;
use super::tally::Tolerance;
use rayos_base::time::Duration;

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
    pub const fn is_action(self) -> bool {
        !matches!(self, Self::Log | Self::Alert | Self::Monitor)
    }
}

/// Threat categories and their signs.
pub const CATEGORIES: [(&str, &[Sign]); 12] = [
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
        &[Sign::PortScan, Sign::SpreadScan, Sign::DeniedConnections],
    ),
    (
        "denial of service",
        &[Sign::SynFlood, Sign::PacketFlood, Sign::Hoarding],
    ),
    ("exfiltration", &[Sign::Upload]),
    ("malware signature", &[Sign::MiningProtocol]),
    ("behavioural anomaly", &[Sign::Computing, Sign::Exits]),
    ("timing attack", &[Sign::ClockReads]),
];

/// How a sign is recognised.
#[derive(Clone, Copy)]
pub enum DetectionMethod {
    /// By counting a suspect's violations.
    Tally(Tolerance),
    /// By comparing a level with its baseline.
    Baseline(BaselineAllowance),
}

const fn tally(limit: u32, decay_seconds: u64) -> DetectionMethod {
    DetectionMethod::Tally(Tolerance {
        limit,
        decay_interval: Duration::from_secs(decay_seconds),
    })
}

const fn baseline(floor: u64, budget: u64, learning_seconds: u32) -> DetectionMethod {
    DetectionMethod::Baseline(BaselineAllowance {
        floor,
        budget,
        learning_seconds,
    })
}

/// Seconds after a workload first runs in which its baseline is learned without alarms.
const LEARNING_SECONDS: u32 = 300;
/// Clients that hold fewer connections are ignored.
pub const HOARDING_FLOOR: u64 = 256;

macro_rules! signs {
    ($( $sign:ident $name:literal $unit:literal $test:expr, $response:ident; )+) => {
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Sign { $( $sign, )+ }

        impl Sign {
            pub const COUNT: usize = [$( $name ),+].len();

            pub const fn name(self) -> &'static str {
                match self { $( Self::$sign => $name, )+ }
            }

            /// The unit of the sign's amounts.
            pub const fn unit(self) -> &'static str {
                match self { $( Self::$sign => $unit, )+ }
            }

            pub const fn test(self) -> DetectionMethod {
                match self { $( Self::$sign => $test, )+ }
            }

            /// The response applied with `threat=respond`.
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
    SynFlood "syn-flood" "unfinished handshakes/s" baseline(20, 100, 0), Alert;
    PacketFlood "packet-flood" "denied packets/s" baseline(200, 1000, 0), Alert;
    Hoarding "hoarding" "connections" baseline(HOARDING_FLOOR, 1000, 0), Throttle;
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
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_sign_has_one_category_and_a_row_in_the_documentation() {
        let page = include_str!("../../../../docs/guide/threats.md");
        let mut seen = [0; Sign::COUNT];
        for (category, signs) in CATEGORIES {
            for sign in signs {
                seen[*sign as usize] += 1;
                let start = std::format!("| {category} | `{}` |", sign.name());
                let row = page.lines().find(|line| line.starts_with(&start));
                let end = std::format!("| {} |", sign.response().name());
                assert!(row.is_some_and(|row| row.ends_with(&end)), "{start}");
                assert!(!(sign.is_forgeable() && sign.response().is_action()));
            }
        }
        assert_eq!(seen, [1; Sign::COUNT]);
    }
}
