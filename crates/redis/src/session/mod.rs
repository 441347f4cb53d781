//! One client's connection: bytes become requests, replies stay in order.
//!
//! Commands that arrive together become one entry of the log, so a pipeline is committed at once. At most one request
//! is under way for a client. Meanwhile its further bytes stay where they are, in the socket.

mod check;
mod connection;
mod describe;
mod memory;
mod output;
mod routing;
mod subscriptions;
mod transaction;
mod waiting;

pub use connection::ROWS as CONNECTION;
pub use memory::UNAUTHENTICATED_BYTES;
pub use routing::{ROWS as SHARDS, Routed, Served};
pub use subscriptions::ROWS as SUBSCRIPTIONS;
pub use transaction::ROWS as TRANSACTIONS;

use crate::arguments::Arguments;
use crate::budget::{BYTE_WORK, request_work};
use crate::clients::{ClientId, Clients};
use crate::commands::{Command, Run};
use crate::entry::{Draft, Entry, Stamp, WatchedKey};
use crate::resp::{Parser, Protocol, ProtocolError, Reply, Request};
use crate::state::{Executed, State};
use crate::{STORE_ENTRY_BYTES_MAX, STORE_OUTPUT_BYTES_MAX};
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::fmt::Display;
use core::net::SocketAddr;
use output::Output;
use rayos_base::time::Instant;
use rayos_base::token::Token;
use subscriptions::Subscriptions;

/// What a session learns of its node.
pub struct Node<'a> {
    pub state: &'a State,
    pub now: Instant,
    /// The store's clock, in milliseconds since 1970.
    pub now_ms: u64,
    /// What clients have to say first, if anything.
    pub password: Option<&'a Token>,
    pub number: u32,
    pub port: u16,
    /// Other nodes that surely have what was acknowledged: a majority without this one.
    pub replicas: u32,
    /// Bytes that the data may take.
    pub quota: u64,
}

/// What a session needs from its node before it goes on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Need<'a> {
    /// Call `read` once the node's data includes everything that was acknowledged before now.
    Read,
    /// An entry for the log. When this node applies it, the replies go to `replies`, and then call `executed`.
    Write(&'a [u8]),
}

/// Why an entry or a read was given up.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Failure {
    /// It was not executed.
    NoLeader,
    /// Nobody knows whether it was or will be.
    Unknown,
    /// It was not executed: its keys stayed locked or kept moving, or too many requests wait.
    Busy,
    /// It was not executed: the write buffer or the leader's log is full.
    Overloaded,
    /// It was not executed: the log on this disk has no space for an entry of this size.
    TooLarge,
    /// It was not executed: this node applies no more entries.
    Stopped,
}

impl Failure {
    pub const fn text(self) -> &'static str {
        match self {
            Self::NoLeader => "CLUSTERDOWN The cluster is down: too few nodes can reach each other",
            Self::Busy => "TRYAGAIN The keys are busy; the command was not executed",
            Self::Unknown => {
                "UNKNOWN No result arrived in time; the command may have been executed"
            }
            Self::Overloaded => "TRYAGAIN The store is overloaded; the command was not executed",
            Self::TooLarge => "OOM the command or pipeline is too large for this node's disk",
            Self::Stopped => "ERR the store has stopped on this node; see status there",
        }
    }
}

/// What the commands under way are.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    Reads,
    Writes,
    Transaction,
    Watch,
    /// One command that the router answers itself.
    Router,
    /// One command that waits for elements, until then.
    Pop {
        until: Instant,
    },
}

struct Batch {
    draft: Draft,
    kind: Kind,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// Takes commands.
    Open,
    /// The batch is to be executed; `is_told` says whether the node knows.
    Busy {
        is_told: bool,
    },
    /// The batch is a command that waits for elements; it looks for them itself now and then.
    Waiting {
        is_woken: bool,
        again: Instant,
    },
    Closing,
}

pub struct Session {
    id: ClientId,
    /// The number of this node, as of the latest `step`.
    node: u32,
    /// Set it if it is known.
    pub peer: Option<SocketAddr>,
    parser: Parser,
    /// Has to wait for the replies to what came before it.
    held: Option<Result<Request, ProtocolError>>,
    batch: Option<Batch>,
    /// The name of its first command.
    command: &'static str,
    phase: Phase,
    output: Output,
    protocol: Protocol,
    database: u8,
    name: Box<[u8]>,
    /// It has shown the password, or needs none.
    pub is_authenticated: bool,
    auth_deadline: Option<Instant>,
    /// Then the password that it has sent is looked at.
    slowed_until: Option<Instant>,
    transaction: Option<transaction::Transaction>,
    watched: Vec<WatchedKey>,
    /// Memory of the watched keys, and of the keys that a blocking command waits for.
    watched_bytes: usize,
    awaited_bytes: usize,
    subscriptions: Subscriptions,
    /// What `Clients::memory` counts of this connection.
    accounted: usize,
    /// When the client has last fetched something.
    moved: Instant,
}

