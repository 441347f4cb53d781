//! Stacks, each in a slot with unmapped guard pages below.
//!
//! A stack overflow hits the guard; `explain` then names the stack.

use super::layout::{PAGE_BYTES, STACK_SLOT_BYTES, STACKS_BASE};
use crate::limits::{STACK_SLOTS_MAX, THREAD_NAME_MAX};
use rayos_base::fixed::{Text, Vec};

/// The number of bytes that `high_water_bytes` checks in one step.
const STRIDE: usize = 256;

pub type StackOwner = Text<THREAD_NAME_MAX>;

/// A mapped stack. It is never unmapped; its user keeps it for reuse.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Stack {
    slot: usize,
    bytes: u64,
}

impl Stack {
    pub(super) const fn new(slot: usize, bytes: u64) -> Self {
        Self { slot, bytes }
    }

    /// The address just above the stack, from which the stack grows down.
    pub const fn top(&self) -> u64 {
        STACKS_BASE + (self.slot as u64 + 1) * STACK_SLOT_BYTES
    }

    pub const fn bottom(&self) -> u64 {
        self.top() - self.bytes
    }

    pub const fn size_bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the peak stack usage, measured from the top to the lowest non-zero word.
    ///
    /// New stacks are zeroed, so the result is exact unless the deepest words written were zeros.
    pub fn high_water_bytes(&self) -> u64 {
        // SAFETY: the whole stack is permanently mapped; its thread may write concurrently, hence the volatile reads of
        // whole words.
        let word = |at: u64| unsafe { (at as *const u64).read_volatile() };
        // Most of a stack is never used, so skip it in strides.
        let strides = (self.bottom()..self.top()).step_by(STRIDE);
        let is_used = |start: &u64| {
            // The compiler unrolls this loop even without link-time optimisation. It does not do so for iterator
            // adapters.
            let mut all = 0;
            let mut offset = 0;
            while offset < STRIDE as u64 {
                all |= word(start.wrapping_add(offset));
                offset += 8;
            }
            all != 0
        };
        let mut used = strides.into_iter().filter(is_used);
        let deepest = used
            .next()
            .and_then(|start| (start..self.top()).step_by(8).find(|at| word(*at) != 0));
        deepest.map_or(0, |at| self.top() - at)
    }
}

/// Returns the top of the stack that contains `address`.
pub fn stack_top_of(address: u64) -> Option<u64> {
    let slot = (address.checked_sub(STACKS_BASE)? / STACK_SLOT_BYTES) as usize;
    (slot < STACK_SLOTS_MAX).then(|| Stack::new(slot, 0).top())
}

/// The slots and their owners.
pub(super) struct StackSlots {
    owners: Vec<(StackOwner, u64), STACK_SLOTS_MAX>,
}

impl StackSlots {
    pub const fn new() -> Self {
        Self { owners: Vec::new() }
    }

    pub fn allocate(&mut self, owner: &str, bytes: u64) -> Option<Stack> {
        let owner = StackOwner::truncated(owner);
        self.owners.push((owner, bytes)).ok()?;
        Some(Stack::new(self.used_count() - 1, bytes))
    }

    pub fn set_owner(&mut self, stack: Stack, owner: &str) {
        self.owners[stack.slot].0 = StackOwner::truncated(owner);
    }

    pub fn used_count(&self) -> usize {
        self.owners.len()
    }

    /// Returns the owner of the stack at `address`, and whether the address is in that stack's guard pages.
    pub fn find(&self, address: u64) -> Option<(&StackOwner, bool)> {
        let slot = (address.checked_sub(STACKS_BASE)? / STACK_SLOT_BYTES) as usize;
        let (owner, bytes) = self.owners.get(slot)?;
        let is_guard = address < Stack::new(slot, *bytes).bottom();
        Some((owner, is_guard))
    }
}

pub(super) const fn area_end() -> u64 {
    STACKS_BASE + STACK_SLOTS_MAX as u64 * STACK_SLOT_BYTES
}

const _: () = assert!(STACK_SLOT_BYTES.is_multiple_of(PAGE_BYTES));
