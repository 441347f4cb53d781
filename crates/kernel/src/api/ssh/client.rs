//! One SSH client: moves bytes between its stream and its sessions.

use super::SshCounters;
use crate::subsystem::SharedPipe;
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::IpAddr;
use rayos_base::time::{Duration, Instant};
use rayos_base::verdict::Verdict;
use rayos_socket::stream::{StreamId, StreamState, Streams};
use rayos_ssh::{Connection, Event, Fingerprint, Outcome, Program, Size, SshError, Stream};

/// Long enough to type a key's passphrase.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(60);
/// An idle client gets a keepalive after this long, and is dropped after `KEEPALIVE_TIMEOUT`.
const PING_AFTER: Duration = Duration::from_secs(60);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(180);
/// How long a transfer may hold a file open without progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
const READS_PER_STEP: usize = 16;
const READ_BYTES_PER_STEP: usize = 32 * 1024;

/// State shared by all clients during one step.
pub struct SshStepContext<'a> {
    pub now: Instant,
    pub is_authorized: &'a dyn Fn(&Fingerprint) -> bool,
    pub has_keys: bool,
    pub has_spare_memory: bool,
    pub is_powering_off: bool,
    pub counters: &'a mut SshCounters,
    pub notices: &'a mut Vec<SshNotice>,
}

pub enum SshNotice {
    LoggedIn(IpAddr, Fingerprint),
    Refused(IpAddr),
    /// The client left without logging in; holds its first rejected key.
    LoginAbandoned(IpAddr, Fingerprint),
    Failed(IpAddr, SshError),
    /// A session started; the flag says whether it has a terminal.
    Started(SharedPipe, Program, bool),
    Line(Fingerprint, String),
}

/// Why a connection ends.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum SshCloseReason {
    PeerClosed,
    Failed(SshError),
    TimedOut,
    Displaced,
    Full,
    /// The client's key has the most sessions, and another key needs one.
    Evicted,
    KeyRemoved,
    PowerOff,
}

pub struct SshClient {
    pub number: u64,
    pub peer: IpAddr,
    pub connection: Box<Connection>,
    /// The client's key, once it has logged in.
    pub key: Option<Fingerprint>,
    first_refused: Option<Fingerprint>,
    pub channels: Vec<SessionChannel>,
    pub connected_at: Instant,
    stream: StreamId,
    pub last_received: Instant,
    is_pinged: bool,
    /// If set, the connection is closed in the next step.
    pub close_reason: Option<SshCloseReason>,
}

/// A channel whose program was started.
pub struct SessionChannel {
    pub pipe: SharedPipe,
    pub kind: &'static str,
    pub is_admitted: bool,
    channel: u32,
    /// Input bytes still counted against the window.
    unconsumed: usize,
    /// When data last moved; reset on every step while no file is open.
    last_progress: Instant,
}

impl SshClient {
    pub fn new(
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
            first_refused: None,
            channels: Vec::new(),
            connected_at: now,
            stream,
            last_received: now,
            is_pinged: false,
            close_reason: None,
        }
    }

    pub fn deadline(&self) -> Instant {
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

    /// Returns whether any progress was made.
    pub fn step(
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
                .extend(lines.map(|line| SshNotice::Line(key, line)));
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
        if !cx.has_keys || self.key.is_some_and(|key| !(cx.is_authorized)(&key)) {
            return Err(SshCloseReason::KeyRemoved);
        }
        if cx.now >= self.own_deadline() {
            if self.key.is_none() || self.is_pinged {
                return Err(SshCloseReason::TimedOut);
            }
            self.is_pinged = true;
            self.connection.ping();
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
                .receive(bytes, cx.is_authorized)
                .map_err(SshCloseReason::Failed)?;
            if taken == 0 {
                break;
            }
            streams.consume(self.stream, taken);
            total += taken;
            (self.last_received, self.is_pinged) = (cx.now, false);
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

    pub fn on_outcome(&mut self, outcome: Option<Outcome>) -> Option<Event> {
        match outcome.map(|it| self.connection.on_outcome(it)) {
            None => self.close_reason = Some(SshCloseReason::Full),
            Some(Ok(event)) => return event,
            Some(Err(error)) => self.close_reason = Some(SshCloseReason::Failed(error)),
        }
        None
    }

    /// 1 if the client is logged in and not about to be closed, else 0.
    pub fn logins(&self) -> usize {
        usize::from(self.key.is_some() && self.close_reason.is_none())
    }

    /// Sessions that were admitted and have not ended.
    pub fn sessions(&self) -> usize {
        let is_running =
            |it: &&SessionChannel| it.is_admitted && it.pipe.borrow().verdict.is_none();
        self.channels.iter().filter(is_running).count()
    }

    pub fn on_event(&mut self, event: Event, cx: &mut SshStepContext<'_>) {
        match event {
            Event::LoggedIn(key) => {
                self.key = Some(key);
                cx.counters.logins += 1;
                cx.notices.push(SshNotice::LoggedIn(self.peer, key));
            }
            Event::Refused(key) => {
                self.first_refused.get_or_insert(key);
                cx.counters.keys_refused += 1;
                cx.notices.push(SshNotice::Refused(self.peer));
            }
            Event::Rekeyed => cx.counters.rekeys += 1,
            Event::Started(channel, program, size) => {
                let session = SessionChannel::new(channel, &program, cx.now);
                session.pipe.borrow_mut().size = size.and_then(usable);
                cx.notices.push(SshNotice::Started(
                    session.pipe.clone(),
                    program,
                    size.is_some(),
                ));
                self.channels.push(session);
            }
            Event::Resized(channel, size) => self.with_channel(channel, |session| {
                session.pipe.borrow_mut().size = usable(size)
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

    pub fn close(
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
                counters.displaced += 1;
                self.connection
                    .disconnect("too many clients are logging in");
            }
            SshCloseReason::Full => {
                counters.refused += 1;
                self.connection
                    .disconnect("too many connections; try again later");
            }
            SshCloseReason::Evicted => {
                counters.displaced += 1;
                self.connection
                    .disconnect("another key needs a session, and yours has the most");
            }
            SshCloseReason::KeyRemoved => self.connection.disconnect("the key was removed"),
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

    /// Returns whether any progress was made; `None` once the session has ended.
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
            (Stream::Errors, &mut pipe.errors),
            (Stream::Output, &mut pipe.output),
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
        connection.exit(self.channel, exit_status(verdict));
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
pub fn refuse(pipe: &SharedPipe, reason: &str) {
    let mut pipe = pipe.borrow_mut();
    pipe.errors
        .extend(format!("error: {reason}\r\n").as_bytes());
    pipe.verdict = Some(Verdict::Failed);
}

/// Exit statuses follow the POSIX shell.
const fn exit_status(verdict: Verdict) -> u32 {
    match verdict {
        Verdict::Succeeded => 0,
        Verdict::Failed => 1,
        Verdict::Malformed => 2,
        Verdict::Forbidden | Verdict::NotReadOnly => 126,
        Verdict::Unknown => 127,
    }
}

/// Restricts the size to the range that the line editor accepts.
fn usable(size: Size) -> Option<(u16, u16)> {
    let [columns, rows] = [size.columns, size.rows].map(|it| it.min(1000) as u16);
    (columns >= 10 && rows >= 2).then_some((columns, rows))
}
