//! One client's connection: parses requests and keeps replies in order.
//!
//! Commands that arrive together become one log entry, so a pipeline is committed at once. A client has at most one
//! batch in flight; meanwhile further input stays in the socket.

mod blocking;
mod client;
mod config;
mod connection;
mod describe;
mod info;
mod memory;
mod routing;
mod slowlog;
mod subscriptions;
mod transaction;
mod users;
mod watch;

pub use client::ClientInfo;
pub(crate) use connection::{COMMANDS as CONNECTION, parse_database, write_time};
pub(crate) use describe::VERSION as REDIS_VERSION;
pub use memory::UNAUTHENTICATED_BYTES_MAX;
pub(crate) use routing::COMMANDS as SHARDS;
pub use routing::{RoutedBatch, RoutedReply};
pub(crate) use slowlog::SlowLog;
pub(crate) use subscriptions::COMMANDS as SUBSCRIPTIONS;
pub(crate) use transaction::COMMANDS as TRANSACTIONS;
pub(crate) use users::AclDenial;

use crate::acl::StoreUser;
use crate::arguments::Arguments;
use crate::buffers::BufferAccount;
use crate::clients::{ClientId, RedisClientEvent, RedisClients};
use crate::commands::{self, RedisCommand, RedisHandler};
use crate::entry::{BYTE_WORK, EntryBuilder, EntryStamp, StoreEntry, WatchedKey, request_work};
use crate::error::RedisError;
use crate::resp::{RespError, RespParser, RespRequest, RespVersion, RespWriter};
use crate::script_gate::ScriptAccount;
use crate::state::{EntryOutcome, StoreState};
use crate::{STORE_COMMAND_BYTES_MAX, STORE_ENTRY_BYTES_MAX, STORE_OUTPUT_BYTES_MAX};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt::Display;
use core::net::SocketAddr;
use rayos_base::time::Instant;
use rayos_base::token::Token;
use subscriptions::Subscriptions;

/// Buffer capacity that an idle connection retains.
const IDLE_CAPACITY: usize = 64;

/// A session's view of its node.
pub struct SessionContext<'a> {
    pub state: &'a StoreState,
    pub now: Instant,
    /// The store's clock, in milliseconds since 1970.
    pub now_ms: u64,
    /// The password of the default user, if any.
    pub password: Option<&'a Token>,
    pub number: u32,
    pub port: u16,
    /// The number of other nodes that are guaranteed to store an acknowledged write. It is one less than a majority.
    pub replicas: u32,
    /// Maximum size of the data in bytes.
    pub quota: u64,
}

/// The input of a command that runs in the session.
pub struct SessionCall<'a> {
    args: Arguments<'a>,
    node: &'a SessionContext<'a>,
    clients: &'a mut RedisClients,
}

/// An action that the node must perform before the session can continue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SessionAction<'a> {
    /// A read. Call `serve_reads` once this node has applied every write that has been acknowledged so far.
    Read,
    /// An entry to propose. When this node applies it, write the replies to `reply_buffer` and then call `on_executed`.
    Write(&'a [u8]),
}

/// Why a write or a read failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BatchFailure {
    /// Not executed: no leader was reachable.
    NoLeader,
    /// The outcome is unknown. The command may have been executed, or may be executed later.
    Unknown,
    /// Not executed: the keys stayed locked or kept moving, or too many requests are pending.
    Busy,
    /// Not executed: the write buffer or the leader's log is full.
    Overloaded,
    /// Not executed: the log on this disk has no space for an entry of this size.
    TooLarge,
    /// Not executed: this node has stopped applying entries.
    Stopped,
    /// Not executed: this node is still loading its data.
    Loading,
    /// Not executed: `SCRIPT KILL` came while the batch was waiting for its turn.
    Killed,
}

impl BatchFailure {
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
            Self::Loading => "LOADING Redis is loading the dataset in memory",
            Self::Killed => {
                "ERR Script killed by user with SCRIPT KILL; the command was not executed"
            }
        }
    }
}

