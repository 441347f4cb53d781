//! The streams of a connection, with their flow control (RFC 9000, 2 to 4).
//!
//! Each stream's window is reserved when it is advertised. The connection therefore needs no window of its own, and an
//! unread stream blocks no other.
//! Invariant: `charged` is the memory that the streams have reserved from the account.

use super::QuicShared;
use super::buffers::{QuicReceiveBuffer, QuicSendBuffer};
use super::space::ControlFrame;
use crate::http2::memory::{PeerAccount, ReservePurpose};
use crate::quic::frame::{self, QuicError};
use crate::quic::parameters::TransportParameters;
use crate::quic::space::SentFrame;
use crate::quic::wire::put_varints;
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::ops::Range;
use rayos_base::sorted::{SortedMap, SortedSet};

/// The initial size of a receive window or send buffer. The size doubles whenever it limits throughput.
pub(crate) const BUFFER_INITIAL: usize = 16 * 1024;
const BUFFER_LARGEST: usize = 1 << 20;
/// The receive window of a unidirectional stream. Its memory is charged as part of the connection.
pub(crate) const UNI_WINDOW: usize = 1024;
/// The maximum number of bytes of an incoming message that the layer above may buffer.
pub(crate) const READER_BYTES: usize = 32 * 1024;
const STREAM_BYTES: usize = 1024 + 2 * BUFFER_INITIAL + READER_BYTES;

/// The stream id bit that marks unidirectional streams.
pub(crate) const UNIDIRECTIONAL: u64 = 2;

/// Maximum header size of a STREAM frame: type, id, offset and length.
const FRAME_BYTES_MAX: usize = 1 + 8 + 8 + 2;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum SendState {
    Open,
    /// The FIN has yet to be sent. The state becomes `Finished` once it is sent, and `Delivered` once acknowledged.
    Finishing,
    Finished,
    Delivered,
    /// The stream is being reset with this error code.
    Resetting(u64),
    Reset,
}

pub(crate) struct QuicStream {
    receive_buffer: QuicReceiveBuffer,
    window: usize,
    /// Flow control limit advertised to the peer.
    limit: u64,
    highest_received: u64,
    final_size: Option<u64>,
    /// The code with which we have asked the peer to stop.
    stopped: Option<u64>,
    /// Whether the peer has reset its sending side.
    pub is_reset: bool,
    send_buffer: QuicSendBuffer,
    capacity: usize,
    peer_limit: u64,
    send_state: SendState,
    /// Whether reserving memory for the stream failed, in which case the stream must be released.
    pub is_refused: bool,
    charged: usize,
}

impl QuicStream {
    pub(crate) fn readable(&self) -> &[u8] {
        self.receive_buffer.readable()
    }

    pub(crate) fn is_fully_read(&self) -> bool {
        self.ends_after(0)
    }

    pub(crate) fn ends_after(&self, count: usize) -> bool {
        !self.is_reset && self.final_size == Some(self.receive_buffer.read + count as u64)
    }

    /// Whether either side has aborted our sending direction.
    pub(crate) const fn is_cancelled(&self) -> bool {
        matches!(self.send_state, SendState::Resetting(_) | SendState::Reset)
    }

    pub(crate) fn unacknowledged(&self) -> usize {
        self.send_buffer.unacknowledged()
    }

    pub(crate) fn write_space(&self) -> usize {
        match self.send_state {
            SendState::Open => self.capacity.saturating_sub(self.unacknowledged()),
            _ => 0,
        }
    }

    fn is_delivered(&self) -> bool {
        self.send_state == SendState::Reset
            || self.send_state == SendState::Delivered && self.unacknowledged() == 0
    }

    /// Records a received offset and checks it against the final size and the window (4.5).
    fn record_offset(&mut self, end: u64, is_last: bool) -> Result<(), QuicError> {
        self.highest_received = self.highest_received.max(end);
        let size = self.final_size.or(is_last.then_some(end));
        size.is_none_or(|it| self.highest_received <= it && (!is_last || end == it))
            .ok_or(QuicError::FINAL_SIZE)?;
        (end <= self.limit).ok_or(QuicError::FLOW_CONTROL)?;
        self.final_size = size;
        Ok(())
    }
}

