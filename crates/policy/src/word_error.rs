//! Syntax errors in rules and other arguments of `security`.

use crate::level::Level;
use crate::verb::Verb;
use core::fmt;
use rayos_base::fixed::Text;
use rayos_base::limits::{POLICY_NAME_MAX, POLICY_RULES_MAX};

/// The part of a word that an error quotes.
pub type Shown = Text<64>;

pub fn shown(word: &str) -> Shown {
    Text::cut_from(word)
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum WordError {
    Missing(Missing),
    NoEffect(Shown),
    /// The subject of a rule.
    NoSubject(Shown),
    NoLevel(Shown),
    NoUser(Shown),
    NoVerb(Shown),
    Twice(Shown),
    /// The object of a rule.
    NoObject(Shown),
    NoNumber(Shown),
    TooMuch(Shown),
    /// Neither a subject nor a context.
    Nobody(Shown),
    /// A single object, not a pattern.
    NotAnObject(Shown),
    NotAnOwner(Shown),
    NotAMode(Shown),
    NotAContextName(Shown),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Missing {
    Number,
    Effect,
    Subject,
    Verbs,
    Object,
}

impl fmt::Display for WordError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Missing(missing) => f.write_str(missing.sentence()),
            Self::NoEffect(word) => write!(
                f,
                "invalid effect \"{word}\"; a rule starts with allow, deny or audit"
            ),
            Self::NoSubject(word) => write!(
                f,
                "invalid subject \"{word}\"; use a context such as tenant-1, tenant-*, level>=LEVEL, uid=UID, or *"
            ),
            Self::NoLevel(word) => {
                write!(f, "invalid level \"{word}\"; use one of ")?;
                list(&Level::NAMES, f)
            }
            Self::NoUser(word) => {
                write!(
                    f,
                    "invalid uid \"{word}\"; use a number from 0 to {}",
                    u32::MAX
                )
            }
            Self::NoVerb(word) => {
                write!(
                    f,
                    "invalid verb \"{word}\"; use * or a comma-separated list of "
                )?;
                list(&Verb::NAMES, f)
            }
            Self::Twice(word) => write!(f, "duplicate verb \"{word}\""),
            Self::NoObject(word) => write!(
                f,
                "invalid object \"{word}\"; use CLASS:NAME, CLASS:PREFIX* or *, such as device:disk or file:*"
            ),
            Self::NoNumber(word) => {
                write!(
                    f,
                    "invalid rule number \"{word}\"; use a number from 1 to {POLICY_RULES_MAX}"
                )
            }
            Self::TooMuch(word) => write!(
                f,
                "unexpected \"{word}\" after the object; a rule looks like deny visitor read file:*"
            ),
            Self::Nobody(word) => write!(
                f,
                "no subject or context named \"{word}\"; see security contexts"
            ),
            Self::NotAnObject(word) => write!(
                f,
                "invalid object \"{word}\"; use CLASS:NAME, such as device:disk, where CLASS is command, file, volume, network, device, key or log and NAME has up to {POLICY_NAME_MAX} characters"
            ),
            Self::NotAnOwner(word) => {
                write!(
                    f,
                    "invalid owner \"{word}\"; use UID:GID, such as 1001:1001"
                )
            }
            Self::NotAMode(word) => {
                write!(f, "invalid mode \"{word}\"; use the form rwxr-x--- or 750")
            }
            Self::NotAContextName(word) => write!(
                f,
                "invalid context name \"{word}\"; use up to {POLICY_NAME_MAX} lower-case letters, digits, -, _ and ., starting with a letter"
            ),
        }
    }
}

fn list(names: &[&str], f: &mut fmt::Formatter<'_>) -> fmt::Result {
    for (index, name) in names.iter().enumerate() {
        let comma = if index > 0 { ", " } else { "" };
        write!(f, "{comma}{name}")?;
    }
    Ok(())
}

impl Missing {
    const fn sentence(self) -> &'static str {
        match self {
            Self::Number => "missing rule number after \"at\"; see security policies",
            Self::Effect => {
                "missing rule; write, for example, allow tenant-* read,write device:disk"
            }
            Self::Subject => {
                "missing subject; use a context such as tenant-1, level>=LEVEL, uid=UID, or *"
            }
            Self::Verbs => "missing verbs; write, for example, read,write or *",
            Self::Object => "missing object; write, for example, device:disk, file:* or *",
        }
    }
}
