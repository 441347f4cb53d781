//! The SSH server: admits clients and moves their bytes to their sessions.
//!
//! Invariants: a new connection always gets a slot. If necessary, it displaces an unauthenticated client from the
//! address with the most such clients. A logged-in client is displaced only in favour of a key with fewer connections
//! or sessions.

use super::{PORT, SSH_SESSIONS_MAX, SSH_UNAUTHENTICATED_MAX, SshCounters};
use crate::security::users::Authenticator;
use crate::subsystem::SharedPipe;
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::net::IpAddr;
use rayos_base::caller::Caller;
use rayos_base::digest::Digest;
use rayos_base::subject::Subject;
use rayos_base::time::{Duration, Instant};
use rayos_base::verdict::Verdict;
use rayos_docker::system::is_dial_stdio;
use rayos_socket::fairness;
use rayos_socket::stream::{StreamId, StreamState, Streams};
use rayos_ssh::{
    ChannelStream, Connection, CryptoJob, CryptoResult, Event, Fingerprint, HostKey, Program,
    PtySize, SshError,
};

/// The maximum number of connections accepted per step. It is small so that a flood cannot evict a client that has not
/// been served yet.
const ACCEPTS_PER_STEP: usize = 4;
/// Number of unauthenticated clients that are admitted even when the node has no spare memory.
const RESERVED_UNAUTHENTICATED: usize = 8;

/// The time allowed for logging in. It is long enough to type a key's passphrase.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(60);
/// An idle client gets a keepalive after this long, and is dropped after `KEEPALIVE_TIMEOUT`.
const PING_AFTER: Duration = Duration::from_secs(60);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(180);
/// How long a transfer may hold a file open without progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
const READS_PER_STEP: usize = 16;
const READ_BYTES_PER_STEP: usize = 32 * 1024;

/// The host key that all nodes present at the cluster's address.
pub(super) struct SharedHostKey {
    pub key: Arc<HostKey>,
    pub addresses: Vec<IpAddr>,
    pub seed: Digest,
}

pub(super) struct SshServer {
    pub host: Arc<HostKey>,
    pub shared: Option<SharedHostKey>,
    pub clients: Vec<SshClient>,
    /// Whether each of the last two steps made progress. If one did, there may be more work to do.
    has_progressed: [bool; 2],
}

impl SshServer {
    pub(super) const fn new(host: Arc<HostKey>) -> Self {
        Self {
            host,
            shared: None,
            clients: Vec::new(),
            has_progressed: [false; 2],
        }
    }

    /// Accepts and serves clients. `random` must return `None` if there is no memory for another connection.
    pub(super) fn step(
        &mut self,
        streams: &mut dyn Streams,
        random: &mut dyn FnMut() -> Option<Digest>,
        cx: &mut SshStepContext<'_>,
    ) {
        let mut has_progressed = self.accept(streams, random, cx);
        self.clients.retain_mut(|client| {
            let stepped = client.step(streams, cx);
            has_progressed |= stepped != Ok(false);
            stepped
                .map_err(|reason| client.close(reason, streams, cx))
                .is_ok()
        });
        if self.clients.is_empty() {
            self.clients = Vec::new();
        }
        // Remember the last two results, because a tick runs two steps.
        self.has_progressed = [has_progressed, self.has_progressed[0]];
    }

