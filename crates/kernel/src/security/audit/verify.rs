//! Verifies a hash chain, and diagnoses how a broken one was tampered with.
//!
//! Works on any source of entries, one entry per step. It stops at the first problem,
//! because nothing after that can be trusted.

use super::entry::{AuditEntry, ChainLink};
use core::fmt;
use rayos_base::digest::Digest;

/// A chain to verify: in memory, or in an export.
pub trait ChainSource {
    /// The point before the first entry.
    fn base(&self) -> ChainLink;
    /// The point after the last entry.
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

/// A problem in a trail, with the numbers of the entries.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ChainFinding {
    #[error("entry {number} was modified")]
    Changed { number: u64 },
    /// The entry is intact, but its hash is not.
    #[error("the hash of entry {number} was modified")]
    HashChanged { number: u64 },
    /// For the first entry, a changed entry and a changed base hash look the same.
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
        /// The entry before it.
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
    match first == last {
        true => write!(f, "entry {first} is missing"),
        false => write!(f, "entries {first} to {last} are missing"),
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
    /// The point that the next entry must continue from.
    at: ChainLink,
    /// The number of the previous entry.
    after: Option<u64>,
    checked: u64,
}

impl ChainCheck {
    pub fn new(source: &dyn ChainSource) -> Self {
        Self::from(0, source.base())
    }

    /// Starts at entry `index`, which must continue from `at`.
    pub const fn from(index: usize, at: ChainLink) -> Self {
        Self {
            index,
            at,
            after: None,
            checked: 0,
        }
    }

    /// The index of the next entry.
    pub const fn index(&self) -> usize {
        self.index
    }

    /// Adjusts for `count` entries evicted from the front of the ring.
    pub fn on_evicted(&mut self, count: usize, base: ChainLink) {
        match self.index.checked_sub(count) {
            Some(index) => self.index = index,
            // The next entry itself was evicted: continue at the new first entry.
            None => {
                let checked = self.checked;
                *self = Self::from(0, base);
                self.checked = checked;
            }
        }
    }

    /// The number of entries that are correct.
    pub const fn checked(&self) -> u64 {
        self.checked
    }

    /// Checks one entry; returns the result after the last one or at the first problem.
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
        match self.at.hash != head.hash && entries < head.entries {
            true => Err(ChainFinding::Missing {
                first: entries,
                last: head.entries - 1,
            }),
            false => Err(ChainFinding::Head { entries }),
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
        // Either the head or the number of entries is wrong; the head is reported.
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
        let (expected, number) = (self.at.entries, linked.entry.number);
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
            return match is_in_range && !is_later(number) {
                true => ChainFinding::Reordered {
                    number,
                    instead_of: expected,
                },
                false => self.inserted(linked),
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

/// Whether the entry with the next number, at any position, continues from this entry's hash.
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
            return result.map(|()| check.checked());
        }
    }
}
