//! The store sharded over Raft groups, with cross-shard transactions.
//!
//! `Shards` is the sharding state of one node, and does no I/O. Its two halves communicate only by messages. One half
//! keeps this node's replicas in a shared log (`journal`). The other half runs tasks that call shard leaders
//! (`hub`). These tasks handle client requests (`router`), two-phase commit (`transactions`) and directory changes
//! (`placement`).
//!
//! The caller owns the first shard's replica, and steps it as in an unsplit store. Invariant: replicas start only once
//! the directory is known to be newer than this boot. This ensures that a deleted replica, which has forgotten its
//! votes, never starts again.

mod hub;
mod journal;
mod maintenance;
mod message;
mod placement;
mod router;
mod transactions;

pub use hub::ShardHub;
pub use message::{NodeReport, ShardMessage, ShardReport};
pub use placement::{ShardAdminRequest, ShardError};
pub use rayos_raft::{RecoveredReplicas, SharedLog};
pub use transactions::{Isolation, TransactionSummary};

use super::message::ProposalId;
use super::replica::Replica;
use crate::cluster::kv::message::PROPOSAL_ID_BYTES;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::cell::Ref;
use core::net::SocketAddr;
use hub::SharedShardHub;
use journal::LogRetention;
use message::ShardOutbox;
use rayos_base::crash_guard::CrashGuard;
use rayos_base::metric::Usage;
use rayos_base::oneshot::Sender;
use rayos_base::pause::Pause;
use rayos_base::prng::Prng;
use rayos_base::sorted::SortedMap;
use rayos_base::task::LocalSet;
use rayos_base::time::{Duration, Instant};
use rayos_raft::{Member, NodeId, RaftConfig, RaftError, ReadState, ReadTicket, SnapshotFiles};
use rayos_redis::clients::{ClientId, RedisClients};
use rayos_redis::entry::{self, EntryStamp};
use rayos_redis::session::{BatchFailure, RoutedBatch, RoutedReply};
use rayos_redis::sharding::{Blob, FIRST_SHARD, ShardId, ShardOperation, TransactionId};
use rayos_redis::sharding::{ShardPlacement, ShardReplica, ShardResponse};
use rayos_wal::{Durable, Lsn};

/// Minimum memory for a replica's log.
pub const LOG_BYTES_MIN: usize = 256 * 1024;
pub const ELECTION_TIMEOUT: Duration = Duration::from_millis(300);

limits! {
    /// Shards that the store can have in addition to the first. A transaction can span all shards.
    SHARDS_MAX = 16;
    /// Replicas of each shard. Three replicas tolerate the failure of one node.
    SHARD_REPLICAS = 3;
    /// In-flight requests from this node's clients to a sharded store.
    SHARD_REQUESTS_MAX = 1024;
    /// Open interactive transactions per node. `MULTI` commits have a separate limit of the same size.
    DTXN_MAX = 128;
    /// Total bytes of keys and values that one open transaction can hold.
    DTXN_BYTES_MAX = 32 * 1024;
    /// Finished transactions retained for `dtxn log`.
    DTXN_LOG_MAX = 256;
}

counters! {
    /// This node's counters for the sharded store.
    pub struct Counters: "shards" {
        /// Client requests that were routed to shards.
        requests,
        /// Requests refused because too many were in flight.
        refused,
        /// Attempts that were repeated because keys were locked or moving.
        retries,
        /// Requests that were redirected to another node with a `MOVED` reply.
        redirected,
        /// Transactions that this node has committed.
        committed,
        /// Transactions that this node has aborted.
        aborted,
        /// Prepared transactions that were committed or aborted without their coordinator.
        recovered,
        /// Slot transfers completed by this node.
        transfers,
        /// Times that an idle replica's records were rewritten so that the log could be truncated.
        images,
        /// Messages dropped because they were malformed or could not be queued.
        dropped,
    }
}

/// Maximum number of rounds per step. Each round delivers this node's calls to itself and polls the tasks.
const ROUNDS: usize = 4;

