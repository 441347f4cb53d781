//! The server of an HTTP handler: a new instance answers each request.
//!
//! Limits: `INSTANCES_MAX`, as far as they fit into the container's memory, and the timeouts beside it.

use super::body::{Body, BodyReceiver, BodySender};
use super::fields::Headers;
use super::messages::{IncomingRequest, Response};
use super::{ErrorCode, Shared, share, types};
use crate::preview2::host::{Host, OwnedFd};
use crate::preview2::task::{Runtime, Task};
use crate::{Errno, QueueOrder, SliceOutcome, WasiConnection, WasiContext};
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem::take;
use rayos_base::fixed::Text;
use rayos_base::span::ServedRequest;
use rayos_base::time::{Duration, Instant};
use rayos_http::message::{Fields, FlushOutcome, HeadReader, ReceivedRequest};
use rayos_http::{CONTINUE, DateHeader, HttpError, ServerConnection, StatusCode};
use wasmtime::component::{Component, ComponentExportIndex, Resource};
use wasmtime::{Error, Result};

const INSTANCES_MAX: usize = 32;
/// For a client to send a head, or to close its connection.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(10);
/// For a request to get an instance, and then to make progress.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(60);
/// A client that has finished sending has probably left, but it may still be reading.
const HALF_CLOSED_TIMEOUT: Duration = Duration::from_secs(2);
/// For an instance to end after its response.
const BACKGROUND_TIMEOUT: Duration = Duration::from_secs(30);
/// The time that a slow client earns with each byte.
const BYTE_MS: u64 = 4;
/// While all connection slots are taken, a connection of this age makes way for another.
const CROWDED_KEEP_ALIVE: Duration = Duration::from_millis(250);
/// While all connection slots are taken, a client has this long to send a head.
const CROWDED_TIMEOUT: Duration = Duration::from_secs(1);
/// How long one large instance limits the concurrency of those that follow.
const PEAK_LIFETIME: Duration = Duration::from_secs(10);
const WASM_PAGE_BYTES: usize = 64 << 10;

const CLIENT_GONE: &str = "the client closed the connection";
const CLIENT_STALLED: &str = "the client read nothing while others waited";
const LATE_FAILURE: &str = "instance failed after its response";
const FAILED: HttpError = HttpError {
    status: StatusCode::BAD_GATEWAY,
    message: "the program failed; see schedule logs or containers logs",
};
const BUSY: HttpError = HttpError {
    status: StatusCode::UNAVAILABLE,
    message: "the container has no room for another instance",
};
const TIMED_OUT: HttpError = HttpError {
    status: StatusCode::GATEWAY_TIMEOUT,
    message: "the program or the client made no progress",
};

pub struct ProxyServer {
    handle: ComponentExportIndex,
    /// Served round-robin.
    jobs: VecDeque<Job>,
    /// The order of the queue. It is fixed during a slice, so that some client is always the next.
    order: QueueOrder,
    estimate: MemoryEstimate,
    date: DateHeader,
}

#[expect(clippy::large_enum_variant, reason = "nearly all jobs are clients")]
enum Job {
    Client(Client, Stage),
    /// An instance that has sent its response, and its deadline.
    Background(Handler, Instant),
}

struct Client {
    fd: Arc<OwnedFd>,
    accepted_at: Instant,
    /// Until then, the client may take its time to read the end of a response.
    flush_deadline: Instant,
    deadline: Instant,
}

enum Stage {
    Head(HeadReader),
    Queued(ReceivedRequest),
    Active(Exchange),
    /// The response is complete, but the request's body may not be.
    Answered {
        exchange: Exchange,
        keeps_alive: bool,
    },
    /// The server sends an error page.
    Refusing(Vec<u8>),
    /// Waits for the client to close, because closing with unread input resets the connection (RFC 9112, 9.6).
    Closing,
}

struct Exchange {
    /// `None` once the instance has ended.
    handler: Option<Handler>,
    /// The request's path, for the log.
    path: Text<64>,
    served: ServedRequest,
    request_body: Shared<BodyReceiver>,
    response: ResponseOutparam,
}

struct Handler {
    task: Task,
    used_bytes: usize,
    peak_bytes: usize,
}

pub type ResponseOutparam = Shared<ResponseSlot>;

