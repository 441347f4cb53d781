//! Hostile clients of the store cannot take unbounded work or memory.
//!
//! Memory is measured on a simulated heap. Unbounded work shows as a missing error, or as a hang.

mod commands;
mod connections;
mod node;

use rayos_base::time::Instant;
use rayos_redis::clients::RedisClients;
use rayos_redis::session::{RedisSession, SessionAction, SessionContext};
use rayos_redis::state::StoreState;
use rayos_sim::Heap;

use crate::cluster::stamp_quota;

/// The memory quota in bytes. Data and clients each get this much, as on a node with 64 MiB free.
const QUOTA: usize = 8 << 20;
const TOO_MUCH_WORK: &str = "-ERR too much work";

/// Encodes one command for each line.
fn encode(lines: &str) -> Vec<u8> {
    let mut bytes = String::new();
    for line in lines.lines() {
        bytes += &format!("*{}\r\n", line.split_ascii_whitespace().count());
        for word in line.split_ascii_whitespace() {
            bytes.extend(["$", &word.len().to_string(), "\r\n", word, "\r\n"]);
        }
    }
    bytes.into()
}

/// Repeats `template` with a different number in place of `#`.
fn numbered(template: &str, count: usize) -> String {
    (0..count)
        .map(|number| template.replace('#', &number.to_string()))
        .collect()
}

fn transaction(lines: &str, count: usize) -> String {
    format!("MULTI\n{}EXEC", format!("{lines}\n").repeat(count))
}

const fn node(state: &StoreState) -> SessionContext<'_> {
    SessionContext {
        state,
        now: Instant::ZERO,
        now_ms: 0,
        password: None,
        number: 1,
        port: 6379,
        replicas: 0,
        quota: QUOTA as u64,
    }
}

/// A store that commits every entry at once. Client 0 is connected from the start.
struct Store {
    state: StoreState,
    clients: RedisClients,
    sessions: Vec<RedisSession>,
    heap: Heap,
    log: Vec<Vec<u8>>,
}

impl Store {
    fn new() -> Self {
        let mut store = Self {
            state: StoreState::default(),
            clients: RedisClients::new(QUOTA),
            sessions: Vec::new(),
            heap: Heap::default(),
            log: Vec::new(),
        };
        store.heap.set_free_bytes(5 * QUOTA);
        store.connect();
        store
    }

    fn connect(&mut self) -> usize {
        let id = self.sessions.len();
        self.sessions
            .push(RedisSession::new(id as u64, &mut self.clients));
        id
    }

    /// Sends bytes without reading replies. Returns how many the store has taken.
    fn send(&mut self, client: usize, input: &[u8]) -> usize {
        let Self {
            state,
            clients,
            sessions,
            heap,
            log,
        } = self;

        let mut sent = 0;
        loop {
            let session = &mut sessions[client];
            let taken =
                heap.track_allocations(|| session.step(&input[sent..], &node(state), clients));
            sent += taken;

            match session.take_action() {
                None if taken == 0 => return sent,
                None => {}
                Some(SessionAction::Read) => {
                    heap.track_allocations(|| session.serve_reads(&node(state), 0, clients))
                }
                Some(SessionAction::Write(entry)) => {
                    let mut entry = entry.to_vec();
                    stamp_quota(&mut entry, QUOTA as u64);
                    let executed = heap.track_allocations(|| {
                        state.apply(&entry, clients, Some(session.reply_buffer()))
                    });
                    session.on_executed(executed.unwrap(), &node(state), clients);
                    heap.track_allocations(|| {
                        clients
                            .deliver_events(&mut |id, event| sessions[id as usize].on_event(event))
                    });
                    log.push(entry);
                }
            }
        }
    }

    fn ask(&mut self, client: usize, lines: &str) -> String {
        self.exchange(client, &encode(lines))
    }

    fn exchange(&mut self, client: usize, mut input: &[u8]) -> String {
        let mut replies = String::new();
        loop {
            input = &input[self.send(client, input)..];
            let session = &mut self.sessions[client];
            if session.output().is_empty() {
                return replies;
            }
            replies += str::from_utf8(session.output()).unwrap();
            session.on_sent(session.output().len());
        }
    }

    /// Checks that a replica reaches the same data even though it has no clients and no client memory.
    fn assert_replica_agrees(&mut self) {
        let mut replica = StoreState::default();
        for entry in &self.log {
            let _ = replica
                .apply(entry, &mut RedisClients::new(0), None)
                .unwrap();
        }
        let snapshot = |state: &mut StoreState| {
            state.begin_snapshot();
            std::iter::from_fn(|| state.next_snapshot_chunk(1 << 20)).collect::<Vec<_>>()
        };
        assert!(snapshot(&mut replica) == snapshot(&mut self.state));
    }
}
