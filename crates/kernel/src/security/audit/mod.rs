//! The audit trail: who did what, with what result, as a hash chain.
//!
//! Limits: the newest `AUDIT_ENTRIES_MAX` entries are in memory.
//! Invariants: numbers have no gaps; the hash of an entry covers the previous hash; the hash of an evicted entry
//! becomes the base of the remaining chain.
//!
//! The persistent log stores the entries on disk. An attacker who can write kernel memory can build a new valid chain,
//! but not one that matches an anchor in a PCR.

mod anchors;
mod bridge;
mod chain;
pub mod compliance;
mod entry;
mod event;
mod export;
mod filter;
mod repeats;
mod short;
pub mod stored;
mod tamper;
mod verification;
mod verify;
mod vocabulary;

#[cfg(test)]
mod tests;

pub use anchors::{
    ANCHOR_ENTRIES, ANCHOR_PERIOD, Anchor, AnchorError, AnchorRecord, AnchoredIn, Anchors,
};
pub use bridge::from_device_record;
pub use chain::{AuditChain, SealedEntry};
pub use entry::{AuditEntry, AuditObject, AuditText, ChainLink};
pub use event::TrailEvent;
pub use export::{BaseLine, EntryLine, HeadLine};
pub use filter::{AuditFilter, OFFERED as FILTERS_OFFERED};
pub use tamper::Tamper;
pub use verification::{
    IntactChain, LIMIT as VERIFY_LIMIT, VERIFY_PERIOD, Verification, VerificationResult,
};
pub use verify::{ChainCheck, ChainFinding, ChainSource, LinkedEntry, verify};
pub use vocabulary::{Kind, Level, Outcome, Verb};

use crate::handlers::DeviceHandlers;
use crate::security::limits::AUDIT_ENTRIES_MAX;
use bridge::DeviceCursor;
use rayos_base::metric::Usage;
use rayos_base::time::Instant;
use repeats::Repeats;

pub struct AuditTrail {
    chain: AuditChain,
    counts: AuditCounts,
    repeats: Repeats,
    anchors: Anchors,
    devices: DeviceCursor,
    verification: Verification,
    /// Entries evicted before an anchor covered them.
    evicted_unanchored: u64,
}

/// Counts of events; a repeat that shares an entry counts as well.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct AuditCounts {
    pub by_level: [u64; Level::ALL.len()],
    pub by_kind: [u64; Kind::ALL.len()],
    pub by_outcome: [u64; Outcome::ALL.len()],
    /// Denied operations as the gate and the device handlers count them.
    pub operations_denied: u64,
}

impl AuditTrail {
    /// Allocates everything up front. `boot` is a secret of this boot.
    pub fn new(boot: &[u8]) -> Self {
        Self::from_chain(AuditChain::with_capacity(AUDIT_ENTRIES_MAX, boot))
    }

    /// A small trail for benchmarks.
    pub fn with_capacity(count: usize) -> Self {
        Self::from_chain(AuditChain::with_capacity(count, &[]))
    }

    fn from_chain(chain: AuditChain) -> Self {
        Self {
            chain,
            counts: AuditCounts::default(),
            repeats: Repeats::default(),
            anchors: Anchors::default(),
            devices: DeviceCursor::default(),
            verification: Verification::default(),
            evicted_unanchored: 0,
        }
    }

    /// Records an event and returns its entry number. Identical denials or failures within a second share the number of
    /// the first; their count gets its own entry later.
    pub fn append(&mut self, now: Instant, event: TrailEvent) -> u64 {
        let event = event.without_secrets();
        self.flush_repeats(now);
        if let Some(number) = self.repeats.merge(now, &event) {
            return number;
        }
        let number = self.seal(now, &event);
        self.repeats.open(now, &event, number);
        number
    }

    fn flush_repeats(&mut self, now: Instant) {
        while let Some(event) = self.repeats.take_expired(now) {
            self.seal(now, &event);
        }
    }

