//! Entries of the audit trail: their vocabulary, events and encoding.

use super::anchors::AnchorRecord;
use super::stored::{StoredTrailSummary, TrailPosition};
use super::verify::ChainFinding;
use crate::limits::{AUDIT_OBJECT_MAX, AUDIT_TEXT_MAX};
use core::fmt::{self, Write};
use rayos_base::digest::{Digest, sha256};
use rayos_base::fixed::{Text, Vec};
use rayos_base::limits::LINE_MAX;
use rayos_base::subject::Subject;
use rayos_base::time::Instant;
use rayos_base::token::{contains_secret, redacted};

const ELLIPSIS: &str = "...";

pub type AuditObject = ShortText<AUDIT_OBJECT_MAX>;
pub type AuditText = ShortText<AUDIT_TEXT_MAX>;

/// An entry of the audit trail. It never changes once it is in the chain.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AuditEntry {
    /// Sequence number since boot, from 0.
    pub number: u64,
    pub at: Instant,
    /// The number of times that the event occurred. Repeated events share one entry.
    pub times: u32,
    pub level: Level,
    pub kind: Kind,
    pub subject: Subject,
    pub verb: Verb,
    pub outcome: Outcome,
    /// The target of the action.
    pub object: AuditObject,
    pub text: AuditText,
}

/// A position in the chain: the number of entries before it, and the chain's hash at that position.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ChainLink {
    pub entries: u64,
    pub hash: Digest,
}

/// Domain separator of the genesis hash.
const LABEL: &[u8] = b"rayos audit trail";
pub(super) const ENCODED_BYTES_MAX: usize = 20 + 5 * 16 + 2 + AUDIT_OBJECT_MAX + AUDIT_TEXT_MAX;
const _: () = assert!(size_of::<AuditEntry>() + size_of::<Digest>() <= 208);

/// The bytes of an entry that are hashed. Two different entries never have the same encoding.
pub(super) type EncodedEntry = Vec<u8, ENCODED_BYTES_MAX>;

impl AuditEntry {
    /// Encodes three little-endian numbers, then seven strings, each prefixed with a length byte. External verifiers
    /// rely on this format.
    pub fn encode(&self) -> EncodedEntry {
        let mut subject = Text::<24>::new();
        // Writing to a `Text` never fails, and every subject name fits.
        let _ = write!(subject, "{}", self.subject);
        let texts = [
            self.level.name(),
            self.kind.name(),
            &subject,
            self.verb.name(),
            self.object.as_str(),
            self.outcome.name(),
            self.text.as_str(),
        ];
        let mut bytes = EncodedEntry::new();
        let mut put = |part: &[u8]| {
            let result = bytes.extend_from_slice(part);
            invariant!(result.is_ok(), "an entry exceeds its maximum size");
        };
        put(&self.number.to_le_bytes());
        put(&self.at.as_nanos().to_le_bytes());
        put(&self.times.to_le_bytes());
        for text in texts {
            put(&[text.len() as u8]);
            put(text.as_bytes());
        }
        bytes
    }

    /// The chain's hash after this entry, given the hash before it.
    pub fn chain_hash(&self, previous: &Digest) -> Digest {
        sha256(&[previous, &self.encode()])
    }
}

impl ChainLink {
    /// Returns the position before the first entry. `boot` is a secret unique to this boot, so that the hashes of two
    /// boots differ.
    pub fn genesis(boot: &[u8]) -> Self {
        Self {
            entries: 0,
            hash: sha256(&[LABEL, boot]),
        }
    }

    /// Returns the position just after `entry`, whose chain hash is `hash`.
    pub const fn after(entry: &AuditEntry, hash: Digest) -> Self {
        Self {
            entries: entry.number + 1,
            hash,
        }
    }
}

/// Defines enums whose variants have string names. The names are hashed and exported, so they must never change.
macro_rules! words {
    ($( $(#[$about:meta])* $type:ident { $( $(#[$note:meta])* $word:ident = $name:literal, )+ } )+) => { $(
        $(#[$about])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub enum $type { $( $(#[$note])* $word, )+ }

        impl $type {
            pub const ALL: &'static [Self] = &[ $( Self::$word, )+ ];
            /// The names of the variants, in the order of `ALL`.
            pub const NAMES: &'static [&'static str] = &[ $( $name, )+ ];
            /// The names, for error messages.
            pub const ONE_OF: &'static str = concat!("one of:", $( " ", $name, )+);

            pub const fn name(self) -> &'static str {
                Self::NAMES[self as usize]
            }

            pub fn parse(name: &str) -> Option<Self> {
                Self::ALL.iter().copied().find(|word| word.name() == name)
            }
        }
    )+ };
}

