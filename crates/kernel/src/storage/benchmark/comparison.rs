//! Compares I/O schedulers by running the same load with each on a disk.
//!
//! Invariant: however a comparison ends, the disk's original scheduler is restored.

use rayos_block::schedulers::IoPolicy;

pub struct IoPolicyComparison {
    /// The scheduler to restore.
    original: IoPolicy,
    /// The disk's current scheduler.
    applied: IoPolicy,
    /// Index into `IoPolicy::ALL`; an index past the end selects the original scheduler.
    index: usize,
}

impl IoPolicyComparison {
    pub const fn new(original: IoPolicy) -> Self {
        Self {
            original,
            applied: original,
            index: 0,
        }
    }

    pub fn wanted(&self) -> IoPolicy {
        let current = IoPolicy::ALL.get(self.index);
        current.copied().unwrap_or(self.original)
    }

    /// Whether the disk has the wanted scheduler.
    pub fn is_applied(&self) -> bool {
        self.applied == self.wanted()
    }

    /// The scheduler to switch to, if it differs from the current one.
    pub fn take_change(&mut self) -> Option<IoPolicy> {
        let is_applied = self.is_applied();
        self.applied = self.wanted();
        (!is_applied).then_some(self.applied)
    }

    /// Moves to the next scheduler; returns false after the last.
    pub const fn advance(&mut self) -> bool {
        self.index += 1;
        self.index < IoPolicy::ALL.len()
    }

    /// Whether all schedulers have run and the original is restored.
    pub fn is_over(&self) -> bool {
        self.index >= IoPolicy::ALL.len() && self.is_applied()
    }

    pub const fn end(&mut self) {
        self.index = IoPolicy::ALL.len();
    }
}
