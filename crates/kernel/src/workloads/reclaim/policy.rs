//! Policies for compressing cold pages before allocations have to wait.

use core::fmt;
use rayos_base::time::Duration;
use rayos_platform::memory::view::MemoryView;

const DEFAULT_PERCENT: u64 = 85;
const DEFAULT_SECONDS: u64 = 60;
/// Below this much free memory, programs compress their own pages, and VM pages are compressed too.
const DEMAND_BYTES: u64 = 4 << 20;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReclaimPolicy {
    /// While more than this percentage of memory is in use.
    Threshold(u64),
    /// Pages unused for this many seconds.
    Time(u64),
    /// Only when memory has run out.
    Demand,
}

impl ReclaimPolicy {
    pub const DEFAULT: Self = Self::Threshold(DEFAULT_PERCENT);
    pub const NAMES: [&str; 3] = ["threshold", "time", "demand"];

    pub fn parse(name: &str, value: Option<u64>) -> Result<Self, &'static str> {
        match (name, value) {
            ("threshold", Some(100..)) => Err("the threshold is a percentage below 100"),
            ("threshold", _) => Ok(Self::Threshold(value.unwrap_or(DEFAULT_PERCENT))),
            ("time", _) => Ok(Self::Time(value.unwrap_or(DEFAULT_SECONDS))),
            (_, None) => Ok(Self::Demand),
            (_, Some(_)) => Err("the policy demand takes no value"),
        }
    }

    /// The number of passes that must find a page unused before it is cold.
    pub const fn cold_age(self) -> u64 {
        match self {
            Self::Time(_) => 4,
            Self::Threshold(_) => 2,
            Self::Demand => 1,
        }
    }

    /// The pause between two passes.
    pub const fn period(self) -> Duration {
        match self {
            Self::Time(seconds) => Duration::from_millis(seconds * 1000 / self.cold_age()),
            _ => Duration::from_secs(1),
        }
    }

    pub const fn should_compress(self, memory: &MemoryView) -> bool {
        match self {
            Self::Threshold(percent) => {
                memory.free_bytes * 100 < memory.total_bytes * (100 - percent)
            }
            Self::Time(_) => true,
            Self::Demand => memory.free_bytes < DEMAND_BYTES,
        }
    }
}

impl fmt::Display for ReclaimPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Threshold(percent) => write!(f, "threshold {percent}%"),
            Self::Time(seconds) => write!(f, "time {seconds} s"),
            Self::Demand => f.write_str("demand"),
        }
    }
}
