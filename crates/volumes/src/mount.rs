//! Mounting: reads the headers and the space map's root, and replays intents.
//!
//! The space map is rebuilt by a walk of all block maps if it is damaged, or if the pool grows. That writes only to the
//! area of the space map, so a power cut just makes the next mount start over.

use crate::cache::BadPage;
use crate::error::{PoolFailure, VolumeError};
use crate::journal::Journal;
use crate::limits::{VOLUME_BOUNCE_BUFFERS, VOLUME_POOL_BLOCKS_MAX, VOLUME_REPLICAS_MAX};
use crate::live::{LiveVolume, VolumeEvent, VolumeState};
use crate::members::{MemberHeader, MemberState};
use crate::objects::DIRECTORY_READ_BLOCKS;
use crate::page::PagePosition;
use crate::page::{BLOCK_BYTES, BLOCK_SECTORS, BlockPointer};
use crate::reaper::Reaper;
use crate::ref_counts::{CountsMiss, SPACE_BUFFERS};
use crate::row::{JournalRow, PoolOrigin, PoolRow, RowError, SpaceMapRow};
use crate::scrub::Scrub;
use crate::space_map::{SpaceEntry, SpaceLayout};
use crate::table::TreeRoot;
use crate::transfers::{CompletedTransfer, TransferPurpose};
use crate::walk::{PageCursor, TreeItem, TreeWalk};
use crate::{BlockPool, Phase, Volumes};
use alloc::vec::Vec;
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
    /// The origin of a pool that is created on this disk.
    pub origin: PoolOrigin,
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
    /// The ids of the snapshots in whose maps the last count has met a lost page. A page that several trees share is
    /// blamed on the first one, and volumes come before snapshots.
    pub damaged_snapshots: Vec<u32>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Stage {
    #[default]
    Reading,
    Writing,
    /// Reading the root of the space map.
    Loading,
    /// Waiting for all transfers to end, before the space map is rebuilt.
    Draining,
    Counting,
    Replaying,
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
            Phase::Mounting | Phase::Rebuilding | Phase::Ready => {
                return Err(VolumeError::Mounting);
            }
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
        if pool
            .table
            .pool()
            .is_some_and(|it| u64::from(it.blocks) > found)
        {
            return Err(PoolFailure::WrongPool);
        }

        pool.members.durably_stale = pool.table.pool().map_or(0, |row| row.stale);
        for (member, location) in locations.iter().enumerate() {
            if let Some(location) = location {
                pool.members
                    .set(member, location.region, MemberState::Healthy);
            }
        }

        if pool.table.pool().is_none() {
            let created = pool.create_pool(new_id, usable_blocks(found), locations);
            created.map_err(PoolFailure::Row)?;
        }

        let Some(space_map) = pool.table.space_map() else {
            return Err(PoolFailure::Row(RowError::Inconsistent));
        };
        let layout = SpaceLayout {
            blocks: pool.table.pool().map_or(0, |row| row.blocks),
            area: space_map.area,
        };
        if !layout.is_valid() {
            return Err(PoolFailure::Row(RowError::Inconsistent));
        }
        pool.counts.open(layout, space_map.root);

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
        while self.pool.cache.needs_memory() {
            self.pool.cache.add(take(BLOCK_BYTES)?);
        }
        while self.pool.counts.buffers.len() < SPACE_BUFFERS {
            self.pool.counts.buffers.push(take(BLOCK_BYTES)?);
        }
        if self.objects.needs_memory() {
            self.objects.buffer = Some(take(DIRECTORY_READ_BLOCKS * BLOCK_BYTES)?);
        }
        while self.commands.needs_memory() {
            self.commands.add_buffer(take(BLOCK_BYTES)?);
        }
        while self.pool.bounce_buffers.len() < VOLUME_BOUNCE_BUFFERS {
            self.pool.bounce_buffers.push(take(BLOCK_BYTES)?);
        }
        Ok(())
    }
}

/// The number of blocks that a pool can use of a region with `blocks` blocks.
fn usable_blocks(blocks: u64) -> u32 {
    blocks.min(VOLUME_POOL_BLOCKS_MAX as u64) as u32
}

