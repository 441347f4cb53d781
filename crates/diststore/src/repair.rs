//! Brings this node's replicas up to date: new, stale and damaged ones.
//!
//! A new member compares every written chunk with enough old members to intersect every majority. The comparison also
//! makes those members reject writers that are unaware of the move. All other writers write to the new member directly.
//! An old member that may have missed writes skips the objects that all replicas have acknowledged.
//!
//! Members only pull data. An unacknowledged write may exist on a single replica, so a comparison that omitted a
//! replica is repeated once all replicas are up.

use crate::chunk::{CHUNK_BLOCKS, ChunkSpan, shard_of};
use crate::error::ObjectStoreResult;
use crate::map::{ReplicaMove, ShardMember};
use crate::node::ObjectNode;
use crate::peer::ChunkOperation;
use crate::quorum::QuorumRound;
use crate::space::{Coverage, SpaceMap};
use alloc::vec::{self, Vec};
use core::mem::take;
use core::ops::Range;
use rayos_base::time::Duration;

pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Moves are committed in batches, because each new map restarts some requests.
const COMMIT_INTERVAL: Duration = Duration::from_secs(2);
/// Number of chunks that are copied concurrently.
const COPIES: usize = 4;
pub(crate) const TRIES: usize = 3;
/// Maximum number of times the retry delay doubles while shards cannot be repaired.
pub(crate) const BACKOFF_MAX: u32 = 4;

/// Walks through the covered chunks of a shard, a stripe at a time.
pub(crate) struct ShardCursor {
    coverage: Coverage,
    shard: usize,
    next_chunk: u64,
    /// The remaining ranges of the current stripe.
    ranges: vec::IntoIter<Range<u64>>,
}

impl ShardCursor {
    pub(crate) fn new(coverage: Coverage, shard: usize) -> Self {
        Self {
            coverage,
            shard,
            next_chunk: 0,
            ranges: vec::IntoIter::default(),
        }
    }

    pub(crate) async fn next(
        &mut self,
        node: &ObjectNode,
    ) -> ObjectStoreResult<Option<Range<u64>>> {
        if self.ranges.len() == 0 {
            let coverage = self.coverage;
            let shard = self.shard;
            let chunk = self.next_chunk;
            let find = move |space: &SpaceMap| space.next_stripe(coverage, shard, chunk);
            self.ranges = node.catalog.look_up_space(find).await?.into_iter();
        }
        Ok(self.ranges.next().inspect(|it| self.next_chunk = it.end))
    }
}

/// Copies missing and damaged chunks from other replicas.
pub(crate) struct Repairer {
    pub(crate) node: ObjectNode,
}

impl Repairer {
    pub(crate) async fn maintain_shards(self) {
        let mut epoch = 0;
        let mut failures = 0;
        loop {
            self.node.tasks.sleep(POLL_INTERVAL.doubled(failures)).await;
            self.resume_comparisons();
            let own = self.node.state().own;
            let now_epoch = self.node.map().epoch;
            let has_work = own.stale.count() + own.unscrubbed.count() > 0 || epoch != now_epoch;
            if has_work && own.disk.is_some_and(|it| it.is_writable) {
                (epoch, failures) = match self.visit_shards().await {
                    Some(true) => (now_epoch, 0),
                    _ => (0, BACKOFF_MAX.min(failures + 1)),
                };
                let own = &mut self.node.state().own;
                own.stale.add(take(&mut own.syncing));
            }
        }
    }

    /// Repeats the comparisons that omitted a replica, if all replicas are now up.
    fn resume_comparisons(&self) {
        let map = self.node.map();
        let partly = self.node.state().replica.partly_compared;
        for (index, shard) in map.shards.iter().enumerate() {
            if partly.contains(index)
                && shard.moving.is_none()
                && shard.members.iter().all(|it| self.node.is_writable(*it))
            {
                let mut state = self.node.state();
                state.replica.partly_compared.set(index, false);
                state.own.stale.set(index, true);
            }
        }
    }

