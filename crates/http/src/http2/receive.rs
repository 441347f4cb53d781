//! Handles received frames, and limits the work that a peer can cause.
//!
//! An error from an `on_` function closes the connection; an error from a `take_` function ends only the stream.

use super::connection::{Connection, Role, STREAM_BYTES, WINDOW_INITIAL};
use super::frame::{self, Http2Frame, Http2Reason, WINDOW_DEFAULT, WINDOW_MAX, emit, read_u31};
use super::hpack::{HeaderFields, HpackDecoder};
use super::memory::ReservePurpose;
use super::message::IncomingMessage;
use super::{HTTP2_HEADER_BYTES_MAX, HTTP2_STREAMS_MAX, Shared, UNPROCESSED_REQUEST_ERROR, head};
use alloc::vec::Vec;
use rayos_base::token_bucket::TokenBucket;
use rayos_socket::stream::{StreamState, Streams};

/// The connection's receive window. It is so large that a stalled stream cannot block the others; the stream windows
/// bound the memory.
pub(crate) const CONNECTION_WINDOW: u32 = 1 << 30;
/// The number of bytes to read or decompress before yielding to other connections. Each frame counts as `FRAME_COST`
/// extra bytes.
const STEP_BYTES: usize = 256 * 1024;
const FRAME_COST: usize = 256;
const CONTINUATIONS_MAX: usize = 16;
const SETTINGS_MAX: usize = 32;
/// The limit on unsent output. It is reached only if the peer does not read our acknowledgements and resets.
const UNSENT_BYTES_MAX: usize = 64 * 1024;
/// Rate limit for streams that a client cancels (CVE-2023-44487) or forces us to reset (CVE-2025-8671).
const RESETS: TokenBucket = TokenBucket::new(20, 2 * HTTP2_STREAMS_MAX as u64);
/// Rate limit for frames without content (CVE-2019-9512 to 9515, CVE-2019-9518).
const CONTROL_FRAMES: TokenBucket = TokenBucket::new(100, 1000);
/// The number of extra control frames that the peer may send for each of our frames. It allows for two window updates
/// and a ping.
const CONTROL_FRAMES_EARNED: u64 = 3;

/// A header block that waits for CONTINUATION.
struct PartialBlock {
    number: u32,
    ends_stream: bool,
    continuations: usize,
    bytes: Vec<u8>,
}

pub(crate) struct FrameReceiver {
    /// The part of the preface not yet received.
    preface: &'static [u8],
    input: Vec<u8>,
    block: Option<PartialBlock>,
    decoder: HpackDecoder,
    pub has_settings: bool,
    /// Whether the peer has acknowledged our settings.
    is_acknowledged: bool,
    /// Bytes of data received since the connection's last window update.
    received: u32,
    /// The work done in this step, which is limited by `STEP_BYTES`.
    work: usize,
    resets: TokenBucket,
    control_frames: TokenBucket,
}

impl FrameReceiver {
    pub(crate) fn new(role: Role) -> Self {
        Self {
            preface: if role == Role::Client {
                &[]
            } else {
                frame::PREFACE
            },
            input: Vec::new(),
            block: None,
            decoder: HpackDecoder::new(),
            has_settings: false,
            is_acknowledged: false,
            received: 0,
            work: 0,
            resets: RESETS,
            control_frames: CONTROL_FRAMES,
        }
    }

    /// Heap usage in bytes.
    pub(crate) fn size(&self) -> usize {
        let block = self.block.as_ref().map_or(0, |it| it.bytes.capacity());
        self.input.capacity() + block + self.decoder.size()
    }

    pub(crate) fn clear(&mut self) {
        self.input = Vec::new();
        self.block = None;
        self.decoder = HpackDecoder::new();
    }

    pub(crate) fn on_content_sent(&mut self) {
        self.control_frames.refund(CONTROL_FRAMES_EARNED);
    }

    pub(crate) fn on_stream_complete(&mut self) {
        self.resets.refund(1);
    }
}