/// The kind of commands in a batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BatchKind {
    Reads,
    Writes,
    Transaction,
    Watch,
    /// One command that the router answers itself.
    Router,
}

struct Batch {
    builder: EntryBuilder,
    kind: BatchKind,
}

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Phase {
    /// Accepting commands.
    #[default]
    Open,
    /// The batch is complete, and waits for the node to take it.
    Ready,
    /// The node has taken the batch, and is executing it.
    Submitted,
    /// The session is waiting in a blocking command. Unless it is woken first, it checks for elements at `poll_at`.
    Blocked {
        is_woken: bool,
        poll_at: Instant,
    },
    Closing,
}

#[derive(Default)]
pub struct RedisSession {
    id: ClientId,
    /// This node's ID, as of the latest `step`.
    node: u32,
    /// The client's address, set by the server if known.
    pub peer: Option<SocketAddr>,
    parser: RespParser,
    /// A parsed request that has to wait for the replies to earlier ones.
    held: Option<Result<RespRequest, RespError>>,
    batch: Option<Batch>,
    /// Name of the batch's first command.
    command: &'static str,
    phase: Phase,
    output: Output,
    protocol: RespVersion,
    database: u8,
    /// The size of the names in the `ClientInfo`.
    label_bytes: usize,
    /// Whether the `ClientInfo` shows neither a blocked command nor a backlog of output.
    is_info_settled: bool,
    /// When the current request was parsed, or last stopped blocking.
    started_at: Instant,
    /// The latest failure and its number of replies, until the next step counts them.
    failure: Option<(BatchFailure, u32)>,
    /// Set by `CLIENT REPLY`.
    is_reply_off: bool,
    skips_reply: bool,
    /// Whether the client has sent the password or does not need one.
    pub is_authenticated: bool,
    /// `None` for the default user, who may do everything.
    user: Option<Arc<StoreUser>>,
    auth_deadline: Option<Instant>,
    /// The client's password attempt is delayed until this time.
    throttled_until: Option<Instant>,
    transaction: Option<transaction::Transaction>,
    /// The commands of the open or running transaction that only concern this connection.
    deferred: transaction::DeferredCommands,
    watched: Vec<WatchedKey>,
    /// The number of bytes used by the watched keys.
    watched_bytes: usize,
    /// Whether a key that was absent at `WATCH` has existed since.
    has_watch_conflict: bool,
    wait: Option<Box<blocking::Wait>>,
    awaited_bytes: usize,
    subscriptions: Subscriptions,
    /// This connection's part of `RedisClients::buffers`, and who pays for it.
    accounted: usize,
    buffer_account: Option<BufferAccount>,
    /// When the client last read any output.
    last_progress: Instant,
}

impl RedisSession {
    pub fn new(id: ClientId, clients: &mut RedisClients) -> Self {
        clients.connections.insert(id, Box::default());
        clients.stats.connections += 1;
        clients.counters.connections += 1;
        Self {
            id,
            ..Self::default()
        }
    }

