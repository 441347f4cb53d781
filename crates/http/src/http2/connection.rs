//! One HTTP/2 connection, as server or as client, and its streams.
//!
//! A stream has two identifiers. Its `key` is part of the id that the layer above uses, and its `number` is used on the
//! wire. They differ because a client must number its streams in the order in which it sends their heads. Invariant:
//! `open` holds the streams that are open in the protocol, and `streams` also holds those awaiting release.

use super::frame::{self, Http2Reason, WINDOW_DEFAULT, emit};
use super::head::RequestTraits;
use super::hpack::{NO_TABLE, encode};
use super::memory::{PeerAccount, ReservePurpose};
use super::message::{IncomingMessage, MessagePart, OutgoingMessage};
use super::receive::{CONNECTION_WINDOW, FrameReceiver};
use super::{HTTP2_HEADER_BYTES_MAX, HTTP2_STREAMS_MAX, Shared};
use alloc::boxed::Box;
use alloc::vec::Vec;
use rayos_base::sorted::SortedMap;
use rayos_base::time::{Duration, Instant};
use rayos_socket::stream::{StreamId, StreamState, Streams};

/// Memory charged per connection and per stream, excluding buffers.
pub(crate) const CONNECTION_BYTES: usize = 4096;
pub(crate) const STREAM_BYTES: usize = 1024;
/// A stream's receive window doubles from this size up to `WINDOW_LARGEST` as its data is read.
pub(crate) const WINDOW_INITIAL: usize = 16 * 1024;
const WINDOW_LARGEST: usize = 256 * 1024;
/// The maximum number of requests sent on one connection. After this many, nginx closes the connection and drops the
/// requests in flight.
const REQUESTS_MAX: u32 = 1000;
/// If a request is aborted and the server has been silent this long, the connection may be dead.
const SUSPECT_AFTER: Duration = Duration::from_secs(5);
const SETTINGS_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a connection may stay open without streams. A client's timeout is shorter, so that the client usually
/// closes first.
const IDLE_AS_SERVER: Duration = Duration::from_secs(60);
const IDLE_AS_CLIENT: Duration = Duration::from_secs(4);

/// Outgoing frames are buffered until they reach this size or the step ends.
const FLUSH_BYTES: usize = 4096;
/// The number of bytes accepted beyond the transport's write space. The excess forces a short write. The transport
/// signals that it is writable again only after a short write.
const OVERFLOW_BYTES: usize = 1024;
/// The total number of bytes that all streams may send in one round.
const ROUND_BYTES: usize = 256 * 1024;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Server { port: u16 },
    Client,
}

pub(crate) struct Stream {
    /// The stream's number on the wire. As a client, this is 0 until the head has been sent.
    pub number: u32,
    pub request: RequestTraits,
    pub incoming: IncomingMessage,
    pub outgoing: OutgoingMessage,
    /// The send window, stored relative to the peer's initial window size because the peer can change that size.
    pub send_credit: i64,
    pub receive_window: i64,
    pub window_size: usize,
    /// Bytes that the stream may still send in this round.
    pub quota: usize,
    /// Whether the last write was short, so that the writer is waiting for a readiness event.
    pub is_blocked: bool,
    pub account: PeerAccount,
    pub charged: usize,
    pub failure: Option<&'static str>,
}

pub(crate) struct Connection {
    serial: u32,
    pub role: Role,
    pub account: PeerAccount,
    /// The underlying connection, or `None` once it is closed.
    pub transport: Option<StreamId>,
    pub receiver: FrameReceiver,
    pub out: Vec<u8>,
    pub streams: SortedMap<u32, Box<Stream>>,
    /// Maps the HTTP/2 number of each open stream to its internal key.
    pub open: SortedMap<u32, u32>,
    last_key: u32,
    pub last_number: u32,
    /// The highest stream number that we have reset. The peer may not have received our resets yet.
    pub last_reset: u32,
    pub send_window: i64,
    pub peer_initial_window: i64,
    pub peer_streams_max: usize,
    /// The next header block must acknowledge a new table size (RFC 7541, 4.2).
    pub owes_table_size: bool,
    /// Whether the connection has stopped accepting new requests.
    pub is_draining: bool,
    pub has_blocked: bool,
    /// When the connection started or last released a stream.
    used_at: Instant,
    pub received_at: Instant,
    charged: usize,
}