#[derive(Clone, Copy)]
pub struct ShardsConfig {
    /// This node's identity in the first shard.
    pub me: Member,
    pub seed: u64,
    /// The Raft settings. Their budgets are divided among all replicas.
    pub settings: RaftConfig,
    pub quota: u64,
    /// Limit on bytes in flight; applies separately to requests, replies and messages.
    pub buffer_bytes: usize,
    /// How long the balancer waits after a change, and how long a node may be silent before it is replaced.
    pub cooldown: Duration,
    pub node_timeout: Duration,
    pub crash_guard: &'static CrashGuard,
}

#[derive(Clone, Copy)]
pub struct ShardTick {
    pub now: Instant,
    /// The store's clock, which is used only to expire keys. Calls wait while the clock is not usable.
    pub now_ms: u64,
    pub is_clock_usable: bool,
    pub durable: Durable,
}

pub enum ShardOutcome {
    Request(ClientId, Result<RoutedReply, BatchFailure>),
    Admin(u64, Result<(), ShardError>),
}

pub struct Shards {
    config: ShardsConfig,
    /// The address advertised to Redis Cluster clients.
    pub address: Option<SocketAddr>,
    /// Set while a rescue rewrites the directory.
    pub(super) is_planner_paused: bool,
    groups: SortedMap<ShardId, ShardGroup>,
    files: SnapshotFiles,
    /// State replayed from the log, held until the replicas start.
    recovered: Option<RecoveredReplicas>,
    /// The version of the shard directory that `groups` was last updated to match.
    directory_version: u64,
    /// The IDs of replicas whose records cannot be decoded. Until such a replica is moved to another node, it stays
    /// inactive and prevents log truncation.
    corrupt: Vec<u32>,
    /// Round-robin position of the group that writes first.
    write_cursor: usize,
    handle: SharedShardHub,
    tasks: LocalSet,
    /// ID of the task that registers this node or, once it is registered, runs the planner.
    control_task: u64,
    outbox: ShardOutbox,
    /// When this node, as leader, first saw each unfinished transaction.
    unfinished: BTreeMap<(ShardId, TransactionId), Instant>,
    maintenance_at: Instant,
    /// The shard at which the next step starts applying entries. It rotates, so that a busy shard cannot starve others.
    apply_from: ShardId,
    /// The shard at which the next step starts serving reads.
    read_from: ShardId,
    reported: Instant,
    prng: Prng,
}

impl Shards {
    pub fn new(config: ShardsConfig, recovered: RecoveredReplicas) -> Self {
        let mut prng = Prng::new(config.seed);
        let tasks = LocalSet::default();
        Self {
            config,
            address: None,
            is_planner_paused: false,
            groups: [(
                FIRST_SHARD,
                ShardGroup::new(0, None, recovered.first_needed_from),
            )]
            .into(),
            files: recovered.files.clone(),
            recovered: Some(recovered),
            directory_version: 0,
            corrupt: Vec::new(),
            write_cursor: 0,
            handle: SharedShardHub::new(config, Prng::new(prng.next_u64()), tasks.handle().clone()),
            tasks,
            control_task: 0,
            outbox: ShardOutbox::new(config.me.node.0, config.buffer_bytes),
            unfinished: BTreeMap::new(),
            maintenance_at: Instant::ZERO,
            apply_from: FIRST_SHARD,
            read_from: FIRST_SHARD,
            reported: Instant::ZERO,
            prng,
        }
    }