pub struct ResponseSlot {
    http: ServerConnection,
    date: Text<40>,
    sender: Option<Shared<BodySender>>,
    status: Option<u16>,
    failure: Option<String>,
}

/// Predicts the memory of an instance from the peaks of those that have succeeded.
#[derive(Default)]
struct MemoryEstimate {
    /// The largest size seen so far. It applies until an instance has succeeded.
    initial_bytes: usize,
    smallest_bytes: Option<usize>,
    recent_bytes: usize,
    recent_until: Instant,
}

impl MemoryEstimate {
    fn bytes(&self, now: Instant) -> usize {
        match self.smallest_bytes {
            None => self.initial_bytes.saturating_add(self.initial_bytes / 4),
            Some(_) if now < self.recent_until => self.recent_bytes,
            Some(bytes) => bytes,
        }
    }

    fn on_success(&mut self, now: Instant, peak_bytes: usize) {
        self.smallest_bytes = Some(self.smallest_bytes.unwrap_or(usize::MAX).min(peak_bytes));
        if peak_bytes >= self.recent_bytes || now >= self.recent_until {
            self.recent_bytes = peak_bytes;
            self.recent_until = now + PEAK_LIFETIME;
        }
    }
}

/// One pass over all jobs.
struct Round<'a> {
    runtime: &'a mut Runtime,
    /// Updated whenever an instance has run.
    now: Instant,
    wake_at: Option<Instant>,
    /// Whether a request has started or ended, so that another may start.
    has_progress: bool,
    is_preempted: bool,
}

impl Round<'_> {
    fn wake_by(&mut self, deadline: Instant) {
        self.wake_at = Some(self.wake_at.map_or(deadline, |it| it.min(deadline)));
    }

    fn connection(&mut self, client: &Client) -> Result<&mut WasiConnection, Errno> {
        self.runtime.wasi_mut().connection(client.fd.number)
    }

    fn is_crowded(&mut self) -> bool {
        !self.runtime.wasi_mut().connections.has_free_slot()
    }

    fn log(&mut self, what: &str, why: &str) {
        let line = format!("{what}: {why}\n");
        self.runtime.wasi_mut().output.push_partial(line.as_bytes());
    }

    fn on_failure(&mut self, why: &str) {
        self.runtime.wasi_mut().exchange.failed += 1;
        self.has_progress = true;
        self.log("request failed", why);
    }
}

impl ProxyServer {
    pub fn new(component: &Component, handle: ComponentExportIndex) -> Self {
        let pages = component
            .resources_required()
            .and_then(|it| it.max_initial_memory_size);
        let initial_bytes = WASM_PAGE_BYTES.saturating_mul(pages.unwrap_or(0) as usize);
        Self {
            handle,
            jobs: VecDeque::new(),
            order: QueueOrder::OldestFirst,
            estimate: MemoryEstimate {
                initial_bytes,
                ..Default::default()
            },
            date: DateHeader::default(),
        }
    }

    pub fn run(&mut self, runtime: &mut Runtime, slice: Duration) -> SliceOutcome {
        let now = runtime.wasi_mut().now();
        self.date.refresh(now, &runtime.wasi_mut().wall);
        for port in 0..runtime.wasi_mut().connections.waiting.len() {
            while let Ok(fd) = runtime.wasi_mut().accept(port) {
                let client = Client {
                    fd: runtime.closed.own(fd),
                    accepted_at: now,
                    flush_deadline: now,
                    deadline: now + CLIENT_TIMEOUT,
                };
                self.jobs
                    .push_back(Job::Client(client, Stage::Head(HeadReader::default())));
            }
        }
        let mut round = Round {
            runtime,
            now,
            wake_at: None,
            has_progress: true,
            is_preempted: false,
        };
        let outcome = self.run_rounds(&mut round, slice);
        runtime.close_descriptors();
        outcome
    }

    fn run_rounds(&mut self, round: &mut Round, slice: Duration) -> SliceOutcome {
        let end = round.now + slice;
        let has_queue = self.queued().next().is_some();
        let connections = &mut round.runtime.wasi_mut().connections;
        self.order = connections.make_way(round.now, has_queue);
        while take(&mut round.has_progress) {
            round.wake_at = None;
            for _ in 0..self.jobs.len() {
                let began = round.now;
                let job = self.jobs.pop_front().and_then(|job| self.step(job, round));
                self.jobs.extend(job);
                // Polling blocked instances does not end a slice, or a slow machine would never become idle.
                let has_worked = round.has_progress || round.now.since(began).doubled(3) >= slice;
                if round.is_preempted || (has_worked && round.now >= end) {
                    return SliceOutcome::Preempted;
                }
            }
        }
        let shed_deadline = round.runtime.wasi_mut().connections.shed_deadline();
        if let Some(deadline) = shed_deadline
            && self.is_contended(round)
        {
            round.wake_by(deadline);
        }
        SliceOutcome::Blocked(round.wake_at)
    }

