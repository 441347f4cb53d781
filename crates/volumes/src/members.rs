//! The disks of a pool: each holds the same blocks at the same places.
//!
//! Invariant: a member that missed a write is stale, and nothing is read from it until it
//! was filled again.

use crate::pointer::BLOCK_SECTORS;
use rayos_base::limits::VOLUME_REPLICAS_MAX;
use rayos_block::region::DiskRegion;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MemberState {
    Healthy,
    /// It is written to, and read from only to be compared.
    Resyncing,
    /// It missed something, or failed.
    Stale,
    /// The pool has fewer disks, or this one is not there.
    Absent,
}

#[derive(Clone, Copy, Debug)]
pub struct PoolMember {
    pub region: Option<DiskRegion>,
    pub state: MemberState,
    /// Requests that it failed.
    pub errors: u64,
}

#[derive(Clone, Debug)]
pub struct PoolMembers {
    all: [PoolMember; VOLUME_REPLICAS_MAX],
}

impl PoolMembers {
    pub const fn new() -> Self {
        let absent = PoolMember {
            region: None,
            state: MemberState::Absent,
            errors: 0,
        };
        Self {
            all: [absent; VOLUME_REPLICAS_MAX],
        }
    }

    pub fn set(&mut self, member: usize, region: DiskRegion, state: MemberState) {
        if let Some(entry) = self.all.get_mut(member) {
            *entry = PoolMember {
                region: Some(region),
                state,
                errors: 0,
            };
        }
    }

    /// Its disk is gone, or nothing more is to be asked of it.
    pub fn remove(&mut self, member: usize) {
        if let Some(entry) = self.all.get_mut(member) {
            entry.region = None;
            entry.state = MemberState::Absent;
        }
    }

    pub fn get(&self, member: usize) -> Option<&PoolMember> {
        self.all.get(member)
    }

    pub fn set_state(&mut self, member: usize, state: MemberState) {
        if let Some(entry) = self.all.get_mut(member) {
            entry.state = state;
        }
    }

    pub fn count_error(&mut self, member: usize) {
        if let Some(entry) = self.all.get_mut(member) {
            entry.errors += 1;
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = (usize, &PoolMember)> {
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

    /// Who may be read from.
    pub fn healthy(&self) -> impl Iterator<Item = usize> {
        self.in_state(&[MemberState::Healthy])
    }

    /// Whom everything is written to.
    pub fn writable(&self) -> impl Iterator<Item = usize> {
        self.in_state(&[MemberState::Healthy, MemberState::Resyncing])
    }

    /// Where a block is on a member's disk: the disk and the sector.
    pub fn locate(&self, member: usize, block: u32, blocks: u32) -> Option<(usize, u64)> {
        let region = self.get(member)?.region?;
        let (first, count) = (u64::from(block), u64::from(blocks));
        let sector = region.at(first * BLOCK_SECTORS, count * BLOCK_SECTORS)?;
        Some((region.disk, sector))
    }
}

impl Default for PoolMembers {
    fn default() -> Self {
        Self::new()
    }
}
