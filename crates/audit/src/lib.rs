//! The audit trail: who did what, with what result, as a hash chain.
//!
//! Limits: the newest `AUDIT_ENTRIES_MAX` entries are in memory.
//! Invariants: numbers have no gaps; the hash of an entry covers the previous hash; the hash of an evicted entry
//! becomes the base of the remaining chain.
//!
//! The persistent log stores the entries on disk. An attacker who can write kernel memory can build a new valid chain,
//! but not one that matches an anchor in a PCR.
//!
//! Limits: repeats are merged for up to `AUDIT_REPEATS_MAX` distinct events at a time; others are recorded
//! individually. Invariant: every repeat is counted in exactly one event.
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

mod anchors;
pub mod compliance;
mod entry;
mod export;
mod filter;
pub mod limits;
pub mod stored;
mod verify;

pub use anchors::{
    ANCHOR_ENTRIES, ANCHOR_PERIOD, Anchor, AnchorError, AnchorRecord, AnchoredIn, Anchors,
};
pub use entry::{
    AuditEntry, AuditObject, AuditText, ChainLink, Kind, Level, Outcome, TrailEvent, Verb,
};
pub use export::{ChainBaseLine, ChainHeadLine, EntryLine};
pub use filter::{AuditFilter, FILTER_CLAUSES};
pub use verify::{
    ChainCheck, ChainFinding, ChainSource, IntactChain, LinkedEntry, TamperKind, TrailVerifier,
    VERIFY_PERIOD, VERIFY_TIMEOUT, VerificationResult, verify,
};

use crate::limits::{AUDIT_ENTRIES_MAX, AUDIT_REPEATS_MAX};
use alloc::collections::VecDeque;
use rayos_base::digest::Digest;
use rayos_base::fixed::Table;
use rayos_base::metric::Usage;
use rayos_base::time::{Duration, Instant};

/// Identical events within this window are merged.
pub const MERGE_WINDOW: Duration = Duration::from_secs(1);

pub struct AuditTrail {
    chain: AuditChain,
    counts: AuditCounts,
    repeats: RepeatMerger,
    anchors: Anchors,
    verification: TrailVerifier,
    /// Number of entries evicted before an anchor covered them.
    evicted_unanchored: u64,
}

/// Event counts, including repeats that were merged into one entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct AuditCounts {
    pub by_level: [u64; Level::ALL.len()],
    pub by_kind: [u64; Kind::ALL.len()],
    pub by_outcome: [u64; Outcome::ALL.len()],
    /// The number of denied operations, counted in the same way as by the gate and the device handlers.
    pub operations_denied: u64,
}

