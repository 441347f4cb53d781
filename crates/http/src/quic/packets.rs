//! Processes a connection's received packets and fills its next datagram.

use super::connection::{LEVELS, PeerId, QuicConnection};
use super::frame::{self, QuicError, QuicFrame};
use super::recovery::Congestion;
use super::space::{ControlFrame, SentFrame, SentPacket};
use super::wire::{
    ConnectionId, OutgoingHeader, QuicHeader, QuicPacketKind, QuicReader, UnmaskedPacket, VERSION,
    put_varints,
};
use super::{DATAGRAM_BYTES, QuicPath, QuicShared};
use alloc::vec::Vec;
use rayos_base::time::Instant;
use rayos_tls::quic::{EncryptionLevel, KeyPair, Secret, retry_tag};

/// The maximum number of bytes sent to an unvalidated address for each byte received from it (RFC 9000, 8.1).
const AMPLIFICATION: usize = 3;
const EARLY_PACKETS_MAX: usize = 8;
/// The maximum number of unprocessed CRYPTO bytes to buffer.
const CRYPTO_WINDOW: u64 = 16 * 1024;
/// The maximum number of connection ids kept for the peer. This is the default of `active_connection_id_limit`.
const PEER_IDS_MAX: usize = 2;
/// Maximum number of unsent RETIRE_CONNECTION_ID frames.
const RETIRING_MAX: usize = 16;
/// The maximum length of a token. It leaves space for the ClientHello in an Initial packet.
const TOKEN_BYTES_MAX: usize = 512;
/// The maximum number of packets that may fail authentication. This is the lowest limit of any cipher that we support
/// (RFC 9001, 6.6).
const INTEGRITY_LIMIT: u64 = 1 << 36;

/// The maximum size of a control frame or of a CRYPTO frame's header.
const CONTROL_BYTES_MAX: usize = 25;
/// The charged memory that a connection needs for each packet in flight. This bounds the cost of a peer that makes us
/// send tiny packets.
const BYTES_PER_PACKET: usize = 512;

/// The content of a packet.
struct PendingPacket {
    level: EncryptionLevel,
    payload: Vec<u8>,
    /// The frames to track until they are acknowledged. This is empty unless the packet is ack-eliciting.
    frames: Vec<SentFrame>,
    needs_padding: bool,
}

impl QuicConnection {
    pub(super) fn receive(&mut self, path: QuicPath, datagram: &mut [u8], shared: &mut QuicShared) {
        if let Some(allowance) = self
            .amplification_credit
            .as_mut()
            .filter(|_| path == self.path)
        {
            *allowance += AMPLIFICATION * datagram.len();
        }
        if let Some(closing) = &mut self.closing {
            closing.arrivals = closing.arrivals.saturating_add(1);
            closing.owes_close |= closing.arrivals.is_power_of_two();
        } else if self.is_client && path.remote == self.path.remote {
            self.path = path;
            self.receive_packets(path, datagram, shared);
        } else if !self.is_client && (path == self.path || self.is_confirmed) {
            self.receive_packets(path, datagram, shared);
        } else {
            shared.counters.packets_dropped += 1;
        }
    }

    pub(super) fn receive_packets(
        &mut self,
        path: QuicPath,
        mut rest: &mut [u8],
        shared: &mut QuicShared,
    ) {
        let is_padded = rest.len() >= DATAGRAM_BYTES;
        while let Some(header) = QuicHeader::parse(rest).filter(|_| self.closing.is_none()) {
            let kind = header.kind;
            let number_at = header.number_at;
            let length = header.length;
            let source = ConnectionId::new(header.source);
            let is_new = self.is_client && self.peer_ids.is_empty() && self.retry_id.is_none();
            match kind {
                QuicPacketKind::VersionNegotiation if is_new => {
                    return self.on_version_negotiation(&header, shared);
                }
                QuicPacketKind::Retry if is_new => return self.on_retry(&header, rest),
                _ => {}
            }

            let packet;
            (packet, rest) = rest.split_at_mut(length);
            let taken = match (kind, source) {
                (QuicPacketKind::Protected(EncryptionLevel::Initial), _)
                    if !is_padded && !self.is_client =>
                {
                    Ok(false)
                }
                (QuicPacketKind::Protected(level), Some(source)) => {
                    self.on_packet(level, path, source, packet, number_at, shared)
                }
                _ => Ok(false),
            };
            match taken {
                Ok(is_taken) => shared.counters.packets_dropped += u64::from(!is_taken),
                Err(error) => self.fail(error, shared),
            }
        }
    }

