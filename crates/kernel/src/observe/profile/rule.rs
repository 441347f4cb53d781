//! Rules for retaining automatic profiles.

use super::Profile;

/// The condition for retaining an automatic profile. Sampling is continuous, and other profiles are dropped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ProfileTrigger {
    Always,
    /// The cores were busy for at least this percentage of the time.
    Busy(u64),
    /// A tick exceeded its budget.
    SlowTick,
}

pub(super) const ALWAYS: &str = "always";
pub(super) const BUSY: &str = "busy";
pub(super) const SLOW_TICK: &str = "slow-tick";

impl ProfileTrigger {
    pub(crate) fn parse(arguments: &[&str]) -> Option<Self> {
        match arguments {
            [ALWAYS] => Some(Self::Always),
            [BUSY, percent] => {
                let percent = percent.trim_end_matches('%').parse().ok()?;
                (1..=100).contains(&percent).then_some(Self::Busy(percent))
            }
            [SLOW_TICK] => Some(Self::SlowTick),
            _ => None,
        }
    }

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Always => ALWAYS,
            Self::Busy(_) => BUSY,
            Self::SlowTick => SLOW_TICK,
        }
    }

    /// The reason to retain the profile, or `None` if it should be dropped.
    pub(crate) fn retention_reason(
        self,
        profile: &Profile,
        slow_ticks: u64,
    ) -> Option<&'static str> {
        let (busy, all) = profile.busy_and_total();
        let is_match = match self {
            Self::Always => true,
            Self::Busy(percent) => {
                u128::from(busy) * 100 >= u128::from(percent) * u128::from(all.max(1))
            }
            Self::SlowTick => slow_ticks > 0,
        };
        is_match.then_some(self.name())
    }
}
