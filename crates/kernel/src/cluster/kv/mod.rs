//! The replicated key-value service.
//!
//! Any node accepts any command. A write is forwarded to the leader (`writes`), committed to the Raft log, applied by
//! every node, and answered by the node that has the client. A read asks the leader for a read index and is then served
//! from local data (`reads`).
//!
//! Invariants: a write is acknowledged only once it is durable on a majority; an entry that was sent twice is applied
//! once (`DedupTable`).

mod admin;
mod admission;
pub(crate) mod backup;
mod bootstrap;
mod capacity;
mod clock;
mod commands;
mod consistency;
mod dtxn;
mod join;
mod keys;
mod kv_commands;
mod loading;
mod log_repair;
pub mod message;
mod progress;
mod reads;
mod replica;
pub(super) mod rescue;
mod running;
mod server;
mod shard_commands;
mod sharding;
pub mod shards;
mod snapshot_volume;
mod snapshots;
mod subsystem;
mod system;
mod watch;
mod write_spans;
mod writes;

pub(crate) use commands::remove_member;
pub(crate) use keys::report_removal;
pub(crate) use loading::StoreLoad;
pub use message::ProposalId;
pub use rayos_redis::state::system::{FieldCondition, SystemError, SystemResult, TableUpdate};
pub use replica::{ApplyError, Replica};
pub(crate) use server::{REDIS_PORT, REDIS_TLS_PORT};
pub use subsystem::ENTRY;
pub(crate) use system::to_failure;
pub use system::update;

use crate::clients::NetClients;
use crate::cluster::Cluster;
use crate::net::Network;
use crate::security::Security;
use crate::storage::Storage;
use crate::subsystem::{RequestHealth, uses};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::SocketAddr;
use join::{ClusterCredential, JoinTokenCheck};
use progress::is_responsive;
use rayos_base::codec::DecodeError;
use rayos_base::crash_guard::CrashGuard;
use rayos_base::failure::Failure;
use rayos_base::fixed;
use rayos_base::oneshot::Sender;
use rayos_base::pause::PauseCursor;
use rayos_base::prng::Prng;
use rayos_base::span::TraceContext;
use rayos_base::time::Instant;
use rayos_base::token::Token;
use rayos_base::wall_time::WallTime;
use rayos_ntp::{ClockRank, PeerClocks};
use rayos_raft::{Member, MemberRole, NodeId, RaftRole};
use rayos_redis::clients::RedisClients;
use rayos_redis::session::SessionContext;
use rayos_redis::sharding::ShardId;
use rayos_redis::state::StoreState;
use rayos_tcp::ServicePorts;
use rayos_transport::CLUSTER_JOINS_MAX;
use rayos_wal::Lsn;
use running::RunningStore;
use server::RedisServer;
use shards::RecoveredReplicas;
use snapshot_volume::SnapshotVolume;

uses!(Database: Security, Storage, Network, NetClients, Cluster);

limits! {
    /// Bytes of data in the store. The limit follows the memory and disk of the smallest node, or `store-memory=`.
    STORE_DATA_BYTES_MAX = 40 << 30;
    /// Bytes of pending writes that are buffered, for example while there is no leader.
    STORE_PENDING_BYTES_MAX = 8 << 20;
    /// Bytes of system writes from followers that a leader buffers while its log is busy.
    STORE_FORWARDED_BYTES_MAX = 256 << 10;
    /// Admin requests that can wait for the leader at a time.
    STORE_ADMIN_REQUESTS_MAX = 8;
    /// Log entries whose replication is traced at a time. Further entries are not traced.
    STORE_WRITE_SPANS_MAX = 64;
}

const ORPHANED: &str = "this node has lost its number and keys; remove it from its cluster, then install and admit it again";