pub struct StreamTable {
    all: SortedMap<u64, Box<QuicStream>>,
    /// The lowest id bit of every stream that we open. It is 0 for a client and 1 for a server.
    side: u64,
    /// The number of streams opened so far, for each stream type. The type is the two lowest bits of the id, and also
    /// indexes `allowed`.
    opened: [u64; 4],
    allowed: [u64; 4],
    peer_windows: [u64; 3],
    peer_limit: u64,
    sent_bytes: u64,
    /// Streams that may have data to send; served round-robin.
    sendable: SortedSet<u64>,
    last_sent: u64,
    pub controls: SortedSet<ControlFrame>,
    /// Streams with events for the layer above.
    pub changed: SortedSet<u64>,
    pub(super) account: PeerAccount,
    pub(super) charged: usize,
}

impl StreamTable {
    /// Creates a table that lets the peer have `bidi` bidirectional and `uni` unidirectional streams open.
    pub(super) fn new(is_client: bool, [bidi, uni]: [u64; 2], account: PeerAccount) -> Self {
        Self {
            all: SortedMap::new(),
            side: u64::from(!is_client),
            opened: [0; 4],
            allowed: if is_client {
                [0, bidi, 0, uni]
            } else {
                [bidi, 0, uni, 0]
            },
            peer_windows: [0; 3],
            peer_limit: 0,
            sent_bytes: 0,
            sendable: SortedSet::new(),
            last_sent: 0,
            controls: SortedSet::new(),
            changed: SortedSet::new(),
            account,
            charged: 0,
        }
    }

    /// Returns a stream, or `None` once it has been released.
    pub(crate) fn get(&self, id: u64) -> Option<&QuicStream> {
        self.all
            .get(&id)
            .map(|it| &**it)
            .filter(|it| it.stopped.is_none())
    }

    /// Whether we have opened a bidirectional stream.
    pub(crate) const fn has_opened(&self) -> bool {
        self.opened[self.side as usize] > 0
    }

    /// Opens a stream. `kind` is `UNIDIRECTIONAL` or 0. Returns `None` if the peer's stream limit is reached.
    pub(crate) fn open(&mut self, kind: u64, shared: &mut QuicShared) -> Option<u64> {
        let kind = (kind | self.side) as usize;
        (self.opened[kind] < self.allowed[kind]).then(|| self.add(kind, shared))
    }

    fn add(&mut self, kind: usize, shared: &mut QuicShared) -> u64 {
        let id = self.opened[kind] << 2 | kind as u64;
        self.opened[kind] += 1;
        let is_own = id & 1 == self.side;
        let is_uni = id & UNIDIRECTIONAL != 0;

        let is_refused = !is_uni
            && !shared
                .memory
                .try_reserve(self.account, STREAM_BYTES, ReservePurpose::Start);
        shared.counters.out_of_memory += u64::from(is_refused);
        let charged = if is_uni || is_refused {
            0
        } else {
            STREAM_BYTES
        };

        let window = if is_uni { UNI_WINDOW } else { BUFFER_INITIAL };
        let stream = QuicStream {
            receive_buffer: QuicReceiveBuffer::default(),
            window,
            limit: window as u64,
            highest_received: 0,
            final_size: (is_uni && is_own).then_some(0),
            stopped: None,
            is_reset: false,
            send_buffer: QuicSendBuffer::default(),
            capacity: window,
            peer_limit: self.peer_windows[if is_uni { 2 } else { usize::from(is_own) }],
            send_state: if is_uni && !is_own {
                SendState::Delivered
            } else {
                SendState::Open
            },
            is_refused,
            charged,
        };

        self.charged += charged;
        self.all.insert(id, Box::new(stream));
        self.changed.insert(id);
        id
    }

    /// Consumes `count` received bytes, and raises the peer's flow control limit once half of the window has been read.
    pub(crate) fn consume(&mut self, id: u64, count: usize, shared: &mut QuicShared) {
        let Some(stream) = self.all.get_mut(&id) else {
            return;
        };
        stream.receive_buffer.consume(count);
        if stream.final_size.is_some()
            || stream.limit - stream.receive_buffer.read > stream.window as u64 / 2
        {
            return;
        }
        let more = stream.window;
        if id & UNIDIRECTIONAL == 0
            && more < BUFFER_LARGEST
            && shared
                .memory
                .try_reserve(self.account, more, ReservePurpose::GrowWindow)
        {
            stream.window += more;
            stream.charged += more;
            self.charged += more;
        }
        stream.limit = stream.receive_buffer.read + stream.window as u64;
        self.controls.insert(ControlFrame::MaxStreamData(id));
    }

    /// Releases the receive memory of a fully read stream. The `held` bytes that the reader still buffers stay charged.
    pub(crate) fn end_reading(&mut self, id: u64, held: usize, shared: &mut QuicShared) {
        if let Some(stream) = self.all.get_mut(&id) {
            let spare = (stream.window + READER_BYTES)
                .saturating_sub(held)
                .min(stream.charged);
            stream.receive_buffer.discard();
            stream.charged -= spare;
            self.charged -= spare;
            shared.memory.release(self.account, spare);
        }
    }

