//! The frames of streams: received, sent, delivered and lost.

use super::{BUFFER_LARGEST, QuicStream, SendState, StreamTable, UNIDIRECTIONAL};
use crate::http2::memory::ReservePurpose;
use crate::quic::QuicShared;
use crate::quic::frame::{self, QuicError};
use crate::quic::parameters::TransportParameters;
use crate::quic::space::{ControlFrame, SentFrame};
use crate::quic::wire::put_varints;
use alloc::vec::Vec;
use core::ops::Range;

/// Maximum header size of a STREAM frame: type, id, offset and length.
const FRAME_BYTES_MAX: usize = 1 + 8 + 8 + 2;

impl StreamTable {
    pub(crate) fn on_parameters(&mut self, peer: &TransportParameters) {
        (self.peer_windows, self.peer_limit) = (peer.windows, peer.max_data);
        self.on_max_streams(0, peer.streams[0]);
        self.on_max_streams(1, peer.streams[1]);
    }

    pub(crate) fn on_max_streams(&mut self, direction: usize, limit: u64) {
        let allowed = &mut self.allowed[direction << 1 | self.side as usize];
        *allowed = limit.max(*allowed);
    }

    pub(crate) fn on_max_data(&mut self, limit: u64) {
        self.peer_limit = self.peer_limit.max(limit);
        self.sendable.extend(self.all.keys());
    }

    /// Returns the stream, or `None` if it is closed. A new id also opens all lower ids of its type (3.2).
    fn get_or_open(
        &mut self,
        id: u64,
        is_from_sender: bool,
        shared: &mut QuicShared,
    ) -> Result<Option<&mut QuicStream>, QuicError> {
        let (kind, index, is_own) = (id as usize & 3, id >> 2, id & 1 == self.side);
        QuicError::STREAM_STATE.unless(id & UNIDIRECTIONAL == 0 || is_own != is_from_sender)?;
        match is_own {
            true => QuicError::STREAM_STATE.unless(index < self.opened[kind])?,
            false => QuicError::STREAM_LIMIT.unless(index < self.allowed[kind])?,
        }
        while self.opened[kind] <= index {
            self.add(kind, shared);
        }
        Ok(self.all.get_mut(&id).map(|it| &mut **it))
    }

    /// Returns whether the bytes were accepted.
    pub(crate) fn on_data(
        &mut self,
        id: u64,
        offset: u64,
        data: &[u8],
        is_last: bool,
        shared: &mut QuicShared,
    ) -> Result<bool, QuicError> {
        let Some(stream) = self.get_or_open(id, true, shared)? else {
            return Ok(true);
        };
        stream.record_offset(offset + data.len() as u64, is_last)?;
        let is_wanted = stream.stopped.is_none() && !stream.is_reset && !stream.is_refused;
        let is_taken = !is_wanted || stream.receive_buffer.try_insert(offset, data);
        self.on_change(id, shared);
        Ok(is_taken)
    }

    pub(crate) fn on_reset(
        &mut self,
        id: u64,
        size: u64,
        shared: &mut QuicShared,
    ) -> Result<(), QuicError> {
        if let Some(stream) = self.get_or_open(id, true, shared)? {
            let was_fully_read = stream.is_fully_read();
            stream.record_offset(size, true)?;
            stream.is_reset = !was_fully_read;
            self.on_change(id, shared);
        }
        Ok(())
    }

    pub(crate) fn on_stop(
        &mut self,
        id: u64,
        code: u64,
        shared: &mut QuicShared,
    ) -> Result<(), QuicError> {
        self.get_or_open(id, false, shared)?;
        self.reset(id, code);
        self.on_change(id, shared);
        Ok(())
    }

    pub(crate) fn on_max_stream_data(
        &mut self,
        id: u64,
        limit: u64,
        shared: &mut QuicShared,
    ) -> Result<(), QuicError> {
        if let Some(stream) = self.get_or_open(id, false, shared)? {
            stream.peer_limit = stream.peer_limit.max(limit);
            self.sendable.insert(id);
        }
        Ok(())
    }

