//! Fuzzes the store's commands, RESP parser, log entries and snapshots.

use crate::{Harness, accepted, messages};
use rayos_base::crc32c::crc32c;
use rayos_base::time::Instant;
use rayos_redis::clients::RedisClients;
use rayos_redis::commands::{COMMAND_GROUPS, find_command};
use rayos_redis::entry::{EntryStamp, write_stamp};
use rayos_redis::resp::encode_request;
use rayos_redis::session::{RedisSession, SessionAction, SessionContext};
use rayos_redis::state::{RdbConverter, SnapshotLoader, StoreState};

pub const HARNESSES: &[(&str, Harness)] = &[
    ("commands", commands),
    ("resp", resp),
    ("entries", entries),
    ("snapshot", snapshot_records),
    ("rdb", rdb),
    ("script", script),
    ("reply", reply),
];

const QUOTA_BYTES: u64 = 4 << 20;
/// Maximum total size of an input's requests, after repetitions are expanded.
const EXPANDED_BYTES_MAX: usize = 2 << 20;

/// A reply to `wasi:keyvalue`, in pieces.
fn reply(input: &[u8]) -> Option<()> {
    let mut decoder = rayos_wasi::ReplyDecoder::EMPTY;
    let is_complete = messages(input).try_fold(false, |_, bytes| decoder.push(bytes))?;
    is_complete.then_some(())
}

/// A leader with two clients, and a follower that applies the same log.
struct Cluster {
    leader: StoreState,
    follower: StoreState,
    clients: RedisClients,
    sessions: [RedisSession; 2],
    now_ms: u64,
    has_replied: bool,
    has_failed: bool,
}

fn node(state: &StoreState, now_ms: u64) -> SessionContext<'_> {
    SessionContext {
        state,
        now: Instant::from_nanos(now_ms * 1_000_000),
        now_ms,
        password: None,
        number: 1,
        port: 6379,
        replicas: 2,
        quota: QUOTA_BYTES,
    }
}

impl Cluster {
    fn new() -> Self {
        let mut clients = RedisClients::default();
        Self {
            leader: StoreState::default(),
            follower: StoreState::default(),
            sessions: [1, 2].map(|id| RedisSession::new(id, &mut clients)),
            clients,
            now_ms: 1_000_000,
            has_replied: false,
            has_failed: false,
        }
    }

    fn send(&mut self, client: usize, mut bytes: &[u8]) {
        self.has_replied = false;
        while self.step(client, &mut bytes) | self.step(1 - client, &mut &[][..]) {}
    }

    /// Returns whether the session made progress.
    fn step(&mut self, client: usize, bytes: &mut &[u8]) -> bool {
        let session = &mut self.sessions[client];
        let clients = &mut self.clients;
        let now_ms = self.now_ms;
        let taken = session.step(bytes, &node(&self.leader, now_ms), clients);
        *bytes = &bytes[taken..];

        let need = session.take_action();
        let is_busy = need.is_some();
        match need {
            None => {}
            Some(SessionAction::Read) => {
                session.serve_reads(&node(&self.leader, now_ms), now_ms, clients)
            }
            Some(SessionAction::Write(entry)) => {
                let mut entry = entry.to_vec();
                let executed = write_stamp(
                    &mut entry,
                    EntryStamp {
                        now_ms,
                        seed: now_ms,
                        quota: QUOTA_BYTES,
                    },
                )
                .and_then(|()| {
                    self.follower
                        .apply(&entry, &mut RedisClients::default(), None)
                })
                .and_then(|_| {
                    self.leader
                        .apply(&entry, clients, Some(session.reply_buffer()))
                })
                .unwrap_or_else(|error| panic!("a session proposed a bad entry: {error}"));
                session.on_executed(executed, &node(&self.leader, now_ms), clients);
            }
        }

        let sent = session.output().len();
        self.has_replied |= sent > 0;
        self.has_failed |= session.output().starts_with(b"-");
        session.on_sent(sent);
        clients.deliver_events(&mut |id, event| self.sessions[id as usize - 1].on_event(event));
        is_busy || taken + sent > 0
    }

    /// Checks that the replicas agree, then restarts the follower from its snapshot.
    fn compare(&mut self) {
        let bytes = snapshot(&mut self.follower);
        assert!(bytes == snapshot(&mut self.leader), "the replicas differ");
        self.follower = restore(&bytes).unwrap_or_else(|| panic!("a snapshot cannot be restored"));
    }

    /// Returns `Some` if the last request got a reply and no reply was an error.
    fn finish(mut self) -> Option<()> {
        self.compare();
        for session in self.sessions {
            session.close(&mut self.clients);
        }
        (self.has_replied && !self.has_failed).then_some(())
    }
}

fn snapshot(state: &mut StoreState) -> Vec<u8> {
    state.begin_snapshot();
    let pieces: Vec<_> = std::iter::from_fn(|| state.next_snapshot_chunk(1 << 16)).collect();
    pieces.concat()
}

