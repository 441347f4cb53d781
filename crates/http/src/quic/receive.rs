//! What arrives at a connection: packets, and the frames in them.

use super::connection::{Connection, PeerId};
use super::frame::{Fault, Frame};
use super::recovery::Pace;
use super::space::Control;
use super::wire::{ConnectionId, Header, Kind, Unmasked, VERSION};
use super::{DATAGRAM_BYTES, Path, Shared};
use alloc::vec::Vec;
use rayos_tls::quic::{KeyPair, Level, Secret, retry_tag};

/// An address that is not validated gets at most so many times what it has sent (RFC 9000, 8.1).
const AMPLIFICATION: usize = 3;
const EARLY_PACKETS_MAX: usize = 8;
/// Of the handshake, ahead of what was processed.
const CRYPTO_WINDOW: u64 = 16 * 1024;
/// The default of `active_connection_id_limit`.
const PEER_IDS_MAX: usize = 2;
/// Ids whose retirement has not been sent yet.
const RETIRING_MAX: usize = 16;
/// Leaves room for the hello in an Initial packet.
const TOKEN_BYTES_MAX: usize = 512;
/// The lowest integrity limit of our ciphers (RFC 9001, 6.6).
const FORGERIES_MAX: u64 = 1 << 36;

impl Connection {
    pub(super) fn receive(&mut self, path: Path, datagram: &mut [u8], shared: &mut Shared) {
        if let Some(allowance) = self.allowance.as_mut().filter(|_| path == self.path) {
            *allowance += AMPLIFICATION * datagram.len();
        }
        if let Some(end) = &mut self.end {
            end.arrivals = end.arrivals.saturating_add(1);
            end.owes_close |= end.arrivals.is_power_of_two();
        } else if self.is_client && path.remote == self.path.remote {
            self.path = path;
            self.receive_packets(path, datagram, shared);
        } else if !self.is_client && (path == self.path || self.is_confirmed) {
            self.receive_packets(path, datagram, shared);
        } else {
            shared.counters.packets_dropped += 1;
        }
    }

    pub(super) fn receive_packets(&mut self, path: Path, mut rest: &mut [u8], shared: &mut Shared) {
        let is_padded = rest.len() >= DATAGRAM_BYTES;
        while let Some(header) = Header::parse(rest).filter(|_| self.end.is_none()) {
            let (kind, number_at, length) = (header.kind, header.number_at, header.length);
            let source = ConnectionId::new(header.source);
            let is_new = self.is_client && self.peer_ids.is_empty() && self.retry_id.is_none();
            match kind {
                Kind::Versions if is_new => return self.on_versions(&header, shared),
                Kind::Retry if is_new => return self.on_retry(&header, rest),
                _ => {}
            }
            let packet;
            (packet, rest) = rest.split_at_mut(length);
            let taken = match (kind, source) {
                (Kind::Protected(Level::Initial), _) if !is_padded && !self.is_client => Ok(false),
                (Kind::Protected(level), Some(source)) => {
                    self.on_packet((level, path, source), packet, number_at, shared)
                }
                _ => Ok(false),
            };
            match taken {
                Ok(is_taken) => shared.counters.packets_dropped += u64::from(!is_taken),
                Err(fault) => self.fail(fault, shared),
            }
        }
    }

    fn on_versions(&mut self, header: &Header<'_>, shared: &Shared) {
        let has_ours = header.token.as_chunks().0.contains(&VERSION.to_be_bytes());
        if header.source == &*self.original_id && !has_ours {
            self.stop("the server does not support QUIC version 1", None, shared);
        }
    }

    fn on_retry(&mut self, header: &Header<'_>, packet: &[u8]) {
        let parts = packet.split_last_chunk();
        let is_authentic =
            parts.is_some_and(|(rest, tag)| retry_tag(&self.original_id, rest) == *tag);
        let id =
            ConnectionId::new(header.source).filter(|it| is_authentic && *it != self.original_id);
        let Some(id) = id.filter(|_| (1..=TOKEN_BYTES_MAX).contains(&header.token.len())) else {
            return;
        };
        (self.retry_id, self.token) = (Some(id), header.token.to_vec());
        self.spaces[0].keys = Some(KeyPair::initial(&id, true));
        (self.in_flight, self.timeouts, self.pace) = (0, 0, Pace::new());
        for packet in core::mem::take(&mut self.spaces[0].sent).into_values() {
            self.send_again(Level::Initial, packet.carried);
        }
    }

