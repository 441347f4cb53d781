//! Objects of the policy, their labels, and the verbs that apply to them.

use crate::context::{Owner, SensitivityLevel};
use crate::limits::{POLICY_LABELS_MAX, POLICY_NAME_MAX};
use alloc::vec::Vec;
use core::fmt;
use rayos_base::fixed::{Full, Text};

/// The name of a context or an object.
pub type Name = Text<POLICY_NAME_MAX>;

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
    pub enum ObjectClass {
        /// A shell command; see `command_name`.
        Command => "command",
        File => "file",
        Volume => "volume",
        /// A remote address.
        Network => "network",
        /// A device, which is one of `network`, `disk`, `gpu`, `input` and `console`.
        Device => "device",
        Key => "key",
        /// A log. The audit trail is the log named `audit`.
        Log => "log",
    }
}

impl ObjectClass {
    /// Patterns that match a whole class, for completion.
    pub(crate) const WILDCARDS: [&'static str; Self::ALL.len()] = [
        "command:*",
        "file:*",
        "volume:*",
        "network:*",
        "device:*",
        "key:*",
        "log:*",
    ];

    pub const fn index(self) -> usize {
        self as usize
    }
}

/// The object of an access check. Its name may be longer than the policy's tables can store.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Object<'n> {
    pub class: ObjectClass,
    pub name: &'n str,
}

impl<'n> Object<'n> {
    pub const fn new(class: ObjectClass, name: &'n str) -> Self {
        Self { class, name }
    }

    pub const fn command(name: &'n str) -> Self {
        Self::new(ObjectClass::Command, name)
    }

    pub(crate) const fn device(name: &'n str) -> Self {
        Self::new(ObjectClass::Device, name)
    }
}

impl fmt::Display for Object<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.class, self.name)
    }
}

/// An object as stored in the tables.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ObjectName {
    class: ObjectClass,
    name: Name,
}

impl ObjectName {
    /// Creates an object name. Returns `None` if `name` is empty, is too long or has invalid characters.
    pub(crate) fn new(class: ObjectClass, name: &str) -> Option<Self> {
        let is_valid_length = !name.is_empty() && name.len() <= POLICY_NAME_MAX;
        (is_valid_length && name.bytes().all(is_name_byte)).then(|| Self {
            class,
            name: Name::truncated(name),
        })
    }

    /// Parses `CLASS:NAME`.
    pub fn parse(word: &str) -> Option<Self> {
        let (class, name) = word.split_once(':')?;
        Self::new(ObjectClass::parse(class)?, name)
    }

    pub fn as_object(&self) -> Object<'_> {
        Object::new(self.class, &self.name)
    }
}

impl fmt::Display for ObjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.as_object(), f)
    }
}

/// The object name of a command: its words joined by dots, such as `device.quota.set`.
pub fn command_name(command: &str) -> Name {
    let mut name = Name::new();
    for (index, word) in command.split(' ').enumerate() {
        name.push_truncated(if index > 0 { "." } else { "" });
        name.push_truncated(word);
    }
    name
}

/// Returns whether `byte` may occur in a name.
///
/// All printable ASCII is allowed except `*`, which patterns use, and the space, which separates shell words.
pub(crate) const fn is_name_byte(byte: u8) -> bool {
    byte.is_ascii_graphic() && byte != b'*'
}

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
    pub enum Verb {
        /// Learning that the object exists, and reading its public information.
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
    pub(crate) const fn is_read_access(self) -> bool {
        matches!(
            self,
            Self::Look | Self::Read | Self::Execute | Self::Connect
        )
    }
}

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

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Label {
    pub level: SensitivityLevel,
    pub owner: Owner,
    pub mode: PermissionMode,
}

impl Label {
    /// Returns the default label of a class.
    ///
    /// All subjects except the owner count as "others". They may `look` at commands, and may use a device if they hold
    /// its capability. Devices and storage are private, because they carry tenant data. Network addresses are internal,
    /// because data sent there has left the tenant.
    pub const fn default_for(class: ObjectClass) -> Self {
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
    /// Which set of `rwx` bits applies to a subject.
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
    pub const fn required_permission(verb: Verb) -> char {
        match verb {
            Verb::Look | Verb::Read => 'r',
            Verb::Write | Verb::Create | Verb::Delete | Verb::Administer => 'w',
            Verb::Execute | Verb::Connect => 'x',
        }
    }

    /// Whether the mode allows the verb for this party.
    pub(crate) const fn allows(self, party: Party, verb: Verb) -> bool {
        let bit = match Self::required_permission(verb) {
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
        self.get(object).unwrap_or(Label::default_for(object.class))
    }

    /// Sets an object's label, and returns its previous label.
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
