//! Anchors: the head of the trail, extended into a PCR now and then.
//!
//! Limits: the last `AUDIT_ANCHORS_MAX` anchors are kept.
//! Invariants: one anchor is pending at a time; one that gets no answer counts as failed.

use super::entry::Link;
use rayos_base::digest::Digest;
use rayos_base::fixed::Ring;
use rayos_base::limits::{AUDIT_ANCHORS_MAX, AUDIT_ENTRIES_MAX};
use rayos_base::metric::Usage;
use rayos_base::time::{Duration, Instant};

/// An anchor is due after this many entries: half of the ring, so that no entry leaves it
/// unanchored.
pub const ANCHOR_ENTRIES: u64 = AUDIT_ENTRIES_MAX as u64 / 2;
/// An anchor is due when the oldest unanchored entry is this old.
pub const ANCHOR_PERIOD: Duration = Duration::from_secs(3600);
/// How long to wait for the TPM's answer.
const PATIENCE: Duration = Duration::from_secs(60);
/// How long to wait after a refusal before the next attempt.
const RETRY_AFTER: Duration = Duration::from_secs(60);

/// The value to extend PCR 12 with.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Anchor {
    pub head: Digest,
    /// The number of entries that the head covers.
    pub entries: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AnchoredIn {
    Tpm,
    /// The PCR bank that the kernel emulates without a TPM.
    Software,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AnchorError {
    /// The event log is full.
    LogFull,
    /// The TPM refused.
    Refused,
    /// No answer came in time.
    Lost,
}

impl AnchoredIn {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Tpm => "tpm",
            Self::Software => "software",
        }
    }
}

impl AnchorError {
    pub const fn reason(self) -> &'static str {
        match self {
            Self::LogFull => "the event log is full; reboot to start a new one",
            Self::Refused => "refused by the TPM; see tpm status",
            Self::Lost => "no answer from the TPM; see tpm status",
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AnchorRecord {
    pub number: u64,
    pub anchor: Anchor,
    /// When the answer came.
    pub at: Instant,
    pub result: Result<AnchoredIn, AnchorError>,
}

#[derive(Default)]
pub struct Anchors {
    records: Ring<AnchorRecord, AUDIT_ANCHORS_MAX>,
    next: u64,
    on_its_way: Option<(Anchor, Instant)>,
    is_wanted: bool,
    retry_at: Instant,
    /// The newest successful anchor.
    newest: Option<AnchorRecord>,
    refused: u64,
    is_refused: bool,
}

impl Anchors {
    /// Makes an anchor due now.
    pub const fn want(&mut self) {
        self.is_wanted = true;
    }

    /// Returns an anchor to extend when one is due.
    pub fn due(&mut self, now: Instant, head: &Link) -> Option<Anchor> {
        let due_at = self.due_at(head)?;
        if now < due_at || self.on_its_way.is_some() {
            return None;
        }
        let anchor = Anchor {
            head: head.hash,
            entries: head.entries,
        };
        self.is_wanted = false;
        self.on_its_way = Some((anchor, now + PATIENCE));
        Some(anchor)
    }

    /// When the next one is due if nothing else is recorded.
    fn due_at(&self, head: &Link) -> Option<Instant> {
        if self.entries_behind(head) == 0 {
            return None;
        }
        if self.is_wanted {
            return Some(Instant::ZERO);
        }
        let is_many = self.entries_behind(head) >= ANCHOR_ENTRIES;
        let at = match is_many {
            true => Instant::ZERO,
            false => self.anchored_at() + ANCHOR_PERIOD,
        };
        Some(at.max(self.retry_at))
    }

    pub fn next_deadline(&self, head: &Link) -> Option<Instant> {
        match self.on_its_way {
            Some((_, patience_ends_at)) => Some(patience_ends_at),
            None => self.due_at(head),
        }
    }

    /// Gives up a pending anchor whose answer is overdue.
    pub fn on_time(&mut self, now: Instant) -> Option<AnchorRecord> {
        match self.on_its_way {
            Some((anchor, until)) if now >= until => {
                self.on_anchored(now, anchor, Err(AnchorError::Lost))
            }
            _ => None,
        }
    }

    /// Records the result of an anchor; returns it when success and failure have changed
    /// places.
    pub fn on_anchored(
        &mut self,
        now: Instant,
        anchor: Anchor,
        result: Result<AnchoredIn, AnchorError>,
    ) -> Option<AnchorRecord> {
        if self.on_its_way.is_some_and(|(other, _)| other == anchor) {
            self.on_its_way = None;
        }
        let record = AnchorRecord {
            number: self.next,
            anchor,
            at: now,
            result,
        };
        self.next += 1;
        let was_refused = core::mem::replace(&mut self.is_refused, result.is_err());
        // Consecutive refusals share one record, so that they do not push out successful
        // anchors.
        match was_refused && self.is_refused {
            true => self.records.replace_newest(record),
            false => self.records.push(record),
        }
        if result.is_ok() {
            self.newest = Some(record);
        } else {
            self.refused += 1;
            self.retry_at = now + RETRY_AFTER;
        }
        (was_refused != self.is_refused).then_some(record)
    }

    /// Oldest first.
    pub fn records(&self) -> impl ExactSizeIterator<Item = &AnchorRecord> {
        self.records.iter()
    }

    pub const fn newest(&self) -> Option<&AnchorRecord> {
        self.newest.as_ref()
    }

    pub const fn refused(&self) -> u64 {
        self.refused
    }

    pub const fn is_on_its_way(&self) -> bool {
        self.on_its_way.is_some()
    }

    pub fn usage(&self) -> Usage {
        usage!(AUDIT_ANCHORS_MAX, used: self.records.len()).ring()
    }

    /// The number of entries covered by an anchor.
    pub fn entries_anchored(&self) -> u64 {
        self.newest.map_or(0, |record| record.anchor.entries)
    }

    pub fn entries_behind(&self, head: &Link) -> u64 {
        head.entries.saturating_sub(self.entries_anchored())
    }

    /// The time of the newest anchor; the time of boot before the first one.
    pub fn anchored_at(&self) -> Instant {
        self.newest.map_or(Instant::ZERO, |record| record.at)
    }
}
