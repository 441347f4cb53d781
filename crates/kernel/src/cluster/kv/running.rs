//! The running store: drives Raft, the shards and the clients.

use super::NodeInfo;
use super::admin::AdminQueue;
use super::bootstrap::ClusterBootstrap;
use super::capacity::{Capacity, StoreUsage};
use super::clock::{ClockInputs, StoreClock};
use super::loading::FirstShardLoad;
use super::message::{KvMessage, PROPOSAL_ID_BYTES};
use super::progress::ProgressReport;
use super::reads::ReadQueue;
use super::replica::{ApplyOutcome, Replica};
use super::server::{RedisServer, RequestQueues, ServeContext};
use super::sharding::Sharding;
use super::shards::{RecoveredReplicas, ShardTick, ShardsConfig, SharedLog};
use super::system::SystemQueue;
use super::watch::KeyWatches;
use super::write_spans::{ProposedWrite, WriteSpans};
use super::writes::{LeaderTerm, NO_CLIENT, TIMEOUT, WriteQueue};
use crate::cluster::Cluster;
use crate::cluster::kv::message::ProposalId;
use crate::cluster::kv::progress;
use crate::cluster::traces::ClusterTraces;
use crate::cluster::traces::TraceMessage;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::codec::DecodeError;
use rayos_base::measurement::Value::{Counter, Gauge, TimeGauge};
use rayos_base::measurement::{MeasurementVisitor, emit};
use rayos_base::pause::Pause;
use rayos_base::prng::Prng;
use rayos_base::sorted::SortedMap;
use rayos_base::span::{SpanRecorder, TraceContext};
use rayos_base::time::{Duration, Instant};
use rayos_raft::{
    LogPosition, Member, NodeId, Raft, RaftPeerStatus, RaftStartup, ReadState, ReadTicket,
};
use rayos_redis::clients::{ClientId, RedisClients};
use rayos_redis::entry::{self, EntryStamp};
use rayos_redis::session::BatchFailure;
use rayos_redis::sharding::{FIRST_SHARD, ShardId};
use rayos_socket::stream::Streams;
use rayos_transport::ClusterChannel;
use rayos_wal::Log;

const EXPIRE_PERIOD: Duration = Duration::from_millis(100);
/// The minimum time between two reports of the keys that this node has read.
const TOUCH_PERIOD: Duration = Duration::from_millis(100);
/// The interval at which this node checks that its accounts' key prefixes have a share.
const PREFIX_PERIOD: Duration = Duration::from_secs(1);
/// The interval at which the store time is logged while the wall clocks are behind it. A restart sets the store time
/// back by at most this much.
const CLOCK_CHECKPOINT_MS: u64 = 5000;
/// The number of rounds per tick. In each round, clients that got a reply can send their next command.
const ROUNDS: usize = 4;

pub(super) struct RunningStore {
    pub replica: Replica,
    pub capacity: Capacity,
    pub bootstrap: ClusterBootstrap,
    pub writes: WriteQueue,
    pub system: SystemQueue,
    pub watches: KeyWatches,
    pub admin: AdminQueue,
    pub write_spans: WriteSpans,
    pub sharding: Sharding,
    pub clock: StoreClock,
    pub first_load: Option<FirstShardLoad>,
    overloaded_until: Instant,
    reads: ReadQueue,
    /// The client of this node whose script is paused.
    paused_client: Option<ClientId>,
    /// The leader's latest progress report.
    progress: Option<ProgressReport>,
    /// The latest pending read index request of each follower.
    follower_reads: SortedMap<NodeId, (ReadTicket, u64)>,
    /// When each node last asked this one for a read index.
    pub last_reads: SortedMap<NodeId, Instant>,
    /// Number of messages that were malformed or of another version.
    pub decode_errors: u64,
    /// How often a replica of this node has had another digest than its peers.
    digest_mismatches: u64,
    /// The earliest time at which the leader may again propose deleting expired keys.
    next_expire_at: Instant,
    next_touch_at: Instant,
    pub next_lease_at: Instant,
    prng: Prng,
}

/// The state needed to reply to this node's clients.
pub(super) struct ReplyContext<'a> {
    pub server: &'a mut RedisServer,
    pub clients: &'a mut RedisClients,
    pub spans: &'a mut SpanRecorder,
}

