//! The store's `Subsystem` implementation and registry entry.

use super::capacity::Capacity;
use super::join::CREDENTIAL_LIST;
use super::loading::serve_during_replay;
use super::running::{ReplyContext, RunningStore};
use super::server::{REDIS_PORT, REDIS_TLS_PORT, RedisServer};
use super::shards::{self, RecoveredReplicas};
use super::snapshot_volume::SnapshotVolume;
use super::{Database, Lookup, NodeInfo, Stage};
use crate::clients::NetClients;
use crate::cluster::{Cluster, is_enrollable, timeline};
use crate::net::network::Network;
use crate::net::tls::TlsPort;
use crate::security::Security;
use crate::security::accounts::DataAccounts;
use crate::storage::Storage;
use crate::subsystem::{
    ConfigDisk, KernelContext, RequestHealth, SavedSettings, Subsystem, SubsystemEntry,
};
use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::disk::SECTOR_BYTES;
use rayos_base::fixed;
use rayos_base::log::Level;
use rayos_base::measurement::{MeasurementVisitor, Value, emit};
use rayos_base::metric::Usage;
use rayos_base::pause::PauseCursor;
use rayos_base::prng::Prng;
use rayos_base::time::{Duration, Instant};
use rayos_ntp::ClockRank;
use rayos_redis::STORE_PREFIXES_MAX;
use rayos_redis::clients::RedisClients;
use rayos_socket::stream::Alpn;
use rayos_tcp::ServicePorts;
use rayos_timeline::{MemberObserver, MemberView};
use rayos_wal::{Log, LogArea, Lsn};

/// The log area for Raft's terms, votes, entries and small snapshots.
const LOG: LogArea = LogArea::STORE;
const OBSERVE_MEMBERS_INTERVAL: Duration = Duration::from_millis(250);
const FOLLOW_CLOCKS_INTERVAL: Duration = Duration::from_secs(1);

pub const ENTRY: SubsystemEntry = SubsystemEntry {
    commands: &[
        super::commands::COMMANDS,
        super::join::COMMANDS,
        super::admission::COMMANDS,
        super::keys::COMMANDS,
        super::kv_commands::COMMANDS,
        super::backup::COMMANDS,
        super::watch::COMMANDS,
        super::shard_commands::COMMANDS,
        super::dtxn::COMMANDS,
    ],
    limits: &[
        rayos_raft::LIMITS,
        rayos_redis::LIMITS,
        rayos_redis::LUA_LIMITS,
        super::LIMITS,
        shards::LIMITS,
    ],
    logs: &[LOG],
    listens_while_idle: true,
    ..SubsystemEntry::with_constructor(|cx| Box::new(Database::new(cx)))
};

const IDLE_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// The unsent replies of all clients may use at most 1/8 of free memory.
const CLIENT_MEMORY_DIVISOR: usize = 8;

const NO_DISK: &str = "-LOADING this node has no data: see storage logs there\r\n";

impl Database {
    fn new(cx: &mut KernelContext) -> Self {
        let seed = u64::from_le_bytes(cx.random_bytes());
        let config = &cx.boot_view().config;
        let node = config.cluster.node;
        Self {
            info: NodeInfo {
                now: Instant::ZERO,
                now_ms: 0,
                wall_ms: None,
                wall_rank: ClockRank::default(),
                crash_guard: cx.machine.crash_guard(),
                // A standalone machine is node 1.
                number: node.unwrap_or(1),
                address: None,
                is_standalone: node.is_none(),
                has_node_setting: node.is_some(),
                bootstrap_nodes: node.map_or(Some(1), |_| config.cluster.bootstrap_nodes),
                password: config.store_password().unwrap_or_default().cloned(),
                denial: config.store_password().err().map(|reason| {
                    alloc::format!("-DENIED this node accepts no clients: {reason}\r\n")
                }),
                memory_bytes: 0,
                free_bytes: 0,
                configured_bytes: config.store_bytes,
                replicas: 0,
                quota: 0,
            },
            stage: Stage::Recovering(RecoveredReplicas::default()),
            volume: SnapshotVolume::default(),
            credential: None,
            token_checks: fixed::Vec::new(),
            keys: Default::default(),
            read_through: Lsn(0),
            replayed_bytes: None,
            heard_leader: None,
            health: RequestHealth::new("the store", "raft status"),
            snapshot_health: RequestHealth::new("the store's snapshots", "storage status"),
            clients: RedisClients::new(0),
            server: RedisServer::default(),
            ports: ServicePorts::default(),
            is_listening: false,
            address_due: Instant::ZERO,
            is_leaving: false,
            logged_stops: Vec::new(),
            member_observer: MemberObserver::default(),
            observe_members_at: Instant::ZERO,
            follow_clocks_at: Instant::ZERO,
            pause_cursor: PauseCursor::default(),
            prng: Prng::new(seed),
        }
    }

