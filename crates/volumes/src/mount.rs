//! Mounting: reads the headers, then walks all maps to count references.

use crate::error::{PoolFailure, VolumeError};
use crate::header::MemberHeader;
use crate::live::LiveVolume;
use crate::members::{MemberState, PoolMembers};
use crate::objects::DIRECTORY_READ_BLOCKS;
use crate::pointer::BLOCK_BYTES;
use crate::pointer::BLOCK_SECTORS;
use crate::ref_counts::CHUNK_BYTES;
use crate::row::{PoolRow, RowError};
use crate::state::{VolumeEvent, VolumeState};
use crate::table::{TreeRoot, VolumeTable};
use crate::transfers::{CompletedTransfer, TransferPurpose};
use crate::walk::{TreeItem, TreeWalk};
use crate::{Phase, Volumes};
use alloc::boxed::Box;
use rayos_base::disk::DiskOperation;
use rayos_base::limits::{VOLUME_BOUNCES, VOLUME_POOL_BLOCKS_MAX, VOLUME_REPLICAS_MAX};
use rayos_base::time::Instant;
use rayos_block::region::DiskRegion;
use rayos_block::{IoMemory, IoPriority};

/// Map entries visited per step.
const ENTRIES_PER_STEP: usize = 2048;
/// The smallest pool: space for the pages of two transactions, and some data.
const BLOCKS_MIN: u64 = 256;

/// Location of a member's copy of the pool.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MemberLocation {
    pub region: DiskRegion,
    /// Id of the member's copy of the journal.
    pub journal: u64,
}

/// The available members, by member index.
pub type MemberLocations = [Option<MemberLocation>; VOLUME_REPLICAS_MAX];

pub(crate) struct MountProgress {
    stage: Stage,
    headers: [Option<MemberHeader>; VOLUME_REPLICAS_MAX],
    waiting: usize,
    /// Index of the next root to walk.
    root: usize,
    walk: TreeWalk,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    Reading,
    Writing,
    Counting,
}

impl Volumes {
    /// Replays a journal record. Call in log order, before `mount`.
    pub fn replay(&mut self, record: &[u8]) -> Result<(), RowError> {
        let result = self.table.replay(record);
        if let Err(error) = result {
            self.fail(PoolFailure::Row(error));
        }
        result
    }

    /// Starts mounting the replayed pool. If there is none, creates one with id `new_id`.
    pub fn mount(
        &mut self,
        now: Instant,
        locations: &MemberLocations,
        new_id: u64,
        memory: &mut dyn IoMemory,
    ) -> Result<(), VolumeError> {
        match &self.phase {
            Phase::Unmounted => {}
            Phase::Failed(failure) => return Err(VolumeError::PoolFailed(*failure)),
            Phase::Mounting(_) | Phase::Ready => return Err(VolumeError::Mounting),
        }
        self.now = now;
        let result = self.begin_mount(locations, new_id, memory);
        if let Err(failure) = result {
            self.fail(failure);
            return Err(VolumeError::PoolFailed(failure));
        }
        Ok(())
    }

