//! The database's turn in a tick, and its entry in the roster.

use super::credential::Credential;
use super::joining::Check;
use super::running::Running;
use super::server::{REDIS_PORT, Server};
use super::shards::{self, Recovered};
use super::{Database, Facts, Stage};
use crate::cluster::Cluster;
use crate::net::network::Network;
use crate::storage::Storage;
use crate::subsystem::{Around, Entry, Subsystem};
use alloc::boxed::Box;
use alloc::vec::Vec;
use rayos_base::fixed;
use rayos_base::log::Level;
use rayos_base::measurement::{Value, Visit, hand_out};
use rayos_base::metric::Usage;
use rayos_base::pause::PauseCursor;
use rayos_base::prng::Prng;
use rayos_base::time::{Duration, Instant};
use rayos_redis::clients::Clients;
use rayos_tcp::ServicePorts;
use rayos_wal::LogArea;
use rayos_wal::{Log, Lsn};

/// Terms, votes, entries and snapshots.
const LOG: LogArea = LogArea::large("raft", 16, 8);

pub const ENTRY: Entry = Entry {
    commands: &[
        super::commands::ROWS,
        super::joining::ROWS,
        super::kv::ROWS,
        super::backup::ROWS,
        super::watch::ROWS,
        super::shard_commands::ROWS,
        super::dtxn::ROWS,
    ],
    limits: &[rayos_raft::OWN, rayos_redis::OWN, super::OWN, shards::OWN],
    logs: &[LOG],
    ..Entry::of(|around| Box::new(Database::new(around)))
};

/// Connections that say nothing are kept for so long.
const IDLE_TIME: Duration = Duration::from_secs(24 * 3600);

/// What all clients together may leave unfetched, of the free memory.
const CLIENTS_PART: usize = 8;

const NO_DISK: &str = "-LOADING this node has no data: see storage logs there\r\n";

impl Database {
    fn new(around: &mut Around) -> Self {
        let seed = u64::from_le_bytes(around.seed());
        let config = &around.boot().config;
        let node = config.cluster.node;
        Self {
            facts: Facts {
                now: Instant::ZERO,
                now_ms: 0,
                wall_ms: None,
                crash_guard: around.machine.crash_guard(),
                // A machine that stands alone is the first node.
                number: node.unwrap_or(1),
                address: None,
                is_alone: node.is_none(),
                founders: node.map_or(Some(1), |_| config.cluster.founders),
                password: config.store_password().unwrap_or_default().cloned(),
                denial: config.store_password().err().map(|reason| {
                    alloc::format!("-DENIED this node accepts no clients: {reason}\r\n")
                }),
                memory_bytes: 0,
                replicas: 0,
                quota: 0,
            },
            stage: Stage::Reading(Recovered::default()),
            credential: None,
            checks: fixed::Vec::new(),
            read_through: Lsn(0),
            clients: Clients::new(0),
            server: Server::default(),
            ports: ServicePorts::default(),
            is_listening: false,
            address_due: Instant::ZERO,
            is_leaving: false,
            logged_stops: Vec::new(),
            pause_cursor: PauseCursor::default(),
            prng: Prng::new(seed),
        }
    }

    /// Shares out what all subsystems together have left, before the log is read.
    fn maybe_take_memory(&mut self, around: &Around) {
        if self.facts.memory_bytes == 0 {
            let memory = around.memory();
            let reserved: u64 = around.subsystems().map(|it| it.reserved_bytes()).sum();
            let free = memory.heap_bytes.saturating_sub(memory.heap_used_bytes);
            self.facts.memory_bytes = free.saturating_sub(reserved);
            self.clients = Clients::new(self.facts.memory_bytes as usize / CLIENTS_PART);
        }
    }

    /// Memory that the store may still allocate within its limits.
    fn headroom_bytes(&self) -> u64 {
        let Stage::Running(running) = &self.stage else {
            return 0;
        };
        let (replica, quota) = (&running.replica, running.founding.quota());
        quota.saturating_sub(replica.state.bytes())
            + replica.raft.headroom_bytes(quota)
            + self.clients.room() as u64
    }

