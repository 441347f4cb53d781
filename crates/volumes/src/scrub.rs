//! Walks all used blocks to count them, verify them or resync a member.
//!
//! A tree is pinned during its walk, like an in-memory snapshot, so concurrent writes cannot reuse its blocks.
//!
//! Limits: one walk at a time, with `JOBS` blocks in flight.

use crate::error::{DamageKind, VolumeDamage};
use crate::live::VolumeEvent;
use crate::members::MemberState;
use crate::page::{BlockPointer, PagePosition};
use crate::table::TreeRoot;
use crate::transfers::{CompletedTransfer, TransferPurpose, TransferSpec};
use crate::tree::DroppedTree;
use crate::walk::{TreeItem, TreeWalk};
use crate::{BlockPool, Phase, VolumeName};
use alloc::boxed::Box;
use rayos_base::disk::DiskOperation;
use rayos_base::time::{Duration, Instant};
use rayos_block::IoPriority;

const JOBS: usize = 8;
/// The maximum number of map entries visited in one step.
const ENTRIES_PER_STEP: usize = 512;
/// The number of bounce buffers that a scrub leaves free for requests.
const SPARE_BOUNCES: usize = 8;
const SPARE_TRANSFERS: usize = 48;
pub(crate) const DAMAGES_SHOWN: usize = 16;
/// The minimum interval between two walks that count blocks.
const COUNT_INTERVAL: Duration = Duration::from_secs(10);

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
    /// The table's generation when the walk began.
    generation: u64,
    root: usize,
    pinned: Option<PinnedTree>,
    walk: TreeWalk,
    map_pages: u64,
    exclusive_blocks: u64,
    /// Whether every block of this tree so far was checked and found intact.
    is_root_intact: bool,
    is_pin_requested: bool,
    pub jobs: [Option<ScrubJob>; JOBS],
    /// The number of blocks exclusive to each root. The walk borrows this table from [`Scrub`] while it runs.
    exclusive_by_root: Box<[Option<u64>]>,
}

#[derive(Clone, Copy)]
struct PinnedTree {
    tree: DroppedTree,
    /// The tree is on disk once this generation is durable.
    since: u64,
}

#[derive(Default)]
pub(crate) struct Scrub {
    run: Option<ScrubRun>,
    requested: Option<ScrubMode>,
    pub last: Option<ScrubProgress>,
    exclusive_blocks: Box<[Option<u64>]>,
    map_pages: u64,
    /// Generation for which the counts are valid.
    counted: Option<u64>,
    counted_at: Instant,
}

impl Scrub {
    pub(crate) fn new() -> Self {
        Self {
            exclusive_blocks: alloc::vec![None; TreeRoot::COUNT].into(),
            ..Self::default()
        }
    }

    pub(crate) const fn is_idle(&self) -> bool {
        self.run.is_none()
    }

    /// Progress of the running walk.
    pub(crate) fn progress(&self) -> Option<ScrubProgress> {
        self.run.as_ref().map(|run| run.progress)
    }

    /// Returns the number of blocks that only this root uses, or `None` if there is no up-to-date count.
    pub(crate) fn exclusive_blocks(&self, root: usize, generation: u64) -> Option<u64> {
        (self.counted == Some(generation)).then(|| self.exclusive_blocks[root])?
    }

