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

/// Time enough to type the passphrase of a key.
const LOGIN_WITHIN: Duration = Duration::from_secs(60);
/// A silent client is asked for a sign of life after the first, and given up after the second.
const PING_AFTER: Duration = Duration::from_secs(60);
const ANSWER_WITHIN: Duration = Duration::from_secs(180);
/// For a transfer that has a file open, and does nothing with it.
const STALL_LIMIT: Duration = Duration::from_secs(60);
const READS_A_STEP: usize = 16;
const READ_BYTES_A_STEP: usize = 32 * 1024;

/// What a step is handed.
pub struct Turn<'a> {
    pub now: Instant,
    pub is_authorized: &'a dyn Fn(&Fingerprint) -> bool,
    pub has_keys: bool,
    pub has_spare_memory: bool,
    pub is_powering_off: bool,
    pub counters: &'a mut SshCounters,
    pub notices: &'a mut Vec<Notice>,
}

pub enum Notice {
    LoggedIn(IpAddr, Fingerprint),
    Refused(IpAddr),
    /// It has left without logging in; with the first key that was refused.
    GaveUp(IpAddr, Fingerprint),
    Failed(IpAddr, SshError),
    /// With whether it has a terminal.
    Started(SharedPipe, Program, bool),
    Line(Fingerprint, String),
}

/// Why a connection ends.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum End {
    Left,
    Failed(SshError),
    TimedOut,
    Displaced,
    Full,
    /// Its key has the most sessions, and another key needs one.
    Evicted,
    KeyRemoved,
    PowerOff,
}

pub struct Client {
    pub number: u64,
    pub peer: IpAddr,
    pub connection: Box<Connection>,
    /// Once it has logged in.
    pub key: Option<Fingerprint>,
    first_refused: Option<Fingerprint>,
    pub seats: Vec<Seat>,
    pub since: Instant,
    stream: StreamId,
    pub heard: Instant,
    is_pinged: bool,
    /// It is closed in its next step.
    pub end: Option<End>,
}

/// A channel whose program was started.
pub struct Seat {
    pub pipe: SharedPipe,
    pub kind: &'static str,
    pub is_admitted: bool,
    channel: u32,
    /// Bytes of input that the window still counts.
    unconsumed: usize,
    /// When a byte last moved, or it last held nothing.
    moved: Instant,
}

impl Client {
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
            seats: Vec::new(),
            since: now,
            stream,
            heard: now,
            is_pinged: false,
            end: None,
        }
    }

    pub fn deadline(&self) -> Instant {
        let stalls = self.seats.iter().filter_map(Seat::deadline);
        stalls.fold(self.own_deadline(), Instant::min)
    }

    fn own_deadline(&self) -> Instant {
        match (self.key, self.is_pinged) {
            (None, _) => self.since + LOGIN_WITHIN,
            (Some(_), false) => self.heard + PING_AFTER,
            (Some(_), true) => self.heard + ANSWER_WITHIN,
        }
    }

    /// Says whether something has moved.
    pub fn step(&mut self, streams: &mut dyn Streams, turn: &mut Turn<'_>) -> Result<bool, End> {
        if let Some(key) = self.key {
            let lines = self
                .seats
                .iter()
                .filter_map(|it| it.pipe.borrow_mut().begun.take());
            turn.notices
                .extend(lines.map(|line| Notice::Line(key, line)));
        }
        self.check(streams, turn)?;
        let mut has_moved = self.read(streams, turn)?;
        self.seats.retain_mut(|seat| {
            let stepped = seat.step(&mut self.connection, turn);
            has_moved |= stepped != Some(false);
            stepped.is_some()
        });
        has_moved |= self.write(streams);
        if turn.is_powering_off && !self.connection.has_channels() {
            return Err(End::PowerOff);
        }
        Ok(has_moved)
    }

    fn check(&mut self, streams: &dyn Streams, turn: &Turn<'_>) -> Result<(), End> {
        self.end.map_or(Ok(()), Err)?;
        match streams.state(self.stream) {
            StreamState::Gone => return Err(End::Left),
            StreamState::Ended if streams.readable(self.stream).is_empty() => {
                return Err(End::Left);
            }
            _ => {}
        }
        if !turn.has_keys || self.key.is_some_and(|key| !(turn.is_authorized)(&key)) {
            return Err(End::KeyRemoved);
        }
        if turn.now >= self.own_deadline() {
            if self.key.is_none() || self.is_pinged {
                return Err(End::TimedOut);
            }
            self.is_pinged = true;
            self.connection.ping();
        }
        Ok(())
    }

    fn read(&mut self, streams: &mut dyn Streams, turn: &mut Turn<'_>) -> Result<bool, End> {
        let mut total = 0;
        for _ in 0..READS_A_STEP {
            let bytes = streams.readable(self.stream);
            if bytes.is_empty() || total >= READ_BYTES_A_STEP {
                break;
            }
            let (taken, event) = self
                .connection
                .receive(bytes, turn.is_authorized)
                .map_err(End::Failed)?;
            if taken == 0 {
                break;
            }
            streams.consume(self.stream, taken);
            total += taken;
            (self.heard, self.is_pinged) = (turn.now, false);
            event
                .into_iter()
                .for_each(|event| self.on_event(event, turn));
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
            None => self.end = Some(End::Full),
            Some(Ok(event)) => return event,
            Some(Err(error)) => self.end = Some(End::Failed(error)),
        }
        None
    }

    /// One if it is logged in and not about to be closed.
    pub fn logins(&self) -> usize {
        usize::from(self.key.is_some() && self.end.is_none())
    }

    /// Sessions that were admitted and have not ended.
    pub fn sessions(&self) -> usize {
        let is_running = |it: &&Seat| it.is_admitted && it.pipe.borrow().verdict.is_none();
        self.seats.iter().filter(is_running).count()
    }

    pub fn on_event(&mut self, event: Event, turn: &mut Turn<'_>) {
        match event {
            Event::LoggedIn(key) => {
                self.key = Some(key);
                turn.counters.logins += 1;
                turn.notices.push(Notice::LoggedIn(self.peer, key));
            }
            Event::Refused(key) => {
                self.first_refused.get_or_insert(key);
                turn.counters.keys_refused += 1;
                turn.notices.push(Notice::Refused(self.peer));
            }
            Event::Rekeyed => turn.counters.rekeys += 1,
            Event::Started(channel, program, size) => {
                let seat = Seat::new(channel, &program, turn.now);
                seat.pipe.borrow_mut().size = size.and_then(usable);
                turn.notices
                    .push(Notice::Started(seat.pipe.clone(), program, size.is_some()));
                self.seats.push(seat);
            }
            Event::Resized(channel, size) => {
                self.at(channel, |seat| seat.pipe.borrow_mut().size = usable(size))
            }
            Event::Data(channel, bytes) => self.at(channel, |seat| seat.on_data(&bytes)),
            Event::InputEnded(channel) => self.at(channel, |seat| {
                seat.pipe.borrow_mut().has_input_ended = true
            }),
            Event::Closed(channel) => self.seats.retain(|it| it.channel != channel),
        }
    }

    fn at(&mut self, channel: u32, change: impl FnOnce(&mut Seat)) {
        if let Some(seat) = self.seats.iter_mut().find(|it| it.channel == channel) {
            change(seat);
            seat.pipe.borrow().ring();
        }
    }

    pub fn close(&mut self, end: End, streams: &mut dyn Streams, turn: &mut Turn<'_>) {
        if let (None, Some(key)) = (self.key, self.first_refused) {
            turn.notices.push(Notice::GaveUp(self.peer, key));
        }
        let counters = &mut *turn.counters;
        match end {
            End::Left | End::Failed(SshError::Disconnected) => {}
            End::Failed(error) => {
                counters.protocol_errors += 1;
                turn.notices.push(Notice::Failed(self.peer, error));
                self.connection.fail(error);
            }
            End::TimedOut => {
                counters.timed_out += 1;
                self.connection.disconnect("timed out");
            }
            End::Displaced => {
                counters.displaced += 1;
                self.connection
                    .disconnect("too many clients are logging in");
            }
            End::Full => {
                counters.refused += 1;
                self.connection
                    .disconnect("too many connections; try again later");
            }
            End::Evicted => {
                counters.displaced += 1;
                self.connection
                    .disconnect("another key needs a session, and yours has the most");
            }
            End::KeyRemoved => self.connection.disconnect("the key was removed"),
            // A client whose sessions have ended leaves by itself; a message would replace their exit status.
            End::PowerOff => {}
        }
        self.write(streams);
        streams.finish(self.stream);
        streams.release(self.stream);
    }
}

