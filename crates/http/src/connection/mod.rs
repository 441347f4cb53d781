//! State machine of one server connection.
//!
//! Invariants: at most one request is handled at a time, so responses are in request order; pipelined requests stay in
//! the stream until then.

mod receive;

use crate::head::Method;
use crate::limits::{
    HTTP_BODY_BYTES_MAX, HTTP_HEADER_BYTES_MAX, HTTP_PATH_SHOWN, HTTP_REQUESTS_SHOWN,
};
use crate::response::{
    HeaderBytes, HttpResponse, OutgoingFraming, ResponseHeader, StaticBody, StatusCode,
};
use crate::server::{
    HttpAction, HttpJobId, HttpService, JobResponseHead, RequestRecord, ServerCounters,
};
use crate::virtual_hosts::VirtualHosts;
use crate::{AltSvc, ServerConnection};
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr};
use rayos_base::fixed::{Ring, Text};
use rayos_base::span::{OpenSpan, SpanRecorder};
use rayos_base::time::{Duration, Instant};
use rayos_socket::fairness::ClientKey;
use rayos_socket::stream::{StreamId, StreamState, Streams};

/// Time allowed from a request's first byte to the end of its head.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// The base timeout for receiving a body. It grows by one second for every `BODY_BYTES_PER_SECOND` bytes received.
const BODY_TIMEOUT: Duration = Duration::from_secs(5);
const BODY_BYTES_PER_SECOND: usize = 256;
/// An idle connection is closed after this time.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Time that a request may wait for a worker. When a node has just died, commands that ask all nodes keep their workers
/// for 5 s, and a request must outlast them. The dashboard gives up after 8 s.
const WORKER_TIMEOUT: Duration = Duration::from_secs(7);
/// How long a client may go without reading any of its response.
const STALL_TIMEOUT: Duration = Duration::from_secs(20);
/// A client without progress for this long is evicted if others are waiting.
pub(crate) const SLOW_TIME: Duration = Duration::from_secs(2);
/// A shorter `SLOW_TIME` for a greedy client, meaning one that holds more connections than the waiting clients.
const GREEDY_TIME: Duration = Duration::from_millis(250);
/// How long input is drained before closing. Closing with unread input would reset the connection, and the client could
/// lose the response.
const LINGER_TIME: Duration = Duration::from_secs(2);
/// The maximum number of state transitions per step, so that no client starves the others.
const TRANSITIONS_PER_STEP: usize = 48;

const LAST_CHUNK: &[u8] = b"0\r\n\r\n";
/// Bytes reserved for a chunk's size, its CRLFs and the last chunk.
const CHUNK_OVERHEAD: usize = 16;
/// Minimum chunk size when write space is short.
const CHUNK_BYTES_MIN: usize = 256;
const CHUNK_BYTES_MAX: usize = 0xffff;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    /// Between two requests.
    Idle,
    /// The next request has arrived, but the client has not read the earlier responses. The request waits, because its
    /// response could block on this client.
    Unread,
    Head,
    Body,
    /// The request is complete, but no worker is free.
    Waiting,
    /// A job produces the response. The framing is set once the header is written.
    Working(HttpJobId, Option<OutgoingFraming>),
    /// The service takes over the stream once the response head is sent.
    Opening(HttpJobId),
    Sending,
    Lingering,
}

/// Resources that a connection borrows for one step.
pub(crate) struct ConnectionContext<'a> {
    pub now: Instant,
    pub date: &'a str,
    pub streams: &'a mut dyn Streams,
    pub service: &'a mut dyn HttpService,
    pub virtual_hosts: &'a mut VirtualHosts,
    pub counters: &'a mut ServerCounters,
    pub records: &'a mut Ring<RequestRecord, HTTP_REQUESTS_SHOWN>,
    pub spans: &'a mut SpanRecorder,
}

/// The parts of the current request that its response depends on.
struct Exchange {
    began: Instant,
    method: Option<Method>,
    path: Text<HTTP_PATH_SHOWN>,
    http: ServerConnection,
    alt_svc: Option<AltSvc>,
    status: StatusCode,
    sent_bytes: u64,
    /// The tracing span, which lasts from the request head to the end of the response.
    span: Option<OpenSpan>,
    /// Whether the client sent a trace context. If so, the response identifies this span.
    echoes_trace: bool,
}

