//! Parses rules as typed in the shell.
//!
//! `[at NUMBER] EFFECT SUBJECT VERBS OBJECT`, such as `allow tenant-* read,write device:*`. The parser also provides
//! completions for a partial rule.

use crate::builtin;
use crate::context::{SensitivityLevel, is_valid_context_name, parse_id};
use crate::limits::{POLICY_NAME_MAX, POLICY_RULES_MAX};
use crate::object::{Name, ObjectClass, Verb, VerbSet, is_name_byte};
use crate::rule::{Effect, NamePattern, ObjectPattern, Rule, SubjectPattern};
use rayos_base::fixed::Text;

/// A parsed rule, and the position at which to insert it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NewRule {
    pub rule: Rule,
    pub number: Option<usize>,
}

const STAR: &str = "*";
const AT: &str = "at";
const LEVEL: &str = "level>=";
const USER: &str = "uid=";
/// Subjects other than context names, for completion.
const SUBJECTS: [&str; 7] = [
    STAR,
    "tenant-*",
    "level>=public",
    "level>=internal",
    "level>=private",
    "level>=isolated",
    USER,
];

/// Parses the arguments of `security rule add`.
pub fn parse_rule(arguments: &[&str]) -> Result<NewRule, PolicySyntaxError> {
    let mut words = arguments.iter().copied();
    let mut next = |part| words.next().ok_or(PolicySyntaxError::Missing(part));
    let mut word = next(MissingRulePart::Effect)?;
    let mut number = None;
    if word == AT {
        number = Some(parse_number(next(MissingRulePart::Number)?)?);
        word = next(MissingRulePart::Effect)?;
    }
    let effect =
        Effect::parse(word).ok_or_else(|| PolicySyntaxError::InvalidEffect(excerpt(word)))?;
    let subject = parse_subject(next(MissingRulePart::Subject)?)?;
    let verbs = parse_verbs(next(MissingRulePart::Verbs)?)?;
    let word = next(MissingRulePart::Object)?;
    let object =
        parse_object(word).ok_or_else(|| PolicySyntaxError::InvalidObjectPattern(excerpt(word)))?;
    let rule = Rule {
        effect,
        subject,
        verbs,
        object,
    };
    match words.next() {
        None => Ok(NewRule { rule, number }),
        Some(word) => Err(PolicySyntaxError::TrailingArgument(excerpt(word))),
    }
}

/// Offers completions for the next argument, if they can be enumerated.
pub fn complete_rule(arguments: &[&str], offer: &mut dyn FnMut(&'static str)) {
    let Err(PolicySyntaxError::Missing(part)) = parse_rule(arguments) else {
        return;
    };
    let words: [&[&str]; 2] = match part {
        MissingRulePart::Number => return,
        MissingRulePart::Effect if arguments.is_empty() => [&Effect::NAMES, &[AT]],
        MissingRulePart::Effect => [&Effect::NAMES, &[]],
        MissingRulePart::Subject => [&SUBJECTS, &builtin::CONTEXT_NAMES],
        MissingRulePart::Verbs => [&[STAR], &Verb::NAMES],
        MissingRulePart::Object => [&[STAR], &ObjectClass::WILDCARDS],
    };
    words.into_iter().flatten().copied().for_each(offer);
}

fn parse_number(word: &str) -> Result<usize, PolicySyntaxError> {
    match word.parse() {
        Ok(number @ 1..=POLICY_RULES_MAX) => Ok(number),
        _ => Err(PolicySyntaxError::InvalidNumber(excerpt(word))),
    }
}

fn parse_subject(word: &str) -> Result<SubjectPattern, PolicySyntaxError> {
    if let Some(level) = word.strip_prefix(LEVEL) {
        let level = SensitivityLevel::parse(level)
            .ok_or_else(|| PolicySyntaxError::InvalidLevel(excerpt(level)))?;
        return Ok(SubjectPattern::LevelAtLeast(level));
    }
    if let Some(uid) = word.strip_prefix(USER) {
        let uid = parse_id(uid).ok_or_else(|| PolicySyntaxError::InvalidUid(excerpt(uid)))?;
        return Ok(SubjectPattern::User(uid));
    }
    let (name, is_prefix) = split_star(word);
    let is_wildcard = name.is_empty() && is_prefix;
    if !is_wildcard && !is_valid_context_name(name) {
        return Err(PolicySyntaxError::InvalidSubject(excerpt(word)));
    }
    Ok(SubjectPattern::Context(NamePattern {
        name: Name::truncated(name),
        is_prefix,
    }))
}

fn parse_verbs(word: &str) -> Result<VerbSet, PolicySyntaxError> {
    if word == STAR {
        return Ok(VerbSet::ALL);
    }
    let mut verbs = VerbSet::NONE;
    for name in word.split(',') {
        let verb =
            Verb::parse(name).ok_or_else(|| PolicySyntaxError::InvalidVerb(excerpt(name)))?;
        if verbs.contains(verb) {
            return Err(PolicySyntaxError::DuplicateVerb(excerpt(name)));
        }
        verbs = verbs.with(verb);
    }
    Ok(verbs)
}

fn parse_object(word: &str) -> Option<ObjectPattern> {
    if word == STAR {
        return Some(ObjectPattern::Any);
    }
    let (class, name) = word.split_once(':')?;
    let class = ObjectClass::parse(class)?;
    let (name, is_prefix) = split_star(name);
    let is_present = is_prefix || !name.is_empty();
    let is_name = name.len() <= POLICY_NAME_MAX && name.bytes().all(is_name_byte);
    (is_present && is_name).then(|| {
        let name = Name::truncated(name);
        ObjectPattern::Of(class, NamePattern { name, is_prefix })
    })
}

fn split_star(word: &str) -> (&str, bool) {
    match word.strip_suffix('*') {
        Some(name) => (name, true),
        None => (word, false),
    }
}

/// The part of a word that an error quotes.
pub type Excerpt = Text<64>;

pub fn excerpt(word: &str) -> Excerpt {
    Text::truncated(word)
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PolicySyntaxError {
    #[error(transparent)]
    Missing(MissingRulePart),
    #[error("invalid effect \"{0}\"; a rule starts with allow, deny or audit")]
    InvalidEffect(Excerpt),
    /// The subject of a rule is invalid.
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
    /// The object of a rule is invalid.
    #[error(
        "invalid object \"{0}\"; use CLASS:NAME, CLASS:PREFIX* or *, such as device:disk or file:*"
    )]
    InvalidObjectPattern(Excerpt),
    #[error("invalid rule number \"{0}\"; use a number from 1 to {POLICY_RULES_MAX}")]
    InvalidNumber(Excerpt),
    #[error("unexpected \"{0}\" after the object; a rule looks like deny visitor read file:*")]
    TrailingArgument(Excerpt),
    #[error("unexpected \"{0}\"")]
    Unexpected(Excerpt),
    /// The word names neither a subject nor a context.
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
pub enum MissingRulePart {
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
