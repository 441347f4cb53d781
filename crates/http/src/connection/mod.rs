//! One connection of the server: a request, its answer, and the next request.
//!
//! Invariants: at most one request is being answered, so answers keep the order of the
//! requests; what belongs to the next request stays in the stream until then.

mod answer;
mod receive;

use crate::AltSvc;
use crate::chunked::Chunked;
use crate::request::{Framing, Method};
use crate::response::{Body, Delimiting, HeaderBytes};
use crate::service::{Job, Service};
use crate::status::Status;
use crate::view::{RequestRecord, ServerCounters};
use alloc::boxed::Box;
use core::net::{IpAddr, Ipv4Addr};
use rayos_base::fixed::{Ring, Text, Vec};
use rayos_base::limits::*;
use rayos_base::span::{Open, Spans};
use rayos_base::time::{Duration, Instant};
use rayos_socket::fairness::Client;
use rayos_socket::stream::{StreamId, StreamState, Streams};

/// From a request's first byte to the end of its head, however slowly it drips.
const HEAD_TIME: Duration = Duration::from_secs(10);
/// A body gets this much, and a second more for every `BODY_BYTES_A_SECOND` that have come.
const BODY_TIME: Duration = Duration::from_secs(5);
const BODY_BYTES_A_SECOND: usize = 256;
/// In which a client says something, or is let go.
pub const IDLE_TIME: Duration = Duration::from_secs(30);
/// Until somebody can answer.
const WAIT_TIME: Duration = Duration::from_secs(5);
/// In which a client must take something of its answer.
const STALL_TIME: Duration = Duration::from_secs(20);
/// Without progress for so long a client gives way when others wait.
const SLOW_TIME: Duration = Duration::from_secs(2);
/// The same for a client that holds more than those who wait.
const GREEDY_TIME: Duration = Duration::from_millis(250);
/// What the client still sends is read and dropped so long, lest the answer be lost with it.
const LINGER_TIME: Duration = Duration::from_secs(2);
/// Changes of phase in one step, so that no client holds up the others.
const TURNS_A_STEP: usize = 48;

type RequestBytes = Vec<u8, { HTTP_HEADER_BYTES_MAX + HTTP_BODY_BYTES_MAX }>;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    /// Between two requests.
    Idle,
    /// The next request has arrived, but the client has not read the last answers. Nobody
    /// begins an answer that might have to wait for such a client.
    Unread,
    Head,
    Body(Framing),
    /// The request is whole, and nobody can answer it yet.
    Waiting,
    /// A job answers; how its end is found stands there once its header was written.
    Working(Job, Option<Delimiting>),
    /// The service goes on with the stream once the head of its answer is out.
    Opening(Job),
    Sending,
    Lingering,
}

/// What a step needs from around the connection.
pub struct Around<'a> {
    pub now: Instant,
    pub date: &'a str,
    pub streams: &'a mut dyn Streams,
    pub service: &'a mut dyn Service,
    pub counters: &'a mut ServerCounters,
    pub records: &'a mut Ring<RequestRecord, HTTP_REQUESTS_SHOWN>,
    pub spans: &'a mut Spans,
}

/// The request that is being answered, as far as its answer depends on it.
struct Exchange {
    began: Instant,
    method: Option<Method>,
    path: Text<HTTP_PATH_SHOWN>,
    keeps_alive: bool,
    is_version_1_1: bool,
    alt_svc: Option<AltSvc>,
    status: Status,
    sent_bytes: u64,
    /// From its head to the end of its answer.
    span: Option<Open>,
    /// The client has named its trace, and is told the part that this is.
    is_told_trace: bool,
    /// Bytes of a file that are still to come; the job that answers takes them.
    file_left: usize,
    expects_continue: bool,
}

pub struct Connection {
    stream: StreamId,
    peer: IpAddr,
    /// Which of our ports it came to.
    port: u16,
    client: Client,
    pub is_encrypted: bool,
    /// Bytes that the stream took when the connection began.
    room: usize,
    phase: Phase,
    /// The last progress that the clock of the phase counts from.
    since: Instant,
    /// A request that did not come in one piece: its head, then its body without marks.
    request: RequestBytes,
    /// Bytes of `request` in which the head does not end.
    looked_at: usize,
    head_length: usize,
    chunked: Chunked,
    exchange: Exchange,
    header: HeaderBytes,
    header_sent: usize,
    body: Body,
    body_sent: usize,
}

/// What a turn has come to.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Turn {
    /// There may be more to do now.
    Again,
    /// Nothing to do before something arrives or time passes.
    Rest,
    /// The stream is the service's now.
    Given,
    Over,
}

