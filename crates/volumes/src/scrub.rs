//! Walks all used blocks to count them, verify them or resync a member.
//!
//! A tree is pinned during its walk, like an in-memory snapshot, so concurrent writes cannot reuse its blocks.
//! Snapshots are walked first, oldest first. A tree skips the blocks that are no newer than its parent snapshot,
//! because it shares them with that snapshot. A fork may be written, so births do not tell what it shares: it skips the
//! pointers that an older volume of its family has too. The space map is verified and repaired by rewriting it.
//!
//! A recheck is a scrub of only the damaged volumes, each up to its first loss. It follows changes to one that awaits repair.
//!
//! Limits: one walk at a time, with `JOBS` blocks in flight.

use crate::error::{DamageKind, VolumeDamage};
use crate::live::VolumeEvent;
use crate::members::MemberState;
use crate::page::{BlockPointer, PagePosition};
use crate::ref_counts::CountsMiss;
use crate::table::TreeRoot;
use crate::transfers::{CompletedTransfer, TransferPurpose, TransferSpec};
use crate::tree::{TreeMiss, is_on_path};
use crate::walk::{PageCursor, TreeItem, TreeWalk};
use crate::{BlockPool, Phase, VolumeId, VolumeName};
use alloc::collections::BTreeSet;
use core::ops::Range;
use rayos_base::disk::DiskOperation;
use rayos_base::sorted::SortedMap;
use rayos_base::time::{Duration, Instant};
use rayos_block::IoPriority;

const JOBS: usize = 8;
/// The maximum number of map entries visited in one step.
const ENTRIES_PER_STEP: usize = 512;
/// The number of bounce buffers that a scrub leaves free for requests.
const SPARE_BOUNCES: usize = 8;
const SPARE_TRANSFERS: usize = 48;
pub(crate) const DAMAGES_SHOWN: usize = 16;
/// The minimum interval between two walks that count blocks, or two rechecks.
const COUNT_INTERVAL: Duration = Duration::from_secs(10);
/// After such a walk, the next one waits at least this many times as long as it took.
const COUNT_PAUSE_FACTOR: u64 = 10;
/// The number of lost blocks that a scrub remembers, to count each once even if several trees share it.
const LOST_REMEMBERED_MAX: usize = 1024;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ScrubMode {
    /// Counts the blocks that each volume or snapshot does not share with any other. Reads only the maps.
    Count,
    /// Reads every block from every member.
    Check,
    /// Writes every block to this member.
    Resync(usize),
}

#[derive(Clone, Copy, Debug)]
pub struct ScrubProgress {
    pub mode: ScrubMode,
    pub ended_at: Option<Instant>,
    pub checked: u64,
    /// The number of blocks that have no readable, intact copy.
    pub lost: u64,
    /// The number of blocks that were rewritten on a member.
    pub repaired: u64,
}

/// A block with no intact copy.
#[derive(Clone, Debug)]
pub struct LostBlock {
    /// The name of the volume or snapshot that contains the block.
    pub name: VolumeName,
    pub damage: VolumeDamage,
}

pub(crate) struct ScrubRun {
    pub progress: ScrubProgress,
    is_recheck: bool,
    /// The table's generation when the walk began.
    generation: u64,
    started_at: Instant,
    /// The block from which the space map is still to be rewritten.
    space_cursor: Option<u32>,
    /// The ids of the last snapshot and the last volume whose walks have begun.
    last_snapshot: u32,
    last_volume: u32,
    tree: Option<ScrubTree>,
    walk: TreeWalk,
    is_pin_requested: bool,
    pub jobs: [Option<ScrubJob>; JOBS],
    lost: BTreeSet<u32>,
    /// Whether a block that is not in `lost` may be lost too.
    has_unlisted_losses: bool,
    /// The number of blocks exclusive to each volume and snapshot, by id.
    exclusive_blocks: SortedMap<u32, u64>,
}

/// The tree that is being walked.
#[derive(Clone, Copy)]
struct ScrubTree {
    root: TreeRoot,
    id: u32,
    /// The root page, until it is visited.
    top: Option<PageCursor>,
    /// The tree is on disk once this generation is durable.
    since: u64,
    /// Blocks of this generation or an earlier one were visited with the parent snapshot.
    inherited: u64,
    /// Volumes that were walked before. Each of their blocks was visited then, or has been written since.
    relatives: [Option<VolumeId>; 2],
    /// Whether no block of the tree was found to be lost.
    is_intact: bool,
}