pub(crate) struct Connection {
    stream: StreamId,
    peer: IpAddr,
    /// The local port.
    port: u16,
    client: ClientKey,
    pub is_encrypted: bool,
    /// The stream's write space when the connection began.
    send_capacity: usize,
    phase: Phase,
    /// Time of the last progress; the phase's timeout counts from here.
    since: Instant,
    /// Buffer for a fragmented request: the head, then the decoded body. It never outgrows its capacity.
    request: Vec<u8>,
    head_length: usize,
    exchange: Exchange,
    header: HeaderBytes,
    header_sent: usize,
    body: StaticBody,
    body_sent: usize,
}

/// Result of one state transition.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Transition {
    /// There may be more to do now.
    Again,
    /// Blocked until data arrives or time passes.
    Pending,
    /// The service or a virtual host now owns the stream.
    HandedOver,
    Closed,
}

/// State of the connection after a step.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ConnectionPoll {
    Pending,
    /// More work is ready.
    More,
    /// The client is idle; its slot can serve others.
    Idle,
    /// The service or a virtual host has taken over the stream; the slot is free.
    HandedOver,
    /// The connection is closed; the slot is free.
    Closed,
}

impl Connection {
    /// Allocates an unused connection, to be initialised by `begin`.
    pub(crate) fn spare() -> Box<Self> {
        Box::new(Self {
            stream: StreamId::INVALID,
            peer: IpAddr::V4(Ipv4Addr::UNSPECIFIED),
            port: 0,
            is_encrypted: false,
            client: ClientKey::of(IpAddr::V4(Ipv4Addr::UNSPECIFIED)),
            send_capacity: 0,
            phase: Phase::Lingering,
            since: Instant::ZERO,
            request: Vec::with_capacity(HTTP_HEADER_BYTES_MAX + HTTP_BODY_BYTES_MAX),
            head_length: 0,
            exchange: Exchange::none(Instant::ZERO),
            header: HeaderBytes::new(),
            header_sent: 0,
            body: StaticBody::default(),
            body_sent: 0,
        })
    }

    /// Attaches the connection to a stream.
    pub(crate) fn begin(
        &mut self,
        now: Instant,
        stream: StreamId,
        send_capacity: usize,
        peer: IpAddr,
        port: u16,
    ) {
        self.stream = stream;
        self.send_capacity = send_capacity;
        self.peer = peer;
        self.port = port;
        self.client = ClientKey::of(peer);
        self.enter_phase(Phase::Idle, now);
        self.clear_request();
    }

    pub(crate) const fn stream(&self) -> StreamId {
        self.stream
    }

    pub(crate) const fn port(&self) -> u16 {
        self.port
    }

    pub(crate) const fn client(&self) -> ClientKey {
        self.client
    }

    /// Returns the time at which the connection last made progress.
    pub(crate) const fn since(&self) -> Instant {
        self.since
    }

    /// Whether a complete request is waiting for a worker.
    pub(crate) fn is_waiting(&self) -> bool {
        self.phase == Phase::Waiting
    }

    /// Whether the connection is waiting for the client to finish its request or to close.
    pub(crate) const fn is_incomplete(&self) -> bool {
        matches!(self.phase, Phase::Head | Phase::Body | Phase::Lingering)
    }

    /// Whether a job is producing the response.
    pub(crate) const fn has_job(&self) -> bool {
        matches!(self.phase, Phase::Working(..))
    }

    /// Whether the client is slow enough to be evicted when others are waiting.
    pub(crate) fn is_slow(&self, now: Instant, is_greedy: bool) -> bool {
        let awaits_client = !matches!(
            self.phase,
            Phase::Idle | Phase::Waiting | Phase::Working(_, None)
        );
        let span = if is_greedy { GREEDY_TIME } else { SLOW_TIME };
        awaits_client && now.since(self.since) >= span
    }