    pub(crate) fn map_pages(&self, generation: u64) -> Option<u64> {
        (self.counted == Some(generation)).then_some(self.map_pages)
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

    /// Returns `true` unless a scrub is requested or running. A walk that only counts blocks is not a scrub.
    pub(crate) fn is_over(&self) -> bool {
        let is_scrub = |run: &ScrubRun| run.progress.mode != ScrubMode::Count;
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
        (waits && pool.is_idle() && !has_requests).then(|| self.counted_at + COUNT_INTERVAL)
    }

    pub(crate) fn advance(&mut self, pool: &mut BlockPool, has_requests: bool) -> bool {
        let Some(run) = &mut self.run else {
            return self.maybe_begin(pool, has_requests);
        };
        (0..JOBS).for_each(|at| run.submit_job(pool, at));
        match (run.pinned, TreeRoot::at(run.root)) {
            (Some(pin), _) => pool.commit.durable >= pin.since && run.advance_walk(pool, pin.tree),
            (None, Some(root)) => run.pin_next_root(pool, root),
            (None, None) => {
                self.end(pool);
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
        if let Some(run) = &mut self.run
            && core::mem::take(&mut run.is_pin_requested)
        {
            run.pin_root(pool);
        }
    }

    fn maybe_begin(&mut self, pool: &mut BlockPool, has_requests: bool) -> bool {
        let deadline = self.next_deadline(pool, has_requests);
        let has_capacity = pool.bounce_buffers.len() > SPARE_BOUNCES && pool.transfers.space() > 0;
        let mode = match self.requested.take_if(|_| has_capacity) {
            Some(mode) => mode,
            None if !has_capacity => return false,
            None if deadline.is_some_and(|at| at <= pool.now) => ScrubMode::Count,
            None => return false,
        };
        pool.counts.clear_visited();
        pool.cache.clear_errors();
        if let ScrubMode::Resync(member) = mode {
            pool.members.set_state(member, MemberState::Resyncing);
            pool.begin_header(member, DiskOperation::Write);
        }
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
            root: 0,
            pinned: None,
            walk: TreeWalk::default(),
            map_pages: 0,
            exclusive_blocks: 0,
            is_root_intact: false,
            is_pin_requested: false,
            jobs: [None; JOBS],
            exclusive_by_root: core::mem::take(&mut self.exclusive_blocks),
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
    fn pin_next_root(&mut self, pool: &mut BlockPool, root: TreeRoot) -> bool {
        let is_volume = matches!(root, TreeRoot::Volume(_));
        if is_volume && pool.open.has_changes() {
            let is_new = !core::mem::replace(&mut self.is_pin_requested, true);
            pool.open.is_commit_requested = true;
            return is_new;
        }
        self.pin_root(pool);
        true
    }

    fn pin_root(&mut self, pool: &mut BlockPool) {
        let found = TreeRoot::at(self.root).and_then(|root| pool.table.tree(root));
        let Some((tree, levels)) = found.filter(|(tree, _)| !tree.root.is_none()) else {
            if found.is_some() {
                self.exclusive_by_root[self.root] = Some(0);
            }
            self.root += 1;
            return;
        };
        let pointer = tree.root;
        pool.counts.increment(pointer.block);
        let position = PagePosition::root(levels);
        self.pinned = Some(PinnedTree {
            tree: DroppedTree { pointer, position },
            since: pool.table.generation(),
        });
        self.exclusive_blocks = 0;
        self.is_root_intact = false;
    }

    fn advance_walk(&mut self, pool: &mut BlockPool, tree: DroppedTree) -> bool {
        for _ in 0..ENTRIES_PER_STEP {
            let is_checked = self.progress.mode != ScrubMode::Count;
            let has_capacity = self.jobs.iter().any(Option::is_none)
                && pool.bounce_buffers.len() > SPARE_BOUNCES
                && pool.transfers.space() > SPARE_TRANSFERS;
            if is_checked && !has_capacity {
                return false;
            }
            if self.walk.is_done() {
                if pool.counts.visit(tree.pointer.block) {
                    self.is_root_intact = true;
                    self.walk.enter(tree.pointer, tree.position);
                    self.on_block(pool, tree.pointer, 0, true);
                    continue;
                }
                return self.maybe_leave_root(pool, tree);
            }
            match self.walk.next(&mut pool.cache) {
                Ok(TreeItem::Page(pointer, _) | TreeItem::Data(pointer, _))
                    if !pool.counts.visit(pointer.block) =>
                {
                    self.is_root_intact = false
                }
                Ok(TreeItem::Page(pointer, position)) => {
                    self.walk.enter(pointer, position);
                    self.on_block(pool, pointer, position.first, true);
                }
                Ok(TreeItem::Data(pointer, block)) => self.on_block(pool, pointer, block, false),
                Ok(TreeItem::PageEnd(..) | TreeItem::End) => {}
                Err(miss) => match pool.fetch_for(&self.walk, miss, IoPriority::IDLE) {
                    Ok(()) => return false,
                    Err((position, bad)) => {
                        let at = self.walk.leave().map_or(0, |pointer| pointer.block);
                        self.on_lost(pool, position.first, at, bad.member, bad.kind);
                    }
                },
            }
        }
        true
    }

    /// Handles the first visit to a block.
    fn on_block(&mut self, pool: &mut BlockPool, pointer: BlockPointer, block: u64, is_page: bool) {
        let root = self.pinned.as_ref().map(|pinned| pinned.tree.pointer.block);
        let counts = &pool.counts;
        // Pinning the tree added one reference to its root, so allow for that reference.
        let has_one = |block: u32| match Some(block) == root {
            true => counts.count(block) == 2,
            false => counts.count(block) == 1,
        };
        let is_exclusive =
            has_one(pointer.block) && self.walk.pages().all(|page| has_one(page.block));
        self.exclusive_blocks += u64::from(is_exclusive);
        self.map_pages += u64::from(is_page);
        self.progress.checked += 1;
        let first = pool.members.healthy().next().unwrap_or(0);
        let stage = match self.progress.mode {
            ScrubMode::Count => return,
            ScrubMode::Check => ScrubJobStage::Checking(first),
            ScrubMode::Resync(to) => ScrubJobStage::Reading(to),
        };
        let free = self.jobs.iter().position(Option::is_none);
        let at = invariant!(some free, "the walk waits for a free job");
        self.jobs[at] = Some(ScrubJob {
            pointer,
            block,
            stage,
            is_submitted: false,
        });
        self.submit_job(pool, at);
    }

    /// Records a block with no intact copy.
    pub(crate) fn on_lost(
        &mut self,
        pool: &mut BlockPool,
        block: u64,
        at: u32,
        member: usize,
        kind: DamageKind,
    ) {
        let damage = pool.damage(block, at, member, kind);
        self.progress.lost += 1;
        self.is_root_intact = false;
        // If the disk was reset or unplugged, this pass fails, but the stored data may be intact.
        if matches!(kind, DamageKind::Unreadable(error) if !error.is_medium_error()) {
            return;
        }
        let root = TreeRoot::at(self.root);
        let name = match root {
            Some(TreeRoot::Volume(slot)) => pool.table.volume(slot).map(|row| &row.name),
            Some(TreeRoot::Snapshot(slot)) => pool.table.snapshot(slot).map(|row| &row.name),
            None => None,
        };
        let name = name.cloned().unwrap_or_default();
        pool.lost_blocks.push(LostBlock { name, damage });
        if let Some(TreeRoot::Volume(slot)) = root {
            pool.record_damage(slot, damage);
        }
    }

    /// Unpins a fully walked tree once its jobs are done.
    fn maybe_leave_root(&mut self, pool: &mut BlockPool, tree: DroppedTree) -> bool {
        if self.jobs.iter().any(Option::is_some) {
            return false;
        }
        if !pool.reaper.release(tree, &mut pool.counts) {
            return false;
        }
        self.pinned = None;
        self.exclusive_by_root[self.root] = Some(self.exclusive_blocks);
        let is_clean = self.is_root_intact || self.progress.lost == 0;
        if self.progress.mode == ScrubMode::Check && is_clean {
            self.on_root_verified(pool);
        }
        self.root += 1;
        true
    }

    /// Clears a volume's damage after a clean scrub.
    fn on_root_verified(&self, pool: &mut BlockPool) {
        let is_degraded = pool.is_degraded() || pool.lost_pages > 0;
        if let Some(TreeRoot::Volume(slot)) = TreeRoot::at(self.root)
            && let Some(live) = &mut pool.live[slot]
            && live.is_damaged
            && !is_degraded
        {
            live.is_damaged = false;
            live.last_damage = None;
            live.transition(VolumeEvent::Repaired);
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
        let damage = completed.verify(job.pointer.crc).err();
        match (job.stage, damage) {
            (ScrubJobStage::Checking(member), None) => {
                pool.bounce_buffers.extend(completed.buffer);
                self.check_next_member(pool, at, member);
            }
            (ScrubJobStage::Checking(member), Some(damage)) => {
                pool.bounce_buffers.extend(completed.buffer);
                if pool.members.healthy().any(|other| other != member) {
                    self.advance_job(pool, at, ScrubJobStage::Repairing(member));
                } else {
                    self.jobs[at] = None;
                    self.on_lost(pool, job.block, job.pointer.block, member, damage);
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
                    self.on_lost(pool, job.block, job.pointer.block, member, damage);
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
    fn end(&mut self, pool: &mut BlockPool) {
        let mut run = invariant!(some self.run.take(), "a walk is running");
        self.exclusive_blocks = run.exclusive_by_root;
        run.progress.ended_at = Some(pool.now);
        self.map_pages = run.map_pages;
        // Changes during the walk make the counts invalid.
        let generation = pool.table.generation();
        let is_same = run.generation == generation && !pool.open.has_changes();
        self.counted = is_same.then_some(generation);
        self.counted_at = pool.now;
        if run.progress.repaired > 0 {
            // Flush the repairs before anything relies on them.
            pool.open.is_commit_requested = true;
            pool.open.touch(pool.now);
        }
        if let ScrubMode::Resync(member) = run.progress.mode {
            self.end_resync(pool, member, run.progress.lost);
        }
        if run.progress.mode != ScrubMode::Count {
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
        // Another member may be stale.
        if lost == 0 {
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
