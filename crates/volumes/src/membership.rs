//! Members that join and leave while the pool is in use.
//!
//! Invariant: a new member is recorded as stale, and is resynced before it serves reads.

use crate::error::{PoolFailure, VolumeError};
use crate::limits::VOLUME_REPLICAS_MAX;
use crate::members::MemberState;
use crate::mount::MemberLocation;
use crate::pointer::BLOCK_SECTORS;
use crate::row::{PoolRow, RowError};
use crate::state::VolumeEvent;
use crate::table::VolumeTable;
use crate::{BlockPool, Phase, Volumes};

impl Volumes {
    /// Swaps in a table that the caller replayed from the journal. Call before `mount`.
    pub fn take_table(&mut self, table: &mut VolumeTable) {
        core::mem::swap(&mut self.pool.table, table);
    }

    /// Fails the pool because its journal cannot be parsed.
    pub fn fail_replay(&mut self, error: RowError) {
        self.pool.fail(PoolFailure::Row(error));
    }

    /// The pool's row in the table.
    pub const fn pool(&self) -> Option<&PoolRow> {
        self.pool.table.pool()
    }

    /// Assigns a disk a member index: its previous one, that of a missing member, or a new one. The resync starts once
    /// no other walk is running.
    pub fn add_member(&mut self, location: MemberLocation) -> Result<usize, VolumeError> {
        self.pool.check_ready()?;
        let pool = self.pool.table.pool().ok_or(VolumeError::NotMounted)?;
        if location.region.sectors / BLOCK_SECTORS < u64::from(pool.blocks) {
            return Err(VolumeError::DiskTooSmall);
        }
        let own = pool.disks.iter().position(|disk| *disk == location.journal);
        let is_free = |member: &usize| self.pool.members.get(*member).region.is_none();
        let mut free = (0..VOLUME_REPLICAS_MAX).filter(is_free);
        let member = match own {
            Some(own) => free.find(|member| *member == own),
            None => free.next(),
        };
        let member = member.ok_or(VolumeError::TooManyDisks)?;
        self.pool.table.add_member(member, location.journal);
        self.pool
            .members
            .set(member, location.region, MemberState::Stale);
        self.pool.open.touch_pool(self.pool.now);
        self.pool.become_degraded();
        self.scrub.request_resync(&self.pool);
        Ok(member)
    }
}

impl BlockPool {
    /// Removes the members in the bitmask `lost`, whose journal copies are gone.
    pub(crate) fn drop_members(&mut self, lost: u8) {
        for member in (0..VOLUME_REPLICAS_MAX).filter(|member| lost >> member & 1 != 0) {
            self.members.remove(member);
        }
        if lost != 0 {
            self.update_stale_members();
        }
    }

    /// Schedules a table update if the set of stale members has changed.
    pub(crate) fn update_stale_members(&mut self) {
        if !matches!(self.phase, Phase::Ready) {
            return;
        }
        let stale = self.stale_members();
        let recorded = self.table.pool().map(|pool| pool.stale);
        if recorded.is_none_or(|recorded| recorded == stale) {
            return;
        }
        if recorded.is_some_and(|recorded| stale & !recorded != 0) {
            self.become_degraded();
        }
        if !self.open.is_pool_changed {
            self.open.touch_pool(self.now);
        }
    }

    fn become_degraded(&mut self) {
        for live in self.live.iter_mut().flatten() {
            live.transition(VolumeEvent::Damage);
        }
    }
}