impl Session {
    pub fn new(id: ClientId, clients: &mut Clients) -> Self {
        clients.connected += 1;
        clients.counters.connections += 1;
        Self {
            id,
            node: 0,
            peer: None,
            parser: Parser::default(),
            held: None,
            batch: None,
            command: "",
            phase: Phase::Open,
            output: Output::default(),
            protocol: Protocol::default(),
            database: 0,
            name: Box::default(),
            is_authenticated: false,
            auth_deadline: None,
            slowed_until: None,
            transaction: None,
            watched: Vec::new(),
            watched_bytes: 0,
            awaited_bytes: 0,
            subscriptions: Subscriptions::default(),
            accounted: 0,
            moved: Instant::ZERO,
        }
    }

    /// Takes what has arrived and returns how many bytes of it; the rest has to come again. Call it also without bytes:
    /// after replies, after events, when output was sent, and at `next_deadline`.
    pub fn step(&mut self, input: &[u8], node: &Node<'_>, clients: &mut Clients) -> usize {
        let mut rest = input;
        self.node = node.number;
        self.check_stalled(node, clients);
        self.check_waiting(node, clients);
        self.check_auth_deadline(node, clients);
        self.account(clients);
        let slice_end = clients.slice_end();
        while self.phase == Phase::Open
            && self.output.len() <= self.output_bytes_max(clients)
            && clients.work < slice_end
        {
            let next = match self.held.take() {
                Some(held) => Some(held),
                None => {
                    let bytes_max = self.command_bytes_max(clients);
                    self.parser.feed(&mut rest, bytes_max).transpose()
                }
            };
            let Some(next) = next else { break };
            let unsent = self.output.len();
            if !self.take(&next, node, clients) {
                self.held = Some(next);
                break;
            }
            if let Ok(request) = next {
                clients.work +=
                    request_work(request.words()) + BYTE_WORK * (self.output.len() - unsent);
                self.parser.reuse(request);
            }
            self.check_auth_deadline(node, clients);
            self.account(clients);
        }
        if self.phase == Phase::Open && self.batch.is_some() {
            self.phase = Phase::Busy { is_told: false };
        }
        self.account(clients);
        input.len() - rest.len()
    }

    /// The first of the commands under way, and how many there are.
    pub fn under_way(&self) -> (&'static str, usize) {
        let batch = self.batch.as_ref();
        (self.command, batch.map_or(0, |batch| batch.draft.len()))
    }

    fn has_need(&self) -> bool {
        self.phase == Phase::Busy { is_told: false } && self.output.len() <= STORE_OUTPUT_BYTES_MAX
    }