/// What is left to do after a step.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Left {
    Nothing,
    /// It could go on at once.
    More,
    /// The client has nothing to say for now; its place can serve others.
    Idle,
    /// Somebody else goes on with the stream; the place is free.
    Given,
    /// The connection is over and its place free.
    Over,
}

impl Connection {
    /// Memory for a connection that `begin` begins.
    pub fn spare() -> Box<Self> {
        Box::new(Self {
            stream: StreamId::NOTHING,
            peer: IpAddr::V4(Ipv4Addr::UNSPECIFIED),
            port: 0,
            is_encrypted: false,
            client: Client::of(IpAddr::V4(Ipv4Addr::UNSPECIFIED)),
            room: 0,
            phase: Phase::Lingering,
            since: Instant::ZERO,
            request: Vec::new(),
            looked_at: 0,
            head_length: 0,
            chunked: Chunked::new(),
            exchange: Exchange::none(Instant::ZERO),
            header: Vec::new(),
            header_sent: 0,
            body: Body::default(),
            body_sent: 0,
        })
    }

    /// Makes it the connection of a stream.
    pub fn begin(&mut self, now: Instant, (stream, room): (StreamId, usize), from: (IpAddr, u16)) {
        self.stream = stream;
        self.room = room;
        let (peer, port) = from;
        (self.peer, self.port) = (peer, port);
        self.client = Client::of(peer);
        self.become_phase(Phase::Idle, now);
        self.clear_request();
    }

    pub const fn stream(&self) -> StreamId {
        self.stream
    }

    pub const fn port(&self) -> u16 {
        self.port
    }

    pub const fn client(&self) -> Client {
        self.client
    }

    /// Since when there was no progress.
    pub const fn since(&self) -> Instant {
        self.since
    }

    /// Its request is whole and waits for somebody to answer it.
    pub fn is_waiting(&self) -> bool {
        self.phase == Phase::Waiting
    }

    /// It waits for the rest of a request, or for the client to close.
    pub const fn is_incomplete(&self) -> bool {
        matches!(self.phase, Phase::Head | Phase::Body(_) | Phase::Lingering)
    }

    /// Somebody is busy with its answer.
    pub const fn is_answered(&self) -> bool {
        matches!(self.phase, Phase::Working(..))
    }

    /// Has the client kept us waiting for longer than it may when others wait?
    pub fn is_slow(&self, now: Instant, is_greedy: bool) -> bool {
        let is_clients_turn = !matches!(
            self.phase,
            Phase::Idle | Phase::Waiting | Phase::Working(_, None)
        );
        let span = match is_greedy {
            true => GREEDY_TIME,
            false => SLOW_TIME,
        };
        is_clients_turn && now.since(self.since) >= span
    }

    /// Has it waited for a while, and for nobody but the client?
    pub fn is_stalled(&self, now: Instant) -> bool {
        let needs_only_client = matches!(
            self.phase,
            Phase::Unread | Phase::Head | Phase::Body(_) | Phase::Sending
        );
        needs_only_client && now.since(self.since) >= GREEDY_TIME
    }

    /// Has the client closed its side while a job works for it? It may still want the answer, but others come first.
    pub fn has_left(&self, now: Instant, streams: &dyn Streams) -> bool {
        matches!(self.phase, Phase::Working(_, None))
            && streams.state(self.stream) == StreamState::Ended
            && now.since(self.since) >= SLOW_TIME
    }

    pub fn step(&mut self, around: &mut Around<'_>) -> Left {
        for _ in 0..TURNS_A_STEP {
            match self.turn(around) {
                Turn::Again => {}
                Turn::Rest if self.phase == Phase::Idle => return Left::Idle,
                Turn::Rest => return Left::Nothing,
                Turn::Given => return Left::Given,
                Turn::Over => {
                    self.close(around);
                    return Left::Over;
                }
            }
        }
        Left::More
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        let span = match self.phase {
            Phase::Head => HEAD_TIME,
            Phase::Body(_) => {
                let seconds = self.body_length() / BODY_BYTES_A_SECOND;
                return Some(self.since + BODY_TIME + Duration::from_secs(seconds as u64));
            }
            Phase::Waiting => WAIT_TIME,
            // As long as the job has said nothing, the client is not the one who is late.
            Phase::Idle | Phase::Working(_, None) => return None,
            Phase::Unread | Phase::Working(_, Some(_)) | Phase::Opening(_) | Phase::Sending => {
                STALL_TIME
            }
            Phase::Lingering => LINGER_TIME,
        };
        Some(self.since + span)
    }

