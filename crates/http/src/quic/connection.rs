//! One connection: its handshake, its timers and its end.

use super::frame::Fault;
use super::parameters::Parameters;
use super::recovery::Pace;
use super::space::{Control, Space};
use super::streams::{BUFFER_FIRST, ONE_WAY_WINDOW, StreamTable};
use super::wire::{ConnectionId, NUMBER_MAX};
use super::{Path, Shared};
use crate::http2::memory::Account;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use rayos_base::time::{Duration, Instant};
use rayos_socket::packet::Endpoint;
use rayos_tls::Config;
use rayos_tls::quic::{Alert, Handshake, KeyPair, Level, Progress};

pub const LEVELS: [Level; 3] = [Level::Initial, Level::Handshake, Level::Application];
/// What a connection takes for itself, and in addition until its handshake is done.
pub const CONNECTION_BYTES: usize = 24 * 1024;
pub const HANDSHAKE_BYTES: usize = 64 * 1024;
/// Streams with one direction that a peer may have open; HTTP/3 needs three.
const ONE_WAY_STREAMS: u64 = 8;
/// Without a packet from the peer. It is also the time for a handshake.
const IDLE_TIME: Duration = Duration::from_secs(30);
/// Without a request, whatever else the peer sends.
const UNUSED_TIME: Duration = Duration::from_secs(60);

/// The next step of a handshake, for a worker.
pub struct Job(Box<Handshake>, Vec<u8>);
pub type Computed = Result<(Box<Handshake>, Progress), Alert>;

impl Job {
    pub fn run(mut self, config: &Config) -> Computed {
        let progress = self.0.advance(config, &self.1)?;
        Ok((self.0, progress))
    }
}

pub(super) struct End {
    pub reason: &'static str,
    /// What the peer is told, and whether the code is one of the application.
    pub close: Option<(u64, bool)>,
    pub owes_close: bool,
    /// Datagrams that have arrived since.
    pub arrivals: u32,
    pub until: Instant,
}

/// An id under which the peer takes packets.
#[derive(Clone, Copy)]
pub(super) struct PeerId {
    pub id: ConnectionId,
    pub reset_token: Option<[u8; 16]>,
}

pub struct Connection {
    pub is_client: bool,
    pub path: Path,
    /// The last address at which the peer has shown that it gets packets; only this one may be trusted.
    pub proven_remote: Endpoint,
    pub streams: StreamTable,
    /// Requests that the layer above holds. While there are any, the connection is kept alive, and kept after its end.
    pub users: usize,
    pub used_at: Instant,
    pub(super) local_id: ConnectionId,
    /// Where the client sent its first packet, and where a Retry sent it.
    pub(super) original_id: ConnectionId,
    pub(super) retry_id: Option<ConnectionId>,
    pub(super) token: Vec<u8>,
    /// By their sequence numbers; the first one is in use. Empty until the peer has been heard.
    pub(super) peer_ids: BTreeMap<u64, PeerId>,
    pub(super) retired_below: u64,
    pub(super) peer: Parameters,
    pub(super) spaces: [Space; 3],
    /// `None` while a worker has it, and afterwards.
    handshake: Option<Box<Handshake>>,
    unused_keys: Option<KeyPair>,
    /// Packets that came before their keys.
    pub(super) early: Vec<Vec<u8>>,
    pub(super) is_confirmed: bool,
    /// What may be sent to an address that is not validated yet (RFC 9000, 8).
    pub(super) allowance: Option<usize>,
    pub(super) challenge: Option<[u8; 8]>,
    pub(super) response: Option<[u8; 8]>,
    pub(super) pace: Pace,
    pub(super) in_flight: usize,
    /// Probe timeouts in a row.
    pub(super) timeouts: u32,
    pub(super) forgeries: u64,
    /// The last packet that must be acknowledged.
    pub(super) sent_at: Option<Instant>,
    pub(super) heard_at: Instant,
    pub(super) has_pinged: bool,
    pub(super) end: Option<End>,
    /// Beside what the streams have taken.
    pub(super) charged: usize,
}

