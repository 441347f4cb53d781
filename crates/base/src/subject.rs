//! Security subjects: the kernel, tenants, consoles and remote clients.

use crate::limits::{CONSOLES_MAX, SUBJECTS_MAX, TENANTS_MAX};
use crate::tenant::Tenant;
use core::fmt;

/// A principal whose rights are checked.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Subject {
    /// A tenant. Tenant 0 is the kernel itself.
    Tenant(Tenant),
    /// The user at a console.
    Console(ConsoleIndex),
    /// A client authenticated with the API token.
    Api,
    /// An unauthenticated client, displayed as `visitor`.
    Anonymous,
    /// A client that has logged in with an authorised key.
    Ssh,
}

/// The index of a console.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ConsoleIndex(u8);

const CONSOLE_NAMES: [&str; CONSOLES_MAX] = ["serial", "screen", "display", "console"];
const _: () = assert!(TENANTS_MAX + CONSOLES_MAX + 3 <= SUBJECTS_MAX);

impl Subject {
    pub const KERNEL: Self = Self::Tenant(Tenant::KERNEL);

    /// Returns the subject for the console at `index`, or `None` if the index is out of range.
    pub const fn console(index: usize) -> Option<Self> {
        match index < CONSOLES_MAX {
            true => Some(Self::Console(ConsoleIndex(index as u8))),
            false => None,
        }
    }

    /// The index in a table of `SUBJECTS_MAX` subjects.
    pub const fn index(self) -> usize {
        match self {
            Self::Tenant(tenant) => tenant.index(),
            Self::Console(ConsoleIndex(index)) => TENANTS_MAX + index as usize,
            Self::Api => TENANTS_MAX + CONSOLES_MAX,
            Self::Anonymous => TENANTS_MAX + CONSOLES_MAX + 1,
            Self::Ssh => TENANTS_MAX + CONSOLES_MAX + 2,
        }
    }

    /// All possible subjects.
    pub fn all() -> impl Iterator<Item = Self> {
        let consoles = (0..CONSOLES_MAX).filter_map(Self::console);
        Tenant::all().map(Self::Tenant).chain(consoles).chain([
            Self::Api,
            Self::Anonymous,
            Self::Ssh,
        ])
    }

    /// Returns whether this is a standard subject. Standard subjects appear in listings even if they have never held a
    /// right.
    pub const fn is_standard(self) -> bool {
        match self {
            Self::Tenant(tenant) => tenant.index() < Tenant::STANDARD_COUNT,
            _ => true,
        }
    }

    /// Parses a subject's name; a tenant may be given by its number alone.
    pub fn parse(word: &str) -> Option<Self> {
        let named = || Self::all().find(|subject| subject.fixed_name() == Some(word));
        Tenant::parse(word).map(Self::Tenant).or_else(named)
    }

    const fn fixed_name(self) -> Option<&'static str> {
        match self {
            Self::Tenant(tenant) if tenant.index() == 0 => Some("kernel"),
            Self::Tenant(_) => None,
            Self::Console(ConsoleIndex(index)) => Some(CONSOLE_NAMES[index as usize]),
            Self::Api => Some("api"),
            Self::Anonymous => Some("visitor"),
            Self::Ssh => Some("ssh"),
        }
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.fixed_name(), self) {
            (None, Self::Tenant(tenant)) => write!(f, "tenant-{tenant}"),
            (name, _) => f.write_str(name.unwrap_or_default()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;
    use std::string::ToString;

    #[test]
    fn every_subject_has_a_unique_index_and_name() {
        let all = Subject::all();
        let indices: BTreeSet<usize> = all.map(Subject::index).collect();
        assert_eq!(indices.len(), Subject::all().count());
        assert!(indices.iter().all(|index| *index < SUBJECTS_MAX));
        for subject in Subject::all() {
            assert_eq!(Subject::parse(&subject.to_string()), Some(subject));
        }
        assert_eq!(Subject::parse("0"), Some(Subject::KERNEL));
        for invalid in ["", "root", "tenant-", "tenant-256", "256", "-1"] {
            assert_eq!(Subject::parse(invalid), None, "{invalid}");
        }
    }
}