    /// Sizes the store from the memory that the containers leave free. Runs once, before the log is replayed.
    fn init_memory_budget(&mut self, cx: &KernelContext) {
        if self.info.memory_bytes == 0 {
            let memory = cx.memory();
            let reserved = cx.heap_reserve().map_or(0, |it| it.reserved_bytes());
            let free = memory.heap_bytes.saturating_sub(memory.heap_used_bytes);
            self.info.memory_bytes = free.saturating_sub(reserved);
            self.info.free_bytes = cx.machine.heap_free_bytes();
            self.clients =
                RedisClients::new(self.info.memory_bytes as usize / CLIENT_MEMORY_DIVISOR);
            self.clients.pauses_scripts = true;
            self.clients.is_default_user_disabled = self.info.denial.is_some();
        }
    }

    /// Adapts this node's quota to the free memory and the pool, and reserves what the store may need soon.
    fn update_capacity(&mut self, storage: &mut Storage, cx: &mut KernelContext) {
        let now = self.info.now;
        let Stage::Running(running) = &mut self.stage else {
            storage.volumes.reserve_for_store(0);
            return cx.machine.reserve_heap(0);
        };
        if !running.capacity.is_update_due(now) {
            return;
        }
        self.volume.repair(now, running, &mut storage.volumes);
        let usage = running.usage();
        let pool = self.volume.space(storage);
        let clients = self.clients.buffers.free_bytes() as u64;
        let capacity = &mut running.capacity;
        let available = cx.machine.heap_free_bytes() + capacity.reserved_bytes;
        let quota = capacity.update(now, &usage, available, pool);
        running.bootstrap.set_own_quota(quota);
        let pool_bytes = capacity.reserve(&usage, running.bootstrap.quota(), clients);
        self.volume.reserve(pool_bytes, &mut storage.volumes);
        cx.machine.reserve_heap(capacity.reserved_bytes);
        if let Some(shards) = &mut running.sharding.shards {
            shards.set_quota(quota);
        }
    }

    /// Replays the next log record. If the log is read again from its start, recovery restarts.
    fn replay(&mut self, lsn: Lsn, record: &[u8]) {
        if lsn <= self.read_through || !matches!(self.stage, Stage::Recovering(_)) {
            self.stage = Stage::Recovering(RecoveredReplicas::default());
        }
        self.read_through = lsn;
        *self.replayed_bytes.get_or_insert(0) += record.len() as u64;
        if let Stage::Recovering(recovery) = &mut self.stage
            && let Err(error) = recovery.replay(lsn, record)
        {
            self.stage = Stage::Undecodable(error);
        }
    }