    /// Whether the client alone has kept the connection waiting for `GREEDY_TIME`.
    pub(crate) fn is_stalled(&self, now: Instant) -> bool {
        let needs_only_client = matches!(
            self.phase,
            Phase::Unread | Phase::Head | Phase::Body | Phase::Sending
        );
        needs_only_client && now.since(self.since) >= GREEDY_TIME
    }

    /// Whether the client has closed its sending side while the job is running. Such a client may still want the
    /// response, but other clients take priority.
    pub(crate) fn is_abandoned(&self, now: Instant, streams: &dyn Streams) -> bool {
        matches!(self.phase, Phase::Working(_, None))
            && streams.state(self.stream) == StreamState::Ended
            && now.since(self.since) >= SLOW_TIME
    }

    pub(crate) fn step(&mut self, cx: &mut ConnectionContext<'_>) -> ConnectionPoll {
        for _ in 0..TRANSITIONS_PER_STEP {
            match self.advance(cx) {
                Transition::Again => {}
                Transition::Pending if self.phase == Phase::Idle => return ConnectionPoll::Idle,
                Transition::Pending => return ConnectionPoll::Pending,
                Transition::HandedOver => return ConnectionPoll::HandedOver,
                Transition::Closed => {
                    self.close(cx);
                    return ConnectionPoll::Closed;
                }
            }
        }
        ConnectionPoll::More
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let span = match self.phase {
            Phase::Head => HEAD_TIMEOUT,
            Phase::Body => {
                let seconds = self.body_length() / BODY_BYTES_PER_SECOND;
                return Some(self.since + BODY_TIMEOUT + Duration::from_secs(seconds as u64));
            }
            Phase::Waiting => WORKER_TIMEOUT,
            // The client cannot time out before the job has produced output.
            Phase::Idle | Phase::Working(_, None) => return None,
            Phase::Unread | Phase::Working(_, Some(_)) | Phase::Opening(_) | Phase::Sending => {
                STALL_TIMEOUT
            }
            Phase::Lingering => LINGER_TIME,
        };
        Some(self.since + span)
    }

    /// Aborts the connection to free its slot for another.
    pub(crate) fn evict(&mut self, cx: &mut ConnectionContext<'_>) {
        if self.phase != Phase::Lingering {
            cx.streams.abort(self.stream);
        }
        self.close(cx);
    }

    fn close(&mut self, cx: &mut ConnectionContext<'_>) {
        if let Phase::Working(job, _) | Phase::Opening(job) = self.phase {
            cx.service.release(cx.now, job);
            self.phase = Phase::Lingering;
        }
        if let Some(open) = self.exchange.span.take() {
            let reason = format_args!("the connection was aborted");
            cx.spans.fail(cx.now, open, reason);
            cx.spans
                .describe_if_kept(&open, "path", &self.exchange.path);
        }
        cx.streams.finish(self.stream);
        cx.streams.release(self.stream);
    }

    fn advance(&mut self, cx: &mut ConnectionContext<'_>) -> Transition {
        if cx.streams.state(self.stream) == StreamState::Closed {
            let is_mid_request = match self.phase {
                Phase::Idle | Phase::Lingering => false,
                Phase::Head => !self.request.is_empty(),
                _ => true,
            };
            cx.counters.aborted_by_client += u64::from(is_mid_request);
            return Transition::Closed;
        }

        let transition = match self.phase {
            Phase::Unread if self.has_unread(cx) => Transition::Pending,
            Phase::Unread => {
                self.enter_phase(Phase::Idle, cx.now);
                Transition::Again
            }
            Phase::Idle if self.is_ahead_of_reader(cx) => {
                self.enter_phase(Phase::Unread, cx.now);
                Transition::Pending
            }
            Phase::Idle | Phase::Head => self.receive_head(cx),
            Phase::Body => self.receive_body(cx),
            Phase::Waiting if cx.service.has_capacity() => self.dispatch(cx),
            Phase::Waiting => Transition::Pending,
            Phase::Working(job, framing) => self.poll_job(job, framing, cx),
            Phase::Opening(job) => self.open(job, cx),
            Phase::Sending => self.send(cx),
            Phase::Lingering => self.linger(cx),
        };

        let is_late = self
            .next_deadline()
            .is_some_and(|deadline| deadline <= cx.now);
        if transition == Transition::Pending && is_late {
            self.on_timeout(cx)
        } else {
            transition
        }
    }

