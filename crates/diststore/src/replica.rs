//! The local replica, which keeps the newest version of each chunk.
//!
//! Invariants: Only durable data is returned. Once a request has accessed a chunk, no request from an older epoch may
//! access that chunk. A damaged chunk serves no requests until it has been replaced, or reads again.

use crate::chunk::{
    CHUNK_BLOCKS, ChunkSpan, STORED_CHUNK_BLOCKS, StampedBlocks, is_stripe, shard_of,
};
use crate::map::{PlacementMap, ShardSet};
use crate::node::{ObjectNode, ReplicaIo, ReplicaIoKind, ReplicaIoSender};
use crate::peer::{ChunkContents, ChunkError, ChunkOperation, ChunkRequest, ChunkResponse};
use crate::quorum::ROUND_TIMEOUT;
use crate::{DISTSTORE_DAMAGED_MAX, DISTSTORE_SERVED_MAX};
use alloc::collections::{BTreeMap, VecDeque};
use alloc::rc::{Rc, Weak};
use alloc::vec::Vec;
use core::cell::RefMut;
use core::ops::Range;
use rayos_base::oneshot::channel;
use rayos_base::task::LocalSemaphore;
use rayos_base::time::{Duration, Instant};

/// Maximum number of concurrent disk requests; each holds a chunk in memory. Concurrent writes share a commit of the pool.
pub const CHUNK_LOCKS_MAX: usize = 32;
/// The delay before a damaged chunk is repaired. It lets any write that this replica has acknowledged reach a majority
/// first.
const REPAIR_AFTER: Duration = ROUND_TIMEOUT.saturating_add(Duration::from_secs(1));
/// How often the delay after a failed repair doubles, to about 5 min. A bad sector may stall its disk on every read.
const REPAIR_BACKOFF_MAX: u32 = 6;

pub struct DamagedChunk {
    pub(crate) repair_at: Instant,
    pub(crate) failures: u32,
}

impl DamagedChunk {
    pub(crate) fn on_failed_repair(&mut self, now: Instant) {
        self.repair_at = now + ROUND_TIMEOUT.doubled(self.failures);
        self.failures = REPAIR_BACKOFF_MAX.min(self.failures + 1);
    }
}

/// An exclusive lock on a range of local chunks.
struct Lock {
    _held: Rc<()>,
    disk: u32,
}

/// The state of the block map of this node's chunks.
#[derive(Clone, Copy, Default, PartialEq)]
pub enum ChunkMapState {
    #[default]
    Intact,
    /// The engine's caller cannot read a page of it, and reports the disk as unwritable.
    Damaged { since: Instant },
    /// The other members have all that this node had. The caller must erase all chunks, and call `on_chunks_erased`.
    Released,
}

impl ObjectNode {
    /// Fetches all chunks again.
    pub fn on_chunks_erased(&self) {
        let state = &mut *self.state();
        state.replica.chunk_map = ChunkMapState::Intact;
        state.replica.damaged.clear();
        state.own.stale = ShardSet::ALL;
        state.own.unscrubbed = ShardSet::ALL;
    }
}

#[derive(Default)]
pub struct LocalReplicaState {
    pub chunk_map: ChunkMapState,
    pub disk_requests: VecDeque<(ReplicaIo, ReplicaIoSender)>,
    pub damaged: BTreeMap<u64, DamagedChunk>,
    pub served: LocalSemaphore<DISTSTORE_SERVED_MAX>,
    /// The highest epoch seen so far. After a boot, this is `None` until the catalog has been refreshed.
    pub(crate) fence: Option<u64>,
    /// Shards that were compared without one of their replicas.
    pub(crate) partly_compared: ShardSet,
    /// Shards whose current move to this node has left out a chunk.
    pub(crate) partly_moved: ShardSet,
    locks: Vec<(Range<u64>, Weak<()>)>,
}

/// Serves chunk requests from this node's disk.
pub(crate) struct LocalReplica<'a> {
    pub(crate) node: &'a ObjectNode,
}