impl RunningStore {
    /// Starts the store after the log has been replayed.
    pub(super) fn new(
        info: &NodeInfo,
        mut recovered: RecoveredReplicas,
        capacity: Capacity,
        log: &Log,
        mut prng: Prng,
    ) -> Result<Self, DecodeError> {
        let quota = capacity.bytes_max;
        let settings = capacity.raft;
        let node = NodeId(info.number);
        let start = RaftStartup {
            node,
            new_identity: prng.next_u64(),
            seed: prng.next_u64(),
            settings,
        };
        let boot = Member {
            node,
            identity: prng.next_u64(),
        };
        let raft = Raft::new(recovered.take_first_shard(), start, info.now, log.durable())?;

        let setup = ShardsConfig {
            me: raft.local_member(),
            seed: boot.identity,
            settings,
            quota,
            buffer_bytes: info.memory_bytes as usize / 32,
            cooldown: Duration::from_secs(5),
            node_timeout: Duration::from_secs(60),
            crash_guard: info.crash_guard,
        };

        Ok(Self {
            replica: Replica::new(raft, info.crash_guard),
            capacity,
            sharding: Sharding::new(setup, recovered),
            bootstrap: ClusterBootstrap::new(info.bootstrap_nodes, info.is_standalone, quota),
            writes: WriteQueue::new(boot, settings.entry_bytes_max()),
            system: SystemQueue::new(
                Member {
                    node,
                    identity: !boot.identity,
                },
                settings.entry_bytes_max(),
            ),
            watches: KeyWatches::default(),
            admin: AdminQueue::default(),
            write_spans: WriteSpans::default(),
            clock: StoreClock::default(),
            first_load: None,
            overloaded_until: Instant::ZERO,
            reads: ReadQueue::default(),
            paused_client: None,
            progress: None,
            follower_reads: SortedMap::new(),
            last_reads: SortedMap::new(),
            decode_errors: 0,
            digest_mismatches: 0,
            next_expire_at: Instant::ZERO,
            next_touch_at: Instant::ZERO,
            next_lease_at: Instant::ZERO,
            prng,
        })
    }

    /// Processes client requests and applies newly committed entries.
    pub(super) fn serve(
        &mut self,
        info: &NodeInfo,
        cx: &mut ReplyContext<'_>,
        streams: &mut dyn Streams,
        log: &mut Log,
        cluster: &mut Cluster,
    ) {
        self.expire_requests(info.now, cx);
        self.replica.step_down_if_stopped(info.now);
        self.expire_keys(info);
        self.report_reads(info.now);
        self.forward_admin_requests(info.now, cluster);

        let slice_end = cx.clients.work_slice_end();
        for _ in 0..ROUNDS {
            let node = info.session_context(&self.replica.state);
            let mut serving = ServeContext {
                node: &node,
                clients: cx.clients,
                queues: Some(RequestQueues {
                    reads: &mut self.reads,
                    writes: &mut self.writes,
                    sharding: &mut self.sharding,
                }),
                spans: cx.spans,
            };
            cx.server.step(streams, &mut serving);

            self.system.poll(info.now, info.number, &mut self.reads);
            self.submit_to_leader(info, cluster, cx.spans, true);
            self.replica.raft.step(info.now, log.durable());
            self.apply(info, cx);
            self.serve_reads(info, cx);

            let tick = ShardTick {
                now: info.now,
                now_ms: info.now_ms,
                is_clock_usable: self.clock.is_usable(info.now),
                durable: log.durable(),
            };
            self.sharding.step(info, tick, &mut self.replica, cx);

            let raft = &self.replica.raft;
            let writes = &self.writes;
            let is_pending = |number| writes.is_waiting(number);
            self.write_spans.step(info.now, raft, is_pending, cx.spans);

            if !cx.server.has_pending_work() || cx.clients.work >= slice_end {
                break;
            }
        }
    }

    /// Persists new records and sends pending messages.
    pub(super) fn send(&mut self, info: &NodeInfo, log: &mut Log, cluster: &mut Cluster) {
        self.compare_replicas(info.now, cluster);
        self.persist(info.now, log);
        self.poll_clocks(info.now, cluster);
        self.sharding.send(cluster);

        let raft = &mut self.replica.raft;
        let mut bytes = Vec::new();
        while let Some((to, message)) = raft.next_message() {
            message.emit(&mut bytes);
            // Raft resends lost messages.
            let _ = cluster.send(to.0, ClusterChannel::Raft, &bytes);
        }

        if self.bootstrap.step(info.now, raft) {
            let announcement = self.bootstrap.announcement(raft);
            let leader = if announcement.is_empty {
                None
            } else {
                raft.leader_node()
            };
            let is_recipient = |node: &u8| leader.is_none_or(|leader| leader.0 == *node);
            for node in cluster.joined_nodes().into_iter().filter(is_recipient) {
                send(cluster, node, KvMessage::Announcement(announcement));
            }
        }
    }