impl BlockPool {
    fn create_pool(
        &mut self,
        id: u64,
        blocks: u32,
        locations: &MemberLocations,
    ) -> Result<(), RowError> {
        let members = locations.iter().flatten().count();
        let pool = PoolRow {
            id,
            blocks,
            members: members as u8,
            stale: 0,
            last_id: 0,
            disks: locations.map(|location| location.map_or(0, |location| location.journal)),
            origin: locations[0].map(|it| it.origin).unwrap_or_default(),
        };
        self.table.apply(JournalRow::Pool(pool))?;
        let root = SpaceEntry::default();
        self.table
            .apply(JournalRow::SpaceMap(SpaceMapRow { area: 1, root }))?;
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
        } else if completed.spec.operation == DiskOperation::Read && completed.result.is_ok() {
            // A disk has answered `probe_before_commit`.
            pool.open.is_commit_requested |= pool.open.has_changes();
        }
        pool.bounce_buffers.extend(completed.buffer);
    }

    pub(crate) fn advance(
        &mut self,
        pool: &mut BlockPool,
        scrub: &mut Scrub,
        journal: &mut dyn Journal,
    ) -> bool {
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
                self.stage = Stage::Loading;
                pool.load_table();
                *scrub = Scrub::new();
                true
            }
            Stage::Loading if !pool.counts.is_valid() || pool.grown_layout().is_some() => {
                self.stage = Stage::Draining;
                true
            }
            Stage::Loading => match pool.counts.load_root() {
                Ok(dropped) => {
                    pool.reaper = Reaper::resume(dropped);
                    self.stage = Stage::Replaying;
                    true
                }
                Err(CountsMiss) => !pool.counts.is_valid(),
            },
            Stage::Draining if !pool.transfers.is_idle() => false,
            Stage::Draining => {
                self.stage = Stage::Counting;
                self.damaged_snapshots.clear();
                match pool.grown_layout() {
                    None if pool.counts.is_valid() => self.stage = Stage::Replaying,
                    layout => pool.begin_counting(layout.unwrap_or(pool.counts.layout()), scrub),
                }
                true
            }
            Stage::Counting if !pool.counts.is_valid() => {
                pool.fail(PoolFailure::SpaceMap);
                true
            }
            Stage::Counting => self.advance_counting(pool),
            Stage::Replaying => self.advance_replay(pool, scrub, journal),
        }
    }

    fn advance_replay(
        &mut self,
        pool: &mut BlockPool,
        scrub: &mut Scrub,
        journal: &mut dyn Journal,
    ) -> bool {
        // A read-only pool keeps its intents until the next recount.
        if pool.unreplayed().is_empty() || pool.lost_pages > 0 {
            pool.end_mount(scrub);
            return true;
        }
        if pool.advance_commit(journal) || pool.replay_intents() || pool.lost_pages > 0 {
            return true;
        }
        if !pool.commit.is_idle() {
            return false;
        }
        let is_recount_due = pool.is_recount_due();
        pool.open.is_commit_requested |= is_recount_due;
        if pool.is_commit_due() {
            pool.seal(|_| {});
            return true;
        }
        if is_recount_due {
            self.stage = Stage::Draining;
            self.root = 0;
        }
        is_recount_due
    }

    /// Checks the headers, and marks members that cannot be trusted as stale.
    fn validate_members(&mut self, pool: &mut BlockPool) -> Result<(), PoolFailure> {
        let headers = &self.headers;
        let row = pool.table.pool().cloned().ok_or(PoolFailure::NoMember)?;
        if pool.table.generation() == 0 {
            // Nothing has been committed yet, so any headers belong to an earlier pool.
            return Ok(());
        }
        let is_ours = |header: &MemberHeader| header.pool == row.id && header.member < row.members;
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
        let headers = self.headers;
        let id = pool.table.pool().map(|row| row.id);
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
    fn advance_counting(&mut self, pool: &mut BlockPool) -> bool {
        if !pool.counts.is_written() {
            return pool.counts.write_sealed(&mut pool.transfers, &pool.members);
        }
        for _ in 0..ENTRIES_PER_STEP {
            if pool.counts.is_large() {
                pool.counts.seal(Vec::new());
                return true;
            }
            if self.walk.is_done() && TreeRoot::at(self.root).is_none() {
                if pool.counts.has_deltas() {
                    pool.counts.seal(Vec::new());
                } else {
                    pool.end_counting();
                    self.stage = Stage::Replaying;
                }
                return true;
            }
            if self.count_next(pool) != Ok(true) {
                return false;
            }
        }
        true
    }

    /// Counts one reference. Returns `false` if it has to wait.
    fn count_next(&mut self, pool: &mut BlockPool) -> Result<bool, CountsMiss> {
        if self.walk.is_done() {
            let found = TreeRoot::at(self.root).and_then(|root| pool.table.tree(root));
            if let Some((tree, levels)) = found.filter(|(tree, _)| !tree.root.is_none()) {
                self.count_page(pool, tree.root, PagePosition::root(levels))?;
            }
            self.root += 1;
            return Ok(true);
        }

        match self.walk.next(&mut pool.cache) {
            Ok(TreeItem::Data(pointer, _)) => pool.counts.increment(pointer.block),
            Ok(TreeItem::Page(pointer, position)) => {
                let result = self.count_page(pool, pointer, position);
                result.inspect_err(|_| self.walk.step_back())?;
            }
            Ok(TreeItem::PageEnd(..) | TreeItem::End) => {}
            Err(_) if pool.retry.is_waiting() => return Ok(false),
            Err(miss) => {
                let fetched = pool.fetch_for(&self.walk, miss, IoPriority::DEFAULT);
                let Err((position, bad)) = fetched else {
                    return Ok(false);
                };
                match bad.transient_error() {
                    Some(error) => {
                        pool.cache.clear_errors();
                        pool.retry_later(error);
                    }
                    None => self.on_lost_page(pool, position, bad),
                }
            }
        }
        Ok(true)
    }

    /// Counts a reference to a page. Only the first one descends into it.
    fn count_page(
        &mut self,
        pool: &mut BlockPool,
        pointer: BlockPointer,
        position: PagePosition,
    ) -> Result<(), CountsMiss> {
        if pool.counts.count(pointer.block)? == 0 {
            pool.counts.map_pages += 1;
            self.walk.enter(pointer, position);
        }
        pool.counts.increment(pointer.block);
        Ok(())
    }

    fn on_lost_page(&mut self, pool: &mut BlockPool, position: PagePosition, bad: BadPage) {
        pool.lost_pages += 1;
        let root = TreeRoot::at(self.root - 1);
        let pointer = self.walk.leave();
        pool.last_lost_page = pointer.map(|it| PageCursor::new(it, position));
        let at = pointer.map_or(0, |it| it.block);
        let damage = pool.damage(position.blocks(), at, bad.member, bad.kind);
        if let Some(TreeRoot::Volume(slot)) = root
            && let Some(live) = &mut pool.live[slot]
        {
            live.transition(VolumeEvent::Damage);
            live.is_damaged = true;
            live.last_damage = Some(damage);
            pool.open.changed_flags.insert(slot);
        }

        if let Some(TreeRoot::Snapshot(slot)) = root
            && let Some(row) = pool.table.snapshot(slot)
            && !self.damaged_snapshots.contains(&row.id)
        {
            self.damaged_snapshots.push(row.id);
        }
    }

    /// Starts to rebuild the space map of a mounted pool. All changes must be durable.
    pub(crate) fn recount(&mut self, pool: &mut BlockPool) {
        pool.phase = Phase::Rebuilding;
        *self = Self {
            stage: Stage::Draining,
            ..Self::default()
        };
    }
}

