//! Schedules freeing of lost clusters after a mount or a failed commit.
//!
//! Reclaiming is an ordinary operation, except that no other may change the volume or hold unpublished clusters
//! meanwhile. After a mount it has priority for at most a second; later it yields to every command that changes files.

use super::operation::FileOperation;
use super::{FileAction, FileRequest, Files, Mounted, State};
use crate::ReclaimedClusters;
use crate::limits::FILE_WORKS_MAX;
use alloc::boxed::Box;
use rayos_base::time::{Duration, Instant};

/// The slot of the reclaim operation.
pub(crate) const SLOT: usize = FILE_WORKS_MAX;
/// How long commands wait for reclaiming after a mount.
const PRIORITY_PERIOD: Duration = Duration::from_secs(1);

pub(crate) struct ReclaimSchedule {
    is_due: bool,
    /// No command has run yet, so reclaiming need not wait for any to finish.
    is_fresh: bool,
    /// Commands that write wait for reclaiming until this time.
    priority_until: Instant,
    /// The result of the last completed run, if any.
    pub last_result: Option<ReclaimedClusters>,
}

impl ReclaimSchedule {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            is_due: true,
            is_fresh: true,
            priority_until: now + PRIORITY_PERIOD,
            last_result: None,
        }
    }

    pub(crate) const fn reschedule(&mut self) {
        self.is_due = true;
    }
}

impl Files {
    /// Whether a command that is not read-only is waiting or running.
    fn has_writers(&self) -> bool {
        let mut commands = self.operations[..SLOT].iter().flatten();
        commands.any(|operation| !operation.request.is_read_only())
    }

    /// Whether reclaiming can start now.
    pub(super) fn may_reclaim(&self) -> bool {
        let State::Mounted(mounted) = &self.state else {
            return false;
        };
        let Mounted {
            reclaiming, commit, ..
        } = &**mounted;
        let is_quiet = reclaiming.is_fresh || !self.has_writers();
        reclaiming.is_due && is_quiet && commit.is_none() && self.operations[SLOT].is_none()
    }

    /// Starts reclaiming when it is due, or aborts it when commands have waited long enough.
    pub(super) fn maybe_reclaim(&mut self, now: Instant) {
        let (may_begin, has_writers) = (self.may_reclaim(), self.has_writers());
        let State::Mounted(mounted) = &mut self.state else {
            return;
        };
        let reclaiming = &mut mounted.reclaiming;
        reclaiming.is_fresh = false;
        if may_begin && let Some(buffer) = self.spare.pop() {
            reclaiming.is_due = false;
            let request = FileRequest {
                path: Box::default(),
                action: FileAction::Reclaim,
            };
            let operation = FileOperation::new(None, request, buffer, mounted.generation);
            self.operations[SLOT] = Some(Box::new(operation));
        } else if let Some(operation) = &mut self.operations[SLOT]
            && has_writers
            && now >= reclaiming.priority_until
            && !operation.is_committing
        {
            reclaiming.is_due |= !operation.is_ended();
            operation.abort();
            self.drop_ended();
        }
    }
}
