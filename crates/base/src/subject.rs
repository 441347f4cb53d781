//! Security subjects: the kernel, tenants, consoles, remote clients and users.

use crate::limits::{CONSOLES_MAX, SUBJECTS_MAX, TENANTS_MAX, USERS_MAX};
use crate::tenant::Tenant;
use core::fmt;

/// A principal whose rights are checked.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Subject {
    /// A tenant. Tenant 0 is the kernel itself.
    Tenant(Tenant),
    /// The user at a console.
    Console(ConsoleIndex),
    /// A client authenticated with the token of the boot settings.
    Api,
    /// An unauthenticated client, displayed as `visitor`.
    Anonymous,
    /// A client that has logged in with a key of the boot settings.
    Ssh,
    /// A named user, displayed as `user-NAME`.
    User(UserId),
}

/// A user's name and slot. The name is part of the ID, so that records stay true when the slot is reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct UserId {
    /// Padded with zeros.
    name: [u8; USER_NAME_BYTES],
    slot: u8,
}

const USER_NAME_BYTES: usize = 16;
/// The slot of a user who is only named. It never holds a right.
const NO_SLOT: u8 = USERS_MAX as u8;
const _: () = assert!(USERS_MAX <= u8::MAX as usize);

impl UserId {
    /// Returns an ID without a slot, or `None` if the name is invalid.
    pub fn named(text: &str) -> Option<Self> {
        let mut name = [0; USER_NAME_BYTES];
        name.get_mut(..text.len())?.copy_from_slice(text.as_bytes());
        let is_valid = text
            .bytes()
            .all(|it| matches!(it, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_'));
        (is_valid && name[0].is_ascii_lowercase()).then_some(Self {
            name,
            slot: NO_SLOT,
        })
    }

    /// The subjects that this user can become, one for each slot.
    pub fn in_each_slot(self) -> impl Iterator<Item = Subject> {
        let name = self.name;
        (0..NO_SLOT).map(move |slot| Subject::User(Self { name, slot }))
    }

    pub fn name(&self) -> &str {
        str::from_utf8(&self.name)
            .unwrap_or_default()
            .trim_end_matches('\0')
    }
}

/// The index of a console.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ConsoleIndex(u8);

const CONSOLE_NAMES: [&str; CONSOLES_MAX] = ["serial", "screen", "display", "console"];
const _: () = assert!(TENANTS_MAX + CONSOLES_MAX + 3 + USERS_MAX < SUBJECTS_MAX);

impl Subject {
    pub const KERNEL: Self = Self::Tenant(Tenant::KERNEL);

    /// Returns the subject for the console at `index`, or `None` if the index is out of range.
    pub const fn console(index: usize) -> Option<Self> {
        if index < CONSOLES_MAX {
            Some(Self::Console(ConsoleIndex(index as u8)))
        } else {
            None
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
            Self::User(user) => TENANTS_MAX + CONSOLES_MAX + 3 + user.slot as usize,
        }
    }

    /// The subject as `parse` returns it, for records that are searched by name.
    pub const fn without_slot(self) -> Self {
        match self {
            Self::User(user) => Self::User(UserId {
                slot: NO_SLOT,
                ..user
            }),
            other => other,
        }
    }

    /// The named user, without a slot, if the subject is one.
    pub const fn user(self) -> Option<UserId> {
        match self.without_slot() {
            Self::User(user) => Some(user),
            _ => None,
        }
    }

    /// All subjects except users.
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
            Self::User(_) => false,
            _ => true,
        }
    }

    /// Parses a subject's name; a tenant may be given by its number alone. A user has no slot yet.
    pub fn parse(word: &str) -> Option<Self> {
        let named = || Self::all().find(|subject| subject.fixed_name() == Some(word));
        let user = || UserId::named(word.strip_prefix("user-")?).map(Self::User);
        Tenant::parse(word)
            .map(Self::Tenant)
            .or_else(named)
            .or_else(user)
    }

    const fn fixed_name(self) -> Option<&'static str> {
        match self {
            Self::Tenant(tenant) if tenant.index() == 0 => Some("kernel"),
            Self::Tenant(_) | Self::User(_) => None,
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
            (None, Self::User(user)) => write!(f, "user-{}", user.name()),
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
