//! Reads requests from the stream and dispatches them to the service.

use super::{Connection, ConnectionContext, Exchange, Phase, Transition};
use crate::AltSvc;
use crate::body::ChunkedDecoder;
use crate::head::{self, Framing, HttpError, HttpRequest, Method, RequestHead};
use crate::limits::{HTTP_BODY_BYTES_MAX, HTTP_HEADER_BYTES_MAX};
use crate::response::{HttpResponse, StatusCode};
use crate::server::{HttpAction, HttpJobId, HttpService};
use core::net::IpAddr;
use rayos_base::span::{SpanRecorder, TraceContext};
use rayos_base::time::Instant;
use rayos_base::token::redacted;
use rayos_socket::stream::StreamState;

pub(crate) const HEAD_TOO_SLOW: HttpError = HttpError {
    status: StatusCode::REQUEST_TIMEOUT,
    message: "the request's headers took longer than 10 s",
};
pub(crate) const BODY_TOO_SLOW: HttpError = HttpError {
    status: StatusCode::REQUEST_TIMEOUT,
    message: "the request's body arrived too slowly",
};
const CONTINUE: &[u8] = b"HTTP/1.1 100 Continue\r\n\r\n";

/// Result of reading a request head.
enum HeadOutcome {
    /// The request is complete. Holds its length and the service's decision.
    Request(usize, HttpAction),
    /// The head is complete and a body follows. Holds the head's length, the body's framing, and whether the client
    /// expects `100 Continue`.
    Head(usize, Framing, bool),
    Partial,
    Invalid(HttpError),
}

impl Connection {
    /// Parses a head in place; a partial head is copied to the buffer.
    pub(super) fn receive_head(&mut self, cx: &mut ConnectionContext<'_>) -> Transition {
        if self.request.is_empty() {
            self.skip_empty_lines(cx);
        }
        let arrived = cx.streams.readable(self.stream);
        if arrived.is_empty() {
            return self.on_no_input(cx);
        }
        if !self.request.is_empty() {
            return self.continue_head(cx);
        }
        let read = read(
            arrived,
            0,
            (self.peer, self.port),
            cx.now,
            cx.service,
            cx.spans,
            &mut self.exchange,
        );
        match read {
            HeadOutcome::Request(length, HttpAction::Wait) => {
                self.buffer(length, cx);
                self.head_length = length;
                self.respond(HttpAction::Wait, cx);
            }
            HeadOutcome::Request(length, action) => {
                self.consume(length, cx);
                self.respond(action, cx);
            }
            HeadOutcome::Head(length, framing, expects_continue) => {
                self.buffer(length, cx);
                self.begin_body(framing, expects_continue, cx);
            }
            HeadOutcome::Partial => {
                let length = arrived.len().min(HTTP_HEADER_BYTES_MAX);
                self.buffer(length, cx);
                self.scanned = length;
                if self.phase == Phase::Idle {
                    self.enter_phase(Phase::Head, cx.now);
                }
            }
            HeadOutcome::Invalid(error) => return self.reject(error, cx),
        }
        Transition::Again
    }

    /// Appends new bytes to the buffered partial head.
    fn continue_head(&mut self, cx: &mut ConnectionContext<'_>) -> Transition {
        let before = self.request.len();
        let arrived = cx.streams.readable(self.stream);
        // Read one byte more than the limit, to detect a head that is too long.
        let space = (HTTP_HEADER_BYTES_MAX + 1).saturating_sub(before);
        let count = arrived.len().min(space);
        let appended = self.request.extend_from_slice(&arrived[..count]);
        invariant!(appended.is_ok(), "the request exceeds the checked capacity");
        let read = read(
            &self.request,
            self.scanned,
            (self.peer, self.port),
            cx.now,
            cx.service,
            cx.spans,
            &mut self.exchange,
        );
        // Bytes after the head stay in the stream.
        let end = match read {
            HeadOutcome::Request(length, _) | HeadOutcome::Head(length, ..) => length,
            HeadOutcome::Partial | HeadOutcome::Invalid(_) => before + count,
        };
        self.consume(end - before, cx);
        self.request.truncate(end);
        self.scanned = end;
        self.head_length = end;
        match read {
            HeadOutcome::Request(_, action) => self.respond(action, cx),
            HeadOutcome::Head(_, framing, expects_continue) => {
                self.begin_body(framing, expects_continue, cx);
            }
            HeadOutcome::Partial => {}
            HeadOutcome::Invalid(error) => return self.reject(error, cx),
        }
        Transition::Again
    }