words! {
    /// Severity, in ascending order.
    Level {
        Debug = "debug",
        Info = "info",
        Notice = "notice",
        Warning = "warning",
        Error = "error",
        Critical = "critical",
    }
    /// The category of an entry.
    Kind {
        Security = "security",
        Performance = "performance",
        System = "system",
        User = "user",
        Storage = "storage",
        Network = "network",
    }
    Verb {
        Boot = "boot",
        /// A command line was entered; each of its commands gets a separate entry.
        Type = "type",
        Run = "run",
        /// The kernel carried out a command's request.
        Perform = "perform",
        /// A client presented a token, or omitted a required one.
        LogIn = "log-in",
        /// An address or a user was temporarily blocked.
        ShutOut = "shut-out",
        /// An operation on a device.
        Use = "use",
        SetQuota = "set-quota",
        /// The state of the TPM changed.
        Tpm = "tpm",
        Anchor = "anchor",
        Verify = "verify",
        /// A compliance violation started or ended.
        Comply = "comply",
        /// The audit trail was linked to the trail of an earlier boot.
        Join = "join",
        /// A response to a threat.
        Respond = "respond",
        /// A response to a threat was reverted or has expired.
        Undo = "undo",
    }
    Outcome {
        Done = "done",
        Allowed = "allowed",
        Denied = "denied",
        Failed = "failed",
    }
}

impl Verb {
    /// Whether the gate and the device handlers count a denial of this verb as a denied operation.
    pub const fn is_operation(self) -> bool {
        matches!(self, Self::Run | Self::Perform | Self::Use)
    }
}

/// A text of at most `N` bytes, where `N` is below 256. A longer text is truncated and ends in dots.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct ShortText<const N: usize> {
    length: u8,
    bytes: [u8; N],
}

impl<const N: usize> ShortText<N> {
    pub fn new(text: &str) -> Self {
        const { assert!(N < 256 && N > ELLIPSIS.len()) };
        let (prefix, mark) = if text.len() <= N {
            (text, "")
        } else {
            (
                &text[..text.floor_char_boundary(N - ELLIPSIS.len())],
                ELLIPSIS,
            )
        };
        let length = prefix.len() + mark.len();
        let mut bytes = [0; N];
        bytes[..prefix.len()].copy_from_slice(prefix.as_bytes());
        bytes[prefix.len()..length].copy_from_slice(mark.as_bytes());
        Self {
            length: length as u8,
            bytes,
        }
    }

    pub fn as_str(&self) -> &str {
        // Truncated at a character boundary, so this cannot fail.
        core::str::from_utf8(&self.bytes[..usize::from(self.length)]).unwrap_or_default()
    }
}

impl<const N: usize> Default for ShortText<N> {
    fn default() -> Self {
        Self::new("")
    }
}

impl<const N: usize> fmt::Display for ShortText<N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl<const N: usize> fmt::Debug for ShortText<N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), f)
    }
}

/// An entry without its number, time and hash. It contains no secrets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TrailEvent {
    pub level: Level,
    pub kind: Kind,
    pub subject: Subject,
    pub verb: Verb,
    pub object: AuditObject,
    pub outcome: Outcome,
    pub times: u32,
    pub text: AuditText,
}

impl TrailEvent {
    /// Creates an event that defaults to a successful kernel action at level info.
    pub fn new(kind: Kind, verb: Verb, object: &str) -> Self {
        Self {
            level: Level::Info,
            kind,
            subject: Subject::KERNEL,
            verb,
            object: AuditObject::new(object),
            outcome: Outcome::Done,
            times: 1,
            text: AuditText::default(),
        }
    }

    pub const fn with_level(self, level: Level) -> Self {
        Self { level, ..self }
    }

    pub const fn with_subject(self, subject: Subject) -> Self {
        let subject = subject.without_slot();
        Self { subject, ..self }
    }

    pub const fn with_outcome(self, outcome: Outcome) -> Self {
        Self { outcome, ..self }
    }

    /// Sets the number of occurrences.
    pub const fn with_count(self, times: u32) -> Self {
        Self { times, ..self }
    }

    pub fn with_text(self, text: fmt::Arguments<'_>) -> Self {
        Self {
            text: format_text(text),
            ..self
        }
    }

    /// Creates the event for a line typed at a console or sent by a client. Each command in the line gets a separate
    /// event.
    pub fn line_entered(subject: Subject, line: &str) -> Self {
        Self::session_line_entered(subject, "shell", line)
    }

    /// Creates the event for a line typed in one of several sessions that share a subject. `session` identifies the
    /// session.
    pub fn session_line_entered(subject: Subject, session: &str, line: &str) -> Self {
        Self::new(Kind::User, Verb::Type, session)
            .with_subject(subject)
            .with_text(format_args!("{}", redacted::<LINE_MAX>(line)))
    }

    /// Creates the event for a command that was allowed, was denied or failed. `name` is the command's name in the
    /// policy, and `line` is the text that was typed.
    pub fn command(subject: Subject, name: &str, line: &str, outcome: Outcome) -> Self {
        let event = Self::new(Kind::User, Verb::Run, name)
            .with_subject(subject)
            .with_outcome(outcome)
            .with_text(format_args!("{}", redacted::<LINE_MAX>(line)));
        match outcome {
            Outcome::Denied => event.with_level(Level::Warning).kind(Kind::Security),
            Outcome::Failed => event.with_level(Level::Notice),
            _ => event,
        }
    }