    /// Processes `input` and returns the number of bytes consumed. Pass the remaining bytes again later.
    ///
    /// Even without new input, call this method after replies or events arrive, after output is sent, and at
    /// `next_deadline`.
    pub fn step(
        &mut self,
        input: &[u8],
        node: &SessionContext<'_>,
        clients: &mut RedisClients,
    ) -> usize {
        if self.phase == Phase::Submitted && self.output.len() == 0 && self.is_info_settled {
            return 0;
        }

        let mut rest = input;
        let mut is_active = false;
        let held_before = self.accounted;
        self.node = node.number;
        if let Phase::Open | Phase::Blocked { .. } = self.phase {
            self.started_at = node.now;
        }
        if let Some((failure, replies)) = self.failure.take() {
            (0..replies).for_each(|_| clients.stats.record_error(failure.text().as_bytes()));
        }

        self.check_stalled(node, clients);
        self.check_waiting(node, clients);
        self.check_auth_deadline(node, clients);

        let slice_end = clients.work_slice_end();
        while self.phase == Phase::Open && (!rest.is_empty() || self.held.is_some()) {
            self.account(clients);
            if self.output.len() > self.output_bytes_max(clients) || clients.work >= slice_end {
                break;
            }

            let next = self.held.take().or_else(|| {
                let bytes_max = self.command_bytes_max(clients);
                self.parser.feed(&mut rest, bytes_max).transpose()
            });
            let Some(mut next) = next else { break };

            let work = next.as_ref().map_or(0, |it| request_work(it.args()));
            let unsent = self.output.len();
            let skips_reply = core::mem::take(&mut self.skips_reply);
            let is_muted = self.is_reply_off || skips_reply;
            // The replies to a batch are all sent or all dropped.
            if self.batch.is_none() {
                self.output.is_muted = is_muted;
            }
            if self.output.is_muted != is_muted || !self.dispatch(&mut next, node, clients) {
                self.held = Some(next);
                self.skips_reply = skips_reply;
                break;
            }

            is_active = true;
            if let Ok(request) = next {
                clients.work +=
                    work + BYTE_WORK * (self.output.len() - unsent + self.output.drop_muted());
                self.parser.reuse(request);
            }
            self.check_auth_deadline(node, clients);
        }

        if self.phase == Phase::Open && self.batch.is_some() {
            self.phase = Phase::Ready;
        }
        self.enforce_share(held_before, clients);
        self.update_info(is_active, node, clients);
        input.len() - rest.len()
    }

    /// Returns the name of the first command in the batch, and the number of commands in the batch.
    pub fn batch_summary(&self) -> (&'static str, usize) {
        let batch = self.batch.as_ref();
        (self.command, batch.map_or(0, |batch| batch.builder.len()))
    }

    fn has_action(&self) -> bool {
        self.phase == Phase::Ready && self.output.len() <= STORE_OUTPUT_BYTES_MAX
    }

    /// Whether a batch with a script is ready to be taken.
    pub fn has_script_ready(&self) -> bool {
        let batch = self.batch.as_ref().filter(|_| self.has_action());
        batch.is_some_and(|it| it.builder.commands().any(crate::sharding::runs_script))
    }

    /// The account that pays for the batch, if `has_script_ready`.
    pub fn script_account(&self) -> Option<ScriptAccount> {
        self.has_script_ready()
            .then(|| ScriptAccount::of(self.user.as_deref()))
    }