    /// Whether no other node has the data of the recovered log.
    ///
    /// The keyring is saved with the settings, so it knows of the admissions and the rescue in lost records.
    fn has_only_copy(&self, cx: &KernelContext) -> bool {
        let Stage::Recovering(recovery) = &self.stage else {
            return false;
        };
        let cluster = cx.get::<Cluster>();
        let nodes = &cluster.keyring().nodes;
        let members = nodes.iter().filter(|(_, it)| !it.is_revoked);
        let is_alone = members.map(|(node, _)| *node).eq([self.info.number]);
        let is_keyring_current = recovery.member_nodes().all(|it| nodes.contains_key(&it));
        let has_data = recovery.member_nodes().next().is_some();
        has_data && (cluster.is_rescuing || (is_alone && is_keyring_current))
    }

    /// Starts the store once the log is replayed, and stops it when its disk is gone.
    fn update_stage(&mut self, log: Option<&mut Log>, is_enrollable: bool, cx: &KernelContext) {
        let is_loaded = cx.config.disk == ConfigDisk::Loaded;
        let is_number_known = is_loaded || !is_enrollable;
        let is_replaying = log.as_ref().is_some_and(|log| log.is_recovering());
        if !is_replaying {
            self.replayed_bytes = None;
        } else if self.replayed_bytes.is_none() {
            self.replayed_bytes = Some(0);
        }

        // A lone founder waits for nobody, so after the loss of its log it would found a second cluster.
        if !self.info.is_standalone && self.info.bootstrap_nodes == Some(1) {
            if cx.config.disk == ConfigDisk::Loading {
                return;
            }
            let mut nodes = cx.get::<Cluster>().keyring().nodes.keys();
            if nodes.any(|it| *it != self.info.number) {
                self.info.bootstrap_nodes = None;
            }
        }

        let mut log = log.filter(|log| log.is_open());
        if let Some(log) = &mut log
            && is_number_known
            && !self.info.is_standalone
            && !matches!(self.stage, Stage::Running(_))
            && log.lost_records() > 0
            && !self.has_only_copy(cx)
        {
            if !is_loaded {
                // This may be the only copy of the data, so wait for the keyring.
                return;
            }
            // This node may have lost a vote or an acknowledged entry, so it rejoins as a new node.
            let text =
                format_args!("the log was damaged; this node will resynchronise from the leader");
            cx.write_log(Level::Warn, "raft", text);
            self.stage = Stage::Recovering(RecoveredReplicas::default());
            // Ignore the error, which the log records in its own state.
            let _ = log.checkpoint(log.view().next);
        }

        let (recovery, log) = match (&mut self.stage, log) {
            (Stage::Recovering(recovery), Some(log)) if is_number_known => {
                (core::mem::take(recovery), log)
            }
            (Stage::Running(_) | Stage::Orphaned, None) => {
                self.stage = Stage::Recovering(RecoveredReplicas::default());
                return;
            }
            _ => return,
        };
        if is_enrollable && self.info.is_standalone && recovery.member_nodes().any(|it| it != 1) {
            self.stage = Stage::Orphaned;
            return;
        }

        let prng = Prng::new(self.prng.next_u64());
        let log_bytes = log.view().area_sectors * SECTOR_BYTES as u64;
        let info = &self.info;
        let capacity = Capacity::new(
            log_bytes,
            info.memory_bytes,
            info.free_bytes,
            info.configured_bytes,
        );

        log.forget_loss();
        self.volume.set_owner(log.identity());
        self.stage = match RunningStore::new(info, recovery, capacity, log, prng) {
            Ok(running) => Stage::Running(Box::new(running)),
            Err(error) => {
                let text = format_args!("the log cannot be read: {error}");
                cx.write_log(Level::Error, "raft", text);
                Stage::Undecodable(error)
            }
        };
    }

    fn follow_accounts(&mut self, accounts: &DataAccounts) {
        let has_changed = !Arc::ptr_eq(&accounts.store, &self.clients.users);
        if has_changed {
            self.clients.users = accounts.store.clone();
            self.server.drop_revoked(&mut self.clients);
        }
        if let Stage::Running(running) = &mut self.stage {
            if has_changed {
                // A new prefix then enters the log before the first write of its account.
                running.next_lease_at = Instant::ZERO;
            }
            running.lease_prefixes(&self.info, accounts.key_prefixes());
        }
    }