    /// Whether a client lacks an instance, or would find no connection slot.
    fn is_contended(&self, round: &mut Round) -> bool {
        let has_queue = self.queued().next().is_some();
        round.runtime.wasi_mut().connections.is_contended(has_queue)
    }

    fn step(&mut self, job: Job, round: &mut Round) -> Option<Job> {
        match job {
            Job::Client(mut client, stage) => {
                let Ok(stage) = self.serve(&mut client, stage, round) else {
                    round.has_progress = true;
                    // Otherwise a client that never reads would keep its slot.
                    round.connection(&client).ok()?.is_broken = true;
                    return None;
                };
                round.wake_by(client.deadline);
                Some(Job::Client(client, stage))
            }
            Job::Background(handler, deadline) => {
                let handler = self.resume_answered(handler, deadline, round)?;
                Some(Job::Background(handler, deadline))
            }
        }
    }

    /// Returns the next stage, or an error if the connection is over. Runs at most one instance, once.
    fn serve(
        &mut self,
        client: &mut Client,
        stage: Stage,
        round: &mut Round,
    ) -> Result<Stage, Errno> {
        let now = round.now;
        let is_crowded = round.is_crowded();
        let connection = round.connection(client)?;
        if !connection.sent.is_empty() && now < client.flush_deadline {
            client.deadline = client.deadline.max(now + CLIENT_TIMEOUT);
        } else if is_crowded && matches!(stage, Stage::Head(_) | Stage::Closing) {
            client.deadline = client.deadline.min(now + CROWDED_TIMEOUT);
        }

        let is_late = now >= client.deadline;
        match stage {
            Stage::Active(exchange) => self.respond(client, exchange, round),
            Stage::Answered {
                mut exchange,
                keeps_alive,
            } => {
                exchange.handler = exchange
                    .handler
                    .and_then(|it| self.resume_answered(it, client.deadline, round));
                Ok(self.end_exchange(client, exchange, keeps_alive, round))
            }
            _ if connection.is_broken => Err(Errno::BrokenPipe),
            // A request enters the queue only if `CONTINUE` fits, so that it cannot hold up those behind it.
            Stage::Head(_) if !is_late && connection.sent.free_space() < CONTINUE.len() => {
                Ok(stage)
            }
            Stage::Head(_) if connection.sent.free_space() < CONTINUE.len() => {
                Err(Errno::BrokenPipe)
            }
            Stage::Head(mut reader) => match reader.read_request(&mut connection.received) {
                Ok(Some(request)) => {
                    client.deadline = now + PROGRESS_TIMEOUT;
                    self.serve(client, Stage::Queued(request), round)
                }
                Ok(None) if is_late || connection.is_ended => {
                    self.serve(client, Stage::Closing, round)
                }
                Ok(None) => Ok(Stage::Head(reader)),
                Err(error) => {
                    round.runtime.wasi_mut().exchange.failed += 1;
                    Ok(self.refuse(client, error, ServerConnection::default(), round))
                }
            },
            Stage::Queued(request) if is_late => {
                round.on_failure(BUSY.message);
                Ok(self.refuse(client, BUSY, request.http, round))
            }
            Stage::Queued(mut request) => {
                if !self.is_next(client) || !self.has_room(round) {
                    return Ok(Stage::Queued(request));
                }

                round.has_progress = true;
                if request.http.take_continue() {
                    round.connection(client)?.sent.push_partial(CONTINUE);
                }
                client.deadline = now + PROGRESS_TIMEOUT;
                let exchange = self.spawn(client, request, round);
                self.respond(client, exchange, round)
            }
            _ if is_late => Err(Errno::BrokenPipe),
            Stage::Refusing(mut page) => {
                let count = connection.sent.push_partial(&page);
                page.drain(..count);
                if page.is_empty() {
                    self.serve(client, Stage::Closing, round)
                } else {
                    Ok(Stage::Refusing(page))
                }
            }
            Stage::Closing if connection.is_ended && connection.sent.is_empty() => {
                Err(Errno::BrokenPipe)
            }
            Stage::Closing => {
                connection.received.clear();
                connection.is_finished = true;
                Ok(Stage::Closing)
            }
        }
    }