    /// Creates the event for a command that was authorised but could not be carried out.
    pub fn failure(subject: Subject, name: &str, reason: &str) -> Self {
        Self::new(Kind::System, Verb::Perform, name)
            .with_subject(subject)
            .with_level(Level::Error)
            .with_outcome(Outcome::Failed)
            .with_text(format_args!("{reason}"))
    }

    /// Creates the event for a client at address `from` whose credentials were wrong or missing.
    pub fn login_denied(from: fmt::Arguments<'_>, reason: &str) -> Self {
        Self::remote(Verb::LogIn, from)
            .with_subject(Subject::Anonymous)
            .with_outcome(Outcome::Denied)
            .with_text(format_args!("{reason}"))
    }

    /// Creates the event for an address that is temporarily blocked after too many wrong tokens.
    pub fn address_blocked(from: fmt::Arguments<'_>) -> Self {
        Self::remote(Verb::ShutOut, from)
            .with_level(Level::Error)
            .with_outcome(Outcome::Denied)
            .with_text(format_args!("too many wrong tokens"))
    }

    fn remote(verb: Verb, from: fmt::Arguments<'_>) -> Self {
        let from: Text<AUDIT_TEXT_MAX> = Text::format(from);
        Self::new(Kind::Security, verb, &from).with_level(Level::Warning)
    }

    /// Creates the event for a change of the TPM's state.
    pub fn tpm_state(state: &str, is_healthy: bool, why: fmt::Arguments<'_>) -> Self {
        let event = Self::new(Kind::Security, Verb::Tpm, state).with_text(why);
        if is_healthy {
            event.with_level(Level::Notice)
        } else {
            event.with_level(Level::Error).with_outcome(Outcome::Failed)
        }
    }

    /// Creates the event for the end of a boot phase.
    pub fn boot_phase(phase: &str, text: fmt::Arguments<'_>) -> Self {
        Self::new(Kind::System, Verb::Boot, phase).with_text(text)
    }

    /// An event that links this boot's trail to the trail that earlier boots left on disk.
    pub fn trail_linked(before: Option<&TrailPosition>) -> Self {
        let event = Self::new(Kind::Security, Verb::Join, "stored trail").with_level(Level::Notice);
        match before {
            Some(point) => event.with_text(format_args!(
                "{}",
                StoredTrailSummary::join_entry_text(point)
            )),
            None => event.with_text(format_args!("no entries of earlier boots")),
        }
    }

    /// Creates the event for when anchoring starts to fail or recovers.
    pub(super) fn anchored(record: &AnchorRecord) -> Self {
        let event = Self::new(Kind::Security, Verb::Anchor, "pcr 12");
        let entries = record.anchor.entries;
        match record.result {
            Ok(bank) => event.with_level(Level::Notice).with_text(format_args!(
                "{entries} entries anchored in {}",
                bank.name()
            )),
            Err(error) => event
                .with_level(Level::Error)
                .with_outcome(Outcome::Failed)
                .with_text(format_args!(
                    "{entries} entries not anchored: {}",
                    error.reason()
                )),
        }
    }

    /// Creates the event for a problem that verification has just found.
    pub(super) fn finding(finding: &ChainFinding) -> Self {
        Self::new(Kind::Security, Verb::Verify, "audit trail")
            .with_level(Level::Critical)
            .with_outcome(Outcome::Failed)
            .with_text(format_args!("{finding}"))
    }

    /// Whether the gate or the device handlers count this event as a denied operation.
    pub(super) fn is_operation_denied(&self) -> bool {
        self.outcome == Outcome::Denied && self.verb.is_operation()
    }

    const fn kind(self, kind: Kind) -> Self {
        Self { kind, ..self }
    }

    /// Redacts everything that looks like a secret.
    pub(super) fn without_secrets(self) -> Self {
        let object = self.object.as_str();
        let text = self.text.as_str();
        if !contains_secret(object) && !contains_secret(text) {
            return self;
        }
        Self {
            object: AuditObject::new(&redacted::<LINE_MAX>(object)),
            text: AuditText::new(&redacted::<LINE_MAX>(text)),
            ..self
        }
    }
}

fn format_text(text: fmt::Arguments<'_>) -> AuditText {
    AuditText::new(&Text::<LINE_MAX>::format(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_round_trip_and_levels_ascend() {
        for level in Level::ALL {
            assert_eq!(Level::parse(level.name()), Some(*level));
        }
        for verb in Verb::ALL {
            assert_eq!(Verb::parse(verb.name()), Some(*verb));
        }
        assert_eq!((Kind::parse("Security"), Outcome::parse("")), (None, None));
        assert!(Level::ALL.is_sorted() && Level::Debug < Level::Critical);
    }

    #[test]
    fn a_long_text_is_cut_between_characters_and_marked() {
        assert_eq!(ShortText::<8>::new("12345678").as_str(), "12345678");
        assert_eq!(ShortText::<8>::new("123456789").as_str(), "12345...");
        assert_eq!(ShortText::<8>::new("1234€6789").as_str(), "1234...");
        assert_eq!(ShortText::<8>::new("").as_str(), "");
    }
}