    fn log_stops(&mut self, cx: &KernelContext) {
        let stops: Vec<_> = self.stopped_replicas().collect();
        for (shard, error) in stops.iter().filter(|it| !self.logged_stops.contains(it)) {
            let text = format_args!("shard {shard} has stopped: {error}");
            cx.write_log(Level::Error, "store", text);
        }
        self.logged_stops = stops;
    }

    fn observe_members(&mut self, cx: &KernelContext) {
        if self.info.now < self.observe_members_at {
            return;
        }
        self.observe_members_at = self.info.now + OBSERVE_MEMBERS_INTERVAL;
        let Stage::Running(running) = &self.stage else {
            self.member_observer = MemberObserver::default();
            return;
        };
        let view = MemberView {
            node: cx.config.current().node(),
            members: self.member_roles().map(|(node, _)| node).collect(),
            reachable: cx.get::<Cluster>().joined_nodes(),
            leader_term: running.is_leader().then(|| running.replica.raft.term()),
        };
        for event in self.member_observer.observe(view) {
            timeline::record(cx, event);
        }
    }

    /// Shows the voters' wall clocks to this node's time keeper.
    fn follow_clocks(&mut self, cx: &mut KernelContext) {
        let now = self.info.now;
        if now < self.follow_clocks_at {
            return;
        }
        self.follow_clocks_at = now + FOLLOW_CLOCKS_INTERVAL;

        if let Some(peers) = self.peer_clocks(now) {
            cx.with(|clients: &mut NetClients, cx| {
                clients.time.follow_peers(now, peers);
                clients.publish_time(cx);
            });
        }
    }

    fn update_health(&mut self, cx: &KernelContext) {
        let now = self.info.now;
        let fault = self.server.fault.take();
        self.clients.loading = None;
        if let Stage::Running(running) = &mut self.stage {
            self.clients.loading = running.update_loading(now);
            let is_expected = running.are_timeouts_expected(now);
            if let Some(fault) = fault
                && !is_expected
            {
                self.health.on_failure(fault.text());
            }
        }
        // Requests to the store time out before they count as stalled.
        self.health.step(now, cx, || None);
        self.snapshot_health
            .step(now, cx, || self.volume.oldest_submitted_at());
    }

    /// Opens the Redis ports once the kernel accepts commands.
    fn maybe_listen(&mut self, network: &mut Network, cx: &KernelContext) {
        if !self.is_listening && cx.accepts_commands() {
            self.is_listening = true;
            let opened = network.open_service(&mut self.ports, REDIS_PORT, IDLE_TIMEOUT);
            let tls = TlsPort::SharedWith(REDIS_PORT, Alpn::None);
            if let Err(reason) = opened.and_then(|()| network.open_tls_port(REDIS_TLS_PORT, tls)) {
                cx.write_log(Level::Error, "store", format_args!("{reason}"));
            }
        }
    }