    /// Handles the timeout of the current phase.
    fn on_timeout(&mut self, cx: &mut ConnectionContext<'_>) -> Transition {
        match self.phase {
            Phase::Head => {
                cx.counters.head_timeouts += 1;
                return self.reject(receive::HEAD_TOO_SLOW, cx);
            }
            Phase::Body => {
                cx.counters.body_timeouts += 1;
                return self.reject(receive::BODY_TOO_SLOW, cx);
            }
            Phase::Waiting => {
                cx.counters.worker_timeouts += 1;
                return self.reject_busy(cx);
            }
            Phase::Unread | Phase::Working(..) | Phase::Opening(_) | Phase::Sending => {
                cx.counters.stalled += 1;
                cx.streams.abort(self.stream);
            }
            Phase::Idle | Phase::Lingering => {}
        }
        Transition::Closed
    }

    fn has_unread(&self, cx: &ConnectionContext<'_>) -> bool {
        cx.streams.write_space(self.stream) < self.send_capacity / 2
    }

    fn is_ahead_of_reader(&self, cx: &ConnectionContext<'_>) -> bool {
        self.has_unread(cx) && !cx.streams.readable(self.stream).is_empty()
    }

    fn linger(&mut self, cx: &mut ConnectionContext<'_>) -> Transition {
        let count = cx.streams.readable(self.stream).len();
        cx.streams.consume(self.stream, count);
        match (count, cx.streams.state(self.stream)) {
            (1.., _) => Transition::Again,
            (0, StreamState::Ended | StreamState::Closed) => Transition::Closed,
            (0, _) => Transition::Pending,
        }
    }

    fn enter_phase(&mut self, phase: Phase, now: Instant) {
        self.phase = phase;
        self.since = now;
    }

    fn body_length(&self) -> usize {
        self.request.len() - self.head_length.min(self.request.len())
    }

    fn clear_request(&mut self) {
        self.request.clear();
        self.head_length = 0;
    }

    fn respond(&mut self, reply: HttpAction, cx: &mut ConnectionContext<'_>) {
        match reply {
            HttpAction::Wait => return self.enter_phase(Phase::Waiting, cx.now),
            HttpAction::Response(response) => self.begin_response(&response, cx),
            HttpAction::Job(job) => self.enter_phase(Phase::Working(job, None), cx.now),
            HttpAction::Upgrade(job) => {
                self.exchange.status = StatusCode::SWITCHING_PROTOCOLS;
                self.exchange.sent_bytes = 0;
                self.header_sent = self.header.len();
                self.enter_phase(Phase::Opening(job), cx.now);
            }
            HttpAction::Stream(job, content_type) => {
                self.exchange.http.disable_keep_alive();
                let response = HttpResponse::empty(StatusCode::OK, content_type);
                self.write_header(&response, OutgoingFraming::Close, cx.date);
                self.enter_phase(Phase::Opening(job), cx.now);
            }
        }
        cx.counters.requests += 1;
    }

    fn begin_response(&mut self, response: &HttpResponse, cx: &mut ConnectionContext<'_>) {
        let http = &mut self.exchange.http;
        let framing = http.start_response(response.status.code(), Some(response.length()));
        self.write_header(response, framing, cx.date);
        self.body = if self.has_response_body() {
            response.body
        } else {
            StaticBody::default()
        };
        self.body_sent = 0;
        self.enter_phase(Phase::Sending, cx.now);
    }

    /// Continues sending an in-memory response.
    fn send(&mut self, cx: &mut ConnectionContext<'_>) -> Transition {
        if !self.send_header(cx) {
            return Transition::Pending;
        }
        let mut skipped = self.body_sent;
        for part in self.body {
            let rest = &part[skipped.min(part.len())..];
            skipped -= skipped.min(part.len());
            let taken = self.write(rest, cx);
            self.body_sent += taken;
            if taken < rest.len() {
                return Transition::Pending;
            }
        }
        self.end_exchange(cx)
    }

