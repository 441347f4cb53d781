//! The frames of streams: received, sent, delivered and lost.

use super::{BUFFER_LARGEST, ONE_WAY, Stream, StreamTable, Writing};
use crate::http2::memory::Purpose;
use crate::quic::Shared;
use crate::quic::frame::{self, Fault};
use crate::quic::parameters::Parameters;
use crate::quic::space::{Carried, Control};
use crate::quic::wire::put;
use alloc::vec::Vec;
use core::ops::Range;

/// Type, id, offset and length of a frame.
const FRAME_BYTES_MAX: usize = 1 + 8 + 8 + 2;

impl StreamTable {
    pub fn on_parameters(&mut self, peer: &Parameters) {
        (self.peer_windows, self.peer_limit) = (peer.windows, peer.max_data);
        self.on_max_streams(0, peer.streams[0]);
        self.on_max_streams(1, peer.streams[1]);
    }

    pub fn on_max_streams(&mut self, direction: usize, limit: u64) {
        let allowed = &mut self.allowed[direction << 1 | self.side as usize];
        *allowed = limit.max(*allowed);
    }

    pub fn on_max_data(&mut self, limit: u64) {
        self.peer_limit = self.peer_limit.max(limit);
        self.sendable.extend(self.all.keys());
    }

    /// The stream that a frame names, unless it is over. A new one opens all before it, too (3.2).
    fn named(
        &mut self,
        id: u64,
        is_from_sender: bool,
        shared: &mut Shared,
    ) -> Result<Option<&mut Stream>, Fault> {
        let (kind, index, is_own) = (id as usize & 3, id >> 2, id & 1 == self.side);
        Fault::STREAM_STATE.unless(id & ONE_WAY == 0 || is_own != is_from_sender)?;
        match is_own {
            true => Fault::STREAM_STATE.unless(index < self.opened[kind])?,
            false => Fault::STREAM_LIMIT.unless(index < self.allowed[kind])?,
        }
        while self.opened[kind] <= index {
            self.add(kind, shared);
        }
        Ok(self.all.get_mut(&id).map(|it| &mut **it))
    }

    /// Says whether it took the bytes.
    pub fn on_data(
        &mut self,
        id: u64,
        (offset, data): (u64, &[u8]),
        is_last: bool,
        shared: &mut Shared,
    ) -> Result<bool, Fault> {
        let Some(stream) = self.named(id, true, shared)? else {
            return Ok(true);
        };
        stream.reach(offset + data.len() as u64, is_last)?;
        let is_wanted = stream.stopped.is_none() && !stream.is_reset && !stream.is_refused;
        let is_taken = !is_wanted || stream.inbox.maybe_add(offset, data);
        self.settle(id, shared);
        Ok(is_taken)
    }

    pub fn on_reset(&mut self, id: u64, size: u64, shared: &mut Shared) -> Result<(), Fault> {
        if let Some(stream) = self.named(id, true, shared)? {
            let was_read_out = stream.is_read_out();
            stream.reach(size, true)?;
            stream.is_reset = !was_read_out;
            self.settle(id, shared);
        }
        Ok(())
    }

    pub fn on_stop(&mut self, id: u64, code: u64, shared: &mut Shared) -> Result<(), Fault> {
        self.named(id, false, shared)?;
        self.reset(id, code);
        self.settle(id, shared);
        Ok(())
    }

    pub fn on_window(&mut self, id: u64, limit: u64, shared: &mut Shared) -> Result<(), Fault> {
        if let Some(stream) = self.named(id, false, shared)? {
            stream.peer_limit = stream.peer_limit.max(limit);
            self.sendable.insert(id);
        }
        Ok(())
    }