impl Connection {
    /// Reads frames up to the step's budget. Returns whether more may be pending.
    pub(crate) fn receive(&mut self, below: &mut dyn Streams, shared: &mut Shared) -> bool {
        let Some(transport) = self.transport else {
            return false;
        };

        let mut input = core::mem::take(&mut self.receiver.input);
        self.receiver.work = 0;
        let has_more = loop {
            let bytes = below.readable(transport);
            let space = frame::HEADER_BYTES + frame::PAYLOAD_BYTES_MAX - input.len();
            let count = bytes.len().min(space);
            input.extend_from_slice(&bytes[..count]);
            below.consume(transport, count);

            let used = match self.on_bytes(&input, shared) {
                Ok(used) => used,
                Err(reason) => {
                    self.go_away(reason, below, shared);
                    return false;
                }
            };
            input.drain(..used);
            if count + used == 0 || self.receiver.work >= STEP_BYTES {
                break count + used > 0;
            }
        };

        input.shrink_to_fit();
        self.receiver.input = input;

        if !has_more
            && matches!(
                below.state(transport),
                StreamState::Ended | StreamState::Closed
            )
        {
            let message = below.failure(transport).unwrap_or("connection closed");
            self.close(message, below, shared);
        }
        has_more
    }

    /// Processes received bytes and returns how many were consumed.
    fn on_bytes(&mut self, bytes: &[u8], shared: &mut Shared) -> Result<usize, Http2Reason> {
        let mut used = bytes.len().min(self.receiver.preface.len());
        let missing = self.receiver.preface.strip_prefix(&bytes[..used]);
        self.receiver.preface = missing.ok_or(Http2Reason::Protocol)?;
        while self.receiver.work < STEP_BYTES
            && let Some(frame) = Http2Frame::parse(&bytes[used..])?
        {
            used += frame::HEADER_BYTES + frame.payload.len();
            self.receiver.work += FRAME_COST + frame.payload.len();
            self.received_at = shared.now;
            self.on_frame(&frame, shared)?;
            (self.out.len() <= UNSENT_BYTES_MAX).ok_or(Http2Reason::ControlFlood)?;
        }
        Ok(used)
    }

    fn on_frame(&mut self, frame: &Http2Frame<'_>, shared: &mut Shared) -> Result<(), Http2Reason> {
        if let Some(block) = self.receiver.block.take() {
            return self.on_continuation(block, frame, shared);
        }

        let is_settings = frame.kind == frame::SETTINGS && !frame.has(frame::ACK);
        (self.receiver.has_settings || is_settings).ok_or(Http2Reason::Protocol)?;

        match frame.kind {
            frame::DATA => return self.on_data(frame, shared),
            frame::HEADERS => return self.on_headers(frame, shared),
            frame::PRIORITY => {
                (read_u31(frame.payload) != frame.stream).ok_or(Http2Reason::Protocol)?
            }
            frame::RST_STREAM => {
                if let Some(key) = self.find(frame.stream)? {
                    self.fail(key, "stream reset by peer", shared);
                    return self.count_reset(shared);
                }
            }
            frame::SETTINGS if is_settings => self.on_settings(frame.payload, shared)?,
            frame::SETTINGS => self.receiver.is_acknowledged = true,
            frame::PING if !frame.has(frame::ACK) => {
                emit(&mut self.out, frame::PING, frame::ACK, 0, frame.payload);
            }
            frame::GOAWAY if self.role == Role::Client => self.on_go_away(frame.payload, shared),
            frame::WINDOW_UPDATE => self.on_window_update(frame, shared)?,
            frame::PUSH_PROMISE | frame::CONTINUATION => return Err(Http2Reason::Protocol),
            _ => {}
        }

        self.count_control_frame(shared)
    }

    fn count_control_frame(&mut self, shared: &Shared) -> Result<(), Http2Reason> {
        let taken = self.receiver.control_frames.take(shared.now, 1);
        taken.map_err(|_| Http2Reason::ControlFlood)
    }

