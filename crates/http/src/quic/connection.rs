//! One connection: its handshake, its timers and its end.

use super::frame::QuicError;
use super::parameters::TransportParameters;
use super::recovery::Congestion;
use super::space::{ControlFrame, PacketSpace};
use super::streams::{BUFFER_INITIAL, StreamTable, UNI_WINDOW};
use super::wire::{ConnectionId, VARINT_MAX};
use super::{QuicPath, QuicShared};
use crate::http2::memory::PeerAccount;
use alloc::boxed::Box;
use alloc::vec::Vec;
use rayos_base::sorted::SortedMap;
use rayos_base::time::{Duration, Instant};
use rayos_socket::packet::Endpoint;
use rayos_tls::Config;
use rayos_tls::quic::{Alert, EncryptionLevel, Handshake, HandshakeOutput, KeyPair};

pub(crate) const LEVELS: [EncryptionLevel; 3] = [
    EncryptionLevel::Initial,
    EncryptionLevel::Handshake,
    EncryptionLevel::Application,
];
/// Memory charged per connection. `HANDSHAKE_BYTES` is added until the handshake completes.
pub(crate) const CONNECTION_BYTES: usize = 24 * 1024;
pub(crate) const HANDSHAKE_BYTES: usize = 64 * 1024;
/// The maximum number of unidirectional streams that a peer may have open. HTTP/3 needs three.
const UNI_STREAMS_MAX: u64 = 8;
/// Maximum time without a packet from the peer; also the handshake timeout.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest time that a connection may go without a request. Other traffic does not restart this timeout.
const UNUSED_TIMEOUT: Duration = Duration::from_secs(60);

/// The next step of a handshake, to be run on a worker.
pub struct QuicHandshakeJob(Box<Handshake>, Vec<u8>);
pub type QuicHandshakeResult = Result<(Box<Handshake>, HandshakeOutput), Alert>;

impl QuicHandshakeJob {
    pub fn run(mut self, config: &Config) -> QuicHandshakeResult {
        let progress = self.0.advance(config, &self.1)?;
        Ok((self.0, progress))
    }
}

pub(super) struct Closing {
    pub reason: &'static str,
    /// The CONNECTION_CLOSE code, and whether it is an application code.
    pub close: Option<(u64, bool)>,
    pub owes_close: bool,
    /// The number of datagrams received since the connection closed.
    pub arrivals: u32,
    pub until: Instant,
}

/// A connection id issued by the peer.
#[derive(Clone, Copy)]
pub(super) struct PeerId {
    pub id: ConnectionId,
    pub reset_token: Option<[u8; 16]>,
}

pub struct QuicConnection {
    pub is_client: bool,
    pub path: QuicPath,
    /// The peer's most recently validated address, which is the only one that can be trusted.
    pub validated_remote: Endpoint,
    pub streams: StreamTable,
    /// The number of requests that the layer above holds. While there are any, the connection is kept alive, and is not
    /// freed even after closing.
    pub users: usize,
    pub used_at: Instant,
    pub(super) local_id: ConnectionId,
    /// The destination connection id of the client's first packet. After a Retry, the client uses `retry_id` instead.
    pub(super) original_id: ConnectionId,
    pub(super) retry_id: Option<ConnectionId>,
    pub(super) token: Vec<u8>,
    /// The peer's connection ids by sequence number. The id with the lowest number is in use. The map is empty until a
    /// packet arrives.
    pub(super) peer_ids: SortedMap<u64, PeerId>,
    pub(super) retired_below: u64,
    pub(super) peer: TransportParameters,
    pub(super) spaces: [PacketSpace; 3],
    /// The TLS handshake. It is `None` while a worker is running it, and after it completes.
    handshake: Option<Box<Handshake>>,
    pending_keys: Option<KeyPair>,
    /// Packets that arrived before their decryption keys were available.
    pub(super) early_packets: Vec<Vec<u8>>,
    pub(super) is_confirmed: bool,
    /// The number of bytes that may still be sent before the peer's address is validated (RFC 9000, 8).
    pub(super) amplification_credit: Option<usize>,
    pub(super) challenge: Option<[u8; 8]>,
    pub(super) response: Option<[u8; 8]>,
    pub(super) congestion: Congestion,
    pub(super) in_flight: usize,
    /// The number of consecutive probe timeouts.
    pub(super) pto_count: u32,
    pub(super) decrypt_failures: u64,
    /// When the last ack-eliciting packet was sent.
    pub(super) sent_at: Option<Instant>,
    /// When CRYPTO data was last sent in an Initial packet.
    pub(super) hello_sent_at: Instant,
    pub(super) received_at: Instant,
    pub(super) has_pinged: bool,
    pub(super) closing: Option<Closing>,
    /// The memory charged for the connection itself, without its streams.
    pub(super) charged: usize,
}

