//! Walks all used blocks to count them, verify them or resync a member.
//!
//! A tree is pinned during its walk, like an in-memory snapshot, so concurrent writes cannot reuse its blocks.
//!
//! Limits: one walk at a time, with `JOBS` blocks in flight.

use crate::error::{DamageKind, VolumeDamage};
use crate::members::MemberState;
use crate::page::PagePosition;
use crate::pointer::BlockPointer;
use crate::scrub_jobs::{ScrubJob, ScrubJobStage};
use crate::state::VolumeEvent;
use crate::table::TreeRoot;
use crate::tree::DroppedTree;
use crate::walk::{TreeItem, TreeWalk};
use crate::{VolumeName, Volumes};
use alloc::boxed::Box;
use alloc::vec::Vec;
use rayos_base::disk::DiskOperation;
use rayos_base::fixed::Ring;
use rayos_base::time::{Duration, Instant};
use rayos_block::IoPriority;

const JOBS: usize = 8;
/// Map entries visited per step.
const ENTRIES_PER_STEP: usize = 512;
/// Bounce buffers and transfers reserved for requests.
const SPARE_BOUNCES: usize = 8;
const SPARE_TRANSFERS: usize = 48;
const DAMAGES_SHOWN: usize = 16;
/// Minimum interval between counting walks.
const COUNT_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ScrubMode {
    /// Counts the blocks exclusive to each volume or snapshot; reads maps only.
    Count,
    /// Reads every block from every member.
    Check,
    /// Writes every block to this member.
    Resync(usize),
}

#[derive(Clone, Copy, Debug)]
pub struct ScrubProgress {
    pub mode: ScrubMode,
    pub started_at: Instant,
    pub ended_at: Option<Instant>,
    pub checked: u64,
    /// Blocks with no intact copy.
    pub lost: u64,
    /// Blocks rewritten on a member.
    pub repaired: u64,
}

/// A block with no intact copy.
#[derive(Clone, Debug)]
pub struct LostBlock {
    /// The volume or the snapshot.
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
    /// No block of this tree was lost, or skipped as shared with an earlier tree.
    is_root_intact: bool,
}

pub(crate) struct PinnedTree {
    tree: DroppedTree,
    /// The tree is on disk once this generation is durable.
    since: u64,
}

pub(crate) struct Scrub {
    pub run: Option<ScrubRun>,
    requested: Option<ScrubMode>,
    is_pin_requested: bool,
    pub jobs: [Option<ScrubJob>; JOBS],
    pub last: Option<ScrubProgress>,
    pub lost_blocks: Ring<LostBlock, DAMAGES_SHOWN>,
    exclusive_blocks: Box<[Option<u64>]>,
    map_pages: u64,
    /// Generation for which the counts are valid.
    counted: Option<u64>,
    counted_at: Instant,
}

impl Scrub {
    pub(crate) fn new() -> Self {
        let mut exclusive_blocks = Vec::with_capacity(TreeRoot::COUNT);
        exclusive_blocks.resize(TreeRoot::COUNT, None);
        Self {
            run: None,
            requested: None,
            is_pin_requested: false,
            jobs: [None; JOBS],
            last: None,
            lost_blocks: Ring::new(),
            exclusive_blocks: exclusive_blocks.into_boxed_slice(),
            map_pages: 0,
            counted: None,
            counted_at: Instant::ZERO,
        }
    }

    pub(crate) fn reset(&mut self) {
        *self = Self::new();
    }

    pub(crate) const fn is_idle(&self) -> bool {
        self.run.is_none()
    }

    /// Progress of the running walk.
    pub(crate) fn progress(&self) -> Option<ScrubProgress> {
        self.run.as_ref().map(|run| run.progress)
    }

    /// Blocks exclusive to a root, if the count is still current.
    pub(crate) fn exclusive_blocks(&self, root: usize, generation: u64) -> Option<u64> {
        self.exclusive_blocks[root].filter(|_| self.counted == Some(generation))
    }