    fn begin_mount(
        &mut self,
        locations: &MemberLocations,
        new_id: u64,
        memory: &mut dyn IoMemory,
    ) -> Result<(), PoolFailure> {
        let smallest = locations
            .iter()
            .flatten()
            .map(|location| location.region.sectors / BLOCK_SECTORS)
            .min();
        let found = smallest
            .filter(|blocks| *blocks >= BLOCKS_MIN)
            .ok_or(PoolFailure::NoMember)?;
        self.allocate_buffers(memory)?;
        let usable = found.min(VOLUME_POOL_BLOCKS_MAX as u64) as u32;
        let wanted = self.table.pool().map_or(usable, |pool| pool.blocks);
        if u64::from(wanted) > found {
            return Err(PoolFailure::WrongPool);
        }
        let counted = self
            .counts
            .init(wanted, &mut || memory.take_buffer(CHUNK_BYTES));
        match self.table.pool() {
            Some(pool) if counted < pool.blocks => return Err(PoolFailure::Memory),
            None if u64::from(counted) < BLOCKS_MIN => return Err(PoolFailure::Memory),
            _ => {}
        }
        self.members = PoolMembers::new();
        for (member, location) in locations.iter().enumerate() {
            if let Some(location) = location {
                self.members
                    .set(member, location.region, MemberState::Healthy);
            }
        }
        if self.table.pool().is_none() {
            self.create_pool(new_id, locations)?;
        }
        self.phase = Phase::Mounting(Box::new(MountProgress {
            stage: Stage::Reading,
            headers: [None; VOLUME_REPLICAS_MAX],
            waiting: 0,
            root: 0,
            walk: TreeWalk::default(),
        }));
        for (member, location) in locations.iter().enumerate() {
            if location.is_some() {
                self.begin_header(member, DiskOperation::Read);
            }
        }
        Ok(())
    }

    fn create_pool(&mut self, id: u64, locations: &MemberLocations) -> Result<(), PoolFailure> {
        let members = locations.iter().flatten().count();
        let pool = PoolRow {
            id,
            blocks: self.counts.blocks(),
            members: members as u8,
            stale: 0,
            last_id: 0,
            disks: locations.map(|location| location.map_or(0, |location| location.journal)),
        };
        self.table
            .apply(crate::row::JournalRow::Pool(pool))
            .map_err(PoolFailure::Row)?;
        self.open.touch_pool(self.now);
        Ok(())
    }

    fn allocate_buffers(&mut self, memory: &mut dyn IoMemory) -> Result<(), PoolFailure> {
        while !self.cache.is_complete() {
            self.cache
                .add(memory.take_buffer(BLOCK_BYTES).ok_or(PoolFailure::Memory)?);
        }
        if self.objects.needs_memory() {
            let buffer = memory.take_buffer(DIRECTORY_READ_BLOCKS * BLOCK_BYTES);
            self.objects.set_buffer(buffer.ok_or(PoolFailure::Memory)?);
        }
        while self.commands.needs_memory() {
            let buffer = memory.take_buffer(BLOCK_BYTES);
            self.commands.add_buffer(buffer.ok_or(PoolFailure::Memory)?);
        }
        while self.bounce_buffers.len() < VOLUME_BOUNCES {
            self.bounce_buffers
                .push(memory.take_buffer(BLOCK_BYTES).ok_or(PoolFailure::Memory)?);
        }
        Ok(())
    }

    pub(crate) fn begin_header(&mut self, member: usize, operation: DiskOperation) {
        let Some(mut buffer) = self.bounce_buffers.pop() else {
            return;
        };
        if let (DiskOperation::Write, Some(pool)) = (operation, self.table.pool()) {
            let header = MemberHeader {
                pool: pool.id,
                blocks: pool.blocks,
                member: member as u8,
                members: pool.members,
            };
            header.emit(buffer.bytes_mut());
        }
        if let Phase::Mounting(mounting) = &mut self.phase {
            mounting.waiting += 1;
        }
        let spec = TransferPurpose::Header(member).spec(operation, 0, IoPriority::URGENT);
        self.transfers.start_on(spec, Some(buffer), member);
    }

    pub(crate) fn on_header(&mut self, member: usize, completed: CompletedTransfer) {
        if let Phase::Mounting(mounting) = &mut self.phase {
            mounting.waiting -= 1;
            let bytes = completed.buffer.as_ref().map(|buffer| buffer.bytes());
            match (completed.result, mounting.stage) {
                (Ok(()), Stage::Reading) => {
                    mounting.headers[member] = bytes.and_then(MemberHeader::parse);
                }
                (Ok(()), _) => {}
                (Err(_), _) => self.members.set_state(member, MemberState::Stale),
            }
        }
        self.bounce_buffers.extend(completed.buffer);
    }

