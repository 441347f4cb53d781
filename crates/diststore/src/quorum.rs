//! Writes chunks to a majority of their replicas, and reads them from one.
//!
//! Objects are immutable, so any replica whose blocks have the epoch of the object can serve a read.
//!
//! Invariant: the responses that form a quorum come from one round, and therefore from one epoch.

use crate::DISTSTORE_TRANSFERS_MAX;
use crate::chunk::{BlockStamp, CHUNK_BYTES, ChunkSpan, StampedBlocks, shard_of};
use crate::error::{ObjectStoreError, ObjectStoreResult};
use crate::map::{PlacementMap, ShardMember, ShardPlacement};
use crate::node::{ObjectNode, REQUEST_TIMEOUT};
use crate::peer::{
    ChunkContents, ChunkError, ChunkOperation, ChunkRequest, ChunkResponse, ReplicaMessage,
};
use alloc::rc::{Rc, Weak};
use alloc::vec::Vec;
use core::mem::take;
use rayos_base::oneshot::{Receiver, channel};
use rayos_base::task::{LocalSemaphore, SemaphorePermit};
use rayos_base::time::{Duration, Instant};

/// How long a round waits for responses. A call ends sooner if the node that it was sent to falls silent.
pub(crate) const ROUND_TIMEOUT: Duration = Duration::from_secs(5);
pub(crate) const RETRY_AFTER: Duration = Duration::from_millis(50);
/// The number of concurrent transfers that even a small or slow node allows.
const WINDOW_MIN: usize = 8;
/// The spare heap that each transfer in the window needs. Reads, writes and other nodes' requests all hold chunks.
const HEAP_BYTES_PER_TRANSFER: usize = 8 * CHUNK_BYTES;
/// A transfer that takes longer halves the window. Queues must stay short, because a round that times out is resent.
const LATENCY_TARGET: Duration = Duration::from_millis(500);

/// One round of requests to the replicas of a shard.
pub(crate) struct QuorumRound {
    node: ObjectNode,
    pub map: Rc<PlacementMap>,
    shard: usize,
    deadline: Instant,
    waiting: Vec<(ShardMember, Receiver<ChunkResponse>)>,
    pub responses: Vec<(ShardMember, ChunkContents)>,
    errors: Vec<(ShardMember, ChunkError)>,
}

impl QuorumRound {
    pub(crate) fn new(node: &ObjectNode, chunk: u64) -> Self {
        Self {
            node: node.clone(),
            map: node.map(),
            shard: shard_of(chunk),
            deadline: node.now() + ROUND_TIMEOUT,
            waiting: Vec::new(),
            responses: Vec::new(),
            errors: Vec::new(),
        }
    }

    pub(crate) fn shard(&self) -> &ShardPlacement {
        &self.map.shards[self.shard]
    }

    /// Returns the members that are up, starting with this node.
    pub(crate) fn sources(&self) -> Vec<ShardMember> {
        let mut sources: Vec<_> = self
            .shard()
            .members
            .iter()
            .copied()
            .filter(|it| self.node.is_up(*it))
            .collect();
        if let Some(own) = sources.iter().position(|it| it.node == self.node.number) {
            sources.rotate_left(own);
        }
        sources
    }

    pub(crate) fn send(&mut self, member: ShardMember, operation: ChunkOperation) {
        self.waiting.push((
            member,
            self.node.call_replica(member, self.map.epoch, operation),
        ));
    }

    pub(crate) fn send_to_all(&mut self, operation: &dyn Fn(ShardMember) -> ChunkOperation) {
        for member in self.map.clone().shards[self.shard].holders() {
            self.send(member, operation(member));
        }
    }