impl AuditTrail {
    /// Creates a trail and allocates all its memory. `boot` is a secret unique to this boot, which seeds the chain.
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
            repeats: RepeatMerger::default(),
            anchors: Anchors::default(),
            verification: TrailVerifier::default(),
            evicted_unanchored: 0,
        }
    }

    /// Records an event and returns its entry number. A denial or failure that repeats within `MERGE_WINDOW` gets the
    /// number of its first occurrence, and a later entry records the number of repeats.
    pub fn append(&mut self, now: Instant, event: TrailEvent) -> u64 {
        let event = event.without_secrets();
        self.flush_repeats(now);
        if let Some(number) = self.repeats.merge(now, &event) {
            return number;
        }
        let number = self.seal(now, &event);
        self.repeats.open_window(now, &event, number);
        number
    }

    fn flush_repeats(&mut self, now: Instant) {
        while let Some(event) = self.repeats.take_expired(now) {
            self.seal(now, &event);
        }
    }

    /// Appends an entry for an event that has already been redacted. This is the only place that creates entries.
    pub fn seal(&mut self, now: Instant, event: &TrailEvent) -> u64 {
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
        if let Some(lost) = self.anchors.expire_pending(now) {
            self.append(now, TrailEvent::anchored(&lost));
        }
        self.step_verification(now);
    }

    pub fn next_deadline(&self, now: Instant) -> Option<Instant> {
        let deadlines = [
            self.repeats.next_deadline(),
            self.anchors.next_deadline(&self.chain.head()),
            self.verification.next_deadline(now),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Returns an anchor to extend into PCR 12 when one is due; the caller reports the result
    /// to `on_anchored`.
    pub fn take_due_anchor(&mut self, now: Instant) -> Option<Anchor> {
        self.anchors.take_due(now, &self.chain.head())
    }

    /// Records the result of an anchor.
    pub fn on_anchored(
        &mut self,
        now: Instant,
        anchor: Anchor,
        result: Result<AnchoredIn, AnchorError>,
    ) {
        let transition = self.anchors.on_anchored(now, anchor, result);
        // Record only changes of state, because an entry for every successful anchor would itself need anchoring.
        if let Some(record) = transition {
            self.append(now, TrailEvent::anchored(&record));
        }
    }

    /// Makes an anchor due now.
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

    pub const fn verification(&self) -> &TrailVerifier {
        &self.verification
    }

    /// Counts of the recorded events.
    pub const fn counts(&self) -> &AuditCounts {
        &self.counts
    }

    /// Returns the number of entries evicted before an anchor covered them.
    pub const fn evicted_unanchored(&self) -> u64 {
        self.evicted_unanchored
    }

    /// Returns the number of denied operations in the trail, including repeats that have no entry yet.
    pub fn operations_denied(&self) -> u64 {
        let waiting = self.repeats.pending_repeats();
        let denied = waiting.filter(|(event, _)| event.is_operation_denied());
        let merged: u64 = denied.map(|(_, times)| u64::from(times)).sum();
        self.counts.operations_denied + merged
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        visit(&usage!(AUDIT_ENTRIES_MAX, used: self.chain.len()).evicting());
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

#[derive(Clone, Copy, Debug)]
pub struct SealedEntry {
    pub entry: AuditEntry,
    pub hash: Digest,
}

/// The newest audit entries with their hashes. The chain never grows beyond its initial capacity.
pub struct AuditChain {
    entries: VecDeque<SealedEntry>,
    capacity: usize,
    base: ChainLink,
    head: ChainLink,
}

impl AuditChain {
    /// A chain that keeps `capacity` entries.
    pub fn with_capacity(capacity: usize, boot: &[u8]) -> Self {
        let genesis = ChainLink::genesis(boot);
        Self {
            entries: VecDeque::with_capacity(capacity),
            capacity,
            base: genesis,
            head: genesis,
        }
    }

    /// Appends an entry; returns the evicted entry, if any.
    pub fn push(&mut self, entry: AuditEntry) -> Option<AuditEntry> {
        let evicted = if self.entries.len() == self.capacity {
            self.entries.pop_front()
        } else {
            None
        };
        if let Some(evicted) = &evicted {
            self.base = ChainLink::after(&evicted.entry, evicted.hash);
        }
        let hash = entry.chain_hash(&self.head.hash);
        self.head = ChainLink::after(&entry, hash);
        self.entries.push_back(SealedEntry { entry, hash });
        evicted.map(|evicted| evicted.entry)
    }

    /// Returns the position before the oldest entry in memory.
    pub const fn base(&self) -> ChainLink {
        self.base
    }

    /// Returns the position after the newest entry.
    pub const fn head(&self) -> ChainLink {
        self.head
    }

    /// Iterates over the entries, oldest first.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &SealedEntry> + ExactSizeIterator {
        self.entries.iter()
    }

    /// Entries from `number` on, oldest first.
    pub fn iter_from(&self, number: u64) -> impl DoubleEndedIterator<Item = &SealedEntry> {
        let start = number.saturating_sub(self.base.entries);
        let start = usize::try_from(start).unwrap_or(usize::MAX);
        self.entries.range(start.min(self.entries.len())..)
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Recomputes the hashes from `index` onwards.
    fn seal_from(&mut self, index: usize) {
        let before = index
            .checked_sub(1)
            .and_then(|index| self.entries.get(index));
        let mut hash = before.map_or(self.base.hash, |sealed| sealed.hash);
        for sealed in self.entries.iter_mut().skip(index) {
            hash = sealed.entry.chain_hash(&hash);
            sealed.hash = hash;
        }
        self.head.hash = hash;
    }

    /// Returns the chain's hash after the first `entries` entries, or `None` if that position is not in memory.
    pub fn hash_at(&self, entries: u64) -> Option<&Digest> {
        let index = entries.checked_sub(self.base.entries)?;
        match index {
            0 => Some(&self.base.hash),
            _ => Some(&self.entries.get(usize::try_from(index - 1).ok()?)?.hash),
        }
    }
}

impl ChainSource for AuditChain {
    fn base(&self) -> ChainLink {
        self.base
    }

    fn head(&self) -> ChainLink {
        self.head
    }

    fn entry(&self, index: usize) -> Option<LinkedEntry<'_>> {
        let sealed = self.entries.get(index)?;
        Some(LinkedEntry {
            entry: &sealed.entry,
            hash: &sealed.hash,
            previous: None,
        })
    }
}

#[derive(Default)]
pub struct RepeatMerger {
    open: Table<Repeat, AUDIT_REPEATS_MAX>,
}

struct Repeat {
    /// The latest repeat.
    event: TrailEvent,
    until: Instant,
    /// Entry number of the first occurrence.
    number: u64,
    /// The number of repeats that have not been recorded in an entry yet.
    times: u32,
}

impl RepeatMerger {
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
    pub fn open_window(&mut self, now: Instant, event: &TrailEvent, number: u64) {
        if matches!(event.outcome, Outcome::Denied | Outcome::Failed) {
            let repeat = Repeat {
                event: *event,
                until: now + MERGE_WINDOW,
                number,
                times: 0,
            };
            // If the table is full, the repeats are recorded individually.
            let _ = self.open.push(repeat);
        }
    }

    /// Removes a merge window that has expired, and returns its repeats as one event.
    pub fn take_expired(&mut self, now: Instant) -> Option<TrailEvent> {
        while let Some(index) = self.open.iter().position(|repeat| now >= repeat.until) {
            let repeat = self.open.remove(index)?;
            if repeat.times > 0 {
                return Some(repeat.event.with_count(repeat.times));
            }
        }
        None
    }

    /// Returns each event that is being merged, with the number of its repeats that have not been recorded yet.
    pub fn pending_repeats(&self) -> impl Iterator<Item = (&TrailEvent, u32)> {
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

/// Whether two events are equal apart from their time. A denial's text is ignored, as the requester controls it.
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

#[cfg(test)]
mod tests;
