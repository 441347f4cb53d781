//! The mirrored disks of a pool, and how they join and leave.
//!
//! Invariant: a member that missed a write is stale, and serves no reads until it is resynced.
//!
//! Invariant: a new member is recorded as stale, and is resynced before it serves reads.

use crate::error::{PoolFailure, VolumeError};
use crate::limits::VOLUME_REPLICAS_MAX;
use crate::live::VolumeEvent;
use crate::mount::MemberLocation;
use crate::page::{BLOCK_BYTES, BLOCK_SECTORS};
use crate::row::{PoolRow, RowError};
use crate::table::VolumeTable;
use crate::{BlockPool, Phase, Volumes};
use rayos_base::codec::WireReader;
use rayos_base::crc32c::crc32c;
use rayos_block::region::DiskRegion;

const MAGIC: &[u8; 8] = b"RAYPOOL1";
/// The size of the fields in a member's header. A checksum follows the fields.
const FIELDS_BYTES: usize = 22;

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
    pub enum MemberState {
        Healthy => "healthy",
        /// The member receives writes, but is only read to compare its contents.
        Resyncing => "filling",
        /// The member has missed a write or has failed.
        Stale => "stale",
        /// The index is unused, or its disk is missing.
        #[default]
        Absent => "absent",
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub struct PoolMember {
    /// The member's copy of the pool, or `None` if its disk is missing.
    pub region: Option<DiskRegion>,
    pub state: MemberState,
    /// The number of failed requests.
    pub errors: u64,
    /// Whether the disk lacks the subsystems' logs. A resync does not end before it has them.
    pub(crate) lacks_logs: bool,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct PoolMembers {
    all: [PoolMember; VOLUME_REPLICAS_MAX],
    /// Bitmask of the members that a mount after a power cut is certain to find stale.
    pub(crate) durably_stale: u8,
    /// The number of resyncs that have begun.
    pub(crate) resync_count: u64,
}

impl PoolMembers {
    pub(crate) fn set(&mut self, member: usize, region: DiskRegion, state: MemberState) {
        self.all[member] = PoolMember {
            region: Some(region),
            state,
            errors: 0,
            lacks_logs: false,
        };
    }

    /// Marks a member as absent, so that it gets no more I/O.
    pub(crate) fn remove(&mut self, member: usize) {
        self.all[member].region = None;
        self.all[member].state = MemberState::Absent;
    }

    pub(crate) fn get(&self, member: usize) -> &PoolMember {
        &self.all[member]
    }

    pub(crate) fn state(&self, member: usize) -> MemberState {
        self.all[member].state
    }

    pub(crate) fn set_state(&mut self, member: usize, state: MemberState) {
        self.all[member].state = state;
    }

    pub(crate) fn count_error(&mut self, member: usize) {
        self.all[member].errors += 1;
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (usize, &PoolMember)> {
        let members = self.all.iter().enumerate();
        members.filter(|(_, member)| member.region.is_some())
    }

    fn in_state(&self, states: &'static [MemberState]) -> impl Iterator<Item = usize> {
        let members = self.iter();
        let fits = move |(index, member): (usize, &PoolMember)| {
            states.contains(&member.state).then_some(index)
        };
        members.filter_map(fits)
    }

    /// Members that may serve reads.
    pub(crate) fn healthy(&self) -> impl Iterator<Item = usize> {
        self.in_state(&[MemberState::Healthy])
    }

    /// Members that receive all writes.
    pub(crate) fn writable(&self) -> impl Iterator<Item = usize> {
        self.in_state(&[MemberState::Healthy, MemberState::Resyncing])
    }

    pub(crate) fn first_stale(&self) -> Option<usize> {
        self.in_state(&[MemberState::Stale]).next()
    }

    /// Maps a member's block to a disk and sector.
    pub(crate) fn locate(&self, member: usize, block: u32, blocks: u32) -> Option<(usize, u64)> {
        let region = self.get(member).region?;
        let first = u64::from(block);
        let count = u64::from(blocks);
        let sector = region.absolute_sector(first * BLOCK_SECTORS, count * BLOCK_SECTORS)?;
        Some((region.disk, sector))
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct MemberHeader {
    pub pool: u64,
    /// The size of the pool when the header was written. The pool may have grown since.
    pub blocks: u32,
    pub member: u8,
    pub members: u8,
}

impl MemberHeader {
    /// Parses a member's header. Returns `None` if it is missing or damaged.
    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        let mut reader = WireReader::over(bytes.strip_prefix(MAGIC)?);
        let header = Self {
            pool: reader.u64().ok()?,
            blocks: reader.u32().ok()?,
            member: reader.u8().ok()?,
            members: reader.u8().ok()?,
        };
        (reader.u32().ok()? == crc32c(&bytes[..FIELDS_BYTES])).then_some(header)
    }

    pub(crate) fn emit(&self, bytes: &mut [u8]) {
        let bytes = &mut bytes[..BLOCK_BYTES];
        bytes.fill(0);
        bytes[..8].copy_from_slice(MAGIC);
        bytes[8..16].copy_from_slice(&self.pool.to_le_bytes());
        bytes[16..20].copy_from_slice(&self.blocks.to_le_bytes());
        bytes[20] = self.member;
        bytes[21] = self.members;
        let crc = crc32c(&bytes[..FIELDS_BYTES]);
        bytes[FIELDS_BYTES..FIELDS_BYTES + 4].copy_from_slice(&crc.to_le_bytes());
    }
}

impl Volumes {
    /// Swaps in a table that the caller replayed from the journal. Call before `mount`.
    pub fn swap_table(&mut self, table: &mut VolumeTable) {
        core::mem::swap(&mut self.pool.table, table);
    }

    /// Fails the pool because its journal cannot be parsed.
    pub fn fail_replay(&mut self, error: RowError) {
        self.pool.fail(PoolFailure::Row(error));
    }

    /// The pool's row in the table.
    pub const fn pool_row(&self) -> Option<&PoolRow> {
        self.pool.table.pool()
    }

    pub fn member_state(&self, member: usize) -> MemberState {
        self.pool.members.state(member)
    }

    /// Whether a mount after a power cut is certain to find the member stale.
    pub const fn is_durably_stale(&self, member: usize) -> bool {
        self.pool.members.durably_stale >> member & 1 != 0
    }

    pub const fn set_lacks_logs(&mut self, member: usize, lacks_logs: bool) {
        self.pool.members.all[member].lacks_logs = lacks_logs;
    }

    /// Marks a member as stale because its copy of a subsystem's log has failed, unless it is the last healthy one.
    pub fn fail_member(&mut self, member: usize) {
        let members = &mut self.pool.members;
        members.count_error(member);
        if members.healthy().any(|other| other != member) {
            members.set_state(member, MemberState::Stale);
        }
    }

    /// Adds a disk to the pool and returns its member index.
    ///
    /// A disk that was a member before gets its previous index. A new disk gets the first free index. The disk is
    /// resynced as soon as no scrub is running.
    pub fn add_member(&mut self, location: MemberLocation) -> Result<usize, VolumeError> {
        self.pool.check_ready()?;
        let pool = self.pool.table.pool().ok_or(VolumeError::NotMounted)?;
        let holds_blocks =
            location.region.sectors / BLOCK_SECTORS >= u64::from(self.pool.counts.blocks());
        let holds_logs = location.origin.log_sectors >= pool.origin.log_sectors;
        if !holds_blocks || !holds_logs {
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
        self.update_stale_members();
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_round_trips_and_a_damaged_one_is_rejected() {
        let header = MemberHeader {
            pool: 0x1234_5678_9abc_def0,
            blocks: 77,
            member: 1,
            members: 3,
        };
        let mut bytes = [0xa5; BLOCK_BYTES];
        header.emit(&mut bytes);
        assert_eq!(MemberHeader::parse(&bytes), Some(header));
        for at in 0..FIELDS_BYTES + 4 {
            bytes[at] ^= 1;
            assert_eq!(MemberHeader::parse(&bytes), None, "{at}");
            bytes[at] ^= 1;
        }
        assert_eq!(MemberHeader::parse(&bytes[..FIELDS_BYTES + 3]), None);
    }
}