    /// Collects responses until `is_enough` returns `true` or no more can arrive. Returns whether there were enough.
    pub(crate) async fn collect(&mut self, is_enough: &dyn Fn(&Self) -> bool) -> bool {
        let node = self.node.clone();
        let deadline = self.deadline;
        while !is_enough(self) {
            let first_ready = || self.waiting.iter().position(|(_, it)| it.is_ready());
            if self.waiting.is_empty() {
                return false;
            }
            let Some(at) = node
                .tasks
                .timeout_at(deadline, first_ready)
                .await
                .filter(|_| node.now() < deadline)
            else {
                return false;
            };
            let (member, receiver) = self.waiting.remove(at);
            match receiver
                .try_recv()
                .and_then(Result::ok)
                .unwrap_or(Err(ChunkError::Unavailable))
            {
                Ok(contents) => self.responses.push((member, contents)),
                Err(error) => self.errors.push((member, error)),
            }
        }
        true
    }

    /// Waits for all replicas. If the comparison omits a replica, marks the shard as partly compared.
    pub(crate) async fn collect_comparison(&mut self) {
        self.collect(&|_| false).await;
        let shard = self.shard();
        // Count a damaged replica as having answered, because it has no data to contribute.
        let is_one_silent = shard
            .holders()
            .any(|it| self.response_of(it).is_none() && !self.is_damaged_on(it));
        // Comparisons exclude the target of a move.
        let is_one_new = shard
            .moving
            .is_some_and(|it| Some(it.to) != self.node.member());
        if is_one_silent || is_one_new {
            let replica = &mut self.node.state().replica;
            replica.partly_compared.set(self.shard, true);
        }
    }

    /// Whether `member` has answered that its copy is damaged.
    pub(crate) fn is_damaged_on(&self, member: ShardMember) -> bool {
        self.errors.contains(&(member, ChunkError::Damaged))
    }

    pub(crate) fn response_of(&self, member: ShardMember) -> Option<&ChunkContents> {
        self.responses
            .iter()
            .find(|(it, _)| *it == member)
            .map(|(_, contents)| contents)
    }

    fn has_quorum(&self) -> bool {
        self.shard().is_quorum(&|it| self.response_of(it).is_some())
    }

    /// The nodes whose replicas have not responded.
    pub(crate) fn silent_nodes(&self) -> impl Iterator<Item = u8> {
        let holders = self.shard().holders();
        holders
            .filter(|it| self.response_of(*it).is_none())
            .map(|it| it.node)
    }

    pub(crate) fn intersects_quorums(&self) -> bool {
        self.shard()
            .intersects_quorums(&|it| self.response_of(it).is_some())
    }

    pub(crate) fn newest_version(&self) -> Option<&[BlockStamp]> {
        self.responses.iter().map(|it| it.1.blocks.version()).max()
    }

    /// Takes the newest version from the responses. Returns `None` if its data is missing.
    pub(crate) fn take_newest(&mut self, span: ChunkSpan) -> Option<StampedBlocks> {
        let newest = self.newest_version()?;
        let is_wanted = |it: &StampedBlocks| {
            it.version() == newest && it.stamps.len() == span.count && it.has_data()
        };
        let at = self
            .responses
            .iter()
            .position(|it| is_wanted(&it.1.blocks))?;
        Some(take(&mut self.responses[at].1.blocks))
    }

    /// Waits for the remaining replicas to acknowledge a write, so that they do not fall behind. Records which replicas
    /// missed the write.
    pub(crate) async fn finish(&mut self) {
        let node = self.node.clone();
        let now = self.node.now();
        let is_slow = |member: &ShardMember| {
            node.state()
                .peers
                .get(&member.node)
                .is_some_and(|it| now < it.slow_until)
        };
        if !self
            .collect(&|round| round.waiting.iter().all(|it| is_slow(&it.0)))
            .await
        {
            for (member, _) in self.waiting.iter().filter(|it| it.0.node != node.number) {
                node.state().peer(member.node).slow_until = now + REQUEST_TIMEOUT;
            }
        }
        for silent in self.silent_nodes() {
            node.record_miss(silent, self.shard);
        }
    }

    /// Sleeps before the next round, or fails if retrying is pointless.
    async fn retry(&self, started_at: Instant, deadline: Instant) -> ObjectStoreResult<()> {
        let blocks_majority = |error| {
            2 * self.errors.iter().filter(|it| it.1 == error).count()
                >= self.shard().holders().count().max(1)
        };
        if blocks_majority(ChunkError::Full) {
            return Err(ObjectStoreError::Full);
        } else if self.node.now() < deadline {
            self.node.count_retry(started_at);
        } else if blocks_majority(ChunkError::Damaged) {
            return Err(ObjectStoreError::Lost);
        } else {
            return Err(ObjectStoreError::NoQuorum);
        }
        self.node.tasks.sleep(RETRY_AFTER).await;
        Ok(())
    }
}