impl BlockPool {
    fn load_table(&mut self) {
        let generation = self.table.generation();
        self.open.generation = generation + 1;
        self.commit.reset(generation);
        self.commit.sequence = self.table.sequence();
        self.live.clear();
        self.leftovers.clear();
        for intent in self.table.intents() {
            self.counts.reserve(intent.pool_block);
        }
        for (slot, row) in self.table.volumes() {
            self.live.resize_with(slot, || None);
            let mut live = LiveVolume::new(row, VolumeState::Initializing);
            live.growth = self.table.growth_of(row);
            self.live.push(Some(live));
            if row.owner.is_temporary() {
                self.leftovers.push(self.handle(slot, row.id));
            }
        }
    }

    /// Whether the space map of a mounted pool has to be rebuilt.
    pub(crate) fn is_recount_due(&self) -> bool {
        !self.counts.is_valid() && (self.lost_pages == 0 || self.needs_recount)
    }

    /// The layout that fills the members' regions, if it is larger. A missing member might be too small for it.
    fn grown_layout(&self) -> Option<SpaceLayout> {
        let layout = self.counts.layout();
        let mut blocks = u64::MAX;
        for member in 0..usize::from(self.table.pool()?.members) {
            blocks = blocks.min(self.members.get(member).region?.sectors / BLOCK_SECTORS);
        }
        layout.grown_to(usable_blocks(blocks))
    }

    fn begin_counting(&mut self, layout: SpaceLayout, scrub: &mut Scrub) {
        self.counts.clear(layout);
        // A new pool has nothing to count.
        self.rebuilds += u64::from(self.table.generation() > 0);
        scrub.interrupt(self);
        self.reaper = Reaper::default();
        self.lost_blocks = Default::default();
        self.cache.clear_errors();
        self.lost_pages = 0;
        self.last_lost_page = None;
        self.needs_recount = false;
    }

    fn end_counting(&mut self) {
        if self.lost_pages > 0 {
            self.counts.invalidate();
        }
        // Record the new size and the new space map together.
        self.open.touch_pool(self.now);
    }

    fn end_mount(&mut self, scrub: &mut Scrub) {
        let is_degraded = self.is_degraded();
        for live in self.live.iter_mut().flatten() {
            let event = if live.is_damaged || is_degraded {
                VolumeEvent::Damage
            } else {
                VolumeEvent::Counted
            };
            live.transition(event);
            self.needs_recheck |= live.awaits_repair();
        }
        self.phase = Phase::Ready;
        self.has_damage_news = true;
        if self.members.first_stale().is_some() {
            scrub.request_resync(self);
        }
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
        pool.blocks = self.counts.blocks();
        pool.stale = self.stale_members();
        Some(pool)
    }
}