pub(crate) struct Scrub {
    run: Option<ScrubRun>,
    requested: Option<ScrubMode>,
    pub last: Option<ScrubProgress>,
    exclusive_blocks: SortedMap<u32, u64>,
    /// Generation for which the counts are valid.
    counted: Option<u64>,
    /// The earliest time for the next walk that counts blocks.
    count_at: Instant,
    recheck_at: Instant,
}

impl Scrub {
    pub(crate) fn new() -> Self {
        Self {
            run: None,
            requested: None,
            last: None,
            exclusive_blocks: SortedMap::new(),
            counted: None,
            count_at: Instant::ZERO + COUNT_INTERVAL,
            recheck_at: Instant::ZERO,
        }
    }

    /// Makes the running walk start over, because the space map is rebuilt. It must have no transfers.
    pub(crate) fn interrupt(&mut self, pool: &mut BlockPool) {
        let scrub = self.run.take().filter(|run| !run.is_recheck);
        match scrub.map(|run| run.progress.mode) {
            Some(ScrubMode::Check) => self.requested = Some(ScrubMode::Check),
            Some(ScrubMode::Resync(to)) if pool.members.state(to) == MemberState::Resyncing => {
                pool.members.set_state(to, MemberState::Stale);
            }
            _ => {}
        }
    }

    pub(crate) const fn is_idle(&self) -> bool {
        self.run.is_none()
    }

    /// Progress of the running walk.
    pub(crate) fn progress(&self) -> Option<ScrubProgress> {
        self.run.as_ref().map(|run| run.progress)
    }

    /// Returns the number of blocks that only the volume or snapshot `id` uses, or `None` if there is no up-to-date
    /// count.
    pub(crate) fn exclusive_blocks(&self, id: u32, generation: u64) -> Option<u64> {
        let blocks = self.exclusive_blocks.get(&id).copied();
        blocks.filter(|_| self.counted == Some(generation))
    }

    /// Starts verifying all blocks, or a resync if a member is stale.
    pub(crate) fn start(&mut self, pool: &BlockPool) -> Result<(), crate::VolumeError> {
        pool.check_ready()?;
        if !self.is_over() {
            return Err(crate::VolumeError::Scrubbing);
        }
        self.request_resync(pool);
        self.requested.get_or_insert(ScrubMode::Check);
        Ok(())
    }

    /// Returns `true` unless a scrub is requested or running. Counting and rechecking are not scrubs.
    pub(crate) fn is_over(&self) -> bool {
        let is_scrub = |run: &ScrubRun| run.progress.mode != ScrubMode::Count && !run.is_recheck;
        self.requested.is_none() && !self.run.as_ref().is_some_and(is_scrub)
    }

    pub(crate) fn request_resync(&mut self, pool: &BlockPool) {
        self.requested = pool.members.first_stale().map(ScrubMode::Resync);
    }

    /// Returns when blocks should next be counted. Returns `None` while the pool is serving requests, committing or
    /// freeing trees.
    pub(crate) fn next_deadline(&self, pool: &BlockPool, has_requests: bool) -> Option<Instant> {
        let is_old = self.counted != Some(pool.table.generation());
        let waits = is_old && self.is_idle() && pool.phase == Phase::Ready && pool.lost_pages == 0;
        (waits && pool.is_idle() && !has_requests).then_some(self.count_at)
    }

    /// Returns when the next recheck is due. Only a healthy pool clears damage.
    pub(crate) fn recheck_deadline(&self, pool: &BlockPool) -> Option<Instant> {
        if !pool.needs_recheck || !self.is_idle() || pool.is_unmounting {
            return None;
        }
        let is_healthy = pool.phase == Phase::Ready && pool.lost_pages == 0 && !pool.is_degraded();
        is_healthy.then_some(self.recheck_at)
    }

