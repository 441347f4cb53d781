//! Frees the shards that have moved away, once their members have the data.
//!
//! A move does not wait for a chunk that no remaining member can read, and a sector may go bad while a node is away. So
//! a former replica may have the last intact copy, however long ago it was replaced. It gives the members what they
//! lack, as in Dynamo's hinted handoff.
//!
//! A member whose block map is damaged hands over all its shards in the same way. It then starts again without chunks.
//!
//! Invariant: a chunk that is in use is discarded only after the members have read their own copies of it.

use crate::chunk::{BLOCK_BYTES, ChunkSpan, StampedBlocks, shard_of};
use crate::error::ObjectStoreError;
use crate::map::{PlacementMap, ShardMember, ShardSet};
use crate::node::ObjectNode;
use crate::peer::{ChunkContents, ChunkOperation};
use crate::quorum::{QuorumRound, ROUND_TIMEOUT};
use crate::repair::{BACKOFF_MAX, POLL_INTERVAL, ShardCursor};
use crate::replica::ChunkMapState;
use crate::space::Coverage;
use alloc::vec::Vec;
use core::ops::Range;
use rayos_base::time::Duration;

/// How often the delay doubles while the map stays the same, to about a minute. An attempt walks whole shards.
const IDLE_BACKOFF_MAX: u32 = 8;
/// How long a block map must be unreadable before its chunks are given up. The error may end, and the other nodes must
/// have learnt that they cannot count on this one.
const RELEASE_AFTER: Duration = Duration::from_secs(10);

/// What this node's copy of a stripe is to the other members.
#[derive(PartialEq)]
enum StripeState {
    Unwritten,
    /// They have read their own copies.
    Redundant,
    /// They lacked a chunk.
    Needed,
}

pub(crate) struct Handoff {
    pub(crate) node: ObjectNode,
}

impl Handoff {
    pub(crate) async fn run(self) {
        let mut failures = 0;
        let mut epoch = 0;
        loop {
            let tasks = &self.node.tasks;
            tasks
                .sleep(POLL_INTERVAL.doubled(failures.min(BACKOFF_MAX)))
                .await;
            if failures > BACKOFF_MAX {
                let has_new_map = || (self.node.map().epoch != epoch).then_some(());
                tasks
                    .timeout(POLL_INTERVAL.doubled(failures), has_new_map)
                    .await;
            }

            epoch = self.node.map().epoch;
            let is_done = self.drop_shards().await == Some(true);
            let is_checked = self.check_incomplete_shards().await;
            let is_released = self.release_damaged_map().await.is_some();
            failures = if is_done && is_checked && is_released {
                0
            } else {
                IDLE_BACKOFF_MAX.min(failures + 1)
            };
        }
    }

    /// The shards that this node may store although they are not assigned to it.
    fn archived_shards(&self) -> ShardSet {
        let map = self.node.map();
        let stored = self.node.state().own.stored;
        ShardSet::from_fn(|it| {
            stored.contains(it) && !map.shards[it].has_replica_on(self.node.number)
        })
    }

    /// Checks the incomplete shards whose first member this node is. Returns `false` if a check has failed.
    async fn check_incomplete_shards(&self) -> bool {
        let map = self.node.map();
        // A member that reports damage is still repairing it.
        let is_ready = |member: &ShardMember, shard| {
            let heartbeat = self.node.heartbeat_of(member.node);
            self.node.is_up(*member) && heartbeat.is_some_and(|it| !it.damaged.contains(shard))
        };

        let mut is_done = true;
        for shard in map.incomplete_shards.iter() {
            let members = &map.shards[shard].members;
            let is_first = members.first().copied() == self.node.member();
            if is_first && members.iter().all(|it| is_ready(it, shard)) {
                is_done &= self.mark_complete(shard).await.is_some();
            }
        }
        is_done
    }

    /// Marks a shard as complete if all members have its objects. One that lacks a chunk notes it as damaged.
    async fn mark_complete(&self, shard: usize) -> Option<()> {
        let compared = self.node.map().shards[shard].clone();
        self.node.catalog.refresh().await.ok()?;
        let mut cursor = ShardCursor::new(Coverage::Used, shard);
        while let Some(stripe) = cursor.next(&self.node).await.ok()? {
            let started_at = self.node.now();
            // Without the list of objects, this node would not notice a chunk that all members lack.
            let knows_objects = self.node.catalog.space.borrow().has_scanned_objects();
            if !knows_objects || !self.node.is_stripe_equal(stripe).await? {
                return None;
            }
            self.node.yield_to_users(started_at).await;
        }

        let edit = self.node.catalog.edit_map(move |map| {
            if map.shards[shard] == compared {
                map.incomplete_shards.set(shard, false);
            }
            Ok(())
        });
        edit.await.ok()
    }