    pub(super) fn receive_body(
        &mut self,
        framing: Framing,
        cx: &mut ConnectionContext<'_>,
    ) -> Transition {
        let arrived = cx.streams.readable(self.stream);
        let missing = match framing {
            Framing::None => 0,
            Framing::Length(length) => length - self.body_length().min(length),
            Framing::Chunked => usize::from(!self.chunked.is_done()),
        };
        if missing == 0 {
            return self.dispatch(cx);
        }
        if arrived.is_empty() {
            return self.on_no_input(cx);
        }
        let (framing_bytes, data) = match framing {
            Framing::Chunked => match self.chunked.next(arrived) {
                Ok(parts) => parts,
                Err(_) => return self.reject(head::BAD_CHUNK, cx),
            },
            _ => (0, arrived.len().min(missing)),
        };
        let body = &arrived[framing_bytes..framing_bytes + data];
        let is_too_long = self.body_length() + data > HTTP_BODY_BYTES_MAX;
        if is_too_long || self.request.extend_from_slice(body).is_err() {
            return self.reject(head::BODY_TOO_LONG, cx);
        }
        self.consume(framing_bytes + data, cx);
        Transition::Again
    }

    /// Passes the buffered, complete request to the service.
    pub(super) fn dispatch(&mut self, cx: &mut ConnectionContext<'_>) -> Transition {
        let (head, body) = self.request.split_at(self.head_length);
        let head = match head::parse(head) {
            Ok(head) => head,
            Err(error) => return self.reject(error, cx),
        };
        self.exchange.begin(&head, cx.now, cx.spans);
        let request = HttpRequest {
            peer: self.peer,
            port: self.port,
            head: &head,
            body,
            cause: self.exchange.cause(),
        };
        match cx.service.request(cx.now, &request) {
            HttpAction::Wait if self.phase == Phase::Waiting => return Transition::Pending,
            HttpAction::Wait => self.enter_phase(Phase::Waiting, cx.now),
            action => self.respond(action, cx),
        }
        Transition::Again
    }

    pub(super) fn reject(
        &mut self,
        error: HttpError,
        cx: &mut ConnectionContext<'_>,
    ) -> Transition {
        cx.counters.malformed += 1;
        if self.phase == Phase::Idle || self.phase == Phase::Head {
            self.exchange = Exchange::none(cx.now);
        }
        // Close the connection, because it is unknown where the next request starts.
        self.exchange.keeps_alive = false;
        self.respond(HttpAction::Response(HttpResponse::from_error(error)), cx);
        Transition::Again
    }

    /// Responds with 503 because no worker became free.
    pub(super) fn reject_busy(&mut self, cx: &mut ConnectionContext<'_>) -> Transition {
        let busy = HttpResponse {
            retry_after_secs: Some(1),
            ..HttpResponse::error(
                StatusCode::UNAVAILABLE,
                "too many commands are running; try again",
            )
        };
        self.respond(HttpAction::Response(busy), cx);
        Transition::Again
    }

    fn begin_body(
        &mut self,
        framing: Framing,
        expects_continue: bool,
        cx: &mut ConnectionContext<'_>,
    ) {
        self.head_length = self.request.len();
        self.chunked = ChunkedDecoder::new();
        self.enter_phase(Phase::Body(framing), cx.now);
        self.maybe_send_continue(expects_continue, cx);
    }

    /// Sends `100 Continue` if the client is waiting for it.
    fn maybe_send_continue(&self, expects_continue: bool, cx: &mut ConnectionContext<'_>) {
        let is_waiting = expects_continue && cx.streams.readable(self.stream).is_empty();
        if is_waiting && cx.streams.write_space(self.stream) >= CONTINUE.len() {
            cx.streams.write(self.stream, CONTINUE);
        }
    }

    /// Passes received upload bytes to the job.
    pub(super) fn forward_upload(&mut self, job: HttpJobId, cx: &mut ConnectionContext<'_>) {
        let expects_continue = core::mem::take(&mut self.exchange.expects_continue);
        self.maybe_send_continue(expects_continue, cx);
        while self.exchange.upload_left > 0 {
            let arrived = cx.streams.readable(self.stream);
            let count = arrived.len().min(self.exchange.upload_left);
            if count == 0 {
                return;
            }
            cx.service.receive(cx.now, job, &arrived[..count]);
            self.exchange.upload_left -= count;
            self.consume(count, cx);
        }
    }

