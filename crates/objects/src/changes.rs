//! Finds the chunks of volumes that replicas have written since a checkpoint.
//!
//! A pool's block map has the generation (transaction) that wrote each block and each page, so it serves as the change
//! log, as in a resilver of ZFS. A power cut cannot separate it from the data.
//!
//! Invariant: in the shards that they share, a node has all volume data that a disk had at the generation in the node's
//! checkpoint. A move changes what is shared, so it deletes all checkpoints.

use crate::catalog::decode;
use crate::chunk::{STORED_CHUNK_BLOCKS, shard_of, stripe_from};
use crate::map::{ShardMember, ShardSet};
use crate::node::ObjectNode;
use crate::peer::ChunkOperation;
use crate::quorum::{RETRY_AFTER, ROUND_TIMEOUT};
use crate::repair::TRIES;
use crate::space::ChunkSet;
use alloc::format;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;
use core::mem::take;
use core::ops::Range;
use rayos_base::oneshot::Sender;
use rayos_base::sorted::SortedMap;
use serde::{Deserialize, Serialize};

/// The number of seeks in one scan. Each may read a page of the block map.
const SEEKS_MAX: usize = 128;
/// The number of changed ranges that a node keeps apart, in about 512 KiB.
const RANGES_MAX: usize = 16 * 1024;

/// A generation for each disk. A disk that is absent has generation 0, which precedes all writes.
pub(crate) type Checkpoint = SortedMap<ShardMember, u64>;

pub(crate) fn checkpoint_field(node: u8) -> String {
    format!("c/{node}")
}

/// Asks which of `chunks` belong to `shards` and were written after generation `since`.
#[derive(Clone, Serialize, Deserialize)]
pub struct ChangeQuery {
    pub(crate) chunks: Range<u64>,
    pub(crate) shards: ShardSet,
    pub(crate) since: u64,
}

#[derive(Serialize, Deserialize)]
pub struct ChangeList {
    chunks: Vec<u64>,
    /// The chunk at which the next query continues.
    end: u64,
    /// The generation that was durable when the scan began.
    generation: u64,
}

/// A search of the local volume's block map, which the engine's caller drives. Dropping it fails the query.
pub struct ChangeScan {
    pub disk: u32,
    query: ChangeQuery,
    blocks: Range<u64>,
    seek_count: usize,
    found: Vec<u64>,
    generation: Option<u64>,
    reply: Sender<ChangeList>,
}

impl ChangeScan {
    pub(crate) fn new(disk: u32, query: ChangeQuery, reply: Sender<ChangeList>) -> Self {
        let Range { start, end } = query.chunks;
        Self {
            disk,
            query,
            blocks: start * STORED_CHUNK_BLOCKS..end * STORED_CHUNK_BLOCKS,
            seek_count: 0,
            found: Vec::new(),
            generation: None,
            reply,
        }
    }

    /// Answers the query, unless `seek` fails; another call then resumes it.
    ///
    /// `seek` advances the start of a range to its first block that was written after a generation.
    pub fn advance<E>(
        &mut self,
        durable_generation: u64,
        mut seek: impl FnMut(&mut Range<u64>, u64) -> Result<(), E>,
    ) -> Result<(), E> {
        let generation = *self.generation.get_or_insert(durable_generation);
        let shards = self.query.shards;
        while !self.blocks.is_empty() && self.seek_count < SEEKS_MAX {
            let start = self.blocks.start;
            let result = seek(&mut self.blocks, self.query.since);
            self.seek_count += usize::from(result.is_ok() || self.blocks.start > start);
            result?;
            let chunk = self.blocks.start / STORED_CHUNK_BLOCKS;
            if !self.blocks.is_empty() && shards.contains(shard_of(chunk)) {
                self.found.push(chunk);
            }
            let next = shards.iter().map(|it| stripe_from(it, chunk + 1).start);
            self.blocks.start = next.min().unwrap_or(self.query.chunks.end) * STORED_CHUNK_BLOCKS;
        }
        self.reply.send_replace(ChangeList {
            chunks: take(&mut self.found),
            end: self.blocks.start / STORED_CHUNK_BLOCKS,
            generation,
        });
        Ok(())
    }
}

/// The union of the changes that some replicas have listed.
pub(crate) struct VolumeChanges {
    pub chunks: Rc<ChunkSet>,
    /// The replicas that have answered, each with the generation up to which `chunks` has its writes.
    pub listed: Checkpoint,
}

impl ObjectNode {
    pub(crate) async fn read_checkpoint(&self) -> Checkpoint {
        let field = checkpoint_field(self.number);
        let read = self.catalog.look_up(move |it| it.get_record(&field));
        read.await.ok().flatten().unwrap_or_default()
    }

    pub(crate) async fn list_changes(
        &self,
        members: impl IntoIterator<Item = ShardMember>,
        shards: ShardSet,
        checkpoint: &Checkpoint,
    ) -> VolumeChanges {
        let mut chunks = ChunkSet::default();
        let mut listed = Checkpoint::new();
        for member in members.into_iter().filter(|it| self.is_up(*it)) {
            let since = checkpoint.get(&member).copied().unwrap_or(0);
            let list = self.list_changes_of(member, shards, since, &mut chunks);
            listed.extend(list.await.map(|generation| (member, generation)));
        }
        let chunks = Rc::new(chunks);
        VolumeChanges { chunks, listed }
    }

    /// Adds the changes of one replica to `changed`. Returns the generation up to which they are complete.
    async fn list_changes_of(
        &self,
        member: ShardMember,
        shards: ShardSet,
        since: u64,
        changed: &mut ChunkSet,
    ) -> Option<u64> {
        let map = self.map();
        let mut generation = None;
        for mut rest in map.volumes.values().map(|it| it.extent.chunks()) {
            while !rest.is_empty() {
                let query = ChangeQuery {
                    chunks: rest.clone(),
                    shards,
                    since,
                };
                let list = self.query_changes(member, query).await?;
                // The disk is an older copy of itself, so its generations mean nothing.
                if *generation.get_or_insert(list.generation) < since {
                    break;
                }
                let chunks = list.chunks.into_iter().filter(|it| rest.contains(it));
                chunks.for_each(|it| changed.insert(it..it + 1));
                changed.coarsen(RANGES_MAX);
                rest.start = (list.end > rest.start).then_some(list.end)?;
            }
            // What the replica cannot list may have changed.
            changed.insert(rest);
        }
        Some(generation.unwrap_or(0))
    }

    async fn query_changes(&self, member: ShardMember, query: ChangeQuery) -> Option<ChangeList> {
        for _ in 0..TRIES {
            let operation = ChunkOperation::ListChanges(query.clone());
            let receiver = self.call_replica(member, self.map().epoch, operation);
            let response = self.tasks.timeout(ROUND_TIMEOUT, || receiver.try_recv());
            if let Some(Ok(Ok(contents))) = response.await {
                return Some(decode(&contents.blocks.data).ok()?.0);
            }
            self.tasks.sleep(RETRY_AFTER).await;
        }
        None
    }
}