    pub(crate) fn map_pages(&self, generation: u64) -> Option<u64> {
        (self.counted == Some(generation)).then_some(self.map_pages)
    }
}

impl Volumes {
    /// Starts verifying all blocks, or a resync if a member is stale.
    pub(crate) fn start_scrub(&mut self) -> Result<(), crate::VolumeError> {
        self.check_ready()?;
        if !self.is_scrub_over() {
            return Err(crate::VolumeError::Scrubbing);
        }
        self.scrub.requested = Some(
            self.first_stale_member()
                .map_or(ScrubMode::Check, ScrubMode::Resync),
        );
        Ok(())
    }

    /// Whether no scrub is requested or running. Counting walks are ignored.
    pub(crate) fn is_scrub_over(&self) -> bool {
        let is_scrub = |run: &ScrubRun| run.progress.mode != ScrubMode::Count;
        self.scrub.requested.is_none() && !self.scrub.run.as_ref().is_some_and(is_scrub)
    }

    fn first_stale_member(&self) -> Option<usize> {
        let mut members = self.members.iter();
        let stale = members.find(|(_, member)| member.state == MemberState::Stale);
        stale.map(|(index, _)| index)
    }

    pub(crate) fn request_resync(&mut self) {
        self.scrub.requested = self.first_stale_member().map(ScrubMode::Resync);
    }

    pub(crate) fn scrub_deadline(&self) -> Option<Instant> {
        let is_old = self.scrub.counted != Some(self.table.generation());
        let waits = is_old && self.scrub.is_idle() && self.is_ready() && self.lost_pages == 0;
        waits.then(|| self.scrub.counted_at + COUNT_INTERVAL)
    }

    pub(crate) fn advance_scrub(&mut self) -> bool {
        if self.scrub.run.is_none() {
            return self.maybe_begin_scrub();
        }
        (0..JOBS).for_each(|at| self.submit_job(at));
        let Some(run) = &self.scrub.run else {
            return false;
        };
        match &run.pinned {
            None => self.pin_next_root(),
            Some(pinned) if self.commit.durable < pinned.since => false,
            Some(_) => self.advance_walk(),
        }
    }

    /// Whether there are no requests, commits or trees to reap.
    pub(crate) fn is_foreground_idle(&self) -> bool {
        let is_idle = self.commit.is_idle() && self.reaper.is_idle();
        is_idle && self.requests.is_empty() && !self.open.has_changes()
    }

    fn maybe_begin_scrub(&mut self) -> bool {
        let is_due = self.scrub_deadline().is_some_and(|at| at <= self.now);
        let has_capacity = self.bounce_buffers.len() > SPARE_BOUNCES && self.transfers.space() > 0;
        let mode = match self.scrub.requested.take_if(|_| has_capacity) {
            Some(mode) => mode,
            None if !has_capacity => return false,
            None if is_due && self.is_foreground_idle() => ScrubMode::Count,
            None => return false,
        };
        self.counts.clear_visited();
        self.cache.clear_errors();
        if let ScrubMode::Resync(member) = mode {
            self.members.set_state(member, MemberState::Resyncing);
            self.begin_header(member, DiskOperation::Write);
        }
        self.scrub.counted = None;
        self.scrub.run = Some(ScrubRun {
            progress: ScrubProgress {
                mode,
                started_at: self.now,
                ended_at: None,
                checked: 0,
                lost: 0,
                repaired: 0,
            },
            generation: self.table.generation(),
            root: 0,
            pinned: None,
            walk: TreeWalk::default(),
            map_pages: 0,
            exclusive_blocks: 0,
            is_root_intact: false,
        });
        true
    }

    fn pin_next_root(&mut self) -> bool {
        let Some(run) = &self.scrub.run else {
            return false;
        };
        let Some(root) = TreeRoot::at(run.root) else {
            self.end_scrub();
            return true;
        };
        let is_volume = matches!(root, TreeRoot::Volume(_));
        if is_volume && self.open.has_changes() {
            let is_new = !core::mem::replace(&mut self.scrub.is_pin_requested, true);
            self.open.is_commit_requested = true;
            return is_new;
        }
        self.pin_root();
        true
    }

