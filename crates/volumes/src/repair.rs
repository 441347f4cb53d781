//! Repairs that succeed once a disk works again.
//!
//! A disk reports a transient fault with the same error as a bad sector, so only another attempt tells them apart.
//! The caller decides how often to try.

use crate::{Phase, ScrubMode, VolumeError, Volumes};
use rayos_block::IoPriority;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PoolRepair {
    /// Reads a lost map page again, which keeps the pool read-only.
    Reread,
    /// Fills a stale member.
    Resync,
    /// Verifies the volumes that are marked as damaged.
    Recheck,
}

impl Volumes {
    /// The most urgent repair that a mounted pool needs, unless it has to wait for a running walk.
    pub fn needed_repair(&self) -> Option<PoolRepair> {
        let pool = &self.pool;
        if pool.phase != Phase::Ready || pool.is_unmounting {
            None
        } else if pool.lost_pages > 0 {
            Some(PoolRepair::Reread)
        } else if pool.members.first_stale().is_some() {
            self.scrub.is_over().then_some(PoolRepair::Resync)
        } else {
            let has_damage = pool.live.iter().flatten().any(|it| it.is_damaged);
            (has_damage && !self.is_verifying()).then_some(PoolRepair::Recheck)
        }
    }

    /// Starts the repair that `needed_repair` returns.
    pub fn start_repair(&mut self) {
        match self.needed_repair() {
            Some(PoolRepair::Reread) => self.reread_lost_page(),
            Some(PoolRepair::Resync) => self.scrub.request_resync(&self.pool),
            Some(PoolRepair::Recheck) => self.pool.needs_recheck = true,
            None => {}
        }
    }

    fn reread_lost_page(&mut self) {
        let pool = &mut self.pool;
        pool.cache.clear_errors();
        if let Some(page) = pool.last_lost_page
            && pool.cache.is_uncached(&page.pointer)
        {
            pool.fetch(page.pointer, page.position, IoPriority::DEFAULT);
        }
    }

    pub fn start_scrub(&mut self) -> Result<(), VolumeError> {
        self.scrub.start(&self.pool)
    }

    /// Whether a scrub, a resync or a recheck is running.
    pub fn is_verifying(&self) -> bool {
        self.scrub
            .progress()
            .is_some_and(|it| it.mode != ScrubMode::Count)
    }

    pub fn is_scrubbing(&self) -> bool {
        !self.scrub.is_over()
    }
}
