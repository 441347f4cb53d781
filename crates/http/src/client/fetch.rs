//! One fetch: resolves, connects, sends the request, reads the response.
//!
//! Limits: `REDIRECTS_MAX`, `HTTP_HEADER_BYTES_MAX` per head. The first `HTTP_FETCH_SHOWN_BYTES` of a text body are
//! retained; the rest is counted and dropped.

use super::FetchContext;
use super::request::{OutgoingRequest, PostBody};
use super::response::{self, FetchSummary};
use super::url::{Host, Url};
use crate::BodyFraming;
use crate::limits::{HTTP_FETCH_SHOWN_BYTES, HTTP_HEADER_BYTES_MAX};
use alloc::boxed::Box;
use alloc::string::String;
use core::net::IpAddr;
use rayos_base::file_sink::{FileId, SinkError};
use rayos_base::fixed::{Text, Vec};
use rayos_base::heap::TryGrow;
use rayos_base::time::{Duration, Instant};
use rayos_base::token_bucket::TokenBucket;
use rayos_dns::{DnsError, HostLookup};
use rayos_socket::packet::Endpoint;
use rayos_socket::stream::{Alpn, ConnectError, StreamId, StreamState};

const NO_ROUTE: &str = "network is unreachable";
const CONNECT_TIMED_OUT: &str = "connection timed out";
const TRUNCATED_HEAD: &str = "the server closed the connection in the middle of its answer";
const LONG_HEAD: &str = "the headers of the server's answer are too long";
const NO_MEMORY: FetchError = FetchError::Broken("not enough memory for the server's answer");
const REDIRECTS_MAX: usize = 5;
/// Time to wait for a server that sends nothing.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum number of reads in one step.
const READS_PER_STEP: usize = 64;
/// A fetch with a rate limit moves this much of a body at a time.
const PACED_BYTES: u64 = 8 << 10;

/// Limits the rate at which bodies are sent and received.
struct Pacer {
    tokens: TokenBucket,
    /// Set while the fetch waits for tokens.
    resumes_at: Option<Instant>,
}

/// Returns how many bytes may be moved now. Pass the unused ones to `refund`.
fn allowance(pacer: &mut Option<Pacer>, now: Instant) -> usize {
    let Some(pacer) = pacer else {
        return usize::MAX;
    };
    let taken = pacer.tokens.take(now, PACED_BYTES);
    pacer.resumes_at = taken.err().flatten();
    taken.map_or(0, |()| PACED_BYTES as usize)
}

fn refund(pacer: &mut Option<Pacer>, bytes: usize) {
    if let Some(pacer) = pacer {
        pacer.tokens.refund(bytes as u64);
    }
}

enum Phase {
    /// The host name, if any, has yet to be resolved.
    Start,
    Resolving(HostLookup),
    /// The server waits for `review`.
    Unreviewed(IpAddr),
    Approved(IpAddr),
    Denied,
    Connecting(StreamId),
    Sending(StreamId, OutgoingRequest),
    Head(StreamId),
    Body(StreamId, BodyFraming),
    /// The body is complete, but the file is not durable yet.
    Saving(FileId),
    Done(Result<(), FetchError>),
}

pub struct Fetch {
    phase: Phase,
    began: Instant,
    last_progress: Instant,
    idle_timeout: Duration,
    /// How long the server may take to begin its response, if that is longer than `idle_timeout`.
    response_timeout: Duration,
    /// Which of the host's addresses to connect to.
    address_index: usize,
    pacer: Option<Pacer>,
    has_preview: bool,
    /// Whether the connection may come from the pool, and return to it.
    keeps_alive: bool,
    needs_review: bool,
    /// How much of the response body is retained even if it is not text.
    kept_bytes_max: Option<usize>,
    /// A method other than GET or POST.
    method: Option<&'static str>,
    /// The body of a POST, or `None` for a GET.
    post_body: Option<PostBody>,
    /// Extra request header lines, each ending in CRLF.
    headers: String,
    /// The file that receives the body, if any.
    file: Option<FileId>,
    file_error: Option<SinkError>,
    summary: FetchSummary,
    head: Box<Vec<u8, HTTP_HEADER_BYTES_MAX>>,
    preview: alloc::vec::Vec<u8>,
}