    pub(crate) fn advance(&mut self, pool: &mut BlockPool, has_requests: bool) -> bool {
        let Some(run) = &mut self.run else {
            return self.maybe_begin(pool, has_requests);
        };

        let is_outdated = !run.is_current(pool) || self.requested.is_some() || pool.is_unmounting;
        if run.progress.mode == ScrubMode::Count && is_outdated {
            self.end(pool, false);
            return true;
        }
        if run.is_recheck && (self.requested.is_some() || pool.is_unmounting) {
            // Give way, and start over later.
            run.abandon_tree();
            run.last_volume = u32::MAX;
            pool.needs_recheck = true;
        }

        (0..JOBS).for_each(|at| run.submit_job(pool, at));
        if let Some(tree) = run.tree {
            return pool.commit.durable >= tree.since && run.advance_walk(pool);
        }

        match (run.next_root(pool), run.space_cursor) {
            (Some((root, ..)), _) => run.pin_next_root(pool, root),
            (None, Some(cursor)) => run.rewrite_space_map(pool, cursor),
            (None, None) => {
                if let ScrubMode::Resync(member) = run.progress.mode
                    && pool.members.state(member) == MemberState::Resyncing
                    && pool.members.get(member).lacks_logs
                {
                    return false;
                }
                self.end(pool, true);
                true
            }
        }
    }

    pub(crate) fn on_io(&mut self, pool: &mut BlockPool, job: usize, completed: CompletedTransfer) {
        let run = invariant!(some self.run.as_mut(), "a walk outlives its jobs");
        run.on_scrubbed(pool, job, completed);
    }

    /// Pins the next tree if requested. Called after a seal, when the table is up to date.
    pub(crate) fn maybe_pin_root(&mut self, pool: &mut BlockPool) {
        // A tree that the walk has not reached may have moved to a volume that it has passed.
        if let Some(id) = pool.replaced_id.take()
            && let Some(run) = &mut self.run
        {
            run.last_volume = run.last_volume.min(id - 1);
        }
        if let Some(run) = &mut self.run
            && run.is_pin_requested
        {
            run.is_pin_requested = false;
            run.pin_root(pool);
        }
    }

    fn maybe_begin(&mut self, pool: &mut BlockPool, has_requests: bool) -> bool {
        let deadline = self.next_deadline(pool, has_requests);
        let has_capacity = pool.bounce_buffers.len() > SPARE_BOUNCES && pool.transfers.space() > 0;
        let is_recheck_due = self.recheck_deadline(pool).is_some_and(|at| at <= pool.now);
        let is_recheck = is_recheck_due && self.requested.is_none();
        let mode = match self.requested.take_if(|_| has_capacity) {
            Some(mode) => mode,
            None if !has_capacity => return false,
            None if is_recheck => ScrubMode::Check,
            None if deadline.is_some_and(|at| at <= pool.now) => ScrubMode::Count,
            None => return false,
        };

        pool.cache.clear_errors();
        if let ScrubMode::Resync(member) = mode {
            pool.members.set_state(member, MemberState::Resyncing);
            pool.members.resync_count += 1;
            pool.begin_header(member, DiskOperation::Write);
        }
        pool.needs_recheck &= !is_recheck;
        self.counted = None;

        self.run = Some(ScrubRun {
            progress: ScrubProgress {
                mode,
                ended_at: None,
                checked: 0,
                lost: 0,
                repaired: 0,
            },
            generation: pool.table.generation(),
            is_recheck,
            started_at: pool.now,
            space_cursor: (mode != ScrubMode::Count && !is_recheck).then_some(0),
            last_snapshot: 0,
            last_volume: 0,
            tree: None,
            walk: TreeWalk::default(),
            is_pin_requested: false,
            jobs: [None; JOBS],
            lost: BTreeSet::new(),
            has_unlisted_losses: false,
            exclusive_blocks: SortedMap::new(),
        });
        true
    }
}

#[derive(Clone, Copy)]
pub(crate) struct ScrubJob {
    pub pointer: BlockPointer,
    /// Block number within the volume.
    pub block: u64,
    pub stage: ScrubJobStage,
    /// Whether a transfer has been started.
    pub is_submitted: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ScrubJobStage {
    /// Verifying this member's copy.
    Checking(usize),
    /// Reading from another member, because the given member's copy is bad.
    Repairing(usize),
    /// Reading a block in order to write it to this member.
    Reading(usize),
    Writing,
}

impl ScrubRun {
    /// Whether the pool has not changed since the walk began.
    fn is_current(&self, pool: &BlockPool) -> bool {
        self.generation == pool.table.generation() && !pool.open.has_changes()
    }