impl ObjectNode {
    pub(crate) fn count_retry(&self, started_at: Instant) {
        let mut state = self.state();
        let oldest = state.retried_since.unwrap_or(started_at);
        state.retried_since = Some(oldest.min(started_at));
        state.counters.retries += 1;
    }

    /// Has the replica on `node` compare a shard in which it has missed a write.
    pub(crate) fn record_miss(&self, node: u8, shard: usize) {
        let mut state = self.state();
        if node == self.number {
            state.own.stale.set(shard, true)
        } else {
            state.peer(node).missed.set(shard, true)
        }
    }

    /// Sends a request to a member. The call is cancelled if the member is down or goes down.
    pub fn call_replica(
        &self,
        member: ShardMember,
        epoch: u64,
        operation: ChunkOperation,
    ) -> Receiver<ChunkResponse> {
        let request = ChunkRequest {
            epoch,
            disk: member.disk,
            operation,
        };
        if Some(member) == self.member() {
            return self.spawn(async move |node| node.replica().serve(request).await);
        }
        let (sender, receiver) = channel();
        let is_up = self.is_up(member);
        let mut state = self.state();
        let call = state.unique_id();
        if is_up && state.send(member.node, ReplicaMessage::Request(call, request)) {
            state.peer(member.node).calls.push((call, sender));
        }
        receiver
    }
}

/// The chunk transfers of this node's clients.
#[derive(Default)]
pub(crate) struct Transfers {
    reads: TransferQueue,
    writes: TransferQueue,
    /// The chunks that readers hold beyond their guaranteed number.
    read_ahead: LocalSemaphore<DISTSTORE_TRANSFERS_MAX>,
    /// The window that latency allows. It grows and shrinks like that of TCP.
    congestion_window: usize,
    pub used_at: Instant,
}

/// Gives out slots in the order of arrival. Tasks are polled oldest first, so long uploads would otherwise take every
/// slot that becomes free.
#[derive(Default)]
struct TransferQueue {
    slots: LocalSemaphore<DISTSTORE_TRANSFERS_MAX>,
    waiting: Vec<Weak<()>>,
}

impl TransferQueue {
    /// Returns a ticket. Dropping it leaves the queue.
    fn join(&mut self) -> Rc<()> {
        let ticket = Rc::new(());
        self.waiting.retain(|it| it.strong_count() > 0);
        self.waiting.push(Rc::downgrade(&ticket));
        ticket
    }

    fn try_acquire(&self, ticket: &Rc<()>, window: usize) -> Option<SemaphorePermit> {
        let free = window.saturating_sub(self.slots.used_permits());
        let tickets = self.waiting.iter().filter_map(Weak::upgrade);
        tickets.take(free).find(|it| Rc::ptr_eq(it, ticket))?;
        self.slots.try_acquire()
    }
}

impl Transfers {
    const fn queue(&mut self, is_write: bool) -> &mut TransferQueue {
        if is_write {
            &mut self.writes
        } else {
            &mut self.reads
        }
    }
}

pub(crate) struct TransferSlot {
    _permit: SemaphorePermit,
    started_at: Instant,
}

/// Reads and writes chunks, repeating rounds until one has a quorum.
pub(crate) struct QuorumClient<'a> {
    pub(crate) node: &'a ObjectNode,
}

