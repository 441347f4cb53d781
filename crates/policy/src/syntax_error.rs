//! Syntax errors in rules and other arguments of `security`.

use crate::level::SensitivityLevel;
use crate::verb::Verb;
use core::fmt;
use rayos_base::fixed::Text;
use rayos_base::limits::{POLICY_NAME_MAX, POLICY_RULES_MAX};

/// The part of a word that an error quotes.
pub type Excerpt = Text<64>;

pub fn shown(word: &str) -> Excerpt {
    Text::truncated(word)
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PolicySyntaxError {
    Missing(Missing),
    InvalidEffect(Excerpt),
    /// The subject of a rule.
    InvalidSubject(Excerpt),
    InvalidLevel(Excerpt),
    InvalidUid(Excerpt),
    InvalidVerb(Excerpt),
    DuplicateVerb(Excerpt),
    /// The object of a rule.
    InvalidObjectPattern(Excerpt),
    InvalidNumber(Excerpt),
    TrailingArgument(Excerpt),
    /// Neither a subject nor a context.
    UnknownSubject(Excerpt),
    /// A single object is expected, not a pattern.
    NotAnObject(Excerpt),
    NotAnOwner(Excerpt),
    NotAMode(Excerpt),
    NotAContextName(Excerpt),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Missing {
    Number,
    Effect,
    Subject,
    Verbs,
    Object,
}

impl fmt::Display for PolicySyntaxError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Missing(missing) => f.write_str(missing.message()),
            Self::InvalidEffect(word) => write!(
                f,
                "invalid effect \"{word}\"; a rule starts with allow, deny or audit"
            ),
            Self::InvalidSubject(word) => write!(
                f,
                "invalid subject \"{word}\"; use a context such as tenant-1, tenant-*, level>=LEVEL, uid=UID, or *"
            ),
            Self::InvalidLevel(word) => {
                write!(f, "invalid level \"{word}\"; use one of ")?;
                list(&SensitivityLevel::NAMES, f)
            }
            Self::InvalidUid(word) => {
                write!(
                    f,
                    "invalid uid \"{word}\"; use a number from 0 to {}",
                    u32::MAX
                )
            }
            Self::InvalidVerb(word) => {
                write!(
                    f,
                    "invalid verb \"{word}\"; use * or a comma-separated list of "
                )?;
                list(&Verb::NAMES, f)
            }
            Self::DuplicateVerb(word) => write!(f, "duplicate verb \"{word}\""),
            Self::InvalidObjectPattern(word) => write!(
                f,
                "invalid object \"{word}\"; use CLASS:NAME, CLASS:PREFIX* or *, such as device:disk or file:*"
            ),
            Self::InvalidNumber(word) => {
                write!(
                    f,
                    "invalid rule number \"{word}\"; use a number from 1 to {POLICY_RULES_MAX}"
                )
            }
            Self::TrailingArgument(word) => write!(
                f,
                "unexpected \"{word}\" after the object; a rule looks like deny visitor read file:*"
            ),
            Self::UnknownSubject(word) => write!(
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
    const fn message(self) -> &'static str {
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
