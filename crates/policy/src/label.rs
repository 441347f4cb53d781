//! Labels: the level, owner and mode of an object.

use crate::context::Owner;
use crate::level::SensitivityLevel;
use crate::limits::POLICY_LABELS_MAX;
use crate::object::{Object, ObjectClass, ObjectName};
use crate::verb::Verb;
use alloc::vec::Vec;
use core::fmt;
use rayos_base::fixed::Full;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Label {
    pub level: SensitivityLevel,
    pub owner: Owner,
    pub mode: PermissionMode,
}

impl Label {
    /// The default label of a class.
    ///
    /// Everyone but the owner gets the permissions of others: commands allow `look`, and devices can be used with the
    /// right capability. Devices and storage are private, because they carry tenant data. Network addresses are
    /// internal, because data sent there has left the tenant.
    pub const fn of_class(class: ObjectClass) -> Self {
        let (level, mode) = match class {
            ObjectClass::Command => (SensitivityLevel::Internal, 0o775),
            ObjectClass::Device => (SensitivityLevel::Private, 0o777),
            ObjectClass::Network => (SensitivityLevel::Internal, 0o770),
            ObjectClass::File | ObjectClass::Volume | ObjectClass::Key | ObjectClass::Log => {
                (SensitivityLevel::Private, 0o770)
            }
        };
        Self {
            level,
            owner: Owner::KERNEL,
            mode: PermissionMode(mode),
        }
    }
}

/// Permission bits as in `rwxr-x---`: owner, group, others.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PermissionMode(u16);

named_enum! {
    /// The triple of the mode that applies to a subject.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum Party {
        Owner => "owner",
        Group => "group",
        Others => "others",
    }
}

impl PermissionMode {
    const LETTERS: [u8; 9] = *b"rwxrwxrwx";

    pub(crate) const fn bits(self) -> u16 {
        self.0
    }

    pub(crate) const fn from_bits(bits: u16) -> Self {
        Self(bits & 0o777)
    }

    /// Parses nine letters such as `rwxr-x---`, or three octal digits such as `750`.
    pub fn parse(word: &str) -> Option<Self> {
        if word.len() == 3 {
            let is_octal = word.bytes().all(|byte| matches!(byte, b'0'..=b'7'));
            return is_octal.then(|| u16::from_str_radix(word, 8).ok().map(Self))?;
        }
        let mut bits = 0;
        for (letter, wanted) in word.bytes().zip(Self::LETTERS) {
            bits = bits << 1
                | match letter {
                    b'-' => 0,
                    letter if letter == wanted => 1,
                    _ => return None,
                };
        }
        (word.len() == Self::LETTERS.len()).then_some(Self(bits))
    }

    /// The permission that a verb needs: `r`, `w` or `x`.
    pub const fn letter(verb: Verb) -> char {
        match verb {
            Verb::Look | Verb::Read => 'r',
            Verb::Write | Verb::Create | Verb::Delete | Verb::Administer => 'w',
            Verb::Execute | Verb::Connect => 'x',
        }
    }

    /// Whether the mode allows the verb for this party.
    pub(crate) const fn allows(self, party: Party, verb: Verb) -> bool {
        let bit = match Self::letter(verb) {
            'r' => 0o4,
            'w' => 0o2,
            _ => 0o1,
        };
        let shift = match party {
            Party::Owner => 6,
            Party::Group => 3,
            Party::Others => 0,
        };
        self.0 >> shift & bit != 0
    }
}

impl fmt::Display for PermissionMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, letter) in Self::LETTERS.into_iter().enumerate() {
            let is_set = self.0 & 1 << (8 - index) != 0;
            write!(f, "{}", if is_set { char::from(letter) } else { '-' })?;
        }
        Ok(())
    }
}

impl Owner {
    /// Whether `other` is the owner, in the group, or neither.
    pub(crate) const fn party_of(self, other: Self) -> Party {
        if self.uid == other.uid {
            Party::Owner
        } else if self.gid == other.gid {
            Party::Group
        } else {
            Party::Others
        }
    }
}

/// Objects with a label of their own, sorted by name.
pub(crate) struct Labels {
    entries: Vec<(ObjectName, Label)>,
}

impl Labels {
    pub(crate) fn new() -> Self {
        Self {
            entries: Vec::with_capacity(POLICY_LABELS_MAX),
        }
    }

    pub(crate) fn entries(&self) -> &[(ObjectName, Label)] {
        &self.entries
    }

    pub(crate) fn get(&self, object: &Object<'_>) -> Option<Label> {
        let index = self.find(object).ok()?;
        Some(self.entries[index].1)
    }

    /// The object's own label, or the default of its class.
    pub(crate) fn of(&self, object: &Object<'_>) -> Label {
        self.get(object).unwrap_or(Label::of_class(object.class))
    }

    /// Returns the previous label.
    pub(crate) fn set(&mut self, object: &ObjectName, label: Label) -> Result<Option<Label>, Full> {
        match self.find(&object.as_object()) {
            Ok(index) => Ok(Some(core::mem::replace(&mut self.entries[index].1, label))),
            Err(_) if self.entries.len() == POLICY_LABELS_MAX => Err(Full),
            Err(index) => {
                self.entries.insert(index, (object.clone(), label));
                Ok(None)
            }
        }
    }

    pub(crate) fn remove(&mut self, object: &Object<'_>) -> Option<Label> {
        let index = self.find(object).ok()?;
        Some(self.entries.remove(index).1)
    }

    fn find(&self, object: &Object<'_>) -> Result<usize, usize> {
        self.entries
            .binary_search_by(|(own, _)| own.as_object().cmp(object))
    }
}