impl QuorumClient<'_> {
    /// The number of reads that may be in flight, and likewise of writes.
    pub(crate) fn window(&self) -> usize {
        let state = self.node.state();
        let affordable = state.spare_bytes / HEAP_BYTES_PER_TRANSFER;
        let window = state.transfers.congestion_window.min(affordable);
        window.clamp(WINDOW_MIN, DISTSTORE_TRANSFERS_MAX)
    }

    pub(crate) async fn transfer_slot(&self, is_write: bool) -> ObjectStoreResult<TransferSlot> {
        let ticket = self.node.state().transfers.queue(is_write).join();
        let permit = self.node.tasks.timeout(REQUEST_TIMEOUT, || {
            let window = self.window();
            let transfers = &mut self.node.state().transfers;
            transfers.used_at = self.node.now();
            transfers.queue(is_write).try_acquire(&ticket, window)
        });
        Ok(TransferSlot {
            _permit: permit.await.ok_or(ObjectStoreError::NoQuorum)?,
            started_at: self.node.now(),
        })
    }

    /// Ends a transfer, and adapts the window to the time that it took.
    pub(crate) fn release(&self, slot: TransferSlot) {
        let window = self.window();
        let transfers = &mut self.node.state().transfers;
        let in_flight =
            transfers.reads.slots.used_permits() + transfers.writes.slots.used_permits();
        if self.node.now().since(slot.started_at) > LATENCY_TARGET {
            transfers.congestion_window = window / 2;
        } else if 4 * in_flight >= window {
            transfers.congestion_window = window + 1;
        }
    }

    /// Lets a reader fetch one more chunk ahead. The permit is held until the chunk is consumed.
    pub(crate) fn try_read_ahead(&self) -> Option<SemaphorePermit> {
        let window = self.window();
        let state = self.node.state();
        let permits = &state.transfers.read_ahead;
        permits
            .try_acquire()
            .filter(|_| permits.used_permits() <= window - WINDOW_MIN)
    }

    /// Writes the blocks until a majority of replicas has them. The caller must then finish the round.
    pub(crate) async fn replicate(
        &self,
        span: ChunkSpan,
        blocks: &StampedBlocks,
    ) -> ObjectStoreResult<QuorumRound> {
        let started_at = self.node.now();
        let deadline = started_at + REQUEST_TIMEOUT;
        loop {
            let mut round = QuorumRound::new(self.node, span.chunk);
            round.send_to_all(&|_| ChunkOperation::Write(span, blocks.clone()));
            if round.collect(&QuorumRound::has_quorum).await {
                return Ok(round);
            }
            round.finish().await;
            round.retry(started_at, deadline).await?;
        }
    }

    pub(crate) fn read(
        &self,
        span: ChunkSpan,
        epoch: u64,
    ) -> Receiver<ObjectStoreResult<StampedBlocks>> {
        self.node.spawn(async move |node| {
            let slot = node.quorum().transfer_slot(false).await?;
            let result = node.quorum().read_one(span, epoch).await;
            node.quorum().release(slot);
            match &result {
                Ok(blocks) => node.state().counters.read_bytes += blocks.data.len() as u64,
                Err(_) => node.state().counters.failed += 1,
            }
            result
        })
    }

    async fn read_one(&self, span: ChunkSpan, epoch: u64) -> ObjectStoreResult<StampedBlocks> {
        let started_at = self.node.now();
        let deadline = started_at + REQUEST_TIMEOUT;
        loop {
            let all = QuorumRound::new(self.node, span.chunk);
            let mut lacking = 0;
            for source in all.sources() {
                let mut round = QuorumRound::new(self.node, span.chunk);
                round.send(
                    source,
                    ChunkOperation::Read {
                        span,
                        with_data: true,
                    },
                );
                round.collect(&|_| false).await;
                match round.take_newest(span) {
                    Some(blocks) if blocks.stamps.iter().all(|it| it.epoch == epoch) => {
                        return Ok(blocks);
                    }
                    Some(_) => lacking += 1,
                    None => lacking += usize::from(round.is_damaged_on(source)),
                }
            }
            if lacking == all.shard().members.len() && all.map.epoch == self.node.map().epoch {
                return Err(ObjectStoreError::Lost);
            }
            all.retry(started_at, deadline).await?;
        }
    }

    pub(crate) fn count_write(&self, is_done: bool, bytes: usize) {
        let counters = &mut self.node.state().counters;
        if is_done {
            counters.written_bytes += bytes as u64;
        } else {
            counters.failed += 1;
        }
    }
}