    /// All replicas on this node.
    pub(super) fn replicas(&self) -> impl Iterator<Item = (ShardId, &Replica)> {
        let others = self.sharding.shards.iter().flat_map(|it| it.replicas());
        core::iter::once((FIRST_SHARD, &self.replica)).chain(others)
    }

    fn replicas_mut(&mut self) -> impl Iterator<Item = (ShardId, &mut Replica)> {
        let others = self
            .sharding
            .shards
            .iter_mut()
            .flat_map(|it| it.replicas_mut());
        core::iter::once((FIRST_SHARD, &mut self.replica)).chain(others)
    }

    pub(super) fn replica_mut(&mut self, shard: ShardId) -> Option<&mut Replica> {
        let (_, replica) = self.replicas_mut().find(|(id, _)| *id == shard)?;
        Some(replica)
    }

    /// Proposes the checks that are due, and sends each new digest to the other members, or a probe to the leader.
    fn compare_replicas(&mut self, now: Instant, cluster: &mut Cluster) {
        let mut mismatches = 0;
        for (shard, replica) in self.replicas_mut() {
            replica.propose_check(now);
            mismatches += core::mem::take(&mut replica.checks.mismatches);
            let probe = replica.checks.unsent_probe.take();
            if let (Some(probe), Some(leader)) = (probe, replica.raft.leader_node())
                && !replica.is_leader()
            {
                send(cluster, leader.0, KvMessage::Probe(shard, probe));
            }
            let Some(report) = replica.checks.unsent.take() else {
                continue;
            };
            for config in replica.raft.membership().member_configs() {
                if config.member != replica.raft.local_member() {
                    send(
                        cluster,
                        config.member.node.0,
                        KvMessage::Digest(shard, report),
                    );
                }
            }
        }
        self.digest_mismatches += mismatches;
    }

    /// What all replicas hold.
    pub(super) fn usage(&self) -> StoreUsage {
        let mut usage = StoreUsage::default();
        for (_, replica) in self.replicas() {
            let state = &replica.state;
            let raft = &replica.raft;
            let loaded = replica.loading_data_bytes();
            let unloaded = raft.unapplied_snapshot().map_or(0, |it| it.bytes);
            usage.data_bytes += state.data_bytes() + loaded.max(unloaded);
            usage.memory_bytes += state.data_bytes() + loaded + raft.memory_bytes();
            usage.memory_bytes += state.cleared_bytes() + state.snapshot_memory_bytes();
        }
        usage
    }

    /// Whether requests can be executed; otherwise they wait.
    fn is_serving(&self, now: Instant) -> bool {
        self.replica.is_serving() && self.clock.is_usable(now)
    }

    fn update_clock(&mut self, info: &mut NodeInfo) {
        let raft = &self.replica.raft;
        let committed = self.replicas().map(|(_, it)| it.state.clock_ms());
        let local = ClockInputs {
            node: raft.local_member().node,
            members: raft.membership(),
            has_leader: raft.leader_node().is_some(),
            wall_ms: info.wall_ms,
            wall_rank: info.wall_rank,
            committed_ms: committed.max().unwrap_or(0),
        };
        self.clock.update(info.now, &local);
        info.now_ms = self.clock.now_ms(info.now);
    }

    /// Returns when to poll the voters' clocks next, or `None` if there are no other members.
    fn next_clock_poll(&self) -> Option<Instant> {
        let has_peers = self.replica.raft.membership().member_configs().len() > 1;
        has_peers.then(|| self.clock.next_poll())
    }

    fn poll_clocks(&mut self, now: Instant, cluster: &mut Cluster) {
        if self.next_clock_poll().is_none_or(|at| now < at) {
            return;
        }
        self.clock.on_polled(now);
        let raft = &self.replica.raft;
        for voter in raft
            .membership()
            .voters()
            .filter(|it| *it != raft.local_member())
        {
            send(cluster, voter.node.0, KvMessage::ClockRequest(now));
        }
    }