    /// What the session waits for; each need is told once.
    pub fn need(&mut self) -> Option<Need<'_>> {
        if !self.has_need() {
            return None;
        }
        self.phase = Phase::Busy { is_told: true };
        let batch = self.batch.as_mut()?;
        Some(match batch.kind {
            Kind::Reads | Kind::Watch => Need::Read,
            _ => Need::Write(batch.draft.next_part((self.node, self.id))),
        })
    }

    /// Answers the reads that `need` has told of.
    pub fn read(&mut self, node: &Node<'_>, seed: u64, clients: &mut Clients) {
        let Some(batch) = &self.batch else { return };
        let is_refused = |entry| !node.state.admits(&entry);
        if node.state.directory().is_some()
            && Entry::parse(batch.draft.bytes()).is_ok_and(is_refused)
        {
            return self.repeat();
        }
        if batch.kind == Kind::Watch {
            let database = self.database;
            self.watch(|key| node.state.version(database, key, node.now_ms));
            self.end_batch();
            return;
        }
        let stamp = Stamp {
            now_ms: node.now_ms,
            seed,
            quota: node.quota,
        };
        let bytes_max = Self::reply_bytes_max(clients);
        let replies = self.output.buffer();
        let executed = node
            .state
            .read(batch.draft.bytes(), stamp, bytes_max, replies);
        match executed {
            Ok(executed) => {
                clients.work += executed.work;
                self.executed(executed, node, clients);
            }
            Err(_) => self.fail(Failure::Unknown),
        }
    }

    /// Where `State::apply` writes the replies to this session's entry.
    pub fn replies(&mut self) -> &mut Vec<u8> {
        self.output.buffer()
    }

    /// The entry was applied, or a part of it.
    pub fn executed(&mut self, executed: Executed, node: &Node<'_>, clients: &mut Clients) {
        let Some(batch) = &mut self.batch else { return };
        if executed.is_deferred {
            self.repeat();
        } else if batch.kind != Kind::Reads && batch.draft.advance() {
            self.resume();
        } else {
            self.on_replied(executed, node, clients);
        }
    }

    fn on_replied(&mut self, executed: Executed, node: &Node<'_>, clients: &mut Clients) {
        self.account(clients);
        let Some(batch) = &mut self.batch else { return };
        clients.counters.commands += executed.commands as u64;
        clients.counters.refused += executed.refused as u64;

        if let Kind::Pop { .. } = batch.kind
            && self.phase != Phase::Closing
            && self.output.take_back_null()
        {
            self.wait_again(node, clients);
            return;
        }
        batch.draft.remove_first(executed.commands);
        if batch.draft.is_empty() || batch.kind == Kind::Transaction {
            self.end_batch();
        } else {
            self.resume();
        }
    }

    /// What `need` has told of will not be answered.
    pub fn fail(&mut self, failure: Failure) {
        let Some(batch) = &self.batch else { return };
        let is_one = batch.kind == Kind::Transaction;
        let replies = if is_one { 1 } else { batch.draft.len() };
        for _ in 0..replies {
            self.reply().error(&failure.text());
        }
        self.end_batch();
    }

    /// Bytes for the client.
    pub fn output(&self) -> &[u8] {
        self.output.unsent()
    }

    pub fn on_sent(&mut self, bytes: usize) {
        self.output.remove(bytes);
    }

    /// Whether the connection is to be closed as soon as the output is sent.
    pub fn is_closing(&self) -> bool {
        self.phase == Phase::Closing
    }

    /// When to call `step` at the latest.
    pub fn next_deadline(&self) -> Option<Instant> {
        let deadlines = [
            self.waiting_deadline(),
            self.stalled_deadline(),
            self.slowed_until,
            self.auth_deadline,
        ];
        deadlines.into_iter().flatten().min()
    }

    /// The connection has ended.
    pub fn close(mut self, clients: &mut Clients) {
        self.leave(clients);
        self.unsubscribe_all(clients);
        clients.connected = clients.connected.saturating_sub(1);
        clients.memory = clients.memory.saturating_sub(self.accounted);
    }

    /// Submits the rest of the batch, unless the client was dropped meanwhile.
    fn resume(&mut self) {
        if self.phase != Phase::Closing {
            self.phase = Phase::Busy { is_told: false };
        }
    }

    fn end_batch(&mut self) {
        self.awaited_bytes = 0;
        self.batch = None;
        if self.phase != Phase::Closing {
            self.phase = Phase::Open;
        }
    }

    /// Starts a command or adds it to the batch; false if it has to wait for the batch.
    fn take(
        &mut self,
        next: &Result<Request, ProtocolError>,
        node: &Node<'_>,
        clients: &mut Clients,
    ) -> bool {
        let is_first = self.batch.is_none();
        let next = match next {
            Ok(request) if check::is_http(request.words()) => &Err(ProtocolError::Http),
            next => next,
        };
        let request = match next {
            Ok(request) => request,
            Err(error) => {
                if is_first {
                    self.refuse(error, clients);
                    clients.counters.dropped += 1;
                    self.phase = Phase::Closing;
                }
                return is_first;
            }
        };
        let words = request.words();
        let refusal = match self.check(request, node) {
            Ok(command) if self.transaction.is_some() && !transaction::is_direct(command) => self
                .queue(command, words, clients)
                .err()
                .map(|refusal| alloc::format!("{refusal}")),
            Ok(command) => return self.start(command, words, node, clients),
            Err(refusal) => Some(refusal),
        };
        if let Some(refusal) = refusal {
            if !is_first {
                return false;
            }
            self.refuse(&refusal, clients);
            self.break_transaction();
        }
        true
    }

    fn start(
        &mut self,
        command: &'static Command,
        words: Arguments<'_>,
        node: &Node<'_>,
        clients: &mut Clients,
    ) -> bool {
        if self.batch.is_none() {
            self.command = command.name;
        }
        let kind = match command.run {
            Run::Read(_) => Kind::Reads,
            Run::Write(_) => Kind::Writes,
            Run::Session(talk) => {
                if self.batch.is_some() || self.is_slowed(command, node, clients) {
                    return false;
                }
                clients.counters.commands += 1;
                if let Err(refusal) = talk(self, words, node, clients) {
                    self.refuse(&refusal, clients);
                }
                return true;
            }
        };
        let bytes_max = self.command_bytes_max(clients).min(STORE_ENTRY_BYTES_MAX);
        match &mut self.batch {
            None if command.waits.is_some() => {
                if let Err(refusal) = self.start_pop(command, words, node, clients) {
                    self.refuse(&refusal, clients);
                }
                true
            }
            None => {
                self.begin(kind, words);
                true
            }
            // Reads need no log, as long as no write comes before them.
            Some(batch) => {
                let fits =
                    command.waits.is_none() && (batch.kind == Kind::Writes || kind == Kind::Reads);
                fits && batch.draft.push(words, bytes_max)
            }
        }
    }

    fn begin(&mut self, kind: Kind, words: Arguments<'_>) {
        let mut draft = Draft::new(self.protocol, self.database);
        draft.push(words, STORE_ENTRY_BYTES_MAX);
        self.batch = Some(Batch { draft, kind });
    }

    fn reply(&mut self) -> Reply<'_> {
        Reply::new(self.protocol, Some(self.output.buffer()))
    }

    fn refuse(&mut self, text: &dyn Display, clients: &mut Clients) {
        clients.counters.refused += 1;
        self.reply().error(text);
    }
}