impl QuicConnection {
    /// Creates a connection, as a client if `server_name` is set. `own` supplies our connection ids and the limit on
    /// the peer's requests.
    pub(super) fn new(
        now: Instant,
        path: QuicPath,
        account: PeerAccount,
        mut own: TransportParameters,
        server_name: Option<Box<str>>,
    ) -> Self {
        let is_client = server_name.is_some();
        let original_id = own.original_id.unwrap_or_default();
        own.original_id.take_if(|_| is_client);
        own.idle_ms = IDLE_TIMEOUT.as_millis();
        own.max_data = VARINT_MAX;
        own.windows = [BUFFER_INITIAL, BUFFER_INITIAL, UNI_WINDOW].map(|it| it as u64);
        own.streams[1] = UNI_STREAMS_MAX;

        let mut spaces = <[PacketSpace; 3]>::default();
        spaces[0].keys = Some(KeyPair::initial(
            &own.retry_id.unwrap_or(original_id),
            is_client,
        ));

        Self {
            is_client,
            path,
            validated_remote: path.remote,
            streams: StreamTable::new(is_client, own.streams, account),
            users: 0,
            used_at: now,
            local_id: own.source_id.unwrap_or_default(),
            original_id,
            retry_id: own.retry_id,
            token: Vec::new(),
            peer_ids: SortedMap::new(),
            retired_below: 0,
            peer: TransportParameters::DEFAULT,
            spaces,
            handshake: Some(Box::new(Handshake::new(server_name, own.emit()))),
            pending_keys: None,
            early_packets: Vec::new(),
            is_confirmed: false,
            amplification_credit: (!is_client && own.retry_id.is_none()).then_some(0),
            challenge: None,
            response: None,
            congestion: Congestion::new(),
            in_flight: 0,
            pto_count: 0,
            decrypt_failures: 0,
            sent_at: None,
            hello_sent_at: now,
            received_at: now,
            has_pinged: false,
            closing: None,
            charged: CONNECTION_BYTES + HANDSHAKE_BYTES,
        }
    }

    pub(crate) const fn is_established(&self) -> bool {
        self.spaces[EncryptionLevel::Application as usize]
            .keys
            .is_some()
    }