    /// Takes the action that the session is waiting for. Each action is returned only once.
    pub fn take_action(&mut self) -> Option<SessionAction<'_>> {
        if !self.has_action() {
            return None;
        }
        self.phase = Phase::Submitted;
        let batch = self.batch.as_mut()?;
        Some(match batch.kind {
            BatchKind::Reads | BatchKind::Watch => SessionAction::Read,
            _ => SessionAction::Write(batch.builder.next_part((self.node, self.id))),
        })
    }

    /// Serves the reads that `take_action` has requested.
    pub fn serve_reads(
        &mut self,
        node: &SessionContext<'_>,
        seed: u64,
        clients: &mut RedisClients,
    ) {
        let Some(batch) = &self.batch else { return };
        let is_refused = |entry| !node.state.can_run(&entry);
        if node.state.directory().is_some()
            && StoreEntry::parse(batch.builder.as_bytes()).is_ok_and(is_refused)
        {
            return self.retry();
        }

        if batch.kind == BatchKind::Watch {
            self.watch(|database, key| node.state.watch(database, key, node.now_ms));
            self.end_batch();
            return;
        }

        let stamp = EntryStamp {
            now_ms: node.now_ms,
            seed,
            quota: node.quota,
        };
        let bytes_max = self.reply_bytes_max(clients);
        let replies = self.output.buffer();
        let executed =
            node.state
                .execute_reads(batch.builder.as_bytes(), stamp, bytes_max, replies);

        match executed {
            Ok(executed) => {
                clients.work += executed.work;
                self.on_executed(executed, node, clients);
            }
            Err(_) => self.fail_batch(BatchFailure::Unknown),
        }
    }

    /// The buffer to which `StoreState::apply` writes the replies to this session's entry.
    pub fn reply_buffer(&mut self) -> &mut Vec<u8> {
        self.output.buffer()
    }

    /// Called when the entry, or a part of it, has been applied.
    pub fn on_executed(
        &mut self,
        executed: EntryOutcome,
        node: &SessionContext<'_>,
        clients: &mut RedisClients,
    ) {
        let Some(batch) = &mut self.batch else { return };
        if executed.is_deferred {
            self.retry();
        } else if batch.kind != BatchKind::Reads && batch.builder.advance_part() {
            self.resume();
        } else {
            self.on_replied(executed, node, clients);
        }
    }

    fn on_replied(
        &mut self,
        executed: EntryOutcome,
        node: &SessionContext<'_>,
        clients: &mut RedisClients,
    ) {
        if self.maybe_keep_waiting(node, clients) {
            return;
        }
        let held_before = self.accounted;
        self.trim_replies(clients);
        self.account(clients);
        self.record_batch(executed, node, clients);
        let Some(batch) = &mut self.batch else { return };
        clients.counters.commands += executed.commands as u64;
        clients.counters.refused += executed.refused as u64;
        batch.builder.remove_first(executed.commands);
        if batch.kind == BatchKind::Transaction {
            self.run_deferred(node, clients);
            self.end_batch();
        } else if batch.builder.is_empty() {
            self.end_batch();
        } else {
            self.resume();
        }
        self.enforce_share(held_before, clients);
    }

    /// Fails the current batch.
    pub fn fail_batch(&mut self, failure: BatchFailure) {
        let Some(batch) = &self.batch else { return };
        let is_one = batch.kind == BatchKind::Transaction || self.wait.is_some();
        let replies = if is_one { 1 } else { batch.builder.len() };
        if batch.kind == BatchKind::Watch {
            self.on_watch_failed();
        }
        self.failure = Some((failure, replies as u32));
        for _ in 0..replies {
            self.reply().error(&failure.text());
        }
        self.end_batch();
    }

    /// Unsent output for the client.
    pub fn output(&self) -> &[u8] {
        self.output.unsent()
    }

    pub fn on_sent(&mut self, bytes: usize) {
        self.output.consume(bytes);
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
            self.throttled_until,
            self.auth_deadline,
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Releases the session's resources when the connection has ended.
    pub fn close(mut self, clients: &mut RedisClients) {
        self.leave_waiters(clients);
        self.unsubscribe_all(clients);
        clients.script_gate.remove(self.id);
        clients.connections.remove(&self.id);
        clients
            .buffers
            .record(self.buffer_account, self.accounted, 0);
    }

    /// Submits the rest of the batch, unless the client was dropped meanwhile.
    fn resume(&mut self) {
        if self.phase != Phase::Closing {
            self.phase = Phase::Ready;
        }
    }

    fn end_batch(&mut self) {
        self.awaited_bytes = 0;
        self.batch = None;
        if self.phase != Phase::Closing {
            self.phase = Phase::Open;
        }
    }

    /// Starts a command or adds it to the batch. Returns `false` if it has to wait for the batch.
    fn dispatch(
        &mut self,
        next: &mut Result<RespRequest, RespError>,
        node: &SessionContext<'_>,
        clients: &mut RedisClients,
    ) -> bool {
        let is_first = self.batch.is_none();
        let next = match next {
            Ok(request) if is_http(request.args()) => &mut Err(RespError::Http),
            next => next,
        };
        let request = match next {
            Ok(request) => request,
            Err(error) => {
                if is_first {
                    self.reject(error, clients);
                    clients.counters.dropped += 1;
                    self.phase = Phase::Closing;
                }
                return is_first;
            }
        };

        let args = request.args();
        let reason = match self.check(request, node, clients) {
            Ok(command) if self.transaction.is_some() && !transaction::is_direct(command) => self
                .queue(command, args, node, clients)
                .err()
                .map(|reason| alloc::format!("{reason}")),
            Ok(command) => return self.start(command, request, node, clients),
            Err(reason) => Some(reason),
        };

        if let Some(reason) = reason {
            if !is_first {
                return false;
            }
            self.reject(&reason, clients);
            self.record_rejection(args, node, clients);
            self.abort_transaction();
        }
        true
    }

    fn start(
        &mut self,
        command: &'static RedisCommand,
        request: &mut RespRequest,
        node: &SessionContext<'_>,
        clients: &mut RedisClients,
    ) -> bool {
        let args = request.args();
        if self.batch.is_none() {
            self.command = command.name;
        }

        if command.kills_scripts(args) {
            if self.batch.is_some() {
                return false;
            }
            if self.maybe_kill_scripts(command, clients) {
                return true;
            }
        }

        let kind = match command.run {
            // As in Redis, a read after a push sees blocked clients served: it follows their pops through the log.
            RedisHandler::Read(_)
                if clients.blocked() > 0 && self.is_being_popped(args.at(1), node, clients) =>
            {
                BatchKind::Writes
            }
            RedisHandler::Read(_) => BatchKind::Reads,
            RedisHandler::Write(_) => BatchKind::Writes,
            RedisHandler::Session(handler) => {
                if self.batch.is_some()
                    || self.is_throttled(command, node, clients)
                    || self.maybe_recheck(command)
                {
                    return false;
                }

                clients.counters.commands += 1;
                let refused = clients.counters.refused;
                let call = SessionCall {
                    args,
                    node,
                    clients,
                };
                if let Err(reason) = handler(self, call) {
                    self.reject(&reason, clients);
                }

                // A command that has become a batch is recorded when its reply arrives.
                if let None | Some(BatchKind::Watch | BatchKind::Transaction) =
                    self.batch.as_ref().map(|it| it.kind)
                {
                    let has_failed = clients.counters.refused > refused;
                    clients.stats.record_call(command, 0, has_failed);
                    self.log_if_slow([args].into_iter(), node, clients);
                }
                return true;
            }
        };

        let bytes_max = self.command_bytes_max(clients).min(STORE_ENTRY_BYTES_MAX);
        if let Some(syntax) = command.blocking.filter(|it| it.applies_to(args)) {
            let is_first = self.batch.is_none();
            if is_first && let Err(reason) = self.start_wait(syntax, args, node, clients) {
                self.reject(&reason, clients);
            }
            return is_first;
        }

        let wrapped = self.with_rights(command, args);
        let args = wrapped
            .as_ref()
            .map_or(args, |it| Arguments::new(2 + args.len(), it));
        match &mut self.batch {
            None if wrapped.is_some() => {
                let builder = EntryBuilder::new(self.protocol, self.database);
                self.batch
                    .insert(Batch { builder, kind })
                    .builder
                    .push(args, bytes_max)
            }
            None => {
                let request = core::mem::take(request);
                let builder = EntryBuilder::from_request(
                    self.protocol,
                    self.database,
                    request,
                    command.version,
                );
                self.batch = Some(Batch { builder, kind });
                true
            }
            // A read can join any batch, but a write cannot join a batch of reads, which bypasses the log.
            Some(batch) => {
                let fits = batch.kind == BatchKind::Writes || kind == BatchKind::Reads;
                fits && batch.builder.push(args, bytes_max)
            }
        }
    }

    /// Fails the scripts that wait for their turn: all of them for a user without limits, else those of the user's
    /// account. If there are none, the command follows any running script through the log, and gets `NOTBUSY`.
    fn maybe_kill_scripts(
        &mut self,
        command: &'static RedisCommand,
        clients: &mut RedisClients,
    ) -> bool {
        let account = (!self.is_admin()).then(|| ScriptAccount::of(self.user.as_deref()));
        let killed = clients.script_gate.take_queued(account);
        if killed.is_empty() {
            return false;
        }
        for id in killed {
            clients.signals.push((id, RedisClientEvent::ScriptKilled));
        }
        clients.counters.commands += 1;
        clients.stats.record_call(command, 0, false);
        self.reply().ok();
        true
    }

    /// For a script of a user with limits, encodes the command with two more arguments, which carry the limits.
    fn with_rights(&self, command: &RedisCommand, args: Arguments<'_>) -> Option<Vec<u8>> {
        let user = self
            .user
            .as_ref()
            .filter(|it| command.runs_script && !it.is_admin())?;
        Some(user.wrap_script(args))
    }

    fn begin(&mut self, kind: BatchKind, args: Arguments<'_>) {
        let mut builder = EntryBuilder::new(self.protocol, self.database);
        builder.push(args, STORE_ENTRY_BYTES_MAX);
        self.batch = Some(Batch { builder, kind });
        self.phase = Phase::Ready;
    }

    fn first_command(batch: Option<&Batch>) -> Option<Arguments<'_>> {
        batch?.builder.commands().next()
    }

    fn reply(&mut self) -> RespWriter<'_> {
        RespWriter::new(self.protocol, Some(self.output.buffer()))
    }

    fn reject(&mut self, text: &dyn Display, clients: &mut RedisClients) {
        self.reply().error(text);
        self.record_error(clients);
    }

    /// Counts the latest reply as an error.
    fn record_error(&self, clients: &mut RedisClients) {
        clients.counters.refused += 1;
        clients.stats.record_error(self.output.latest());
    }

    /// Looks up the request's command, and checks that this client may use it now.
    fn check(
        &self,
        request: &RespRequest,
        node: &SessionContext<'_>,
        clients: &RedisClients,
    ) -> Result<&'static RedisCommand, String> {
        if request.is_too_long {
            return Err(alloc::format!(
                "ERR the command is too long; at most {} bytes are possible, less when clients hold much memory",
                STORE_COMMAND_BYTES_MAX
            ));
        }

        let args = request.args();
        let command = commands::find_command(args.at(0)).ok_or_else(|| unknown(args))?;
        if self.needs_login(node, clients) && !connection::is_allowed_before_auth(command) {
            return Err("NOAUTH Authentication required.".into());
        }

        // Network clients may not use `RAYOS.` commands, since they could interrupt an operator's restore.
        if self.peer.is_some() && command.name.starts_with("rayos.") {
            return Err("NOPERM this command is not available to clients".into());
        }
        command
            .check_arity(args.len())
            .map_err(|error| alloc::format!("{error}"))?;

        if let Some(user) = &self.user {
            user.check(command, args)?;
        }

        // As in Redis, `PING` fails too, so that it tells whether the node is ready.
        if clients.loading.is_some_and(|it| it.refuses_commands)
            && (command.name == "ping" || !matches!(command.run, RedisHandler::Session(_)))
        {
            return Err(BatchFailure::Loading.text().into());
        }

        // The shell waits, and `SCRIPT KILL` must get through.
        if node.state.is_busy(node.now)
            && self.peer.is_some()
            && !matches!(command.run, RedisHandler::Session(_))
            && command.name != "script"
            && !command.kills_scripts(args)
        {
            return Err(
                "BUSY Redis is busy running a script. It ends at its limit on work.".into(),
            );
        }

        if self.transaction.is_some() && node.state.is_full_for(args) {
            return Err(alloc::format!("{}", crate::error::RedisError::Full));
        }

        if self.protocol == RespVersion::Resp2
            && !self.subscriptions.is_empty()
            && !subscriptions::is_allowed(command)
        {
            return Err(alloc::format!(
                "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context",
                command.name
            ));
        }

        Ok(command)
    }
}

