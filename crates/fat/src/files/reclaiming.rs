//! When lost clusters are freed: after each mount, and after a failed change.
//!
//! It is a work like others, but nobody else may change the volume meanwhile, or have
//! clusters that no directory leads to yet. Behind a mount it goes first, for a second at
//! most; later it gives way to every command that changes files.

use super::work::Work;
use super::{Act, Files, Mounted, State, Wish};
use crate::Reclaimed;
use alloc::boxed::Box;
use rayos_base::limits::FILE_WORKS_MAX;
use rayos_base::time::{Duration, Instant};

/// Its place among the works.
pub const PLACE: usize = FILE_WORKS_MAX;
/// So long commands wait for it behind a mount.
const PATIENCE: Duration = Duration::from_secs(1);

pub struct Reclaiming {
    is_due: bool,
    /// No command has done anything yet, so none has to end first.
    is_fresh: bool,
    /// Until then others wait for it.
    first_until: Instant,
    /// What it found last; `None` when it has not come to its end.
    pub found: Option<Reclaimed>,
}

impl Reclaiming {
    pub fn new(now: Instant) -> Self {
        Self {
            is_due: true,
            is_fresh: true,
            first_until: now + PATIENCE,
            found: None,
        }
    }

    pub const fn begin_again(&mut self) {
        self.is_due = true;
    }
}

impl Files {
    /// Does a command wait or work that does more than look?
    fn has_changes(&self) -> bool {
        let mut commands = self.works[..PLACE].iter().flatten();
        commands.any(|work| !work.wish.is_look())
    }

    /// Can it begin now?
    pub(super) fn may_reclaim(&self) -> bool {
        let State::Mounted(mounted) = &self.state else {
            return false;
        };
        let Mounted {
            reclaiming, commit, ..
        } = &**mounted;
        let is_quiet = reclaiming.is_fresh || !self.has_changes();
        reclaiming.is_due && is_quiet && commit.is_none() && self.works[PLACE].is_none()
    }

    /// Begins it when it is due, or gives it up when others have waited long enough.
    pub(super) fn maybe_reclaim(&mut self, now: Instant) {
        let (may_begin, has_changes) = (self.may_reclaim(), self.has_changes());
        let State::Mounted(mounted) = &mut self.state else {
            return;
        };
        let reclaiming = &mut mounted.reclaiming;
        reclaiming.is_fresh = false;
        if may_begin && let Some(buffer) = self.spare.pop() {
            reclaiming.is_due = false;
            let wish = Wish {
                path: Box::default(),
                act: Act::Reclaim,
            };
            let work = Work::new(None, wish, buffer, mounted.generation);
            self.works[PLACE] = Some(Box::new(work));
        } else if let Some(work) = &mut self.works[PLACE]
            && has_changes
            && now >= reclaiming.first_until
            && !work.is_committing
        {
            reclaiming.is_due |= !work.is_ended();
            work.cut_off();
            self.drop_ended();
        }
    }
}
