//! Optimisation levels, and benchmarks of the kernel's fast paths.

mod bench;
mod commands;

pub use bench::BenchResults;

use crate::net::network::Network;
use crate::subsystem::{KernelContext, Subsystem, SubsystemEntry, uses};
use alloc::boxed::Box;
use bench::Bench;
use rayos_base::time::{Duration, Instant};

uses!(Optimizer: Network);

pub const ENTRY: SubsystemEntry = SubsystemEntry {
    commands: &[commands::COMMANDS],
    controllers: &[commands::OptimizeConfig::CONTROLLER],
    ..SubsystemEntry::with_constructor(|cx| {
        let mut optimizer = Box::new(Optimizer {
            level: OptimizeLevel::Cache,
            bench: Bench::default(),
            packets: 0,
            awake_until: Instant::ZERO,
            ticks_awake: 0,
        });
        let level = cx.boot_view().config.optimize;
        optimizer.set_level(cx, OptimizeLevel::from_number(level.into()));
        optimizer
    })
};

pub struct Optimizer {
    level: OptimizeLevel,
    bench: Bench,
    /// The total number of packets that the firewall had checked as of the previous tick.
    packets: u64,
    awake_until: Instant,
    /// The number of times that the optimisation level kept the control loop from sleeping after a tick.
    ticks_awake: u64,
}

impl Optimizer {
    fn set_level(&mut self, cx: &mut KernelContext, level: OptimizeLevel) {
        self.level = level;
        let firewall = cx.get_mut::<Network>().firewall_mut();
        firewall.set_fast_paths_enabled(level >= OptimizeLevel::Cache);
    }

    fn stays_awake(&self, now: Instant) -> bool {
        match self.level {
            OptimizeLevel::Search | OptimizeLevel::Cache => false,
            OptimizeLevel::Linger => now < self.awake_until,
            OptimizeLevel::Poll => true,
        }
    }
}

impl Subsystem for Optimizer {
    fn step(&mut self, cx: &mut KernelContext) {
        let machine = &cx.machine;
        let now = machine.now();
        let grants = cx.handlers.grants();
        self.bench.step(&mut || machine.now(), grants, self.level);
        if self.level < OptimizeLevel::Linger {
            return;
        }
        let packets = cx.get::<Network>().firewall().counts().total();
        if packets != self.packets {
            self.packets = packets;
            self.awake_until = now + OptimizeLevel::LINGER_DURATION;
        }
        self.ticks_awake += u64::from(self.stays_awake(now));
    }

    fn next_deadline(&self, cx: &KernelContext) -> Option<Instant> {
        let now = cx.now();
        (self.bench.is_running() || self.stays_awake(now)).then_some(now)
    }

    fn is_idle(&self, _: &KernelContext) -> bool {
        self.level < OptimizeLevel::Linger && !self.bench.is_running()
    }
}

/// How much CPU time the kernel trades for speed. Each level includes the optimisations of the lower ones.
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
    /// How long `Linger` waits for the next packet. This is about one round trip in a data centre.
    pub const LINGER_DURATION: Duration = Duration::from_micros(100);

    /// The level with the given number, or the highest level if the number is out of range.
    pub fn from_number(number: u64) -> Self {
        let index = number.min(Self::MAX) as usize;
        Self::ALL[index]
    }

    pub const fn number(self) -> u64 {
        self as u64
    }

    pub const fn description(self) -> &'static str {
        match self {
            Self::Search => "the firewall searches its rules for each packet outside a flow",
            Self::Cache => "the firewall remembers verdicts and denied hosts",
            Self::Linger => "also, the kernel stays awake for 100 us after a packet",
            Self::Poll => "also, the kernel never sleeps and keeps a core busy",
        }
    }
}