    /// Has the open transaction rewrite the next leaf of the space map. Returns whether there was progress.
    fn rewrite_space_map(&mut self, pool: &mut BlockPool, mut cursor: u32) -> bool {
        // A committing transaction writes its own pages, but may have begun before the member was added.
        if pool.counts.is_large() || pool.commit.durable < self.generation {
            return false;
        }
        let result = pool.counts.rewrite_next_leaf(&mut cursor);
        self.space_cursor = (result != Ok(false)).then_some(cursor);
        match result {
            Ok(true) => pool.open.touch(pool.now),
            Ok(false) => pool.open.is_commit_requested |= pool.open.has_changes(),
            Err(CountsMiss) => return false,
        }
        true
    }

    /// The next tree to walk, with its id and that of its parent snapshot. Ids only grow, so this also finds the
    /// snapshots and clones that were created during the walk.
    fn next_root(&self, pool: &BlockPool) -> Option<(TreeRoot, u32, u32)> {
        if self.is_recheck {
            let is_damaged = |slot: usize| pool.live[slot].as_ref().is_some_and(|it| it.is_damaged);
            let volumes = pool.table.volumes();
            let due = volumes.filter(|(slot, row)| row.id > self.last_volume && is_damaged(*slot));
            let (slot, row) = due.min_by_key(|(_, row)| row.id)?;
            return Some((TreeRoot::Volume(slot), row.id, 0));
        }
        if let Some((slot, row)) = pool.table.snapshot_after(self.last_snapshot) {
            return Some((TreeRoot::Snapshot(slot), row.id, row.parent));
        }
        let (slot, row) = pool.table.volume_after(self.last_volume)?;
        // After a loss, walk all of a volume to find out whether it is affected.
        let parent = match self.progress.lost {
            0 => row.latest_snapshot,
            _ => 0,
        };
        Some((TreeRoot::Volume(slot), row.id, parent))
    }

    fn pin_next_root(&mut self, pool: &mut BlockPool, root: TreeRoot) -> bool {
        let is_volume = matches!(root, TreeRoot::Volume(_));
        if is_volume && pool.open.has_changes() {
            let is_new = !core::mem::replace(&mut self.is_pin_requested, true);
            pool.open.is_commit_requested = true;
            return is_new;
        }
        self.pin_root(pool)
    }

    /// Begins the walk of the next tree. Returns `false` if it has to wait.
    fn pin_root(&mut self, pool: &mut BlockPool) -> bool {
        self.is_pin_requested = false;
        let Some((root, id, parent)) = self.next_root(pool).filter(|_| pool.reaper.has_space())
        else {
            return false;
        };

        let parent = pool.table.snapshot_with_id(parent);
        let inherited = parent.map_or(0, |row| row.tree.root.birth);
        match root {
            TreeRoot::Snapshot(_) => self.last_snapshot = id,
            TreeRoot::Volume(_) => self.last_volume = id,
        }
        self.exclusive_blocks.insert(id, 0);

        let Some((tree, levels)) = pool.table.tree(root).filter(|it| !it.0.root.is_none()) else {
            self.on_root_verified(pool, root, id);
            return true;
        };
        let top = PageCursor::new(tree.root, PagePosition::root(levels));
        // A walk that only counts ends at the first change, so it needs no reference.
        if self.progress.mode != ScrubMode::Count {
            pool.counts.increment(tree.root.block);
            pool.reaper.pinned = Some(top);
        }

        self.tree = Some(ScrubTree {
            root,
            id,
            top: Some(top),
            since: pool.table.generation(),
            inherited,
            relatives: self.relatives_of(pool, root).unwrap_or_default(),
            is_intact: true,
        });
        true
    }

    /// The previous and the first volume of a family: as a rule, the previous fork and the source of both.
    fn relatives_of(&self, pool: &BlockPool, root: TreeRoot) -> Option<[Option<VolumeId>; 2]> {
        let TreeRoot::Volume(slot) = root else {
            return None;
        };
        let own = pool.table.volume(slot)?;
        if own.family == own.id || self.progress.mode == ScrubMode::Count || self.is_recheck {
            return None;
        }
        let older = || {
            let volumes = pool.table.volumes();
            let older = volumes.filter(|(_, row)| row.family == own.family && row.id < own.id);
            older.map(|(slot, row)| pool.handle(slot, row.id))
        };
        Some([
            older().max_by_key(|it| it.id),
            older().min_by_key(|it| it.id),
        ])
    }

