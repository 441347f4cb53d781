//! One fetch: resolves, connects, sends the request, reads the answer.
//!
//! Limits: `REDIRECTS_MAX`, `HTTP_HEADER_BYTES_MAX` of a head; of a text the first
//! `HTTP_FETCH_SHOWN_BYTES` are kept, everything else is counted and dropped.

use super::FetchAround as Around;
use super::answer::{self, BodyEnd, Fetched};
use super::fetch_error::FetchError;
use super::request::{Outgoing, Posted};
use super::url::{Host, Url};
use alloc::boxed::Box;
use alloc::string::String;
use core::net::IpAddr;
use rayos_base::file_sink::{FileId, SinkError};
use rayos_base::fixed::{Text, Vec};
use rayos_base::limits::{HTTP_FETCH_SHOWN_BYTES, HTTP_HEADER_BYTES_MAX};
use rayos_base::time::{Duration, Instant};
use rayos_dns::HostLookup;
use rayos_socket::packet::Endpoint;
use rayos_socket::stream::Alpn;
use rayos_socket::stream::{ConnectError, StreamId, StreamState};

const NO_ROUTE: &str = "network is unreachable";
const CONNECT_TIMED_OUT: &str = "connection timed out";
const HALF_HEAD: &str = "the server closed the connection in the middle of its answer";
const LONG_HEAD: &str = "the headers of the server's answer are too long";
const REDIRECTS_MAX: usize = 5;
/// How long a server is waited for that sends nothing.
const SILENCE_MAX: Duration = Duration::from_secs(15);
/// Pieces of a body that are read in one step.
const PIECES_A_STEP: usize = 64;

enum Phase {
    /// The name of the address is to be looked up, or there is none.
    Start,
    Resolving(HostLookup),
    Connecting(StreamId),
    Sending(StreamId, Outgoing),
    Head(StreamId),
    Body(StreamId, BodyEnd),
    /// All is here, and the file is not safe on its disk yet.
    Saving(FileId),
    Done(Result<(), FetchError>),
}

pub struct Fetch {
    phase: Phase,
    began: Instant,
    progress: Instant,
    is_shown: bool,
    /// What it sends, unless it only asks.
    posted: Option<Posted>,
    /// More lines of the request's head, each with its end.
    headers: String,
    /// Where the body goes, when it is to be a file.
    file: Option<FileId>,
    refusal: Option<SinkError>,
    /// `WWW-Authenticate` of a 401 from the server that was asked first.
    pub challenge: Option<Box<str>>,
    facts: Fetched,
    head: Box<Vec<u8, HTTP_HEADER_BYTES_MAX>>,
    shown: Box<Vec<u8, HTTP_FETCH_SHOWN_BYTES>>,
}

impl Fetch {
    pub fn new(now: Instant, url: Url) -> Self {
        Self {
            phase: Phase::Start,
            began: now,
            progress: now,
            is_shown: false,
            posted: None,
            headers: String::new(),
            file: None,
            refusal: None,
            challenge: None,
            facts: Fetched::new(url),
            head: Box::default(),
            shown: Box::default(),
        }
    }

    /// It is a POST that sends this.
    pub fn with_body(self, posted: Posted) -> Self {
        Self {
            posted: Some(posted),
            ..self
        }
    }

    pub fn with_headers(self, headers: String) -> Self {
        Self { headers, ..self }
    }

    /// Its body becomes the file of that number.
    pub fn into_file(self, of: FileId) -> Self {
        Self {
            file: Some(of),
            ..self
        }
    }

    /// What is fetched: the address given, or the last one that a server sent us to.
    pub const fn url(&self) -> &Url {
        &self.facts.url
    }

    /// Why the file could not be written.
    pub fn refusal(&self) -> Option<&str> {
        self.refusal.as_deref()
    }

    pub const fn is_for_file(&self) -> bool {
        self.file.is_some()
    }

    /// What came of it, once it is over.
    pub fn result(&self) -> Option<Result<&Fetched, FetchError>> {
        match self.phase {
            Phase::Done(result) => Some(result.map(|()| &self.facts)),
            _ => None,
        }
    }