    /// Returns the time at which the leader should write its next empty entry. Such an entry deletes expired keys and
    /// persists the store time.
    fn next_expiry(&self) -> Option<u64> {
        let state = &self.replica.state;
        let expiry = state.next_expiry();
        let may_have_ttls = expiry.is_some() || state.is_split();
        let checkpoint = (may_have_ttls && self.clock.needs_checkpoints())
            .then(|| state.clock_ms() + CLOCK_CHECKPOINT_MS);
        expiry.into_iter().chain(checkpoint).min()
    }

    /// Appends pending records, takes a snapshot when the log is half full, and truncates records that are no longer
    /// needed.
    fn persist(&mut self, now: Instant, log: &mut Log) {
        let view = log.view();
        let durable = log.durable();
        let replica = &mut self.replica;
        let append = &mut |parts: &[&[u8]]| log.append_vectored(parts).ok();
        let used_percent = 100 * view.used_sectors / view.area_sectors;
        let needed = if let Some(shards) = &mut self.sharding.shards {
            Some(shards.persist(
                now,
                replica,
                &mut SharedLog {
                    append,
                    durable,
                    used_percent,
                },
            ))
        } else {
            replica.raft.persist(append);
            replica.advance_snapshot(now, view.used_sectors > view.area_sectors / 2, used_percent);
            replica.raft.oldest_needed_lsn()
        };
        if let Some(needed) = needed {
            // Ignore the error, which the log records in its own state.
            let _ = log.checkpoint(needed);
        }
    }

    /// Excludes a pause of this node from election and request timeouts.
    pub(super) fn on_pause(&mut self, pause: Pause) {
        self.replica.raft.on_pause(pause);
        self.writes.on_pause(pause);
        self.system.writes.on_pause(pause);
        self.reads.on_pause(pause);
        if let Some(shards) = &mut self.sharding.shards {
            shards.on_pause(pause);
        }
    }

    pub(super) fn is_leader(&self) -> bool {
        self.replica.is_leader()
    }

    pub(super) fn visit_measurements(&self, visit: &mut MeasurementVisitor<'_>) {
        let Replica { raft, state, .. } = &self.replica;
        let leader = raft.leader_node().map_or(0, |node| node.0.into());
        let members = raft.membership().member_configs().len() as u64;
        let elections = raft.elections().len() as u64 + raft.elections().dropped_count();
        let measured = [
            ("raft_term", "The term of this node.", Gauge(raft.term())),
            (
                "raft_is_leader",
                "Does this node lead?",
                self.is_leader().into(),
            ),
            ("raft_members", "Nodes of the cluster.", Gauge(members)),
            (
                "raft_elections",
                "Elections that this node has seen.",
                Counter(elections),
            ),
            (
                "raft_commit_index",
                "Entries that a majority has.",
                Counter(raft.status().commit),
            ),
            (
                "store_keys",
                "Keys in the store.",
                Gauge(state.key_count() as u64),
            ),
            (
                "store_used_bytes",
                "Bytes that the data takes.",
                Gauge(state.data_bytes()),
            ),
            (
                "store_limit_bytes",
                "Bytes that the data may take.",
                Gauge(self.bootstrap.quota()),
            ),
        ];
        emit(&[], visit, &measured);

        // A node without a cluster must not report a missing leader.
        if !raft.is_log_empty() {
            let help = "Number of the leading node; 0 if there is none.";
            emit(&[], visit, &[("raft_leader", help, Gauge(leader))]);
        }

        let stopped = self.replicas().filter(|(_, it)| it.error.is_some());
        let help = "Replicas on this node that apply no more entries.";
        let stopped = Gauge(stopped.count() as u64);
        emit(&[], visit, &[("store_replicas_stopped", help, stopped)]);
        let help = "Checks in which a replica on this node differed from its peers.";
        let mismatches = Counter(self.digest_mismatches);
        emit(&[], visit, &[("store_digest_mismatches", help, mismatches)]);

        if let Some(skew_ms) = self.clock.own_skew_ms() {
            let help = "Difference between this node's wall clock and the store's clock.";
            let skew = TimeGauge(Duration::from_millis(skew_ms.unsigned_abs()));
            emit(&[], visit, &[("store_clock_skew", help, skew)]);
        }

        raft.status().counters.visit(&[], visit);
        if let Some(shards) = &self.sharding.shards {
            shards.hub().counters.visit(&[], visit);
        }
    }