impl Connection {
    /// Creates a connection. The caller must already have charged `CONNECTION_BYTES` to the account.
    pub(crate) fn new(
        now: Instant,
        serial: u32,
        role: Role,
        account: PeerAccount,
        transport: StreamId,
    ) -> Self {
        let (mut out, role_setting) = match role {
            Role::Server { .. } => (
                Vec::new(),
                (frame::MAX_CONCURRENT_STREAMS, HTTP2_STREAMS_MAX),
            ),
            Role::Client => (frame::PREFACE.to_vec(), (frame::ENABLE_PUSH, 0)),
        };

        let mut settings = Vec::new();
        for (setting, value) in [
            role_setting,
            (frame::INITIAL_WINDOW_SIZE, WINDOW_INITIAL),
            (frame::MAX_HEADER_LIST_SIZE, HTTP2_HEADER_BYTES_MAX),
        ] {
            settings.extend_from_slice(&setting.to_be_bytes());
            settings.extend_from_slice(&(value as u32).to_be_bytes());
        }

        emit(&mut out, frame::SETTINGS, 0, 0, &settings);
        emit(
            &mut out,
            frame::WINDOW_UPDATE,
            0,
            0,
            &CONNECTION_WINDOW.to_be_bytes(),
        );

        Self {
            serial,
            role,
            account,
            transport: Some(transport),
            receiver: FrameReceiver::new(role),
            out,
            streams: SortedMap::new(),
            open: SortedMap::new(),
            last_key: 0,
            last_number: 0,
            last_reset: 0,
            send_window: WINDOW_DEFAULT,
            peer_initial_window: WINDOW_DEFAULT,
            peer_streams_max: HTTP2_STREAMS_MAX,
            owes_table_size: false,
            is_draining: false,
            has_blocked: false,
            used_at: now,
            received_at: now,
            charged: CONNECTION_BYTES,
        }
    }

    pub(crate) const fn id(&self, key: u32) -> StreamId {
        StreamId::new(self.serial, key)
    }

    pub(crate) fn notify(&self, key: u32, shared: &mut Shared) {
        if shared.events.back() != Some(&self.id(key)) {
            shared.events.push_back(self.id(key));
        }
    }

    pub(crate) fn accepts_requests(&self) -> bool {
        !self.is_draining && self.streams.len() < self.peer_streams_max.max(1)
    }

    /// Adds a stream and returns its key. The caller must already have reserved `charged` bytes for the stream.
    pub(crate) fn add_stream(
        &mut self,
        account: PeerAccount,
        charged: usize,
    ) -> (u32, &mut Stream) {
        self.last_key += 1;
        self.is_draining |= self.role == Role::Client && self.last_key >= REQUESTS_MAX;
        let stream = Box::new(Stream {
            number: 0,
            request: RequestTraits::default(),
            incoming: IncomingMessage::default(),
            outgoing: match self.role {
                Role::Server { .. } => OutgoingMessage::Response(Vec::new()),
                Role::Client => OutgoingMessage::Request(Vec::new()),
            },
            send_credit: 0,
            receive_window: WINDOW_INITIAL as i64,
            window_size: WINDOW_INITIAL,
            // While other streams are blocked, a new stream waits for the next round, so that it cannot starve them.
            quota: if self.has_blocked { 0 } else { self.quota() },
            is_blocked: false,
            account,
            charged,
            failure: None,
        });
        (
            self.last_key,
            self.streams.entry(self.last_key).or_insert(stream),
        )
    }

    pub(crate) fn state(&self, stream: &Stream) -> StreamState {
        if stream.failure.is_some() {
            StreamState::Closed
        } else if !self.receiver.has_settings {
            StreamState::Connecting
        } else if stream.incoming.has_ended && stream.incoming.readable().is_empty() {
            StreamState::Ended
        } else {
            StreamState::Open
        }
    }