    pub(crate) fn advance_mount(&mut self) -> bool {
        let Phase::Mounting(mounting) = &mut self.phase else {
            return false;
        };
        match mounting.stage {
            Stage::Reading | Stage::Writing if mounting.waiting > 0 => false,
            Stage::Reading => {
                let headers = mounting.headers;
                mounting.stage = Stage::Writing;
                match self.validate_members(headers) {
                    Ok(()) => self.write_headers(headers),
                    Err(failure) => self.fail(failure),
                }
                true
            }
            Stage::Writing => {
                mounting.stage = Stage::Counting;
                self.begin_counting();
                true
            }
            Stage::Counting => self.advance_counting(),
        }
    }

    /// Checks the headers, and marks members that cannot be trusted as stale.
    fn validate_members(
        &mut self,
        headers: [Option<MemberHeader>; VOLUME_REPLICAS_MAX],
    ) -> Result<(), PoolFailure> {
        let pool = self.table.pool().cloned().ok_or(PoolFailure::NoMember)?;
        if self.table.generation() == 0 {
            // Nothing has been committed yet, so any headers belong to an earlier pool.
            return self
                .members
                .healthy()
                .next()
                .map(drop)
                .ok_or(PoolFailure::NoMember);
        }
        let is_ours = |header: &MemberHeader| {
            header.pool == pool.id && header.blocks == pool.blocks && header.member < pool.members
        };
        if headers.iter().flatten().count() > 0 && !headers.iter().flatten().any(is_ours) {
            return Err(PoolFailure::WrongPool);
        }
        for (index, header) in headers.iter().enumerate() {
            let is_expected = header
                .as_ref()
                .is_some_and(|header| is_ours(header) && usize::from(header.member) == index);
            // A sole disk is trusted even with a damaged header: its maps are verified anyway.
            let is_trusted = is_expected || pool.members == 1;
            let is_stale = pool.stale >> index & 1 != 0;
            if self.members.state(index) == MemberState::Healthy && (is_stale || !is_trusted) {
                self.members.set_state(index, MemberState::Stale);
            }
        }
        self.members
            .healthy()
            .next()
            .map(drop)
            .ok_or(PoolFailure::NoMember)
    }

    /// Rewrites missing or damaged headers.
    fn write_headers(&mut self, headers: [Option<MemberHeader>; VOLUME_REPLICAS_MAX]) {
        let pool = self.table.pool().map(|pool| pool.id);
        for member in 0..VOLUME_REPLICAS_MAX {
            let is_written = headers
                .iter()
                .flatten()
                .any(|header| usize::from(header.member) == member && Some(header.pool) == pool);
            if !is_written && self.members.healthy().any(|healthy| healthy == member) {
                self.begin_header(member, DiskOperation::Write);
            }
        }
    }

    fn begin_counting(&mut self) {
        let generation = self.table.generation();
        self.open.generation = generation + 1;
        self.commit.reset(generation);
        self.reaper.reset();
        self.scrub.reset();
        self.cache.clear_errors();
        self.lost_pages = 0;
        for slot in 0..self.live.len() {
            let row = self.table.volume(slot);
            let is_known = |live: &LiveVolume| row.is_some_and(|row| row.id == live.id);
            if !self.live[slot].as_ref().is_some_and(is_known) {
                self.live[slot] = row.map(|row| LiveVolume::new(row, VolumeState::Initializing));
            }
        }
    }