    /// Pins the next tree if requested. Called after a seal, when the table is up to date.
    pub(crate) fn maybe_pin_root(&mut self) {
        if core::mem::take(&mut self.scrub.is_pin_requested) {
            self.pin_root();
        }
    }

    fn pin_root(&mut self) {
        let Some(run) = &mut self.scrub.run else {
            return;
        };
        let found = TreeRoot::at(run.root).and_then(|root| self.table.tree(root));
        let Some((tree, levels)) = found.filter(|(tree, _)| !tree.root.is_none()) else {
            if TreeRoot::at(run.root).is_some_and(|root| self.table.tree(root).is_some()) {
                self.scrub.exclusive_blocks[run.root] = Some(0);
            }
            run.root += 1;
            return;
        };
        let pointer = tree.root;
        self.counts.increment(pointer.block);
        let position = PagePosition::root(levels);
        run.pinned = Some(PinnedTree {
            tree: DroppedTree { pointer, position },
            since: self.table.generation(),
        });
        run.exclusive_blocks = 0;
        run.is_root_intact = false;
    }

    fn advance_walk(&mut self) -> bool {
        for _ in 0..ENTRIES_PER_STEP {
            let Some(run) = &mut self.scrub.run else {
                return true;
            };
            let Some(pinned) = &run.pinned else {
                return true;
            };
            let is_checked = run.progress.mode != ScrubMode::Count;
            let has_capacity = self.scrub.jobs.iter().any(Option::is_none)
                && self.bounce_buffers.len() > SPARE_BOUNCES
                && self.transfers.space() > SPARE_TRANSFERS;
            if is_checked && !has_capacity {
                return false;
            }
            if run.walk.is_done() {
                let tree = pinned.tree;
                if self.counts.visit(tree.pointer.block) {
                    run.is_root_intact = true;
                    run.walk.enter(tree.pointer, tree.position);
                    self.on_block(tree.pointer, 0, true);
                    continue;
                }
                return self.maybe_leave_root();
            }
            match run.walk.next(&mut self.cache) {
                Ok(TreeItem::Page(pointer, position)) => {
                    if self.counts.visit(pointer.block) {
                        run.walk.enter(pointer, position);
                        self.on_block(pointer, position.first, true);
                    } else {
                        run.is_root_intact = false;
                    }
                }
                Ok(TreeItem::Data(pointer, block)) => {
                    if self.counts.visit(pointer.block) {
                        self.on_block(pointer, block, false);
                    } else {
                        run.is_root_intact = false;
                    }
                }
                Ok(TreeItem::PageEnd(..) | TreeItem::End) => {}
                Err(miss) => {
                    let walk = run.walk.clone();
                    match self.fetch_for(&walk, miss, IoPriority::IDLE) {
                        Ok(()) => return false,
                        Err((position, bad)) => {
                            let run = self.scrub.run.as_mut();
                            let left = run.and_then(|run| run.walk.leave());
                            let at = left.map_or(0, |(pointer, _)| pointer.block);
                            self.on_lost(position.first, at, bad.member, bad.kind);
                        }
                    }
                }
            }
        }
        true
    }

    /// Handles the first visit to a block.
    fn on_block(&mut self, pointer: BlockPointer, block: u64, is_page: bool) {
        let Some(mut run) = self.scrub.run.take() else {
            return;
        };
        let root = run.pinned.as_ref().map(|pinned| pinned.tree.pointer.block);
        let counts = &self.counts;
        // The pin accounts for one reference to the root.
        let has_one = |block: u32| match Some(block) == root {
            true => counts.count(block) == 2,
            false => counts.count(block) == 1,
        };
        let is_exclusive =
            has_one(pointer.block) && run.walk.pages().all(|page| has_one(page.block));
        run.exclusive_blocks += u64::from(is_exclusive);
        run.map_pages += u64::from(is_page);
        run.progress.checked += 1;
        let mode = run.progress.mode;
        self.scrub.run = Some(run);
        let first = self.members.healthy().next().unwrap_or(0);
        match mode {
            ScrubMode::Count => {}
            ScrubMode::Check => self.begin_job(pointer, block, ScrubJobStage::Checking(first)),
            ScrubMode::Resync(_) => self.begin_job(pointer, block, ScrubJobStage::Reading),
        }
    }

