//! Formats a log record or an audit entry as a syslog message (RFC 5424).

use core::fmt::{self, Display, Write};
use rayos_audit::{self as audit, AuditEntry};
use rayos_base::log::{Level, Record};
use rayos_base::wall_time::WallTime;

/// The facilities "kernel messages" and "log audit" (RFC 5424, 6.2.1).
const KERNEL: u8 = 0;
const AUDIT: u8 = 13;

pub(crate) struct SyslogMessage<'a> {
    pub time: Option<WallTime>,
    /// The address of this node, or `-`.
    pub host: &'a str,
    /// Sequence ID, which lets the receiver detect lost messages (RFC 5424, 7.3.1).
    pub sequence: u64,
    pub content: SyslogContent<'a>,
}

pub(crate) enum SyslogContent<'a> {
    Record(&'a Record),
    Entry(&'a AuditEntry),
}

/// Maps an audit level to a log level.
pub(super) const fn level_of(level: audit::Level) -> Level {
    match level {
        audit::Level::Debug => Level::Debug,
        audit::Level::Info | audit::Level::Notice => Level::Info,
        audit::Level::Warning => Level::Warn,
        audit::Level::Error => Level::Error,
        audit::Level::Critical => Level::Critical,
    }
}

const fn severity(level: Level) -> u8 {
    match level {
        Level::Critical => 2,
        Level::Error => 3,
        Level::Warn => 4,
        Level::Info => 6,
        Level::Debug | Level::Trace => 7,
    }
}

impl Display for SyslogMessage<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (facility, level, id) = match self.content {
            SyslogContent::Record(record) => (KERNEL, record.level, record.source),
            SyslogContent::Entry(entry) => (AUDIT, level_of(entry.level), "audit"),
        };
        write!(f, "<{}>1 ", facility * 8 + severity(level))?;
        match self.time {
            Some(time) => {
                let micros = time.as_nanos() / 1_000 % 1_000_000;
                write!(f, "{}.{micros:06}Z", time.text().trim_end_matches('Z'))?;
            }
            None => f.write_char('-')?,
        }

        // The sequence ID wraps after 2^31 - 1.
        let host = self.host;
        let sequence = self.sequence % 0x7fff_ffff + 1;
        write!(f, " {host} rayos - {id} [meta sequenceId=\"{sequence}\"] ")?;

        let mut text = OneLine(f);
        match self.content {
            SyslogContent::Record(record) => {
                let dots = if record.text.is_truncated() {
                    "..."
                } else {
                    ""
                };
                write!(text, "{}{dots}", record.text)?;
                let trace = record.trace;
                trace.map_or(Ok(()), |trace| write!(text, " trace_id={trace}"))
            }
            SyslogContent::Entry(entry) => {
                let subject = entry.subject;
                let verb = entry.verb.name();
                let outcome = entry.outcome.name();
                let object = entry.object.as_str();
                let details = entry.text.as_str();
                write!(text, "{subject} {verb} {object} {outcome}: {details}")?;
                match entry.times {
                    1 => Ok(()),
                    times => write!(text, " ({times} times)"),
                }
            }
        }
    }
}

/// Replaces control characters with spaces: receivers treat a newline as the end of a message, and terminals interpret
/// the others.
struct OneLine<'a, 'f>(&'a mut fmt::Formatter<'f>);

impl Write for OneLine<'_, '_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        for part in text.split_inclusive(char::is_control) {
            let plain = part.trim_end_matches(char::is_control);
            self.0.write_str(plain)?;
            if plain.len() < part.len() {
                self.0.write_char(' ')?;
            }
        }
        Ok(())
    }
}
