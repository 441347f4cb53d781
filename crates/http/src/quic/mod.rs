//! QUIC version 1 (RFC 9000 to 9002): the table of connections.
//!
//! Takes datagrams and the time; produces datagrams and handshake jobs. Nothing is allocated before the first packet,
//! and a connection is polled only after an event.
//! Limits: `QUIC_MEMORY_BYTES_MAX`, `QUIC_UNVALIDATED_MAX`, `QUIC_DATAGRAMS_PER_TICK`.
//!
//! Invariant: a reply without a connection is shorter than the datagram that caused it.

mod buffers;
mod connection;
#[cfg(not(target_os = "none"))]
mod forge;
mod frame;
mod packets;
pub mod parameters;
mod recovery;
mod space;
mod streams;
pub mod wire;

pub use connection::{QuicConnection, QuicHandshakeJob, QuicHandshakeResult};
pub use frame::QuicError;
pub(crate) use streams::{READER_BYTES, UNIDIRECTIONAL};

use self::connection::{CONNECTION_BYTES, HANDSHAKE_BYTES};
use self::parameters::TransportParameters;
use self::wire::{ConnectionId, QuicHeader};
use crate::http2::memory::{HttpMemory, PeerAccount, ReservePurpose};
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::ToString;
use alloc::vec::Vec;
use core::ops::Range;
use rayos_base::metric::Usage;
use rayos_base::sorted::SortedMap;
use rayos_base::time::{Duration, Instant};
use rayos_socket::fairness::ClientKey;
use rayos_socket::packet::Endpoint;
use rayos_tls::quic::{EncryptionLevel, Secret};
use wire::{FIXED, ID_BYTES, QuicPacketKind, QuicReader};

/// Maximum number of stateless replies queued in one tick.
const REPLIES_MAX: usize = 32;
const TOKEN_LIFETIME: Duration = Duration::from_secs(30);
/// The size range of a stateless reset. A reset is shorter than the packet it answers, so two servers cannot reset each
/// other for ever.
const RESET_BYTES: core::ops::RangeInclusive<usize> = 21..=42;

limits! {
    /// The memory limit for all QUIC buffers and windows, capped at 1/16 of total memory.
    QUIC_MEMORY_BYTES_MAX = 1 << 30;
    /// The maximum number of QUIC handshakes with unvalidated addresses. Further clients get a Retry.
    QUIC_UNVALIDATED_MAX = 16;
    /// The maximum number of QUIC datagrams sent per tick. Another node's socket can queue this many.
    QUIC_DATAGRAMS_PER_TICK = 64;
}

/// The range of connection serial numbers. They serve as slots in stream ids, so the range does not overlap those of
/// TCP and HTTP/2.
pub(crate) const SERIALS: Range<u32> = 1 << 31..u32::MAX;
/// The datagram size that every network path must support. We send nothing larger.
const DATAGRAM_BYTES: usize = 1200;
const DATAGRAMS_PER_BURST: usize = 8;
/// The number of packets sent before a key update: half the confidentiality limit of AES-GCM (RFC 9001, 6.6).
const PACKETS_PER_KEY: u64 = 1 << 22;

counters! {
    /// QUIC connection and packet counters.
    pub struct Counters: "quic" {
        /// The number of completed QUIC handshakes.
        handshakes,
        /// The number of Retry packets sent to validate a client's address.
        retries,
        /// The number of Version Negotiation packets sent to clients with an unsupported QUIC version.
        version_negotiations,
        /// The number of stateless resets sent in response to packets for unknown connections.
        resets,
        /// The number of key updates started by either endpoint.
        key_updates,
        /// The number of times that a connection moved to a new client address.
        address_changes,
        /// The number of connections closed with a QUIC or TLS error.
        errors,
        /// The number of connections closed by the idle timeout.
        timed_out,
        /// The number of connections and requests refused for lack of memory.
        out_of_memory,
        /// The number of QUIC datagrams received.
        datagrams_received,
        /// The number of QUIC datagrams sent.
        datagrams_sent,
        /// The number of packets dropped as corrupt, forged, duplicate or unexpected.
        packets_dropped,
        /// The number of sent packets that were declared lost.
        packets_lost,
        /// The number of probe timeouts that expired before an acknowledgement arrived.
        probe_timeouts,
    }
}