    /// Consumes `count` received bytes, and sends a WINDOW_UPDATE once half of the window has been read.
    pub(crate) fn consume(&mut self, key: u32, count: usize, shared: &mut Shared) {
        let Some(stream) = self.streams.get_mut(&key) else {
            return;
        };
        stream.incoming.consume(count);
        let size = stream.window_size;
        let mut credit = size as i64 - stream.incoming.buffered() as i64 - stream.receive_window;
        if credit < size as i64 / 2 || stream.incoming.has_ended || stream.failure.is_some() {
            return;
        }
        if size < WINDOW_LARGEST
            && shared
                .memory
                .try_reserve(stream.account, size, ReservePurpose::GrowWindow)
        {
            stream.charged += size;
            stream.window_size += size;
            credit += size as i64;
        }
        stream.receive_window += credit;
        let increment = (credit as u32).to_be_bytes();
        emit(
            &mut self.out,
            frame::WINDOW_UPDATE,
            0,
            stream.number,
            &increment,
        );
    }

    pub(crate) fn close_if_complete(&mut self, key: u32) {
        if let Some(stream) = self.streams.get(&key)
            && stream.incoming.has_ended
            && stream.outgoing.has_ended()
        {
            self.open.remove(&stream.number);
            self.receiver.on_stream_complete();
        }
    }

    /// Resets the stream, unless both the request and the response are complete.
    pub(crate) fn abort(&mut self, key: u32, shared: &mut Shared) {
        let Some(stream) = self.streams.get(&key) else {
            return;
        };
        self.is_draining |= self.role == Role::Client
            && !stream.incoming.has_head
            && shared.now.since(self.received_at) >= SUSPECT_AFTER;
        let reason = match self.role {
            Role::Client => Http2Reason::Cancelled,
            // The response did not need the rest of the request (RFC 9113, 8.1).
            Role::Server { .. } if stream.outgoing.has_ended() => Http2Reason::Done,
            Role::Server { .. } => Http2Reason::Broken,
        };
        match stream.number {
            0 => self.fail(key, reason.code_and_message().1, shared),
            number if self.open.contains_key(&number) => self.reset(number, reason, shared),
            _ => {}
        }
    }

    pub(crate) fn reset(&mut self, number: u32, reason: Http2Reason, shared: &mut Shared) {
        reason.count(&mut shared.counters);
        let (code, message) = reason.code_and_message();
        emit(
            &mut self.out,
            frame::RST_STREAM,
            0,
            number,
            &code.to_be_bytes(),
        );
        self.last_reset = self.last_reset.max(number);
        if let Some(key) = self.open.get(&number) {
            self.fail(*key, message, shared);
        }
    }

    /// Ends the stream without sending anything. A completely received response stays valid.
    pub(crate) fn fail(&mut self, key: u32, message: &'static str, shared: &mut Shared) {
        let Some(stream) = self.streams.get_mut(&key) else {
            return;
        };
        self.open.remove(&stream.number);
        stream.outgoing = OutgoingMessage::Ended;
        if self.role != Role::Client || !stream.incoming.has_ended {
            stream.failure.get_or_insert(message);
        }
        self.notify(key, shared);
    }

    pub(crate) fn release(&mut self, key: u32, shared: &mut Shared) {
        self.finish(key);
        self.abort(key, shared);
        if let Some(stream) = self.streams.remove(&key) {
            shared.memory.release(stream.account, stream.charged);
        }
        if self.receiver.has_settings {
            self.used_at = shared.now;
        }
    }