    /// The first bytes of the body, where it is text.
    pub fn shown(&self) -> &[u8] {
        &self.shown
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        match self.phase {
            Phase::Start | Phase::Resolving(_) | Phase::Saving(_) | Phase::Done(_) => None,
            _ => Some(self.progress + SILENCE_MAX),
        }
    }

    /// Goes on as far as it goes without waiting; says whether there is more to do now.
    pub fn step(&mut self, around: &mut Around<'_>) -> bool {
        for _ in 0..PIECES_A_STEP {
            match self.turn(around) {
                Ok(true) => {}
                Ok(false) => {
                    let is_late = self.next_deadline().is_some_and(|late| late <= around.now);
                    if is_late {
                        let error = match self.phase {
                            Phase::Connecting(_) => FetchError::NotConnected(CONNECT_TIMED_OUT),
                            _ => FetchError::Silent,
                        };
                        self.finish(Err(error), around);
                    }
                    return false;
                }
                Err(error) => {
                    self.finish(Err(error), around);
                    return false;
                }
            }
        }
        true
    }

    /// Gives back what it holds.
    pub fn give_up(&mut self, around: &mut Around<'_>) {
        if self.result().is_none() {
            self.finish(Err(FetchError::Silent), around);
        }
    }

    fn turn(&mut self, around: &mut Around<'_>) -> Result<bool, FetchError> {
        if let Some(of) = self.file
            && !matches!(self.phase, Phase::Saving(_) | Phase::Done(_))
        {
            // What cannot be saved is not worth being waited for.
            self.look_at_file(of, around)?;
        }
        match self.phase {
            Phase::Start => self.start(around),
            Phase::Resolving(_) => self.resolve(around),
            Phase::Connecting(stream) => self.connect(stream, around),
            Phase::Sending(..) => self.send(around),
            Phase::Head(stream) => self.receive_head(stream, around),
            Phase::Body(..) => self.receive_body(around),
            Phase::Saving(of) => match self.look_at_file(of, around)? {
                true => {
                    self.finish(Ok(()), around);
                    Ok(false)
                }
                false => Ok(false),
            },
            Phase::Done(_) => Ok(false),
        }
    }

    fn start(&mut self, around: &mut Around<'_>) -> Result<bool, FetchError> {
        match &self.facts.url.host {
            Host::Address(address) => {
                let address = *address;
                self.dial(address, around)?;
            }
            Host::Name(name) => {
                let lookup = HostLookup::begin(around.now, name, around.resolver);
                self.phase = Phase::Resolving(lookup.map_err(FetchError::Name)?);
            }
        }
        Ok(true)
    }

    fn resolve(&mut self, around: &mut Around<'_>) -> Result<bool, FetchError> {
        let (Phase::Resolving(lookup), Host::Name(name)) = (&mut self.phase, &self.facts.url.host)
        else {
            return Ok(false);
        };
        let found = lookup.step(around.now, name, around.resolver, around.released);
        let Some(found) = found else {
            return Ok(false);
        };
        self.phase = Phase::Start;
        self.dial(found.map_err(FetchError::Name)?, around)?;
        Ok(true)
    }

    fn dial(&mut self, address: IpAddr, around: &mut Around<'_>) -> Result<(), FetchError> {
        self.facts.server = address;
        self.facts.looked_up = around.now.since(self.began);
        self.progress = around.now;
        let port = self.facts.url.port;
        let (server, protection) = (Endpoint { address, port }, self.facts.url.protection());
        let alpn = if self.facts.url.is_http3 {
            Alpn::Http3
        } else {
            Alpn::Http1
        };
        let stream = around.streams.connect_with(server, &protection, alpn);
        self.phase = Phase::Connecting(stream.map_err(|error| match error {
            ConnectError::Full => FetchError::ConnectionsFull,
            ConnectError::Unreachable => FetchError::NotConnected(NO_ROUTE),
        })?);
        Ok(())
    }