/// The endpoints of a datagram. A client's local address is unspecified until the first reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct QuicPath {
    pub local: Endpoint,
    pub remote: Endpoint,
}

/// State shared by all connections.
pub struct QuicShared {
    pub now: Instant,
    pub counters: Counters,
    pub last_failure: Option<(Endpoint, &'static str)>,
    pub memory: HttpMemory,
    secret: Secret,
    random_counter: u64,
    packets_per_key: u64,
}

impl QuicShared {
    const fn is_short_of_memory(&self) -> bool {
        self.memory.free() < QUIC_UNVALIDATED_MAX * (CONNECTION_BYTES + HANDSHAKE_BYTES)
    }

    fn random_bytes<const COUNT: usize>(&mut self) -> [u8; COUNT] {
        self.random_counter += 1;
        let tag = self
            .secret
            .compute_tag(b'U', &[&self.random_counter.to_be_bytes()]);
        core::array::from_fn(|index| tag[index])
    }

    fn new_id(&mut self) -> ConnectionId {
        ConnectionId::new(&self.random_bytes::<ID_BYTES>()).unwrap_or_default()
    }

    fn reset_token(&self, id: &[u8]) -> [u8; 16] {
        self.secret.compute_tag(b'R', &[id])
    }

    /// Builds an address validation token, bound to the retry id and the original id.
    fn token(&self, at: Instant, path: QuicPath, [id, original_id]: [&[u8]; 2]) -> Vec<u8> {
        let time = at.as_nanos().to_be_bytes();
        let client = path.remote.to_string();
        let lengths = [client.len() as u8, id.len() as u8];
        let tag = self
            .secret
            .compute_tag(b'T', &[&time, &lengths, client.as_bytes(), id, original_id]);
        [&time[..], &tag, original_id].concat()
    }

    /// Returns the original connection id if the token is ours and has not expired.
    fn validate_token(&self, path: QuicPath, header: &QuicHeader<'_>) -> Option<ConnectionId> {
        let mut rest = QuicReader::over(header.token);
        let at = Instant::from_nanos(rest.u64().ok()?);
        let original_id = ConnectionId::new(rest.0.get(16..)?)?;
        let expected = self.token(at, path, [header.destination, &original_id]);
        (Secret::constant_time_eq(&expected, header.token) && self.now.since(at) < TOKEN_LIFETIME)
            .then_some(original_id)
    }
}

struct Slot {
    connection: QuicConnection,
    timer: Option<Instant>,
}

pub struct Quic {
    pub shared: QuicShared,
    /// Listening ports, each with its limit of concurrent requests per connection.
    pub listeners: SortedMap<u16, u64>,
    /// The connections that have events for the layer above. Some of these connections may no longer exist.
    pub woken: BTreeSet<u32>,
    slots: BTreeMap<u32, Box<Slot>>,
    by_id: BTreeMap<ConnectionId, u32>,
    timers: BTreeSet<(Instant, u32)>,
    /// Connections that may have something to send; served round-robin after `last_sent`.
    dirty: BTreeSet<u32>,
    last_sent: u32,
    unvalidated: BTreeSet<u32>,
    /// Handshakes that wait for a worker; served round-robin by address.
    waiting: BTreeSet<(ClientKey, u32)>,
    last_served: Option<ClientKey>,
    replies: Vec<(QuicPath, Vec<u8>)>,
    last_serial: u32,
}

impl Quic {
    pub fn new(secret: [u8; 32], memory_bytes: usize) -> Self {
        Self {
            shared: QuicShared {
                now: Instant::ZERO,
                counters: Counters::default(),
                last_failure: None,
                memory: HttpMemory::new(QUIC_MEMORY_BYTES_MAX.min(memory_bytes / 16)),
                secret: Secret(secret),
                random_counter: 0,
                packets_per_key: PACKETS_PER_KEY,
            },
            listeners: SortedMap::new(),
            woken: BTreeSet::new(),
            slots: BTreeMap::new(),
            by_id: BTreeMap::new(),
            timers: BTreeSet::new(),
            dirty: BTreeSet::new(),
            last_sent: 0,
            unvalidated: BTreeSet::new(),
            waiting: BTreeSet::new(),
            last_served: None,
            replies: Vec::new(),
            last_serial: 0,
        }
    }

