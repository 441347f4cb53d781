//! Capabilities, capability sets, and `Grants`, which tracks their holders.
//!
//! The device handlers check a capability at every operation.

mod check;
mod constraint;
mod events;
mod grants;
#[cfg(test)]
mod tests;

pub use check::CapabilityDenial;
pub use check::{AccessBasis, CapabilityPermit, CapabilityRequest, ConcurrencyTicket};
pub use constraint::{Constraints, PortRange};
pub use events::{CapabilityEvent, CapabilityEventKind};
pub use grants::GrantError;
pub use grants::Grants;
pub use grants::Right;
pub use grants::{GrantChange, GrantRequest};

use core::fmt;
use core::ops::BitOr;

/// A permission. Only the first eight capabilities are cached for the fast check that device operations use.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Capability {
    /// Send and receive frames, open connections.
    Net,
    DiskRead,
    DiskWrite,
    Gpu,
    Input,
    ConsoleRead,
    ConsoleWrite,
    /// Read the audit trail, PCRs and quotes.
    Audit,
    /// Change settings, rules and rights, switch the machine off.
    Administer,
}

impl Capability {
    pub const ALL: [Self; 9] = [
        Self::Net,
        Self::DiskRead,
        Self::DiskWrite,
        Self::Gpu,
        Self::Input,
        Self::ConsoleRead,
        Self::ConsoleWrite,
        Self::Audit,
        Self::Administer,
    ];

    /// The names, for the command catalog.
    pub const NAMES: [&'static str; Self::ALL.len()] = crate::names!(Self::ALL);

    pub const fn name(self) -> &'static str {
        match self {
            Self::Net => "NET",
            Self::DiskRead => "DISK_R",
            Self::DiskWrite => "DISK_W",
            Self::Gpu => "GPU",
            Self::Input => "INPUT",
            Self::ConsoleRead => "CONSOLE_R",
            Self::ConsoleWrite => "CONSOLE_W",
            Self::Audit => "AUDIT",
            Self::Administer => "ADMIN",
        }
    }

    /// Parses a capability name, ignoring case.
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|capability| capability.name().eq_ignore_ascii_case(name))
    }

    pub const fn index(self) -> usize {
        self as usize
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub struct CapabilitySet(u16);

impl CapabilitySet {
    pub const NONE: Self = Self(0);
    pub const ALL: Self = Self((1 << Capability::ALL.len()) - 1);

    pub const fn of(capability: Capability) -> Self {
        Self(1 << capability.index())
    }

    pub const fn with(self, capability: Capability) -> Self {
        Self(self.0 | 1 << capability.index())
    }

    pub const fn without(self, others: Self) -> Self {
        Self(self.0 & !others.0)
    }

    pub const fn union(self, others: Self) -> Self {
        Self(self.0 | others.0)
    }

    pub const fn intersection(self, others: Self) -> Self {
        Self(self.0 & others.0)
    }

    pub const fn contains(self, capability: Capability) -> bool {
        self.0 & 1 << capability.index() != 0
    }

    pub(crate) const fn contains_all(self, others: Self) -> bool {
        self.0 & others.0 == others.0
    }

    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Returns the set as a bit mask, in which bit n is the capability with index n.
    pub const fn bits(self) -> u16 {
        self.0
    }

    /// Creates a set from a bit mask, ignoring unknown bits.
    pub const fn from_bits(bits: u16) -> Self {
        Self(bits & Self::ALL.0)
    }

    pub fn iter(self) -> impl Iterator<Item = Capability> {
        Capability::ALL
            .into_iter()
            .filter(move |capability| self.contains(*capability))
    }
}

impl From<Capability> for CapabilitySet {
    fn from(capability: Capability) -> Self {
        Self::of(capability)
    }
}

impl BitOr for CapabilitySet {
    type Output = Self;

    fn bitor(self, others: Self) -> Self {
        self.union(others)
    }
}

/// Formats the set as names separated by `|`, or as `none` if it is empty.
impl fmt::Display for CapabilitySet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_empty() {
            return f.write_str("none");
        }
        for (index, capability) in self.iter().enumerate() {
            let bar = if index > 0 { "|" } else { "" };
            write!(f, "{bar}{}", capability.name())?;
        }
        Ok(())
    }
}

impl fmt::Debug for CapabilitySet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
