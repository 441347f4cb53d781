//! Events: one constructor for each kind of occurrence that is recorded.

use super::anchors::AnchorRecord;
use super::entry::{AuditObject, AuditText};
use super::stored::{StoredTrailSummary, TrailPosition};
use super::verify::ChainFinding;
use super::vocabulary::{Kind, Level, Outcome, Verb};
use crate::security::limits::AUDIT_TEXT_MAX;
use core::fmt;
use rayos_base::fixed::Text;
use rayos_base::limits::LINE_MAX;
use rayos_base::subject::Subject;
use rayos_base::token::{contains_secret, redacted};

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
    /// A successful action of the kernel at level info; the builder methods change the rest.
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

    pub const fn level(self, level: Level) -> Self {
        Self { level, ..self }
    }

    pub const fn by(self, subject: Subject) -> Self {
        Self { subject, ..self }
    }

    pub const fn outcome(self, outcome: Outcome) -> Self {
        Self { outcome, ..self }
    }

    /// Sets the number of occurrences.
    pub const fn times(self, times: u32) -> Self {
        Self { times, ..self }
    }

    pub fn text(self, text: fmt::Arguments<'_>) -> Self {
        Self {
            text: format_text(text),
            ..self
        }
    }

    /// A line was typed at a console or sent by a client. Its commands get entries of their
    /// own.
    pub fn line(subject: Subject, line: &str) -> Self {
        Self::line_at(subject, "shell", line)
    }

    /// Like `line`, for sessions that share a subject; `session` distinguishes them.
    pub fn line_at(subject: Subject, session: &str, line: &str) -> Self {
        Self::new(Kind::User, Verb::Type, session)
            .by(subject)
            .text(format_args!("{}", redacted::<LINE_MAX>(line)))
    }

    /// A command was allowed, denied or failed. `name` is the policy's name for it, `line` what
    /// was typed.
    pub fn command(subject: Subject, name: &str, line: &str, outcome: Outcome) -> Self {
        let event = Self::new(Kind::User, Verb::Run, name)
            .by(subject)
            .outcome(outcome)
            .text(format_args!("{}", redacted::<LINE_MAX>(line)));
        match outcome {
            Outcome::Denied => event.level(Level::Warning).kind(Kind::Security),
            Outcome::Failed => event.level(Level::Notice),
            _ => event,
        }
    }

    /// A command that was allowed was not carried out.
    pub fn failure(subject: Subject, name: &str, reason: &str) -> Self {
        Self::new(Kind::System, Verb::Perform, name)
            .by(subject)
            .level(Level::Error)
            .outcome(Outcome::Failed)
            .text(format_args!("{reason}"))
    }

    /// A client sent a wrong token; `from` is its address.
    pub fn wrong_token(subject: Subject, from: fmt::Arguments<'_>) -> Self {
        Self::remote(Verb::LogIn, from)
            .by(subject)
            .outcome(Outcome::Denied)
            .text(format_args!("wrong token"))
    }

    /// A client without a token asked for something that needs it.
    pub fn no_token(subject: Subject, from: fmt::Arguments<'_>) -> Self {
        Self::remote(Verb::LogIn, from)
            .by(subject)
            .outcome(Outcome::Denied)
            .text(format_args!("no token"))
    }

    /// An address is blocked for a while after too many wrong tokens.
    pub fn blocked(from: fmt::Arguments<'_>) -> Self {
        Self::remote(Verb::ShutOut, from)
            .level(Level::Error)
            .outcome(Outcome::Denied)
            .text(format_args!("too many wrong tokens"))
    }

    fn remote(verb: Verb, from: fmt::Arguments<'_>) -> Self {
        let from: Text<AUDIT_TEXT_MAX> = Text::format(from);
        Self::new(Kind::Security, verb, &from).level(Level::Warning)
    }

    /// The state of the TPM has changed.
    pub fn tpm(state: &str, is_healthy: bool, why: fmt::Arguments<'_>) -> Self {
        let event = Self::new(Kind::Security, Verb::Tpm, state).text(why);
        match is_healthy {
            true => event.level(Level::Notice),
            false => event.level(Level::Error).outcome(Outcome::Failed),
        }
    }

    /// A phase of the boot has ended.
    pub fn boot(phase: &str, text: fmt::Arguments<'_>) -> Self {
        Self::new(Kind::System, Verb::Boot, phase).text(text)
    }

    /// The trail continues the one that earlier boots left on disk.
    pub fn joined(before: Option<&TrailPosition>) -> Self {
        let event = Self::new(Kind::Security, Verb::Join, "stored trail").level(Level::Notice);
        match before {
            Some(point) => event.text(format_args!("{}", StoredTrailSummary::join_text(point))),
            None => event.text(format_args!("no entries of earlier boots")),
        }
    }

    /// Anchoring has started to fail, or to work again.
    pub(super) fn anchored(record: &AnchorRecord) -> Self {
        let event = Self::new(Kind::Security, Verb::Anchor, "pcr 12");
        let entries = record.anchor.entries;
        match record.result {
            Ok(bank) => event.level(Level::Notice).text(format_args!(
                "{entries} entries anchored in {}",
                bank.name()
            )),
            Err(error) => event
                .level(Level::Error)
                .outcome(Outcome::Failed)
                .text(format_args!(
                    "{entries} entries not anchored: {}",
                    error.reason()
                )),
        }
    }

    /// A verification has found a new problem.
    pub(super) fn finding(finding: &ChainFinding) -> Self {
        Self::new(Kind::Security, Verb::Verify, "audit trail")
            .level(Level::Critical)
            .outcome(Outcome::Failed)
            .text(format_args!("{finding}"))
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
        let (object, text) = (self.object.as_str(), self.text.as_str());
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