    pub(super) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        if self.has_progressed.contains(&true) {
            Some(now)
        } else {
            self.clients.iter().map(SshClient::deadline).min()
        }
    }

    fn accept(
        &mut self,
        streams: &mut dyn Streams,
        random: &mut dyn FnMut() -> Option<Digest>,
        cx: &mut SshStepContext<'_>,
    ) -> bool {
        for count in 0..ACCEPTS_PER_STEP {
            let Some(stream) = streams.accept(PORT) else {
                return count > 0;
            };
            cx.counters.connections += 1;

            let (Some(peer), Some(random)) = (streams.remote(stream), random()) else {
                cx.counters.refused += 1;
                streams.abort(stream);
                streams.release(stream);
                continue;
            };

            let unauthenticated_max = if cx.has_spare_memory {
                SSH_UNAUTHENTICATED_MAX
            } else {
                RESERVED_UNAUTHENTICATED
            };
            while self.unauthenticated_count() >= unauthenticated_max {
                self.displace(streams, cx);
            }

            streams.set_no_delay(stream);
            let host = match (&self.shared, streams.local(stream)) {
                (Some(shared), Some(local)) if shared.addresses.contains(&local.address) => {
                    &shared.key
                }
                _ => &self.host,
            };
            let connection = Connection::new(host.clone(), random);
            let number = cx.counters.connections;
            self.clients.push(SshClient::new(
                number,
                stream,
                peer.address,
                connection,
                cx.now,
            ));
        }
        true
    }

    /// Evicts an unauthenticated client from the address with the most such clients. Prefers the client with the least
    /// handshake progress, then the oldest.
    fn displace(&mut self, streams: &mut dyn Streams, cx: &mut SshStepContext<'_>) {
        let unauthenticated = self
            .clients
            .iter()
            .enumerate()
            .filter(|(_, it)| it.key.is_none());
        let victim = unauthenticated.min_by_key(|(_, it)| {
            (
                Reverse(self.unauthenticated_from(it)),
                it.connection.handshake_progress(),
                it.number,
            )
        });
        if let Some((index, _)) = victim {
            self.clients
                .remove(index)
                .close(SshCloseReason::Displaced, streams, cx);
        }
    }

    /// Returns the number of unauthenticated clients that have the address of `client`, or 0 if `client` has logged in.
    fn unauthenticated_from(&self, client: &SshClient) -> usize {
        let origin = |it: &SshClient| it.key.is_none().then(|| fairness::ClientKey::of(it.peer));
        let own = origin(client);
        self.clients
            .iter()
            .filter(|it| own.is_some() && origin(it) == own)
            .count()
    }

    /// Takes a pending job and its client's number. Prefers the address with the fewest unauthenticated clients.
    pub(super) fn take_crypto_work(&mut self) -> Option<(u64, CryptoJob)> {
        let waiting = self
            .clients
            .iter()
            .enumerate()
            .filter(|(_, it)| it.connection.has_crypto_job());
        let (index, _) =
            waiting.min_by_key(|(_, it)| (self.unauthenticated_from(it), it.number))?;
        let client = &mut self.clients[index];
        Some((client.number, client.connection.take_crypto_job()?))
    }

    /// Passes a job's outcome to its client. `outcome` is `None` if the work could not be run.
    pub(super) fn on_outcome(
        &mut self,
        number: u64,
        outcome: Option<CryptoResult>,
        cx: &mut SshStepContext<'_>,
    ) {
        let Some(index) = self.clients.iter().position(|it| it.number == number) else {
            return;
        };
        self.has_progressed[0] = true;
        let logins_max = if cx.has_spare_memory {
            cx.logins_max
        } else {
            SSH_SESSIONS_MAX
        };
        match self.clients[index].on_outcome(outcome) {
            Some(Event::LoggedIn(key))
                if !self.ensure_slot(key, logins_max, SshClient::login_count) =>
            {
                self.clients[index].close_reason = Some(SshCloseReason::Full)
            }
            Some(event) => self.clients[index].on_event(event, cx),
            None => {}
        }
    }

    /// Disconnects a client whose login cannot be recorded.
    pub(super) fn refuse_login(&mut self, number: u64) {
        if let Some(client) = self.clients.iter_mut().find(|it| it.number == number) {
            client.close_reason = Some(SshCloseReason::Full);
        }
    }

    /// Admits a new session, or returns `None` if it must be refused. When memory is low, each key is limited to one
    /// session.
    pub(super) fn admit_session(
        &mut self,
        pipe: &SharedPipe,
        has_spare_memory: bool,
    ) -> Option<()> {
        let (client, channel) = self
            .clients
            .iter()
            .enumerate()
            .find_map(|(index, client)| {
                let channel = client
                    .channels
                    .iter()
                    .position(|it| SharedPipe::ptr_eq(&it.pipe, pipe))?;
                Some((index, channel))
            })?;
        let key = self.clients[client].key?;
        let has_memory = has_spare_memory || self.held_by(Some(key), SshClient::session_count) == 0;
        (has_memory && self.ensure_slot(key, SSH_SESSIONS_MAX, SshClient::session_count))
            .then(|| self.clients[client].channels[channel].is_admitted = true)
    }

    /// Returns whether `key` may have another login or session. `count` returns how many of them a client has.
    ///
    /// If the server is full and the most used key has at least two more than `key`, this makes room by evicting the
    /// most used key's longest-idle connection.
    fn ensure_slot(
        &mut self,
        key: Fingerprint,
        capacity: usize,
        count: fn(&SshClient) -> usize,
    ) -> bool {
        if self.clients.iter().map(count).sum::<usize>() < capacity {
            return true;
        }

        let holders = self
            .clients
            .iter()
            .enumerate()
            .filter(|(_, it)| count(it) > 0);
        let ranks = holders.map(|(index, it)| {
            (
                self.held_by(it.key, count),
                Reverse(it.last_received),
                index,
            )
        });
        let own = self.held_by(Some(key), count);
        let Some((.., index)) = ranks
            .max()
            .filter(|(held, ..)| fairness::is_greedy(*held, own))
        else {
            return false;
        };

        self.clients[index].channels.clear();
        self.clients[index].close_reason = Some(SshCloseReason::Evicted);
        true
    }

    fn held_by(&self, key: Option<Fingerprint>, count: fn(&SshClient) -> usize) -> usize {
        self.clients
            .iter()
            .filter(|it| it.key == key)
            .map(count)
            .sum()
    }

    pub(super) fn unauthenticated_count(&self) -> usize {
        self.clients.iter().filter(|it| it.key.is_none()).count()
    }

    pub(super) fn sessions_running(&self) -> usize {
        self.clients.iter().map(SshClient::session_count).sum()
    }
}

