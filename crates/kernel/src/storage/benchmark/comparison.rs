//! The same load with one scheduler after the other, on the real disk.
//!
//! Invariant: whatever ends a comparison, the disk gets its own scheduler back.

use rayos_block::schedulers::IoPolicy;

pub struct IoPolicyComparison {
    /// The disk's own.
    original: IoPolicy,
    /// What the disk has now.
    applied: IoPolicy,
    /// Whose turn it is, of all schedulers; behind the last, the disk's own is due.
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

    /// Is it with the disk?
    pub fn is_applied(&self) -> bool {
        self.applied == self.wanted()
    }

    /// What the disk must get now, if it has another one.
    pub fn take_change(&mut self) -> Option<IoPolicy> {
        let is_applied = self.is_applied();
        self.applied = self.wanted();
        (!is_applied).then_some(self.applied)
    }

    /// Goes on to the next scheduler; false behind the last.
    pub const fn advance(&mut self) -> bool {
        self.index += 1;
        self.index < IoPolicy::ALL.len()
    }

    /// Has everyone had a turn, and does the disk have its own again?
    pub fn is_over(&self) -> bool {
        self.index >= IoPolicy::ALL.len() && self.is_applied()
    }

    pub const fn end(&mut self) {
        self.index = IoPolicy::ALL.len();
    }
}