    /// Syncs or scrubs each shard as needed; returns whether all work is done.
    async fn visit_shards(&self) -> Option<bool> {
        // Read the sets of shards before the extents, so that the extents include every write that the shards missed.
        let map = self.node.map();
        let member = self.node.member()?;
        let before = self.node.state().own;
        self.node.state().own.syncing = before.stale;
        self.node.state().own.stale = Default::default();
        self.node.catalog.refresh().await.ok()?;

        let mut is_done = true;
        let move_of = |index: usize| map.shards[index].moving.filter(|it| it.to == member);
        let is_full = |index| move_of(index).is_some() || before.unscrubbed.contains(index);
        let is_due = |index: usize| {
            map.shards[index].has_replica_on(member.node)
                && (is_full(index) || before.stale.contains(index))
        };

        let mut moved = Vec::new();
        let mut commit_at = self.node.now() + COMMIT_INTERVAL;
        for (index, shard) in map.shards.iter().enumerate() {
            let moving = move_of(index);
            let scrubs = before.unscrubbed.contains(index);
            let coverage = if is_full(index) {
                Coverage::Used
            } else {
                Coverage::Unconfirmed
            };
            let cursor = ShardCursor::new(coverage, index);
            // A shrink drops a copy without making a new one, so the remaining copies must be read.
            let checks_data = scrubs || (moving.is_some() && shard.is_shrinking());

            self.node.state().replica.partly_moved.set(index, false);
            let visited = !is_due(index) || self.sync_shard(member, cursor, checks_data).await;
            is_done &= visited;
            if visited {
                moved.extend(moving.map(|it| (index, it)));
                let own = &mut self.node.state().own;
                own.syncing.set(index, false);
                own.unscrubbed
                    .set(index, own.unscrubbed.contains(index) && !scrubs);
            }

            if self.node.now() >= commit_at {
                self.finish_moves(take(&mut moved)).await?;
                commit_at = self.node.now() + COMMIT_INTERVAL;
            }
        }

        self.finish_moves(moved).await.map(|()| is_done)
    }

    async fn finish_moves(&self, moved: Vec<(usize, ReplicaMove)>) -> Option<()> {
        let partly_moved = self.node.state().replica.partly_moved;
        let edit = self.node.catalog.edit_map(move |map| {
            for (index, moving) in &moved {
                if map.shards[*index].moving != Some(*moving) {
                    continue;
                }
                map.shards[*index].finish_move();
                // This node forgets the gap when it reboots.
                if partly_moved.contains(*index) {
                    map.incomplete_shards.set(*index, true);
                }
            }
            Ok(())
        });
        edit.await.ok()
    }

    async fn sync_shard(
        &self,
        own: ShardMember,
        mut cursor: ShardCursor,
        checks_data: bool,
    ) -> bool {
        let mut is_whole = true;
        let shard = cursor.shard;
        loop {
            let stripe = match cursor.next(&self.node).await {
                Ok(Some(stripe)) => stripe,
                end => return is_whole && end.is_ok(),
            };
            if !self.node.map().shards[shard].intersects_quorums(&|it| self.node.is_up(it)) {
                return false;
            }
            let started_at = self.node.now();
            let mut tries = 0;
            while tries < TRIES
                && self.sync_stripe(own, stripe.clone(), checks_data).await != Some(true)
            {
                tries += 1;
                self.node.tasks.sleep(Duration::from_millis(50)).await;
            }
            is_whole &= tries < TRIES;
            self.node.yield_to_users(started_at).await;
        }
    }

    async fn sync_stripe(
        &self,
        own: ShardMember,
        chunks: Range<u64>,
        checks_data: bool,
    ) -> Option<bool> {
        let mut round = QuorumRound::new(&self.node, chunks.start);
        round.send_to_all(&|it| ChunkOperation::Digest {
            chunks: chunks.clone(),
            checks_data: checks_data && it == own,
        });
        round.collect_comparison().await;

        let digests = &round
            .response_of(own)
            .filter(|_| round.intersects_quorums())?
            .digests;
        let others = || {
            round
                .shard()
                .members
                .iter()
                .filter_map(|it| round.response_of(*it))
        };

        // `repair_damage` replaces damaged chunks, but a move must not wait for one that nobody can replace.
        let is_target = round.shard().moving.is_some_and(|it| it.to == own);
        // A scrub waits only for the first attempt, or it would read the shard again and again.
        let is_given_up = |chunk: u64| self.node.replica().is_given_up(chunk);
        // A shard may lack all of its objects, which `repair_damage` would fetch too slowly. Objects are immutable, so
        // their repair need not wait for a write.
        let is_refilled = |chunk: u64| {
            let is_missing = digests[(chunk - chunks.start) as usize].is_none();
            let is_object = self.node.catalog.space.borrow().may_be_object(chunk);
            !is_target && is_missing && is_object && !is_given_up(chunk)
        };
        let mut own_digests = chunks.clone().zip(digests);
        let mut is_whole = is_target
            || own_digests
                .all(|(it, digest)| digest.is_some() || is_given_up(it) || is_refilled(it));

        let differs = |at: usize| match digests[at] {
            Some(_) => others().any(|it| it.digests.get(at) != digests.get(at)),
            None => is_target || is_refilled(chunks.start + at as u64),
        };
        let different: Vec<_> = chunks
            .clone()
            .filter(|it| differs((it - chunks.start) as usize))
            .collect();

        for group in different.chunks(COPIES) {
            let copies = group.iter().map(|&chunk| {
                let replaces = is_refilled(chunk);
                self.node
                    .spawn(async move |node| Self { node }.copy(own, chunk, replaces).await)
            });
            for copy in copies.collect::<Vec<_>>() {
                is_whole &= self.node.tasks.wait(copy).await.flatten().is_some();
            }
        }
        Some(is_whole)
    }