    /// Returns why the connection closed, or `None` if it is still open.
    pub fn close_reason(&self) -> Option<&'static str> {
        self.closing.as_ref().map(|it| it.reason)
    }

    /// Returns the destination id that the client puts in its Initial packets until the server replies.
    pub(super) fn first_id(&self) -> ConnectionId {
        self.retry_id.unwrap_or(self.original_id)
    }

    pub(super) fn has_job(&self) -> bool {
        self.handshake.as_ref().is_some_and(|it| {
            let is_new = self.is_client
                && self.spaces[0].crypto_out.written() == 0
                && it.level() == EncryptionLevel::Initial;
            is_new
                || !self.spaces[it.level() as usize]
                    .crypto_in
                    .readable()
                    .is_empty()
        })
    }

    pub(super) fn take_job(&mut self) -> Option<QuicHandshakeJob> {
        let has_job = self.has_job();
        let handshake = self.handshake.take_if(|_| has_job)?;
        let inbox = &mut self.spaces[handshake.level() as usize].crypto_in;
        let mut bytes = Vec::new();
        while let count @ 1.. = inbox.readable().len() {
            bytes.extend_from_slice(inbox.readable());
            inbox.consume(count);
        }
        Some(QuicHandshakeJob(handshake, bytes))
    }

    pub(super) fn on_job_done(
        &mut self,
        result: Result<(Box<Handshake>, HandshakeOutput), QuicError>,
        shared: &mut QuicShared,
    ) {
        if self.closing.is_some() {
            return;
        }
        match result.and_then(|(handshake, progress)| self.on_progress(handshake, progress, shared))
        {
            Ok(()) => {
                for mut packet in core::mem::take(&mut self.early_packets) {
                    self.receive_packets(self.path, &mut packet, shared);
                }
            }
            Err(error) => self.fail(error, shared),
        }
    }

    fn on_progress(
        &mut self,
        handshake: Box<Handshake>,
        progress: HandshakeOutput,
        shared: &mut QuicShared,
    ) -> Result<(), QuicError> {
        for (space, bytes) in self.spaces.iter_mut().zip(&progress.outgoing) {
            space.crypto_out.write(bytes);
        }
        if progress.handshake_keys.is_some() {
            self.spaces[EncryptionLevel::Handshake as usize].keys = progress.handshake_keys;
        }
        self.pending_keys = progress.application_keys.or(self.pending_keys.take());

        if let Some(bytes) = progress.peer_parameters {
            self.on_parameters(&bytes).ok_or(QuicError::PARAMETERS)?;
        }

        if !progress.is_complete {
            self.handshake = Some(handshake);
            return Ok(());
        }

        let space = &mut self.spaces[EncryptionLevel::Application as usize];
        space.keys = self.pending_keys.take();
        space.enable_key_updates();
        shared.counters.handshakes += 1;
        shared.memory.release(self.streams.account, HANDSHAKE_BYTES);
        self.charged -= HANDSHAKE_BYTES;

        if !self.is_client {
            self.streams.controls.insert(ControlFrame::HandshakeDone);
            self.confirm_handshake();
        }
        Ok(())
    }

    /// Applies the peer's parameters, which authenticate the ids of the first packets (RFC 9000, 7.3).
    fn on_parameters(&mut self, bytes: &[u8]) -> Option<()> {
        self.peer = TransportParameters::parse(bytes, self.is_client)?;
        self.streams.on_parameters(&self.peer);
        let first = self.peer_ids.get_mut(&0)?;
        first.reset_token = self.peer.reset_token;
        let has_our_ids =
            (self.peer.original_id, self.peer.retry_id) == (Some(self.original_id), self.retry_id);
        (self.peer.source_id == Some(first.id) && (has_our_ids || !self.is_client)).then_some(())
    }

    pub(super) fn confirm_handshake(&mut self) {
        self.is_confirmed = true;
        self.discard_space(EncryptionLevel::Handshake);
    }

    pub(super) fn discard_space(&mut self, level: EncryptionLevel) {
        if self.spaces[level as usize].keys.is_some() {
            let space = core::mem::take(&mut self.spaces[level as usize]);
            self.in_flight -= space.sent.values().map(|it| it.bytes).sum::<usize>();
            self.pto_count = 0;
        }
    }

    /// Closes the connection with an application error code.
    pub(crate) fn close(&mut self, QuicError(code, reason): QuicError, shared: &QuicShared) {
        self.stop(reason, Some((code, true)), shared);
    }

    pub(super) fn fail(&mut self, QuicError(code, reason): QuicError, shared: &mut QuicShared) {
        shared.counters.errors += 1;
        shared.last_failure = Some((self.path.remote, reason));
        self.stop(reason, Some((code, false)), shared);
    }

    /// Enters the closing or draining state, so that late packets open no new connection (RFC 9000, 10.2).
    pub(super) fn stop(
        &mut self,
        reason: &'static str,
        close: Option<(u64, bool)>,
        shared: &QuicShared,
    ) {
        let until = shared.now + self.three_ptos().min(IDLE_TIMEOUT);
        let owes_close = true;
        let arrivals = 0;
        self.closing.get_or_insert(Closing {
            reason,
            close,
            owes_close,
            arrivals,
            until,
        });
        self.handshake = None;
    }

    fn three_ptos(&self) -> Duration {
        Duration::from_nanos(3 * self.probe_timeout(EncryptionLevel::Application).as_nanos())
    }

    fn idle_timeout(&self) -> Duration {
        let wanted = Some(self.peer.idle_ms)
            .filter(|it| *it > 0)
            .map(Duration::from_millis);
        wanted
            .unwrap_or(IDLE_TIMEOUT)
            .max(self.three_ptos())
            .min(IDLE_TIMEOUT)
    }

    fn idle_at(&self) -> Instant {
        if self.is_established() {
            self.received_at + self.idle_timeout()
        } else {
            self.used_at + IDLE_TIMEOUT
        }
    }

    fn unused_at(&self) -> Option<Instant> {
        (self.users == 0).then(|| self.used_at + UNUSED_TIMEOUT)
    }

    /// Returns the time of the next keep-alive ping. Pings are needed because a response may take longer than the idle
    /// timeout.
    fn ping_at(&self) -> Option<Instant> {
        let is_wanted = self.users > 0 && self.is_established() && !self.has_pinged;
        is_wanted
            .then(|| self.received_at + Duration::from_nanos(self.idle_timeout().as_nanos() / 2))
    }

    pub(super) fn on_timer(&mut self, shared: &mut QuicShared) {
        let now = shared.now;
        if self.closing.is_some() {
            return;
        }
        if now >= self.idle_at() {
            shared.counters.timed_out += 1;
            return self.stop("connection timed out", None, shared);
        }
        if self.unused_at().is_some_and(|at| now >= at) {
            return self.stop(
                QuicError::UNUSED.1,
                Some((QuicError::UNUSED.0, false)),
                shared,
            );
        }
        if self.ping_at().is_some_and(|at| now >= at) {
            self.has_pinged = true;
            self.streams.controls.insert(ControlFrame::Ping);
        }
        if let Some((_, level)) = self.recovery_deadline().filter(|(at, _)| now >= *at) {
            self.on_recovery_deadline(level, shared);
        }
    }

    /// Returns the connection's next deadline. Call this only when the connection can send nothing more.
    pub(super) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        if let Some(closing) = &self.closing {
            return (self.users == 0).then_some(closing.until);
        }
        let paced = self.has_unsent().then_some(self.congestion.next_at);
        // Ignore send deadlines that have passed: those sends are waiting for the peer, not for a timer.
        let sends = [
            paced,
            self.spaces[EncryptionLevel::Application as usize].ack_at,
        ]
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