    /// Forwards a job's output to the client.
    fn poll_job(
        &mut self,
        job: HttpJobId,
        framing: Option<OutgoingFraming>,
        cx: &mut ConnectionContext<'_>,
    ) -> Transition {
        if !self.exchange.http.body.is_done() && framing.is_none() {
            self.forward_upload(job, cx);
            let is_truncated = cx.streams.readable(self.stream).is_empty()
                && cx.streams.state(self.stream) == StreamState::Ended;
            if !self.exchange.http.body.is_done() && is_truncated {
                cx.counters.aborted_by_client += 1;
                return Transition::Closed;
            }
        }

        let output = cx.service.output(job);
        let length = output.bytes.len();
        let is_complete = output.is_complete;
        let Some(framing) = framing else {
            let Some(head) = output.head else {
                return Transition::Pending;
            };
            let framing = self.begin_job_response(&head, length, is_complete, cx);
            self.enter_phase(Phase::Working(job, Some(framing)), cx.now);
            return Transition::Again;
        };

        let is_server_error = |status: StatusCode| status.code() >= 500;
        if output.head.is_some_and(|it| is_server_error(it.status))
            && !is_server_error(self.exchange.status)
        {
            // The status can no longer change. Closing early marks the response as incomplete (RFC 9112, 8).
            cx.counters.aborted_by_client += 1;
            return Transition::Closed;
        }

        if !self.send_header(cx) {
            return Transition::Pending;
        }
        if !self.has_response_body() || (is_complete && length == 0) {
            return self.end_job_response(job, framing, cx);
        }

        let taken = match framing {
            OutgoingFraming::Chunked => self.send_chunk(job, cx),
            _ => self.send_raw(job, cx),
        };
        if taken > 0 {
            return Transition::Again;
        }

        if cx.streams.write_space(self.stream) > CHUNK_OVERHEAD + CHUNK_BYTES_MIN {
            // Time spent waiting for the job does not count towards the client's timeout.
            self.since = cx.now;
        }
        Transition::Pending
    }

    /// Sends the header, then hands the stream over to the service.
    fn open(&mut self, job: HttpJobId, cx: &mut ConnectionContext<'_>) -> Transition {
        if !self.send_header(cx) {
            return Transition::Pending;
        }
        self.record(cx);
        cx.service.open(cx.now, job, self.stream);
        Transition::HandedOver
    }

    fn begin_job_response(
        &mut self,
        head: &JobResponseHead,
        length: usize,
        is_complete: bool,
        cx: &ConnectionContext<'_>,
    ) -> OutgoingFraming {
        let length = is_complete.then_some(length as u64);
        let http = &mut self.exchange.http;
        let framing = http.start_response(head.status.code(), length);
        let response = HttpResponse {
            headers: head.headers,
            ..HttpResponse::empty(head.status, head.content_type)
        };
        self.write_header(&response, framing, cx.date);
        framing
    }

    fn send_raw(&mut self, job: HttpJobId, cx: &mut ConnectionContext<'_>) -> usize {
        let bytes = cx.service.output(job).bytes;
        let taken = cx.streams.write(self.stream, bytes);
        self.on_sent(taken, cx);
        cx.service.consume(job, taken);
        taken
    }

    fn send_chunk(&mut self, job: HttpJobId, cx: &mut ConnectionContext<'_>) -> usize {
        let space = cx.streams.write_space(self.stream);
        let output = cx.service.output(job);
        let length_max = space.saturating_sub(CHUNK_OVERHEAD).min(CHUNK_BYTES_MAX);
        let length = output.bytes.len().min(length_max);
        let is_small = length < CHUNK_BYTES_MIN && length < output.bytes.len();
        if length == 0 || is_small {
            return 0;
        }
        let size = Text::<8>::format(format_args!("{length:x}\r\n"));
        let mut written = cx.streams.write(self.stream, size.as_bytes());
        written += cx.streams.write(self.stream, &output.bytes[..length]);
        written += cx.streams.write(self.stream, b"\r\n");
        if written != size.len() + length + 2 {
            // The stream accepted fewer bytes than `write_space` promised, so the framing is now corrupt.
            cx.streams.abort(self.stream);
        }
        cx.service.consume(job, length);
        self.on_sent(written, cx);
        length
    }

