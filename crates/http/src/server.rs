//! The HTTP server: assigns slots to connections and polls them.
//!
//! Limits: `HTTP_CONNECTIONS_MAX` slots. A connection holds a slot only from the first byte of a request to the last
//! byte of its response. When all slots are taken, a new client evicts a connection of the client with the most slots,
//! or else a slow or incomplete connection. If nothing can be evicted, the new client gets a 503. A busy server polls
//! stalled clients only once per round, so that they do not slow the others down.

use crate::ServerConnection;
use crate::connection::{Connection, ConnectionContext, ConnectionPoll, SLOW_TIME};
use crate::head::{HttpRequest, Method};
use crate::limits::{HTTP_CONNECTIONS_MAX, HTTP_PATH_SHOWN, HTTP_REQUESTS_SHOWN};
use crate::response::{
    DateHeader, HeaderBytes, HttpResponse, OutgoingFraming, ResponseHeader, StatusCode,
};
use crate::virtual_hosts::{HOSTS_ONLY_ADDRESS, VirtualHosts};
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::net::IpAddr;
use rayos_base::fixed::{Ring, Text};
use rayos_base::histogram::Histogram;
use rayos_base::metric::Usage;
use rayos_base::span::SpanRecorder;
use rayos_base::time::{Duration, Instant};
use rayos_base::wall_clock::WallClock;
use rayos_socket::fairness::{ClientKey, client_to_evict};
use rayos_socket::stream::{StreamId, Streams, TlsMode};

/// The maximum number of connections accepted per step, so that existing connections are not starved.
const ACCEPTS_PER_STEP: usize = HTTP_CONNECTIONS_MAX;
/// How often to check for slow readers while a request waits for a worker.
const RECHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The interval between rounds. Stalled clients are polled only once per round.
const ROUND_INTERVAL: Duration = Duration::from_millis(20);
/// Steps within this time of a round's start count as part of that round. Otherwise the second step of each tick would
/// schedule another round.
const ROUND_DURATION: Duration = Duration::from_millis(1);

pub struct HttpServer {
    /// Source of the `Date` header.
    pub clock: WallClock,
    pub virtual_hosts: VirtualHosts,
    date: DateHeader,
    slots: Slots,
    counters: ServerCounters,
    records: Box<Ring<RequestRecord, HTTP_REQUESTS_SHOWN>>,
}

#[expect(
    clippy::vec_box,
    reason = "connections are reordered, and too large to copy each time"
)]
struct Slots {
    ports: &'static [u16],
    /// Connections in use; unused ones stay allocated in `spare`.
    connections: Vec<Box<Connection>>,
    spare: Vec<Box<Connection>>,
    /// The number of entries at the start of `connections` that are skipped until the next round.
    deferred: usize,
    last_round: Instant,
    high_water: usize,
    has_more: bool,
}

impl HttpServer {
    /// Creates a server for `ports`, allocating all its memory up front.
    pub fn new(ports: &'static [u16]) -> Self {
        let mut spare = Vec::with_capacity(HTTP_CONNECTIONS_MAX);
        spare.resize_with(HTTP_CONNECTIONS_MAX, Connection::spare);
        Self {
            clock: WallClock::default(),
            virtual_hosts: VirtualHosts::default(),
            date: DateHeader::default(),
            slots: Slots {
                ports,
                connections: Vec::with_capacity(HTTP_CONNECTIONS_MAX),
                spare,
                deferred: 0,
                last_round: Instant::ZERO,
                high_water: 0,
                has_more: false,
            },
            counters: ServerCounters::default(),
            records: Box::default(),
        }
    }

    /// Advances every connection as far as possible without blocking.
    pub fn step(
        &mut self,
        now: Instant,
        streams: &mut dyn Streams,
        service: &mut dyn HttpService,
        spans: &mut SpanRecorder,
    ) {
        self.date.refresh(now, &self.clock);
        self.slots.step(&mut ConnectionContext {
            now,
            date: self.date.as_str(),
            streams,
            service,
            virtual_hosts: &mut self.virtual_hosts,
            counters: &mut self.counters,
            records: &mut self.records,
            spans,
        });
    }