    /// Waits for more input, or closes at EOF.
    fn on_no_input(&mut self, cx: &mut ConnectionContext<'_>) -> Transition {
        if cx.streams.state(self.stream) != StreamState::Ended {
            return Transition::Pending;
        }
        cx.counters.aborted_by_client += u64::from(!self.request.is_empty());
        Transition::Closed
    }

    /// Skips empty lines before a request. Some clients send an extra CRLF after a body (RFC 9112, 2.2).
    fn skip_empty_lines(&mut self, cx: &mut ConnectionContext<'_>) {
        let arrived = cx.streams.readable(self.stream).iter();
        let blank = arrived
            .take_while(|byte| matches!(byte, b'\r' | b'\n'))
            .count();
        if blank > 0 {
            self.consume(blank, cx);
        }
    }

    fn buffer(&mut self, count: usize, cx: &mut ConnectionContext<'_>) {
        let arrived = cx.streams.readable(self.stream);
        let appended = self.request.extend_from_slice(&arrived[..count]);
        invariant!(appended.is_ok(), "a head is longer than was checked");
        self.consume(count, cx);
    }

    fn consume(&mut self, count: usize, cx: &mut ConnectionContext<'_>) {
        cx.counters.received_bytes += count as u64;
        cx.streams.consume(self.stream, count);
    }
}

/// Finds and parses a head. A request without a body is dispatched at once.
fn read(
    bytes: &[u8],
    scanned: usize,
    (peer, port): (IpAddr, u16),
    now: Instant,
    service: &mut dyn HttpService,
    spans: &mut SpanRecorder,
    exchange: &mut Exchange,
) -> HeadOutcome {
    let end = match head::find_head_end(bytes, scanned) {
        Ok(Some(end)) => end,
        Ok(None) => return HeadOutcome::Partial,
        Err(error) => return HeadOutcome::Invalid(error),
    };
    let head = match head::parse(&bytes[..end]) {
        Ok(head) => head,
        Err(error) => return HeadOutcome::Invalid(error),
    };
    exchange.begin(&head, now, spans);
    // Uploads are streamed to the job; other bodies are buffered with the request.
    if head.framing != Framing::None && head.method != Method::Put {
        return HeadOutcome::Head(end, head.framing, head.expects_continue);
    }
    let request = HttpRequest {
        peer,
        port,
        head: &head,
        body: &[],
        cause: exchange.cause(),
    };
    HeadOutcome::Request(end, service.request(now, &request))
}

/// Shortens a path for records and traces, which other clients may see. Keeps at most three segments, as in
/// `/api/v1/kv`, and stops at the first percent escape, which could encode a separator.
fn without_arguments(path: &str) -> &str {
    let path = path.split('%').next().unwrap_or_default();
    path.match_indices('/')
        .nth(3)
        .map_or(path, |(end, _)| &path[..end])
}

impl Exchange {
    /// Whether the connection can be reused. After a partly read upload, the next request's start is unknown.
    pub(super) const fn keeps_alive(&self) -> bool {
        self.keeps_alive && self.upload_left == 0
    }

    /// Begins an exchange. This method runs again for the same request when the body arrives or a worker becomes free.
    fn begin(&mut self, head: &RequestHead<'_>, now: Instant, spans: &mut SpanRecorder) {
        self.began = now;
        self.method = Some(head.method);
        self.path = redacted(without_arguments(head.path));
        self.keeps_alive = head.keeps_alive;
        self.is_version_1_1 = head.is_version_1_1;
        self.alt_svc = head.host.map(AltSvc::from_host);
        self.sent_bytes = 0;
        self.expects_continue = head.expects_continue;
        self.upload_left = match (head.method, head.framing) {
            (Method::Put, Framing::Length(length)) => length,
            _ => 0,
        };
        if self.span.is_none() {
            let from = head.trace.and_then(TraceContext::parse);
            let open = spans.begin_request(now, head.method.name(), from);
            spans.set_attribute(&open, "path", &*self.path);
            if let (Some(from), Some(state)) = (from, head.trace_state) {
                spans.store_tracestate(from.trace, state);
            }
            self.echoes_trace = from.is_some();
            self.span = Some(open);
        }
    }

    fn cause(&self) -> Option<TraceContext> {
        self.span.map(|open| open.context())
    }
}
