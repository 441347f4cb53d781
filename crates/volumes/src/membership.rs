//! Members that join and leave while the pool is in use.
//!
//! Invariant: whoever comes is stale, is said to be so, and is filled before it is read from.

use crate::error::{PoolFailure, VolumeError};
use crate::members::MemberState;
use crate::mount::MemberLocation;
use crate::pointer::BLOCK_SECTORS;
use crate::row::{PoolRow, RowError};
use crate::state::VolumeEvent;
use crate::table::VolumeTable;
use crate::{Phase, Volumes};
use rayos_base::limits::VOLUME_REPLICAS_MAX;

impl Volumes {
    /// What the journal adds up to, read by somebody else; before `mount`.
    pub fn take_table(&mut self, table: &mut VolumeTable) {
        core::mem::swap(&mut self.table, table);
    }

    /// There is a journal, and it cannot be read.
    pub fn fail_replay(&mut self, error: RowError) {
        self.fail(PoolFailure::Row(error));
    }

    /// The pool as its table has it.
    pub const fn pool(&self) -> Option<&PoolRow> {
        self.table.pool()
    }

    /// Gives a disk a place among the members: its own one if it has one already, that of a
    /// member that is not there, or a new one. It is filled when nothing else is walked over.
    pub fn add_member(&mut self, location: MemberLocation) -> Result<usize, VolumeError> {
        self.check_ready()?;
        let pool = self.table.pool().ok_or(VolumeError::NotMounted)?;
        if location.region.sectors / BLOCK_SECTORS < u64::from(pool.blocks) {
            return Err(VolumeError::DiskTooSmall);
        }
        let own = pool.disks.iter().position(|disk| *disk == location.journal);
        let is_free = |member: &usize| {
            let member = self.members.get(*member);
            member.is_some_and(|member| member.region.is_none())
        };
        let mut free = (0..VOLUME_REPLICAS_MAX).filter(is_free);
        let member = match own {
            Some(own) => free.find(|member| *member == own),
            None => free.next(),
        };
        let member = member.ok_or(VolumeError::TooManyDisks)?;
        self.table.add_member(member, location.journal);
        self.members
            .set(member, location.region, MemberState::Stale);
        self.open.is_pool_changed = true;
        self.open.is_commit_requested = true;
        self.open.touch(self.now);
        self.become_degraded();
        self.request_resync();
        Ok(member)
    }

    /// Their copies of the journal are lost: nothing more is asked of them.
    pub(crate) fn drop_members(&mut self, lost: u8) {
        for member in (0..VOLUME_REPLICAS_MAX).filter(|member| lost >> member & 1 != 0) {
            self.members.remove(member);
        }
        if lost != 0 {
            self.update_stale_members();
        }
    }

    /// Members that failed since the last look are to be in the table.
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
            self.open.is_pool_changed = true;
            self.open.is_commit_requested = true;
            self.open.touch(self.now);
        }
    }

    fn become_degraded(&mut self) {
        for live in self.live.iter_mut().flatten() {
            live.transition(VolumeEvent::Damage);
        }
    }
}
