//! The log of capability events, such as grants, revocations and checks.
//!
//! Limits: `CAPABILITY_EVENTS_MAX`; the oldest are dropped.
//! Equal checks with the same result within a second are merged, so a flood of them cannot
//! push out other events. The fast check records no events; it only counts
//! (`Grants::fast_pass_count`).

use super::{Capability, CapabilitySet};
use crate::limits::CAPABILITY_EVENTS_MAX;
use crate::metric::Usage;
use crate::sparse::SparseTable;
use crate::subject::Subject;
use crate::time::{Duration, Instant};
use alloc::collections::VecDeque;

const MERGE_WITHIN: Duration = Duration::from_secs(1);
/// The number of check results: pass and fail.
const RESULTS: usize = 2;

crate::named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
    pub enum CapabilityEventKind {
        Grant => "GRANT",
        Revoke => "REVOKE",
        Delegate => "DELEGATE",
        Expire => "EXPIRE",
        CheckPass => "CHECK_PASS",
        CheckFail => "CHECK_FAIL",
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CapabilityEvent {
    pub at: Instant,
    pub kind: CapabilityEventKind,
    /// The holder of the right, or the subject of the check.
    pub subject: Subject,
    pub capabilities: CapabilitySet,
    /// The number of the grant or delegation (the latest, for merged checks); `None` for standing capabilities and
    /// failed checks.
    pub right: Option<u64>,
    /// The subject that made the change; `None` for expiry and checks.
    pub by: Option<Subject>,
    /// The number of merged checks.
    pub count: u64,
}

pub(crate) struct CapabilityEventLog {
    pub ring: VecDeque<CapabilityEvent>,
    pub dropped: u64,
    /// For each subject, capability and result: the sequence number of the latest check event, plus one.
    newest: SparseTable<[[u64; RESULTS]; Capability::ALL.len()]>,
    /// The number of events of each kind since boot, including merged ones.
    pub counts: [u64; CapabilityEventKind::ALL.len()],
}

impl CapabilityEventLog {
    pub(crate) fn new() -> Self {
        Self {
            ring: VecDeque::with_capacity(CAPABILITY_EVENTS_MAX),
            dropped: 0,
            newest: SparseTable::default(),
            counts: [0; CapabilityEventKind::ALL.len()],
        }
    }

    pub(crate) fn push(&mut self, event: CapabilityEvent) {
        self.counts[event.kind as usize] += event.count;
        if self.ring.len() == CAPABILITY_EVENTS_MAX {
            self.ring.pop_front();
            self.dropped += 1;
        }
        self.ring.push_back(event);
    }

    /// Records a check. If an identical check was recorded recently, the two share one event.
    pub(crate) fn on_check(
        &mut self,
        at: Instant,
        subject: Subject,
        capability: Capability,
        has_passed: bool,
        right: Option<u64>,
    ) {
        let kind = if has_passed {
            CapabilityEventKind::CheckPass
        } else {
            CapabilityEventKind::CheckFail
        };

        let key = (subject.index(), capability.index(), usize::from(has_passed));
        let newest = self.newest[key.0][key.1][key.2];
        let number = newest.checked_sub(1 + self.dropped);
        let event = number.and_then(|number| self.ring.get_mut(number as usize));
        if let Some(event) = event
            && at.since(event.at) < MERGE_WITHIN
        {
            event.count += 1;
            event.right = right;
            self.counts[kind as usize] += 1;
            return;
        }

        self.push(CapabilityEvent {
            at,
            kind,
            subject,
            capabilities: capability.into(),
            right,
            by: None,
            count: 1,
        });
        let number = self.dropped + self.ring.len() as u64;
        self.newest[key.0][key.1][key.2] = number;
    }

    pub(crate) fn usage(&self) -> Usage {
        usage!(CAPABILITY_EVENTS_MAX, used: self.ring.len()).evicting()
    }
}