    /// Whether no write is pending and this node is not leading any other node.
    pub(super) fn is_quiesced(&self) -> bool {
        let is_needed = self.is_leader() && self.replica.raft.peers().next().is_some();
        self.writes.is_empty() && self.system.writes.is_empty() && !is_needed
    }

    pub(super) fn next_deadline(&self, info: &NodeInfo, now: Instant) -> Option<Instant> {
        let expiry = if self.is_leader() {
            self.next_expiry()
        } else {
            None
        };
        let expiry = expiry.map(|at| {
            let wait = Duration::from_millis(at.saturating_sub(info.now_ms));
            self.next_expire_at.max(info.now + wait)
        });

        let has_leader = self.replica.raft.leader_node().is_some() && self.is_serving(info.now);
        let deadlines = [
            self.next_clock_poll(),
            expiry,
            self.replica
                .state
                .has_touched_keys()
                .then_some(self.next_touch_at),
            self.replica.next_deadline(now),
            Some(self.bootstrap.next_deadline()),
            self.writes.next_deadline(has_leader),
            self.system.writes.next_deadline(has_leader),
            self.system.is_due.then_some(now),
            self.admin.next_deadline(),
            self.sharding
                .shards
                .as_ref()
                .map(|it| it.next_deadline(now)),
            self.reads.next_deadline(has_leader),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// The replication progress of the other members, and when it was observed. Followers use the leader's latest
    /// report.
    pub(super) fn peer_progress(&self, now: Instant) -> (Instant, Vec<RaftPeerStatus>) {
        let raft = &self.replica.raft;
        if self.is_leader() {
            return (now, raft.peers().collect());
        }
        let term = raft.term();
        let leader = raft.leader_node().map(|node| LeaderTerm { node, term });
        let progress = self
            .progress
            .as_ref()
            .filter(|it| it.is_current(now, leader));
        progress.map_or((now, Vec::new()), |it| (it.at, it.peers.clone()))
    }

    fn forward_admin_requests(&mut self, now: Instant, cluster: &mut Cluster) {
        let raft = &mut self.replica.raft;
        let admin = &mut self.admin;
        while let Some((number, request)) = admin.next_unsent() {
            let other = raft
                .leader_node()
                .filter(|leader| *leader != raft.local_member().node);
            if let Some(leader) = other {
                send(cluster, leader.0, KvMessage::Admin { number, request });
            } else {
                let outcome = request.execute(now, raft);
                admin.complete(number, outcome);
            }
        }
        admin.expire(now);
    }

    /// Submits system writes to the leader, which may be this node. If `includes_clients` is set, the other requests
    /// are submitted after them.
    fn submit_to_leader(
        &mut self,
        info: &NodeInfo,
        cluster: &mut Cluster,
        spans: &mut SpanRecorder,
        includes_clients: bool,
    ) {
        if !self.is_serving(info.now) {
            return;
        }

        let raft = &mut self.replica.raft;
        let prng = &mut self.prng;
        let is_local = raft.leader_node() == Some(raft.local_member().node);
        self.system.forwarded.retain(|forwarded| {
            if !is_local {
                return false;
            }
            let mut entry = Arc::<[u8]>::from(&forwarded[..]);
            let position = propose(raft, &mut entry, info, prng);
            position.is_none()
        });

        let Some(node) = raft.leader_node() else {
            return;
        };
        let now = info.now;
        let term = raft.term();
        let leader = LeaderTerm { node, term };
        let mut message = Vec::new();

        let clients = includes_clients.then_some(&mut self.writes);
        for writes in [&mut self.system.writes].into_iter().chain(clients) {
            while let Some(write) = writes.next(now, leader) {
                let number = write.number;
                let cause = write.cause;
                let is_sent = if is_local {
                    let at = propose(raft, write.proposal, info, prng);
                    if let (Some(at), Some(cause)) = (at, cause) {
                        let from = None;
                        let write = ProposedWrite { at, from, cause };
                        self.write_spans
                            .on_proposed(now, write, raft, spans, cluster);
                    }
                    at.is_some()
                } else {
                    let forwarded = cause.and_then(|cause| {
                        self.write_spans.on_forward(now, number, node, cause, spans)
                    });
                    if let Some(context) = forwarded {
                        cluster.send_trace(node.0, &TraceMessage::Write { number, context });
                    }
                    KvMessage::Write(write.proposal).emit(&mut message);
                    cluster
                        .send(node.0, ClusterChannel::Store, &message)
                        .is_ok()
                };

                if !is_sent {
                    writes.requeue(number);
                    break;
                }
            }
        }

        if includes_clients && let Some(number) = self.reads.next_due_round(now, leader) {
            if !is_local {
                send(cluster, node.0, KvMessage::ReadIndex { number });
                self.reads.on_sent(now, leader);
            } else if let Ok(ticket) = raft.begin_read(now) {
                self.reads.on_ticket(ticket);
            }
        }
    }

    /// Applies committed entries and replies to this node's clients.
    fn apply(&mut self, info: &NodeInfo, cx: &mut ReplyContext<'_>) {
        let slice_end = cx.clients.work_slice_end();
        while cx.clients.work < slice_end {
            let replica = &mut self.replica;
            let writes = &mut self.writes;
            let mut client = None;
            let mut request = None;
            let step = replica.apply_next(info.now, cx.clients, |proposal| {
                request = self.system.writes.complete(proposal);
                client = writes.complete(proposal);
                Some(cx.server.session(client?)?.reply_buffer())
            });
            let executed = match step {
                None => return,
                Some(ApplyOutcome::Paused) => {
                    self.paused_client = self.paused_client.or(client);
                    return;
                }
                Some(ApplyOutcome::Nothing) => None,
                Some(ApplyOutcome::Executed(executed)) => Some(executed),
                Some(ApplyOutcome::Resumed(executed, replies)) => {
                    client = self.paused_client.take();
                    if let Some(session) = client.and_then(|it| cx.server.session(it)) {
                        session.reply_buffer().extend(replies);
                    }
                    Some(executed)
                }
            };

            self.watches.on_executed(&mut replica.state);
            if let Some(executed) = executed
                && let Some(request) = request
            {
                self.system.on_applied(request, executed.system);
            }
            if let Some(executed) = executed
                && let Some(client) = client
            {
                let node = info.session_context(&replica.state);
                cx.server.complete(info.now, client, cx.spans, |session| {
                    session.on_executed(executed, &node, cx.clients);
                });
            }
            cx.server.deliver_events(cx.clients);
        }
    }

    fn serve_reads(&mut self, info: &NodeInfo, cx: &mut ReplyContext<'_>) {
        if !self.is_serving(info.now) || self.replica.state.is_paused() {
            return;
        }
        let raft = &self.replica.raft;
        let state_of = |ticket| raft.read_state(ticket);
        let node = info.session_context(&self.replica.state);
        let slice_end = cx.clients.work_slice_end();
        for client in self.reads.take_ready(raft.applied_index(), state_of) {
            if cx.clients.work >= slice_end {
                // The work slice is used up. Defer the client to the next read round, and wake it to start that round.
                self.reads.add(client);
                cx.server.wake(client);
                continue;
            }
            let seed = self.prng.next_u64();
            self.replica.served_reads += 1;
            cx.server.complete(info.now, client, cx.spans, |session| {
                session.serve_reads(&node, seed, cx.clients)
            });
            self.system.complete(client, Ok(true));
        }
    }

    /// On the leader, proposes deleting expired keys. They are already invisible, but still use memory.
    fn expire_keys(&mut self, info: &NodeInfo) {
        let next = self.next_expiry();
        let is_due = next.is_some_and(|at| at <= info.now_ms) && info.now >= self.next_expire_at;
        if is_due && self.is_leader() {
            self.next_expire_at = info.now + EXPIRE_PERIOD;
            // If the queue is full, the next period retries.
            let _ = self
                .writes
                .add(info.now, NO_CLIENT, &entry::expiry_entry(), None);
        }
    }

    /// Proposes the keys that this node has read, so that all replicas count them for eviction.
    fn report_reads(&mut self, now: Instant) {
        if now >= self.next_touch_at
            && let Some(entry) = self.replica.state.take_touch_entry()
        {
            self.next_touch_at = now + TOUCH_PERIOD;
            // If the queue is full, these reads do not count.
            let _ = self.writes.add(now, NO_CLIENT, &entry, None);
        }
    }

    /// Proposes the key prefixes of this node's accounts, so that all replicas count their keys.
    pub(super) fn lease_prefixes<'a>(
        &mut self,
        info: &NodeInfo,
        prefixes: impl Iterator<Item = &'a [u8]>,
    ) {
        let has_leader = self.replica.raft.leader_node().is_some();
        if info.now < self.next_lease_at || !has_leader || !self.is_serving(info.now) {
            return;
        }
        self.next_lease_at = info.now + PREFIX_PERIOD;
        if let Some(entry) = self.replica.state.prefix_lease_entry(prefixes, info.now_ms) {
            // If the queue is full, the next period retries.
            let _ = self.writes.add(info.now, NO_CLIENT, &entry, None);
        }
    }

    /// Fails the reads and writes that have timed out.
    fn expire_requests(&mut self, now: Instant, cx: &mut ReplyContext<'_>) {
        let replica = &self.replica;
        let not_serving = match replica.error {
            Some(_) => Some(BatchFailure::Stopped),
            None => self.first_load.map(|_| BatchFailure::Loading),
        };

        for client in self.reads.expire(now) {
            let failure = match not_serving {
                Some(failure) => failure,
                None if replica.is_behind() => BatchFailure::Overloaded,
                None => BatchFailure::NoLeader,
            };
            cx.server.fail(now, client, cx.spans, failure);
            self.system.fail(client, failure);
        }

        while let Some((client, mut failure)) = self
            .writes
            .expire(now)
            .or_else(|| self.system.writes.expire(now))
        {
            if failure == BatchFailure::NoLeader {
                if let Some(reason) = not_serving {
                    failure = reason;
                } else if replica.raft.leader_node().is_some() {
                    failure = BatchFailure::Overloaded;
                }
            }
            cx.server.fail(now, client, cx.spans, failure);
            self.system.fail(client, failure);
        }
    }

    /// Whether requests may time out although nothing is broken: there is no cluster yet, or clients have kept the store
    /// busy while the requests waited. Call this in every tick.
    pub(super) fn are_timeouts_expected(&mut self, now: Instant) -> bool {
        if self.writes.has_backlog() || self.replicas().any(|(_, it)| it.is_behind()) {
            self.overloaded_until = now + TIMEOUT;
        }
        now < self.overloaded_until || self.replica.raft.is_log_empty()
    }

    /// Processes all received Raft and store messages.
    pub(super) fn receive(
        &mut self,
        info: &mut NodeInfo,
        cluster: &mut Cluster,
        spans: &mut SpanRecorder,
    ) {
        self.update_clock(info);
        let now = info.now;
        let raft = &mut self.replica.raft;
        if let Some(transport) = cluster.transport() {
            raft.update_timeout(|node| transport.round_trip_time(node.0));
            if let Some(shards) = &mut self.sharding.shards {
                shards.update_round_trips(now, &|node| transport.round_trip_time(node.0));
                shards.is_planner_paused = cluster.may_be_rescuing();
            }
        }

        while let Some((from, message)) = cluster.next_message(ClusterChannel::Raft) {
            // Raft counts the messages that it cannot decode.
            let _ = raft.receive(now, NodeId(from), message);
        }

        self.submit_to_leader(info, cluster, spans, false);
        while let Some((from, message)) = cluster.next_message(ClusterChannel::Store) {
            let node = NodeId(from);
            let is_serving = self.is_serving(now);
            let raft = &mut self.replica.raft;
            let prng = &mut self.prng;
            match KvMessage::parse(message) {
                Ok(KvMessage::ClockRequest(sent)) => {
                    let reading = self.clock.reading();
                    send(cluster, from, KvMessage::ClockReply(sent, reading));
                }
                Ok(KvMessage::ClockReply(sent, reading)) => {
                    self.clock.on_reply(now, node, sent, reading);
                    self.update_clock(info);
                }
                Ok(KvMessage::Write(entry))
                    if self
                        .system
                        .maybe_queue_forwarded(entry, self.clock.is_usable(now)) => {}
                // The sender resends a write that does not appear in the log.
                Ok(KvMessage::Write(_)) if !is_serving => {}
                Ok(KvMessage::Write(entry)) => {
                    let mut entry = Arc::<[u8]>::from(entry);
                    let cause = cause_of(from, &entry, cluster);
                    let at = propose(raft, &mut entry, info, prng);
                    if let (Some(at), Some(cause)) = (at, cause) {
                        let from = Some(node);
                        let write = ProposedWrite { at, from, cause };
                        self.write_spans
                            .on_proposed(now, write, raft, spans, cluster);
                    }
                }
                Ok(KvMessage::ReadIndex { number }) => {
                    self.last_reads.insert(node, now);
                    if let Ok(ticket) = raft.begin_read(now) {
                        self.follower_reads.insert(node, (ticket, number));
                    }
                }
                Ok(KvMessage::ReadIndexReply { number, index }) => {
                    self.reads.on_read_index(number, index)
                }
                Ok(KvMessage::Announcement(it)) => {
                    self.bootstrap.on_announcement(now, node, it);
                    // Reply to an empty node, so that it learns that a cluster already exists.
                    if it.is_empty && !raft.is_log_empty() {
                        let own = self.bootstrap.announcement(raft);
                        send(cluster, from, KvMessage::Announcement(own));
                    } else if !it.is_empty && raft.peers().next().is_some() {
                        let peers = progress::emit(now, raft.peers());
                        send(cluster, from, KvMessage::Progress(&peers));
                    }
                }
                Ok(KvMessage::Admin { number, request }) => {
                    let error = request.execute(now, raft).err().unwrap_or_default();
                    let error = error.as_bytes();
                    send(cluster, from, KvMessage::AdminReply { number, error });
                }
                Ok(KvMessage::AdminReply { number, error }) => {
                    let error = String::from_utf8_lossy(error).into_owned();
                    let is_done = error.is_empty();
                    let outcome = if is_done { Ok(()) } else { Err(error) };
                    self.admin.complete(number, outcome);
                }
                Ok(KvMessage::Digest(shard, report)) => {
                    if let Some(replica) = self.replica_mut(shard) {
                        replica.on_digest(now, node, report);
                    }
                }
                Ok(KvMessage::Probe(shard, probe)) => {
                    if let Some(replica) = self.replica_mut(shard) {
                        replica.on_probe(now, node, probe);
                    }
                }
                Ok(KvMessage::Shards(bundle)) => self
                    .sharding
                    .get_or_start()
                    .receive_bundle(now, from, bundle),
                Ok(KvMessage::Progress(peers)) => {
                    let term = raft.term();
                    match progress::parse(now, peers) {
                        Ok(peers) => {
                            let leader = LeaderTerm { node, term };
                            let at = now;
                            self.progress = Some(ProgressReport { leader, at, peers });
                        }
                        Err(_) => self.decode_errors += 1,
                    }
                }
                Err(_) => self.decode_errors += 1,
            }
        }

        while let Some(entry) = cluster.traces().and_then(ClusterTraces::next_entry) {
            self.write_spans.on_announced(now, entry);
        }

        let raft = &self.replica.raft;
        let applied = raft.applied_index();
        self.follower_reads.retain(|node, (ticket, number)| {
            let state = raft.read_state(*ticket);
            if state == ReadState::Ready {
                let number = *number;
                let index = applied;
                send(cluster, node.0, KvMessage::ReadIndexReply { number, index });
            }
            state == ReadState::Waiting
        });
    }
}

/// Sends a message without checking for errors. Loss is tolerated, because messages are periodic or belong to requests
/// that are resent or time out.
fn send(cluster: &mut Cluster, node: u8, message: KvMessage<'_>) {
    let mut bytes = Vec::with_capacity(64);
    message.emit(&mut bytes);
    let _ = cluster.send(node, ClusterChannel::Store, &bytes);
}

/// Stamps an entry with the time and random seed that all nodes will use, and proposes it. Fails unless this node is
/// the leader.
fn propose(
    raft: &mut Raft,
    entry: &mut Arc<[u8]>,
    info: &NodeInfo,
    prng: &mut Prng,
) -> Option<LogPosition> {
    let stamp = EntryStamp {
        now_ms: info.now_ms,
        seed: prng.next_u64(),
        quota: info.quota,
    };
    let payload = Arc::make_mut(entry).get_mut(PROPOSAL_ID_BYTES..);
    entry::write_stamp(payload?, stamp).ok()?;
    raft.propose(entry.clone()).ok()
}

/// The trace context that the sender attached to a forwarded write.
fn cause_of(from: u8, entry: &[u8], cluster: &mut Cluster) -> Option<TraceContext> {
    let traces = cluster
        .traces()
        .filter(|traces| traces.has_write_contexts())?;
    let (proposal, _) = ProposalId::parse_prefix(entry).ok()?;
    traces.context_for_write(from, proposal.number)
}