    /// The clients that wait for an instance.
    fn queued(&self) -> impl Iterator<Item = &Client> {
        self.jobs.iter().filter_map(|job| match job {
            Job::Client(client, Stage::Queued(_)) => Some(client),
            _ => None,
        })
    }

    /// Whether it is this client's turn to get an instance. The queue is ordered by deadline.
    fn is_next(&self, client: &Client) -> bool {
        let queued = self.queued().map(|it| it.deadline);
        self.order.is_next(client.deadline, queued)
    }

    /// Whether another instance fits, even if those that run grow as expected.
    fn has_room(&self, round: &mut Round) -> bool {
        let estimate = self.estimate.bytes(round.now);
        let mut is_alone = true;
        let mut count = 0;
        let mut needed_bytes = estimate;
        for job in &self.jobs {
            let handler = match job {
                Job::Client(_, Stage::Active(exchange) | Stage::Answered { exchange, .. }) => {
                    exchange.handler.as_ref()
                }
                Job::Background(handler, _) => Some(handler),
                Job::Client(..) => continue,
            };
            is_alone = false;
            count += usize::from(handler.is_some());
            let growth = handler.map_or(0, |it| estimate.saturating_sub(it.used_bytes));
            needed_bytes = needed_bytes.saturating_add(growth);
        }
        let has_room = is_alone
            || (count < INSTANCES_MAX
                && round.runtime.platform.has_capacity()
                && needed_bytes <= round.runtime.budget.free_bytes());
        if !has_room && round.now < self.estimate.recent_until {
            round.wake_by(self.estimate.recent_until);
        }
        has_room
    }

    fn spawn(&self, client: &Client, request: ReceivedRequest, round: &mut Round) -> Exchange {
        let mut http = request.http;
        if round.now >= client.accepted_at + CROWDED_KEEP_ALIVE && round.is_crowded() {
            http.disable_keep_alive();
        }

        let response = share(ResponseSlot {
            http,
            date: Text::format(format_args!("{}", self.date.as_str())),
            sender: None,
            status: None,
            failure: None,
        });
        let path = Text::truncated(
            request
                .path_with_query
                .split('?')
                .next()
                .unwrap_or_default(),
        );
        let traceparent = request.headers.get("traceparent").next();
        let served = ServedRequest::new(
            round.now,
            &request.method,
            &request.path_with_query,
            traceparent,
        );

        let request_body = BodyReceiver::new(&client.fd, request.body, None);
        let request = IncomingRequest {
            method: request.method,
            path_with_query: request.path_with_query,
            authority: request.authority,
            headers: request.headers,
            body: Some(Body::new(request_body.clone())),
        };

        let handle = self.handle;
        let outparam = response.clone();
        let others_bytes = round.runtime.budget.used_bytes();
        let task = round.runtime.spawn(move |store, instance| {
            let host = store.data_mut();
            host.http.inherit_trace(&request.headers);
            let arguments = (host.table.push(request)?, host.table.push(outparam)?);
            let handle = instance.get_typed_func::<_, ()>(&mut *store, handle)?;
            handle.call(store, arguments).map(|()| 0)
        });

        let used_bytes = round
            .runtime
            .budget
            .used_bytes()
            .saturating_sub(others_bytes);
        Exchange {
            handler: Some(Handler {
                task,
                used_bytes,
                peak_bytes: 0,
            }),
            path,
            served,
            request_body,
            response,
        }
    }