    /// The only place where entries are created; the event has been redacted.
    fn seal(&mut self, now: Instant, event: &TrailEvent) -> u64 {
        let number = self.chain.head().entries;
        self.counts.add(event);
        let evicted = self.chain.push(AuditEntry {
            number,
            at: now,
            times: event.times,
            level: event.level,
            kind: event.kind,
            subject: event.subject,
            verb: event.verb,
            outcome: event.outcome,
            object: event.object,
            text: event.text,
        });
        if let Some(evicted) = evicted {
            self.verification.on_evicted(self.chain.base());
            let is_anchored = evicted.number < self.anchors.entries_anchored();
            self.evicted_unanchored += u64::from(!is_anchored);
        }
        number
    }

    /// Flushes merged repeats, expires overdue anchors and advances verification.
    pub fn step(&mut self, now: Instant) {
        self.flush_repeats(now);
        if let Some(lost) = self.anchors.expire(now) {
            self.append(now, TrailEvent::anchored(&lost));
        }
        self.step_verification(now);
    }

    pub fn next_deadline(&self, now: Instant) -> Option<Instant> {
        let deadlines = [
            self.repeats.next_deadline(),
            self.devices.next_deadline(),
            self.anchors.next_deadline(&self.chain.head()),
            self.verification.next_deadline(now),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Returns an anchor to extend into PCR 12 when one is due; the caller reports the result
    /// to `on_anchored`.
    pub fn anchor_due(&mut self, now: Instant) -> Option<Anchor> {
        self.anchors.due(now, &self.chain.head())
    }

    /// Records the result of an anchor.
    pub fn on_anchored(
        &mut self,
        now: Instant,
        anchor: Anchor,
        result: Result<AnchoredIn, AnchorError>,
    ) {
        let transition = self.anchors.on_anchored(now, anchor, result);
        // Repeated success is not recorded: every new entry would need another anchor.
        if let Some(record) = transition {
            self.append(now, TrailEvent::anchored(&record));
        }
    }

    /// Anchors the head now.
    pub fn request_anchor(&mut self) {
        self.anchors.request();
    }

    /// The end of the chain: its hash, and the number of entries.
    pub const fn head(&self) -> ChainLink {
        self.chain.head()
    }

    pub const fn chain(&self) -> &AuditChain {
        &self.chain
    }

    pub const fn anchors(&self) -> &Anchors {
        &self.anchors
    }

    pub const fn verification(&self) -> &Verification {
        &self.verification
    }

    /// Counts of the recorded events.
    pub const fn counts(&self) -> &AuditCounts {
        &self.counts
    }

    /// Entries evicted before an anchor covered them.
    pub const fn evicted_unanchored(&self) -> u64 {
        self.evicted_unanchored
    }

    /// Records of the device handlers that were overwritten before they were copied.
    pub const fn device_records_missed(&self) -> u64 {
        self.devices.missed()
    }

    /// Denied operations in the trail, including repeats that still wait for their entry.
    pub fn operations_denied(&self, handlers: &DeviceHandlers) -> u64 {
        let waiting = self.repeats.waiting();
        let denied = waiting.filter(|(event, _)| event.is_operation_denied());
        let merged: u64 = denied.map(|(_, times)| u64::from(times)).sum();
        self.counts.operations_denied + merged + self.devices.uncopied_denials(handlers)
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        visit(&usage!(AUDIT_ENTRIES_MAX, used: self.chain.len()).ring());
        visit(&self.repeats.usage());
        visit(&self.anchors.usage());
    }
}

impl Default for AuditTrail {
    fn default() -> Self {
        Self::new(&[])
    }
}

impl AuditCounts {
    fn add(&mut self, event: &TrailEvent) {
        let times = u64::from(event.times);
        self.by_level[event.level as usize] += times;
        self.by_kind[event.kind as usize] += times;
        self.by_outcome[event.outcome as usize] += times;
        if event.is_operation_denied() {
            self.operations_denied += times;
        }
    }
}
