//! The mirrored disks of a pool.
//!
//! Invariant: a member that missed a write is stale, and serves no reads until it is resynced.

use crate::limits::VOLUME_REPLICAS_MAX;
use crate::pointer::BLOCK_SECTORS;
use rayos_block::region::DiskRegion;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MemberState {
    Healthy,
    /// Receives writes, but is read only for comparison.
    Resyncing,
    /// Missed a write, or failed.
    Stale,
    /// The index is unused, or its disk is missing.
    Absent,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct PoolMember {
    pub region: Option<DiskRegion>,
    pub state: MemberState,
    /// Failed requests.
    pub errors: u64,
}

#[derive(Clone, Debug)]
pub(crate) struct PoolMembers {
    all: [PoolMember; VOLUME_REPLICAS_MAX],
}

impl PoolMembers {
    pub(crate) const fn new() -> Self {
        let absent = PoolMember {
            region: None,
            state: MemberState::Absent,
            errors: 0,
        };
        Self {
            all: [absent; VOLUME_REPLICAS_MAX],
        }
    }

    pub(crate) fn set(&mut self, member: usize, region: DiskRegion, state: MemberState) {
        self.all[member] = PoolMember {
            region: Some(region),
            state,
            errors: 0,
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
        let (first, count) = (u64::from(block), u64::from(blocks));
        let sector = region.at(first * BLOCK_SECTORS, count * BLOCK_SECTORS)?;
        Some((region.disk, sector))
    }
}