impl Fetch {
    pub fn new(now: Instant, url: Url) -> Self {
        Self {
            phase: Phase::Start,
            began: now,
            last_progress: now,
            idle_timeout: IDLE_TIMEOUT,
            response_timeout: IDLE_TIMEOUT,
            address_index: 0,
            pacer: None,
            has_preview: false,
            keeps_alive: false,
            needs_review: false,
            kept_bytes_max: None,
            method: None,
            post_body: None,
            headers: String::new(),
            file: None,
            file_error: None,
            summary: FetchSummary::new(url),
            head: Box::default(),
            preview: alloc::vec::Vec::new(),
        }
    }

    /// Makes the request a POST with this body.
    pub fn with_body(self, post_body: PostBody) -> Self {
        Self {
            post_body: Some(post_body),
            ..self
        }
    }

    /// Adds header lines, each ending in CRLF.
    pub fn with_headers(self, headers: String) -> Self {
        Self {
            headers: self.headers + &headers,
            ..self
        }
    }

    /// Waits this long for the response to begin, as for a mirror that first fetches the file itself.
    pub const fn with_response_timeout(mut self, timeout: Duration) -> Self {
        self.response_timeout = timeout;
        self
    }

    /// Connects to another of the host's addresses than the first. A caller that retries passes the number of failures.
    pub const fn with_address_index(mut self, index: usize) -> Self {
        self.address_index = index;
        self
    }

    pub const fn with_method(mut self, method: &'static str) -> Self {
        self.method = Some(method);
        self
    }

    /// Waits longer than `IDLE_TIMEOUT` for a server that has accepted the connection.
    pub const fn with_idle_timeout(mut self, timeout: Duration) -> Self {
        self.idle_timeout = timeout;
        self
    }

    /// Sends and receives no more than this many bytes per second. A burst is a twentieth of a second.
    pub fn with_rate_limit(mut self, bytes_per_s: u64) -> Self {
        let burst = (bytes_per_s / 20).max(2 * PACED_BYTES);
        self.pacer = Some(Pacer {
            tokens: TokenBucket::new(bytes_per_s, burst),
            resumes_at: None,
        });
        self
    }

    /// Retains up to `bytes_max` of the response body, whatever its type.
    pub const fn keeping_body(mut self, bytes_max: usize) -> Self {
        self.kept_bytes_max = Some(bytes_max);
        self
    }

    /// Shares connections with other such fetches. The server may close one at any time, so the caller must retry.
    pub const fn keeping_alive(mut self) -> Self {
        self.keeps_alive = !self.summary.url.is_http3;
        self
    }

    /// Makes each new connection, also after a redirect, wait for `review`.
    pub const fn require_review(&mut self) {
        self.needs_review = true;
    }

    /// Decides on the TCP server to which the fetch is about to connect. Returns whether there was one.
    pub fn review(&mut self, is_allowed: impl FnOnce(Endpoint) -> bool) -> bool {
        let Phase::Unreviewed(address) = self.phase else {
            return false;
        };
        let url = &self.summary.url;
        self.phase = if !url.is_http3 && is_allowed(Endpoint::new(address, url.port)) {
            Phase::Approved(address)
        } else {
            Phase::Denied
        };
        true
    }

    pub fn into_body(self) -> alloc::vec::Vec<u8> {
        self.preview
    }

    /// Saves the response body to the given file.
    pub fn saving_to(self, file: FileId) -> Self {
        Self {
            file: Some(file),
            ..self
        }
    }

    /// The original URL, or the target of the latest redirect.
    pub const fn url(&self) -> &Url {
        &self.summary.url
    }

    /// Why the file could not be written.
    pub fn file_error(&self) -> Option<&str> {
        self.file_error.as_deref()
    }

    pub const fn is_download(&self) -> bool {
        self.file.is_some()
    }

    /// Returns the result of the fetch, or `None` while it is running.
    pub fn result(&self) -> Option<Result<&FetchSummary, FetchError>> {
        match self.phase {
            Phase::Done(result) => Some(result.map(|()| &self.summary)),
            _ => None,
        }
    }

    /// Whether the response, which may still be arriving, has only a range of the file.
    pub const fn is_partial(&self) -> bool {
        self.summary.status == 206
    }