    /// Charges a reset to the rate limit. Clients skip this, as a server can only reset streams that we started.
    fn count_reset(&mut self, shared: &Shared) -> Result<(), Http2Reason> {
        let taken = self.receiver.resets.take(shared.now, 1);
        (taken.is_ok() || self.role == Role::Client).ok_or(Http2Reason::ResetFlood)
    }

    /// Returns the stream's key if it is open, `None` if it is closed, or an error if it has not been opened yet.
    fn find(&self, number: u32) -> Result<Option<u32>, Http2Reason> {
        (number % 2 == 1 && number <= self.last_number).ok_or(Http2Reason::Protocol)?;
        Ok(self.open.get(&number).copied())
    }

    /// Like `find`, but content on a closed stream is an error unless the peer may have sent it before receiving our
    /// reset.
    fn find_for_content(&self, number: u32) -> Result<Option<u32>, Http2Reason> {
        let key = self.find(number)?;
        let may_be_late = number <= self.last_reset || self.is_draining;
        (key.is_some() || may_be_late).ok_or(Http2Reason::StreamClosed)?;
        Ok(key)
    }

    fn on_stream_error(
        &mut self,
        number: u32,
        reason: Http2Reason,
        shared: &mut Shared,
    ) -> Result<(), Http2Reason> {
        self.reset(number, reason, shared);
        match reason {
            Http2Reason::TooManyStreams | Http2Reason::NoMemoryToStart => {
                self.count_control_frame(shared)
            }
            _ => self.count_reset(shared),
        }
    }

    fn on_data(&mut self, frame: &Http2Frame<'_>, shared: &mut Shared) -> Result<(), Http2Reason> {
        let content = frame.content()?;
        let key = self.find_for_content(frame.stream)?;
        self.receiver.received += frame.payload.len() as u32;
        if self.receiver.received >= CONNECTION_WINDOW / 2 {
            let increment = core::mem::take(&mut self.receiver.received).to_be_bytes();
            emit(&mut self.out, frame::WINDOW_UPDATE, 0, 0, &increment);
        }
        if content.is_empty() {
            self.count_control_frame(shared)?;
        }
        let taken = key.map_or(Ok(()), |key| self.take_data(key, frame, content, shared));
        taken.or_else(|reason| self.on_stream_error(frame.stream, reason, shared))
    }

    fn take_data(
        &mut self,
        key: u32,
        frame: &Http2Frame<'_>,
        content: &[u8],
        shared: &mut Shared,
    ) -> Result<(), Http2Reason> {
        let stream = self
            .streams
            .get_mut(&key)
            .filter(|it| !it.incoming.has_ended);
        let stream = stream.ok_or(Http2Reason::StreamClosed)?;

        stream.receive_window -= frame.payload.len() as i64;
        if stream.receive_window < 0 && !frame.payload.is_empty() {
            // The peer uses the default window until it receives our settings (RFC 9113, 6.9.3).
            let is_within_default = stream.receive_window >= WINDOW_INITIAL as i64 - WINDOW_DEFAULT;
            (is_within_default && !self.receiver.is_acknowledged)
                .ok_or(Http2Reason::FlowControl)?;
            let buffer = (stream.incoming.buffered() + content.len()).next_power_of_two();
            let more = (STREAM_BYTES + buffer).saturating_sub(stream.charged);
            shared
                .memory
                .try_reserve(stream.account, more, ReservePurpose::Continue)
                .ok_or(Http2Reason::NoMemory)?;
            stream.charged += more;
        }

        stream.incoming.on_data(content)?;
        if frame.has(frame::END_STREAM) {
            stream.incoming.on_end(None)?;
            let spare = stream.incoming.unused_window(stream.window_size);
            stream.charged -= spare;
            shared.memory.release(stream.account, spare);
            self.close_if_complete(key);
        } else if frame.has(frame::PADDED) {
            // Padding is never read, but counts against the window.
            self.consume(key, 0, shared);
        }

        self.notify(key, shared);
        Ok(())
    }

