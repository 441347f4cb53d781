//! Detects attacks from counts of violations, and from rates above a baseline.

mod baseline;
mod signs;

pub use baseline::{Baseline, BaselineThresholds};
pub use signs::{
    DetectionMethod, HOARDING_CONNECTIONS_MIN, LIMITS, Sign, SuspectTallies, THREAT_CATEGORIES,
    THREAT_SUSPECTS_MAX, TallyThreshold, ThreatAttempt, ThreatResponse,
};