impl LocalReplica<'_> {
    fn state(&self) -> RefMut<'_, LocalReplicaState> {
        RefMut::map(self.node.state(), |it| &mut it.replica)
    }

    pub(crate) async fn serve(&self, request: ChunkRequest) -> ChunkResponse {
        let lock = |chunk: u64| self.lock(chunk..chunk + 1, request.epoch, request.disk);
        let fits = |span: ChunkSpan, blocks: &StampedBlocks| {
            span.is_valid()
                && span.first == 0
                && blocks.stamps.len() == span.count
                && blocks.has_data()
        };

        let mut contents = ChunkContents::default();
        match request.operation {
            ChunkOperation::Read { span, with_data } if span.is_valid() => {
                contents.blocks = self
                    .load_checked(&lock(span.chunk).await?, span, with_data)
                    .await?;
            }
            ChunkOperation::Write(span, blocks) if fits(span, &blocks) && blocks.is_whole() => {
                let lock = lock(span.chunk).await?;
                let is_newest = self.can_overwrite(request.epoch, span, &blocks)
                    || self.load(&lock, span.chunk, 0).await?.version() < blocks.version();
                if is_newest {
                    self.store(&lock, span.chunk, blocks).await?;
                }
            }
            ChunkOperation::Replace(span, blocks)
                if fits(span, &blocks) && span.count == CHUNK_BLOCKS =>
            {
                let lock = lock(span.chunk).await?;
                if self.state().damaged.contains_key(&span.chunk) {
                    self.store(&lock, span.chunk, blocks).await?;
                    self.state().damaged.remove(&span.chunk);
                    self.node.state().counters.repaired += 1;
                }
            }
            ChunkOperation::Digest {
                chunks,
                checks_data,
            } if is_stripe(&chunks) => {
                for chunk in chunks {
                    let loaded = self
                        .load_checked(&lock(chunk).await?, ChunkSpan::whole(chunk), checks_data)
                        .await;
                    contents.digests.push(loaded.ok().map(|it| it.digest()));
                    self.node.state().counters.scrubbed += u64::from(checks_data);
                }
            }
            ChunkOperation::CatchUp(shards) => self.node.state().own.stale.add(shards),
            ChunkOperation::Scrub => self.node.start_scrub(),
            _ => return Err(ChunkError::Malformed),
        }
        Ok(contents)
    }

    /// Whether the locked chunk can hold nothing newer than `blocks`, so that its header need not be read.
    ///
    /// A chunk has one owner per arena, and an object's chunk has one version. The next owner comes with a new arena,
    /// and so with a higher epoch. After any request of that epoch, this one would not have got the lock.
    fn can_overwrite(&self, epoch: u64, span: ChunkSpan, blocks: &StampedBlocks) -> bool {
        let map = self.node.map();
        map.epoch == epoch
            && blocks.stamps.iter().all(|it| it.epoch == map.arena.epoch)
            && !self.state().damaged.contains_key(&span.chunk)
    }

    /// Frees chunks if `agrees` accepts this node's map. Does nothing if a newer map is known to exist.
    pub(crate) async fn discard(
        &self,
        chunks: Range<u64>,
        agrees: &dyn Fn(&PlacementMap) -> bool,
    ) -> Option<()> {
        let map = Some(self.node.map()).filter(|it| agrees(it))?;
        let lock = self
            .lock(chunks.clone(), map.epoch, self.node.member()?.disk)
            .await
            .ok()?;
        self.disk_io(
            &lock,
            chunks.start,
            (chunks.end - chunks.start) * STORED_CHUNK_BLOCKS,
            ReplicaIoKind::Discard,
        )
        .await
        .ok()?;
        self.state()
            .damaged
            .retain(|chunk, _| !chunks.contains(chunk));
        Some(())
    }

    async fn lock(&self, chunks: Range<u64>, epoch: u64, disk: u32) -> Result<Lock, ChunkError> {
        let held = Rc::new(());
        let is_free = || {
            let locks = &mut self.state().locks;
            locks.retain(|(_, holder)| holder.strong_count() > 0);
            let is_disjoint = locks
                .iter()
                .all(|(it, _)| it.end <= chunks.start || chunks.end <= it.start);
            (is_disjoint && locks.len() < CHUNK_LOCKS_MAX)
                .then(|| locks.push((chunks.clone(), Rc::downgrade(&held))))
        };
        let locked = self.node.tasks.timeout(ROUND_TIMEOUT, is_free);
        locked.await.ok_or(ChunkError::Unavailable)?;
        self.raise_fence(epoch).map(|()| Lock { _held: held, disk })
    }

    fn raise_fence(&self, epoch: u64) -> Result<(), ChunkError> {
        let mut state = self.state();
        let fence = state.fence.as_mut().ok_or(ChunkError::Unavailable)?;
        *fence = epoch.max(*fence);
        if epoch != *fence {
            return Err(ChunkError::StaleEpoch);
        }
        Ok(())
    }

    async fn load_checked(
        &self,
        lock: &Lock,
        span: ChunkSpan,
        with_data: bool,
    ) -> Result<StampedBlocks, ChunkError> {
        let count = if with_data {
            span.first + span.count
        } else {
            0
        };
        let stored = self.load(lock, span.chunk, count).await?;
        if self.has_lost(span.chunk, &stored) {
            return Err(self.on_loss(span.chunk));
        }
        Ok(stored.slice(span))
    }

    /// Whether the catalog says that this replica must have newer data than it has. A hole passes every checksum.
    fn has_lost(&self, chunk: u64, stored: &StampedBlocks) -> bool {
        let map = self.node.map();
        let members = &map.shards[shard_of(chunk)].members;
        let is_member = self.node.member().is_some_and(|it| members.contains(&it));
        let space = self.node.catalog.space.borrow();
        // A move may have left out any chunk, so even a majority that lacks one must not count as its replicas.
        let expected = if map.incomplete_shards.contains(shard_of(chunk)) {
            space.object_epoch_at(chunk)
        } else {
            space.confirmed_epoch_at(chunk)
        };
        let found = stored.stamps.first().map_or(0, |it| it.epoch);
        is_member && expected.is_some_and(|epoch| found < epoch)
    }

    /// A disk that has silently lost one chunk may have lost any, so no shard counts as healthy until it is scrubbed.
    fn on_loss(&self, chunk: u64) -> ChunkError {
        let error = self.on_damage(chunk);
        let is_left_out = self.node.map().incomplete_shards.contains(shard_of(chunk));
        let own = &mut self.node.state().own;
        if !is_left_out && own.unscrubbed.count() == 0 {
            own.unscrubbed = ShardSet::ALL;
            own.stale = ShardSet::ALL;
        }
        error
    }

    /// Loads all stamps and the data of the first `count` blocks.
    async fn load(
        &self,
        lock: &Lock,
        chunk: u64,
        count: usize,
    ) -> Result<StampedBlocks, ChunkError> {
        if self.state().damaged.contains_key(&chunk) {
            return Err(ChunkError::Damaged);
        }
        match self
            .disk_io(lock, chunk, 1 + count as u64, ReplicaIoKind::Read)
            .await
        {
            Err(ChunkError::Damaged) => Err(self.on_damage(chunk)),
            result => result,
        }
    }

    pub(crate) fn on_damage(&self, chunk: u64) -> ChunkError {
        self.node.state().counters.damaged += 1;
        let damaged = DamagedChunk {
            repair_at: self.node.now() + REPAIR_AFTER,
            failures: 0,
        };
        let mut state = self.state();
        if state.damaged.len() < DISTSTORE_DAMAGED_MAX {
            state.damaged.insert(chunk, damaged);
        }
        ChunkError::Damaged
    }

    /// Whether a damaged chunk's repair has failed, or the queue is full of such chunks and so has no room for it.
    pub(crate) fn is_given_up(&self, chunk: u64) -> bool {
        let queue = &self.state().damaged;
        match queue.get(&chunk) {
            Some(damaged) => damaged.failures > 0,
            None => {
                queue.len() >= DISTSTORE_DAMAGED_MAX && queue.values().all(|it| it.failures > 0)
            }
        }
    }

    /// Reads a damaged chunk again, and takes it back into service if it has its owner's data.
    pub(crate) async fn reread(&self, chunk: u64, disk: u32) -> Option<()> {
        let epoch = self.node.map().epoch;
        let lock = self.lock(chunk..chunk + 1, epoch, disk).await.ok()?;
        let read = self.disk_io(&lock, chunk, STORED_CHUNK_BLOCKS, ReplicaIoKind::Read);
        let found = read.await.ok()?.stamps.first()?.epoch;

        let expected = self.node.catalog.space.borrow().epoch_at(chunk).ok()?;
        if expected.is_none_or(|it| it == found) {
            self.state().damaged.remove(&chunk);
        }
        Some(())
    }

    async fn store(
        &self,
        lock: &Lock,
        chunk: u64,
        blocks: StampedBlocks,
    ) -> Result<(), ChunkError> {
        self.node.state().own.stored.set(shard_of(chunk), true);
        let count = blocks.stamps.len();
        let write = ReplicaIoKind::Write(blocks);
        self.disk_io(lock, chunk, 1 + count as u64, write)
            .await
            .map(drop)
    }

    async fn disk_io(
        &self,
        lock: &Lock,
        chunk: u64,
        count: u64,
        operation: ReplicaIoKind,
    ) -> Result<StampedBlocks, ChunkError> {
        let (sender, receiver) = channel();
        let first = chunk * STORED_CHUNK_BLOCKS;
        let request = ReplicaIo {
            disk: lock.disk,
            blocks: first..first + count,
            operation,
        };
        self.state().disk_requests.push_back((request, sender));
        let result = self.node.tasks.wait(receiver).await;
        result.ok_or(ChunkError::Unavailable)?
    }
}
