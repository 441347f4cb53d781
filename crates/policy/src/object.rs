//! Objects of the policy: a class and a name, such as `device:disk`.

use crate::limits::POLICY_NAME_MAX;
use core::fmt;
use rayos_base::fixed::Text;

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
        /// `network`, `disk`, `gpu`, `input`, `console`.
        Device => "device",
        Key => "key",
        /// The audit trail is `audit`.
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

/// An object in a check; its name may be longer than the tables allow.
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
    /// `None` if the name is empty, too long, or has invalid characters.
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

/// Whether `byte` may occur in a name: printable ASCII except stars (patterns) and blanks (shell separators).
pub(crate) const fn is_name_byte(byte: u8) -> bool {
    byte.is_ascii_graphic() && byte != b'*'
}
