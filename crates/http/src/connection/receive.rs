//! Reads requests from the stream and dispatches them to the service.

use super::{Connection, ConnectionContext, Exchange, Phase, Transition};
use crate::head::{self, Framing, HttpError, HttpRequest, Method, RequestHead};
use crate::http1::read_head;
use crate::limits::{HTTP_BODY_BYTES_MAX, HTTP_HEADER_BYTES_MAX};
use crate::response::{HttpResponse, StatusCode};
use crate::server::{HttpAction, HttpJobId, HttpService};
use crate::{AltSvc, CONTINUE, ServerConnection};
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

/// Result of reading a request head.
enum HeadOutcome {
    /// The service has decided on the request.
    Dispatched(HttpAction),
    /// The body has to be buffered first.
    NeedsBody,
    VirtualHost,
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

        let scanned = self.request.len();
        // Read one byte more than the limit, to detect a head that is too long.
        let bytes_max = HTTP_HEADER_BYTES_MAX + 1;
        let result = read_head(&mut self.request, arrived, bytes_max, |bytes| {
            match cx
                .virtual_hosts
                .takes_request(self.stream, cx.streams, bytes)
            {
                // The new bytes stay in the stream.
                Some(true) => return Ok(Some((scanned, HeadOutcome::VirtualHost))),
                // Our limit for the request line does not apply to a virtual host.
                None if bytes.len() < bytes_max => return Ok(None),
                _ => {}
            }
            read(
                bytes,
                scanned,
                (self.peer, self.port),
                cx.now,
                cx.service,
                cx.spans,
                &mut self.exchange,
            )
        });
        let (count, outcome) = match result {
            Ok(progress) => progress,
            Err(error) => return self.reject(error, cx),
        };

        if let Some(HeadOutcome::NeedsBody | HeadOutcome::Dispatched(HttpAction::Wait)) = outcome {
            // `dispatch` needs the head again.
            if scanned == 0 {
                self.request.extend_from_slice(&arrived[..count]);
            }
            self.head_length = self.request.len();
        }
        self.consume(count, cx);

        match outcome {
            Some(HeadOutcome::Dispatched(action)) => self.respond(action, cx),
            Some(HeadOutcome::NeedsBody) => {
                self.enter_phase(Phase::Body, cx.now);
                self.maybe_send_continue(cx);
            }
            Some(HeadOutcome::VirtualHost) => {
                cx.virtual_hosts.hand_over(self.stream, &self.request);
                return Transition::HandedOver;
            }
            None if self.phase == Phase::Idle => self.enter_phase(Phase::Head, cx.now),
            None => {}
        }
        Transition::Again
    }

    pub(super) fn receive_body(&mut self, cx: &mut ConnectionContext<'_>) -> Transition {
        if self.exchange.http.body.is_done() {
            return self.dispatch(cx);
        }
        let arrived = cx.streams.readable(self.stream);
        if arrived.is_empty() {
            return self.on_no_input(cx);
        }
        let Ok((framing_bytes, data)) = self.exchange.http.body.next(arrived) else {
            return self.reject(head::BAD_CHUNK, cx);
        };
        if self.body_length() + data > HTTP_BODY_BYTES_MAX {
            return self.reject(head::BODY_TOO_LONG, cx);
        }
        self.request
            .extend_from_slice(&arrived[framing_bytes..][..data]);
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
        self.exchange.http.disable_keep_alive();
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

    /// Sends `100 Continue` if the client is waiting for it.
    fn maybe_send_continue(&mut self, cx: &mut ConnectionContext<'_>) {
        let expects_continue = self.exchange.http.take_continue();
        let is_waiting = expects_continue && cx.streams.readable(self.stream).is_empty();
        if is_waiting && cx.streams.write_space(self.stream) >= CONTINUE.len() {
            cx.streams.write(self.stream, CONTINUE);
        }
    }

    /// Passes received upload bytes to the job.
    pub(super) fn forward_upload(&mut self, job: HttpJobId, cx: &mut ConnectionContext<'_>) {
        self.maybe_send_continue(cx);
        while cx.service.can_receive(job) {
            let arrived = cx.streams.readable(self.stream);
            // An upload is never chunked, so all of it is data.
            let Ok(count @ 1..) = self.exchange.http.body.advance(arrived) else {
                return;
            };
            cx.service.receive(cx.now, job, &arrived[..count]);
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
) -> Result<Option<(usize, HeadOutcome)>, HttpError> {
    let Some(end) = head::find_head_end(bytes, scanned)? else {
        return Ok(None);
    };
    let head = head::parse(&bytes[..end])?;
    exchange.http = ServerConnection::from(&head);
    exchange.begin(&head, now, spans);
    // Uploads are streamed to the job; other bodies are buffered with the request.
    if head.framing != Framing::None && head.method != Method::Put {
        return Ok(Some((end, HeadOutcome::NeedsBody)));
    }
    let request = HttpRequest {
        peer,
        port,
        head: &head,
        body: &[],
        cause: exchange.cause(),
    };
    let action = service.request(now, &request);
    Ok(Some((end, HeadOutcome::Dispatched(action))))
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
    /// Begins an exchange. This method runs again for the same request when the body arrives or a worker becomes free.
    fn begin(&mut self, head: &RequestHead<'_>, now: Instant, spans: &mut SpanRecorder) {
        self.began = now;
        self.method = Some(head.method);
        self.path = redacted(without_arguments(head.path));
        self.alt_svc = head.host.map(AltSvc::from_host);
        self.sent_bytes = 0;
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