    pub fn hub(&self) -> Ref<'_, ShardHub> {
        self.handle.view()
    }

    /// This node's replicas, except that of the first shard.
    pub fn replicas(&self) -> impl Iterator<Item = (ShardId, &Replica)> {
        self.groups
            .iter()
            .filter_map(|(shard, group)| Some((*shard, group.replica.as_deref()?)))
    }

    pub fn replicas_mut(&mut self) -> impl Iterator<Item = (ShardId, &mut Replica)> {
        self.groups
            .iter_mut()
            .filter_map(|(shard, group)| Some((*shard, group.replica.as_deref_mut()?)))
    }

    pub fn replica_mut(&mut self, shard: ShardId) -> Option<&mut Replica> {
        self.groups.get_mut(&shard)?.replica.as_deref_mut()
    }

    /// This node's replica in a placement, unless its records are known to be undecodable.
    pub(super) fn own_replica(&self, placement: &ShardPlacement) -> Option<ShardReplica> {
        let me = self.config.me;
        let mut replicas = placement.replicas.iter().copied();
        let own = replicas.find(|it| it.node == me.node.0 && it.disk == me.identity);
        own.filter(|it| !self.corrupt.contains(&it.id))
    }

    pub(super) fn await_node(&self, now: Instant, node: u8) {
        self.handle.hub_mut().awaited_at.insert(node, now);
    }

    /// Makes each replica the only voter of its shard. Returns `false` until those of directory `version` all are.
    pub(super) fn force_sole_voters(&mut self, now: Instant, version: u64) -> bool {
        if self.directory_version < version {
            return false;
        }
        self.handle.hub_mut().forget_reports();
        self.replicas_mut()
            .all(|(_, it)| it.raft.force_sole_voter(now))
    }

    pub fn unavailable_reason(&self) -> Option<&'static str> {
        if !self.corrupt.is_empty() || self.replicas().any(|(_, replica)| replica.error.is_some()) {
            return Some("this node cannot read its replica of a shard; see shard move");
        }
        let hub = self.hub();
        let is_stuck =
            |shard: &ShardId| hub.leader(*shard).is_none() && hub.directory.owners.contains(shard);
        hub.directory
            .shards
            .keys()
            .skip(1)
            .any(is_stuck)
            .then_some("a shard has no leader; see shard list")
    }

    /// Returns a shard that would lose its majority without this node, if there is one.
    pub fn shard_at_risk(&self) -> Option<ShardId> {
        let hub = self.hub();
        let is_other =
            |it: Member| it.node != self.config.me.node && hub.node_report(it.node.0).is_some();
        let mut members = self
            .replicas()
            .map(|(shard, it)| (shard, it.raft.membership()));
        members
            .find(|(_, it)| it.voters().count() > 1 && !it.has_majority(is_other))
            .map(|(shard, _)| shard)
    }

    /// Submits a client request; `next_outcome` returns the result.
    pub fn submit(&mut self, client: ClientId, request: RoutedBatch) {
        let handle = self.handle.clone();
        let bytes = request.entry.len();
        if self.tasks.count() >= SHARD_REQUESTS_MAX || !handle.hub_mut().try_reserve(bytes) {
            handle.hub_mut().counters.refused += 1;
            return handle.finish(ShardOutcome::Request(client, Err(BatchFailure::Busy)));
        }
        handle.hub_mut().counters.requests += 1;
        self.spawn(async move {
            let served = handle.serve(client, &request).await;
            handle.hub_mut().reserved_bytes -= bytes;
            handle.finish(ShardOutcome::Request(client, served));
        });
    }

    /// Starts a directory change. Returns the number that identifies its outcome.
    pub fn submit_admin(&mut self, request: ShardAdminRequest) -> u64 {
        let handle = self.handle.clone();
        let number = self.tasks.next_id();
        self.spawn(async move {
            let result = handle.execute_admin(request).await;
            handle.finish(ShardOutcome::Admin(number, result));
        })
    }

    /// Sends an operation that is safe to repeat to the leader of a shard.
    pub fn query(
        &mut self,
        shard: ShardId,
        operation: ShardOperation,
        reply: Sender<Result<ShardResponse, BatchFailure>>,
    ) {
        let hub = self.handle.clone();
        self.spawn(
            async move { reply.send(hub.call_with_retry(shard, &operation, hub.now()).await) },
        );
    }

    pub fn next_outcome(&mut self) -> Option<ShardOutcome> {
        self.handle.hub_mut().outcomes.pop_front()
    }

    pub fn on_client_disconnected(&mut self, client: ClientId) {
        self.handle.hub_mut().abort_abandoned(Some(client));
    }

    fn spawn(&mut self, task: impl Future<Output = ()> + 'static) -> u64 {
        self.tasks.spawn(Box::pin(task))
    }

    /// Processes a bundle from another node's `send`.
    pub fn receive_bundle(&mut self, now: Instant, from: u8, mut bundle: &[u8]) {
        self.handle.hub_mut().now = now;
        while !bundle.is_empty() {
            match ShardMessage::decode_next(&mut bundle) {
                Some(message) => self.on_message(now, from, message),
                None => {
                    self.outbox.dropped += 1;
                    return;
                }
            }
        }
    }

    fn on_message(&mut self, now: Instant, from: u8, message: ShardMessage) {
        match message {
            ShardMessage::Raft(shard, bytes) => {
                if let Some(replica) = self.replica_mut(shard) {
                    // Raft counts the messages that it cannot decode.
                    let _ = replica.raft.receive(now, NodeId(from), &bytes.0);
                }
            }
            ShardMessage::Call {
                shard,
                is_read,
                entry,
            } => {
                let bytes_max = self.config.buffer_bytes / self.groups.len();
                let group = self.groups.get_mut(&shard);
                let is_accepted = match group {
                    Some(group) => group.calls.try_push(is_read, entry.0, bytes_max),
                    None => false,
                };
                if !is_accepted {
                    self.outbox.dropped += 1;
                }
            }
            ShardMessage::More {
                shard,
                proposal,
                of,
                offset,
            } => {
                if let Ok((proposal, _)) = ProposalId::parse_prefix(&proposal.0) {
                    self.outbox
                        .send_next_part(now, (shard, proposal), of, offset);
                }
            }
            ShardMessage::Response(part) => self.handle.hub_mut().on_response(from, part),
            ShardMessage::Report(report) => self.handle.hub_mut().on_report(from, report),
        }
    }

    /// Advances replicas and tasks. Call it after the first shard has applied its entries.
    pub fn step(&mut self, tick: ShardTick, first: &mut Replica, clients: &mut RedisClients) {
        let now = tick.now;
        self.handle.hub_mut().now = now;
        self.tasks.handle().set_now(now);
        self.follow_directory(tick, first);

        let mut has_won = false;
        let apply_from = core::mem::take(&mut self.apply_from);
        let slice_end = clients.work_slice_end();
        for (shard, group) in &mut self.groups {
            if let Some(replica) = &mut group.replica {
                replica.raft.step(now, tick.durable);
                while *shard >= apply_from && clients.work < slice_end {
                    let outcome = replica.apply_next(now, clients, |_| None);
                    if outcome.is_none() {
                        break;
                    }
                    if clients.work >= slice_end {
                        self.apply_from = shard.wrapping_add(1);
                    }
                }
                replica.step_down_if_stopped(now);
            }

            let replica = group.replica.as_deref().unwrap_or(first);
            if let Some(leader) = replica.raft.leader_node() {
                let is_new = self
                    .handle
                    .hub_mut()
                    .on_leader(*shard, leader.0, replica.raft.term());
                if is_new && replica.is_leader() {
                    has_won = true;
                }
            }
        }

        if now >= self.maintenance_at || has_won {
            self.maintain(tick, first, has_won);
        }

        let slice_end = clients.work_slice_end();
        for round in 0..ROUNDS {
            self.deliver_loopback(now);
            self.tasks.poll_ready();
            self.handle.hub_mut().send_calls(&mut self.outbox);
            let has_delivered = self.deliver_loopback(now);
            if (has_delivered || round == 0) && tick.is_clock_usable {
                self.serve(tick, first, clients, slice_end);
            }
            if self.outbox.loopback.is_empty() {
                break;
            }
        }
    }

    /// Delivers the messages that this node has sent to itself. Returns whether there were any.
    fn deliver_loopback(&mut self, now: Instant) -> bool {
        let has_any = !self.outbox.loopback.is_empty();
        while let Some(message) = self.outbox.loopback.pop_front() {
            self.on_message(now, self.config.me.node.0, message);
        }
        has_any
    }

    fn serve(
        &mut self,
        tick: ShardTick,
        first: &mut Replica,
        clients: &mut RedisClients,
        slice_end: usize,
    ) {
        let mut used: u64 = self.groups.values().map(|it| it.bytes).sum();
        let read_from = self.read_from;
        if clients.work < slice_end {
            self.read_from = FIRST_SHARD;
        }

        for (shard, group) in &mut self.groups {
            let replica = group.replica.as_deref_mut().unwrap_or(first);
            if group.calls.is_idle() && replica.responses.is_empty() {
                continue;
            }

            used -= group.bytes;
            group.bytes = replica.state.data_bytes();
            let quota = self.config.quota.saturating_sub(used).min(group.quota);
            used += group.bytes;
            let mut stamp = || EntryStamp {
                now_ms: tick.now_ms,
                seed: self.prng.next_u64(),
                quota,
            };

            let may_read = *shard >= read_from && clients.work < slice_end;
            group.calls.step(
                tick.now,
                replica,
                &mut stamp,
                &mut |to, it, is_read| self.outbox.respond(tick.now, (*shard, to), it, is_read),
                clients,
                if may_read { slice_end } else { 0 },
            );
            if may_read && clients.work >= slice_end {
                self.read_from = shard.wrapping_add(1);
            }
        }
    }

    /// Sets how much data this node can hold in all its replicas.
    pub const fn set_quota(&mut self, quota: u64) {
        self.config.quota = quota;
    }

    /// The data quota left for the first shard, after subtracting this node's other shards.
    pub fn first_shard_quota(&self) -> u64 {
        self.config
            .quota
            .saturating_sub(self.groups.values().skip(1).map(|it| it.bytes).sum())
    }

    /// Passes message bundles to `send`. A rejected bundle is retried later.
    pub fn send_bundles(&mut self, send: &mut dyn FnMut(u8, &[u8]) -> bool) {
        for (shard, group) in &mut self.groups {
            while let Some(replica) = &mut group.replica
                && let Some((to, message)) = replica.raft.next_message()
            {
                let message = ShardMessage::Raft(*shard, Blob(message.to_bytes()));
                self.outbox.send(to.0, message);
            }
        }
        self.outbox.flush(send);
    }

    pub fn on_pause(&mut self, pause: Pause) {
        let groups = self.groups.values_mut();
        let replicas = groups.filter_map(|it| it.replica.as_mut());
        replicas.for_each(|replica| replica.raft.on_pause(pause));
    }

    /// Adapts election timeouts to the round-trip times.
    pub fn update_round_trips(
        &mut self,
        now: Instant,
        round_trip: &dyn Fn(NodeId) -> Option<Duration>,
    ) {
        if now >= self.maintenance_at {
            let replicas = self
                .groups
                .values_mut()
                .filter_map(|it| it.replica.as_mut());
            replicas.for_each(|replica| replica.raft.update_timeout(round_trip));
        }
    }

    pub fn next_deadline(&self, now: Instant) -> Instant {
        if !self.outbox.loopback.is_empty() {
            return now;
        }
        let groups = self.groups.values().filter_map(|it| it.next_deadline(now));
        groups
            .chain(self.hub().next_deadline())
            .fold(self.maintenance_at, Instant::min)
    }

    pub fn usages(&self) -> Vec<Usage> {
        let hub = self.hub();
        let open = hub
            .transactions
            .open
            .values()
            .filter(|it| it.buffer.is_some());
        alloc::vec![
            usage!(SHARD_REQUESTS_MAX, used: self.tasks.count(), refused: hub.counters.refused),
            usage!(DTXN_MAX, used: open.count(), refused: hub.transactions.refused),
        ]
    }
}

