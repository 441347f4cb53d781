//! A file system for the block volumes of the pool and of the cluster.
//!
//! Names, inodes and extents are a [`FileTree`] in memory, whose changes go to a log. File data goes through a page
//! cache, and is overwritten in place. As in ext4's ordered mode, a commit writes the data before the metadata.
//!
//! The volume provides checksums and snapshots, and must make completed writes durable in order. After a failed write,
//! the caller drops the [`FileVolume`] and mounts it again, as after a power cut.

mod backing;
mod cache;
mod log;
mod mount;
mod space;
#[cfg(test)]
mod tests;

pub(crate) use backing::{Backing, Room, TRANSFER_BYTES_MAX};
pub(crate) use log::Record;
pub use mount::{MountError, VolumeMount};
pub use space::MappedFile;

use crate::tree::{FileTree, InodeId};
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem::{replace, take};
use core::ops::Range;
use log::Log;
use rayos_base::invariant;
use rayos_base::time::{Duration, Instant};

/// The size of a page, and of a block.
pub const PAGE_BYTES: usize = 4096;
const PAGE: u64 = PAGE_BYTES as u64;
const REQUEST_BLOCKS_MAX: u64 = 32;
const VOLUME_BYTES_MIN: u64 = 16 << 20;
/// Room for the dirty pages, a commit and some reads.
pub const CACHE_BYTES_MIN: usize = 8 * TRANSFER_BYTES_MAX;
/// How long changes wait for a commit if no program syncs them.
const COMMIT_DELAY: Duration = Duration::from_secs(1);

type Page = Arc<[u8; PAGE_BYTES]>;