    fn advance(&mut self, cx: &mut KernelContext, log: Option<&mut Log>, cluster: &mut Cluster) {
        let now = self.info.now;
        cx.with(|network: &mut Network, cx| {
            self.maybe_listen(network, cx);
            if now >= self.address_due {
                self.address_due = now + Duration::from_secs(1);
                self.info.address = network
                    .stack()
                    .peer_network()
                    .map(|own| (own.address, REDIS_PORT).into());
            }

            let ports = (&mut cx.machine as _, &mut *cx.handlers);
            network.with_sockets(now, ports, &self.ports, |streams, _| {
                let (Stage::Running(running), Some(log)) = (&mut self.stage, log) else {
                    let is_replaying = self.replayed_bytes.is_some();
                    if !is_replaying || self.server.has_used_queues {
                        self.server
                            .close_all(now, streams, &mut self.clients, &mut cx.spans);
                    }
                    if is_replaying {
                        let replies = ReplyContext {
                            server: &mut self.server,
                            clients: &mut self.clients,
                            spans: &mut cx.spans,
                        };
                        serve_during_replay(&self.info, replies, streams);
                    } else {
                        self.server
                            .poll_events(now, Some(NO_DISK), streams, &mut self.clients);
                    }
                    return;
                };

                let voters = running.replica.raft.membership().voters().count() as u32;
                self.info.replicas = voters / 2;
                let left = running
                    .sharding
                    .shards
                    .as_ref()
                    .map_or(u64::MAX, |it| it.first_shard_quota());
                self.info.quota = running.bootstrap.quota().min(left);

                if self.is_leaving {
                    self.is_leaving = false;
                    // Fails harmlessly if no other node can lead.
                    let _ = running.replica.raft.transfer_leadership(now, None);
                }

                running.receive(&mut self.info, cluster, &mut cx.spans);
                let denied = self.info.denial_for(&self.clients);
                self.server
                    .poll_events(now, denied, streams, &mut self.clients);

                let mut replies = ReplyContext {
                    server: &mut self.server,
                    clients: &mut self.clients,
                    spans: &mut cx.spans,
                };
                running.serve(&self.info, &mut replies, streams, log, cluster);
                running.send(&self.info, log, cluster);
            });
        });
    }
}

impl Subsystem for Database {
    fn step(&mut self, cx: &mut KernelContext) {
        let now = cx.now();
        let clock = cx.clock.at(now);
        self.info.now = now;
        if let Some(pause) = cx.pauses.pause_since(now, &mut self.pause_cursor)
            && let Stage::Running(running) = &mut self.stage
        {
            running.on_pause(pause);
        }

        self.init_memory_budget(cx);
        self.follow_accounts(&cx.get::<Security>().accounts);
        self.info.wall_ms = clock.map(|time| time.as_nanos() / 1_000_000);
        self.info.wall_rank = cx.get::<NetClients>().time.rank(now);

        cx.with(|storage: &mut Storage, cx| {
            self.volume.collect(&mut storage.volumes);
            let is_enrollable = is_enrollable(storage, cx);
            if !self.info.has_node_setting {
                self.follow_enrollment(cx, is_enrollable);
            }

            self.maybe_replace_log(storage, cx);
            let mut log = storage.step_log(&LOG, now, &mut |lsn, record| self.replay(lsn, record));
            let is_loaded = cx.config.disk == ConfigDisk::Loaded;
            self.update_stage(log.as_deref_mut(), is_enrollable, cx);

            cx.with(|cluster: &mut Cluster, cx| {
                if let Some(credential) = &self.credential
                    && credential.generation <= cx.config.durable_generation
                {
                    cluster.maybe_join(cx, credential.key, credential.contact);
                    if credential.overrides_setting {
                        cluster.replace_given_key(credential.key, credential.contact);
                    }
                }
                let is_blank = self.is_member() == Some(false);
                cluster.update_standby(cx, is_enrollable && is_loaded, is_blank);
                self.check_tokens(cluster);
                self.advance(cx, log, cluster);
            });

            if let Stage::Running(running) = &self.stage {
                self.volume.submit(&running.sharding.files, storage, cx);
            }
            self.update_capacity(storage, cx);
        });

        self.log_stops(cx);
        self.observe_members(cx);
        self.follow_clocks(cx);
        self.update_health(cx);
        self.maintain_keys(cx);
        cx.evidence.take_from(&mut self.clients.offenders.evidence);
    }

    fn next_deadline(&self, cx: &KernelContext) -> Option<Instant> {
        let now = cx.now();
        if self.server.has_pending_work() || self.token_checks.iter().any(|it| it.result.is_ready())
        {
            return Some(now);
        }
        let running = self
            .running()
            .ok()
            .and_then(|running| running.next_deadline(&self.info, now));
        let files = self.running().ok().map(|it| &it.sharding.files);
        let volume = files.and_then(|files| self.volume.next_deadline(now, files));
        let scripts = self.clients.script_gate.next_deadline();
        let deadlines = [running, volume, scripts, self.server.next_deadline()];
        deadlines.into_iter().flatten().min()
    }