impl Connection {
    /// `own` has our ids, and the number of requests that the peer may send at once. A client has a `server_name`.
    pub(super) fn new(
        now: Instant,
        (path, account): (Path, Account),
        mut own: Parameters,
        server_name: Option<Box<str>>,
    ) -> Self {
        let is_client = server_name.is_some();
        let original_id = own.original_id.unwrap_or_default();
        own.original_id.take_if(|_| is_client);
        own.idle_ms = IDLE_TIME.as_millis();
        own.max_data = NUMBER_MAX;
        own.windows = [BUFFER_FIRST, BUFFER_FIRST, ONE_WAY_WINDOW].map(|it| it as u64);
        own.streams[1] = ONE_WAY_STREAMS;
        let mut spaces = <[Space; 3]>::default();
        spaces[0].keys = Some(KeyPair::initial(
            &own.retry_id.unwrap_or(original_id),
            is_client,
        ));
        Self {
            is_client,
            path,
            proven_remote: path.remote,
            streams: StreamTable::new(is_client, own.streams, account),
            users: 0,
            used_at: now,
            local_id: own.source_id.unwrap_or_default(),
            original_id,
            retry_id: own.retry_id,
            token: Vec::new(),
            peer_ids: BTreeMap::new(),
            retired_below: 0,
            peer: Parameters::DEFAULT,
            spaces,
            handshake: Some(Box::new(Handshake::new(server_name, own.emit()))),
            unused_keys: None,
            early: Vec::new(),
            is_confirmed: false,
            allowance: (!is_client && own.retry_id.is_none()).then_some(0),
            challenge: None,
            response: None,
            pace: Pace::new(),
            in_flight: 0,
            timeouts: 0,
            forgeries: 0,
            sent_at: None,
            heard_at: now,
            has_pinged: false,
            end: None,
            charged: CONNECTION_BYTES + HANDSHAKE_BYTES,
        }
    }

    pub const fn is_established(&self) -> bool {
        self.spaces[Level::Application as usize].keys.is_some()
    }