    fn on_headers(
        &mut self,
        frame: &Http2Frame<'_>,
        shared: &mut Shared,
    ) -> Result<(), Http2Reason> {
        let number = frame.stream;
        let ends_stream = frame.has(frame::END_STREAM);
        if frame.has(frame::END_HEADERS) {
            return self.on_block(number, ends_stream, frame.content()?, shared);
        }
        let bytes = frame.content()?.to_vec();
        self.receiver.block = Some(PartialBlock {
            number,
            ends_stream,
            continuations: 0,
            bytes,
        });
        Ok(())
    }

    fn on_continuation(
        &mut self,
        mut block: PartialBlock,
        frame: &Http2Frame<'_>,
        shared: &mut Shared,
    ) -> Result<(), Http2Reason> {
        (frame.kind == frame::CONTINUATION && frame.stream == block.number)
            .ok_or(Http2Reason::Protocol)?;
        block.continuations += 1;
        block.bytes.extend_from_slice(frame.payload);
        (block.continuations <= CONTINUATIONS_MAX).ok_or(Http2Reason::ContinuationFlood)?;
        (block.bytes.len() <= HTTP2_HEADER_BYTES_MAX).ok_or(Http2Reason::HeaderBomb)?;
        if frame.has(frame::END_HEADERS) {
            return self.on_block(block.number, block.ends_stream, &block.bytes, shared);
        }
        self.receiver.block = Some(block);
        Ok(())
    }

    fn on_block(
        &mut self,
        number: u32,
        ends_stream: bool,
        block: &[u8],
        shared: &mut Shared,
    ) -> Result<(), Http2Reason> {
        // Decode even an ignored block, because it updates the HPACK dynamic table.
        let fields = self.receiver.decoder.decode(block)?;
        self.receiver.work += fields.size();
        let taken = match self.role {
            Role::Server { port } if number > self.last_number && number % 2 == 1 => {
                self.last_number = number;
                let key = self.take_request(&fields, ends_stream, shared);
                key.map(|key| shared.requests.push_back((port, self.id(key))))
            }
            _ => {
                // Rate-limit interim responses and header blocks on closed streams, which a peer could send endlessly.
                self.count_control_frame(shared)?;
                let key = self.find_for_content(number)?;
                key.map_or(Ok(()), |key| {
                    self.take_fields(key, &fields, ends_stream, shared)
                })
            }
        };
        taken.or_else(|reason| self.on_stream_error(number, reason, shared))
    }

    fn take_request(
        &mut self,
        fields: &HeaderFields,
        ends_stream: bool,
        shared: &mut Shared,
    ) -> Result<u32, Http2Reason> {
        (self.open.len() < HTTP2_STREAMS_MAX).ok_or(Http2Reason::TooManyStreams)?;
        let (head, request) = head::request(fields, ends_stream).ok_or(Http2Reason::Malformed)?;

        let body = if ends_stream {
            0
        } else {
            head.length.unwrap_or(u64::MAX)
        };
        // The layer above holds two copies of the head: as received and as forwarded.
        let charged = STREAM_BYTES + 3 * fields.size() + body.min(WINDOW_INITIAL as u64) as usize;

        let mut incoming = IncomingMessage::default();
        incoming.on_head(head);
        if ends_stream {
            incoming.on_end(None)?;
        }

        shared
            .memory
            .try_reserve(self.account, charged, ReservePurpose::Start)
            .ok_or(Http2Reason::NoMemoryToStart)?;

        let number = self.last_number;
        let (key, stream) = self.add_stream(self.account, charged);
        stream.number = number;
        stream.request = request;
        stream.incoming = incoming;
        self.open.insert(number, key);
        shared.counters.streams_accepted += 1;
        Ok(key)
    }