    fn on_version_negotiation(&mut self, header: &QuicHeader<'_>, shared: &QuicShared) {
        let has_ours = header.token.as_chunks().0.contains(&VERSION.to_be_bytes());
        if header.source == &*self.original_id && !has_ours {
            self.stop("the server does not support QUIC version 1", None, shared);
        }
    }

    fn on_retry(&mut self, header: &QuicHeader<'_>, packet: &[u8]) {
        let parts = packet.split_last_chunk();
        let is_authentic =
            parts.is_some_and(|(rest, tag)| retry_tag(&self.original_id, rest) == *tag);
        let id =
            ConnectionId::new(header.source).filter(|it| is_authentic && *it != self.original_id);
        let Some(id) = id.filter(|_| (1..=TOKEN_BYTES_MAX).contains(&header.token.len())) else {
            return;
        };
        self.retry_id = Some(id);
        self.token = header.token.to_vec();
        self.spaces[0].keys = Some(KeyPair::initial(&id, true));
        self.in_flight = 0;
        self.pto_count = 0;
        self.congestion = Congestion::new();
        for packet in core::mem::take(&mut self.spaces[0].sent).into_values() {
            self.retransmit(EncryptionLevel::Initial, packet.frames);
        }
    }

    /// Processes a received packet. Returns whether it was accepted.
    fn on_packet(
        &mut self,
        level: EncryptionLevel,
        path: QuicPath,
        source: ConnectionId,
        packet: &mut [u8],
        number_at: usize,
        shared: &mut QuicShared,
    ) -> Result<bool, QuicError> {
        let is_ahead = level != EncryptionLevel::Initial && !self.is_established();
        let space = &mut self.spaces[level as usize];
        let length = packet.len();
        let Some(keys) = &space.keys else {
            let is_buffered = is_ahead
                && self.early_packets.len() < EARLY_PACKETS_MAX
                && length <= 2 * DATAGRAM_BYTES;
            self.early_packets
                .extend(is_buffered.then(|| Vec::from(packet)));
            return Ok(is_buffered);
        };

        let Some(packet) = UnmaskedPacket::new(
            packet,
            number_at,
            &keys.remote.header,
            space.expected_number(),
        ) else {
            return Ok(false);
        };
        let number = packet.number;
        let has_reserved_bits = packet.has_reserved_bits();
        let Some((payload, is_update)) = space.open(packet) else {
            self.decrypt_failures += 1;
            return (self.decrypt_failures < INTEGRITY_LIMIT)
                .ok_or(QuicError::AEAD_LIMIT)
                .map(|()| false);
        };

        shared.counters.key_updates += u64::from(is_update);
        if space.is_duplicate(number) {
            return Ok(false);
        }

        let is_newest = number >= space.expected_number();
        if self.peer_ids.is_empty() {
            self.peer_ids.insert(
                0,
                PeerId {
                    id: source,
                    reset_token: None,
                },
            );
        }
        (!has_reserved_bits && !payload.is_empty()).ok_or(QuicError::PROTOCOL)?;

        // A Handshake packet proves that the client owns its address (RFC 9000, 8.1).
        if level == EncryptionLevel::Handshake && !self.is_client {
            self.amplification_credit = None;
            self.discard_space(EncryptionLevel::Initial);
        }
        self.received_at = shared.now;
        self.has_pinged = false;

        let mut elicits_ack = false;
        let mut is_probing = true;
        let mut payload = QuicReader::over(payload);
        while !payload.is_empty() && self.closing.is_none() {
            let frame = QuicFrame::parse(&mut payload)?;
            (level == EncryptionLevel::Application || frame.is_allowed_in_handshake())
                .ok_or(QuicError::PROTOCOL)?;
            elicits_ack |= frame.elicits_ack();
            is_probing &= frame.is_probing();
            // If a frame is not accepted, leave the packet unacknowledged, so that the peer retransmits the frame.
            if !self.on_frame(level, frame, shared)? {
                return Ok(false);
            }
        }

        self.spaces[level as usize].on_received(shared.now, number, elicits_ack);
        if path != self.path && is_newest && !is_probing {
            self.migrate(path, length, shared);
        }
        Ok(true)
    }

    /// Switches to the client's new address, for example after NAT rebinding (RFC 9000, 9.3).
    fn migrate(&mut self, path: QuicPath, received_bytes: usize, shared: &mut QuicShared) {
        if path.remote.address != self.path.remote.address {
            self.congestion = Congestion::new();
        }
        self.path = path;
        self.amplification_credit = Some(AMPLIFICATION * received_bytes);
        self.challenge = Some(shared.random_bytes());
        self.streams.controls.insert(ControlFrame::Challenge);
        shared.counters.address_changes += 1;
    }

