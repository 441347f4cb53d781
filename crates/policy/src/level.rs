//! Sensitivity levels of contexts and objects.

use core::fmt;

/// The first three are ordered; an isolated object is accessible only to its owner.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum SensitivityLevel {
    Public,
    Internal,
    Private,
    Isolated,
}

impl SensitivityLevel {
    pub const ALL: [Self; 4] = [Self::Public, Self::Internal, Self::Private, Self::Isolated];

    /// The names, for the command catalog.
    pub const NAMES: [&'static str; Self::ALL.len()] =
        ["public", "internal", "private", "isolated"];

    pub const fn name(self) -> &'static str {
        Self::NAMES[self as usize]
    }

    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|level| level.name() == name)
    }
}

impl fmt::Display for SensitivityLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}