    /// Returns the instance unless it has ended, or why it has failed.
    fn resume(
        &mut self,
        mut handler: Handler,
        round: &mut Round,
    ) -> Result<Option<Handler>, String> {
        let others_bytes = round
            .runtime
            .budget
            .reset_peak()
            .saturating_sub(handler.used_bytes);
        let outcome = round.runtime.resume(&mut handler.task);
        round.now = round.runtime.wasi_mut().now();
        let budget = &round.runtime.budget;
        handler.used_bytes = budget.used_bytes().saturating_sub(others_bytes);
        handler.peak_bytes = handler.peak_bytes.max(budget.peak_bytes() - others_bytes);
        self.estimate.initial_bytes = self.estimate.initial_bytes.max(handler.used_bytes);
        round.has_progress |=
            !matches!(outcome, SliceOutcome::Preempted | SliceOutcome::Blocked(_));
        match outcome {
            SliceOutcome::Preempted => round.is_preempted = true,
            SliceOutcome::Blocked(until) => until.into_iter().for_each(|it| round.wake_by(it)),
            SliceOutcome::Exited(0) => {
                self.estimate.on_success(round.now, handler.peak_bytes);
                return Ok(None);
            }
            SliceOutcome::Exited(code) => return Err(format!("exit code {code}")),
            SliceOutcome::MemoryTrap(why) | SliceOutcome::Failed(why) => return Err(why),
        }
        Ok(Some(handler))
    }

    fn resume_answered(
        &mut self,
        handler: Handler,
        deadline: Instant,
        round: &mut Round,
    ) -> Option<Handler> {
        round.wake_by(deadline);
        let result = if round.now < deadline {
            self.resume(handler, round)
        } else {
            Err(format!("still running after {BACKGROUND_TIMEOUT}"))
        };
        round.has_progress |= result.is_err();
        result.map_err(|why| round.log(LATE_FAILURE, &why)).ok()?
    }

    /// Runs the instance, and sends what it has written.
    fn respond(
        &mut self,
        client: &mut Client,
        mut exchange: Exchange,
        round: &mut Round,
    ) -> Result<Stage, Errno> {
        let connection = round.connection(client)?;
        if connection.is_broken {
            let why = connection.reset_at.map_or(CLIENT_GONE, |_| CLIENT_STALLED);
            round.on_failure(why);
            exchange.queue_span(Some(why), round);
            return Err(Errno::BrokenPipe);
        }

        let queued_bytes = connection.sent.len();
        let is_half_closed = connection.is_ended;
        exchange.flush(connection);
        match exchange.handler.take().map(|it| self.resume(it, round)) {
            Some(Ok(handler)) => exchange.handler = handler,
            Some(Err(why)) => exchange.response.lock().failure = Some(why),
            None => {}
        }

        let connection = round.connection(client)?;
        let flushed = exchange.flush(connection);
        let sent_bytes = connection.sent.len().saturating_sub(queued_bytes);
        let (received_bytes, is_starved) = exchange.request_body.lock().take_progress();
        let moved_bytes = sent_bytes + received_bytes;

        // A program may stream at any rate, but a client has to keep up.
        let awaits_client = is_starved || flushed == Some(FlushOutcome::Blocked);
        let earned = if awaits_client || moved_bytes == 0 {
            Duration::from_millis(moved_bytes as u64 * BYTE_MS)
        } else {
            PROGRESS_TIMEOUT
        };
        let timeout = if is_half_closed {
            HALF_CLOSED_TIMEOUT
        } else if awaits_client && self.is_contended(round) {
            CLIENT_TIMEOUT
        } else {
            PROGRESS_TIMEOUT
        };
        client.deadline = (client.deadline + earned).min(round.now + timeout);

        let (error, why) = match flushed {
            Some(FlushOutcome::Complete { keeps_alive }) => {
                round.runtime.wasi_mut().exchange.answered += 1;
                exchange.queue_span(None, round);
                if let Some(why) = &exchange.response.lock().failure {
                    round.log(LATE_FAILURE, why);
                }
                client.deadline = round.now + BACKGROUND_TIMEOUT;
                client.flush_deadline = round.now + PROGRESS_TIMEOUT;
                return Ok(self.end_exchange(client, exchange, keeps_alive, round));
            }
            Some(FlushOutcome::Truncated) => (
                FAILED,
                "the body was not finished, or does not match Content-Length",
            ),
            None if exchange.handler.is_none() => (FAILED, "the program set no response"),
            _ if round.now < client.deadline => return Ok(Stage::Active(exchange)),
            _ if is_half_closed => (TIMED_OUT, CLIENT_GONE),
            _ => (TIMED_OUT, TIMED_OUT.message),
        };

        exchange.queue_span(Some(why), round);
        let response = exchange.response.lock();
        round.on_failure(&format!(
            "{}: {}",
            exchange.path,
            response.failure.as_deref().unwrap_or(why)
        ));
        if flushed.is_none() {
            return Ok(self.refuse(client, error, response.http.clone(), round));
        }

        // A FIN would look like the end of a body without a length.
        round.connection(client)?.reset_at = Some(Instant::ZERO);
        Err(Errno::BrokenPipe)
    }