    /// Why it is over.
    pub fn failure(&self) -> Option<&'static str> {
        self.end.as_ref().map(|it| it.reason)
    }

    /// The id that the client's Initial packets go to until the server has answered.
    pub(super) fn first_id(&self) -> ConnectionId {
        self.retry_id.unwrap_or(self.original_id)
    }

    pub(super) fn has_job(&self) -> bool {
        self.handshake.as_ref().is_some_and(|it| {
            let is_new = self.is_client
                && self.spaces[0].outbox.written() == 0
                && it.level() == Level::Initial;
            is_new || !self.spaces[it.level() as usize].inbox.readable().is_empty()
        })
    }

    pub(super) fn take_job(&mut self) -> Option<Job> {
        let has_job = self.has_job();
        let handshake = self.handshake.take_if(|_| has_job)?;
        let (inbox, mut bytes) = (
            &mut self.spaces[handshake.level() as usize].inbox,
            Vec::new(),
        );
        while let count @ 1.. = inbox.readable().len() {
            bytes.extend_from_slice(inbox.readable());
            inbox.consume(count);
        }
        Some(Job(handshake, bytes))
    }

    pub(super) fn on_computed(
        &mut self,
        computed: Result<(Box<Handshake>, Progress), Fault>,
        shared: &mut Shared,
    ) {
        if self.end.is_some() {
            return;
        }
        match computed
            .and_then(|(handshake, progress)| self.on_progress(handshake, progress, shared))
        {
            Ok(()) => {
                for mut packet in core::mem::take(&mut self.early) {
                    self.receive_packets(self.path, &mut packet, shared);
                }
            }
            Err(fault) => self.fail(fault, shared),
        }
    }

    fn on_progress(
        &mut self,
        handshake: Box<Handshake>,
        progress: Progress,
        shared: &mut Shared,
    ) -> Result<(), Fault> {
        for (space, bytes) in self.spaces.iter_mut().zip(&progress.outgoing) {
            space.outbox.write(bytes);
        }
        if progress.handshake_keys.is_some() {
            self.spaces[Level::Handshake as usize].keys = progress.handshake_keys;
        }
        self.unused_keys = progress.application_keys.or(self.unused_keys.take());
        if let Some(bytes) = progress.peer_parameters {
            self.on_parameters(&bytes).ok_or(Fault::PARAMETERS)?;
        }
        if !progress.is_complete {
            self.handshake = Some(handshake);
            return Ok(());
        }
        let space = &mut self.spaces[Level::Application as usize];
        space.keys = self.unused_keys.take();
        space.start_updates();
        shared.counters.handshakes += 1;
        shared
            .memory
            .give_back(self.streams.account, HANDSHAKE_BYTES);
        self.charged -= HANDSHAKE_BYTES;
        if !self.is_client {
            self.streams.controls.insert(Control::HandshakeDone);
            self.confirm();
        }
        Ok(())
    }

    /// The ids in them prove that nobody has changed those in the first packets (RFC 9000, 7.3).
    fn on_parameters(&mut self, bytes: &[u8]) -> Option<()> {
        self.peer = Parameters::parse(bytes, self.is_client)?;
        self.streams.on_parameters(&self.peer);
        let first = self.peer_ids.get_mut(&0)?;
        first.reset_token = self.peer.reset_token;
        let has_our_ids =
            (self.peer.original_id, self.peer.retry_id) == (Some(self.original_id), self.retry_id);
        (self.peer.source_id == Some(first.id) && (has_our_ids || !self.is_client)).then_some(())
    }

    pub(super) fn confirm(&mut self) {
        self.is_confirmed = true;
        self.discard(Level::Handshake);
    }

    pub(super) fn discard(&mut self, level: Level) {
        if self.spaces[level as usize].keys.is_some() {
            let space = core::mem::take(&mut self.spaces[level as usize]);
            self.in_flight -= space.sent.values().map(|it| it.bytes).sum::<usize>();
            self.timeouts = 0;
        }
    }

    /// Ends it with a code of the application.
    pub fn close(&mut self, Fault(code, reason): Fault, shared: &Shared) {
        self.stop(reason, Some((code, true)), shared);
    }

    pub(super) fn fail(&mut self, Fault(code, reason): Fault, shared: &mut Shared) {
        shared.counters.errors += 1;
        shared.last_failure = Some((self.path.remote, reason));
        self.stop(reason, Some((code, false)), shared);
    }

    /// It stays for a while, so that late packets start nothing new (RFC 9000, 10.2).
    pub(super) fn stop(
        &mut self,
        reason: &'static str,
        close: Option<(u64, bool)>,
        shared: &Shared,
    ) {
        let until = shared.now + self.three_probes().min(IDLE_TIME);
        let (owes_close, arrivals) = (true, 0);
        self.end.get_or_insert(End {
            reason,
            close,
            owes_close,
            arrivals,
            until,
        });
        self.handshake = None;
    }

    fn three_probes(&self) -> Duration {
        Duration::from_nanos(3 * self.patience(Level::Application).as_nanos())
    }

    fn idle_time(&self) -> Duration {
        let wanted = Some(self.peer.idle_ms)
            .filter(|it| *it > 0)
            .map(Duration::from_millis);
        wanted
            .unwrap_or(IDLE_TIME)
            .max(self.three_probes())
            .min(IDLE_TIME)
    }

    fn idle_at(&self) -> Instant {
        match self.is_established() {
            true => self.heard_at + self.idle_time(),
            false => self.used_at + IDLE_TIME,
        }
    }

    fn unused_at(&self) -> Option<Instant> {
        (self.users == 0).then(|| self.used_at + UNUSED_TIME)
    }

    /// A request may wait longer for its answer than a connection may be silent.
    fn ping_at(&self) -> Option<Instant> {
        let is_wanted = self.users > 0 && self.is_established() && !self.has_pinged;
        is_wanted.then(|| self.heard_at + Duration::from_nanos(self.idle_time().as_nanos() / 2))
    }

    pub(super) fn on_time(&mut self, shared: &mut Shared) {
        let now = shared.now;
        if self.end.is_some() {
            return;
        }
        if now >= self.idle_at() {
            shared.counters.timed_out += 1;
            return self.stop("connection timed out", None, shared);
        }
        if self.unused_at().is_some_and(|at| now >= at) {
            return self.stop(Fault::UNUSED.1, Some((Fault::UNUSED.0, false)), shared);
        }
        if self.ping_at().is_some_and(|at| now >= at) {
            self.has_pinged = true;
            self.streams.controls.insert(Control::Ping);
        }
        if let Some((_, level)) = self.recovery_deadline().filter(|(at, _)| now >= *at) {
            self.on_recovery_deadline(level, shared);
        }
    }

    /// Asked when it has sent all that it could.
    pub(super) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        if let Some(end) = &self.end {
            return (self.users == 0).then_some(end.until);
        }
        let paced = self.has_unsent().then_some(self.pace.next_at);
        // What is due and was not sent waits for the peer, not for the time.
        let sends = [paced, self.spaces[Level::Application as usize].ack_at]
            .map(|it| it.filter(|at| *at > now));
        let recovery = self.recovery_deadline().map(|(at, _)| at);
        let timers = [
            Some(self.idle_at()),
            self.unused_at(),
            self.ping_at(),
            recovery,
        ];
        sends.into_iter().chain(timers).flatten().min()
    }
}
