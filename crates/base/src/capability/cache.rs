//! The capability cache: the fast check of what a subject may do.
//!
//! One word per subject: the low 16 bits are the capabilities that it holds without
//! constraints and that the security policy allows; the next 16 are those that it holds
//! only under constraints. A check is one load, one mask and one compare.
//!
//! The cache is never stale. There is one copy, which only `Grants` writes: every call that
//! changes rights recomputes the words before it returns. Rights that expire are ended by
//! `Grants::on_time`, which the loop calls at the start of a tick, and which every timed
//! check calls again; `next_deadline` makes that tick happen. Capabilities after the first
//! eight (ADMIN) have no bit and always need a full check.

use super::{Capability, CapabilitySet};
use crate::limits::SUBJECTS_MAX;
use crate::subject::Subject;
use core::sync::atomic::{AtomicU64, Ordering};

/// The capabilities that have a bit in the cache: the first eight.
const CACHED: CapabilitySet = CapabilitySet::from_bits(0xff);
const CONSTRAINED_SHIFT: u32 = 16;

pub(crate) struct CapabilityCache {
    words: [AtomicU64; SUBJECTS_MAX],
}

impl CapabilityCache {
    pub(crate) const fn new() -> Self {
        Self {
            words: [const { AtomicU64::new(0) }; SUBJECTS_MAX],
        }
    }

    /// Whether the subject holds all of `needed` without constraints.
    #[inline]
    pub(crate) fn allows(&self, subject: Subject, needed: CapabilitySet) -> bool {
        let word = self.words[subject.index()].load(Ordering::Acquire);
        word & needed.bits() as u64 == needed.bits() as u64
    }

    /// Whether a full check could succeed. False if the subject does not hold the capability at all, so that a flood of
    /// denied operations causes no searches.
    pub(crate) fn may_hold(&self, subject: Subject, capability: Capability) -> bool {
        let word = self.words[subject.index()].load(Ordering::Acquire);
        let either = CapabilitySet::from_bits((word | word >> CONSTRAINED_SHIFT) as u16);
        !CACHED.contains(capability) || either.contains(capability)
    }

    pub(super) fn write(
        &self,
        index: usize,
        unconstrained: CapabilitySet,
        constrained: CapabilitySet,
    ) {
        self.words[index].store(Self::word(unconstrained, constrained), Ordering::Release);
    }

    pub(super) fn word(unconstrained: CapabilitySet, constrained: CapabilitySet) -> u64 {
        let unconstrained = unconstrained.intersection(CACHED);
        let constrained = constrained.intersection(CACHED).without(unconstrained);
        u64::from(unconstrained.bits()) | u64::from(constrained.bits()) << CONSTRAINED_SHIFT
    }

    #[cfg(test)]
    pub(super) fn read(&self, index: usize) -> u64 {
        self.words[index].load(Ordering::Acquire)
    }
}