    /// Returns when to step the server next, which is `now` if more work is ready.
    pub fn next_deadline(&self, now: Instant) -> Option<Instant> {
        if self.slots.has_more {
            return Some(now);
        }
        let active = &self.slots.connections[self.slots.deferred..];
        let is_waiting = active.iter().any(|it| it.is_waiting());
        let deadlines = active.iter().filter_map(|it| it.next_deadline());
        let recheck = is_waiting.then(|| now + RECHECK_INTERVAL);
        let round = (self.slots.deferred > 0).then(|| self.slots.last_round + ROUND_INTERVAL);
        deadlines.chain(recheck).chain(round).min()
    }

    pub fn view(&self) -> HttpServerView {
        HttpServerView {
            connections: self.slots.connections.len(),
            connections_high_water: self.slots.high_water,
            counters: self.counters.clone(),
        }
    }

    /// The last requests, oldest first.
    pub fn recent_requests(&self) -> impl Iterator<Item = &RequestRecord> {
        self.records.iter()
    }

    pub fn usage(&self) -> Usage {
        usage!(
            HTTP_CONNECTIONS_MAX, used: self.slots.connections.len(), high_water: self.slots.high_water,
            refused: self.counters.connections_refused + self.counters.evicted
        )
    }
}

impl Slots {
    fn step(&mut self, cx: &mut ConnectionContext<'_>) {
        let now = cx.now;
        if now.since(self.last_round) >= ROUND_INTERVAL {
            self.deferred = 0;
            self.last_round = now;
        }
        self.has_more = self.accept(cx);
        if let Some(index) = self.next_waiting() {
            // A request can also wait beside a free worker, if its user has their share of them.
            let is_overdue = now.since(self.connections[index].since()) >= SLOW_TIME;
            if is_overdue || !cx.service.has_capacity() {
                self.interrupt_slow_reader(index, cx);
            }
            self.step_one(index, cx);
        }
        // Rotate the order of the connections, so that the same one is not always served first.
        let active = self.deferred..self.connections.len();
        self.connections[active.clone()].rotate_left(active.len().min(1));
        // In reverse, because finished connections are removed with `swap_remove`.
        for index in active.rev() {
            self.step_one(index, cx);
        }
        if now.since(self.last_round) >= ROUND_DURATION {
            self.defer_stalled(now);
        }
    }

    fn defer_stalled(&mut self, now: Instant) {
        for index in self.deferred..self.connections.len() {
            if self.connections[index].is_stalled(now) {
                self.connections.swap(self.deferred, index);
                self.deferred += 1;
            }
        }
    }

    fn step_one(&mut self, index: usize, cx: &mut ConnectionContext<'_>) {
        let connection = &mut self.connections[index];
        let poll = connection.step(cx);
        match poll {
            ConnectionPoll::Pending => return,
            ConnectionPoll::More => {
                self.has_more = true;
                return;
            }
            ConnectionPoll::Idle => cx.streams.park(connection.stream(), connection.port()),
            ConnectionPoll::HandedOver | ConnectionPoll::Closed => {}
        }
        self.spare.push(self.connections.swap_remove(index));
    }

    /// Assigns slots to incoming requests. Returns whether more may be pending.
    fn accept(&mut self, cx: &mut ConnectionContext<'_>) -> bool {
        for attempt in 0..ACCEPTS_PER_STEP {
            // Round-robin over the ports, so that none starves the others.
            let (before, after) = self.ports.split_at(attempt % self.ports.len());
            let mut ports = after.iter().chain(before);
            let accepted = ports.find_map(|port| Some((cx.streams.accept(*port)?, *port)));
            let Some((stream, port)) = accepted else {
                return false;
            };
            let Some(remote) = cx.streams.remote(stream) else {
                cx.streams.release(stream);
                continue;
            };

            let local = cx.streams.local(stream);
            let is_hosts_only = local.is_some_and(|it| it.address == HOSTS_ONLY_ADDRESS);
            if is_hosts_only && cx.virtual_hosts.names.is_empty() {
                cx.streams.release(stream);
                continue;
            }

            // These requests take no slot, so a flood of them evicts nobody.
            let arrived = cx.streams.readable(stream);
            if is_hosts_only
                || cx.virtual_hosts.takes_request(stream, cx.streams, arrived) == Some(true)
            {
                cx.virtual_hosts.hand_over(stream, &[]);
                continue;
            }

            if self.spare.is_empty()
                && let Some(index) = self.pick_victim(cx.now, ClientKey::of(remote.address))
            {
                cx.counters.evicted += 1;
                self.evict(index, cx);
            }
            let Some(mut connection) = self.spare.pop() else {
                Self::reject_busy(stream, cx);
                continue;
            };

            let send_capacity = cx.streams.write_space(stream);
            connection.begin(cx.now, stream, send_capacity, remote.address, port);
            connection.is_encrypted = !cx.streams.has_tls_mode(stream, &TlsMode::None);
            self.connections.push(connection);
            cx.counters.accepted += 1;
            self.high_water = self.high_water.max(self.connections.len());
        }
        true
    }