    /// If the block map has been damaged for long enough, hands over all chunks. Returns `None` if that has failed.
    async fn release_damaged_map(&self) -> Option<()> {
        let before = self.node.state().replica.chunk_map;
        if !matches!(before, ChunkMapState::Damaged { since } if self.node.now() >= since + RELEASE_AFTER)
        {
            return Some(());
        }

        let own = self.node.member()?;
        self.node.catalog.refresh().await.ok()?;
        let placement = self.node.map().shards.clone();
        let mut used = ShardSet::default();
        for shard in 0..placement.len() {
            let mut cursor = ShardCursor::new(Coverage::Used, shard);
            while let Some(stripe) = cursor.next(&self.node).await.ok()? {
                used.set(shard, placement[shard].members.contains(&own));

                // A pass can take hours, so it waits for a stripe instead of starting again.
                for failures in 0.. {
                    let started_at = self.node.now();
                    let state = self.hand_over_stripe(own, stripe.clone()).await;
                    self.node.yield_to_users(started_at).await;
                    if state.is_some_and(|it| it != StripeState::Needed) {
                        break;
                    }

                    let pause = POLL_INTERVAL.doubled(IDLE_BACKOFF_MAX.min(failures));
                    self.node.tasks.sleep(pause).await;
                    let is_damaged = self.node.state().replica.chunk_map == before;
                    if !is_damaged || self.node.map().shards != placement {
                        return None;
                    }
                }
            }
        }

        // The marks outlast a reboot, and have this node's holes found and filled.
        let edit = self.node.catalog.edit_map(move |map| {
            if map.shards != placement {
                return Err(ObjectStoreError::NoQuorum);
            }
            map.incomplete_shards.add(used);
            Ok(())
        });
        edit.await.ok()?;

        let chunk_map = &mut self.node.state().replica.chunk_map;
        if *chunk_map == before {
            *chunk_map = ChunkMapState::Released;
        }
        Some(())
    }

    /// Returns whether no archived shard is left.
    async fn drop_shards(&self) -> Option<bool> {
        let is_writable = self.node.state().own.disk.is_some_and(|it| it.is_writable);
        let shards = self.archived_shards();
        if !is_writable || shards.count() == 0 {
            return Some(true);
        }

        let own = self.node.member()?;
        self.node.catalog.refresh().await.ok()?;
        let mut is_done = true;
        for shard in shards.iter() {
            is_done &= self.drop_shard(own, shard).await?;
        }
        Some(is_done)
    }

    async fn drop_shard(&self, own: ShardMember, shard: usize) -> Option<bool> {
        let epoch = self.node.map().epoch;
        let mut is_empty = true;
        let mut cursor = ShardCursor::new(Coverage::Used, shard);
        while let Some(stripe) = cursor.next(&self.node).await.ok()? {
            let started_at = self.node.now();
            let mut outcome = self.drop_stripe(own, stripe.clone()).await;
            if outcome == Some(false) {
                outcome = self.drop_stripe(own, stripe).await;
            }
            is_empty &= outcome == Some(true);
            self.node.yield_to_users(started_at).await;
        }

        let may_be_back = self.node.map().epoch != epoch;
        let is_dropped = is_empty && !may_be_back;
        self.node.state().own.stored.set(shard, !is_dropped);
        Some(is_dropped)
    }

    /// Discards `chunks` if the members have them, and otherwise hands them over. Returns whether they are gone.
    async fn drop_stripe(&self, own: ShardMember, chunks: Range<u64>) -> Option<bool> {
        let map = self.node.map();
        match self.hand_over_stripe(own, chunks.clone()).await? {
            StripeState::Unwritten => return Some(true),
            StripeState::Needed => return Some(false),
            StripeState::Redundant => {}
        }

        // The shard may have come back to this node. Under a newer map, a member may have counted on this copy in turn.
        let is_archived = !map.shards[shard_of(chunks.start)].has_replica_on(own.node);
        let agrees = |current: &PlacementMap| is_archived && current.epoch == map.epoch;
        self.node.replica().discard(chunks, &agrees).await?;
        Some(true)
    }