    /// Takes the next record that the log held. A log that is read anew begins with its first one.
    fn learn(&mut self, lsn: Lsn, record: &[u8]) {
        if lsn <= self.read_through || !matches!(self.stage, Stage::Reading(_)) {
            self.stage = Stage::Reading(Recovered::default());
            self.credential = None;
        }
        self.read_through = lsn;
        if let Some(credential) = Credential::parse(lsn, record) {
            self.credential = Some(credential);
            return;
        }
        if let Stage::Reading(recovery) = &mut self.stage
            && let Err(error) = recovery.learn(lsn, record)
        {
            self.stage = Stage::Unreadable(error);
        }
    }

    /// Starts when the log was read, and stops when its disk is gone.
    fn mind_disk(&mut self, log: Option<&mut Log>, around: &Around) {
        let mut log = log.filter(|log| log.is_open());
        if let Some(log) = &mut log
            && !self.facts.is_alone
            && !matches!(self.stage, Stage::Running(_))
            && log.view().counters.losses_accepted > 0
        {
            // It may have forgotten a vote, or an entry that it has confirmed: it joins as a new node.
            let text = format_args!("records were lost; this node gets all data anew");
            around.note(Level::Warn, "raft", text);
            self.stage = Stage::Reading(Recovered::default());
            if let Some(credential) = &mut self.credential {
                credential.on_lost();
            }
            // An error shows in the log's own state.
            let _ = log.checkpoint(log.view().next);
        }
        let Some((recovery, log)) = (match (&mut self.stage, log) {
            (Stage::Reading(recovery), Some(log)) => Some((core::mem::take(recovery), log)),
            (Stage::Running(_), None) => {
                self.stage = Stage::Reading(Recovered::default());
                None
            }
            _ => None,
        }) else {
            return;
        };
        let prng = Prng::new(self.prng.next_u64());
        self.stage = match Running::new(&self.facts, recovery, log, prng) {
            Ok(running) => Stage::Running(Box::new(running)),
            Err(error) => {
                let text = format_args!("the log cannot be read: {error}");
                around.note(Level::Error, "raft", text);
                Stage::Unreadable(error)
            }
        };
    }

    fn log_stops(&mut self, around: &Around) {
        let stops: Vec<_> = self.stopped_replicas().collect();
        for (shard, error) in stops.iter().filter(|it| !self.logged_stops.contains(it)) {
            let text = format_args!("shard {shard} has stopped: {error}");
            around.note(Level::Error, "store", text);
        }
        self.logged_stops = stops;
    }

    /// Listens as soon as commands are taken, too.
    fn maybe_listen(&mut self, network: &mut Network, around: &Around) {
        if !self.is_listening && around.is_listening() {
            self.is_listening = true;
            let opened = network.open_service(&mut self.ports, REDIS_PORT, IDLE_TIME);
            if let Err(reason) = opened {
                around.note(Level::Error, "store", format_args!("{reason}"));
            }
        }
    }

