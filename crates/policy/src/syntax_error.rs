//! Syntax errors in rules and other arguments of `security`.

use crate::level::SensitivityLevel;
use crate::limits::{POLICY_NAME_MAX, POLICY_RULES_MAX};
use crate::verb::Verb;
use rayos_base::fixed::Text;

/// The part of a word that an error quotes.
pub type Excerpt = Text<64>;

pub fn shown(word: &str) -> Excerpt {
    Text::truncated(word)
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PolicySyntaxError {
    #[error(transparent)]
    Missing(Missing),
    #[error("invalid effect \"{0}\"; a rule starts with allow, deny or audit")]
    InvalidEffect(Excerpt),
    /// The subject of a rule.
    #[error(
        "invalid subject \"{0}\"; use a context such as tenant-1, tenant-*, level>=LEVEL, uid=UID, or *"
    )]
    InvalidSubject(Excerpt),
    #[error("invalid level \"{0}\"; use one of {names}", names = SensitivityLevel::NAMES.join(", "))]
    InvalidLevel(Excerpt),
    #[error("invalid uid \"{0}\"; use a number from 0 to {max}", max = u32::MAX)]
    InvalidUid(Excerpt),
    #[error("invalid verb \"{0}\"; use * or a comma-separated list of {names}", names = Verb::NAMES.join(", "))]
    InvalidVerb(Excerpt),
    #[error("duplicate verb \"{0}\"")]
    DuplicateVerb(Excerpt),
    /// The object of a rule.
    #[error(
        "invalid object \"{0}\"; use CLASS:NAME, CLASS:PREFIX* or *, such as device:disk or file:*"
    )]
    InvalidObjectPattern(Excerpt),
    #[error("invalid rule number \"{0}\"; use a number from 1 to {POLICY_RULES_MAX}")]
    InvalidNumber(Excerpt),
    #[error("unexpected \"{0}\" after the object; a rule looks like deny visitor read file:*")]
    TrailingArgument(Excerpt),
    /// Neither a subject nor a context.
    #[error("no subject or context named \"{0}\"; see security contexts")]
    UnknownSubject(Excerpt),
    /// A single object is expected, not a pattern.
    #[error(
        "invalid object \"{0}\"; use CLASS:NAME, such as device:disk, where CLASS is command, file, volume, network, device, key or log and NAME has up to {POLICY_NAME_MAX} characters"
    )]
    NotAnObject(Excerpt),
    #[error("invalid owner \"{0}\"; use UID:GID, such as 1001:1001")]
    NotAnOwner(Excerpt),
    #[error("invalid mode \"{0}\"; use the form rwxr-x--- or 750")]
    NotAMode(Excerpt),
    #[error(
        "invalid context name \"{0}\"; use up to {POLICY_NAME_MAX} lower-case letters, digits, -, _ and ., starting with a letter"
    )]
    NotAContextName(Excerpt),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Missing {
    #[error("missing rule number after \"at\"; see security policies")]
    Number,
    #[error("missing rule; write, for example, allow tenant-* read,write device:disk")]
    Effect,
    #[error("missing subject; use a context such as tenant-1, level>=LEVEL, uid=UID, or *")]
    Subject,
    #[error("missing verbs; write, for example, read,write or *")]
    Verbs,
    #[error("missing object; write, for example, device:disk, file:* or *")]
    Object,
}
