//! Optimisation levels, which trade CPU time for latency.

use rayos_base::time::Duration;

/// Each level includes the optimisations of the lower ones.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum OptimizeLevel {
    /// The baseline for comparisons: the firewall searches its rules without a cache.
    Search,
    /// The firewall caches verdicts and denied hosts.
    Cache,
    /// After a packet, the control loop stays awake for a while.
    Linger,
    /// The control loop never sleeps.
    Poll,
}

impl OptimizeLevel {
    pub const ALL: [Self; 4] = [Self::Search, Self::Cache, Self::Linger, Self::Poll];
    pub const MAX: u64 = Self::ALL.len() as u64 - 1;
    /// How long `Linger` waits for the next packet: a round trip in a data centre.
    pub const LINGER: Duration = Duration::from_micros(100);

    /// The level with the given number, or the highest level if the number is out of range.
    pub fn of(number: u64) -> Self {
        let index = number.min(Self::MAX) as usize;
        Self::ALL[index]
    }

    pub const fn number(self) -> u64 {
        self as u64
    }

    pub const fn effect(self) -> &'static str {
        match self {
            Self::Search => "the firewall searches its rules for each packet outside a flow",
            Self::Cache => "the firewall remembers verdicts and denied hosts",
            Self::Linger => "also, the kernel stays awake for 100 us after a packet",
            Self::Poll => "also, the kernel never sleeps and keeps a core busy",
        }
    }
}
