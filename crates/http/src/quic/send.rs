//! Fills the next datagram of a connection.

use super::connection::{Connection, LEVELS};
use super::frame::{self, Fault};
use super::space::{Carried, Control, Sent};
use super::wire::{NewHeader, put};
use super::{DATAGRAM_BYTES, Shared};
use alloc::vec::Vec;
use rayos_base::time::Instant;
use rayos_tls::quic::Level;

/// The longest control frame, and the longest start of a CRYPTO frame.
const CONTROL_BYTES_MAX: usize = 25;
/// A peer that takes tiny pieces gets no more packets at once than its memory pays for.
const BYTES_FOR_A_PACKET: usize = 512;

/// The content of a packet.
struct Load {
    level: Level,
    payload: Vec<u8>,
    /// Empty unless it must be acknowledged.
    carried: Vec<Carried>,
    needs_padding: bool,
}

impl Connection {
    /// May there be something that waits for its turn?
    pub(super) fn has_unsent(&self) -> bool {
        self.streams.may_send() || !self.is_confirmed
    }

    /// Appends the next datagram to the empty `out`, if there is one to send now.
    pub(super) fn fill(&mut self, shared: &mut Shared, out: &mut Vec<u8>) {
        if self.end.as_ref().is_some_and(|it| !it.owes_close) {
            return;
        }
        self.maybe_update_keys(shared);
        let mut room = self
            .allowance
            .map_or(DATAGRAM_BYTES, |it| it.min(DATAGRAM_BYTES));
        let is_whole = room == DATAGRAM_BYTES;
        let mut loads = LEVELS.map(|level| {
            self.spaces[level as usize]
                .keys
                .as_ref()
                .filter(|_| is_whole || level != Level::Initial)?;
            let most = room.checked_sub(self.header(level).overhead())?;
            let load = self.load(level, most, shared.now);
            if load.payload.is_empty() {
                return None;
            }
            room = most - load.payload.len();
            Some(load)
        });
        if loads.iter().flatten().any(|it| it.needs_padding)
            && let Some(first) = loads.iter_mut().flatten().next()
        {
            first.payload.resize(first.payload.len() + room, 0);
        }
        for load in loads.into_iter().flatten() {
            self.seal(load, shared.now, out);
        }
        self.allowance = self.allowance.map(|it| it - out.len());
        if let Some(end) = &mut self.end {
            end.owes_close = false;
        } else if self.is_client && self.spaces[Level::Handshake as usize].next_number > 0 {
            self.discard(Level::Initial);
        }
    }

    fn maybe_update_keys(&mut self, shared: &mut Shared) {
        let space = &mut self.spaces[Level::Application as usize];
        let Some(first) = space.update.as_ref().map(|it| it.first_sent) else {
            return;
        };
        let used = space.next_number - first;
        if used >= shared.packets_a_key
            && self.is_confirmed
            && space.largest_acknowledged >= Some(first)
        {
            space.update_keys();
            shared.counters.key_updates += 1;
        } else if used >= 2 * super::PACKETS_A_KEY - 1 && self.end.is_none() {
            self.fail(Fault::KEYS_WORN, shared);
        }
    }

    fn header(&self, level: Level) -> NewHeader<'_> {
        let (space, known) = (&self.spaces[level as usize], self.peer_ids.values().next());
        NewHeader {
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
        let is_paid = space.sent.len() * BYTES_FOR_A_PACKET < self.charged + self.streams.charged;
        // The packets to an old address must not hold up the challenge for the new one.
        let has_window = self.in_flight < self.pace.window() || self.challenge.is_some();
        space.probes > 0 || is_paid && has_window && self.pace.next_at <= now
    }