    /// Says whether it took the packet.
    fn on_packet(
        &mut self,
        (level, path, source): (Level, Path, ConnectionId),
        packet: &mut [u8],
        number_at: usize,
        shared: &mut Shared,
    ) -> Result<bool, Fault> {
        let is_ahead = level != Level::Initial && !self.is_established();
        let (space, length) = (&mut self.spaces[level as usize], packet.len());
        let Some(keys) = &space.keys else {
            let is_kept =
                is_ahead && self.early.len() < EARLY_PACKETS_MAX && length <= 2 * DATAGRAM_BYTES;
            self.early.extend(is_kept.then(|| Vec::from(packet)));
            return Ok(is_kept);
        };
        let Some(packet) = Unmasked::new(packet, number_at, &keys.remote.header, space.expected())
        else {
            return Ok(false);
        };
        let (number, has_reserved_bits) = (packet.number, packet.has_reserved_bits());
        let Some((mut payload, is_update)) = space.open(packet) else {
            self.forgeries += 1;
            return Fault::KEYS_WORN
                .unless(self.forgeries < FORGERIES_MAX)
                .map(|()| false);
        };
        shared.counters.key_updates += u64::from(is_update);
        if space.is_duplicate(number) {
            return Ok(false);
        }
        let is_newest = number >= space.expected();
        if self.peer_ids.is_empty() {
            self.peer_ids.insert(
                0,
                PeerId {
                    id: source,
                    reset_token: None,
                },
            );
        }
        Fault::PROTOCOL.unless(!has_reserved_bits && !payload.is_empty())?;
        if level == Level::Handshake && !self.is_client {
            self.allowance = None;
            self.discard(Level::Initial);
        }
        (self.heard_at, self.has_pinged) = (shared.now, false);
        let (mut elicits_ack, mut is_probing) = (false, true);
        while !payload.is_empty() && self.end.is_none() {
            let frame = Frame::parse(&mut payload).ok_or(Fault::ENCODING)?;
            Fault::PROTOCOL.unless(level == Level::Application || frame.is_of_handshake())?;
            elicits_ack |= frame.elicits_ack();
            is_probing &= frame.is_probing();
            // Without an acknowledgement, the peer sends it again.
            if !self.on_frame(level, frame, shared)? {
                return Ok(false);
            }
        }
        self.spaces[level as usize].on_received(shared.now, number, elicits_ack);
        if path != self.path && is_newest && !is_probing {
            self.follow(path, length, shared);
        }
        Ok(true)
    }

    /// The client has another address, as after a NAT has forgotten it (RFC 9000, 9.3).
    fn follow(&mut self, path: Path, received_bytes: usize, shared: &mut Shared) {
        if path.remote.address != self.path.remote.address {
            self.pace = Pace::new();
        }
        (self.path, self.allowance) = (path, Some(AMPLIFICATION * received_bytes));
        self.challenge = Some(shared.unguessable());
        self.streams.controls.insert(Control::Challenge);
        shared.counters.address_changes += 1;
    }

    /// Says whether it took the frame.
    fn on_frame(
        &mut self,
        level: Level,
        frame: Frame<'_>,
        shared: &mut Shared,
    ) -> Result<bool, Fault> {
        let streams = &mut self.streams;
        match frame {
            Frame::NewToken | Frame::HandshakeDone if !self.is_client => {
                return Err(Fault::PROTOCOL);
            }
            // We have only the id to which this packet came.
            Frame::RetireId => return Err(Fault::PROTOCOL),
            Frame::Padding | Frame::Ping | Frame::Blocked | Frame::NewToken => {}
            Frame::Ack(ack) => self.on_ack(level, ack, shared)?,
            // Session tickets are not used, and a client has nothing more to say.
            Frame::Crypto { .. } if level == Level::Application => {
                Fault::PROTOCOL.unless(self.is_client)?
            }
            Frame::Crypto { offset, data } => {
                let inbox = &mut self.spaces[level as usize].inbox;
                Fault::CRYPTO_BUFFER
                    .unless(offset + data.len() as u64 <= inbox.read + CRYPTO_WINDOW)?;
                return Ok(inbox.maybe_add(offset, data));
            }
            Frame::Stream {
                id,
                offset,
                data,
                is_last,
            } => return streams.on_data(id, (offset, data), is_last, shared),
            Frame::Reset { id, size } => streams.on_reset(id, size, shared)?,
            Frame::Stop { id, code } => streams.on_stop(id, code, shared)?,
            Frame::MaxData(limit) => streams.on_max_data(limit),
            Frame::MaxStreamData { id, limit } => streams.on_window(id, limit, shared)?,
            Frame::MaxStreams { direction, limit } => streams.on_max_streams(direction, limit),
            Frame::NewId {
                sequence,
                retire_below,
                id,
                reset_token,
            } => {
                self.on_new_id(
                    sequence,
                    retire_below,
                    PeerId {
                        id,
                        reset_token: Some(reset_token),
                    },
                )?;
            }
            Frame::Challenge(data) => self.response = Some(data),
            Frame::Response(data) if self.challenge == Some(data) => {
                (self.challenge, self.allowance, self.proven_remote) =
                    (None, None, self.path.remote);
            }
            Frame::Response(_) => {}
            Frame::Close {
                code,
                is_application,
            } => {
                let reason = match (is_application, code) {
                    (false, Fault::TLS..0x200) => "the peer sent a fatal TLS alert",
                    (false, 2) => "connection refused",
                    _ => "the peer closed the connection",
                };
                self.stop(reason, None, shared);
            }
            Frame::HandshakeDone => self.confirm(),
        }
        Ok(true)
    }

    fn on_new_id(&mut self, sequence: u64, retire_below: u64, id: PeerId) -> Result<(), Fault> {
        Fault::PROTOCOL.unless(self.peer_ids.values().all(|it| !it.id.is_empty()))?;
        self.peer_ids.entry(sequence).or_insert(id);
        self.retired_below = self.retired_below.max(retire_below);
        let retired = self.peer_ids.extract_if(..self.retired_below, |_, _| true);
        let controls = &mut self.streams.controls;
        controls.extend(retired.map(|(sequence, _)| Control::RetireId(sequence)));
        let retiring = controls.range(Control::RetireId(0)..Control::Ping).count();
        Fault::ID_LIMIT.unless(self.peer_ids.len() <= PEER_IDS_MAX && retiring <= RETIRING_MAX)
    }

    /// Does the datagram say that the peer has forgotten the connection (RFC 9000, 10.3)?
    pub(super) fn is_reset_by(&self, datagram: &[u8]) -> bool {
        let token = self.peer_ids.values().next().and_then(|it| it.reset_token);
        let both = token.zip(datagram.last_chunk::<16>());
        both.is_some_and(|(token, last)| Secret::is_same(&token, last))
    }
}