    pub(crate) fn get(&self, serial: u32) -> Option<&QuicConnection> {
        self.slots.get(&serial).map(|it| &it.connection)
    }

    /// Borrows a connection mutably and schedules it for sending.
    pub(crate) fn touch(&mut self, serial: u32) -> Option<(&mut QuicConnection, &mut QuicShared)> {
        let slot = self.slots.get_mut(&serial)?;
        self.dirty.insert(serial);
        Some((&mut slot.connection, &mut self.shared))
    }

    fn wake(&mut self, serial: u32) -> Option<(&mut QuicConnection, &mut QuicShared)> {
        self.woken.insert(serial);
        self.touch(serial)
    }

    /// Connects to a server, whose certificate must match `name`. Returns `None` if out of memory.
    pub(crate) fn connect(&mut self, path: QuicPath, name: Box<str>) -> Option<u32> {
        let own = TransportParameters {
            source_id: Some(self.shared.new_id()),
            original_id: Some(self.shared.new_id()),
            ..TransportParameters::DEFAULT
        };
        let account = PeerAccount::Server(ClientKey::of(path.remote.address), path.remote.port);
        let serial = self.add(path, account, own, Some(name))?;
        self.track_handshake(serial);
        Some(serial)
    }

    fn add(
        &mut self,
        path: QuicPath,
        account: PeerAccount,
        own: TransportParameters,
        name: Option<Box<str>>,
    ) -> Option<u32> {
        if !self.shared.memory.try_reserve(
            account,
            CONNECTION_BYTES + HANDSHAKE_BYTES,
            ReservePurpose::Start,
        ) {
            self.shared.counters.out_of_memory += 1;
            return None;
        }

        let serial = loop {
            let next = Some(self.last_serial + 1).filter(|it| SERIALS.contains(it));
            self.last_serial = next.unwrap_or(SERIALS.start);
            if !self.slots.contains_key(&self.last_serial) {
                break self.last_serial;
            }
        };

        let connection = QuicConnection::new(self.shared.now, path, account, own, name);
        self.by_id.insert(connection.local_id, serial);
        if !connection.is_client {
            self.by_id.insert(connection.first_id(), serial);
        }
        self.slots.insert(
            serial,
            Box::new(Slot {
                connection,
                timer: None,
            }),
        );
        self.dirty.insert(serial);
        Some(serial)
    }

    fn remove(&mut self, serial: u32) {
        let Some(Slot { connection, timer }) = self.slots.remove(&serial).map(|it| *it) else {
            return;
        };
        self.by_id.remove(&connection.local_id);
        if !connection.is_client {
            self.by_id.remove(&connection.first_id());
        }
        self.timers.remove(&(timer.unwrap_or_default(), serial));
        self.unvalidated.remove(&serial);
        self.woken.insert(serial);
        let streams = &connection.streams;
        self.shared
            .memory
            .release(streams.account, connection.charged + streams.charged);
    }

    /// Updates `waiting` and `unvalidated` for a connection.
    fn track_handshake(&mut self, serial: u32) {
        let Some(Slot { connection, .. }) = self.slots.get(&serial).map(|it| &**it) else {
            return;
        };
        if connection.has_job() {
            self.waiting
                .insert((ClientKey::of(connection.path.remote.address), serial));
        }
        if connection.amplification_credit.is_some() && !connection.is_established() {
            self.unvalidated.insert(serial);
        } else {
            self.unvalidated.remove(&serial);
        };
    }

    /// Processes a received datagram, decrypting it in place.
    pub fn receive(&mut self, path: QuicPath, datagram: &mut [u8]) {
        self.shared.counters.datagrams_received += 1;
        let Some(header) = QuicHeader::parse(datagram) else {
            self.shared.counters.packets_dropped += 1;
            return;
        };
        let known =
            ConnectionId::new(header.destination).and_then(|id| self.by_id.get(&id).copied());
        let Some(serial) = known.or_else(|| self.admit(path, &header, datagram)) else {
            return;
        };
        let Some((connection, shared)) = self.wake(serial) else {
            return;
        };
        connection.receive(path, datagram, shared);
        // An undecryptable first packet must leave no state.
        if known.is_none() && connection.peer_ids.is_empty() {
            self.remove(serial)
        } else {
            self.track_handshake(serial)
        }
    }