    /// Whether a block was found intact with one of the tree's relatives.
    fn was_visited(
        &self,
        pool: &mut BlockPool,
        tree: &ScrubTree,
        pointer: BlockPointer,
        block: u64,
    ) -> Result<bool, TreeMiss> {
        if self.has_unlisted_losses || self.lost.contains(&pointer.block) {
            return Ok(false);
        }
        for relative in tree.relatives.into_iter().flatten() {
            // A volume that was given another tree is walked again.
            let Some(live) = pool
                .live_of(relative)
                .filter(|it| it.id <= self.last_volume)
            else {
                continue;
            };
            let root = live.tree.root;
            let levels = live.levels;
            match is_on_path(&mut pool.cache, root, levels, block, pointer) {
                Ok(false) | Err(TreeMiss::Bad(..)) => {}
                result => return result,
            }
        }
        Ok(false)
    }

    fn advance_walk(&mut self, pool: &mut BlockPool) -> bool {
        for _ in 0..ENTRIES_PER_STEP {
            let is_checked = self.progress.mode != ScrubMode::Count;
            let has_capacity = self.jobs.iter().any(Option::is_none)
                && pool.bounce_buffers.len() > SPARE_BOUNCES
                && pool.transfers.space() > SPARE_TRANSFERS;
            let Some(tree) = self.tree.filter(|_| has_capacity || !is_checked) else {
                return false;
            };

            let item = match tree.top {
                Some(top) => Ok(TreeItem::Page(top.pointer, top.position)),
                None => self.walk.next(&mut pool.cache),
            };
            let visited = match item {
                Ok(TreeItem::Page(pointer, position)) => {
                    let visited = self.visit(pool, &tree, pointer, position.first);
                    if visited == Ok(true) {
                        self.walk.enter(pointer, position);
                    }
                    visited
                }
                Ok(TreeItem::Data(pointer, block)) => self.visit(pool, &tree, pointer, block),
                Ok(TreeItem::PageEnd(..)) => continue,
                Ok(TreeItem::End) => return self.maybe_leave_root(pool, tree),
                Err(miss) => match pool.fetch_for(&self.walk, miss, IoPriority::IDLE) {
                    Ok(()) => return false,
                    Err((position, bad)) => {
                        let at = self.walk.leave().map_or(0, |pointer| pointer.block);
                        self.on_lost(pool, position.blocks(), at, bad.member, bad.kind);
                        continue;
                    }
                },
            };

            if let Err(miss) = visited {
                if let TreeMiss::NotCached(pointer, position) = miss {
                    pool.fetch(pointer, position, IoPriority::IDLE);
                }
                self.walk.step_back();
                return false;
            }
            self.tree = Some(ScrubTree { top: None, ..tree });
        }
        true
    }

    /// Counts, checks or copies a block. Returns `false` if the blocks below it are to be skipped.
    fn visit(
        &mut self,
        pool: &mut BlockPool,
        tree: &ScrubTree,
        pointer: BlockPointer,
        block: u64,
    ) -> Result<bool, TreeMiss> {
        if pointer.birth <= tree.inherited {
            return Ok(false);
        }
        if self.was_visited(pool, tree, pointer, block)? {
            // After a loss, find out whether this tree is affected.
            return Ok(self.progress.lost > 0);
        }

        let first = pool.members.healthy().next().unwrap_or(0);
        let stage = match self.progress.mode {
            ScrubMode::Count => {
                let is_exclusive = pool.counts.count(pointer.block)? == 1;
                *self.exclusive_blocks.entry(tree.id).or_default() += u64::from(is_exclusive);
                self.progress.checked += 1;
                return Ok(is_exclusive);
            }
            ScrubMode::Check => ScrubJobStage::Checking(first),
            ScrubMode::Resync(to) => ScrubJobStage::Reading(to),
        };

        self.progress.checked += 1;
        let free = self.jobs.iter().position(Option::is_none);
        let at = invariant!(some free, "the walk waits for a free job");
        self.jobs[at] = Some(ScrubJob {
            pointer,
            block,
            stage,
            is_submitted: false,
        });
        self.submit_job(pool, at);
        Ok(true)
    }

    /// Skips the rest of the tree, which then does not count as verified.
    fn abandon_tree(&mut self) {
        self.walk = TreeWalk::default();
        if let Some(tree) = &mut self.tree {
            tree.top = None;
            tree.is_intact = false;
        }
    }