pub struct Database {
    info: NodeInfo,
    stage: Stage,
    volume: SnapshotVolume,
    /// Set if this node joined with a token instead of a configured key.
    credential: Option<ClusterCredential>,
    token_checks: fixed::Vec<JoinTokenCheck, CLUSTER_JOINS_MAX>,
    keys: keys::KeyMaintenance,
    /// The last record that was read from the log.
    read_through: Lsn,
    /// The bytes that have been read from the log, while it is being replayed.
    replayed_bytes: Option<u64>,
    /// The leader that this node hears while its log is damaged.
    heard_leader: Option<log_repair::HeardLeader>,
    health: RequestHealth,
    snapshot_health: RequestHealth,
    clients: RedisClients,
    server: RedisServer,
    ports: ServicePorts,
    is_listening: bool,
    /// When to look up this node's address again.
    address_due: Instant,
    is_leaving: bool,
    /// The replicas whose stop has already been logged.
    logged_stops: Vec<(ShardId, ApplyError)>,
    member_observer: rayos_timeline::MemberObserver,
    observe_members_at: Instant,
    follow_clocks_at: Instant,
    pause_cursor: PauseCursor,
    prng: Prng,
}

impl Database {
    /// Executes a RESP command as if a Redis client had sent it, and sends the RESP response to `reply`. `cause` is the
    /// parent trace context.
    pub fn execute(
        &mut self,
        request: Vec<u8>,
        cause: Option<TraceContext>,
        reply: Sender<Vec<u8>>,
    ) -> Result<(), Failure> {
        self.execute_for(None, request, cause, reply)
    }

    /// Like `execute`. A transaction that the command begins counts towards the share of `user`.
    fn execute_for(
        &mut self,
        user: Option<String>,
        request: Vec<u8>,
        cause: Option<TraceContext>,
        reply: Sender<Vec<u8>>,
    ) -> Result<(), Failure> {
        self.running_mut()?;
        self.server
            .execute_local(request, user, cause, reply, &mut self.clients);
        Ok(())
    }

    /// Returns an error if the store is not running. The error gives the reason, such as a missing disk.
    pub fn check_running(&self) -> Result<(), Failure> {
        self.running().map(drop)
    }

    /// Whether the store is running and has loaded its data. The tables of a replica that waits for its repair may be
    /// wrong, or empty after a reboot, so nothing must act on them.
    pub fn is_running(&self) -> bool {
        let Stage::Running(running) = &self.stage else {
            return false;
        };
        let raft = &running.replica.raft;
        !raft.is_loading_file() && raft.requested_after().is_none()
    }

    /// The time on the store's clock, in milliseconds since 1970.
    pub(crate) const fn clock_ms(&self) -> u64 {
        self.info.now_ms
    }

    /// The time of day, which no single node can move. Unlike the store's clock, it follows steps at once.
    pub(crate) fn quorum_wall_time(&self, now: Instant) -> Option<WallTime> {
        let unix_ms = self.running().ok()?.clock.quorum_wall_ms(now)?;
        Some(WallTime::from_nanos(unix_ms.saturating_mul(1_000_000)))
    }

    /// The voters' wall clocks, or `None` if this node knows of no other voter.
    pub(crate) fn peer_clocks(&self, now: Instant) -> Option<PeerClocks> {
        let Stage::Running(running) = &self.stage else {
            return None;
        };
        let raft = &running.replica.raft;
        let local = raft.local_member().node;
        let peers = running.clock.peer_clocks(now, local, raft.membership());
        (peers.voter_count > usize::from(peers.is_voter)).then_some(peers)
    }

    /// What this node has to load before it can serve its clients.
    pub(crate) fn load(&self) -> Option<StoreLoad> {
        match self.replayed_bytes {
            Some(read_bytes) => Some(StoreLoad::Log { read_bytes }),
            None => self.clients.loading.map(StoreLoad::Snapshots),
        }
    }

    /// Whether a load has taken so long that clients no longer wait for it.
    pub(crate) fn answers_loading(&self) -> bool {
        self.clients.loading.is_some_and(|it| it.refuses_commands)
    }

    /// Whether this node has founded or joined a cluster; `None` if the store is not running.
    pub fn is_member(&self) -> Option<bool> {
        match &self.stage {
            Stage::Running(running) => Some(!running.replica.raft.is_log_empty()),
            _ => None,
        }
    }

    pub fn has_leader(&self) -> bool {
        matches!(&self.stage, Stage::Running(it) if it.replica.raft.leader_node().is_some())
    }

    pub(crate) fn leader(&self) -> Option<u8> {
        Some(self.running().ok()?.replica.raft.leader_node()?.0)
    }

    /// When another node last asked this one, as its leader, to confirm a read.
    pub(crate) fn last_read_by(&self, node: u8) -> Option<Instant> {
        self.running().ok()?.last_reads.get(&NodeId(node)).copied()
    }

