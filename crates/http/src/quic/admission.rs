//! Datagrams without a connection: new clients, Retry, versions, resets.
//!
//! Invariant: a reply without a connection is shorter than the datagram that caused it.

use super::parameters::TransportParameters;
use super::wire::{self, ConnectionId, FIXED, ID_BYTES, QuicHeader, QuicPacketKind, QuicReader};
use super::{DATAGRAM_BYTES, QUIC_UNVALIDATED_MAX, Quic, QuicPath, QuicShared};
use crate::http2::memory::PeerAccount;
use alloc::string::ToString;
use alloc::vec::Vec;
use rayos_base::time::{Duration, Instant};
use rayos_socket::fairness::ClientKey;
use rayos_tls::quic::{Level, Secret};

/// Maximum number of stateless replies queued in one tick.
const REPLIES_MAX: usize = 32;
const TOKEN_LIFETIME: Duration = Duration::from_secs(30);
/// A stateless reset is shorter than the packet that triggered it, so two servers cannot reset each other forever.
const RESET_BYTES: core::ops::RangeInclusive<usize> = 21..=42;

impl Quic {
    /// Returns the serial of the connection that the datagram opens, if any.
    pub(super) fn admit(
        &mut self,
        path: QuicPath,
        header: &QuicHeader<'_>,
        datagram: &[u8],
    ) -> Option<u32> {
        let requests = self.listeners.get(&path.local.port).copied();
        let is_padded = datagram.len() >= DATAGRAM_BYTES;
        match (header.kind, requests) {
            (QuicPacketKind::Protected(Level::Initial), Some(requests))
                if is_padded && header.destination.len() >= ID_BYTES =>
            {
                return self.on_initial(path, header, requests);
            }
            (QuicPacketKind::OtherVersion, Some(_)) if is_padded => {
                self.shared.counters.version_negotiations += 1;
                self.reply(path, wire::version_negotiation(header));
            }
            (QuicPacketKind::Protected(Level::Application), Some(_))
                if datagram.len() > *RESET_BYTES.start() =>
            {
                let noise = (datagram.len() - 1).min(*RESET_BYTES.end()) - 16;
                let mut reset =
                    [self.shared.random_bytes::<16>(), self.shared.random_bytes()].concat();
                reset.truncate(noise);
                reset[0] = reset[0] & 0x3f | FIXED;
                reset.extend(self.shared.reset_token(header.destination));
                self.shared.counters.resets += 1;
                self.reply(path, reset);
            }
            (QuicPacketKind::Protected(Level::Application), None) => {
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
            self.reply(path, wire::retry(header, &id, &token));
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

impl QuicShared {
    pub(super) fn random_bytes<const COUNT: usize>(&mut self) -> [u8; COUNT] {
        self.random_counter += 1;
        let tag = self.secret.tag(b'U', &[&self.random_counter.to_be_bytes()]);
        core::array::from_fn(|index| tag[index])
    }

    pub(super) fn new_id(&mut self) -> ConnectionId {
        ConnectionId::new(&self.random_bytes::<ID_BYTES>()).unwrap_or_default()
    }

    fn reset_token(&self, id: &[u8]) -> [u8; 16] {
        self.secret.tag(b'R', &[id])
    }

    /// Builds an address validation token, bound to the retry id and the original id.
    fn token(&self, at: Instant, path: QuicPath, [id, original_id]: [&[u8]; 2]) -> Vec<u8> {
        let (time, client) = (at.as_nanos().to_be_bytes(), path.remote.to_string());
        let lengths = [client.len() as u8, id.len() as u8];
        let tag = self
            .secret
            .tag(b'T', &[&time, &lengths, client.as_bytes(), id, original_id]);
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