    fn connect(&mut self, stream: StreamId, around: &mut Around<'_>) -> Result<bool, FetchError> {
        match around.streams.state(stream) {
            StreamState::Connecting => return Ok(false),
            StreamState::Gone => {
                let reason = around.streams.failure(stream).unwrap_or(CONNECT_TIMED_OUT);
                return Err(FetchError::NotConnected(reason));
            }
            StreamState::Open | StreamState::Ended => {}
        }
        self.facts.connected = around.now.since(self.began);
        self.progress = around.now;
        self.head.clear();
        let request = Outgoing::new(&self.facts.url, self.posted.as_ref(), &self.headers);
        self.phase = Phase::Sending(stream, request);
        Ok(true)
    }

    fn send(&mut self, around: &mut Around<'_>) -> Result<bool, FetchError> {
        let Phase::Sending(stream, request) = &mut self.phase else {
            return Ok(false);
        };
        let stream = *stream;
        let written = request.write(stream, around.streams);
        // Whoever answers before all has come does not want the rest.
        let is_over = request.is_sent() || !around.streams.readable(stream).is_empty();
        if is_over {
            self.phase = Phase::Head(stream);
        } else if written == 0 && around.streams.state(stream) != StreamState::Open {
            return Err(broken(stream, around));
        }
        if written > 0 {
            self.progress = around.now;
        }
        Ok(is_over || written > 0)
    }

    fn receive_head(
        &mut self,
        stream: StreamId,
        around: &mut Around<'_>,
    ) -> Result<bool, FetchError> {
        let arrived = around.streams.readable(stream);
        if arrived.is_empty() {
            return match around.streams.state(stream) {
                StreamState::Ended if !self.head.is_empty() => Err(FetchError::Broken(HALF_HEAD)),
                StreamState::Ended | StreamState::Gone => Err(broken(stream, around)),
                _ => Ok(false),
            };
        }
        if self.head.is_empty() {
            self.facts.first_byte = around.now.since(self.began);
        }
        self.progress = around.now;
        let before = self.head.len();
        let count = arrived.len().min(self.head.capacity() - before);
        let kept = self.head.extend_from_slice(&arrived[..count]);
        invariant!(kept.is_ok(), "a head outgrew the room that was checked");
        let head = match answer::parse(&self.head) {
            Ok(Some(head)) => head,
            // A head that fills all the room has no end.
            Ok(None) if count > 0 => {
                around.streams.consume(stream, count);
                return Ok(true);
            }
            Ok(None) => return Err(FetchError::Broken(LONG_HEAD)),
            Err(_) => return Err(FetchError::NotHttp),
        };
        let (status, length) = (head.status, head.length);
        // What stands behind the head stays in the stream.
        around.streams.consume(stream, length - before);
        if (100..200).contains(&status) {
            self.head.clear();
            return Ok(true);
        }
        if let (301 | 302 | 303 | 307 | 308, Some(location)) = (status, head.location) {
            let next = self.facts.url.join(location);
            let next = next.map_err(FetchError::BadRedirect)?;
            if status == 303 {
                // What was sent is dealt with; the answer is elsewhere (RFC 9110, 15.4.4).
                self.posted = None;
            }
            return self.follow(next, stream, around);
        }
        if status == 401 && self.facts.redirects == 0 {
            self.challenge = head.challenge.map(Box::from);
        }
        if self.file.is_some() && !(200..300).contains(&status) {
            return Err(FetchError::NotGiven(status));
        }
        self.facts.status = status;
        self.facts.reason = Text::cut_from(head.reason);
        self.facts.content_type = head.content_type.map(Text::cut_from);
        self.facts.retry_after = head.retry_after;
        self.facts.head_bytes = length as u64;
        self.is_shown = self.file.is_none() && head.is_text();
        self.phase = Phase::Body(stream, head.end);
        Ok(true)
    }

    fn follow(
        &mut self,
        next: Url,
        stream: StreamId,
        around: &mut Around<'_>,
    ) -> Result<bool, FetchError> {
        if self.facts.redirects == REDIRECTS_MAX {
            return Err(FetchError::TooManyRedirects);
        }
        around.streams.abort(stream);
        around.streams.release(stream);
        self.facts.redirects += 1;
        // A token is meant for one server.
        if (&next.host, next.port) != (&self.facts.url.host, self.facts.url.port) {
            let lines = self.headers.split_inclusive('\n');
            self.headers = lines
                .filter(|it| !it.starts_with("Authorization:"))
                .collect();
        }
        self.facts.url = next;
        self.began = around.now;
        self.phase = Phase::Start;
        Ok(true)
    }

