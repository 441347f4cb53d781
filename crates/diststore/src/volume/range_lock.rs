//! A readers-writer lock on ranges of blocks, granted in order of arrival.

use alloc::rc::{Rc, Weak};
use alloc::vec::Vec;
use core::cell::RefCell;
use core::ops::Range;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum LockMode {
    Shared,
    Exclusive,
}

/// A place in the queue. Dropping it releases the range.
pub(super) struct RangeTicket {
    blocks: Range<u64>,
    mode: LockMode,
}

#[derive(Default)]
pub(super) struct RangeLock(RefCell<Vec<Weak<RangeTicket>>>);

impl RangeTicket {
    fn conflicts_with(&self, other: &Self) -> bool {
        let overlaps = self.blocks.start < other.blocks.end && other.blocks.start < self.blocks.end;
        overlaps && [self.mode, other.mode].contains(&LockMode::Exclusive)
    }
}

impl RangeLock {
    pub(super) fn enqueue(&self, blocks: Range<u64>, mode: LockMode) -> Rc<RangeTicket> {
        let ticket = Rc::new(RangeTicket { blocks, mode });
        let mut queue = self.0.borrow_mut();
        queue.retain(|it| it.strong_count() > 0);
        queue.push(Rc::downgrade(&ticket));
        ticket
    }

    pub(super) fn is_granted(&self, ticket: &Rc<RangeTicket>) -> bool {
        let queue = self.0.borrow();
        let tickets = queue.iter().filter_map(Weak::upgrade);
        let mut earlier = tickets.take_while(|it| !Rc::ptr_eq(it, ticket));
        earlier.all(|it| !it.conflicts_with(ticket))
    }
}