    /// The head of the last response, also if its status has failed the fetch.
    pub fn response_head(&self) -> Option<response::ResponseHead<'_>> {
        response::parse(&self.head).ok()?
    }

    /// The first bytes of a text body.
    pub fn body_preview(&self) -> &[u8] {
        &self.preview
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        let timeout = self.times_out_at()?;
        let resumes_at = self.pacer.as_ref().and_then(|it| it.resumes_at);
        Some(resumes_at.map_or(timeout, |it| it.min(timeout)))
    }

    fn times_out_at(&self) -> Option<Instant> {
        match self.phase {
            Phase::Start | Phase::Resolving(_) | Phase::Saving(_) | Phase::Done(_) => None,
            Phase::Connecting(_) => Some(self.last_progress + IDLE_TIMEOUT),
            Phase::Head(_) => {
                Some(self.last_progress + self.idle_timeout.max(self.response_timeout))
            }
            _ => Some(self.last_progress + self.idle_timeout),
        }
    }

    /// Advances without blocking. Returns whether more work is ready.
    pub fn step(&mut self, cx: &mut FetchContext<'_>) -> bool {
        if let Some(pacer) = &mut self.pacer {
            pacer.resumes_at = None;
        }
        for _ in 0..READS_PER_STEP {
            let error = match self.advance(cx) {
                Ok(true) => continue,
                Ok(false) if self.times_out_at().is_none_or(|at| cx.now < at) => return false,
                Ok(false) => match self.phase {
                    Phase::Connecting(_) => FetchError::NotConnected(CONNECT_TIMED_OUT),
                    _ => FetchError::TimedOut,
                },
                Err(error) => error,
            };
            self.finish(Err(error), cx);
            return false;
        }
        true
    }

    /// Cancels the fetch and releases its resources.
    pub fn abort(&mut self, cx: &mut FetchContext<'_>) {
        if self.result().is_none() {
            self.finish(Err(FetchError::TimedOut), cx);
        }
    }

    fn advance(&mut self, cx: &mut FetchContext<'_>) -> Result<bool, FetchError> {
        if let Some(file) = self.file
            && !matches!(self.phase, Phase::Saving(_) | Phase::Done(_))
        {
            // Fail early if the file cannot be written.
            self.poll_file(file, cx)?;
        }
        match self.phase {
            Phase::Start => self.start(cx),
            Phase::Resolving(_) => self.resolve(cx),
            Phase::Approved(address) => self.dial(address, cx).map(|()| true),
            Phase::Denied => Err(FetchError::DENIED),
            Phase::Connecting(stream) => self.connect(stream, cx),
            Phase::Sending(..) => self.send(cx),
            Phase::Head(stream) => self.receive_head(stream, cx),
            Phase::Body(..) => self.receive_body(cx),
            Phase::Saving(file) => {
                if self.poll_file(file, cx)? {
                    self.finish(Ok(()), cx);
                }
                Ok(false)
            }
            Phase::Unreviewed(_) | Phase::Done(_) => Ok(false),
        }
    }

    fn start(&mut self, cx: &mut FetchContext<'_>) -> Result<bool, FetchError> {
        if self.keeps_alive
            && let Some(stream) = cx.pool.take(cx.now, &self.summary.url, cx.streams)
        {
            self.phase = Phase::Connecting(stream);
            return Ok(true);
        }
        match &self.summary.url.host {
            Host::Address(address) => self.dial(*address, cx)?,
            Host::Name(name) => {
                let lookup = HostLookup::begin(cx.now, name, cx.resolver);
                let mut lookup = lookup.map_err(FetchError::Name)?;
                lookup.address_index = self.address_index;
                self.phase = Phase::Resolving(lookup);
            }
        }
        Ok(true)
    }

    fn resolve(&mut self, cx: &mut FetchContext<'_>) -> Result<bool, FetchError> {
        let (Phase::Resolving(lookup), Host::Name(name)) =
            (&mut self.phase, &self.summary.url.host)
        else {
            return Ok(false);
        };
        let found = lookup.step(cx.now, name, cx.resolver, cx.released);
        let Some(found) = found else {
            return Ok(false);
        };
        self.phase = Phase::Start;
        self.dial(found.map_err(FetchError::Name)?, cx)?;
        Ok(true)
    }

    fn dial(&mut self, address: IpAddr, cx: &mut FetchContext<'_>) -> Result<(), FetchError> {
        self.summary.server = address;
        self.summary.looked_up = cx.now.since(self.began);
        self.last_progress = cx.now;
        if self.needs_review && !matches!(self.phase, Phase::Approved(_)) {
            self.phase = Phase::Unreviewed(address);
            return Ok(());
        }
        let port = self.summary.url.port;
        let server = Endpoint { address, port };
        let tls_mode = self.summary.url.tls_mode();
        let alpn = if self.summary.url.is_http3 {
            Alpn::Http3
        } else {
            Alpn::Http1
        };
        let stream = cx.streams.connect_with(server, &tls_mode, alpn);
        self.phase = Phase::Connecting(stream.map_err(|error| match error {
            ConnectError::Full => FetchError::ConnectionsFull,
            ConnectError::Unreachable => FetchError::NotConnected(NO_ROUTE),
        })?);
        Ok(())
    }

    fn connect(&mut self, stream: StreamId, cx: &mut FetchContext<'_>) -> Result<bool, FetchError> {
        match cx.streams.state(stream) {
            StreamState::Connecting => return Ok(false),
            StreamState::Closed => {
                let reason = cx.streams.failure(stream).unwrap_or(CONNECT_TIMED_OUT);
                return Err(FetchError::NotConnected(reason));
            }
            StreamState::Open | StreamState::Ended => {}
        }
        self.summary.connected = cx.now.since(self.began);
        self.last_progress = cx.now;
        self.head.clear();
        let request = OutgoingRequest::new(
            self.method,
            &self.summary.url,
            self.post_body.as_ref(),
            &self.headers,
            self.keeps_alive,
        );
        self.phase = Phase::Sending(stream, request);
        Ok(true)
    }

    fn send(&mut self, cx: &mut FetchContext<'_>) -> Result<bool, FetchError> {
        let Phase::Sending(stream, request) = &mut self.phase else {
            return Ok(false);
        };
        let stream = *stream;
        let body = self.post_body.as_ref().map_or(&[][..], |it| &it.body);
        let allowed = allowance(&mut self.pacer, cx.now);
        let written = request.write(body, allowed, stream, cx.streams);
        refund(&mut self.pacer, allowed.saturating_sub(written));
        // A server that responds early does not want the rest of the request.
        let is_over = request.is_sent(body) || !cx.streams.readable(stream).is_empty();
        if is_over {
            self.keeps_alive &= request.is_sent(body);
            self.phase = Phase::Head(stream);
        } else if written == 0 && cx.streams.state(stream) != StreamState::Open {
            return Err(broken(stream, cx));
        }
        if written > 0 {
            self.last_progress = cx.now;
        }
        Ok(is_over || written > 0)
    }

    fn receive_head(
        &mut self,
        stream: StreamId,
        cx: &mut FetchContext<'_>,
    ) -> Result<bool, FetchError> {
        let arrived = cx.streams.readable(stream);
        if arrived.is_empty() {
            return match cx.streams.state(stream) {
                StreamState::Ended if !self.head.is_empty() => {
                    Err(FetchError::Broken(TRUNCATED_HEAD))
                }
                StreamState::Ended | StreamState::Closed => Err(broken(stream, cx)),
                _ => Ok(false),
            };
        }

        if self.head.is_empty() {
            self.summary.first_byte = cx.now.since(self.began);
        }
        self.last_progress = cx.now;

        let before = self.head.len();
        let count = arrived.len().min(self.head.capacity() - before);
        let appended = self.head.extend_from_slice(&arrived[..count]);
        invariant!(appended.is_ok(), "the head exceeds the checked capacity");

        let head = match response::parse(&self.head) {
            Ok(Some(head)) => head,
            // `count` is 0 once the buffer is full.
            Ok(None) if count > 0 => {
                cx.streams.consume(stream, count);
                return Ok(true);
            }
            Ok(None) => return Err(FetchError::Broken(LONG_HEAD)),
            Err(_) => return Err(FetchError::NotHttp),
        };

        let status = head.status;
        let length = head.length;
        // Bytes after the head stay in the stream.
        cx.streams.consume(stream, length - before);
        if (100..200).contains(&status) {
            self.head.clear();
            return Ok(true);
        }

        if let (301 | 302 | 303 | 307 | 308, Some(location)) = (status, head.location) {
            let next = self.summary.url.join(location);
            let next = next.map_err(FetchError::BadRedirect)?;
            if status == 303 {
                // The POST was processed; fetch the result with GET (RFC 9110, 15.4.4).
                self.method = None;
                self.post_body = None;
            }
            return self.follow(next, stream, cx);
        }

        if self.file.is_some() && !(200..300).contains(&status) {
            return Err(FetchError::BadStatus(status));
        }

        self.keeps_alive &= head.keeps_alive;
        self.summary.status = status;
        self.summary.reason = Text::truncated(head.reason);
        self.summary.content_type = head.content_type.map(Text::truncated);
        self.summary.retry_after = head.retry_after;
        self.summary.head_bytes = length as u64;

        self.has_preview = self.kept_bytes_max.is_some() || self.file.is_none() && head.is_text();
        if let (Some(max), BodyFraming::Length(bytes)) = (self.kept_bytes_max, &head.end) {
            self.preview
                .try_grow_exact(max.min(*bytes as usize))
                .or(Err(NO_MEMORY))?;
        }
        // The response to HEAD describes a body that it does not have (RFC 9110, 9.3.2).
        let end = match self.method {
            Some("HEAD") => BodyFraming::NONE,
            _ => head.end,
        };
        self.phase = Phase::Body(stream, end);
        Ok(true)
    }

    fn follow(
        &mut self,
        next: Url,
        stream: StreamId,
        cx: &mut FetchContext<'_>,
    ) -> Result<bool, FetchError> {
        if self.summary.redirects == REDIRECTS_MAX {
            return Err(FetchError::TooManyRedirects);
        }
        cx.streams.abort(stream);
        cx.streams.release(stream);
        self.summary.redirects += 1;
        // Do not leak credentials to another server.
        if !next.has_origin_of(&self.summary.url) {
            let lines = self.headers.split_inclusive('\n');
            self.headers = lines
                .filter(|it| !it.starts_with("Authorization:") && !it.starts_with("X-Api-"))
                .collect();
        }
        self.summary.url = next;
        self.head.clear();
        self.began = cx.now;
        self.phase = Phase::Start;
        Ok(true)
    }

    fn receive_body(&mut self, cx: &mut FetchContext<'_>) -> Result<bool, FetchError> {
        let Phase::Body(stream, end) = &mut self.phase else {
            return Ok(false);
        };
        let stream = *stream;
        let arrived = cx.streams.readable(stream);
        if end.is_done() {
            return Ok(self.on_body_end(stream, cx));
        }

        if arrived.is_empty() {
            return match cx.streams.state(stream) {
                StreamState::Ended if matches!(end, BodyFraming::Stream) => {
                    Ok(self.on_body_end(stream, cx))
                }
                StreamState::Ended => Err(FetchError::Broken(
                    "the server closed the connection before all of the body had arrived",
                )),
                StreamState::Closed => Err(broken(stream, cx)),
                _ => Ok(false),
            };
        }

        let allowed = allowance(&mut self.pacer, cx.now);
        let arrived = &arrived[..arrived.len().min(allowed)];
        refund(&mut self.pacer, allowed - arrived.len());
        let arrived = match self.file {
            Some(file) => &arrived[..arrived.len().min(cx.files.write_space(file))],
            None => arrived,
        };
        if arrived.is_empty() {
            // Time spent waiting for the disk or the rate limit does not count towards the server's timeout.
            self.last_progress = cx.now;
            return Ok(false);
        }

        let (framing_bytes, data) = match end {
            BodyFraming::Length(left) => {
                let data = (arrived.len() as u64).min(*left);
                *left -= data;
                // The cast is lossless, because `data` is at most `arrived.len()`.
                (0, data as usize)
            }
            BodyFraming::Chunks(chunks) => chunks.next(arrived).map_err(|_| FetchError::NotHttp)?,
            BodyFraming::Stream => (0, arrived.len()),
        };
        let body = &arrived[framing_bytes..][..data];

        if self.has_preview {
            let space = self.kept_bytes_max.unwrap_or(HTTP_FETCH_SHOWN_BYTES) - self.preview.len();
            self.preview.try_grow(data.min(space)).or(Err(NO_MEMORY))?;
            self.preview.extend_from_slice(&body[..data.min(space)]);
        }
        if let Some(file) = self.file {
            let taken = cx.files.write(file, body);
            invariant!(
                taken == data,
                "the file accepted fewer bytes than it reported free"
            );
        }

        self.summary.body_bytes += data as u64;
        self.last_progress = cx.now;
        cx.streams.consume(stream, framing_bytes + data);
        Ok(true)
    }

    /// Finishes the fetch, or starts waiting for its file to be saved.
    fn on_body_end(&mut self, stream: StreamId, cx: &mut FetchContext<'_>) -> bool {
        let Some(file) = self.file else {
            self.finish(Ok(()), cx);
            return false;
        };
        cx.files.end(file);
        cx.streams.finish(stream);
        cx.streams.release(stream);
        self.phase = Phase::Saving(file);
        true
    }

    /// Returns whether the file is durable. A write error fails the fetch.
    fn poll_file(&mut self, file: FileId, cx: &mut FetchContext<'_>) -> Result<bool, FetchError> {
        match cx.files.outcome(file) {
            None => Ok(false),
            Some(Ok(_)) => Ok(true),
            Some(Err(file_error)) => {
                self.file_error = Some(file_error);
                Err(FetchError::NotSaved)
            }
        }
    }

    fn finish(&mut self, result: Result<(), FetchError>, cx: &mut FetchContext<'_>) {
        self.summary.total = cx.now.since(self.began);
        match core::mem::replace(&mut self.phase, Phase::Done(result)) {
            Phase::Resolving(lookup) => (cx.released)(lookup.id()),
            Phase::Body(stream, _) if self.keeps_alive && result.is_ok() => {
                cx.pool.put(cx.now, &self.summary.url, stream, cx.streams);
            }
            Phase::Connecting(stream)
            | Phase::Sending(stream, _)
            | Phase::Head(stream)
            | Phase::Body(stream, _) => {
                match result {
                    Ok(()) => cx.streams.finish(stream),
                    Err(_) => cx.streams.abort(stream),
                }
                cx.streams.release(stream);
            }
            Phase::Start
            | Phase::Unreviewed(_)
            | Phase::Approved(_)
            | Phase::Denied
            | Phase::Saving(_)
            | Phase::Done(_) => {}
        }
        if let (Some(file), Err(_)) = (self.file, result) {
            cx.files.abort(file);
        }
    }
}

