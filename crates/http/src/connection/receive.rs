//! The receiving half: from the stream's bytes to a request that is offered.

use super::{Around, Connection, Exchange, Phase, Turn};
use crate::AltSvc;
use crate::chunked::Chunked;
use crate::head::{self, Problem};
use crate::request::{Framing, Method, Request, RequestHead};
use crate::response::Response;
use crate::service::{Job, Reply, Service};
use crate::status::Status;
use core::net::IpAddr;
use rayos_base::limits::{HTTP_BODY_BYTES_MAX, HTTP_HEADER_BYTES_MAX};
use rayos_base::span::{Context, Spans};
use rayos_base::time::Instant;
use rayos_base::token::redacted;
use rayos_socket::stream::StreamState;

pub const HEAD_TOO_SLOW: Problem = Problem {
    status: Status::REQUEST_TIMEOUT,
    sentence: "the request's headers took longer than 10 s",
};
pub const BODY_TOO_SLOW: Problem = Problem {
    status: Status::REQUEST_TIMEOUT,
    sentence: "the request's body arrived too slowly",
};
const CONTINUE: &[u8] = b"HTTP/1.1 100 Continue\r\n\r\n";

/// What reading a head has come to.
enum Read {
    /// The whole request, and how many bytes it had; what was said to it.
    Request(usize, Reply),
    /// A head of so many bytes, whose body is to follow.
    Head(usize, Framing, bool),
    Partial,
    Problem(Problem),
}

impl Connection {
    /// Reads a head where it lies; only one that is not there whole is copied.
    pub(super) fn receive_head(&mut self, around: &mut Around<'_>) -> Turn {
        if self.request.is_empty() {
            self.skip_empty_lines(around);
        }
        let arrived = around.streams.readable(self.stream);
        if arrived.is_empty() {
            return self.on_silence(around);
        }
        if !self.request.is_empty() {
            return self.continue_head(around);
        }
        let read = read(
            arrived,
            0,
            (self.peer, self.port),
            around.now,
            (around.service, around.spans),
            &mut self.exchange,
        );
        match read {
            Read::Request(length, Reply::Wait) => {
                self.keep(length, around);
                self.head_length = length;
                self.answer(Reply::Wait, around);
            }
            Read::Request(length, reply) => {
                self.consume(length, around);
                self.answer(reply, around);
            }
            Read::Head(length, framing, expects_continue) => {
                self.keep(length, around);
                self.begin_body(framing, expects_continue, around);
            }
            Read::Partial => {
                let length = arrived.len().min(HTTP_HEADER_BYTES_MAX);
                self.keep(length, around);
                self.looked_at = length;
                if self.phase == Phase::Idle {
                    self.become_phase(Phase::Head, around.now);
                }
            }
            Read::Problem(problem) => return self.refuse(problem, around),
        }
        Turn::Again
    }

    /// Joins what has arrived to the part of the head that is here.
    fn continue_head(&mut self, around: &mut Around<'_>) -> Turn {
        let before = self.request.len();
        let arrived = around.streams.readable(self.stream);
        // One byte more than allowed shows that the head is too long.
        let room = (HTTP_HEADER_BYTES_MAX + 1).saturating_sub(before);
        let count = arrived.len().min(room);
        let kept = self.request.extend_from_slice(&arrived[..count]);
        invariant!(kept.is_ok(), "a request outgrew the room that was checked");
        let read = read(
            &self.request,
            self.looked_at,
            (self.peer, self.port),
            around.now,
            (around.service, around.spans),
            &mut self.exchange,
        );
        // What stands behind the head is left in the stream.
        let end = match read {
            Read::Request(length, _) | Read::Head(length, ..) => length,
            Read::Partial | Read::Problem(_) => before + count,
        };
        self.consume(end - before, around);
        self.request.truncate(end);
        self.looked_at = end;
        self.head_length = end;
        match read {
            Read::Request(_, reply) => self.answer(reply, around),
            Read::Head(_, framing, expects_continue) => {
                self.begin_body(framing, expects_continue, around);
            }
            Read::Partial => {}
            Read::Problem(problem) => return self.refuse(problem, around),
        }
        Turn::Again
    }