    /// The node number and role of each member.
    pub(crate) fn member_roles(&self) -> impl Iterator<Item = (u8, MemberRole)> {
        let running = self.running().into_iter();
        let members = running.flat_map(|it| it.replica.raft.membership().member_configs());
        members.map(|it| (it.member.node.0, it.role))
    }

    /// The used and total bytes of the store, if it is running.
    pub(crate) fn space(&self) -> Option<(u64, u64)> {
        let running = self.running().ok()?;
        let used = running.replicas().map(|(_, it)| it.state.data_bytes());
        Some((used.sum(), running.bootstrap.quota()))
    }

    pub fn is_leader(&self) -> bool {
        self.running().is_ok_and(RunningStore::is_leader)
    }

    /// Returns why the store is unavailable, or `None` if it is available.
    pub fn unavailable_reason(&self) -> Option<&'static str> {
        if matches!(self.stage, Stage::Orphaned) {
            return Some(ORPHANED);
        }
        if self.is_replacing_log() {
            return Some("its log is damaged, and will be copied from the leader");
        }
        let RunningStore {
            replica, sharding, ..
        } = self.running().ok()?;
        if replica.raft.status().role == RaftRole::Removed {
            return Some("this node was removed from the cluster; see raft status");
        }
        if self.load().is_some() {
            return Some("it is loading its data; see raft status");
        }
        if replica.raft.is_loading_file() && replica.error.is_none() {
            return Some(if replica.has_other_copies(self.info.now) {
                "its snapshot is damaged, and is being copied from the leader"
            } else {
                "its snapshot cannot be read from the pool; see storage status"
            });
        }
        let is_stuck = !replica.raft.is_log_empty() && replica.raft.leader_node().is_none();
        if is_stuck {
            return Some("too few nodes can reach each other; see cluster peers");
        }
        sharding.shards.as_ref()?.unavailable_reason()
    }

    /// Returns the replicas on this node that have stopped applying entries, each with the reason.
    pub fn stopped_replicas(&self) -> impl Iterator<Item = (ShardId, ApplyError)> {
        let running = match &self.stage {
            Stage::Running(running) => Some(running),
            _ => None,
        };
        let replicas = running.into_iter().flat_map(|it| it.replicas());
        replicas.filter_map(|(shard, replica)| Some((shard, replica.error?)))
    }

    /// This node's replica of a shard. The simulator uses it to inspect and to damage replicas.
    pub fn replica_mut(&mut self, shard: ShardId) -> Option<&mut Replica> {
        self.running_mut().ok()?.replica_mut(shard)
    }

    /// Restarts the timeout after which the shard replicas of an absent node are replaced.
    pub(crate) fn await_node(&self, now: Instant, node: u8) {
        if let Ok(running) = self.running()
            && let Some(shards) = &running.sharding.shards
        {
            shards.await_node(now, node);
        }
    }

    /// Fails if the store is sharded. Operations that need all data on this node call it first.
    fn check_unsplit(&self) -> Result<(), Failure> {
        if self.running()?.replica.state.is_split() {
            Err("not possible while the store is split; see shard resize".into())
        } else {
            Ok(())
        }
    }

    fn running(&self) -> Result<&RunningStore, Failure> {
        match &self.stage {
            Stage::Running(running) => Ok(running),
            stage => Err(stage.reason(self.load())),
        }
    }

    fn running_mut(&mut self) -> Result<&mut RunningStore, Failure> {
        let load = self.load();
        match &mut self.stage {
            Stage::Running(running) => Ok(running),
            stage => Err(stage.reason(load)),
        }
    }

    /// Fails if stopping this node would leave the others without a quorum. Succeeds if there is too little information
    /// to tell.
    pub fn check_safe_to_stop(&self, now: Instant) -> Result<(), Failure> {
        let Ok(running) = self.running() else {
            return Ok(());
        };
        let raft = &running.replica.raft;
        let (at, peers) = running.peer_progress(now);
        let me = raft.local_member();
        let leader = raft.leader_node();
        // Without a leader the store is already unavailable.
        if leader.is_none() || peers.is_empty() {
            return Ok(());
        }

        if let Some(shard) = running
            .sharding
            .shards
            .as_ref()
            .and_then(|it| it.shard_at_risk())
        {
            return Err(Failure::new(format_args!(
                "shard {shard} would lose its majority; add --force to do it anyway"
            )));
        }

        let is_live = |member: Member| {
            let mut others = peers.iter().filter(|peer| peer.member == member);
            member != me
                && (leader == Some(member.node) || others.any(|peer| is_responsive(peer, at)))
        };
        let voters = raft.membership().voters();
        let all = voters.count();
        // A sole voter must be allowed to shut down.
        if all == 1 || raft.membership().has_majority(is_live) {
            return Ok(());
        }

        let left = raft.membership().voters().filter(|it| is_live(*it)).count();
        Err(Failure::new(format_args!(
            "the store would stop on all nodes: {left} of {all} voters would be left; add --force to do it anyway"
        )))
    }

    /// Fails unless `node` is a member, and the voters that are up can do without it.
    pub(crate) fn check_removal(
        &self,
        node: u8,
        is_up: &dyn Fn(u8) -> bool,
    ) -> Result<(), Failure> {
        let members = self.running()?.replica.raft.membership();
        Ok(admin::check_removal(members, NodeId(node), &|it| {
            is_up(it.node.0)
        })?)
    }

    /// A shard of the store that has no majority without `node`.
    pub(crate) fn shard_that_needs(&self, node: u8) -> Option<ShardId> {
        let shards = self.running().ok()?.sharding.shards.as_ref()?;
        shards.hub().shard_that_needs_others(&|it| it != node)
    }

    /// Like `check_safe_to_stop`, but says no while this node does not know how the others are doing.
    pub(crate) fn can_spare_this_node(&self, now: Instant) -> bool {
        let knows_peers = self
            .running()
            .is_ok_and(|it| !it.peer_progress(now).1.is_empty());
        (self.is_leader() || knows_peers) && self.check_safe_to_stop(now).is_ok()
    }
}