    /// Processes a received frame. Returns whether it was accepted.
    fn on_frame(
        &mut self,
        level: EncryptionLevel,
        frame: QuicFrame<'_>,
        shared: &mut QuicShared,
    ) -> Result<bool, QuicError> {
        let streams = &mut self.streams;
        match frame {
            QuicFrame::NewToken | QuicFrame::HandshakeDone if !self.is_client => {
                return Err(QuicError::PROTOCOL);
            }
            // The peer cannot retire a connection id, because we issue only one and this packet uses it.
            QuicFrame::RetireConnectionId => return Err(QuicError::PROTOCOL),
            QuicFrame::Padding | QuicFrame::Ping | QuicFrame::Blocked | QuicFrame::NewToken => {}
            QuicFrame::Ack(ack) => self.on_ack(level, ack, shared)?,
            // Session tickets are ignored, and a client sends no post-handshake messages.
            QuicFrame::Crypto { .. } if level == EncryptionLevel::Application => {
                self.is_client.ok_or(QuicError::PROTOCOL)?
            }
            QuicFrame::Crypto { offset, data } => {
                let inbox = &mut self.spaces[level as usize].crypto_in;
                (offset + data.len() as u64 <= inbox.read + CRYPTO_WINDOW)
                    .ok_or(QuicError::CRYPTO_BUFFER)?;
                return Ok(inbox.try_insert(offset, data));
            }
            QuicFrame::Stream {
                id,
                offset,
                data,
                is_last,
            } => return streams.on_data(id, offset, data, is_last, shared),
            QuicFrame::ResetStream { id, size } => streams.on_reset(id, size, shared)?,
            QuicFrame::StopSending { id, code } => streams.on_stop(id, code, shared)?,
            QuicFrame::MaxData(limit) => streams.on_max_data(limit),
            QuicFrame::MaxStreamData { id, limit } => {
                streams.on_max_stream_data(id, limit, shared)?
            }
            QuicFrame::MaxStreams { direction, limit } => streams.on_max_streams(direction, limit),
            QuicFrame::NewConnectionId {
                sequence,
                retire_prior_to,
                id,
                reset_token,
            } => {
                self.on_new_id(
                    sequence,
                    retire_prior_to,
                    PeerId {
                        id,
                        reset_token: Some(reset_token),
                    },
                )?;
            }
            QuicFrame::PathChallenge(data) => self.response = Some(data),
            QuicFrame::PathResponse(data) if self.challenge == Some(data) => {
                self.challenge = None;
                self.amplification_credit = None;
                self.validated_remote = self.path.remote;
            }
            QuicFrame::PathResponse(_) => {}
            QuicFrame::Close {
                code,
                is_application,
            } => {
                let reason = match (is_application, code) {
                    (false, QuicError::TLS..0x200) => "the peer sent a fatal TLS alert",
                    (false, 2) => "connection refused",
                    _ => "the peer closed the connection",
                };
                self.stop(reason, None, shared);
            }
            QuicFrame::HandshakeDone => self.confirm_handshake(),
        }
        Ok(true)
    }

    fn on_new_id(
        &mut self,
        sequence: u64,
        retire_prior_to: u64,
        id: PeerId,
    ) -> Result<(), QuicError> {
        self.peer_ids
            .values()
            .all(|it| !it.id.is_empty())
            .ok_or(QuicError::PROTOCOL)?;
        self.peer_ids.entry(sequence).or_insert(id);
        self.retired_below = self.retired_below.max(retire_prior_to);
        let retired = self.peer_ids.extract_if(..self.retired_below, |_, _| true);
        let controls = &mut self.streams.controls;
        controls.extend(retired.map(|(sequence, _)| ControlFrame::RetireId(sequence)));
        let retiring = controls
            .range(ControlFrame::RetireId(0)..ControlFrame::Ping)
            .count();
        (self.peer_ids.len() <= PEER_IDS_MAX && retiring <= RETIRING_MAX).ok_or(QuicError::ID_LIMIT)
    }

    /// Whether the datagram is a stateless reset (RFC 9000, 10.3).
    pub(super) fn is_reset_by(&self, datagram: &[u8]) -> bool {
        let token = self.peer_ids.values().next().and_then(|it| it.reset_token);
        let both = token.zip(datagram.last_chunk::<16>());
        both.is_some_and(|(token, last)| Secret::constant_time_eq(&token, last))
    }