    fn end_job_response(
        &mut self,
        job: HttpJobId,
        framing: OutgoingFraming,
        cx: &mut ConnectionContext<'_>,
    ) -> Transition {
        if framing == OutgoingFraming::Chunked {
            if cx.streams.write_space(self.stream) < LAST_CHUNK.len() {
                return Transition::Pending;
            }
            self.write(LAST_CHUNK, cx);
        }
        cx.service.release(cx.now, job);
        self.end_exchange(cx)
    }

    fn record(&mut self, cx: &mut ConnectionContext<'_>) {
        let exchange = &mut self.exchange;
        if let Some(open) = exchange.span.take() {
            let spans = &mut *cx.spans;
            let status = exchange.status;
            spans.set_attribute(&open, "status", u64::from(status.code()));
            match status.class() {
                5 => spans.fail(cx.now, open, format_args!("status {}", status.code())),
                _ => spans.end(cx.now, open),
            }
            spans.describe_if_kept(&open, "path", &exchange.path);
        }

        let took = cx.now.since(exchange.began);
        let counters = &mut *cx.counters;
        counters.latency.add(took);
        *match exchange.status.class() {
            1 | 2 => &mut counters.succeeded_2xx,
            3 => &mut counters.redirected_3xx,
            4 => &mut counters.client_errors_4xx,
            _ => &mut counters.server_errors_5xx,
        } += 1;

        cx.records.push(RequestRecord {
            at: exchange.began,
            peer: self.peer,
            method: exchange.method,
            path: exchange.path.clone(),
            status: exchange.status,
            latency: took,
            sent_bytes: exchange.sent_bytes,
        });
    }

    /// Records the exchange, then awaits the next request or closes.
    fn end_exchange(&mut self, cx: &mut ConnectionContext<'_>) -> Transition {
        self.record(cx);
        self.clear_request();
        if self.exchange.http.keeps_alive() {
            self.enter_phase(Phase::Idle, cx.now);
        } else {
            cx.streams.finish(self.stream);
            self.enter_phase(Phase::Lingering, cx.now);
        }
        Transition::Again
    }

    fn write_header(&mut self, response: &HttpResponse, framing: OutgoingFraming, date: &str) {
        let span = self.exchange.span.filter(|_| self.exchange.echoes_trace);
        let header = ResponseHeader {
            response,
            date,
            framing,
            trace: span.map(|open| open.context()),
            http: &self.exchange.http,
        };
        self.exchange.status = response.status;
        self.exchange.sent_bytes = 0;
        let alt_svc = self.exchange.alt_svc.filter(|_| self.is_encrypted);
        header.write(alt_svc, &mut self.header);
        self.header_sent = 0;
    }

    /// Sends as much of the header as fits. Returns whether all of it has been sent.
    fn send_header(&mut self, cx: &mut ConnectionContext<'_>) -> bool {
        let rest = &self.header[self.header_sent..];
        let taken = cx.streams.write(self.stream, rest);
        let is_out = taken == rest.len();
        self.header_sent += taken;
        self.on_sent(taken, cx);
        is_out
    }

    fn write(&mut self, bytes: &[u8], cx: &mut ConnectionContext<'_>) -> usize {
        let taken = cx.streams.write(self.stream, bytes);
        self.on_sent(taken, cx);
        taken
    }

    fn on_sent(&mut self, count: usize, cx: &mut ConnectionContext<'_>) {
        if count > 0 {
            self.since = cx.now;
            self.exchange.sent_bytes += count as u64;
            cx.counters.sent_bytes += count as u64;
        }
    }

    fn has_response_body(&self) -> bool {
        let status = self.exchange.status.code();
        self.exchange.http.has_response_body(status)
    }
}

impl Exchange {
    fn none(now: Instant) -> Self {
        Self {
            began: now,
            method: None,
            path: Text::new(),
            http: ServerConnection::default(),
            alt_svc: None,
            status: StatusCode::BAD_REQUEST,
            sent_bytes: 0,
            span: None,
            echoes_trace: false,
        }
    }
}
