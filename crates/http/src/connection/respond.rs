//! Writes a response's header and body to the stream.

use super::{Connection, ConnectionContext, Phase, Transition};
use crate::request::Method;
use crate::response::{
    ConnectionLine, HttpResponse, NO_STORE_HEADERS, ResponseFraming, ResponseHeader, StaticBody,
};
use crate::service::{HttpAction, HttpJobId, JobResponseHead};
use crate::status::StatusCode;
use crate::view::RequestRecord;
use rayos_base::fixed::Text;
use rayos_base::span::TraceContext;
use rayos_socket::stream::StreamState;

const LAST_CHUNK: &[u8] = b"0\r\n\r\n";
/// Bytes reserved for a chunk's size, its CRLFs and the last chunk.
const CHUNK_OVERHEAD: usize = 16;
/// Minimum chunk size when write space is short.
const CHUNK_BYTES_MIN: usize = 256;
const CHUNK_BYTES_MAX: usize = 0xffff;

impl Connection {
    pub(super) fn respond(&mut self, reply: HttpAction, cx: &mut ConnectionContext<'_>) {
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
                self.exchange.keeps_alive = false;
                self.write_header(&ResponseHeader {
                    status: StatusCode::OK,
                    content_type,
                    headers: NO_STORE_HEADERS,
                    etag: "",
                    retry_after_secs: None,
                    date: cx.date,
                    framing: ResponseFraming::Close,
                    trace: self.response_trace(),
                    connection: self.connection_line(),
                });
                self.enter_phase(Phase::Opening(job), cx.now);
            }
        }
        cx.counters.requests += 1;
    }

    fn begin_response(&mut self, response: &HttpResponse, cx: &mut ConnectionContext<'_>) {
        let framing = match response.status.is_bodiless() {
            true => ResponseFraming::NoBody,
            false => ResponseFraming::Length(response.length()),
        };
        self.write_header(&ResponseHeader {
            status: response.status,
            content_type: response.content_type,
            headers: response.headers,
            etag: response.etag,
            retry_after_secs: response.retry_after_secs,
            date: cx.date,
            framing,
            trace: self.response_trace(),
            connection: self.connection_line(),
        });
        let has_body = framing != ResponseFraming::NoBody && !self.is_head();
        self.body = if has_body {
            response.body
        } else {
            StaticBody::default()
        };
        self.body_sent = 0;
        self.enter_phase(Phase::Sending, cx.now);
    }

    /// Continues sending an in-memory response.
    pub(super) fn send(&mut self, cx: &mut ConnectionContext<'_>) -> Transition {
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
    pub(super) fn poll_job(
        &mut self,
        job: HttpJobId,
        framing: Option<ResponseFraming>,
        cx: &mut ConnectionContext<'_>,
    ) -> Transition {
        if self.exchange.upload_left > 0 && framing.is_none() {
            self.forward_upload(job, cx);
            let is_truncated = cx.streams.readable(self.stream).is_empty()
                && cx.streams.state(self.stream) == StreamState::Ended;
            if self.exchange.upload_left > 0 && is_truncated {
                cx.counters.broken_off += 1;
                return Transition::Closed;
            }
        }
        let output = cx.service.output(job);
        let (length, is_complete) = (output.bytes.len(), output.is_complete);
        let Some(framing) = framing else {
            let Some(head) = output.head else {
                return Transition::Pending;
            };
            let framing = self.begin_job_response(&head, length, is_complete, cx);
            self.enter_phase(Phase::Working(job, Some(framing)), cx.now);
            return Transition::Again;
        };
        if !self.send_header(cx) {
            return Transition::Pending;
        }
        if self.is_head() || (is_complete && length == 0) {
            return self.end_job_response(job, framing, cx);
        }
        let taken = match framing {
            ResponseFraming::Chunked => self.send_chunk(job, cx),
            _ => self.send_raw(job, cx),
        };
        if taken > 0 {
            return Transition::Again;
        }
        if cx.streams.write_space(self.stream) > CHUNK_OVERHEAD + CHUNK_BYTES_MIN {
            // The job is slow, not the client.
            self.since = cx.now;
        }
        Transition::Pending
    }

    /// Sends the header, then hands the stream over to the service.
    pub(super) fn open(&mut self, job: HttpJobId, cx: &mut ConnectionContext<'_>) -> Transition {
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
    ) -> ResponseFraming {
        let framing = match (is_complete, self.exchange.is_version_1_1) {
            (true, _) => ResponseFraming::Length(length),
            (false, true) => ResponseFraming::Chunked,
            (false, false) => ResponseFraming::Close,
        };
        self.exchange.keeps_alive &= framing != ResponseFraming::Close;
        self.write_header(&ResponseHeader {
            status: head.status,
            content_type: head.content_type,
            headers: head.headers,
            etag: "",
            retry_after_secs: None,
            date: cx.date,
            framing,
            trace: self.response_trace(),
            connection: self.connection_line(),
        });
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
            // A short write despite `write_space` has corrupted the framing.
            cx.streams.abort(self.stream);
        }
        cx.service.consume(job, length);
        self.on_sent(written, cx);
        length
    }

    fn end_job_response(
        &mut self,
        job: HttpJobId,
        framing: ResponseFraming,
        cx: &mut ConnectionContext<'_>,
    ) -> Transition {
        if framing == ResponseFraming::Chunked && !self.is_head() {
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
            let (spans, status) = (&mut *cx.spans, exchange.status);
            spans.set_attribute(&open, "status", u64::from(status.code()));
            match status.class() {
                5 => spans.fail(cx.now, open, format_args!("status {}", status.code())),
                _ => spans.end(cx.now, open),
            }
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
        if self.exchange.keeps_alive() {
            self.enter_phase(Phase::Idle, cx.now);
        } else {
            cx.streams.finish(self.stream);
            self.enter_phase(Phase::Lingering, cx.now);
        }
        Transition::Again
    }

    fn write_header(&mut self, header: &ResponseHeader) {
        self.exchange.status = header.status;
        self.exchange.sent_bytes = 0;
        let alt_svc = self.exchange.alt_svc.filter(|_| self.is_encrypted);
        header.write(alt_svc, &mut self.header);
        self.header_sent = 0;
    }

    /// Returns whether the whole header has been sent.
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

    fn is_head(&self) -> bool {
        self.exchange.method == Some(Method::Head)
    }

    fn response_trace(&self) -> Option<TraceContext> {
        let open = self.exchange.span.filter(|_| self.exchange.echoes_trace);
        open.map(|open| open.context())
    }

    fn connection_line(&self) -> ConnectionLine {
        match (self.exchange.keeps_alive(), self.exchange.is_version_1_1) {
            (false, _) => ConnectionLine::Close,
            (true, true) => ConnectionLine::Omitted,
            (true, false) => ConnectionLine::KeepAlive,
        }
    }
}
