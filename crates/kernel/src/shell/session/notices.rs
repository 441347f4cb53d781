//! Unsolicited console output: the greeting, and warnings from the log.

use super::output::SessionOutput;
use crate::config::{BootView, VERSION};
use core::fmt::{self, Write};
use rayos_base::limits::LOG_TEXT_MAX;
use rayos_base::log::{Level, Log};
use rayos_editor::render::Escaped;

const RECORDS_PER_STEP: usize = 8;
/// Maximum output of one record, with every byte escaped.
const RECORD_BYTES_MAX: usize = 64 + LOG_TEXT_MAX * "\\u{ff}".len();
/// Output space required by `LogNotices::show`.
pub const NOTICE_BYTES_MAX: usize = RECORDS_PER_STEP * RECORD_BYTES_MAX;

/// Prints the version and any boot problems.
pub fn greet(boot: &BootView, output: &mut SessionOutput) {
    let mut lines = Lines(output);
    // Writing lines cannot fail: the output counts what does not fit.
    let _ = writeln!(lines, "RayOS {VERSION} ({})", boot.path);
    for (what, reason) in &boot.missing {
        let _ = writeln!(lines, "missing: {what}: {reason}");
    }
    for problem in &boot.config.problems {
        let word = Escaped(&problem.word);
        let _ = writeln!(lines, "configuration: {word}: {}", problem.reason);
    }
    if boot.config.problems_dropped > 0 {
        let more = boot.config.problems_dropped;
        let _ = writeln!(lines, "configuration: {more} more problems");
    }
}

/// A cursor over log records of level warn or worse, starting at record `seen`.
#[derive(Default)]
pub struct LogNotices {
    seen: u64,
}

impl LogNotices {
    pub fn from_now(log: &Log) -> Self {
        Self {
            seen: log.view().written,
        }
    }

    /// Whether such a record has yet to be shown.
    pub fn has_pending(&mut self, log: &Log) -> bool {
        let written = log.view().written;
        if written == self.seen {
            return false;
        }
        let mut first_warning = None;
        log.visit_from(self.seen, |record| {
            if record.level <= Level::Warn && first_warning.is_none() {
                first_warning = Some(record.number);
            }
        });
        self.seen = first_warning.unwrap_or(written);
        first_warning.is_some()
    }

    /// Shows up to `RECORDS_PER_STEP` pending records.
    pub fn show(&mut self, log: &Log, output: &mut SessionOutput) {
        let (mut shown, mut next) = (0, self.seen);
        log.visit_from(self.seen, |record| {
            if shown == RECORDS_PER_STEP {
                return;
            }
            next = record.number + 1;
            if record.level <= Level::Warn {
                shown += 1;
                let (at, level, source) = (record.at, record.level.name(), record.source);
                let text = Escaped(&record.text);
                let _ = writeln!(Lines(output), "[{at}] {level} {source}: {text}");
            }
        });
        self.seen = next;
    }
}

struct Lines<'a>(&'a mut SessionOutput);

impl Write for Lines<'_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.0.push_lines(text.as_bytes());
        Ok(())
    }
}