    pub fn on_delivered(&mut self, id: u64, range: Range<u64>, is_last: bool, shared: &mut Shared) {
        let Some(stream) = self.all.get_mut(&id) else {
            return;
        };
        // Most of the buffer was on its way at once.
        let more = stream.capacity;
        let is_tight = stream.outbox.sent.saturating_sub(range.start) > more as u64 * 3 / 4;
        if is_tight
            && stream.writing == Writing::Open
            && more < BUFFER_LARGEST
            && shared.memory.maybe_take(self.account, more, Purpose::Speed)
        {
            stream.capacity += more;
            stream.charged += more;
            self.charged += more;
        }
        stream.outbox.on_acknowledged(range);
        if is_last && !stream.is_cancelled() {
            stream.writing = Writing::Delivered;
        }
        self.sendable.insert(id);
        self.settle(id, shared);
    }

    pub fn on_reset_delivered(&mut self, id: u64, shared: &mut Shared) {
        if let Some(stream) = self.all.get_mut(&id) {
            stream.writing = Writing::Reset;
            self.settle(id, shared);
        }
    }

    pub fn on_lost(&mut self, id: u64, range: Range<u64>, is_last: bool) {
        if let Some(stream) = self.all.get_mut(&id) {
            stream.outbox.on_lost(range);
            if is_last && stream.writing == Writing::Finished {
                stream.writing = Writing::Finishing;
            }
            self.sendable.insert(id);
        }
    }

    pub fn may_send(&self) -> bool {
        !self.sendable.is_empty() || !self.controls.is_empty()
    }

    /// Appends the frame, unless it is no longer needed.
    pub fn put_control(&self, control: Control, out: &mut Vec<u8>) {
        let find = |id| self.all.get(&id);
        match control {
            Control::MaxStreams(kind) => put(
                out,
                &[frame::MAX_STREAMS + kind as u64 / 2, self.allowed[kind]],
            ),
            Control::Window(id) if let Some(stream) = find(id).filter(|it| it.size.is_none()) => {
                put(out, &[frame::MAX_STREAM_DATA, id, stream.limit]);
            }
            Control::Stop(id)
                if let Some(code) = find(id)
                    .filter(|it| it.size.is_none())
                    .and_then(|it| it.stopped) =>
            {
                put(out, &[frame::STOP_SENDING, id, code]);
            }
            Control::Reset(id)
                if let Some(stream) = find(id)
                    && let Writing::Resetting(code) = stream.writing =>
            {
                put(out, &[frame::RESET_STREAM, id, code, stream.outbox.sent]);
            }
            _ => {}
        }
    }

    /// Appends data until `out` has `room` bytes.
    pub fn put_data(&mut self, room: usize, out: &mut Vec<u8>, carried: &mut Vec<Carried>) {
        while let Some(most @ 1..) = room.checked_sub(out.len() + FRAME_BYTES_MAX)
            && let Some(&id) = self
                .sendable
                .range(self.last_sent + 1..)
                .next()
                .or(self.sendable.first())
        {
            self.last_sent = id;
            let Some(stream) = self.all.get_mut(&id).filter(|it| !it.is_cancelled()) else {
                self.sendable.remove(&id);
                continue;
            };
            let before = stream.outbox.sent;
            let limit = stream
                .peer_limit
                .min(before + self.peer_limit - self.sent_bytes);
            let range = stream.outbox.take(most, limit);
            self.sent_bytes += stream.outbox.sent - before;
            let is_last =
                stream.writing == Writing::Finishing && range.end == stream.outbox.written();
            if is_last {
                stream.writing = Writing::Finished;
            } else if range.is_empty() {
                self.sendable.remove(&id);
                continue;
            }
            put(
                out,
                &[
                    frame::STREAM | u64::from(is_last),
                    id,
                    range.start,
                    range.end - range.start,
                ],
            );
            stream.outbox.copy(&range, out);
            carried.push(Carried::Stream(id, range, is_last));
        }
    }
}

impl Stream {
    /// The peer has sent up to there (4.5).
    fn reach(&mut self, end: u64, is_last: bool) -> Result<(), Fault> {
        self.highest = self.highest.max(end);
        let size = self.size.or(is_last.then_some(end));
        Fault::FINAL_SIZE
            .unless(size.is_none_or(|it| self.highest <= it && (!is_last || end == it)))?;
        Fault::FLOW_CONTROL.unless(end <= self.limit)?;
        self.size = size;
        Ok(())
    }
}
