//! Verifies a hash chain, and diagnoses how a broken one was tampered with.
//!
//! Works on any source of entries, one entry per step. It stops at the first problem,
//! because nothing after that can be trusted.
//!
//! Invariant: a command gets the result of a verification that started after it; waiting commands share one
//! verification.

use super::entry::{AuditEntry, AuditText, ChainLink};
use super::{AuditTrail, SealedEntry};
use crate::limits::AUDIT_ENTRIES_MAX;
use alloc::vec::Vec;
use core::fmt;
use rayos_base::digest::{Digest, Hex};
use rayos_base::oneshot::Sender;
use rayos_base::report::Report;
use rayos_base::time::{Duration, Instant};

/// The number of entries in a slice, which is the part verified in one tick. A full trail takes 128 ticks.
const SLICE_ENTRIES: usize = 64;
/// The pause between slices when no command is waiting for the result.
const PAUSE: Duration = Duration::from_millis(10);
/// The period of automatic verification.
pub const VERIFY_PERIOD: Duration = Duration::from_secs(300);
/// The delay between boot and the first automatic verification.
const VERIFY_FIRST: Duration = Duration::from_secs(1);
/// The time limit of an `audit verify`.
pub const VERIFY_TIMEOUT: Duration = Duration::from_secs(30);

/// A hash chain that can be verified, such as the in-memory trail or an export of it.
pub trait ChainSource {
    /// Returns the position before the first entry.
    fn base(&self) -> ChainLink;
    /// Returns the position after the last entry.
    fn head(&self) -> ChainLink;
    fn entry(&self, index: usize) -> Option<LinkedEntry<'_>>;

    fn number(&self, index: usize) -> Option<u64> {
        Some(self.entry(index)?.entry.number)
    }
}

#[derive(Clone, Copy)]
pub struct LinkedEntry<'a> {
    pub entry: &'a AuditEntry,
    pub hash: &'a Digest,
    /// The hash before the entry, if the source stores it with the entry.
    pub previous: Option<&'a Digest>,
}

/// The first problem that verification found in a chain.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ChainFinding {
    #[error("entry {number} was modified")]
    Changed { number: u64 },
    /// The entry is intact, but its hash is not.
    #[error("the hash of entry {number} was modified")]
    HashChanged { number: u64 },
    /// Either the first entry or the base hash was changed; the two cases cannot be told apart.
    #[error("entry {number} or the hash before it was modified")]
    ChangedOrBase { number: u64 },
    #[error(fmt = fmt_missing)]
    Missing { first: u64, last: u64 },
    #[error("entry {number} is in the place of entry {instead_of}")]
    Reordered {
        number: u64,
        /// The entry expected at this position.
        instead_of: u64,
    },
    #[error(fmt = fmt_inserted)]
    Inserted {
        number: u64,
        /// The number of the preceding entry.
        after: Option<u64>,
    },
    /// The base hash does not match the first entry.
    #[error("the hash before entry {entries} does not match the entry")]
    Base { entries: u64 },
    /// The head does not match the last entry.
    #[error("the head does not match the last of {entries} entries")]
    Head { entries: u64 },
    /// The chain is intact, but it is not the one that was anchored.
    #[error("anchor {number} does not match the first {entries} entries")]
    Anchor { number: u64, entries: u64 },
}

fn fmt_missing(first: &u64, last: &u64, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    if first == last {
        write!(f, "entry {first} is missing")
    } else {
        write!(f, "entries {first} to {last} are missing")
    }
}

fn fmt_inserted(number: &u64, after: &Option<u64>, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    write!(f, "an extra entry {number} was inserted ")?;
    match after {
        Some(after) => write!(f, "after entry {after}"),
        None => write!(f, "before the first entry"),
    }
}

/// A verification in progress.
#[derive(Clone, Copy, Debug)]
pub struct ChainCheck {
    index: usize,
    /// The chain position that the next entry must continue from.
    at: ChainLink,
    /// The number of the previous entry.
    after: Option<u64>,
    checked: u64,
}

impl ChainCheck {
    pub fn new(source: &dyn ChainSource) -> Self {
        Self {
            index: 0,
            at: source.base(),
            after: None,
            checked: 0,
        }
    }

    /// Adjusts for an entry evicted from the front of the ring.
    fn on_evicted(&mut self, base: ChainLink) {
        match self.index {
            // The next entry itself was evicted: continue at the new first entry.
            0 => {
                self.at = base;
                self.after = None;
            }
            _ => self.index -= 1,
        }
    }