/// The size of a volume that can hold `data_bytes` in files.
pub fn volume_bytes_for(data_bytes: u64) -> u64 {
    let part = data_bytes.div_ceil(PAGE * (mount::REGION_DIVISOR - 2));
    part.saturating_mul(PAGE * mount::REGION_DIVISOR)
        .max(VOLUME_BYTES_MIN)
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BlockOperation {
    Read,
    Write,
    /// A write that completes once it is durable.
    SyncedWrite,
    Discard,
    Flush,
}

pub struct BlockRequest {
    pub operation: BlockOperation,
    pub blocks: Range<u64>,
    /// The data of a write.
    pub pages: Vec<Page>,
}

impl BlockRequest {
    const fn new(operation: BlockOperation, blocks: Range<u64>) -> Self {
        Self {
            operation,
            blocks,
            pages: Vec::new(),
        }
    }
}

/// A volume's current share of the node.
#[derive(Clone, Copy)]
pub struct VolumeBudget {
    pub cache_bytes: usize,
    /// For names, inodes and extents.
    pub memory_bytes: usize,
    /// How many more blocks the pools that hold the volume can store.
    pub pool_blocks: u64,
    /// The size of the volume, which may grow.
    pub volume_blocks: u64,
}

struct Commit {
    version: u64,
    /// Requests wait for all earlier ones with another operation.
    requests: VecDeque<BlockRequest>,
    operation: BlockOperation,
    in_flight: usize,
    freed: Vec<Range<u64>>,
}

/// A mounted file system. Its I/O goes on while a program has the tree.
pub struct FileVolume {
    /// `None` while it is lent to a program.
    pub tree: Option<FileTree>,
    /// Inodes that ended programs have left open.
    pub released: Vec<InodeId>,
    log: Log,
    blocks: u64,
    is_populated: bool,
    reads: VecDeque<Range<u64>>,
    loaded: Vec<(u64, Option<Page>)>,
    commit: Option<Commit>,
    commit_at: Option<Instant>,
    /// The version of the tree in the latest commit, and in the latest durable one.
    sealed_version: u64,
    saved_version: u64,
    memory_bytes: usize,
}

fn backing_of(tree: &mut FileTree) -> &mut Backing {
    invariant!(some tree.backing.as_deref_mut(), "a volume has lost its tree")
}

fn pages_of(bytes: &[u8]) -> impl Iterator<Item = Page> {
    bytes.as_chunks().0.iter().map(|it| Arc::new(*it))
}

impl FileVolume {
    fn new(tree: FileTree, log: Log, blocks: u64, is_populated: bool) -> Self {
        Self {
            memory_bytes: tree.memory_bytes(),
            tree: Some(tree),
            released: Vec::new(),
            log,
            blocks,
            is_populated,
            reads: VecDeque::new(),
            loaded: Vec::new(),
            commit: None,
            commit_at: None,
            sealed_version: 0,
            saved_version: 0,
        }
    }

    /// Whether the volume has received its initial files.
    pub const fn is_populated(&self) -> bool {
        self.is_populated
    }

    /// Takes effect on the disk with the next change.
    pub const fn set_populated(&mut self) {
        self.is_populated = true;
    }

    /// The memory of names, inodes and extents.
    pub const fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// Whether all changes are durable.
    pub fn is_saved(&self) -> bool {
        let version = self.tree.as_ref().map(|it| it.version());
        version == Some(self.saved_version) && self.commit.is_none() && self.released.is_empty()
    }

    /// Hands completions to the tree and takes its new work. Returns whether blocked programs may continue.
    pub fn step(&mut self, now: Instant, budget: VolumeBudget) -> Result<bool, MountError> {
        let Some(tree) = &mut self.tree else {
            return Ok(false);
        };

        self.released.drain(..).for_each(|it| tree.release(it));
        tree.limit = budget.memory_bytes.min(self.log.tree_bytes_max());
        tree.allowance = usize::MAX;
        self.memory_bytes = tree.memory_bytes();
        let has_changes = tree.version() > self.sealed_version;

        let backing = backing_of(tree);
        backing.headroom_blocks = budget.pool_blocks;
        if budget.volume_blocks > self.blocks {
            backing.free.insert(self.blocks..budget.volume_blocks);
            self.blocks = budget.volume_blocks;
        }

        let capacity = budget.cache_bytes.max(CACHE_BYTES_MIN) / PAGE_BYTES;
        let mut has_progress = !self.loaded.is_empty()
            || backing.saved_version != self.saved_version
            || backing.cache.capacity != capacity;
        backing.saved_version = self.saved_version;
        backing.cache.capacity = capacity;

        if let Some(commit) = self
            .commit
            .take_if(|it| it.in_flight == 0 && it.requests.is_empty())
        {
            commit
                .freed
                .into_iter()
                .for_each(|it| backing.free.insert(it));
            backing.committing = None;
            has_progress = true;
        }

        if has_progress {
            // Evict first, so that the new pages are there when their reader wakes up.
            backing.cache.trim();
            self.loaded
                .drain(..)
                .for_each(|(block, data)| backing.cache.on_read(block, data));
        }
        self.reads.extend(backing.cache.misses.drain(..));

        let delay = if take(&mut backing.is_commit_requested) {
            Duration::ZERO
        } else {
            COMMIT_DELAY
        };
        if has_changes {
            self.commit_at = self.commit_at.into_iter().chain([now + delay]).min();
        }
        if self.commit.is_none() && self.commit_at.take_if(|it| *it <= now).is_some() {
            self.commit = Some(self.seal().ok_or(MountError::Damaged)?);
            has_progress = true;
        }
        Ok(has_progress)
    }

    fn seal(&mut self) -> Option<Commit> {
        let tree = self.tree.as_mut()?;
        let is_first = replace(&mut self.sealed_version, tree.version()) == 0;
        let changes = take(&mut backing_of(tree).transaction);
        let (position, frame) = self.log.append(tree, changes, self.is_populated)?;

        let backing = backing_of(tree);
        let mut requests = VecDeque::new();
        let dirty = Vec::from_iter(take(&mut backing.cache.dirty));
        backing.committing = Some(dirty.len());
        for run in dirty.chunk_by(|one, next| one + 1 == *next && next % REQUEST_BLOCKS_MAX != 0) {
            requests.push_back(BlockRequest {
                operation: BlockOperation::Write,
                blocks: run[0]..run[0] + run.len() as u64,
                pages: run
                    .iter()
                    .map(|it| backing.cache.get(*it).cloned())
                    .collect::<Option<_>>()?,
            });
        }

        requests.push_back(BlockRequest {
            operation: BlockOperation::SyncedWrite,
            blocks: position..position + frame.len() as u64 / PAGE,
            pages: pages_of(&frame).collect(),
        });

        let freed = take(&mut backing.freed);
        if is_first || !freed.is_empty() {
            // A power cut may have left data in any free block.
            let unused = backing
                .free
                .ranges()
                .take_while(|_| is_first)
                .chain(freed.iter().cloned());
            requests.extend(unused.map(|it| BlockRequest::new(BlockOperation::Discard, it)));
            // The pool counts blocks as free only after its own commit.
            requests.extend(
                backing
                    .is_pool_short()
                    .then(|| BlockRequest::new(BlockOperation::Flush, 0..0)),
            );
        }

        Some(Commit {
            version: self.sealed_version,
            requests,
            operation: BlockOperation::Write,
            in_flight: 0,
            freed,
        })
    }

    pub fn next_request(&mut self) -> Option<BlockRequest> {
        // A commit always gets one request, so that readers cannot starve it.
        let is_commit_next = self
            .commit
            .as_ref()
            .is_some_and(|it| it.in_flight == 0 && !it.requests.is_empty());
        if let Some(blocks) = self.reads.pop_front_if(|_| !is_commit_next) {
            return Some(BlockRequest::new(BlockOperation::Read, blocks));
        }
        let commit = self.commit.as_mut()?;
        let request = commit
            .requests
            .pop_front_if(|it| is_commit_next || it.operation == commit.operation)?;
        commit.operation = request.operation;
        commit.in_flight += 1;
        Some(request)
    }

    /// Handles a successful request. `data` is what a read has returned.
    pub fn on_done(&mut self, request: BlockRequest, data: &[u8]) {
        if request.operation == BlockOperation::Read {
            self.loaded
                .extend(request.blocks.zip(pages_of(data).map(Some)));
        } else if let Some(commit) = &mut self.commit {
            commit.in_flight -= 1;
            if request.operation == BlockOperation::SyncedWrite {
                self.saved_version = commit.version;
            }
        }
    }

    /// Handles a read that has found damage. Only the damaged blocks give `EIO`.
    pub fn on_unreadable(&mut self, blocks: Range<u64>) {
        match space::length(&blocks) {
            1 => self.loaded.push((blocks.start, None)),
            _ => self.reads.extend(blocks.map(|it| it..it + 1)),
        }
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        let tree = self.tree.as_ref()?;
        let backing = tree.backing.as_ref()?;
        let can_seal = self.commit.is_none() && tree.version() > self.sealed_version;
        if backing.cache.capacity == 0
            || !backing.cache.misses.is_empty()
            || !self.released.is_empty()
        {
            return Some(Instant::ZERO);
        }
        let at = self.commit_at.filter(|_| !backing.is_commit_requested);
        can_seal.then(|| at.unwrap_or(Instant::ZERO))
    }
}