impl Stage {
    fn reason(&self, load: Option<StoreLoad>) -> Failure {
        if let Some(load) = load {
            return load.to_failure();
        }
        match self {
            Self::Undecodable(error) => {
                Failure::new(format_args!("the log cannot be read: {error}"))
            }
            Self::Orphaned => ORPHANED.into(),
            _ => "there is no replicated data: no disk is formatted for RayOS, or its log is damaged; see storage format".into(),
        }
    }
}

enum Stage {
    /// No disk is in use, or its log is being replayed.
    Recovering(RecoveredReplicas),
    Running(Box<RunningStore>),
    /// This kernel cannot decode the log, and leaves it untouched.
    Undecodable(DecodeError),
    /// The log is that of a cluster's member, but the node's number and keys are gone.
    Orphaned,
}

/// Node state and settings that client sessions need.
struct NodeInfo {
    now: Instant,
    /// The time on the store's clock, in milliseconds since 1970.
    now_ms: u64,
    wall_ms: Option<u64>,
    wall_rank: ClockRank,
    crash_guard: &'static CrashGuard,
    number: u8,
    /// The store's address on the cluster network.
    address: Option<SocketAddr>,
    /// This node belongs to no cluster and has the only copy of the data.
    is_standalone: bool,
    has_node_setting: bool,
    bootstrap_nodes: Option<u8>,
    password: Option<Token>,
    /// The error sent to every new connection, if neither the settings nor a user allow clients.
    denial: Option<String>,
    /// The free part of the heap's share at startup.
    memory_bytes: u64,
    /// All memory that was free at startup.
    free_bytes: u64,
    /// The value of `store-memory=`.
    configured_bytes: Option<u64>,
    replicas: u32,
    quota: u64,
}

impl NodeInfo {
    /// The error for new connections, unless there are users who can log in.
    fn denial_for(&self, clients: &RedisClients) -> Option<&str> {
        if !clients.users.is_empty() {
            return None;
        }
        self.denial.as_deref()
    }

    fn session_context<'a>(&'a self, state: &'a StoreState) -> SessionContext<'a> {
        SessionContext {
            state,
            now: self.now,
            now_ms: self.now_ms,
            password: self.password.as_ref(),
            number: self.number.into(),
            port: REDIS_PORT,
            replicas: self.replicas,
            quota: self.quota,
        }
    }
}