/// Rounds a time up to a common grid, so that the heartbeats of idle leaders share one message. The grid spacing is
/// slightly longer than the heartbeat period.
pub fn align_to_heartbeat(at: Instant) -> Instant {
    const BEAT_NS: u64 = 110_000_000;
    Instant::from_nanos(at.as_nanos().div_ceil(BEAT_NS).saturating_mul(BEAT_NS))
}

#[derive(Default)]
pub struct ShardGroup {
    pub replica_id: u32,
    /// The replica, or `None` for the first shard, whose replica belongs to the caller.
    pub replica: Option<Box<Replica>>,
    pub calls: ShardCallQueue,
    pub retention: LogRetention,
    /// The shard's last known size in bytes. `quota` is the largest size for which all other members have space.
    pub bytes: u64,
    pub quota: u64,
    /// The total number of entries and reads at the last report. `rate` is their number per second.
    pub last_count: Option<u64>,
    pub rate: u64,
}

#[derive(Default)]
pub struct ShardCallQueue {
    /// Reads are ready, but the last step had no time for them.
    has_backlog: bool,
    writes: VecDeque<Vec<u8>>,
    reads: VecDeque<(Option<ReadTicket>, Vec<u8>)>,
    bytes: usize,
    pub reads_served: u64,
}

impl ShardGroup {
    pub fn new(replica_id: u32, replica: Option<Box<Replica>>, needed_from: Lsn) -> Self {
        Self {
            replica_id,
            replica,
            retention: LogRetention::new(needed_from),
            quota: u64::MAX,
            ..Self::default()
        }
    }

