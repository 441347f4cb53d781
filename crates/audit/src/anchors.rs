//! Anchors the audit trail by periodically extending a PCR with its hash.
//!
//! Limits: the last `AUDIT_ANCHORS_MAX` anchors are kept.
//! Invariants: at most one anchor is pending. An anchor fails if the TPM does not answer.

use super::entry::ChainLink;
use crate::limits::{AUDIT_ANCHORS_MAX, AUDIT_ENTRIES_MAX};
use rayos_base::digest::Digest;
use rayos_base::fixed::Ring;
use rayos_base::metric::Usage;
use rayos_base::time::{Duration, Instant};

/// An anchor is due after this many entries. This is half of the ring, so no entry is evicted unanchored.
pub const ANCHOR_ENTRIES: u64 = AUDIT_ENTRIES_MAX as u64 / 2;
/// An anchor is due when the oldest unanchored entry is this old.
pub const ANCHOR_PERIOD: Duration = Duration::from_secs(3600);
/// Time to wait for the TPM's response.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Delay before a failed anchor is retried.
const RETRY_AFTER: Duration = Duration::from_secs(60);

/// The value to extend PCR 12 with.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Anchor {
    pub head: Digest,
    /// The number of entries that the anchored hash covers.
    pub entries: u64,
}

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum AnchoredIn {
        Tpm => "tpm",
        /// The emulated PCR bank, which the kernel uses if there is no TPM.
        Software => "software",
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AnchorError {
    /// The event log is full.
    LogFull,
    /// The TPM refused.
    Refused,
    /// The TPM did not respond in time.
    TimedOut,
}

impl AnchorError {
    pub const fn reason(self) -> &'static str {
        match self {
            Self::LogFull => "the attestation log is full; reboot to start a new one",
            Self::Refused => "refused by the TPM; see tpm status",
            Self::TimedOut => "no answer from the TPM; see tpm status",
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AnchorRecord {
    pub number: u64,
    pub anchor: Anchor,
    /// When the anchor succeeded or failed.
    pub at: Instant,
    pub result: Result<AnchoredIn, AnchorError>,
}

#[derive(Default)]
pub struct Anchors {
    records: Ring<AnchorRecord, AUDIT_ANCHORS_MAX>,
    next: u64,
    pending: Option<(Anchor, Instant)>,
    is_requested: bool,
    retry_at: Instant,
    /// The newest successful anchor.
    newest: Option<AnchorRecord>,
    failures: u64,
    is_failing: bool,
}

impl Anchors {
    /// Makes an anchor due now.
    pub const fn request(&mut self) {
        self.is_requested = true;
    }

    /// Returns the anchor to extend into the PCR, if one is due.
    pub fn take_due(&mut self, now: Instant, head: &ChainLink) -> Option<Anchor> {
        let due_at = self.due_at(head)?;
        if now < due_at || self.pending.is_some() {
            return None;
        }
        let anchor = Anchor {
            head: head.hash,
            entries: head.entries,
        };
        self.is_requested = false;
        self.pending = Some((anchor, now + TIMEOUT));
        Some(anchor)
    }

    /// Time at which the next anchor is due if no more entries are recorded.
    fn due_at(&self, head: &ChainLink) -> Option<Instant> {
        if self.entries_unanchored(head) == 0 {
            return None;
        }
        if self.is_requested {
            return Some(Instant::ZERO);
        }
        let is_many = self.entries_unanchored(head) >= ANCHOR_ENTRIES;
        let at = if is_many {
            Instant::ZERO
        } else {
            self.anchored_at() + ANCHOR_PERIOD
        };
        Some(at.max(self.retry_at))
    }

    pub fn next_deadline(&self, head: &ChainLink) -> Option<Instant> {
        match self.pending {
            Some((_, deadline)) => Some(deadline),
            None => self.due_at(head),
        }
    }

    /// Fails the pending anchor if it has timed out.
    pub fn expire_pending(&mut self, now: Instant) -> Option<AnchorRecord> {
        match self.pending {
            Some((anchor, until)) if now >= until => {
                self.on_anchored(now, anchor, Err(AnchorError::TimedOut))
            }
            _ => None,
        }
    }

    /// Records the result of an anchor; returns the record if anchoring has just begun to fail or has recovered.
    pub fn on_anchored(
        &mut self,
        now: Instant,
        anchor: Anchor,
        result: Result<AnchoredIn, AnchorError>,
    ) -> Option<AnchorRecord> {
        if self.pending.is_some_and(|(other, _)| other == anchor) {
            self.pending = None;
        }

        let record = AnchorRecord {
            number: self.next,
            anchor,
            at: now,
            result,
        };
        self.next += 1;

        let was_failing = core::mem::replace(&mut self.is_failing, result.is_err());
        // Consecutive failures share one record, so that they do not evict successful anchors.
        if was_failing && self.is_failing {
            self.records.replace_newest(record);
        } else {
            self.records.push(record);
        }

        if result.is_ok() {
            self.newest = Some(record);
        } else {
            self.failures += 1;
            self.retry_at = now + RETRY_AFTER;
        }

        (was_failing != self.is_failing).then_some(record)
    }

    /// Returns the anchor records, oldest first.
    pub fn records(&self) -> impl ExactSizeIterator<Item = &AnchorRecord> {
        self.records.iter()
    }

    pub const fn newest_successful(&self) -> Option<&AnchorRecord> {
        self.newest.as_ref()
    }

    pub const fn failure_count(&self) -> u64 {
        self.failures
    }

    pub const fn is_pending(&self) -> bool {
        self.pending.is_some()
    }

    pub fn usage(&self) -> Usage {
        usage!(AUDIT_ANCHORS_MAX, used: self.records.len()).evicting()
    }

    /// The number of entries covered by an anchor.
    pub fn entries_anchored(&self) -> u64 {
        self.newest.map_or(0, |record| record.anchor.entries)
    }

    pub fn entries_unanchored(&self, head: &ChainLink) -> u64 {
        head.entries.saturating_sub(self.entries_anchored())
    }

    /// The time of the newest anchor, or the boot time if there is no anchor yet.
    pub fn anchored_at(&self) -> Instant {
        self.newest.map_or(Instant::ZERO, |record| record.at)
    }
}