    /// Frees the connection for the next request, once the body of this one has left it.
    fn end_exchange(
        &mut self,
        client: &mut Client,
        exchange: Exchange,
        keeps_alive: bool,
        round: &mut Round,
    ) -> Stage {
        let wasi = round.runtime.wasi_mut();
        if let Ok(connection) = wasi.connection(client.fd.number) {
            connection.is_finished = !keeps_alive;
        }

        let is_intact = match exchange.drain_request(wasi) {
            None if round.now < client.deadline => {
                return Stage::Answered {
                    exchange,
                    keeps_alive,
                };
            }
            is_intact => is_intact == Some(true),
        };

        self.jobs.extend(
            exchange
                .handler
                .map(|it| Job::Background(it, client.deadline)),
        );
        client.deadline = round.now + CLIENT_TIMEOUT;
        round.has_progress = true;
        if keeps_alive && is_intact {
            Stage::Head(HeadReader::default())
        } else {
            Stage::Closing
        }
    }

    fn refuse(
        &self,
        client: &mut Client,
        error: HttpError,
        mut http: ServerConnection,
        round: &mut Round,
    ) -> Stage {
        client.deadline = round.now + CLIENT_TIMEOUT;
        round.has_progress = true;
        Stage::Refusing(http.reject(error, self.date.as_str()))
    }
}

impl Exchange {
    /// `error` is a fixed text, because what the program says about its failure may hold its secrets.
    fn queue_span(&self, error: Option<&'static str>, round: &mut Round) {
        let status = self.response.lock().status;
        let served = self.served.clone().ended(round.now, status, error);
        round.runtime.wasi_mut().exchange.queue_span(served);
    }

    /// Returns `None` if there is no response yet.
    fn flush(&self, connection: &mut WasiConnection) -> Option<FlushOutcome> {
        let response = self.response.lock();
        let writer = &mut response.sender.as_ref()?.lock().writer;
        if self.handler.is_none() {
            // JavaScript's runtime returns without finishing the empty body of its error response.
            if response.failure.is_none() && writer.written_bytes() == 0 {
                let _ = writer.finish(Fields::default());
            }
            writer.abort();
        }
        Some(writer.flush(&mut connection.sent))
    }

    /// Returns whether the request's body was intact, or `None` until it has ended.
    fn drain_request(&self, wasi: &mut WasiContext) -> Option<bool> {
        let mut body = self.request_body.lock();
        match self.handler {
            Some(_) => body.fill(wasi).ok()?,
            None => body.skip(wasi).ok()?,
        }
        (body.is_done() || body.error.is_some()).then(|| body.is_done())
    }
}

impl types::HostResponseOutparam for Host {
    fn set(
        &mut self,
        this: Resource<ResponseOutparam>,
        response: Result<Response, ErrorCode>,
    ) -> Result<()> {
        // The code can contain text of any length.
        let response = response.map_err(|code| {
            let code = Text::<256>::format(format_args!("{code:?}"));
            Error::msg(format!("the program answered with {code}"))
        })?;
        let response = self.with(|table, _| table.delete(response))??;
        let status = response.status;
        let message = response.message;
        if status < 200 || !message.has_valid_length {
            return Err(Error::msg(
                "the response has an invalid status or Content-Length",
            ));
        }
        let slot = self.table.delete(this)?;
        let mut slot = slot.lock();
        let headers = &message.headers.fields;
        message
            .sender
            .lock()
            .writer
            .start_response(status, headers, &slot.date, slot.http.clone());
        slot.sender = Some(message.into_sender()?);
        slot.status = Some(status);
        Ok(())
    }

    /// Unstable, and therefore not linked.
    fn send_informational(
        &mut self,
        _: Resource<ResponseOutparam>,
        _: u16,
        _: Headers,
    ) -> Result<Result<(), ErrorCode>> {
        Ok(Err(ErrorCode::InternalError(None)))
    }

    fn drop(&mut self, this: Resource<ResponseOutparam>) -> Result<()> {
        self.delete(this)
    }
}