    pub(super) fn receive_body(&mut self, framing: Framing, around: &mut Around<'_>) -> Turn {
        let arrived = around.streams.readable(self.stream);
        let missing = match framing {
            Framing::None => 0,
            Framing::Length(length) => length - self.body_length().min(length),
            Framing::Chunked => usize::from(!self.chunked.is_done()),
        };
        if missing == 0 {
            return self.offer(around);
        }
        if arrived.is_empty() {
            return self.on_silence(around);
        }
        let (marks, data) = match framing {
            Framing::Chunked => match self.chunked.next(arrived) {
                Ok(parts) => parts,
                Err(_) => return self.refuse(head::BAD_CHUNK, around),
            },
            _ => (0, arrived.len().min(missing)),
        };
        let body = &arrived[marks..marks + data];
        let is_too_long = self.body_length() + data > HTTP_BODY_BYTES_MAX;
        if is_too_long || self.request.extend_from_slice(body).is_err() {
            return self.refuse(head::BODY_TOO_LONG, around);
        }
        self.consume(marks + data, around);
        Turn::Again
    }

    /// Asks the service for an answer to the request that is here whole.
    pub(super) fn offer(&mut self, around: &mut Around<'_>) -> Turn {
        let (head, body) = self.request.split_at(self.head_length);
        let head = match head::parse(head) {
            Ok(head) => head,
            Err(problem) => return self.refuse(problem, around),
        };
        self.exchange.begin(&head, around.now, around.spans);
        let request = Request {
            peer: self.peer,
            port: self.port,
            head: &head,
            body,
            cause: self.exchange.cause(),
        };
        match around.service.request(around.now, &request) {
            Reply::Wait if self.phase == Phase::Waiting => return Turn::Rest,
            Reply::Wait => self.become_phase(Phase::Waiting, around.now),
            reply => self.answer(reply, around),
        }
        Turn::Again
    }

    pub(super) fn refuse(&mut self, problem: Problem, around: &mut Around<'_>) -> Turn {
        around.counters.malformed += 1;
        if self.phase == Phase::Idle || self.phase == Phase::Head {
            self.exchange = Exchange::none(around.now);
        }
        // Where the next request would begin is not known.
        self.exchange.keeps_alive = false;
        self.answer(Reply::Response(Response::of_problem(problem)), around);
        Turn::Again
    }

    /// Nobody had time for the request.
    pub(super) fn turn_away(&mut self, around: &mut Around<'_>) -> Turn {
        let busy = Response {
            retry_after_secs: Some(1),
            ..Response::error(
                Status::UNAVAILABLE,
                "too many commands are running; try again",
            )
        };
        self.answer(Reply::Response(busy), around);
        Turn::Again
    }

    fn begin_body(&mut self, framing: Framing, expects_continue: bool, around: &mut Around<'_>) {
        self.head_length = self.request.len();
        self.chunked = Chunked::new();
        self.become_phase(Phase::Body(framing), around.now);
        self.maybe_ask_for_body(expects_continue, around);
    }

    /// Some clients send a body only when they are told to.
    fn maybe_ask_for_body(&self, expects_continue: bool, around: &mut Around<'_>) {
        let is_waiting = expects_continue && around.streams.readable(self.stream).is_empty();
        if is_waiting && around.streams.write_space(self.stream) >= CONTINUE.len() {
            around.streams.write(self.stream, CONTINUE);
        }
    }

    /// Hands what has come of a file to the job.
    pub(super) fn pass_on_file(&mut self, job: Job, around: &mut Around<'_>) {
        let expects_continue = core::mem::take(&mut self.exchange.expects_continue);
        self.maybe_ask_for_body(expects_continue, around);
        while self.exchange.file_left > 0 {
            let arrived = around.streams.readable(self.stream);
            let count = arrived.len().min(self.exchange.file_left);
            if count == 0 {
                return;
            }
            around.service.receive(around.now, job, &arrived[..count]);
            self.exchange.file_left -= count;
            self.consume(count, around);
        }
    }