    fn go_on(&mut self, around: &mut Around, log: Option<&mut Log>, cluster: &mut Cluster) {
        let now = self.facts.now;
        around.with(|network: &mut Network, around| {
            self.maybe_listen(network, around);
            if now >= self.address_due {
                self.address_due = now + Duration::from_secs(1);
                self.facts.address = network
                    .neighbourhood()
                    .map(|own| (own.address, REDIS_PORT).into());
            }
            let ports = (&mut around.machine as _, &mut *around.handlers);
            network.with_sockets(now, ports, &self.ports, |streams, _| {
                let (Stage::Running(running), Some(log)) = (&mut self.stage, log) else {
                    let around = (&mut self.clients, &mut around.spans);
                    self.server.leave_all(now, streams, around);
                    self.server
                        .hear(now, Some(NO_DISK), streams, &mut self.clients);
                    return;
                };
                let voters = running.replica.raft.members().voters().count() as u32;
                self.facts.replicas = voters / 2;
                let left = running
                    .sharding
                    .shards
                    .as_ref()
                    .map_or(u64::MAX, |it| it.first_quota());
                self.facts.quota = running.founding.quota().min(left);
                if core::mem::take(&mut self.is_leaving) {
                    // Where nobody else can lead there is nothing to hand over.
                    let _ = running.replica.raft.hand_over(now, None);
                }
                running.receive(&mut self.facts, cluster, &mut around.spans);
                let denied = self.facts.denial.as_deref();
                self.server.hear(now, denied, streams, &mut self.clients);
                let clients = (&mut self.server, &mut self.clients);
                let spans = &mut around.spans;
                running.serve(&self.facts, clients, streams, log, (cluster, spans));
                running.send(&self.facts, (log, &mut self.credential), cluster);
            });
        });
    }
}

impl Subsystem for Database {
    fn step(&mut self, around: &mut Around) {
        let now = around.now();
        let clock = around.clock.at(now);
        self.facts.now = now;
        if let Some(pause) = around.pauses.take(now, &mut self.pause_cursor)
            && let Stage::Running(running) = &mut self.stage
        {
            running.on_pause(pause);
        }
        self.maybe_take_memory(around);
        self.facts.wall_ms = clock.map(|time| time.as_nanos() / 1_000_000);
        around.with(|storage: &mut Storage, around| {
            let mut log = storage.step_log(&LOG, now, &mut |lsn, record| self.learn(lsn, record));
            self.mind_disk(log.as_deref_mut(), around);
            around.with(|cluster: &mut Cluster, around| {
                if let Some(credential) = self.credential.as_ref().filter(|_| log.is_some()) {
                    cluster.maybe_join(around, credential.key, credential.contact);
                }
                self.check_tokens(cluster);
                self.go_on(around, log, cluster);
            });
        });
        around.machine.reserve_heap(self.headroom_bytes());
        self.log_stops(around);
        around
            .evidence
            .take_from(&mut self.clients.offenders.evidence);
    }

    fn next_deadline(&self, around: &Around) -> Option<Instant> {
        let now = around.now();
        if self.server.has_more() || self.checks.iter().any(Check::has_ended) {
            return Some(now);
        }
        let running = self
            .running()
            .ok()
            .and_then(|running| running.next_deadline(&self.facts, now));
        let deadlines = [running, self.server.next_deadline()];
        deadlines.into_iter().flatten().min()
    }

    fn is_at_rest(&self, around: &Around) -> bool {
        self.running().map_or(true, |it| it.system.is_idle())
            && !self.server.has_visitors()
            && around.get::<Cluster>().is_at_rest(around)
    }

    fn visit_usages(&self, _: &Around, visit: &mut dyn FnMut(&Usage)) {
        visit(&self.clients.offenders.usage());
        if let Ok(running) = self.running() {
            visit(&running.writes.usage());
            visit(&running.orders.usage());
            visit(&running.tracks.usage());
            running
                .sharding
                .shards
                .iter()
                .flat_map(|it| it.usages())
                .for_each(|it| visit(&it));
        }
    }

    fn visit_measurements(&self, _: &Around, visit: &mut Visit<'_>) {
        self.clients.counters.visit(&[], visit);
        let latency = Value::Times(&self.server.latency);
        let help = "From when commands were understood until they were executed.";
        hand_out(&[], visit, &[("store_latency", help, latency)]);
        if let Ok(running) = self.running() {
            running.visit_measurements(visit);
        }
    }

    /// Whoever leads gives the lead away before the power goes.
    fn settle(&mut self) {
        self.is_leaving = true;
    }

    fn is_settled(&self, _: &Around) -> bool {
        self.running().map_or(true, Running::is_settled)
    }
}
