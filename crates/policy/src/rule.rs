//! Policy rules, and their text form.

use crate::context::{SecurityContext, SensitivityLevel};
use crate::object::{Name, Object, ObjectClass, VerbSet};
use core::fmt;

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum Effect {
        Allow => "allow",
        Deny => "deny",
        /// Allows the access, and records it in the audit trail.
        Audit => "audit",
    }
}

impl Effect {
    pub const fn allows(self) -> bool {
        !matches!(self, Self::Deny)
    }
}

/// A pattern that matches either an exact name or all names with a prefix.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NamePattern {
    pub name: Name,
    /// Whether the pattern is a prefix, which is written with a trailing star.
    pub is_prefix: bool,
}

impl NamePattern {
    pub(crate) fn matches(&self, name: &str) -> bool {
        if self.is_prefix {
            name.starts_with(self.name.as_str())
        } else {
            name == self.name.as_str()
        }
    }
}

impl fmt::Display for NamePattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.name, if self.is_prefix { "*" } else { "" })
    }
}

/// The subjects that a rule matches.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SubjectPattern {
    /// Matches contexts by name. A star matches every context.
    Context(NamePattern),
    /// Matches contexts at the given level or above.
    LevelAtLeast(SensitivityLevel),
    User(u32),
}

impl SubjectPattern {
    pub(crate) fn matches(&self, context: &SecurityContext) -> bool {
        match self {
            Self::Context(pattern) => pattern.matches(&context.name),
            Self::LevelAtLeast(level) => context.level >= *level,
            Self::User(uid) => context.owner.uid == *uid,
        }
    }
}

impl fmt::Display for SubjectPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Context(pattern) => write!(f, "{pattern}"),
            Self::LevelAtLeast(level) => write!(f, "level>={level}"),
            Self::User(uid) => write!(f, "uid={uid}"),
        }
    }
}

/// The objects that a rule matches.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ObjectPattern {
    Any,
    Of(ObjectClass, NamePattern),
}

impl ObjectPattern {
    pub(crate) fn matches(&self, object: &Object<'_>) -> bool {
        match self {
            Self::Any => true,
            Self::Of(class, pattern) => *class == object.class && pattern.matches(object.name),
        }
    }
}

impl fmt::Display for ObjectPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Any => f.write_str("*"),
            Self::Of(class, pattern) => write!(f, "{class}:{pattern}"),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Rule {
    pub effect: Effect,
    pub subject: SubjectPattern,
    pub verbs: VerbSet,
    pub object: ObjectPattern,
}

/// Formats the rule as it is typed in the shell.
impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            effect,
            subject,
            verbs,
            object,
        } = self;
        write!(f, "{effect} {subject} {verbs} {object}")
    }
}