    /// Records a block with no intact copy.
    pub(crate) fn on_lost(
        &mut self,
        pool: &mut BlockPool,
        blocks: Range<u64>,
        at: u32,
        member: usize,
        kind: DamageKind,
    ) {
        let is_transient = kind.is_transient();
        if self.is_recheck {
            pool.needs_recheck |= is_transient;
            self.abandon_tree();
            return;
        }

        let damage = pool.damage(blocks, at, member, kind);
        self.progress.lost += u64::from(!self.lost.contains(&at));
        if self.lost.len() < LOST_REMEMBERED_MAX {
            self.lost.insert(at);
        } else {
            self.has_unlisted_losses = true;
        }

        let tree = invariant!(some self.tree.as_mut(), "a tree outlives its jobs");
        tree.is_intact = false;
        // If the disk was reset or unplugged, this pass fails, but the stored data may be intact.
        if is_transient {
            // A commit might fail now, which would stop the pool.
            self.space_cursor = None;
            self.has_unlisted_losses = true;
            return;
        }

        // The tree may have been deleted meanwhile.
        let name = pool.table.name_of_volume(tree.id);
        let name = name.or(pool.table.name_of_snapshot(tree.id));
        let exists = name.is_some();
        let name = name.cloned().unwrap_or_default();
        pool.lost_blocks.push(LostBlock { name, damage });
        if exists && let TreeRoot::Volume(slot) = tree.root {
            pool.record_damage(slot, damage);
            // The block may have been rewritten since the tree was pinned.
            pool.needs_recheck |= pool.live_mut(slot).awaits_repair();
        }
    }

    /// Unpins a fully walked tree once its jobs are done.
    fn maybe_leave_root(&mut self, pool: &mut BlockPool, tree: ScrubTree) -> bool {
        if self.jobs.iter().any(Option::is_some) {
            return false;
        }
        if let Some(pinned) = pool.reaper.pinned.take() {
            if pool.table.generation() == tree.since && !pool.open.has_changes() {
                // The pin is the only delta, and was never committed.
                pool.counts.forget_deltas()
            } else {
                pool.release_tree(pinned)
            }
        }
        self.tree = None;
        if tree.is_intact {
            self.on_root_verified(pool, tree.root, tree.id);
        }
        true
    }

    /// Clears a volume's damage after a clean scrub.
    fn on_root_verified(&self, pool: &mut BlockPool, root: TreeRoot, id: u32) {
        let is_degraded = pool.is_degraded() || pool.lost_pages > 0;
        if self.progress.mode == ScrubMode::Check
            && let TreeRoot::Volume(slot) = root
            && let Some(live) = &mut pool.live[slot]
            && live.id == id
            && live.is_damaged
            && !is_degraded
        {
            live.is_damaged = false;
            live.last_damage = None;
            live.transition(VolumeEvent::Repaired);
            pool.has_damage_news = true;
            pool.open.changed_flags.insert(slot);
            pool.open.touch(pool.now);
        }
    }

    /// Starts the read for a job's current stage.
    pub(crate) fn submit_job(&mut self, pool: &mut BlockPool, at: usize) {
        let Some(job) = self.jobs[at].as_mut().filter(|job| !job.is_submitted) else {
            return;
        };
        if pool.transfers.space() == 0 {
            return;
        }
        let Some(buffer) = pool.bounce_buffers.pop() else {
            return;
        };
        job.is_submitted = true;
        let job = *job;
        let spec = TransferPurpose::Scrub(at).spec(
            DiskOperation::Read,
            job.pointer.block,
            IoPriority::IDLE,
        );
        match job.stage {
            ScrubJobStage::Checking(member) => pool.transfers.start_on(spec, Some(buffer), member),
            ScrubJobStage::Repairing(bad) => {
                pool.transfers
                    .start_excluding(spec, Some(buffer), bad, &pool.members);
            }
            ScrubJobStage::Reading(_) | ScrubJobStage::Writing => {
                pool.transfers.start(spec, Some(buffer), &pool.members);
            }
        }
    }

