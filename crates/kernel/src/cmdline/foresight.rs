//! Settings for forecasting and recovery.

/// How much spare capacity to reserve for forecast growth.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReservePolicy {
    None,
    Conservative,
    Balanced,
    Aggressive,
}

impl ReservePolicy {
    const ALL: [Self; 4] = [
        Self::None,
        Self::Conservative,
        Self::Balanced,
        Self::Aggressive,
    ];
    pub const NAMES: [&str; 4] = ["none", "conservative", "balanced", "aggressive"];

    pub fn parse(name: &str) -> Result<Self, &'static str> {
        let index = Self::NAMES.iter().position(|it| *it == name);
        Ok(Self::ALL[index.ok_or("must be none, conservative, balanced or aggressive")?])
    }

    pub const fn percent(self) -> u64 {
        [0, 100, 115, 150][self as usize]
    }
}

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum RecoveryStrategy {
        Defragment => "defragment",
        FlushCaches => "flush-caches",
        Throttle => "throttle",
        Degrade => "degrade",
        ShedLoad => "shed-load",
        ResetNetwork => "reset-network",
        ResetDisplay => "reset-display",
        RestartSubsystem => "restart-subsystem",
        CleanStorage => "clean-storage",
        RestartContainer => "restart-container",
        Drain => "drain",
        Reboot => "reboot",
        Shutdown => "shutdown",
    }
}

impl RecoveryStrategy {
    /// Whether the strategy preserves all running programs, open connections and data.
    pub const fn is_safe(self) -> bool {
        self as u8 <= Self::Degrade as u8
    }

    pub const fn stops_node(self) -> bool {
        matches!(self, Self::Reboot | Self::Shutdown)
    }
}

/// The recovery strategies that may run automatically.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct StrategySet(u16);

impl StrategySet {
    pub const NONE: Self = Self(0);

    /// Parses `off` or a comma-separated list of names; `safe` and `all` select groups.
    pub fn parse(list: &str) -> Result<Self, &'static str> {
        let mut set = Self::NONE;
        for word in list.split(',').filter(|_| list != "off") {
            let is_selected = |it: &RecoveryStrategy| {
                word == it.name() || word == "all" || word == "safe" && it.is_safe()
            };
            let selected = RecoveryStrategy::ALL.into_iter().filter(is_selected);
            match selected.fold(0, |bits, it| bits | 1 << it as u8) {
                0 => return Err("must be off, safe, all, or names from recover strategies"),
                bits => set.0 |= bits,
            }
        }
        Ok(set)
    }

    pub fn iter(self) -> impl Iterator<Item = RecoveryStrategy> {
        let all = RecoveryStrategy::ALL.into_iter();
        all.filter(move |it| self.contains(*it))
    }

    pub const fn contains(self, strategy: RecoveryStrategy) -> bool {
        self.0 & 1 << strategy as u8 != 0
    }
}

#[derive(Clone, Copy, Debug)]
pub struct ForesightSettings {
    pub is_on: bool,
    pub reserve: ReservePolicy,
    pub automatic: StrategySet,
}

impl ForesightSettings {
    pub const DEFAULT: Self = Self {
        is_on: true,
        reserve: ReservePolicy::None,
        automatic: StrategySet::NONE,
    };
}
