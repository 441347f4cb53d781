//! One node: the kernel's sessions, shards and Raft, with a log in memory.

use rayos_base::crash_guard::CrashGuard;
use rayos_base::time::{Duration, Instant};
use rayos_kernel::cluster::kv::Replica;
use rayos_kernel::cluster::kv::shards::{
    RecoveredReplicas, ShardError, ShardOutcome, ShardTick, Shards, ShardsConfig, SharedLog,
};
use rayos_raft::{NodeId, Raft, RaftConfig, RaftStartup};
use rayos_redis::clients::RedisClients;
use rayos_redis::session::{self, BatchFailure, RedisSession};
use rayos_redis::state::StoreState;
use rayos_wal::{LogModel, Lsn};
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

pub const QUOTA: u64 = 8 << 20;
/// Disk overhead per record.
const RECORD_BYTES: usize = 128;

/// A client's connection. It is closed when one side has dropped it.
#[derive(Default)]
pub struct Pipe {
    pub input: Vec<u8>,
    pub output: Vec<u8>,
}

#[derive(Default)]
pub struct Disk {
    pub log: LogModel,
    pub identity: u64,
    pub bytes_max: usize,
    pub flush: Option<(Instant, Lsn)>,
    sizes: VecDeque<(Lsn, usize)>,
    bytes: usize,
}

pub struct Node {
    pub first: Replica,
    pub shards: Shards,
    pub due: Instant,
    pub outcome: Option<Result<(), ShardError>>,
    clients: RedisClients,
    sessions: BTreeMap<u64, (RedisSession, Rc<RefCell<Pipe>>, bool)>,
}

pub fn session_context(
    state: &StoreState,
    now: Instant,
    now_ms: u64,
) -> session::SessionContext<'_> {
    session::SessionContext {
        state,
        now,
        now_ms,
        password: None,
        number: 0,
        port: 6379,
        replicas: 1,
        quota: QUOTA,
    }
}

impl Disk {
    pub fn new(identity: u64, bytes_max: usize) -> Self {
        Self {
            identity,
            bytes_max,
            ..Self::default()
        }
    }
}

impl Node {
    pub fn boot(number: u8, disk: &mut Disk, now: Instant, seed: u64) -> Self {
        let mut recovered = RecoveredReplicas::default();
        for (lsn, record) in disk.log.records() {
            recovered.replay(lsn, record).unwrap();
        }

        disk.sizes = disk
            .log
            .records()
            .map(|(lsn, it)| (lsn, it.len() + RECORD_BYTES))
            .collect();
        disk.bytes = disk.sizes.iter().map(|it| it.1).sum();

        let settings = RaftConfig::default();
        let start = RaftStartup {
            node: NodeId(number),
            new_identity: disk.identity,
            seed,
            settings,
        };
        let raft = Raft::new(recovered.take_first_shard(), start, now, disk.log.durable()).unwrap();

        static CRASH_GUARD: CrashGuard = CrashGuard::new(None);
        let setup = ShardsConfig {
            crash_guard: &CRASH_GUARD,
            me: raft.local_member(),
            seed,
            settings,
            quota: QUOTA,
            buffer_bytes: 2 << 20,
            cooldown: Duration::from_secs(1),
            node_timeout: Duration::from_secs(2),
        };
        let mut shards = Shards::new(setup, recovered);
        shards.address = Some(([10, 0, 0, number], 6379).into());

        Self {
            first: Replica::new(raft, &CRASH_GUARD),
            shards,
            due: now,
            outcome: None,
            clients: RedisClients::default(),
            sessions: BTreeMap::new(),
        }
    }

    pub fn connect(&mut self) -> Rc<RefCell<Pipe>> {
        let id = self.clients.counters.connections;
        let pipe = Rc::<RefCell<Pipe>>::default();
        let mut session = RedisSession::new(id, &mut self.clients);
        session.peer = self.shards.address;
        self.sessions.insert(id, (session, pipe.clone(), false));
        pipe
    }

    /// Returns whether any client received output.
    pub fn step(&mut self, moment: ShardTick) -> bool {
        let Self {
            first,
            shards,
            clients,
            sessions,
            ..
        } = self;

        first.raft.step(moment.now, moment.durable);
        clients.pauses_scripts = true;
        while first.apply_next(moment.now, clients, |_| None).is_some() {}
        shards.step(moment, first, clients);

        let node = session_context(&first.state, moment.now, moment.now_ms);
        let mut has_output = false;
        while let Some(outcome) = shards.next_outcome() {
            match outcome {
                ShardOutcome::Admin(_, result) => self.outcome = Some(result),
                ShardOutcome::Request(id, result) => {
                    let (session, _, is_busy) = sessions.get_mut(&id).unwrap();
                    *is_busy = false;
                    match result {
                        Ok(served) => session.on_routed_reply(served, &node, clients),
                        Err(failure) => session.fail_batch(failure),
                    }
                }
            }
        }

        for (id, (session, pipe, is_busy)) in sessions.iter_mut().filter(|it| !it.1.2) {
            let mut pipe = pipe.borrow_mut();
            let taken = session.step(&pipe.input, &node, clients);
            pipe.input.drain(..taken);
            if let Some(request) = session.take_routed_batch(&node, clients) {
                *is_busy = true;
                shards.submit(*id, request);
            } else if session.take_action().is_some() {
                // Fail requests that bypass the router. That path is tested with whole kernels.
                session.fail_batch(BatchFailure::NoLeader);
            }

            has_output |= !session.output().is_empty();
            pipe.output.extend_from_slice(session.output());
            session.on_sent(session.output().len());
        }

        for (id, (session, ..)) in
            sessions.extract_if(.., |_, it| !it.2 && Rc::strong_count(&it.1) == 1)
        {
            session.close(clients);
            shards.on_client_disconnected(id);
        }
        has_output
    }

    pub fn persist(&mut self, now: Instant, disk: &mut Disk) {
        let durable = disk.log.durable();
        let used_percent = (100 * disk.bytes / disk.bytes_max) as u64;
        let append = &mut |parts: &[&[u8]]| {
            let record = &parts.concat();
            // Small batches, so that a power cut can fall into the middle of an image.
            let is_busy = disk.log.last_lsn().0 >= durable.last_lsn().0 + 4;
            let size = record.len() + RECORD_BYTES;
            let lsn = (!is_busy && disk.bytes + size <= disk.bytes_max)
                .then(|| disk.log.append(record))?;
            disk.bytes += size;
            disk.sizes.push_back((lsn, size));
            Some(lsn)
        };

        let needed = self.shards.persist(
            now,
            &mut self.first,
            &mut SharedLog {
                append,
                durable,
                used_percent,
            },
        );

        disk.log.checkpoint(needed);
        while let Some((_, size)) = disk.sizes.pop_front_if(|it| it.0 < needed) {
            disk.bytes -= size;
        }

        self.due = self
            .shards
            .next_deadline(now)
            .min(self.first.next_deadline(now).unwrap_or(Instant::FAR_FUTURE));
    }
}