    fn on_scrubbed(&mut self, pool: &mut BlockPool, at: usize, completed: CompletedTransfer) {
        let job = invariant!(some self.jobs[at], "a job outlives its transfer");
        if job.stage == ScrubJobStage::Writing {
            self.progress.repaired += u64::from(completed.result.is_ok());
            pool.bounce_buffers.extend(completed.buffer);
            self.jobs[at] = None;
            return;
        }

        let blocks = job.block..job.block + 1;
        let damage = completed.verify(job.pointer.crc).err();
        let damage = damage.filter(|it| *it != DamageKind::Poisoned);
        match (job.stage, damage) {
            (ScrubJobStage::Checking(member), None) => {
                pool.bounce_buffers.extend(completed.buffer);
                self.check_next_member(pool, at, member);
            }
            (ScrubJobStage::Checking(member), Some(damage)) => {
                pool.bounce_buffers.extend(completed.buffer);
                if pool.members.healthy().any(|other| other != member) {
                    self.advance_job(pool, at, ScrubJobStage::Repairing(member));
                } else if pool.repair_from_cache(job.pointer, member, damage) {
                    self.progress.repaired += 1;
                    self.jobs[at] = None;
                } else {
                    self.jobs[at] = None;
                    self.on_lost(pool, blocks, job.pointer.block, member, damage);
                }
            }
            (ScrubJobStage::Repairing(member), None) => {
                if let Some(buffer) = completed.buffer {
                    pool.repair(job.pointer, member, buffer);
                }
                self.progress.repaired += 1;
                self.check_next_member(pool, at, member);
            }
            (ScrubJobStage::Reading(member), None) => {
                let stage = ScrubJobStage::Writing;
                self.jobs[at] = Some(ScrubJob { stage, ..job });
                let spec = TransferSpec {
                    operation: DiskOperation::Write,
                    ..completed.spec
                };
                pool.transfers.start_on(spec, completed.buffer, member);
            }
            (_, Some(damage)) => {
                let member = completed.member;
                if let Err(completed) = pool.transfers.fail_over(completed, &pool.members) {
                    pool.bounce_buffers.extend(completed.buffer);
                    self.jobs[at] = None;
                    self.on_lost(pool, blocks, job.pointer.block, member, damage);
                }
            }
            (ScrubJobStage::Writing, None) => {}
        }
    }

    fn advance_job(&mut self, pool: &mut BlockPool, at: usize, stage: ScrubJobStage) {
        if let Some(job) = &mut self.jobs[at] {
            job.stage = stage;
            job.is_submitted = false;
        }
        self.submit_job(pool, at);
    }

    fn check_next_member(&mut self, pool: &mut BlockPool, at: usize, member: usize) {
        let next = pool.members.healthy().find(|next| *next > member);
        match next {
            Some(next) => self.advance_job(pool, at, ScrubJobStage::Checking(next)),
            None => self.jobs[at] = None,
        }
    }
}

impl Scrub {
    /// Ends the walk. Only one that counts blocks may be incomplete.
    fn end(&mut self, pool: &mut BlockPool, is_complete: bool) {
        let mut run = invariant!(some self.run.take(), "a walk is running");
        run.progress.ended_at = Some(pool.now);
        let took = pool.now.since(run.started_at).as_nanos();
        let pause = Duration::from_nanos(took.saturating_mul(COUNT_PAUSE_FACTOR));
        let next_at = pool.now + pause.max(COUNT_INTERVAL);
        if run.progress.mode == ScrubMode::Count {
            self.counted = is_complete.then_some(run.generation);
            self.exclusive_blocks = run.exclusive_blocks;
            self.count_at = next_at;
            return;
        }
        if run.progress.lost == 0 {
            self.count_at = pool.now;
        }
        if run.progress.repaired > 0 {
            // Flush the repairs before anything relies on them.
            pool.open.is_commit_requested = true;
            pool.open.touch(pool.now);
        }
        if let ScrubMode::Resync(member) = run.progress.mode {
            self.end_resync(pool, member, run.progress.lost);
        }
        if run.is_recheck {
            self.recheck_at = next_at;
            pool.needs_recheck |= pool.is_degraded();
        } else {
            self.last = Some(run.progress);
        }
    }

    fn end_resync(&mut self, pool: &mut BlockPool, member: usize, lost: u64) {
        if pool.members.state(member) != MemberState::Resyncing {
            return;
        }
        let next = match lost {
            0 => MemberState::Healthy,
            _ => MemberState::Stale,
        };
        pool.members.set_state(member, next);
        if lost == 0 {
            pool.members.durably_stale &= !(1 << member);
            // Another member may be stale.
            self.request_resync(pool);
        }
        pool.update_stale_members();
        if !pool.is_degraded() && pool.lost_pages == 0 {
            for live in pool
                .live
                .iter_mut()
                .flatten()
                .filter(|live| !live.is_damaged)
            {
                live.transition(VolumeEvent::Repaired);
            }
        }
    }
}