    fn receive_body(&mut self, around: &mut Around<'_>) -> Result<bool, FetchError> {
        let Phase::Body(stream, end) = &mut self.phase else {
            return Ok(false);
        };
        let stream = *stream;
        let arrived = around.streams.readable(stream);
        let has_ended = match end {
            BodyEnd::Length(left) => *left == 0,
            BodyEnd::Chunks(chunks) => chunks.is_done(),
            BodyEnd::Stream => false,
        };
        if has_ended {
            return Ok(self.on_body_end(stream, around));
        }
        if arrived.is_empty() {
            let is_over = around.streams.state(stream) == StreamState::Ended;
            return match around.streams.state(stream) {
                StreamState::Ended if matches!(end, BodyEnd::Stream) => {
                    Ok(self.on_body_end(stream, around))
                }
                _ if is_over => Err(FetchError::Broken(
                    "the server closed the connection before all of the body had arrived",
                )),
                StreamState::Gone => Err(broken(stream, around)),
                _ => Ok(false),
            };
        }
        let arrived = match self.file {
            Some(of) => &arrived[..arrived.len().min(around.files.room(of))],
            None => arrived,
        };
        if arrived.is_empty() {
            // The disk is what is slow, not the server.
            self.progress = around.now;
            return Ok(false);
        }
        let (marks, data) = match end {
            BodyEnd::Length(left) => {
                let data = (arrived.len() as u64).min(*left);
                *left -= data;
                // Not more than has arrived.
                (0, data as usize)
            }
            BodyEnd::Chunks(chunks) => chunks.next(arrived).map_err(|_| FetchError::NotHttp)?,
            BodyEnd::Stream => (0, arrived.len()),
        };
        if self.is_shown {
            let room = self.shown.capacity() - self.shown.len();
            let kept = self
                .shown
                .extend_from_slice(&arrived[marks..marks + data.min(room)]);
            invariant!(kept.is_ok(), "a body outgrew the room that was checked");
        }
        if let Some(of) = self.file {
            let taken = around.files.take(of, &arrived[marks..marks + data]);
            invariant!(taken == data, "a file had less room than it said");
        }
        self.facts.body_bytes += data as u64;
        self.progress = around.now;
        around.streams.consume(stream, marks + data);
        Ok(true)
    }

    /// All has come; a file that it becomes may take a moment more.
    fn on_body_end(&mut self, stream: StreamId, around: &mut Around<'_>) -> bool {
        let Some(of) = self.file else {
            self.finish(Ok(()), around);
            return false;
        };
        around.files.end(of);
        around.streams.finish(stream);
        around.streams.release(stream);
        self.phase = Phase::Saving(of);
        true
    }

    /// Is the file safe? One that cannot be written ends the fetch.
    fn look_at_file(&mut self, of: FileId, around: &mut Around<'_>) -> Result<bool, FetchError> {
        match around.files.outcome(of) {
            None => Ok(false),
            Some(Ok(_)) => Ok(true),
            Some(Err(refusal)) => {
                self.refusal = Some(refusal);
                Err(FetchError::NotSaved)
            }
        }
    }

    fn finish(&mut self, result: Result<(), FetchError>, around: &mut Around<'_>) {
        self.facts.total = around.now.since(self.began);
        match core::mem::replace(&mut self.phase, Phase::Done(result)) {
            Phase::Resolving(lookup) => (around.released)(lookup.id()),
            Phase::Connecting(stream)
            | Phase::Sending(stream, _)
            | Phase::Head(stream)
            | Phase::Body(stream, _) => {
                match result {
                    Ok(()) => around.streams.finish(stream),
                    Err(_) => around.streams.abort(stream),
                }
                around.streams.release(stream);
            }
            Phase::Start | Phase::Saving(_) | Phase::Done(_) => {}
        }
        if let (Some(of), Err(_)) = (self.file, result) {
            around.files.give_up(of);
        }
    }
}

fn broken(stream: StreamId, around: &Around<'_>) -> FetchError {
    let reason = around.streams.failure(stream);
    FetchError::Broken(reason.unwrap_or("empty reply from server"))
}