/// Returns whether a request looks like HTTP. A web page could make a browser send an HTTP request to this port, and
/// its body would run as commands.
pub(crate) fn is_http(args: Arguments<'_>) -> bool {
    let first = args.at(0);
    [&b"POST"[..], b"HOST:"]
        .iter()
        .any(|it| first.eq_ignore_ascii_case(it))
}

pub(crate) fn unknown_subcommand(args: Arguments<'_>) -> RedisError {
    RedisError::format(format_args!(
        "ERR unknown subcommand or wrong number of arguments for '{}'",
        args.at(1).escape_ascii()
    ))
}

fn unknown(args: Arguments<'_>) -> String {
    /// The maximum number of bytes of an unknown command that the error quotes, as in Redis.
    const SHOWN_MAX: usize = 128;
    let shown = |arg: &[u8]| {
        let arg = &arg[..arg.len().min(SHOWN_MAX)];
        String::from_utf8_lossy(arg).replace(['\r', '\n'], " ")
    };
    let mut text = alloc::format!(
        "ERR unknown command '{}', with args beginning with: ",
        shown(args.at(0))
    );
    let start = text.len();
    for arg in args.after(1) {
        if text.len() - start >= SHOWN_MAX {
            break;
        }
        text += &alloc::format!("'{}' ", shown(arg));
    }
    text
}