fn broken(stream: StreamId, cx: &FetchContext<'_>) -> FetchError {
    let reason = cx.streams.failure(stream);
    FetchError::Broken(reason.unwrap_or("empty reply from server"))
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FetchError {
    /// The host's name was not resolved.
    #[error("could not resolve host: {0}")]
    Name(DnsError),
    /// Connecting failed for the given reason.
    #[error("could not connect: {0}")]
    NotConnected(&'static str),
    #[error("all connections are in use; try again")]
    ConnectionsFull,
    /// The connection ended prematurely.
    #[error("{0}")]
    Broken(&'static str),
    /// The server sent nothing for too long.
    #[error("operation timed out: the server has stopped answering")]
    TimedOut,
    #[error("the server's answer is not valid HTTP/1.x")]
    NotHttp,
    #[error("too many redirects: 5 were followed")]
    TooManyRedirects,
    #[error("bad redirect: {0}")]
    BadRedirect(&'static str),
    /// The server returned this non-2xx status, so there is nothing to save.
    #[error("the server answered {0}; nothing was saved")]
    BadStatus(u16),
    /// The file cannot be written; see `Fetch::file_error`.
    #[error("the file could not be written")]
    NotSaved,
}

impl FetchError {
    /// `Fetch::review` has refused the server.
    pub const DENIED: Self = Self::NotConnected("permission denied");

    pub fn is_timeout(self) -> bool {
        self == Self::TimedOut || self == Self::NotConnected(CONNECT_TIMED_OUT)
    }
}