    pub(crate) fn on_delivered(
        &mut self,
        id: u64,
        range: Range<u64>,
        is_last: bool,
        shared: &mut QuicShared,
    ) {
        let Some(stream) = self.all.get_mut(&id) else {
            return;
        };
        // Grow the buffer if most of it was in flight at once.
        let more = stream.capacity;
        let is_tight = stream.send_buffer.sent.saturating_sub(range.start) > more as u64 * 3 / 4;
        if is_tight
            && stream.send_state == SendState::Open
            && more < BUFFER_LARGEST
            && shared
                .memory
                .try_reserve(self.account, more, ReservePurpose::GrowWindow)
        {
            stream.capacity += more;
            stream.charged += more;
            self.charged += more;
        }
        stream.send_buffer.on_acknowledged(range);
        if is_last && !stream.is_cancelled() {
            stream.send_state = SendState::Delivered;
        }
        self.sendable.insert(id);
        self.on_change(id, shared);
    }

    pub(crate) fn on_reset_delivered(&mut self, id: u64, shared: &mut QuicShared) {
        if let Some(stream) = self.all.get_mut(&id) {
            stream.send_state = SendState::Reset;
            self.on_change(id, shared);
        }
    }

    pub(crate) fn on_lost(&mut self, id: u64, range: Range<u64>, is_last: bool) {
        if let Some(stream) = self.all.get_mut(&id) {
            stream.send_buffer.on_lost(range);
            if is_last && stream.send_state == SendState::Finished {
                stream.send_state = SendState::Finishing;
            }
            self.sendable.insert(id);
        }
    }

    pub(crate) fn may_send(&self) -> bool {
        !self.sendable.is_empty() || !self.controls.is_empty()
    }

    /// Appends the frame, unless it is no longer needed.
    pub(crate) fn put_control(&self, control: ControlFrame, out: &mut Vec<u8>) {
        let find = |id| self.all.get(&id);
        match control {
            ControlFrame::MaxStreams(kind) => put_varints(
                out,
                &[frame::MAX_STREAMS + kind as u64 / 2, self.allowed[kind]],
            ),
            ControlFrame::MaxStreamData(id)
                if let Some(stream) = find(id).filter(|it| it.final_size.is_none()) =>
            {
                put_varints(out, &[frame::MAX_STREAM_DATA, id, stream.limit]);
            }
            ControlFrame::StopSending(id)
                if let Some(code) = find(id)
                    .filter(|it| it.final_size.is_none())
                    .and_then(|it| it.stopped) =>
            {
                put_varints(out, &[frame::STOP_SENDING, id, code]);
            }
            ControlFrame::ResetStream(id)
                if let Some(stream) = find(id)
                    && let SendState::Resetting(code) = stream.send_state =>
            {
                put_varints(
                    out,
                    &[frame::RESET_STREAM, id, code, stream.send_buffer.sent],
                );
            }
            _ => {}
        }
    }

    /// Appends STREAM frames until `out` has `capacity` bytes.
    pub(crate) fn put_data(
        &mut self,
        capacity: usize,
        out: &mut Vec<u8>,
        frames: &mut Vec<SentFrame>,
    ) {
        while let Some(length_max @ 1..) = capacity.checked_sub(out.len() + FRAME_BYTES_MAX)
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
            let before = stream.send_buffer.sent;
            let limit = stream
                .peer_limit
                .min(before + self.peer_limit - self.sent_bytes);
            let range = stream.send_buffer.take(length_max, limit);
            self.sent_bytes += stream.send_buffer.sent - before;
            let is_last = stream.send_state == SendState::Finishing
                && range.end == stream.send_buffer.written();
            if is_last {
                stream.send_state = SendState::Finished;
            } else if range.is_empty() {
                self.sendable.remove(&id);
                continue;
            }
            put_varints(
                out,
                &[
                    frame::STREAM | u64::from(is_last),
                    id,
                    range.start,
                    range.end - range.start,
                ],
            );
            stream.send_buffer.copy(&range, out);
            frames.push(SentFrame::Stream(id, range, is_last));
        }
    }
}

impl QuicStream {
    /// Records a received offset and checks it against the final size and the window (4.5).
    fn record_offset(&mut self, end: u64, is_last: bool) -> Result<(), QuicError> {
        self.highest_received = self.highest_received.max(end);
        let size = self.final_size.or(is_last.then_some(end));
        QuicError::FINAL_SIZE
            .unless(size.is_none_or(|it| self.highest_received <= it && (!is_last || end == it)))?;
        QuicError::FLOW_CONTROL.unless(end <= self.limit)?;
        self.final_size = size;
        Ok(())
    }
}