fn restore(bytes: &[u8]) -> Option<StoreState> {
    let mut restore = SnapshotLoader::default();
    restore.push(bytes).ok()?;
    restore.finish().ok()
}

/// Commands are separated by `;`. `>` switches the client, `+` lets a second pass, and `!` restarts the follower.
fn commands(input: &[u8]) -> Option<()> {
    let mut cluster = Cluster::new();
    let mut client = 0;
    let mut free_bytes = EXPANDED_BYTES_MAX;
    for line in String::from_utf8_lossy(input)
        .split_terminator(';')
        .take(24)
    {
        match line.trim() {
            ">" => client = 1 - client,
            "+" => cluster.now_ms += 1000,
            "!" => cluster.compare(),
            line => cluster.send(client, &request(line, &mut free_bytes)?),
        }
    }
    cluster.finish()
}

/// Encodes `line` as a RESP request. An unknown name selects some known command, and missing arguments are added. `a*3`
/// stands for `a a a`, `a#3` for `a0 a1 a2`, and `a^3` for `aaa`.
fn request(line: &str, free_bytes: &mut usize) -> Option<Vec<u8>> {
    let mut words = line.split(' ');
    let name = words.next()?.as_bytes();
    let table = || COMMAND_GROUPS.iter().flat_map(|group| group.commands);
    let command =
        find_command(name).or_else(|| table().nth(crc32c(name) as usize % table().count()))?;

    let mut body = String::new();
    let mut count = 0;
    let mut push = |word: &str| {
        let encoded = format!("${}\r\n{word}\r\n", word.len());
        *free_bytes = free_bytes.checked_sub(encoded.len())?;
        body += &encoded;
        count += 1;
        Some(count)
    };

    let mut pushed = push(command.name)?;
    for word in words {
        let repetition = word.rfind(['*', '#', '^']).and_then(|at| {
            Some((
                &word[..at],
                &word[at..=at],
                word[at + 1..].parse::<u16>().ok()?,
            ))
        });
        pushed = match repetition {
            Some((stem, "*", times)) => (0..times).try_fold(pushed, |_, _| push(stem)),
            Some((stem, "#", times)) => {
                (0..times).try_fold(pushed, |_, it| push(&format!("{stem}{it}")))
            }
            Some((stem, _, times)) if stem.len() <= 32 => push(&stem.repeat(times.into())),
            _ => push(word),
        }?;
    }

    while pushed < u32::from(command.arity.unsigned_abs()) {
        pushed = push("1")?;
    }

    Some(format!("*{count}\r\n{body}").into())
}

/// The first message is a script, and the others are its arguments.
fn script(input: &[u8]) -> Option<()> {
    let mut cluster = Cluster::new();
    let mut args = messages(input);
    let start = [b"EVAL", args.next()?, b"0"];
    cluster.send(
        0,
        &encode_request(&Vec::from_iter(start.into_iter().chain(args))),
    );
    cluster.finish()
}

fn resp(input: &[u8]) -> Option<()> {
    let mut cluster = Cluster::new();
    messages(input).for_each(|it| cluster.send(0, it));
    cluster.finish()
}

fn entries(input: &[u8]) -> Option<()> {
    let mut state = StoreState::default();
    let mut clients = RedisClients::default();
    messages(input)
        .take(24)
        .try_for_each(|it| accepted(state.apply(it, &mut clients, None)))
}

/// Builds a snapshot and restores it. The first message is the header, and each later message is a record. The harness
/// adds the lengths and the checksum.
fn snapshot_records(input: &[u8]) -> Option<()> {
    let mut messages = messages(input);
    let mut bytes = messages.next()?.to_vec();
    for (kind, content) in messages.filter_map(|it| it.split_at_checked(1)) {
        bytes.extend([kind, &(content.len() as u32).to_le_bytes(), content].concat());
    }
    bytes.extend([&[4, 4, 0, 0, 0][..], &crc32c(&bytes).to_le_bytes()].concat());
    accepted(snapshot(&mut restore(&bytes)?))
}

/// Converts an RDB file, which arrives in messages, and dumps its key `k`. `RESTORE` uses the same decoder.
fn rdb(input: &[u8]) -> Option<()> {
    let mut converter = RdbConverter::new(0, QUOTA_BYTES);
    let mut backup = Vec::new();
    converter.push(Some(b"REDIS"));
    for message in messages(input).map(Some).chain([None]) {
        converter.push(message);
        while let Some(chunk) = converter.next_chunk(1 << 16).ok()? {
            backup.extend(chunk);
        }
    }
    let mut cluster = Cluster::new();
    cluster.leader = restore(&backup).unwrap_or_else(|| panic!("the backup is invalid"));
    cluster.send(0, b"DUMP k\r\n");
    Some(())
}