    /// Records a block with no intact copy.
    pub(crate) fn on_lost(&mut self, block: u64, at: u32, member: usize, kind: DamageKind) {
        let damage = self.damage(block, at, member, kind);
        let Some(run) = &mut self.scrub.run else {
            return;
        };
        run.progress.lost += 1;
        run.is_root_intact = false;
        let root = TreeRoot::at(run.root);
        let name = match root {
            Some(TreeRoot::Volume(slot)) => self.table.volume(slot).map(|row| &row.name),
            Some(TreeRoot::Snapshot(slot)) => self.table.snapshot(slot).map(|row| &row.name),
            None => None,
        };
        let name = name.cloned().unwrap_or_default();
        self.scrub.lost_blocks.push(LostBlock { name, damage });
        if let Some(TreeRoot::Volume(slot)) = root {
            self.record_damage(slot, damage);
        }
    }

    /// Unpins a fully walked tree once its jobs are done.
    fn maybe_leave_root(&mut self) -> bool {
        if self.scrub.jobs.iter().any(Option::is_some) {
            return false;
        }
        let Some(run) = &mut self.scrub.run else {
            return false;
        };
        if let Some(pinned) = &run.pinned
            && !self.reaper.release(pinned.tree, &mut self.counts)
        {
            return false;
        }
        run.pinned = None;
        self.scrub.exclusive_blocks[run.root] = Some(run.exclusive_blocks);
        let (root, mode) = (run.root, run.progress.mode);
        run.root += 1;
        if mode == ScrubMode::Check && (run.is_root_intact || run.progress.lost == 0) {
            self.on_root_verified(root);
        }
        true
    }

    /// Clears a volume's damage after a clean scrub.
    fn on_root_verified(&mut self, root: usize) {
        let is_degraded = self.is_degraded() || self.lost_pages > 0;
        if let Some(TreeRoot::Volume(slot)) = TreeRoot::at(root)
            && let Some(live) = &mut self.live[slot]
            && live.is_damaged
            && !is_degraded
        {
            live.is_damaged = false;
            live.last_damage = None;
            live.transition(VolumeEvent::Repaired);
            self.open.touch(self.now);
        }
    }

    fn end_scrub(&mut self) {
        let Some(mut run) = self.scrub.run.take() else {
            return;
        };
        run.progress.ended_at = Some(self.now);
        self.scrub.map_pages = run.map_pages;
        // Changes during the walk make the counts invalid.
        let generation = self.table.generation();
        let is_same = run.generation == generation && !self.open.has_changes();
        self.scrub.counted = is_same.then_some(generation);
        self.scrub.counted_at = self.now;
        if run.progress.repaired > 0 {
            // Flush the repairs before anything relies on them.
            self.open.is_commit_requested = true;
            self.open.touch(self.now);
        }
        if let ScrubMode::Resync(member) = run.progress.mode {
            self.end_resync(member, run.progress.lost);
        }
        if run.progress.mode != ScrubMode::Count {
            self.scrub.last = Some(run.progress);
        }
    }

    fn end_resync(&mut self, member: usize, lost: u64) {
        if self.members.state(member) != MemberState::Resyncing {
            return;
        }
        let next = match lost {
            0 => MemberState::Healthy,
            _ => MemberState::Stale,
        };
        self.members.set_state(member, next);
        // Another member may be stale.
        if lost == 0 {
            self.request_resync();
        }
        self.update_stale_members();
        if !self.is_degraded() && self.lost_pages == 0 {
            for live in self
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