    /// Whether data may be waiting to be sent.
    pub(super) fn has_unsent(&self) -> bool {
        self.streams.may_send() || !self.is_confirmed
    }

    /// Writes the next datagram to `out`, which must be empty. Writes nothing if no datagram can be sent now.
    pub(super) fn fill_datagram(&mut self, shared: &mut QuicShared, out: &mut Vec<u8>) {
        if self.closing.as_ref().is_some_and(|it| !it.owes_close) {
            return;
        }
        self.maybe_update_keys(shared);

        let mut capacity = self
            .amplification_credit
            .map_or(DATAGRAM_BYTES, |it| it.min(DATAGRAM_BYTES));
        let is_full_size = capacity == DATAGRAM_BYTES;
        let mut packets = LEVELS.map(|level| {
            self.spaces[level as usize]
                .keys
                .as_ref()
                .filter(|_| is_full_size || level != EncryptionLevel::Initial)?;
            let payload_max = capacity.checked_sub(self.header(level).overhead())?;
            let packet = self.build_packet(level, payload_max, shared.now);
            if packet.payload.is_empty() {
                return None;
            }
            capacity = payload_max - packet.payload.len();
            Some(packet)
        });

        if packets.iter().flatten().any(|it| it.needs_padding)
            && let Some(first) = packets.iter_mut().flatten().next()
        {
            first.payload.resize(first.payload.len() + capacity, 0);
        }

        for packet in packets.into_iter().flatten() {
            self.seal(packet, shared.now, out);
        }

        self.amplification_credit = self.amplification_credit.map(|it| it - out.len());
        if let Some(closing) = &mut self.closing {
            closing.owes_close = false;
        } else if self.is_client && self.spaces[EncryptionLevel::Handshake as usize].next_number > 0
        {
            self.discard_space(EncryptionLevel::Initial);
        }
    }

    fn maybe_update_keys(&mut self, shared: &mut QuicShared) {
        let space = &mut self.spaces[EncryptionLevel::Application as usize];
        let Some(first) = space.update.as_ref().map(|it| it.first_sent) else {
            return;
        };
        let used = space.next_number - first;
        if used >= shared.packets_per_key
            && self.is_confirmed
            && space.largest_acknowledged >= Some(first)
        {
            space.update_keys();
            shared.counters.key_updates += 1;
        } else if used >= 2 * super::PACKETS_PER_KEY - 1 && self.closing.is_none() {
            self.fail(QuicError::AEAD_LIMIT, shared);
        }
    }