    /// Nothing has arrived, and nothing will when the client has said its last word.
    fn on_silence(&mut self, around: &mut Around<'_>) -> Turn {
        if around.streams.state(self.stream) != StreamState::Ended {
            return Turn::Rest;
        }
        around.counters.broken_off += u64::from(!self.request.is_empty());
        Turn::Over
    }

    /// Some clients end a body with a line end that they did not announce (RFC 9112, 2.2).
    fn skip_empty_lines(&mut self, around: &mut Around<'_>) {
        let arrived = around.streams.readable(self.stream).iter();
        let blank = arrived
            .take_while(|byte| matches!(byte, b'\r' | b'\n'))
            .count();
        if blank > 0 {
            self.consume(blank, around);
        }
    }

    fn keep(&mut self, count: usize, around: &mut Around<'_>) {
        let arrived = around.streams.readable(self.stream);
        let kept = self.request.extend_from_slice(&arrived[..count]);
        invariant!(kept.is_ok(), "a head is longer than was checked");
        self.consume(count, around);
    }

    fn consume(&mut self, count: usize, around: &mut Around<'_>) {
        around.counters.received_bytes += count as u64;
        around.streams.consume(self.stream, count);
    }
}

/// Finds and reads a head; a request without a body is offered at once.
fn read(
    bytes: &[u8],
    looked_at: usize,
    (peer, port): (IpAddr, u16),
    now: Instant,
    (service, spans): (&mut dyn Service, &mut Spans),
    exchange: &mut Exchange,
) -> Read {
    let end = match head::find_end(bytes, looked_at) {
        Ok(Some(end)) => end,
        Ok(None) => return Read::Partial,
        Err(problem) => return Read::Problem(problem),
    };
    let head = match head::parse(&bytes[..end]) {
        Ok(head) => head,
        Err(problem) => return Read::Problem(problem),
    };
    exchange.begin(&head, now, spans);
    // A file goes to the job that answers; other bodies are a part of the question.
    if head.framing != Framing::None && head.method != Method::Put {
        return Read::Head(end, head.framing, head.expects_continue);
    }
    let request = Request {
        peer,
        port,
        head: &head,
        body: &[],
        cause: exchange.cause(),
    };
    Read::Request(end, service.request(now, &request))
}

/// The part of a path that records and traces show to other clients: at most three segments, as in `/api/v1/kv`, and
/// nothing after an escape, which may be a separator.
fn without_arguments(path: &str) -> &str {
    let path = path.split('%').next().unwrap_or_default();
    path.match_indices('/')
        .nth(3)
        .map_or(path, |(end, _)| &path[..end])
}

impl Exchange {
    /// Where a file was not taken whole, nobody knows the beginning of the next request.
    pub(super) const fn keeps_alive(&self) -> bool {
        self.keeps_alive && self.file_left == 0
    }

    /// Also a second time, when its body has come or somebody can answer it.
    fn begin(&mut self, head: &RequestHead<'_>, now: Instant, spans: &mut Spans) {
        self.began = now;
        self.method = Some(head.method);
        self.path = redacted(without_arguments(head.path));
        self.keeps_alive = head.keeps_alive;
        self.is_version_1_1 = head.is_version_1_1;
        self.alt_svc = head.host.map(AltSvc::of);
        self.sent_bytes = 0;
        self.expects_continue = head.expects_continue;
        self.file_left = match (head.method, head.framing) {
            (Method::Put, Framing::Length(length)) => length,
            _ => 0,
        };
        if self.span.is_none() {
            let from = head.trace.and_then(Context::parse);
            let open = spans.request(now, head.method.name(), from);
            spans.set(&open, "path", &*self.path);
            if let (Some(from), Some(state)) = (from, head.trace_state) {
                spans.keep_state(from.trace, state);
            }
            self.is_told_trace = from.is_some();
            self.span = Some(open);
        }
    }

    fn cause(&self) -> Option<Context> {
        self.span.map(|open| open.context())
    }
}