    /// Fires the timers that are due at `shared.now`.
    pub(crate) fn step(&mut self) {
        while let Some(&(_, serial)) = self.timers.first().filter(|(at, _)| *at <= self.shared.now)
        {
            self.timers.pop_first();
            if let Some((connection, shared)) = self.wake(serial) {
                connection.on_timer(shared);
            }
        }
    }

    pub fn has_waiting_handshakes(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Returns the next handshake job; pass its result to `on_handshake_job_done`.
    pub fn take_handshake_job(&mut self) -> Option<(u32, QuicHandshakeJob)> {
        loop {
            let next = self
                .last_served
                .and_then(|last| self.waiting.range((last, u32::MAX)..).next());
            let entry @ (client, serial) = *next.or(self.waiting.first())?;
            self.waiting.remove(&entry);
            self.last_served = Some(client);
            if let Some(job) = self
                .slots
                .get_mut(&serial)
                .and_then(|it| it.connection.take_job())
            {
                return Some((serial, job));
            }
        }
    }

    /// Handles the result of a handshake job. If the job did not run, the outer error says why.
    pub fn on_handshake_job_done(
        &mut self,
        serial: u32,
        result: Result<QuicHandshakeResult, &'static str>,
    ) {
        let result = result.map_err(|why| QuicError(QuicError::INTERNAL, why));
        let result = result.and_then(|it| {
            it.map_err(|alert| QuicError(QuicError::TLS + u64::from(alert.0), alert.1.text()))
        });
        if let Some((connection, shared)) = self.wake(serial) {
            connection.on_job_done(result, shared);
            self.track_handshake(serial);
        }
    }

    /// Sends pending datagrams. A datagram that `send` drops is treated as ordinary packet loss.
    pub fn transmit(&mut self, send: &mut dyn FnMut(QuicPath, &[u8])) {
        for (path, reply) in core::mem::take(&mut self.replies) {
            self.shared.counters.datagrams_sent += 1;
            send(path, &reply);
        }

        let mut budget = QUIC_DATAGRAMS_PER_TICK;
        let mut datagram = Vec::new();
        while budget >= DATAGRAMS_PER_BURST
            && let Some(&serial) = self
                .dirty
                .range(self.last_sent + 1..)
                .next()
                .or(self.dirty.first())
        {
            self.last_sent = serial;
            let mut burst = DATAGRAMS_PER_BURST;
            while let Some(slot) = self.slots.get_mut(&serial).filter(|_| burst > 0) {
                datagram.clear();
                slot.connection
                    .fill_datagram(&mut self.shared, &mut datagram);
                if datagram.is_empty() {
                    break;
                }
                send(slot.connection.path, &datagram);
                self.shared.counters.datagrams_sent += 1;
                burst -= 1;
                budget -= 1;
            }

            if burst > 0 {
                self.park(serial);
            }
        }
    }

    /// Sets the timer of a connection that has nothing to send. An expired connection is removed instead.
    fn park(&mut self, serial: u32) {
        self.dirty.remove(&serial);
        let (now, Some(slot)) = (self.shared.now, self.slots.get_mut(&serial)) else {
            return;
        };
        let at = slot.connection.next_deadline(now);
        if slot.connection.closing.is_some() && at.is_some_and(|at| at <= now) {
            return self.remove(serial);
        }
        if let Some(before) = core::mem::replace(&mut slot.timer, at) {
            self.timers.remove(&(before, serial));
        }
        self.timers.extend(at.map(|at| (at, serial)));
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        if self.dirty.is_empty() && self.woken.is_empty() {
            self.timers.first().map(|(at, _)| *at)
        } else {
            Some(Instant::ZERO)
        }
    }

    pub fn connections(&self) -> impl Iterator<Item = &QuicConnection> {
        self.slots.values().map(|it| &it.connection)
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        let memory = &self.shared.memory;
        let counters = &self.shared.counters;
        visit(
            &memory
                .usage("QUIC_MEMORY_BYTES_MAX")
                .refused(counters.out_of_memory),
        );
        visit(
            &Usage::of("QUIC_UNVALIDATED_MAX", QUIC_UNVALIDATED_MAX)
                .used(self.unvalidated.len() as u64),
        );
    }

    /// Handles a datagram that belongs to no known connection. If the datagram opens a connection, returns the new
    /// serial number.
    fn admit(&mut self, path: QuicPath, header: &QuicHeader<'_>, datagram: &[u8]) -> Option<u32> {
        let requests = self.listeners.get(&path.local.port).copied();
        let is_padded = datagram.len() >= DATAGRAM_BYTES;
        match (header.kind, requests) {
            (QuicPacketKind::Protected(EncryptionLevel::Initial), Some(requests))
                if is_padded && header.destination.len() >= ID_BYTES =>
            {
                return self.on_initial(path, header, requests);
            }
            (QuicPacketKind::OtherVersion, Some(_)) if is_padded => {
                self.shared.counters.version_negotiations += 1;
                self.reply(path, wire::version_negotiation(header));
            }
            (QuicPacketKind::Protected(EncryptionLevel::Application), Some(_))
                if datagram.len() > *RESET_BYTES.start() =>
            {
                // A stateless reset is shorter than the packet that caused it, which prevents loops (RFC 9000, 10.3.3).
                let noise = (datagram.len() - 1).min(*RESET_BYTES.end()) - 16;
                let mut reset =
                    [self.shared.random_bytes::<16>(), self.shared.random_bytes()].concat();
                reset.truncate(noise);
                reset[0] = reset[0] & 0x3f | FIXED;
                reset.extend(self.shared.reset_token(header.destination));
                self.shared.counters.resets += 1;
                self.reply(path, reset);
            }
            (QuicPacketKind::Protected(EncryptionLevel::Application), None) => {
                self.maybe_on_reset(path, datagram)
            }
            _ => self.shared.counters.packets_dropped += 1,
        }
        None
    }

    fn maybe_on_reset(&mut self, path: QuicPath, datagram: &[u8]) {
        let mut all = self
            .slots
            .iter()
            .map(|(serial, it)| (*serial, &it.connection));
        let found = all.find(|(_, it)| it.path.remote == path.remote && it.is_reset_by(datagram));
        match found
            .map(|(serial, _)| serial)
            .and_then(|serial| self.wake(serial))
        {
            Some((connection, shared)) => connection.stop("connection reset", None, shared),
            None => self.shared.counters.packets_dropped += 1,
        }
    }

    fn reply(&mut self, path: QuicPath, datagram: Vec<u8>) {
        if self.replies.len() < REPLIES_MAX {
            self.replies.push((path, datagram));
        }
    }

    fn on_initial(
        &mut self,
        path: QuicPath,
        header: &QuicHeader<'_>,
        requests: u64,
    ) -> Option<u32> {
        let destination = ConnectionId::new(header.destination)?;
        ConnectionId::new(header.source)?;

        let original_id = self.shared.validate_token(path, header);
        let id = self.shared.new_id();
        // Unvalidated addresses may be spoofed, so they get only a small share of the memory.
        if original_id.is_none()
            && (self.unvalidated.len() >= QUIC_UNVALIDATED_MAX || self.shared.is_short_of_memory())
        {
            let token = self
                .shared
                .token(self.shared.now, path, [&id, &destination]);
            self.shared.counters.retries += 1;
            self.reply(path, wire::retry_packet(header, &id, &token));
            return None;
        }

        let own = TransportParameters {
            source_id: Some(id),
            original_id: original_id.or(Some(destination)),
            retry_id: original_id.map(|_| destination),
            reset_token: Some(self.shared.reset_token(&id)),
            streams: [requests, 0],
            ..TransportParameters::DEFAULT
        };
        let account = PeerAccount::Client(ClientKey::of(path.remote.address));
        self.add(path, account, own, None)
    }
}

#[cfg(test)]
pub(crate) mod tests;