    /// Runs one step of reference counting. Returns whether more can be done immediately.
    fn advance_counting(&mut self) -> bool {
        for _ in 0..ENTRIES_PER_STEP {
            let Phase::Mounting(mounting) = &mut self.phase else {
                return false;
            };
            if mounting.walk.is_done() {
                let Some(root) = TreeRoot::at(mounting.root) else {
                    self.end_mount();
                    return true;
                };
                mounting.root += 1;
                enter_root(&mut mounting.walk, &self.table, root, &mut self.counts);
                continue;
            }
            match mounting.walk.next(&mut self.cache) {
                Ok(TreeItem::Data(pointer, _)) => drop(self.counts.increment(pointer.block)),
                Ok(TreeItem::Page(pointer, position)) => {
                    if self.counts.increment(pointer.block) == 1 {
                        mounting.walk.enter(pointer, position);
                    }
                }
                Ok(TreeItem::PageEnd(..) | TreeItem::End) => {}
                Err(miss) => {
                    let walk = mounting.walk.clone();
                    match self.fetch_for(&walk, miss, IoPriority::DEFAULT) {
                        Ok(()) => return false,
                        Err((position, bad)) => match bad.transient_error() {
                            Some(error) => self.fail(PoolFailure::Disk(error)),
                            None => self.on_lost_page(position, bad),
                        },
                    }
                }
            }
        }
        true
    }

    fn on_lost_page(&mut self, position: crate::page::PagePosition, bad: crate::cache::BadPage) {
        self.lost_pages += 1;
        let Phase::Mounting(mounting) = &mut self.phase else {
            return;
        };
        let root = TreeRoot::at(mounting.root - 1);
        let at = mounting
            .walk
            .leave()
            .map_or(0, |(pointer, _)| pointer.block);
        let damage = self.damage(position.first, at, bad.member, bad.kind);
        if let Some(TreeRoot::Volume(slot)) = root
            && let Some(live) = &mut self.live[slot]
        {
            live.transition(VolumeEvent::Damage);
            live.is_damaged = true;
            live.last_damage = Some(damage);
        }
    }

    fn end_mount(&mut self) {
        let is_degraded = self.is_degraded();
        for live in self.live.iter_mut().flatten() {
            let event = match live.is_damaged || is_degraded {
                true => VolumeEvent::Damage,
                false => VolumeEvent::Counted,
            };
            live.transition(event);
        }
        self.phase = Phase::Ready;
        self.request_resync();
    }

    /// Rebuilds the reference counts after a deletion that may have removed the lost map pages.
    pub(crate) fn recount(&mut self) {
        let blocks = self.counts.blocks();
        self.counts.init(blocks, &mut || None);
        self.phase = Phase::Mounting(Box::new(MountProgress {
            stage: Stage::Writing,
            headers: [None; VOLUME_REPLICAS_MAX],
            waiting: 0,
            root: 0,
            walk: TreeWalk::default(),
        }));
    }

    /// Bitmask of failed members that the table does not yet record as stale.
    pub(crate) fn unrecorded_stale_members(&self) -> u8 {
        let recorded = self.table.pool().map_or(0, |pool| pool.stale);
        self.stale_members() & !recorded
    }

    pub(crate) fn stale_members(&self) -> u8 {
        let members = self.table.pool().map_or(0, |pool| pool.members);
        let is_stale = |at: &u8| self.members.state(usize::from(*at)) != MemberState::Healthy;
        (0..members)
            .filter(is_stale)
            .fold(0, |bits, member| bits | 1 << member)
    }

    pub(crate) fn is_degraded(&self) -> bool {
        self.stale_members() != 0
    }

    pub(crate) fn pool_row(&self) -> Option<PoolRow> {
        let mut pool = self.table.pool()?.clone();
        pool.stale = self.stale_members();
        Some(pool)
    }
}

/// Counts a reference to a root, and descends into it on the first one.
fn enter_root(
    walk: &mut TreeWalk,
    table: &VolumeTable,
    root: TreeRoot,
    counts: &mut crate::RefCounts,
) {
    if let Some((tree, levels)) = table.tree(root)
        && !tree.root.is_none()
        && counts.increment(tree.root.block) == 1
    {
        walk.enter(tree.root, crate::page::PagePosition::root(levels));
    }
}
