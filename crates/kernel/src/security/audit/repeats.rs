//! Merges repeated denials and failures, so a flood cannot evict entries.
//!
//! Limits: `AUDIT_REPEATS_MAX` distinct events at a time; others are recorded individually.
//! Invariant: every repeat is counted in exactly one event.

use super::event::TrailEvent;
use super::vocabulary::Outcome;
use crate::security::limits::AUDIT_REPEATS_MAX;
use rayos_base::fixed::Table;
use rayos_base::metric::Usage;
use rayos_base::time::{Duration, Instant};

/// Identical events within this window are merged.
pub const MERGE_WITHIN: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct Repeats {
    open: Table<Repeat, AUDIT_REPEATS_MAX>,
}

struct Repeat {
    /// The latest repeat.
    event: TrailEvent,
    until: Instant,
    /// Entry number of the first occurrence.
    number: u64,
    /// Repeats without an entry so far.
    times: u32,
}

impl Repeats {
    /// Counts a repeat and returns the entry number of the first occurrence; `None` if the event is not a repeat.
    pub fn merge(&mut self, now: Instant, event: &TrailEvent) -> Option<u64> {
        let mut open = self.open.iter_mut();
        let is_same = |open: &&mut Repeat| now < open.until && is_same(&open.event, event);
        let repeat = open.find(is_same)?;
        repeat.event = *event;
        repeat.times = repeat.times.saturating_add(event.times);
        Some(repeat.number)
    }

    /// Starts merging repeats of an event that has just been recorded.
    pub fn open(&mut self, now: Instant, event: &TrailEvent, number: u64) {
        if matches!(event.outcome, Outcome::Denied | Outcome::Failed) {
            let repeat = Repeat {
                event: *event,
                until: now + MERGE_WITHIN,
                number,
                times: 0,
            };
            // If the table is full, the repeats are recorded individually.
            let _ = self.open.push(repeat);
        }
    }

    /// Takes the repeats of an expired merge window, as one event.
    pub fn take_expired(&mut self, now: Instant) -> Option<TrailEvent> {
        while let Some(index) = self.open.iter().position(|repeat| now >= repeat.until) {
            let repeat = self.open.remove(index)?;
            if repeat.times > 0 {
                return Some(repeat.event.times(repeat.times));
            }
        }
        None
    }

    /// Events that are being merged, with the repeats that have no entry yet.
    pub fn waiting(&self) -> impl Iterator<Item = (&TrailEvent, u32)> {
        self.open.iter().map(|repeat| (&repeat.event, repeat.times))
    }

    pub fn usage(&self) -> Usage {
        self.open.usage("AUDIT_REPEATS_MAX")
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        let waiting = self.open.iter().filter(|repeat| repeat.times > 0);
        waiting.map(|repeat| repeat.until).min()
    }
}

/// Equal except for the time. The text of a denial is ignored, because the requester
/// controls it.
fn is_same(one: &TrailEvent, other: &TrailEvent) -> bool {
    let key = |event: &TrailEvent| {
        (
            (event.level, event.kind, event.subject),
            (event.verb, event.outcome),
        )
    };
    let is_same_text = one.outcome == Outcome::Denied || one.text == other.text;
    key(one) == key(other) && one.object == other.object && is_same_text
}