    /// Queues `bytes` for sending on stream `id`. The caller must have checked `write_space`.
    pub fn write(&mut self, id: u64, bytes: &[u8]) {
        if let Some(stream) = self
            .all
            .get_mut(&id)
            .filter(|it| it.send_state == SendState::Open)
        {
            stream.send_buffer.write(bytes);
            self.sendable.insert(id);
        }
    }

    pub(crate) fn finish(&mut self, id: u64) {
        if let Some(stream) = self
            .all
            .get_mut(&id)
            .filter(|it| it.send_state == SendState::Open)
        {
            stream.send_state = SendState::Finishing;
            self.sendable.insert(id);
        }
    }

    /// Stops reading, and resets the sending side unless it is finished. The stream is removed once the peer has
    /// responded.
    pub(crate) fn release(&mut self, id: u64, code: u64, shared: &mut QuicShared) {
        let Some(stream) = self.all.get_mut(&id) else {
            return;
        };
        stream.stopped = Some(code);
        stream.receive_buffer.discard();
        if stream.final_size.is_none() {
            self.controls.insert(ControlFrame::StopSending(id));
        }
        if stream.send_state == SendState::Open {
            self.reset(id, code);
        }
        self.on_change(id, shared);
    }

    fn reset(&mut self, id: u64, code: u64) {
        if let Some(stream) = self
            .all
            .get_mut(&id)
            .filter(|it| !it.is_delivered() && !it.is_cancelled())
        {
            stream.send_state = SendState::Resetting(code);
            self.controls.insert(ControlFrame::ResetStream(id));
        }
    }

    /// Notifies the layer above, or removes a finished stream and lets the peer open another.
    fn on_change(&mut self, id: u64, shared: &mut QuicShared) {
        match self.all.get(&id) {
            Some(stream) if stream.stopped.is_none() => _ = self.changed.insert(id),
            Some(stream) if stream.final_size.is_some() && stream.is_delivered() => {
                self.charged -= stream.charged;
                shared.memory.release(self.account, stream.charged);
                self.all.remove(&id);
                self.sendable.remove(&id);
                for control in [
                    ControlFrame::MaxStreamData,
                    ControlFrame::ResetStream,
                    ControlFrame::StopSending,
                ] {
                    self.controls.remove(&control(id));
                }
                // Stop raising the stream limit at `u32::MAX`, because HTTP/3 identifies requests by 32-bit keys.
                let kind = id as usize & 3;
                if id & 1 != self.side && self.allowed[kind] < u64::from(u32::MAX) {
                    self.allowed[kind] += 1;
                    self.controls.insert(ControlFrame::MaxStreams(kind));
                }
            }
            _ => {}
        }
    }

    pub(crate) fn on_parameters(&mut self, peer: &TransportParameters) {
        self.peer_windows = peer.windows;
        self.peer_limit = peer.max_data;
        self.on_max_streams(0, peer.streams[0]);
        self.on_max_streams(1, peer.streams[1]);
    }

    pub(crate) fn on_max_streams(&mut self, direction: usize, limit: u64) {
        let allowed = &mut self.allowed[direction << 1 | self.side as usize];
        *allowed = limit.max(*allowed);
    }

    pub(crate) fn on_max_data(&mut self, limit: u64) {
        self.peer_limit = self.peer_limit.max(limit);
        self.sendable.extend(self.all.keys().copied());
    }

    /// Returns the stream, or `None` if it is closed. A new id opens that stream and all lower-numbered streams of the
    /// same type (3.2).
    fn get_or_open(
        &mut self,
        id: u64,
        is_from_sender: bool,
        shared: &mut QuicShared,
    ) -> Result<Option<&mut QuicStream>, QuicError> {
        let kind = id as usize & 3;
        let index = id >> 2;
        let is_own = id & 1 == self.side;
        (id & UNIDIRECTIONAL == 0 || is_own != is_from_sender).ok_or(QuicError::STREAM_STATE)?;
        if is_own {
            (index < self.opened[kind]).ok_or(QuicError::STREAM_STATE)?;
        } else {
            (index < self.allowed[kind]).ok_or(QuicError::STREAM_LIMIT)?;
        }
        while self.opened[kind] <= index {
            self.add(kind, shared);
        }
        Ok(self.all.get_mut(&id).map(|it| &mut **it))
    }

    /// Handles received stream data. Returns whether the bytes were accepted.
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