    /// Picks a connection to evict for a new client.
    ///
    /// The connections of the client with the most slots are considered first, then any slow or incomplete connections.
    /// In each group, the connection that has stalled longest is picked.
    ///
    /// Connections with a job are never picked, because they have passed the service's access check and the new client
    /// has not.
    fn pick_victim(&self, now: Instant, incoming: ClientKey) -> Option<usize> {
        let clients = self.connections.iter().filter(|it| !it.has_job());
        let greedy = client_to_evict(clients.map(|it| it.client()), incoming);
        self.stalest(|connection| match greedy {
            _ if connection.has_job() => false,
            Some(greedy) => connection.client() == greedy,
            None => connection.is_incomplete() || connection.is_slow(now, false),
        })
    }

    fn stalest(&self, is_candidate: impl Fn(&Connection) -> bool) -> Option<usize> {
        let all = self.connections.iter().enumerate();
        let candidates = all.filter(|(_, connection)| is_candidate(connection));
        let stalest = candidates.min_by_key(|(_, connection)| connection.since());
        stalest.map(|(index, _)| index)
    }

    /// Picks the next request to get a worker. The client with the fewest slots goes first, with its oldest request.
    fn next_waiting(&self) -> Option<usize> {
        let active = self.connections.iter().enumerate().skip(self.deferred);
        let waiting = active.filter(|(_, connection)| connection.is_waiting());
        let first = waiting.min_by_key(|(_, connection)| {
            let clients = self.connections.iter().map(|it| it.client());
            let held = clients.filter(|it| *it == connection.client()).count();
            (held, connection.since())
        });
        first.map(|(index, _)| index)
    }

    /// Takes a worker away from a client that is not reading its response, so that the request at index `waiting` can
    /// run.
    fn interrupt_slow_reader(&mut self, waiting: usize, cx: &mut ConnectionContext<'_>) {
        let incoming = self.connections[waiting].client();
        let with_job = self.connections.iter().filter(|it| it.has_job());
        let greedy = client_to_evict(with_job.map(|it| it.client()), incoming);
        let slow = || {
            self.stalest(|connection| {
                let is_greedy = Some(connection.client()) == greedy;
                connection.has_job() && connection.is_slow(cx.now, is_greedy)
            })
        };
        let abandoned = self.stalest(|connection| connection.is_abandoned(cx.now, cx.streams));
        if let Some(index) = abandoned.or_else(slow) {
            cx.counters.stalled += 1;
            self.connections[index].evict(cx);
        }
    }

    fn evict(&mut self, index: usize, cx: &mut ConnectionContext<'_>) {
        let mut connection = self.connections.remove(index);
        self.deferred -= usize::from(index < self.deferred);
        connection.evict(cx);
        self.spare.push(connection);
    }

    /// Sends a best-effort 503 and closes the stream.
    fn reject_busy(stream: StreamId, cx: &mut ConnectionContext<'_>) {
        cx.counters.connections_refused += 1;
        let mut response = HttpResponse::error(
            StatusCode::UNAVAILABLE,
            "too many requests at the same time; try again",
        );
        response.retry_after_secs = Some(1);
        let mut header = HeaderBytes::new();
        ResponseHeader {
            response: &response,
            date: cx.date,
            framing: OutgoingFraming::Length(response.length()),
            trace: None,
            http: &ServerConnection::default(),
        }
        .write(None, &mut header);
        cx.streams.write(stream, &header);
        for part in response.body {
            cx.streams.write(stream, part);
        }
        cx.streams.finish(stream);
        cx.streams.release(stream);
    }
}

/// An id that a service chooses to identify its work on one request.
pub type HttpJobId = usize;

/// How a service handles a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HttpAction {
    Response(HttpResponse),
    /// A job produces the response incrementally; see `HttpService::output`.
    Job(HttpJobId),
    /// An endless response with this content type; see `HttpService::open`.
    Stream(HttpJobId, &'static str),
    /// The service takes over the stream and writes the response itself; see `HttpService::open`.
    Upgrade(HttpJobId),
    /// The service is at capacity; the request is retried.
    Wait,
}