    /// Whether a move may leave out a chunk of which no member has sent the final version, because of damage.
    ///
    /// Otherwise the rest of the shard would stay short of a replica. The replica that leaves keeps its copy until it
    /// has handed it over.
    fn may_move_without(own: ShardMember, round: &QuorumRound) -> bool {
        let shard = round.shard();
        let mut remaining = shard.members.iter().filter(|it| !round.map.is_lost(**it));
        shard.moving.is_some_and(|it| it.to == own)
            && shard.members.iter().any(|it| round.is_damaged_on(*it))
            && remaining.all(|it| round.is_damaged_on(*it) || round.response_of(*it).is_some())
    }

    /// Fetches a chunk if another replica has a newer version.
    async fn copy(&self, own: ShardMember, chunk: u64, replaces: bool) -> Option<()> {
        let mut round = QuorumRound::new(&self.node, chunk);
        round.send_to_all(&|_| ChunkOperation::Read {
            span: ChunkSpan::whole(chunk),
            with_data: false,
        });
        round.collect_comparison().await;
        // A move may have left the chunk out, so even a majority may lack it. A damaged copy may still recover.
        let is_object = self.node.catalog.space.borrow().may_be_object(chunk);
        let trusts_majority = round.intersects_quorums() && !(replaces && is_object);
        if !trusts_majority && !self.has_final_version(&round, chunk).await? {
            if replaces || !Self::may_move_without(own, &round) {
                return None;
            }
            // This reports the gap, and has `repair_damage` try again.
            if is_object && !round.is_damaged_on(own) {
                self.node.replica().on_damage(chunk);
            }
            if is_object {
                let replica = &mut self.node.state().replica;
                replica.partly_moved.set(shard_of(chunk), true);
            }
            return Some(());
        }

        let newest = round.newest_version()?;
        let span = ChunkSpan::new(chunk, 0, if replaces { CHUNK_BLOCKS } else { newest.len() });
        let is_current = |member| {
            let response = round.response_of(member);
            response.is_some_and(|it| it.blocks.version() == newest)
        };
        if is_current(own) {
            return Some(());
        }
        let read = ChunkOperation::Read {
            span,
            with_data: true,
        };
        match round.sources().into_iter().find(|it| is_current(*it)) {
            Some(source) => round.send(source, read),
            None => round.send_to_all(&|_| read.clone()),
        }
        round.collect(&|_| false).await;
        let write = if replaces {
            ChunkOperation::Replace
        } else {
            ChunkOperation::Write
        };
        let newest = round.take_newest(span)?;
        let response = self
            .node
            .call_replica(own, round.map.epoch, write(span, newest));
        self.node.tasks.wait(response).await?.ok()?;
        self.node.state().counters.copied += 1;
        // The chunk may have been freed during the copy.
        let mut space = self.node.catalog.space.borrow_mut();
        space.garbage.insert(chunk..chunk + 1);
        Some(())
    }

    /// Returns whether the responses hold the chunk's final version. Objects are immutable, so any copy of an object's
    /// chunk is final. Data left by an earlier owner of the same address does not count.
    async fn has_final_version(&self, round: &QuorumRound, chunk: u64) -> Option<bool> {
        let responses = round.responses.iter();
        let epoch = responses
            .filter_map(|(_, it)| Some(it.blocks.stamps.first()?.epoch))
            .max();
        self.node.catalog.refresh().await.ok()?;
        let object = self
            .node
            .catalog
            .look_up_space(move |space| space.epoch_at(chunk));
        let object = object.await.ok()?;
        // Any contents will do for a free chunk.
        Some(object.is_none_or(|it| Some(it) == epoch))
    }

    pub(crate) async fn repair_damage(self) {
        loop {
            let Some((chunk, own)) = self.next_due_repair().zip(self.node.member()) else {
                self.node.tasks.sleep(POLL_INTERVAL).await;
                continue;
            };

            // A sector that has failed once is better rewritten than trusted.
            if self.copy(own, chunk, true).await.is_none() {
                self.node.replica().reread(chunk, own.disk).await;
            }

            let now = self.node.now();
            if let Some(damaged) = self.node.state().replica.damaged.get_mut(&chunk) {
                damaged.on_failed_repair(now);
            }
        }
    }

    /// The damaged chunk whose repair has been due for the longest time.
    fn next_due_repair(&self) -> Option<u64> {
        let now = self.node.now();
        let state = self.node.state();
        let (chunk, damaged) = state
            .replica
            .damaged
            .iter()
            .min_by_key(|it| it.1.repair_at)?;
        (damaged.repair_at <= now).then_some(*chunk)
    }
}