/// State shared by all clients during one step.
pub(super) struct SshStepContext<'a> {
    pub now: Instant,
    pub boot_keys: &'a [Fingerprint],
    pub authenticator: Authenticator,
    pub has_keys: bool,
    pub has_spare_memory: bool,
    pub logins_max: usize,
    pub is_powering_off: bool,
    pub counters: &'a mut SshCounters,
    pub notices: &'a mut Vec<SshNotice>,
}

impl SshStepContext<'_> {
    fn caller_of(&self, key: &Fingerprint) -> Option<Caller> {
        let bootstrap = self.boot_keys.contains(key).then_some(Subject::Ssh);
        let user = self.authenticator.users.by_key(key);
        user.or(bootstrap.map(Caller::new))
    }
}

pub(super) enum SshNotice {
    /// The last field is the client's number.
    LoggedIn(IpAddr, Fingerprint, Subject, u64),
    Refused(IpAddr),
    /// The client left without logging in. The fingerprint is that of its first rejected key.
    LoginAbandoned(IpAddr, Fingerprint),
    Failed(IpAddr, SshError),
    /// A session started; the flag says whether it has a terminal.
    Started(SharedPipe, Caller, Program, bool),
    Line(Fingerprint, Subject, String),
}

/// Why a connection ends.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SshCloseReason {
    PeerClosed,
    Failed(SshError),
    TimedOut,
    Displaced,
    Full,
    /// Evicted to free a session for another key, because this client's key has the most sessions.
    Evicted,
    KeyRemoved,
    PowerOff,
}

pub(super) struct SshClient {
    pub number: u64,
    pub peer: IpAddr,
    pub connection: Box<Connection>,
    /// The client's key, once it has logged in.
    pub key: Option<Fingerprint>,
    caller: Caller,
    first_refused: Option<Fingerprint>,
    pub channels: Vec<SessionChannel>,
    pub connected_at: Instant,
    stream: StreamId,
    pub last_received: Instant,
    is_pinged: bool,
    /// If set, the connection is closed in the next step.
    pub close_reason: Option<SshCloseReason>,
}

/// An SSH channel on which a program has been started.
pub(super) struct SessionChannel {
    pub pipe: SharedPipe,
    pub kind: &'static str,
    pub is_admitted: bool,
    channel: u32,
    /// The number of received bytes that have not yet been credited back to the client's window.
    unconsumed: usize,
    /// When data was last transferred. While no file is open, every step resets this time.
    last_progress: Instant,
}