    fn load(&mut self, level: Level, room: usize, now: Instant) -> Load {
        let mut load = Load {
            level,
            payload: Vec::new(),
            carried: Vec::new(),
            needs_padding: level == Level::Initial && self.is_client,
        };
        if let Some(end) = &self.end {
            match end.close.filter(|_| room >= CONTROL_BYTES_MAX) {
                Some((code, true)) if level == Level::Application => {
                    put(&mut load.payload, &[frame::APPLICATION_CLOSE, code, 0])
                }
                Some((_, true)) => {
                    put(&mut load.payload, &[frame::CLOSE, Fault::APPLICATION, 0, 0])
                }
                Some((code, false)) => put(&mut load.payload, &[frame::CLOSE, code, 0, 0]),
                None => {}
            }
            return load;
        }
        let ack_at = self.spaces[level as usize].ack_at;
        if ack_at.is_some() {
            self.spaces[level as usize].put_ack(now, &mut load.payload);
            if load.payload.len() + CONTROL_BYTES_MAX > room {
                load.payload.clear();
            }
        }
        let ack_bytes = load.payload.len();
        if self.may_add(level, now) && ack_bytes + CONTROL_BYTES_MAX <= room {
            load.payload.reserve(room);
            match level {
                Level::Application => self.load_streams(room, &mut load),
                _ => self.load_handshake(room, &mut load),
            }
            let probes = &mut self.spaces[level as usize].probes;
            if load.carried.is_empty() && (*probes > 0 || load.payload.len() > ack_bytes) {
                put(&mut load.payload, &[frame::PING]);
                load.carried.push(Carried::Control(Control::Ping));
            }
            *probes = probes.saturating_sub(1);
        }
        if load.carried.is_empty() && ack_at.is_none_or(|at| at > now) {
            load.payload.clear();
        } else if ack_bytes > 0 {
            self.spaces[level as usize].ack_at = None;
        }
        load.needs_padding |= level == Level::Initial && !load.carried.is_empty();
        load
    }

    fn load_handshake(&mut self, room: usize, load: &mut Load) {
        let outbox = &mut self.spaces[load.level as usize].outbox;
        let range = outbox.take(room - load.payload.len() - CONTROL_BYTES_MAX, u64::MAX);
        if !range.is_empty() {
            put(
                &mut load.payload,
                &[frame::CRYPTO, range.start, range.end - range.start],
            );
            outbox.copy(&range, &mut load.payload);
            load.carried.push(Carried::Crypto(range));
        }
    }

    fn load_streams(&mut self, room: usize, load: &mut Load) {
        let out = &mut load.payload;
        if let Some(data) = self.response.take() {
            put(out, &[frame::PATH_RESPONSE]);
            out.extend(data);
            load.needs_padding = true;
        }
        while out.len() + CONTROL_BYTES_MAX <= room
            && let Some(control) = self.streams.controls.pop_first()
        {
            let before = out.len();
            match control {
                Control::Challenge if let Some(data) = self.challenge => {
                    put(out, &[frame::PATH_CHALLENGE]);
                    out.extend(data);
                    load.needs_padding = true;
                }
                Control::HandshakeDone => put(out, &[frame::HANDSHAKE_DONE]),
                Control::RetireId(sequence) => put(out, &[frame::RETIRE_CONNECTION_ID, sequence]),
                Control::Ping => put(out, &[frame::PING]),
                _ => self.streams.put_control(control, out),
            }
            load.carried
                .extend((out.len() > before).then_some(Carried::Control(control)));
        }
        if self.challenge.is_none() {
            self.streams.put_data(room, out, &mut load.carried);
        }
    }

    fn seal(&mut self, load: Load, now: Instant, out: &mut Vec<u8>) {
        let (index, start) = (load.level as usize, out.len());
        if let Some(keys) = &self.spaces[index].keys {
            self.header(load.level).seal(
                &load.payload,
                (&keys.local.header, &keys.local.packet),
                out,
            );
        }
        let (space, bytes) = (&mut self.spaces[index], out.len() - start);
        if !load.carried.is_empty() {
            space.sent.insert(
                space.next_number,
                Sent {
                    at: now,
                    bytes,
                    carried: load.carried,
                },
            );
            self.in_flight += bytes;
            self.pace.on_sent(now, bytes);
            self.sent_at = Some(now);
        }
        space.next_number += 1;
    }
}