    /// Checks the next entry. Returns the result once all entries are checked or a problem is found.
    pub fn step(&mut self, source: &dyn ChainSource) -> Option<Result<(), ChainFinding>> {
        let Some(linked) = source.entry(self.index) else {
            return Some(self.end(&source.head()));
        };
        match self.check_entry(&linked, source) {
            Ok(()) => {
                self.at = ChainLink::after(linked.entry, *linked.hash);
                self.after = Some(linked.entry.number);
                self.index += 1;
                self.checked += 1;
                None
            }
            Err(finding) => Some(Err(finding)),
        }
    }

    fn end(&self, head: &ChainLink) -> Result<(), ChainFinding> {
        let entries = self.at.entries;
        if self.at == *head {
            return Ok(());
        }
        if self.at.hash != head.hash && entries < head.entries {
            Err(ChainFinding::Missing {
                first: entries,
                last: head.entries - 1,
            })
        } else {
            Err(ChainFinding::Head { entries })
        }
    }

    fn check_entry(
        &self,
        linked: &LinkedEntry<'_>,
        source: &dyn ChainSource,
    ) -> Result<(), ChainFinding> {
        let expected = self.at.entries;
        if expected >= source.head().entries {
            return Err(self.beyond_head(linked, &source.head()));
        }
        if linked.entry.number != expected {
            return Err(self.out_of_order(linked, source));
        }
        if linked.entry.chain_hash(&self.at.hash) != *linked.hash {
            return Err(self.broken_link(linked, source));
        }
        match linked.previous {
            Some(previous) if *previous != self.at.hash => {
                Err(ChainFinding::HashChanged { number: expected })
            }
            _ => Ok(()),
        }
    }

    /// Diagnoses an entry beyond the head of the source.
    fn beyond_head(&self, linked: &LinkedEntry<'_>, head: &ChainLink) -> ChainFinding {
        if self.index > 0 && self.at == *head || linked.entry.number != self.at.entries {
            return self.inserted(linked);
        }
        // Either the head or the number of entries is wrong. Report the problem as a wrong head.
        ChainFinding::Head {
            entries: self.at.entries,
        }
    }

    const fn inserted(&self, linked: &LinkedEntry<'_>) -> ChainFinding {
        ChainFinding::Inserted {
            number: linked.entry.number,
            after: self.after,
        }
    }

    /// Diagnoses an entry with an unexpected number.
    fn out_of_order(&self, linked: &LinkedEntry<'_>, source: &dyn ChainSource) -> ChainFinding {
        let expected = self.at.entries;
        let number = linked.entry.number;
        let is_later = |wanted: u64| {
            let mut later = (self.index + 1..).map_while(|index| source.number(index));
            later.any(|number| number == wanted)
        };

        let is_first = self.index == 0;
        if is_first && linked.entry.chain_hash(&self.at.hash) == *linked.hash {
            return ChainFinding::Base { entries: number };
        }

        if is_later(expected) {
            let is_in_range = (expected..source.head().entries).contains(&number);
            return if is_in_range && !is_later(number) {
                ChainFinding::Reordered {
                    number,
                    instead_of: expected,
                }
            } else {
                self.inserted(linked)
            };
        }

        // The expected number does not occur: either this entry was renumbered, or the expected
        // one is missing.
        let next = source.number(self.index + 1);
        let is_in_position = next.unwrap_or(source.head().entries) == expected + 1;
        if is_in_position && !links_to_next(linked, source) {
            return ChainFinding::Changed { number: expected };
        }

        let numbers = (self.index..).map_while(|index| source.number(index));
        let known = expected + 1..source.head().entries;
        match numbers.filter(|number| known.contains(number)).min() {
            Some(min) if known.contains(&number) => ChainFinding::Missing {
                first: expected,
                last: min - 1,
            },
            _ => self.inserted(linked),
        }
    }

    /// Diagnoses an entry with the right number but a wrong hash.
    fn broken_link(&self, linked: &LinkedEntry<'_>, source: &dyn ChainSource) -> ChainFinding {
        let number = linked.entry.number;
        let next = source.entry(self.index + 1);
        if let Some(next) = next
            && next.entry.number == number
            && next.entry.chain_hash(&self.at.hash) == *next.hash
        {
            return self.inserted(linked);
        }
        let is_linked = |hash: &Digest| match next {
            Some(next) => next.entry.chain_hash(hash) == *next.hash,
            None => source.head().hash == *hash,
        };
        if is_linked(&linked.entry.chain_hash(&self.at.hash)) {
            return ChainFinding::HashChanged { number };
        }
        if self.index > 0 {
            return ChainFinding::Changed { number };
        }
        match linked.previous {
            Some(previous) if linked.entry.chain_hash(previous) == *linked.hash => {
                ChainFinding::Base { entries: number }
            }
            Some(_) => ChainFinding::Changed { number },
            None => ChainFinding::ChangedOrBase { number },
        }
    }
}