    /// Flushes the output, updates the memory account for the remaining buffers, and wakes the writers that can
    /// continue.
    pub(crate) fn end_step(&mut self, below: &mut dyn Streams, shared: &mut Shared) {
        if self.transport.is_none() {
            return;
        }
        self.flush(below);
        self.out.shrink_to_fit();
        let needed = CONNECTION_BYTES + self.out.len() + self.receiver.size();
        if needed <= self.charged {
            shared.memory.release(self.account, self.charged - needed);
        } else if !shared.memory.try_reserve(
            self.account,
            needed - self.charged,
            ReservePurpose::Continue,
        ) {
            return self.go_away(Http2Reason::NoMemory, below, shared);
        }
        self.charged = needed;
        if self.is_expired(shared.now) {
            self.go_away(Http2Reason::Done, below, shared);
        } else if self.has_blocked && self.out.is_empty() {
            self.wake_writers(shared);
        }
    }

    pub(crate) fn is_expired(&self, now: Instant) -> bool {
        let timeout = match self.role {
            _ if !self.receiver.has_settings => SETTINGS_TIMEOUT,
            _ if !self.streams.is_empty() => return false,
            Role::Client if self.is_draining => Duration::ZERO,
            Role::Client => IDLE_AS_CLIENT,
            Role::Server { .. } => IDLE_AS_SERVER,
        };
        now.since(self.used_at) >= timeout
    }

    /// Asks a client to send further requests on a new connection. Those in flight are still served (RFC 9113, 6.8).
    pub(crate) fn announce_shutdown(&mut self) {
        const LAST_STREAM_MAX: u32 = (1 << 31) - 1;
        self.is_draining = true;
        let (code, _) = Http2Reason::Done.code_and_message();
        let payload = [LAST_STREAM_MAX, code].map(u32::to_be_bytes);
        emit(&mut self.out, frame::GOAWAY, 0, 0, payload.as_flattened());
    }

    /// Sends GOAWAY and closes the connection.
    pub(crate) fn go_away(
        &mut self,
        reason: Http2Reason,
        below: &mut dyn Streams,
        shared: &mut Shared,
    ) {
        reason.count(&mut shared.counters);
        let (code, message) = reason.code_and_message();
        let last = if self.role == Role::Client {
            0
        } else {
            self.last_number
        };
        let payload = [&last.to_be_bytes(), &code.to_be_bytes(), message.as_bytes()].concat();
        emit(&mut self.out, frame::GOAWAY, 0, 0, &payload);
        match reason {
            Http2Reason::FrameSize | Http2Reason::Protocol if !self.receiver.has_settings => {
                self.close("it does not speak HTTP/2", below, shared);
            }
            _ => self.close(message, below, shared),
        }
    }

    pub(crate) fn close(
        &mut self,
        message: &'static str,
        below: &mut dyn Streams,
        shared: &mut Shared,
    ) {
        self.flush(below);
        let Some(transport) = self.transport.take() else {
            return;
        };
        // Drain the input first: closing with unread bytes makes TCP send a reset instead of the last frames.
        while let count @ 1.. = below.readable(transport).len() {
            below.consume(transport, count);
        }
        below.finish(transport);
        below.release(transport);
        self.out = Vec::new();
        self.receiver.clear();
        shared.memory.release(self.account, self.charged);
        for key in self.streams.keys().copied().collect::<Vec<_>>() {
            self.fail(key, message, shared);
        }
    }

    pub(crate) fn quota(&self) -> usize {
        (ROUND_BYTES / self.streams.len().max(1)).max(FLUSH_BYTES)
    }

    /// Returns the number of bytes that the peer's flow control lets the stream send now.
    fn allowance(&self, stream: &Stream) -> usize {
        let cannot_open = !self.receiver.has_settings || self.open.len() >= self.peer_streams_max;
        if stream.failure.is_some() || stream.number == 0 && cannot_open {
            return 0;
        }
        let window = self
            .send_window
            .min(self.peer_initial_window + stream.send_credit);
        if stream.outgoing.is_in_data() {
            (window.max(0) as usize).min(frame::PAYLOAD_BYTES_MAX)
        } else {
            frame::PAYLOAD_BYTES_MAX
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
        if self.out.len() < FLUSH_BYTES {
            space.min(self.allowance(stream))
        } else {
            0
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
                stream.is_blocked = true;
                self.has_blocked = true;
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
        let writable: Vec<u32> = writable.map(|(key, _)| *key).collect();
        let quota = self.quota();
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
