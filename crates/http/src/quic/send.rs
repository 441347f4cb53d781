//! Fills the next datagram of a connection.

use super::connection::{LEVELS, QuicConnection};
use super::frame::{self, QuicError};
use super::space::{ControlFrame, SentFrame, SentPacket};
use super::wire::{OutgoingHeader, put_varints};
use super::{DATAGRAM_BYTES, QuicShared};
use alloc::vec::Vec;
use rayos_base::time::Instant;
use rayos_tls::quic::Level;

/// Upper bound on a control frame, and on the header of a CRYPTO frame.
const CONTROL_BYTES_MAX: usize = 25;
/// A connection may have one packet in flight per this many bytes of charged memory. This limits a peer that forces
/// tiny packets.
const BYTES_PER_PACKET: usize = 512;

/// The content of a packet.
struct PendingPacket {
    level: Level,
    payload: Vec<u8>,
    /// Empty unless the packet is ack-eliciting.
    frames: Vec<SentFrame>,
    needs_padding: bool,
}

impl QuicConnection {
    /// Whether data may be waiting to be sent.
    pub(super) fn has_unsent(&self) -> bool {
        self.streams.may_send() || !self.is_confirmed
    }

    /// Appends the next datagram to the empty `out`, if there is one to send now.
    pub(super) fn fill(&mut self, shared: &mut QuicShared, out: &mut Vec<u8>) {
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
                .filter(|_| is_full_size || level != Level::Initial)?;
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
        } else if self.is_client && self.spaces[Level::Handshake as usize].next_number > 0 {
            self.discard(Level::Initial);
        }
    }

    fn maybe_update_keys(&mut self, shared: &mut QuicShared) {
        let space = &mut self.spaces[Level::Application as usize];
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

    fn header(&self, level: Level) -> OutgoingHeader<'_> {
        let (space, known) = (&self.spaces[level as usize], self.peer_ids.values().next());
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

    fn may_add(&self, level: Level, now: Instant) -> bool {
        let space = &self.spaces[level as usize];
        let has_memory = space.sent.len() * BYTES_PER_PACKET < self.charged + self.streams.charged;
        // Packets in flight to the old address must not delay the path challenge to the new address.
        let has_window = self.in_flight < self.congestion.window() || self.challenge.is_some();
        space.probes > 0 || has_memory && has_window && self.congestion.next_at <= now
    }

    fn build_packet(&mut self, level: Level, capacity: usize, now: Instant) -> PendingPacket {
        let mut packet = PendingPacket {
            level,
            payload: Vec::new(),
            frames: Vec::new(),
            needs_padding: level == Level::Initial && self.is_client,
        };
        if let Some(closing) = &self.closing {
            match closing.close.filter(|_| capacity >= CONTROL_BYTES_MAX) {
                Some((code, true)) if level == Level::Application => {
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
                Level::Application => self.add_stream_frames(capacity, &mut packet),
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
        packet.needs_padding |= level == Level::Initial && !packet.frames.is_empty();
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
        let (index, start) = (packet.level as usize, out.len());
        if let Some(keys) = &self.spaces[index].keys {
            self.header(packet.level).seal(
                &packet.payload,
                (&keys.local.header, &keys.local.packet),
                out,
            );
        }
        let (space, bytes) = (&mut self.spaces[index], out.len() - start);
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