impl SshClient {
    pub(super) fn new(
        number: u64,
        stream: StreamId,
        peer: IpAddr,
        connection: Connection,
        now: Instant,
    ) -> Self {
        Self {
            number,
            peer,
            connection: Box::new(connection),
            key: None,
            caller: Caller::read_only(Subject::Anonymous),
            first_refused: None,
            channels: Vec::new(),
            connected_at: now,
            stream,
            last_received: now,
            is_pinged: false,
            close_reason: None,
        }
    }

    pub(super) fn deadline(&self) -> Instant {
        let stalls = self.channels.iter().filter_map(SessionChannel::deadline);
        stalls.fold(self.own_deadline(), Instant::min)
    }

    fn own_deadline(&self) -> Instant {
        match (self.key, self.is_pinged) {
            (None, _) => self.connected_at + LOGIN_TIMEOUT,
            (Some(_), false) => self.last_received + PING_AFTER,
            (Some(_), true) => self.last_received + KEEPALIVE_TIMEOUT,
        }
    }

    /// Advances the client's connection and sessions. Returns whether any progress was made.
    pub(super) fn step(
        &mut self,
        streams: &mut dyn Streams,
        cx: &mut SshStepContext<'_>,
    ) -> Result<bool, SshCloseReason> {
        if let Some(key) = self.key {
            let lines = self
                .channels
                .iter()
                .filter_map(|it| it.pipe.borrow_mut().started_line.take());
            cx.notices
                .extend(lines.map(|line| SshNotice::Line(key, self.caller.subject, line)));
        }
        self.check(streams, cx)?;
        let mut has_progressed = self.read(streams, cx)?;
        self.channels.retain_mut(|session| {
            let stepped = session.step(&mut self.connection, cx);
            has_progressed |= stepped != Some(false);
            stepped.is_some()
        });
        has_progressed |= self.write(streams);
        if cx.is_powering_off && !self.connection.has_channels() {
            return Err(SshCloseReason::PowerOff);
        }
        Ok(has_progressed)
    }

    fn check(
        &mut self,
        streams: &dyn Streams,
        cx: &SshStepContext<'_>,
    ) -> Result<(), SshCloseReason> {
        self.close_reason.map_or(Ok(()), Err)?;
        match streams.state(self.stream) {
            StreamState::Closed => return Err(SshCloseReason::PeerClosed),
            StreamState::Ended if streams.readable(self.stream).is_empty() => {
                return Err(SshCloseReason::PeerClosed);
            }
            _ => {}
        }

        let is_valid = self.key.is_none_or(|key| match self.caller.subject {
            Subject::Ssh => cx.boot_keys.contains(&key),
            Subject::User(_) => cx.authenticator.is_valid(&self.caller),
            // The key was removed while its signature was being verified.
            _ => false,
        });
        if !cx.has_keys || !is_valid {
            return Err(SshCloseReason::KeyRemoved);
        }

        if cx.now >= self.own_deadline() {
            if self.key.is_none() || self.is_pinged {
                return Err(SshCloseReason::TimedOut);
            }
            self.is_pinged = true;
            self.connection.send_keepalive();
        }
        Ok(())
    }

    fn read(
        &mut self,
        streams: &mut dyn Streams,
        cx: &mut SshStepContext<'_>,
    ) -> Result<bool, SshCloseReason> {
        let mut total = 0;
        for _ in 0..READS_PER_STEP {
            let bytes = streams.readable(self.stream);
            if bytes.is_empty() || total >= READ_BYTES_PER_STEP {
                break;
            }
            let (taken, event) = self
                .connection
                .receive(bytes, &|key| cx.caller_of(key).is_some())
                .map_err(SshCloseReason::Failed)?;
            if taken == 0 {
                break;
            }
            streams.consume(self.stream, taken);
            total += taken;
            self.last_received = cx.now;
            self.is_pinged = false;
            event.into_iter().for_each(|event| self.on_event(event, cx));
        }
        Ok(total > 0)
    }

    fn write(&mut self, streams: &mut dyn Streams) -> bool {
        let count = match self.connection.output() {
            [] => 0,
            bytes => streams.write(self.stream, bytes),
        };
        self.connection.on_sent(count);
        count > 0
    }