    pub fn next_deadline(&self, now: Instant) -> Option<Instant> {
        if self.calls.has_backlog {
            return Some(now);
        }
        let replica = self.replica.as_ref()?;
        let at = replica.next_deadline(now)?;
        Some(
            if replica.is_leader() && at > now && !replica.state.is_paused() {
                align_to_heartbeat(at)
            } else {
                at
            },
        )
    }
}

impl ShardCallQueue {
    pub const fn is_idle(&self) -> bool {
        self.bytes == 0
    }

    /// Queues a call, and returns whether it was accepted. The caller resends rejected calls.
    pub fn try_push(&mut self, is_read: bool, entry: Vec<u8>, bytes_max: usize) -> bool {
        let is_operation =
            ProposalId::parse_prefix(&entry).is_ok_and(|(_, it)| entry::is_shard_operation(it));
        if !is_operation || self.bytes > bytes_max.max(LOG_BYTES_MIN) {
            return false;
        }
        self.bytes += entry.len();
        if is_read {
            self.reads.push_back((None, entry));
        } else {
            self.writes.push_back(entry);
        }
        true
    }

    pub fn step(
        &mut self,
        now: Instant,
        replica: &mut Replica,
        stamp: &mut dyn FnMut() -> EntryStamp,
        respond: &mut dyn FnMut(ProposalId, &ShardResponse, bool),
        clients: &mut RedisClients,
        slice_end: usize,
    ) {
        for (proposal, response) in core::mem::take(&mut replica.responses) {
            respond(proposal, &response, false);
        }
        if !replica.is_leader() || !replica.is_serving() {
            // The callers retry with the next leader.
            self.writes = VecDeque::new();
            self.reads = VecDeque::new();
            self.bytes = 0;
        }

        let raft = &mut replica.raft;
        while raft.uncommitted_bytes() < LOG_BYTES_MIN as u64 / 4
            && let Some(entry) = self.writes.front_mut()
        {
            if entry::write_stamp(&mut entry[PROPOSAL_ID_BYTES..], stamp()).is_ok()
                && let Err(RaftError::Full | RaftError::TransferInProgress) =
                    raft.propose(entry[..].into())
            {
                break;
            }
            self.bytes -= entry.len();
            self.writes.pop_front();
        }

        let mut shared = None;
        self.has_backlog = false;
        self.reads.retain_mut(|(ticket, entry)| {
            if ticket.is_none() {
                *ticket = *shared.get_or_insert_with(|| raft.begin_read(now).ok());
            }
            let state = ticket.map_or(ReadState::Aborted, |it| raft.read_state(it));
            if state == ReadState::Ready && clients.work >= slice_end {
                self.has_backlog = true;
            }
            if state == ReadState::Waiting || self.has_backlog || replica.state.is_paused() {
                return true;
            }

            if state == ReadState::Ready
                && let Ok((proposal, entry)) = ProposalId::parse_prefix(entry)
                && let Ok(response) = ShardOperation::parse(entry)
                    .and_then(|it| replica.state.query_shard(&it, stamp(), clients))
            {
                self.reads_served += 1;
                respond(proposal, &response, true);
            }
            self.bytes -= entry.len();
            false
        });
    }
}
