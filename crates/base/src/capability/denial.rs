//! Reasons why a capability check fails.

use crate::time::Instant;
use core::fmt;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CapabilityDenial {
    /// The subject does not hold the capability.
    NotHeld,
    /// The security policy denies it, whatever the subject holds.
    Policy,
    /// Held, but not for this port.
    Port,
    /// Held, but too many operations are in flight.
    Concurrency,
    /// Held, but the bandwidth is used up. `None`: the operation exceeds the burst size, so it
    /// can never pass.
    Bandwidth { ready_at: Option<Instant> },
}

impl CapabilityDenial {
    /// Returns the denial that came closer to success.
    pub(crate) fn nearer(self, other: Self) -> Self {
        match (self, other) {
            (Self::Bandwidth { ready_at: own }, Self::Bandwidth { ready_at: others }) => {
                let ready_at = match (own, others) {
                    (Some(own), Some(others)) => Some(own.min(others)),
                    (own, others) => own.or(others),
                };
                Self::Bandwidth { ready_at }
            }
            _ if self.rank() >= other.rank() => self,
            _ => other,
        }
    }

    const fn rank(self) -> u8 {
        match self {
            Self::NotHeld => 0,
            Self::Policy => 1,
            Self::Port => 2,
            Self::Concurrency => 3,
            Self::Bandwidth { .. } => 4,
        }
    }

    pub const fn reason(self) -> &'static str {
        match self {
            Self::NotHeld => "not held",
            Self::Policy => "denied by the security policy",
            Self::Port => "held for other ports only",
            Self::Concurrency => "too many operations in flight",
            Self::Bandwidth { ready_at: Some(_) } => "bandwidth limit reached for now",
            Self::Bandwidth { ready_at: None } => {
                "larger than its bandwidth limit ever allows at once"
            }
        }
    }
}

impl fmt::Display for CapabilityDenial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.reason())
    }
}