    pub(super) fn on_outcome(&mut self, outcome: Option<CryptoResult>) -> Option<Event> {
        match outcome.map(|it| self.connection.on_outcome(it)) {
            None => self.close_reason = Some(SshCloseReason::Full),
            Some(Ok(event)) => return event,
            Some(Err(error)) => self.close_reason = Some(SshCloseReason::Failed(error)),
        }
        None
    }

    /// Returns 1 if the client is logged in and not about to be disconnected, and 0 otherwise.
    pub(super) fn login_count(&self) -> usize {
        usize::from(self.key.is_some() && self.close_reason.is_none())
    }

    /// Returns the number of sessions that were admitted and have not ended.
    pub(super) fn session_count(&self) -> usize {
        let is_running =
            |it: &&SessionChannel| it.is_admitted && it.pipe.borrow().verdict.is_none();
        self.channels.iter().filter(is_running).count()
    }

    pub(super) fn on_event(&mut self, event: Event, cx: &mut SshStepContext<'_>) {
        match event {
            Event::LoggedIn(key) => {
                self.key = Some(key);
                self.caller = cx.caller_of(&key).unwrap_or(self.caller);
                cx.counters.logins += 1;
                cx.notices.push(SshNotice::LoggedIn(
                    self.peer,
                    key,
                    self.caller.subject,
                    self.number,
                ));
            }
            Event::Refused(key) => {
                self.first_refused.get_or_insert(key);
                cx.counters.keys_refused += 1;
                cx.notices.push(SshNotice::Refused(self.peer));
            }
            Event::Rekeyed => cx.counters.rekeys += 1,
            Event::Started(channel, program, size) => {
                let session = SessionChannel::new(channel, &program, cx.now);
                session.pipe.borrow_mut().size = size.and_then(usable_terminal_size);
                cx.notices.push(SshNotice::Started(
                    session.pipe.clone(),
                    self.caller,
                    program,
                    size.is_some(),
                ));
                self.channels.push(session);
            }
            Event::Resized(channel, size) => self.with_channel(channel, |session| {
                session.pipe.borrow_mut().size = usable_terminal_size(size)
            }),
            Event::Data(channel, bytes) => {
                self.with_channel(channel, |session| session.on_data(&bytes))
            }
            Event::InputEnded(channel) => self.with_channel(channel, |session| {
                session.pipe.borrow_mut().has_input_ended = true
            }),
            Event::Closed(channel) => self.channels.retain(|it| it.channel != channel),
        }
    }

    fn with_channel(&mut self, channel: u32, change: impl FnOnce(&mut SessionChannel)) {
        if let Some(session) = self.channels.iter_mut().find(|it| it.channel == channel) {
            change(session);
            session.pipe.borrow().notify();
        }
    }

    pub(super) fn close(
        &mut self,
        reason: SshCloseReason,
        streams: &mut dyn Streams,
        cx: &mut SshStepContext<'_>,
    ) {
        if let (None, Some(key)) = (self.key, self.first_refused) {
            cx.notices.push(SshNotice::LoginAbandoned(self.peer, key));
        }

        let counters = &mut *cx.counters;
        match reason {
            SshCloseReason::PeerClosed | SshCloseReason::Failed(SshError::Disconnected) => {}
            SshCloseReason::Failed(error) => {
                counters.protocol_errors += 1;
                cx.notices.push(SshNotice::Failed(self.peer, error));
                self.connection.fail(error);
            }
            SshCloseReason::TimedOut => {
                counters.timed_out += 1;
                self.connection.disconnect("timed out");
            }
            SshCloseReason::Displaced => {
                counters.evicted += 1;
                self.connection
                    .disconnect("too many clients are logging in");
            }
            SshCloseReason::Full => {
                counters.refused += 1;
                self.connection
                    .disconnect("too many connections; try again later");
            }
            SshCloseReason::Evicted => {
                counters.evicted += 1;
                self.connection.disconnect(
                    "disconnected to free a session for another key; yours had the most sessions",
                );
            }
            SshCloseReason::KeyRemoved => self
                .connection
                .disconnect("the key was removed, or its user has changed"),
            // Send no disconnect message, which would replace the sessions' exit status. The client disconnects once
            // its sessions have ended.
            SshCloseReason::PowerOff => {}
        }

        self.write(streams);
        streams.finish(self.stream);
        streams.release(self.stream);
    }
}