    /// Handles a response head or trailers.
    fn take_fields(
        &mut self,
        key: u32,
        fields: &HeaderFields,
        ends_stream: bool,
        shared: &mut Shared,
    ) -> Result<(), Http2Reason> {
        let stream = self
            .streams
            .get_mut(&key)
            .filter(|it| !it.incoming.has_ended);
        let stream = stream.ok_or(Http2Reason::StreamClosed)?;

        shared
            .memory
            .try_reserve(stream.account, fields.size(), ReservePurpose::Continue)
            .ok_or(Http2Reason::NoMemory)?;
        stream.charged += fields.size();

        let mut trailers = None;
        if stream.incoming.has_head {
            trailers = head::trailers(fields);
            (trailers.is_some() && ends_stream).ok_or(Http2Reason::Malformed)?;
        } else {
            let head = head::response(fields, ends_stream, stream.request);
            stream.incoming.on_head(head.ok_or(Http2Reason::Malformed)?);
        }

        if ends_stream {
            stream.incoming.on_end(trailers)?;
            self.close_if_complete(key);
        }
        self.notify(key, shared);
        Ok(())
    }

    fn on_settings(&mut self, payload: &[u8], shared: &mut Shared) -> Result<(), Http2Reason> {
        let (settings, _) = payload.as_chunks::<6>();
        (settings.len() <= SETTINGS_MAX).ok_or(Http2Reason::ControlFlood)?;
        for &[high, low, value @ ..] in settings {
            let value = u32::from_be_bytes(value);
            match u16::from_be_bytes([high, low]) {
                frame::HEADER_TABLE_SIZE => self.owes_table_size = true,
                frame::ENABLE_PUSH => (value <= 1).ok_or(Http2Reason::Protocol)?,
                frame::MAX_CONCURRENT_STREAMS => {
                    self.peer_streams_max = HTTP2_STREAMS_MAX.min(value as usize)
                }
                frame::INITIAL_WINDOW_SIZE => {
                    self.peer_initial_window = i64::from(value);
                    (self.peer_initial_window <= WINDOW_MAX).ok_or(Http2Reason::FlowControl)?;
                }
                frame::MAX_FRAME_SIZE => (1 << 14..1 << 24)
                    .contains(&value)
                    .ok_or(Http2Reason::Protocol)?,
                _ => {}
            }
        }

        // A new initial window must not make the window of an open stream overflow (RFC 9113, 6.9.2).
        let credit = self.streams.values().map(|it| it.send_credit).max();
        (self.peer_initial_window + credit.unwrap_or(0) <= WINDOW_MAX)
            .ok_or(Http2Reason::FlowControl)?;

        emit(&mut self.out, frame::SETTINGS, frame::ACK, 0, &[]);
        if !core::mem::replace(&mut self.receiver.has_settings, true) {
            self.streams
                .keys()
                .for_each(|key| self.notify(*key, shared));
        }
        Ok(())
    }

    fn on_window_update(
        &mut self,
        frame: &Http2Frame<'_>,
        shared: &mut Shared,
    ) -> Result<(), Http2Reason> {
        let increment = i64::from(read_u31(frame.payload));
        let check = |window| {
            (increment > 0).ok_or(Http2Reason::Protocol)?;
            (window <= WINDOW_MAX).ok_or(Http2Reason::FlowControl)
        };
        if frame.stream == 0 {
            self.send_window += increment;
            return check(self.send_window);
        }
        let key = self.find(frame.stream)?;
        let Some(stream) = key.and_then(|key| self.streams.get_mut(&key)) else {
            return Ok(());
        };
        stream.send_credit += increment;
        check(self.peer_initial_window + stream.send_credit)
            .or_else(|reason| self.on_stream_error(frame.stream, reason, shared))
    }

    fn on_go_away(&mut self, payload: &[u8], shared: &mut Shared) {
        let last = read_u31(payload);
        self.is_draining = true;
        // If the server processed no stream at all, do not mark the request as retryable. A new connection would be
        // refused too.
        let message = if last == 0 {
            "it refuses requests"
        } else {
            UNPROCESSED_REQUEST_ERROR
        };
        let late = self
            .streams
            .iter()
            .filter(|(_, it)| !(1..=last).contains(&it.number));
        for key in late.map(|(key, _)| *key).collect::<Vec<_>>() {
            self.fail(key, message, shared);
        }
    }
}