/// Status and headers of a job's response.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct JobResponseHead {
    pub status: StatusCode,
    pub content_type: &'static str,
    pub headers: &'static str,
}

/// The output that a job has produced so far.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct JobResponse<'a> {
    /// The response's status and headers, or `None` until the status is known.
    pub head: Option<JobResponseHead>,
    /// The oldest bytes that were not consumed yet.
    pub bytes: &'a [u8],
    /// Whether `bytes` is the end of the output.
    pub is_complete: bool,
}

pub trait HttpService {
    fn request(&mut self, now: Instant, request: &HttpRequest<'_>) -> HttpAction;

    /// Whether a waiting request would be accepted now.
    fn has_capacity(&self) -> bool;

    fn output(&self, job: HttpJobId) -> JobResponse<'_>;

    fn consume(&mut self, job: HttpJobId, count: usize);

    /// Whether the job takes more of its upload now. If not, the client has to wait.
    fn can_receive(&self, _job: HttpJobId) -> bool {
        true
    }

    /// Passes the next bytes of an upload to the job.
    fn receive(&mut self, now: Instant, job: HttpJobId, bytes: &[u8]);

    /// Takes over the stream once the head of an `HttpAction::Stream` is sent.
    fn open(&mut self, now: Instant, job: HttpJobId, stream: StreamId);

    /// Releases the job, whether or not it has finished.
    fn release(&mut self, now: Instant, job: HttpJobId);
}

/// A request that was answered.
#[derive(Clone, Debug)]
pub struct RequestRecord {
    pub at: Instant,
    pub peer: IpAddr,
    /// The request's method, or `None` if the request was malformed.
    pub method: Option<Method>,
    /// The request path, excluding the query string and any command arguments.
    pub path: Text<HTTP_PATH_SHOWN>,
    pub status: StatusCode,
    /// Time from the request's last byte to the response's last byte.
    pub latency: Duration,
    pub sent_bytes: u64,
}

counters! {
    /// Counters of an HTTP server since its creation.
    pub struct ServerCounters: "http" {
        /// The number of connections accepted.
        accepted,
        /// The number of connections refused because all connection slots were in use.
        connections_refused,
        /// The number of connections evicted to make room for new ones.
        evicted,
        /// The number of HTTP requests.
        requests,
        /// The number of responses with a 2xx status.
        succeeded_2xx,
        /// The number of responses with a 3xx status.
        redirected_3xx,
        /// The number of responses with a 4xx status.
        client_errors_4xx,
        /// The number of responses with a 5xx status.
        server_errors_5xx,
        /// The number of requests rejected as invalid or incomplete.
        malformed,
        /// The number of connections closed because the request head did not arrive in time.
        head_timeouts,
        /// The number of connections closed because the request body did not arrive in time.
        body_timeouts,
        /// The number of connections closed by the idle timeout.
        idle_timeouts,
        /// The number of connections closed because the client stopped reading its response.
        stalled,
        /// The number of connections that ended in the middle of a request or response.
        aborted_by_client,
        /// The number of requests that timed out waiting for a worker.
        worker_timeouts,
        /// The number of bytes received in requests.
        received_bytes,
        /// The number of bytes sent in responses.
        sent_bytes,
        /// Time from the last byte of a request to the last byte of its response.
        latency: Histogram,
    }
    /// Counters of the API service, which runs commands for HTTP requests.
    #[derive(Copy)]
    pub struct ApiCounters: "api" {
        /// The number of commands dispatched to a worker.
        started,
        /// The number of commands that were still running when their request ended.
        abandoned,
        /// The number of commands that timed out.
        timed_out,
        /// The number of requests denied because they had no token, or because the node has no token set.
        without_token,
        /// The number of requests with a wrong token.
        wrong_token,
        /// The number of requests denied because their source address had sent too many wrong tokens.
        rate_limited,
        /// The number of cross-site requests that were rejected.
        cross_origin,
        /// The number of live views closed because their client was too slow.
        slow_watchers,
    }
}

#[derive(Clone, Debug, Default)]
pub struct HttpServerView {
    pub connections: usize,
    pub connections_high_water: usize,
    pub counters: ServerCounters,
}
