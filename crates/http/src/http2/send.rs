//! Flow control and fair scheduling of outgoing streams.

use super::Shared;
use super::connection::{Connection, Stream};
use super::frame::{self, Http2Reason, emit};
use super::hpack::{NO_TABLE, encode};
use super::outgoing::{MessagePart, OutgoingMessage};
use alloc::vec::Vec;
use rayos_socket::stream::{StreamState, Streams};

/// Frames are collected up to this size, or until the end of the step.
const FLUSH_BYTES: usize = 4096;
/// Bytes accepted beyond the transport's write space, because the transport signals writability only after a short
/// write.
const OVERFLOW_BYTES: usize = 1024;
/// Bytes that all streams share in one round.
const ROUND_BYTES: usize = 256 * 1024;

impl Connection {
    pub(crate) fn quota(&self) -> usize {
        (ROUND_BYTES / self.streams.len().max(1)).max(FLUSH_BYTES)
    }

    /// Bytes that the peer allows the stream to send next.
    fn allowance(&self, stream: &Stream) -> usize {
        let cannot_open = !self.receiver.has_settings || self.open.len() >= self.peer_streams_max;
        if stream.failure.is_some() || stream.number == 0 && cannot_open {
            return 0;
        }
        let window = self
            .send_window
            .min(self.peer_initial_window + stream.send_credit);
        match stream.outgoing.is_in_data() {
            true => (window.max(0) as usize).min(frame::PAYLOAD_BYTES_MAX),
            false => frame::PAYLOAD_BYTES_MAX,
        }
    }

    pub(crate) fn write_space(&self, stream: &Stream, below: &dyn Streams) -> usize {
        let space = match self.transport {
            Some(transport) if stream.outgoing.is_in_data() => {
                let space = below.write_space(transport) + OVERFLOW_BYTES;
                space.saturating_sub(self.out.len()).min(stream.quota)
            }
            _ => usize::MAX,
        };
        match self.out.len() < FLUSH_BYTES {
            true => space.min(self.allowance(stream)),
            false => 0,
        }
    }

    pub(crate) fn write(
        &mut self,
        key: u32,
        bytes: &[u8],
        below: &mut dyn Streams,
        shared: &mut Shared,
    ) -> usize {
        let mut rest = bytes;
        while !rest.is_empty()
            && let Some(stream) = self.streams.get(&key)
        {
            let limit = self.write_space(stream, below).min(rest.len());
            let Some(stream) = self.streams.get_mut(&key) else {
                break;
            };
            if limit == 0 {
                (stream.is_blocked, self.has_blocked) = (true, true);
                break;
            }
            let Some((count, part)) =
                stream
                    .outgoing
                    .next(&rest[..limit], &mut stream.request, encode)
            else {
                Http2Reason::Malformed.count(&mut shared.counters);
                self.abort(key, shared);
                break;
            };
            rest = &rest[count..];
            self.send(key, part);
            if self.out.len() >= FLUSH_BYTES {
                self.flush(below);
            }
        }
        bytes.len() - rest.len()
    }

    fn send(&mut self, key: u32, part: MessagePart<'_>) {
        let Some(stream) = self.streams.get_mut(&key) else {
            return;
        };
        let flags = if stream.outgoing.has_ended() {
            frame::END_STREAM
        } else {
            0
        };
        match part {
            MessagePart::Nothing => return,
            MessagePart::Block(mut block) => {
                if stream.number == 0 {
                    self.last_number = (self.last_number + 1) | 1;
                    stream.number = self.last_number;
                    self.open.insert(stream.number, key);
                }
                if core::mem::take(&mut self.owes_table_size) {
                    block.insert(0, NO_TABLE);
                }
                let flags = flags | frame::END_HEADERS;
                emit(&mut self.out, frame::HEADERS, flags, stream.number, &block);
            }
            MessagePart::Data(data) => {
                self.send_window -= data.len() as i64;
                stream.send_credit -= data.len() as i64;
                stream.quota -= data.len();
                emit(&mut self.out, frame::DATA, flags, stream.number, data);
            }
        }
        self.receiver.on_content_sent();
        self.close_if_complete(key);
    }

    pub(crate) fn finish(&mut self, key: u32) {
        if let Some(stream) = self.streams.get_mut(&key)
            && matches!(stream.outgoing, OutgoingMessage::UntilFinish)
        {
            stream.outgoing = OutgoingMessage::Ended;
            self.send(key, MessagePart::Data(&[]));
        }
    }

    pub(crate) fn flush(&mut self, below: &mut dyn Streams) {
        let Some(transport) = self.transport else {
            return;
        };
        if !self.receiver.has_settings && below.state(transport) == StreamState::Connecting {
            return;
        }
        while !self.out.is_empty()
            && let count @ 1.. = below.write(transport, &self.out)
        {
            self.out.drain(..count);
        }
    }

    pub(crate) fn wake_writers(&mut self, shared: &mut Shared) {
        let blocked = self.streams.iter().filter(|(_, it)| it.is_blocked);
        self.has_blocked = blocked.clone().next().is_some();
        let writable = blocked.filter(|(_, it)| self.allowance(it) > 0);
        let is_owed = |it: &Stream| it.quota > 0 && it.outgoing.is_in_data();
        let is_round_over = !writable.clone().any(|(_, it)| is_owed(it));
        let (writable, quota): (Vec<u32>, _) =
            (writable.map(|(key, _)| *key).collect(), self.quota());
        for key in writable {
            let Some(stream) = self.streams.get_mut(&key) else {
                continue;
            };
            if is_round_over {
                stream.quota = quota;
            }
            if stream.quota > 0 || !stream.outgoing.is_in_data() {
                stream.is_blocked = false;
                self.notify(key, shared);
            }
        }
    }
}