/// Returns whether this entry's successor by number links to this entry's hash. The successor may be anywhere in the
/// source.
fn links_to_next(linked: &LinkedEntry<'_>, source: &dyn ChainSource) -> bool {
    let mut others = (0..).map_while(|index| source.entry(index));
    let is_next =
        |other: &LinkedEntry<'_>| linked.entry.number.checked_add(1) == Some(other.entry.number);
    let next = others.find(is_next);
    next.is_some_and(|next| next.entry.chain_hash(linked.hash) == *next.hash)
}

/// Verifies a whole chain; returns the number of entries.
pub fn verify(source: &dyn ChainSource) -> Result<u64, ChainFinding> {
    let mut check = ChainCheck::new(source);
    loop {
        if let Some(result) = check.step(source) {
            return result.map(|()| check.checked);
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VerificationResult {
    /// The verification's sequence number since boot, starting at 1.
    pub number: u64,
    /// Completion time.
    pub at: Instant,
    /// The number of slices that the verification took.
    pub slices: u32,
    pub result: Result<IntactChain, ChainFinding>,
}

/// The result for an intact chain.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct IntactChain {
    pub entries: u64,
    /// The number of the oldest entry in the ring, and the number that the next entry will get.
    pub first: u64,
    pub next: u64,
    pub head: [u8; 32],
    /// Number of anchors that were compared with the chain.
    pub anchors: usize,
    /// Number of anchors that cannot be compared, because their entries have left the ring.
    pub anchors_evicted: usize,
}

#[derive(Default)]
pub struct TrailVerifier {
    running: Option<Run>,
    /// The waiting callers. Each is paired with the sequence number of the verification that it waits for.
    waiting: Vec<(Sender<VerificationResult>, u64)>,
    started: u64,
    last: Option<VerificationResult>,
    findings: u64,
}

struct Run {
    check: ChainCheck,
    slices: u32,
    next_slice_at: Instant,
}

impl TrailVerifier {
    pub const fn last_result(&self) -> Option<&VerificationResult> {
        self.last.as_ref()
    }

    /// Whether the latest verification failed.
    pub fn is_broken(&self) -> bool {
        self.last.is_some_and(|last| last.result.is_err())
    }

    pub const fn is_running(&self) -> bool {
        self.running.is_some()
    }

    pub const fn failure_count(&self) -> u64 {
        self.findings
    }

    /// When the next automatic verification starts.
    fn due_at(&self) -> Instant {
        match &self.last {
            Some(last) => last.at + VERIFY_PERIOD,
            None => Instant::ZERO + VERIFY_FIRST,
        }
    }

    /// Whether a caller waits for a verification that has not started.
    fn is_requested(&self) -> bool {
        self.waiting.iter().any(|(_, run)| *run > self.started)
    }

    pub fn next_deadline(&self, now: Instant) -> Option<Instant> {
        Some(match &self.running {
            Some(_) if !self.waiting.is_empty() => now,
            Some(run) => run.next_slice_at,
            None if self.is_requested() => now,
            None => self.due_at(),
        })
    }

    pub fn on_evicted(&mut self, base: super::entry::ChainLink) {
        if let Some(run) = &mut self.running {
            run.check.on_evicted(base);
        }
    }

    /// Restarts the running verification after the trail was corrupted on purpose.
    pub fn restart(&mut self) {
        if self.running.take().is_some() {
            self.started -= 1;
        }
    }
}

/// The ways to corrupt an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TamperKind {
    /// Changes the entry's text.
    Change,
    Drop,
    /// Swaps the entry with its successor. The last entry is swapped with its predecessor instead.
    Reorder,
    /// Inserts a forged entry in front of the real one, with the same number.
    Insert,
    /// Changes the entry's text and recomputes all hashes from there on, like an attacker who can write kernel memory.
    Rewrite,
}

impl AuditTrail {
    pub fn request_verification(&mut self, reply: Sender<VerificationResult>) {
        let verification = &mut self.verification;
        verification.waiting.push((reply, verification.started + 1));
    }

    /// Continues the running verification, or starts one that is due.
    pub(super) fn step_verification(&mut self, now: Instant) {
        let verification = &mut self.verification;
        verification.waiting.retain(|(reply, _)| !reply.is_closed());
        let is_due = verification.is_requested() || now >= verification.due_at();
        if verification.running.is_none() && is_due {
            verification.started += 1;
            verification.running = Some(Run {
                check: ChainCheck::new(&self.chain),
                slices: 0,
                next_slice_at: now,
            });
        }

        let is_waited_for = !verification.waiting.is_empty();
        let Some(run) = &mut verification.running else {
            return;
        };
        if !is_waited_for && now < run.next_slice_at {
            return;
        }

        run.next_slice_at = now + PAUSE;
        run.slices += 1;
        for _ in 0..SLICE_ENTRIES {
            if let Some(result) = run.check.step(&self.chain) {
                let checked = run.check.checked;
                let slices = run.slices;
                let result = result.and_then(|()| self.check_anchors(checked));
                self.on_verified(now, slices, result);
                return;
            }
        }
    }

    /// Compares the chain with the anchors, after its hashes have been verified.
    fn check_anchors(&self, checked: u64) -> Result<IntactChain, ChainFinding> {
        let mut anchors = 0;
        let mut anchors_evicted = 0;
        for record in self
            .anchors
            .records()
            .filter(|record| record.result.is_ok())
        {
            match self.chain.hash_at(record.anchor.entries) {
                None => anchors_evicted += 1,
                Some(hash) if *hash == record.anchor.head => anchors += 1,
                Some(_) => {
                    return Err(ChainFinding::Anchor {
                        number: record.number,
                        entries: record.anchor.entries,
                    });
                }
            }
        }
        Ok(IntactChain {
            entries: checked,
            first: self.chain.base().entries,
            next: self.chain.head().entries,
            head: self.chain.head().hash,
            anchors,
            anchors_evicted,
        })
    }

    fn on_verified(
        &mut self,
        now: Instant,
        slices: u32,
        result: Result<IntactChain, ChainFinding>,
    ) {
        let verification = &mut self.verification;
        verification.running = None;
        let known = verification.last.map(|last| last.result);
        verification.findings += u64::from(result.is_err());
        let verified = VerificationResult {
            number: verification.started,
            at: now,
            slices,
            result,
        };
        verification.last = Some(verified);
        let is_answered = |(_, run): &mut (_, u64)| *run <= verified.number;
        for (reply, _) in verification.waiting.extract_if(.., is_answered) {
            reply.send(verified);
        }
        if let Err(finding) = result
            && known != Some(result)
        {
            self.append(now, super::TrailEvent::finding(&finding));
        }
    }

    pub fn tamper(&mut self, tamper: TamperKind, number: u64) -> Result<(), &'static str> {
        let entries = &mut self.chain.entries;
        let is_match = |sealed: &SealedEntry| sealed.entry.number == number;
        let index = entries.iter().position(is_match);
        let index = index.ok_or("no entry with that number in memory; see audit tail")?;

        match tamper {
            TamperKind::Change | TamperKind::Rewrite => {
                entries[index].entry.text = AuditText::new("nothing happened");
                if tamper == TamperKind::Rewrite {
                    self.chain.seal_from(index);
                }
            }
            TamperKind::Drop => drop(entries.remove(index)),
            TamperKind::Reorder if entries.len() < 2 => {
                return Err("there is only one entry; nothing to swap it with");
            }
            TamperKind::Reorder => {
                let other = if index + 1 < entries.len() {
                    index + 1
                } else {
                    index - 1
                };
                entries.swap(index, other);
            }
            TamperKind::Insert if entries.len() == AUDIT_ENTRIES_MAX => {
                return Err("the trail in memory is full; use change, drop or reorder");
            }
            TamperKind::Insert => {
                let genuine = entries[index];
                let text = AuditText::new("this never happened");
                let entry = AuditEntry {
                    text,
                    ..genuine.entry
                };
                let hash = entry.chain_hash(&genuine.hash);
                entries.insert(index, SealedEntry { entry, hash });
            }
        }

        self.verification.restart();
        Ok(())
    }
}

impl VerificationResult {
    pub fn write_report(&self, report: &mut Report) {
        match self.result {
            Ok(intact) => {
                report
                    .fields("verification")
                    .text("result", "the chain is intact")
                    .count("entries", intact.entries)
                    .count("first", intact.first)
                    .count("next", intact.next)
                    .value("head", format_args!("{}", Hex(&intact.head)))
                    .value("anchors_verified", intact.anchors)
                    .value("anchors_expired", intact.anchors_evicted)
                    .value("slices", self.slices);
            }
            Err(finding) => report.fail(format_args!("the audit trail is broken: {finding}")),
        }
    }
}
