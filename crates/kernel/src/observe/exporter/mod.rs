//! Tells other systems what this node knows: its log and its spans.
//!
//! Everything waits where it is kept anyway, in the rings of the log, of the audit trail and of
//! the spans. So a receiver that is slow or away costs no memory, and what leaves a ring before
//! it was sent is counted as dropped.

mod commands;
mod otlp;
mod spans;
pub mod syslog;
#[cfg(test)]
mod tests;

use crate::subsystem::{Around, Entry, Subsystem};
use alloc::boxed::Box;
use rayos_base::log::Level;
use rayos_base::measurement::Visit;
use rayos_base::time::Instant;
use spans::SpanExport;
use syslog::{Syslog, Target};

pub const ENTRY: Entry = Entry {
    commands: &[commands::ROWS],
    ..Entry::of(new)
};

#[derive(Default)]
pub struct Exporter {
    pub syslog: Syslog,
    pub spans: SpanExport,
}

fn new(around: &mut Around) -> Box<dyn Subsystem> {
    let mut exporter = Box::<Exporter>::default();
    let config = &around.boot().config;
    let warn = |key, reason| around.note(Level::Warn, "export", format_args!("{key}: {reason}"));
    match config.syslog.as_deref().map(Target::parse) {
        // What was logged before there was a network is sent, too.
        Some(Ok(target)) => exporter.syslog.set(Some(target), (0, 0)),
        Some(Err(reason)) => warn("syslog", reason),
        None => {}
    }
    match config.otlp.as_deref().map(spans::parse_url) {
        Some(Ok(url)) => exporter.spans.set_url(Some(url), 0),
        Some(Err(reason)) => warn("otlp", reason),
        None => {}
    }
    exporter
}

impl Subsystem for Exporter {
    fn step(&mut self, around: &mut Around) {
        self.syslog.step(around);
        self.spans.step(around);
    }

    fn next_deadline(&self, around: &Around) -> Option<Instant> {
        let deadlines = [
            self.syslog.next_deadline(around),
            self.spans.next_deadline(around),
        ];
        deadlines.into_iter().flatten().min()
    }

    fn is_at_rest(&self, around: &Around) -> bool {
        self.next_deadline(around).is_none()
    }

    fn visit_measurements(&self, _: &Around, visit: &mut Visit<'_>) {
        self.syslog.counters.visit(&[], visit);
        self.spans.counters.visit(&[], visit);
    }
}
