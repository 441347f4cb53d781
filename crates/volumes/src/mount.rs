//! Mounting: reads the headers, then walks all maps to count references.

use crate::cache::BadPage;
use crate::error::{PoolFailure, VolumeError};
use crate::limits::{VOLUME_BOUNCES, VOLUME_POOL_BLOCKS_MAX, VOLUME_REPLICAS_MAX};
use crate::live::{LiveVolume, VolumeEvent, VolumeState};
use crate::members::{MemberHeader, MemberState, PoolMembers};
use crate::objects::DIRECTORY_READ_BLOCKS;
use crate::page::PagePosition;
use crate::page::{BLOCK_BYTES, BLOCK_SECTORS};
use crate::ref_counts::CHUNK_BYTES;
use crate::row::PoolRow;
use crate::scrub::Scrub;
use crate::table::TreeRoot;
use crate::transfers::{CompletedTransfer, TransferPurpose};
use crate::walk::{TreeItem, TreeWalk};
use crate::{BlockPool, Phase, Volumes};
use rayos_base::disk::DiskOperation;
use rayos_base::time::Instant;
use rayos_block::region::DiskRegion;
use rayos_block::{IoMemory, IoPriority};

/// The maximum number of map entries visited in one step.
const ENTRIES_PER_STEP: usize = 2048;
/// The minimum number of blocks in a pool. This is enough for the map pages of two transactions and some data.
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

#[derive(Default)]
pub(crate) struct MountProgress {
    stage: Stage,
    headers: [Option<MemberHeader>; VOLUME_REPLICAS_MAX],
    waiting: usize,
    /// Index of the next root to walk.
    root: usize,
    walk: TreeWalk,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Stage {
    #[default]
    Reading,
    Writing,
    Counting,
}

impl Volumes {
    /// Starts mounting the pool that was replayed from the journal. If the journal held no pool, creates one with id
    /// `new_id`.
    pub fn mount(
        &mut self,
        now: Instant,
        locations: &MemberLocations,
        new_id: u64,
        memory: &mut dyn IoMemory,
    ) -> Result<(), VolumeError> {
        match &self.pool.phase {
            Phase::Unmounted => {}
            Phase::Failed(failure) => return Err(VolumeError::PoolFailed(*failure)),
            Phase::Mounting | Phase::Ready => return Err(VolumeError::Mounting),
        }
        self.pool.now = now;
        let result = self.begin_mount(locations, new_id, memory);
        if let Err(failure) = result {
            self.pool.fail(failure);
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
        let pool = &mut self.pool;
        let usable = found.min(VOLUME_POOL_BLOCKS_MAX as u64) as u32;
        let wanted = pool.table.pool().map_or(usable, |row| row.blocks);
        if u64::from(wanted) > found {
            return Err(PoolFailure::WrongPool);
        }
        let counted = pool
            .counts
            .init(wanted, &mut || memory.take_buffer(CHUNK_BYTES));
        match pool.table.pool() {
            Some(row) if counted < row.blocks => return Err(PoolFailure::Memory),
            None if u64::from(counted) < BLOCKS_MIN => return Err(PoolFailure::Memory),
            _ => {}
        }
        pool.members = PoolMembers::default();
        for (member, location) in locations.iter().enumerate() {
            if let Some(location) = location {
                pool.members
                    .set(member, location.region, MemberState::Healthy);
            }
        }
        if pool.table.pool().is_none() {
            pool.create_pool(new_id, locations)?;
        }
        pool.phase = Phase::Mounting;
        self.mount = MountProgress::default();
        for (member, location) in locations.iter().enumerate() {
            if location.is_some() {
                self.mount.waiting += usize::from(pool.begin_header(member, DiskOperation::Read));
            }
        }
        Ok(())
    }

    fn allocate_buffers(&mut self, memory: &mut dyn IoMemory) -> Result<(), PoolFailure> {
        let mut take = |bytes| memory.take_buffer(bytes).ok_or(PoolFailure::Memory);
        while !self.pool.cache.is_complete() {
            self.pool.cache.add(take(BLOCK_BYTES)?);
        }
        if self.objects.needs_memory() {
            self.objects.buffer = Some(take(DIRECTORY_READ_BLOCKS * BLOCK_BYTES)?);
        }
        while self.commands.needs_memory() {
            self.commands.add_buffer(take(BLOCK_BYTES)?);
        }
        while self.pool.bounce_buffers.len() < VOLUME_BOUNCES {
            self.pool.bounce_buffers.push(take(BLOCK_BYTES)?);
        }
        Ok(())
    }
}

impl BlockPool {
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

    /// Reads or writes a member's header. Returns `false` if there is no buffer.
    pub(crate) fn begin_header(&mut self, member: usize, operation: DiskOperation) -> bool {
        let Some(mut buffer) = self.bounce_buffers.pop() else {
            return false;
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
        let spec = TransferPurpose::Header(member).spec(operation, 0, IoPriority::URGENT);
        self.transfers.start_on(spec, Some(buffer), member);
        true
    }
}

impl MountProgress {
    pub(crate) fn on_header(
        &mut self,
        pool: &mut BlockPool,
        member: usize,
        completed: CompletedTransfer,
    ) {
        if pool.phase == Phase::Mounting {
            self.waiting -= 1;
            let bytes = completed.buffer.as_ref().map(|buffer| buffer.bytes());
            match (completed.result, self.stage) {
                (Ok(()), Stage::Reading) => {
                    self.headers[member] = bytes.and_then(MemberHeader::parse);
                }
                (Ok(()), _) => {}
                (Err(_), _) => pool.members.set_state(member, MemberState::Stale),
            }
        }
        pool.bounce_buffers.extend(completed.buffer);
    }

