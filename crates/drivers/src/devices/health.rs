//! What a disk reports about its own condition.

/// A disk's latest report. A field is `None` if the disk does not provide it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DiskHealth {
    /// The used share of the rated endurance. It can exceed 100.
    pub wear_percent: Option<u8>,
    /// The temperature, or 0 if it is below freezing.
    pub temperature_celsius: Option<u8>,
    /// Whether the temperature is outside of the disk's limits. This ends when the disk cools down.
    pub has_temperature_warning: bool,
    pub failure: Option<DiskFailure>,
}

/// Why a disk can no longer be trusted with data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DiskFailure {
    ReadOnly,
    Unreliable,
    LowSpare,
    NoPowerLossProtection,
    SmartThreshold,
}

impl DiskFailure {
    pub const fn reason(self) -> &'static str {
        match self {
            Self::ReadOnly => "it has made itself read-only",
            Self::Unreliable => "errors have degraded its reliability",
            Self::LowSpare => "it is running out of spare blocks",
            Self::NoPowerLossProtection => "its power loss protection has failed",
            Self::SmartThreshold => "its SMART status predicts a failure",
        }
    }
}