    fn header(&self, level: EncryptionLevel) -> OutgoingHeader<'_> {
        let space = &self.spaces[level as usize];
        let known = self.peer_ids.values().next();
        OutgoingHeader {
            level,
            destination: known
                .map(|it| &it.id)
                .or(self.retry_id.as_ref())
                .unwrap_or(&self.original_id),
            source: &self.local_id,
            token: &self.token,
            key_phase: space.update.as_ref().is_some_and(|it| it.phase),
            number: space.next_number,
        }
    }

    fn may_add(&self, level: EncryptionLevel, now: Instant) -> bool {
        let space = &self.spaces[level as usize];
        let has_memory = space.sent.len() * BYTES_PER_PACKET < self.charged + self.streams.charged;
        // Packets in flight to the old address must not delay the path challenge to the new address.
        let has_window = self.in_flight < self.congestion.window() || self.challenge.is_some();
        // The window may be full of packets that the peer cannot decrypt until it gets lost CRYPTO data. A space with
        // nothing in flight has no probe timer to end that deadlock, so it may send one packet.
        let is_handshake_idle = level != EncryptionLevel::Application && space.sent.is_empty();
        let is_due = self.congestion.next_at <= now;
        space.probes > 0 || has_memory && (has_window || is_handshake_idle) && is_due
    }

    fn build_packet(
        &mut self,
        level: EncryptionLevel,
        capacity: usize,
        now: Instant,
    ) -> PendingPacket {
        let mut packet = PendingPacket {
            level,
            payload: Vec::new(),
            frames: Vec::new(),
            needs_padding: level == EncryptionLevel::Initial && self.is_client,
        };

        if let Some(closing) = &self.closing {
            match closing.close.filter(|_| capacity >= CONTROL_BYTES_MAX) {
                Some((code, true)) if level == EncryptionLevel::Application => {
                    put_varints(&mut packet.payload, &[frame::APPLICATION_CLOSE, code, 0])
                }
                Some((_, true)) => put_varints(
                    &mut packet.payload,
                    &[frame::CLOSE, QuicError::APPLICATION, 0, 0],
                ),
                Some((code, false)) => {
                    put_varints(&mut packet.payload, &[frame::CLOSE, code, 0, 0])
                }
                None => {}
            }
            return packet;
        }

        let ack_at = self.spaces[level as usize].ack_at;
        if ack_at.is_some() {
            self.spaces[level as usize].put_ack(now, &mut packet.payload);
            if packet.payload.len() + CONTROL_BYTES_MAX > capacity {
                packet.payload.clear();
            }
        }

        let ack_bytes = packet.payload.len();
        if self.may_add(level, now) && ack_bytes + CONTROL_BYTES_MAX <= capacity {
            packet.payload.reserve(capacity);
            match level {
                EncryptionLevel::Application => self.add_stream_frames(capacity, &mut packet),
                _ => self.add_crypto(capacity, &mut packet),
            }
            let probes = &mut self.spaces[level as usize].probes;
            if packet.frames.is_empty() && (*probes > 0 || packet.payload.len() > ack_bytes) {
                put_varints(&mut packet.payload, &[frame::PING]);
                packet.frames.push(SentFrame::Control(ControlFrame::Ping));
            }
            *probes = probes.saturating_sub(1);
        }

        if packet.frames.is_empty() && ack_at.is_none_or(|at| at > now) {
            packet.payload.clear();
        } else if ack_bytes > 0 {
            self.spaces[level as usize].ack_at = None;
        }
        packet.needs_padding |= level == EncryptionLevel::Initial && !packet.frames.is_empty();
        packet
    }

    fn add_crypto(&mut self, capacity: usize, packet: &mut PendingPacket) {
        let outbox = &mut self.spaces[packet.level as usize].crypto_out;
        let range = outbox.take(
            capacity - packet.payload.len() - CONTROL_BYTES_MAX,
            u64::MAX,
        );
        if !range.is_empty() {
            put_varints(
                &mut packet.payload,
                &[frame::CRYPTO, range.start, range.end - range.start],
            );
            outbox.copy(&range, &mut packet.payload);
            packet.frames.push(SentFrame::Crypto(range));
        }
    }

    fn add_stream_frames(&mut self, capacity: usize, packet: &mut PendingPacket) {
        let out = &mut packet.payload;
        if let Some(data) = self.response.take() {
            put_varints(out, &[frame::PATH_RESPONSE]);
            out.extend(data);
            packet.needs_padding = true;
        }

        while out.len() + CONTROL_BYTES_MAX <= capacity
            && let Some(control) = self.streams.controls.pop_first()
        {
            let before = out.len();
            match control {
                ControlFrame::Challenge if let Some(data) = self.challenge => {
                    put_varints(out, &[frame::PATH_CHALLENGE]);
                    out.extend(data);
                    packet.needs_padding = true;
                }
                ControlFrame::HandshakeDone => put_varints(out, &[frame::HANDSHAKE_DONE]),
                ControlFrame::RetireId(sequence) => {
                    put_varints(out, &[frame::RETIRE_CONNECTION_ID, sequence])
                }
                ControlFrame::Ping => put_varints(out, &[frame::PING]),
                _ => self.streams.put_control(control, out),
            }
            packet
                .frames
                .extend((out.len() > before).then_some(SentFrame::Control(control)));
        }

        if self.challenge.is_none() {
            self.streams.put_data(capacity, out, &mut packet.frames);
        }
    }

    fn seal(&mut self, packet: PendingPacket, now: Instant, out: &mut Vec<u8>) {
        let index = packet.level as usize;
        let start = out.len();
        if let Some(keys) = &self.spaces[index].keys {
            self.header(packet.level)
                .seal(&packet.payload, &keys.local, out);
        }
        let space = &mut self.spaces[index];
        let bytes = out.len() - start;
        let has_crypto = matches!(packet.frames[..], [SentFrame::Crypto(_)]);
        if has_crypto && packet.level == EncryptionLevel::Initial {
            self.hello_sent_at = now;
        }
        if !packet.frames.is_empty() {
            space.sent.insert(
                space.next_number,
                SentPacket {
                    at: now,
                    bytes,
                    frames: packet.frames,
                },
            );
            self.in_flight += bytes;
            self.congestion.on_sent(now, bytes);
            self.sent_at = Some(now);
        }
        space.next_number += 1;
    }
}