impl Seat {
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
            moved: now,
        }
    }

    fn on_data(&mut self, bytes: &[u8]) {
        let mut pipe = self.pipe.borrow_mut();
        pipe.counts.received_bytes += bytes.len() as u64;
        // A session that has ended or was refused counts for no limit, so it must not grow.
        if pipe.verdict.is_none() {
            pipe.input.extend(bytes);
            self.unconsumed += bytes.len();
        }
    }

    fn deadline(&self) -> Option<Instant> {
        self.pipe
            .borrow()
            .is_holding
            .then_some(self.moved + STALL_LIMIT)
    }

    /// Says whether something has moved; `None` once it has ended.
    fn step(&mut self, connection: &mut Connection, turn: &mut Turn<'_>) -> Option<bool> {
        let is_stalled = self.deadline().is_some_and(|at| turn.now >= at);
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
        let has_moved = consumed + sent > 0;
        if has_moved || !pipe.is_holding {
            self.moved = turn.now;
        }
        if sent > 0 {
            pipe.ring();
        }
        let verdict = match pipe.verdict {
            Some(verdict) if pipe.output.is_empty() && pipe.errors.is_empty() => verdict,
            None if turn.is_powering_off => Verdict::Failed,
            _ if is_stalled && !has_moved => {
                turn.counters.timed_out += 1;
                Verdict::Failed
            }
            _ => return Some(has_moved),
        };
        connection.exit(self.channel, exit_status(verdict));
        None
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        let mut pipe = self.pipe.borrow_mut();
        pipe.is_gone = true;
        pipe.ring();
    }
}

/// Ends a session that has not begun.
pub fn refuse(pipe: &SharedPipe, reason: &str) {
    let mut pipe = pipe.borrow_mut();
    pipe.errors
        .extend(format!("error: {reason}\r\n").as_bytes());
    pipe.verdict = Some(Verdict::Failed);
}

/// As a POSIX shell has them.
const fn exit_status(verdict: Verdict) -> u32 {
    match verdict {
        Verdict::Succeeded => 0,
        Verdict::Failed => 1,
        Verdict::Malformed => 2,
        Verdict::Forbidden | Verdict::NotALook => 126,
        Verdict::Unknown => 127,
    }
}

/// The sizes that the line editor takes from a terminal, too.
fn usable(size: Size) -> Option<(u16, u16)> {
    let [columns, rows] = [size.columns, size.rows].map(|it| it.min(1000) as u16);
    (columns >= 10 && rows >= 2).then_some((columns, rows))
}