#[derive(Default)]
pub(crate) struct Output {
    bytes: Vec<u8>,
    sent: usize,
    /// Where the latest reply begins.
    start: usize,
    has_progressed: bool,
    /// Whether replies are dropped (`CLIENT REPLY`). The latest one is kept for the session to inspect, but never sent.
    is_muted: bool,
    is_latest_muted: bool,
}

impl Output {
    pub(crate) fn len(&self) -> usize {
        self.unsent().len()
    }

    pub(crate) fn unsent(&self) -> &[u8] {
        let end = if self.is_latest_muted {
            self.start
        } else {
            self.bytes.len()
        };
        self.bytes.get(self.sent..end).unwrap_or_default()
    }

    /// Starts a new reply, and returns the buffer to append it to.
    pub(crate) fn buffer(&mut self) -> &mut Vec<u8> {
        self.begin(self.is_muted)
    }

    fn begin(&mut self, is_muted: bool) -> &mut Vec<u8> {
        self.drop_muted();
        self.start = self.bytes.len();
        self.is_latest_muted = is_muted;
        &mut self.bytes
    }

    /// Removes the latest reply if it is muted. Returns the number of bytes removed.
    fn drop_muted(&mut self) -> usize {
        if core::mem::take(&mut self.is_latest_muted) {
            self.bytes.drain(self.start..).len()
        } else {
            0
        }
    }

    /// Returns the number of bytes allocated for the buffer.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.capacity()
    }

    /// Whether output was sent since the last call, or none is pending.
    pub(crate) fn has_progressed(&mut self) -> bool {
        core::mem::take(&mut self.has_progressed) || self.len() == 0
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }

    pub(crate) fn consume(&mut self, bytes: usize) {
        self.drop_muted();
        self.has_progressed |= bytes > 0;
        self.sent = self.bytes.len().min(self.sent + bytes);
        if self.sent == self.bytes.len() {
            self.sent = 0;
            self.bytes.clear();
            if self.bytes.capacity() > IDLE_CAPACITY {
                self.bytes = Vec::new();
            }
        } else if self.sent > self.len() {
            // Drop the sent bytes, or the buffer of a client that never catches up would grow for ever.
            self.bytes = self.unsent().into();
            self.sent = 0;
        }
    }

    /// What was written since the last call of `buffer`.
    fn latest(&self) -> &[u8] {
        self.bytes.get(self.start..).unwrap_or_default()
    }

    fn take_latest(&mut self) -> Vec<u8> {
        self.bytes.split_off(self.start.min(self.bytes.len()))
    }
}
