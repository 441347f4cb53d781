//! Verbs: what can be done to an object, and sets of them.

use core::fmt;

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
    pub enum Verb {
        /// Sees that the object exists, and its public information.
        Look => "look",
        Read => "read",
        Write => "write",
        Create => "create",
        Delete => "delete",
        Execute => "execute",
        Connect => "connect",
        Administer => "administer",
    }
}

impl Verb {
    pub const fn index(self) -> usize {
        self as usize
    }

    /// Whether information flows from the object to the subject, rather than to the object.
    pub(crate) const fn observes(self) -> bool {
        matches!(
            self,
            Self::Look | Self::Read | Self::Execute | Self::Connect
        )
    }
}

/// A set of verbs.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct VerbSet(u8);

impl VerbSet {
    pub(crate) const NONE: Self = Self(0);
    pub const ALL: Self = Self(u8::MAX);

    pub const fn of(verb: Verb) -> Self {
        Self(1 << verb.index())
    }

    pub(crate) const fn with(self, verb: Verb) -> Self {
        Self(self.0 | 1 << verb.index())
    }

    pub(crate) const fn contains(self, verb: Verb) -> bool {
        self.0 & 1 << verb.index() != 0
    }

    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// One bit per verb, the first in the lowest bit.
    pub(crate) const fn bits(self) -> u8 {
        self.0
    }

    pub fn iter(self) -> impl Iterator<Item = Verb> {
        Verb::ALL
            .into_iter()
            .filter(move |verb| self.contains(*verb))
    }
}

/// Comma-separated names, or a star for all verbs.
impl fmt::Display for VerbSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Self::ALL {
            return f.write_str("*");
        }
        for (index, verb) in self.iter().enumerate() {
            let comma = if index > 0 { "," } else { "" };
            write!(f, "{comma}{verb}")?;
        }
        Ok(())
    }
}