impl SessionChannel {
    fn new(channel: u32, program: &Program, now: Instant) -> Self {
        Self {
            pipe: SharedPipe::default(),
            kind: match program {
                Program::Shell => "shell",
                Program::Command(line) if is_dial_stdio(line) => "docker",
                Program::Command(_) => "command",
                Program::Sftp => "sftp",
            },
            channel,
            is_admitted: false,
            unconsumed: 0,
            last_progress: now,
        }
    }

    fn on_data(&mut self, bytes: &[u8]) {
        let mut pipe = self.pipe.borrow_mut();
        pipe.counts.received_bytes += bytes.len() as u64;
        // Discard input for an ended or rejected session, whose buffer no longer counts towards any limit.
        if pipe.verdict.is_none() {
            pipe.input.extend(bytes);
            self.unconsumed += bytes.len();
        }
    }

    fn deadline(&self) -> Option<Instant> {
        self.pipe
            .borrow()
            .is_holding
            .then_some(self.last_progress + STALL_TIMEOUT)
    }

    /// Advances the session. Returns whether any progress was made, or `None` once the session has ended.
    fn step(&mut self, connection: &mut Connection, cx: &mut SshStepContext<'_>) -> Option<bool> {
        let is_stalled = self.deadline().is_some_and(|at| cx.now >= at);
        let pipe = &mut *self.pipe.borrow_mut();
        if pipe.verdict.is_some() {
            pipe.input = Default::default();
        }

        let consumed = self.unconsumed.saturating_sub(pipe.input.len());
        self.unconsumed -= consumed;
        connection.on_consumed(self.channel, consumed);

        let mut sent = 0;
        for (stream, queue) in [
            (ChannelStream::Errors, &mut pipe.errors),
            (ChannelStream::Output, &mut pipe.output),
        ] {
            let count = connection.write(self.channel, stream, queue.as_slices().0);
            queue.drain(..count);
            sent += count;
        }
        pipe.counts.sent_bytes += sent as u64;

        let has_progressed = consumed + sent > 0;
        if has_progressed || !pipe.is_holding {
            self.last_progress = cx.now;
        }
        if sent > 0 {
            pipe.notify();
        }

        let verdict = match pipe.verdict {
            Some(verdict) if pipe.output.is_empty() && pipe.errors.is_empty() => verdict,
            None if cx.is_powering_off => Verdict::Failed,
            _ if is_stalled && !has_progressed => {
                cx.counters.timed_out += 1;
                Verdict::Failed
            }
            _ => return Some(has_progressed),
        };
        connection.exit_channel(self.channel, exit_status(verdict));
        None
    }
}

impl Drop for SessionChannel {
    fn drop(&mut self) {
        let mut pipe = self.pipe.borrow_mut();
        pipe.is_disconnected = true;
        pipe.notify();
    }
}

/// Rejects a session before it starts.
pub(super) fn refuse_session(pipe: &SharedPipe, reason: &str) {
    let mut pipe = pipe.borrow_mut();
    pipe.errors
        .extend(format!("error: {reason}\r\n").as_bytes());
    pipe.verdict = Some(Verdict::Failed);
}

/// Converts a verdict to an exit status, following the conventions of the POSIX shell.
const fn exit_status(verdict: Verdict) -> u32 {
    match verdict {
        Verdict::Succeeded => 0,
        Verdict::Failed | Verdict::Unavailable => 1,
        Verdict::Malformed => 2,
        Verdict::Forbidden | Verdict::NotReadOnly => 126,
        Verdict::Unknown => 127,
    }
}

/// Restricts the size to the range that the line editor accepts.
fn usable_terminal_size(size: PtySize) -> Option<(u16, u16)> {
    let [columns, rows] = [size.columns, size.rows].map(|it| it.min(1000) as u16);
    (columns >= 10 && rows >= 2).then_some((columns, rows))
}