    pub(crate) fn advance(&mut self, pool: &mut BlockPool, scrub: &mut Scrub) -> bool {
        match self.stage {
            Stage::Reading | Stage::Writing if self.waiting > 0 => false,
            Stage::Reading => {
                self.stage = Stage::Writing;
                match self.validate_members(pool) {
                    Ok(()) if pool.members.healthy().count() == 0 => {
                        pool.fail(PoolFailure::NoMember)
                    }
                    Ok(()) => self.write_headers(pool),
                    Err(failure) => pool.fail(failure),
                }
                true
            }
            Stage::Writing => {
                self.stage = Stage::Counting;
                pool.begin_counting();
                *scrub = Scrub::new();
                true
            }
            Stage::Counting => self.advance_counting(pool, scrub),
        }
    }

    /// Checks the headers, and marks members that cannot be trusted as stale.
    fn validate_members(&mut self, pool: &mut BlockPool) -> Result<(), PoolFailure> {
        let headers = &self.headers;
        let row = pool.table.pool().cloned().ok_or(PoolFailure::NoMember)?;
        if pool.table.generation() == 0 {
            // Nothing has been committed yet, so any headers belong to an earlier pool.
            return Ok(());
        }
        let is_ours = |header: &MemberHeader| {
            header.pool == row.id && header.blocks == row.blocks && header.member < row.members
        };
        if headers.iter().flatten().count() > 0 && !headers.iter().flatten().any(is_ours) {
            return Err(PoolFailure::WrongPool);
        }
        for (index, header) in headers.iter().enumerate() {
            let is_expected = header
                .as_ref()
                .is_some_and(|header| is_ours(header) && usize::from(header.member) == index);
            // If the pool has only one disk, trust it even if its header is damaged. The maps are verified anyway.
            let is_trusted = is_expected || row.members == 1;
            let is_stale = row.stale >> index & 1 != 0;
            if pool.members.state(index) == MemberState::Healthy && (is_stale || !is_trusted) {
                pool.members.set_state(index, MemberState::Stale);
            }
        }
        Ok(())
    }

    /// Rewrites missing or damaged headers.
    fn write_headers(&mut self, pool: &mut BlockPool) {
        let (headers, id) = (self.headers, pool.table.pool().map(|row| row.id));
        for member in 0..VOLUME_REPLICAS_MAX {
            let is_written = headers
                .iter()
                .flatten()
                .any(|header| usize::from(header.member) == member && Some(header.pool) == id);
            if !is_written && pool.members.healthy().any(|healthy| healthy == member) {
                self.waiting += usize::from(pool.begin_header(member, DiskOperation::Write));
            }
        }
    }

    /// Runs one step of reference counting. Returns whether more can be done immediately.
    fn advance_counting(&mut self, pool: &mut BlockPool, scrub: &mut Scrub) -> bool {
        for _ in 0..ENTRIES_PER_STEP {
            if self.walk.is_done() {
                let Some(root) = TreeRoot::at(self.root) else {
                    pool.end_mount();
                    scrub.request_resync(pool);
                    return true;
                };
                self.root += 1;
                // Descend into a shared tree only on the first reference to it.
                if let Some((tree, levels)) = pool.table.tree(root)
                    && !tree.root.is_none()
                    && pool.counts.increment(tree.root.block) == 1
                {
                    self.walk.enter(tree.root, PagePosition::root(levels));
                }
                continue;
            }
            match self.walk.next(&mut pool.cache) {
                Ok(TreeItem::Data(pointer, _)) => drop(pool.counts.increment(pointer.block)),
                Ok(TreeItem::Page(pointer, position)) => {
                    if pool.counts.increment(pointer.block) == 1 {
                        self.walk.enter(pointer, position);
                    }
                }
                Ok(TreeItem::PageEnd(..) | TreeItem::End) => {}
                Err(miss) => match pool.fetch_for(&self.walk, miss, IoPriority::DEFAULT) {
                    Ok(()) => return false,
                    Err((position, bad)) => match bad.transient_error() {
                        Some(error) => {
                            pool.fail(PoolFailure::Disk(error));
                            return false;
                        }
                        None => self.on_lost_page(pool, position, bad),
                    },
                },
            }
        }
        true
    }

    fn on_lost_page(&mut self, pool: &mut BlockPool, position: PagePosition, bad: BadPage) {
        pool.lost_pages += 1;
        let root = TreeRoot::at(self.root - 1);
        let at = self.walk.leave().map_or(0, |pointer| pointer.block);
        let damage = pool.damage(position.first, at, bad.member, bad.kind);
        if let Some(TreeRoot::Volume(slot)) = root
            && let Some(live) = &mut pool.live[slot]
        {
            live.transition(VolumeEvent::Damage);
            live.is_damaged = true;
            live.last_damage = Some(damage);
        }
    }

    /// Rebuilds the reference counts after a deletion that may have removed the lost map pages.
    pub(crate) fn recount(&mut self, pool: &mut BlockPool) {
        let blocks = pool.counts.blocks();
        pool.counts.init(blocks, &mut || None);
        pool.phase = Phase::Mounting;
        *self = Self {
            stage: Stage::Writing,
            ..Self::default()
        };
    }
}

impl BlockPool {
    fn begin_counting(&mut self) {
        let generation = self.table.generation();
        self.open.generation = generation + 1;
        self.commit.reset(generation);
        self.reaper.reset();
        self.lost_blocks = Default::default();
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