    fn is_idle(&self, cx: &KernelContext) -> bool {
        self.running().map_or(true, |it| it.system.is_idle())
            && self.volume.is_idle()
            && !self.server.has_connections()
            && cx.get::<Cluster>().is_idle(cx)
    }

    fn save(&self, saved: &mut SavedSettings) {
        saved.put_list(CREDENTIAL_LIST, self.credential.iter());
    }

    fn restore(&mut self, _: &mut KernelContext, saved: &SavedSettings) {
        self.credential = saved.list(CREDENTIAL_LIST).pop();
    }

    fn visit_warnings(&self, visit: &mut dyn FnMut(&str, core::fmt::Arguments<'_>)) {
        self.snapshot_health.visit_warning(visit);
        self.health.visit_warning(visit);
        self.volume.visit_warning(visit);

        let replicas = self.running().into_iter().flat_map(RunningStore::replicas);
        for (shard, _) in replicas.filter(|(_, it)| it.checks.is_disputed) {
            let text = format_args!("the replicas of shard {shard} differ, and no majority agrees");
            visit("raft status", text);
        }

        let replicas = self.running().into_iter().flat_map(RunningStore::replicas);
        let refused = replicas.flat_map(|(_, it)| it.state.refused_prefixes(self.info.now_ms));
        for prefix in BTreeSet::from_iter(refused) {
            let prefix = prefix.escape_ascii();
            let text = format_args!("key prefix {prefix} has no share left of the store");
            visit("help kv", text);
        }

        if let Some(obstacle) = &self.keys.obstacle {
            visit(
                "cluster keys",
                format_args!("the old cluster key is still valid: {obstacle}"),
            );
        }
    }

    fn visit_usages(&self, _: &KernelContext, visit: &mut dyn FnMut(&Usage)) {
        visit(&self.clients.offenders.usage());
        if let Ok(running) = self.running() {
            let data = Usage::of("STORE_DATA_BYTES_MAX", running.bootstrap.quota() as usize);
            visit(&data.used(running.usage().data_bytes));
            visit(&usage!(STORE_PREFIXES_MAX, used: running.replica.state.prefix_count()));
            visit(&running.writes.usage());
            visit(&running.admin.usage());
            visit(&running.write_spans.usage());
            if let Some(shards) = &running.sharding.shards {
                for usage in shards.usages() {
                    visit(&usage);
                }
            }
        }
    }

    fn visit_measurements(&self, cx: &KernelContext, visit: &mut MeasurementVisitor<'_>) {
        self.clients.counters.visit(&[], visit);
        let latency = Value::Distribution(&self.server.latency);
        let help = "From when commands were understood until they were executed.";
        emit(&[], visit, &[("store_latency", help, latency)]);
        if let Ok(running) = self.running() {
            running.visit_measurements(visit);
        }
        // Unlike the transport, the membership knows a node that died before this one booted.
        let cluster = cx.get::<Cluster>();
        let joined = cluster.joined_nodes();
        let is_other = |node: u8| cluster.node_id().is_some_and(|own| own != node);
        for (node, _) in self.member_roles().filter(|(node, _)| is_other(*node)) {
            let is_down = Value::Gauge(u64::from(!joined.contains(&node)));
            let node = fixed::Text::<4>::format(format_args!("{node}"));
            let help = "Whether another member does not answer.";
            emit(
                &[("node", node.as_str())],
                visit,
                &[("cluster_node_is_down", help, is_down)],
            );
        }
    }

    /// Transfers leadership before shutdown.
    fn quiesce(&mut self) {
        self.is_leaving = true;
        self.volume.is_stopped = true;
    }

    fn is_quiesced(&self, _: &KernelContext) -> bool {
        self.running().map_or(true, RunningStore::is_quiesced)
    }
}
