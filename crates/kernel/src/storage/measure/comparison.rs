//! The same load with one scheduler after the other, on the real disk.
//!
//! Invariant: whatever ends a comparison, the disk gets its own scheduler back.

use rayos_block::schedulers::Policy;

pub struct Comparison {
    /// The disk's own.
    before: Policy,
    /// What the disk has now.
    applied: Policy,
    /// Whose turn it is, of all schedulers; behind the last, the disk's own is due.
    turn: usize,
}

impl Comparison {
    pub const fn new(before: Policy) -> Self {
        Self {
            before,
            applied: before,
            turn: 0,
        }
    }

    pub fn wanted(&self) -> Policy {
        let in_turn = Policy::ALL.get(self.turn);
        in_turn.copied().unwrap_or(self.before)
    }

    /// Is it with the disk?
    pub fn is_applied(&self) -> bool {
        self.applied == self.wanted()
    }

    /// What the disk must get now, if it has another one.
    pub fn take_change(&mut self) -> Option<Policy> {
        let is_applied = self.is_applied();
        self.applied = self.wanted();
        (!is_applied).then_some(self.applied)
    }

    /// Goes on to the next scheduler; false behind the last.
    pub const fn go_on(&mut self) -> bool {
        self.turn += 1;
        self.turn < Policy::ALL.len()
    }

    /// Has everyone had a turn, and does the disk have its own again?
    pub fn is_over(&self) -> bool {
        self.turn >= Policy::ALL.len() && self.is_applied()
    }

    pub const fn end(&mut self) {
        self.turn = Policy::ALL.len();
    }
}