    /// Has the other members read `chunks`, and sends them those that they lack.
    async fn hand_over_stripe(&self, own: ShardMember, chunks: Range<u64>) -> Option<StripeState> {
        let digest = |checks_data| ChunkOperation::Digest {
            chunks: chunks.clone(),
            checks_data,
        };
        let unwritten = StampedBlocks::parse(&[0; BLOCK_BYTES]).map(|it| it.digest());
        let mut round = QuorumRound::new(&self.node, chunks.start);
        round.send(own, digest(false));
        round.collect(&|_| false).await;
        let digests = round.response_of(own)?.digests.clone();
        if digests.iter().all(|it| *it == unwritten) {
            return Some(StripeState::Unwritten);
        }

        let members = self.members(&round)?;
        members.iter().for_each(|it| round.send(*it, digest(true)));
        round.collect(&|_| false).await;

        let mut is_needed = false;
        for (index, chunk) in chunks.clone().enumerate() {
            if digests[index] == unwritten {
                continue;
            }
            let mut lacking = Vec::new();
            for member in &members {
                lacking.push((*member, *round.response_of(*member)?.digests.get(index)?));
            }
            // A damaged block map also covers the chunks of a lease that nobody has written yet.
            let is_unused = lacking.iter().all(|it| it.1 == unwritten)
                && !self.node.catalog.space.borrow().may_be_object(chunk);
            if digests[index].is_none() && is_unused {
                continue;
            }

            // If this node's copy is damaged, the members must agree on some data.
            let first = lacking.first()?.1.filter(|it| Some(*it) != unwritten);
            let wanted = digests[index].or(first);
            lacking.retain(|it| wanted.is_none() || it.1 != wanted);
            if lacking.is_empty() {
                continue;
            }
            let is_leftover = self.is_leftover(own, chunk).await;
            is_needed |= is_leftover != Some(true);
            if is_leftover == Some(false) {
                self.hand_over(own, chunk, &lacking).await;
            }
        }
        Some(if is_needed {
            StripeState::Needed
        } else {
            StripeState::Redundant
        })
    }

    /// The other members, which must confirm a chunk. `None` if one of them is down, or takes no writes.
    fn members(&self, round: &QuorumRound) -> Option<Vec<ShardMember>> {
        let mut members = round.shard().members.clone();
        members.retain(|it| it.node != self.node.number && !round.map.is_lost(*it));
        // A member that takes no writes may be about to give up its own copy.
        let are_writable = members.iter().all(|it| self.node.is_writable(*it));
        are_writable.then_some(members)
    }

    /// Whether this node's copy of a chunk is free, or that of a previous owner.
    async fn is_leftover(&self, own: ShardMember, chunk: u64) -> Option<bool> {
        let catalog = &self.node.catalog;
        let owner = catalog.look_up_space(move |it| it.epoch_at(chunk)).await;
        let Some(owner_epoch) = owner.ok()? else {
            return Some(true);
        };
        let header = ChunkOperation::Read {
            span: ChunkSpan::whole(chunk),
            with_data: false,
        };
        let stamps = self.call(own, header).await?.blocks.stamps;
        Some(stamps.first()?.epoch < owner_epoch)
    }

    /// Sends a chunk to members, each of which has another digest of it, or none because of damage.
    async fn hand_over(
        &self,
        own: ShardMember,
        chunk: u64,
        lacking: &[(ShardMember, Option<u64>)],
    ) -> Option<()> {
        let span = ChunkSpan::whole(chunk);
        let read = ChunkOperation::Read {
            span,
            with_data: true,
        };
        let blocks = self.call(own, read).await?.blocks;
        let written = ChunkSpan::new(chunk, 0, blocks.version().len());
        for (member, digest) in lacking {
            let write = match digest {
                Some(_) => ChunkOperation::Write(written, blocks.clone().slice(written)),
                None => ChunkOperation::Replace(span, blocks.clone()),
            };
            let is_copied = self.call(*member, write).await.is_some();
            self.node.state().counters.copied += u64::from(is_copied);
        }
        Some(())
    }

    async fn call(&self, member: ShardMember, operation: ChunkOperation) -> Option<ChunkContents> {
        let epoch = self.node.map().epoch;
        let response = self.node.call_replica(member, epoch, operation);
        let is_answered = || response.try_recv();
        let response = self.node.tasks.timeout(ROUND_TIMEOUT, is_answered).await;
        response?.ok()?.ok()
    }
}