    /// Ends it in the middle to make room for another.
    pub fn give_way(&mut self, around: &mut Around<'_>) {
        if self.phase != Phase::Lingering {
            around.streams.abort(self.stream);
        }
        self.close(around);
    }

    fn close(&mut self, around: &mut Around<'_>) {
        if let Phase::Working(job, _) | Phase::Opening(job) = self.phase {
            around.service.release(around.now, job);
            self.phase = Phase::Lingering;
        }
        if let Some(open) = self.exchange.span.take() {
            let reason = format_args!("the connection was broken off");
            around.spans.fail(around.now, open, reason);
        }
        around.streams.finish(self.stream);
        around.streams.release(self.stream);
    }

    fn turn(&mut self, around: &mut Around<'_>) -> Turn {
        if around.streams.state(self.stream) == StreamState::Gone {
            let is_in_the_middle = match self.phase {
                Phase::Idle | Phase::Lingering => false,
                Phase::Head => !self.request.is_empty(),
                _ => true,
            };
            around.counters.broken_off += u64::from(is_in_the_middle);
            return Turn::Over;
        }
        let turn = match self.phase {
            Phase::Unread if self.has_unread(around) => Turn::Rest,
            Phase::Unread => {
                self.become_phase(Phase::Idle, around.now);
                Turn::Again
            }
            Phase::Idle if self.is_ahead_of_reader(around) => {
                self.become_phase(Phase::Unread, around.now);
                Turn::Rest
            }
            Phase::Idle | Phase::Head => self.receive_head(around),
            Phase::Body(framing) => self.receive_body(framing, around),
            Phase::Waiting if around.service.has_room() => self.offer(around),
            Phase::Waiting => Turn::Rest,
            Phase::Working(job, delimiting) => self.work(job, delimiting, around),
            Phase::Opening(job) => self.open(job, around),
            Phase::Sending => self.send(around),
            Phase::Lingering => self.linger(around),
        };
        let is_late = self
            .next_deadline()
            .is_some_and(|deadline| deadline <= around.now);
        match turn == Turn::Rest && is_late {
            true => self.on_late(around),
            false => turn,
        }
    }

    /// The time of the phase is up.
    fn on_late(&mut self, around: &mut Around<'_>) -> Turn {
        match self.phase {
            Phase::Head => {
                around.counters.head_timeouts += 1;
                return self.refuse(receive::HEAD_TOO_SLOW, around);
            }
            Phase::Body(_) => {
                around.counters.body_timeouts += 1;
                return self.refuse(receive::BODY_TOO_SLOW, around);
            }
            Phase::Waiting => {
                around.counters.no_worker_in_time += 1;
                return self.turn_away(around);
            }
            Phase::Unread | Phase::Working(..) | Phase::Opening(_) | Phase::Sending => {
                around.counters.stalled += 1;
                around.streams.abort(self.stream);
            }
            Phase::Idle | Phase::Lingering => {}
        }
        Turn::Over
    }

    fn has_unread(&self, around: &Around<'_>) -> bool {
        around.streams.write_space(self.stream) < self.room / 2
    }

    fn is_ahead_of_reader(&self, around: &Around<'_>) -> bool {
        self.has_unread(around) && !around.streams.readable(self.stream).is_empty()
    }

    fn linger(&mut self, around: &mut Around<'_>) -> Turn {
        let count = around.streams.readable(self.stream).len();
        around.streams.consume(self.stream, count);
        match (count, around.streams.state(self.stream)) {
            (1.., _) => Turn::Again,
            (0, StreamState::Ended | StreamState::Gone) => Turn::Over,
            (0, _) => Turn::Rest,
        }
    }

    fn become_phase(&mut self, phase: Phase, now: Instant) {
        self.phase = phase;
        self.since = now;
    }

    fn body_length(&self) -> usize {
        self.request.len() - self.head_length.min(self.request.len())
    }

    fn clear_request(&mut self) {
        self.request.clear();
        self.looked_at = 0;
        self.head_length = 0;
    }
}

impl Exchange {
    fn none(now: Instant) -> Self {
        Self {
            began: now,
            method: None,
            path: Text::new(),
            keeps_alive: false,
            is_version_1_1: true,
            alt_svc: None,
            status: Status::BAD_REQUEST,
            sent_bytes: 0,
            span: None,
            is_told_trace: false,
            file_left: 0,
            expects_continue: false,
        }
    }
}
