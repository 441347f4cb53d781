//! HTTP handlers: a new instance of the program answers each request.
//!
//! A handler runs a CGI program. The node speaks HTTP with the client, passes the request to the program in environment
//! variables and standard input, and turns the program's standard output into the response. To the rest of the kernel,
//! a handler looks like any other container that listens on a port.
//!
//! A handler runs only one instance of its program at a time, so the container's resource limits need not be divided
//! among instances. Requests and responses are buffered whole, so no instance waits for a slow client. The *buffer
//! budget* is the memory that a handler may use for these buffers.
//!
//! Limits: an instance may run for `RUN_TIME_MAX`. One request's body may take half of the buffer budget. A client has
//! `TIMEOUT` to send its headers, and may stall for at most `TIMEOUT` during a body or a response.

pub mod cgi;

use super::program::{EngineInstance, SliceOutcome, slice};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::heap::TryGrow;
use rayos_base::span::ServedRequest;
use rayos_base::time::{Duration, Instant};
use rayos_http::http1::read_head;
use rayos_http::limits::HTTP_HEADER_BYTES_MAX;
use rayos_http::{
    BAD_CHUNK, BodyFraming, CONTINUE, DateHeader, HttpError, ServerConnection, StatusCode,
    find_head_end, parse_head,
};
use rayos_wasi::{DescriptorTable, WasiConnection, WasiContext};
use serde::{Deserialize, Serialize};

const RUN_TIME_MAX: Duration = Duration::from_secs(10);
/// The upper bound on a handler's buffer budget. A handler that exceeds its budget refuses requests until clients read
/// their responses.
const BUFFERED_BYTES_MAX: usize = 2 << 20;
/// The smallest buffer budget, which is enough for a request head and a small page.
const BUFFERED_BYTES_MIN: usize = 16 << 10;

const FAILED: HttpError = HttpError {
    status: StatusCode::BAD_GATEWAY,
    message: "the program failed; see schedule logs or containers logs",
};
const TIMED_OUT: HttpError = HttpError {
    status: StatusCode::GATEWAY_TIMEOUT,
    message: "the program did not answer in 10 s",
};

const TIMEOUT: Duration = Duration::from_secs(10);
/// Each byte of a request body that arrives extends the client's deadline by this many milliseconds. A client must
/// therefore send at least 250 bytes per second to keep its connection.
const BODY_BYTE_MS: u64 = 4;

const TOO_LARGE: HttpError = HttpError {
    status: StatusCode::CONTENT_TOO_LARGE,
    message: "the body is larger than 1 MiB, or than the container's memory allows",
};
const BUSY: HttpError = HttpError {
    status: StatusCode::UNAVAILABLE,
    message: "the container's request queue is full; try again",
};

pub type HandlerClients = VecDeque<HandlerConnection>;

pub struct HttpHandler {
    /// The program's instance. It is `None` only while it is being replaced.
    instance: Option<Box<dyn EngineInstance>>,
    /// The file descriptors that each new instance starts with.
    descriptors: DescriptorTable,
    /// The number of the container's own environment variables. A request's CGI variables are appended after them, and
    /// are removed again when the request has been answered.
    variables: usize,
    /// The handler's clients, which are served round-robin.
    pub clients: HandlerClients,
    /// Whether the handler starts no further requests, because its container is migrating between two nodes.
    pub is_held: bool,
    /// The client whose request is running, and the time at which the program started on that request.
    current: Option<(HandlerConnection, Instant)>,
    date: DateHeader,
    buffer_bytes: usize,
}

fn expect_instance(instance: &mut Option<Box<dyn EngineInstance>>) -> &mut dyn EngineInstance {
    invariant!(some instance, "a handler has lost its instance").as_mut()
}

fn waiting_bytes(clients: &VecDeque<HandlerConnection>) -> usize {
    clients.iter().map(|it| it.bytes.len()).sum()
}

/// Describes a request for its span, from its CGI variables.
fn served_request(start: Instant, variables: &[String]) -> ServedRequest {
    let value = |key: &str| variables.iter().find_map(|it| it.strip_prefix(key));
    let method = value("REQUEST_METHOD=").unwrap_or_default();
    let path = value("PATH_INFO=").unwrap_or_default();
    let traceparent = value("HTTP_TRACEPARENT=").map(str::as_bytes);
    ServedRequest::new(start, method, path, traceparent)
}

impl HttpHandler {
    /// Returns the buffer budget. `spare_bytes` is the container's memory limit minus the memory that the program needs
    /// to start.
    pub fn buffer_budget(spare_bytes: usize) -> usize {
        (spare_bytes / 2).clamp(BUFFERED_BYTES_MIN, BUFFERED_BYTES_MAX)
    }

    /// Creates a handler from an instance that has not run yet.
    pub(crate) fn new(mut instance: Box<dyn EngineInstance>, buffer_bytes: usize) -> Self {
        let wasi = instance.wasi_mut();
        let variables = &mut wasi.environment;
        variables.retain(|it| !it.starts_with("LISTEN_FDS="));
        wasi.descriptors = wasi.descriptors.clone_for_handler();
        Self {
            descriptors: wasi.descriptors.clone(),
            variables: wasi.environment.len(),
            instance: Some(instance),
            clients: VecDeque::new(),
            is_held: false,
            current: None,
            date: DateHeader::default(),
            buffer_bytes,
        }
    }

    fn accept(&mut self, now: Instant) {
        let wasi = expect_instance(&mut self.instance).wasi_mut();
        self.date.refresh(now, &wasi.wall);
        for waiting in &mut wasi.connections.waiting {
            let new = waiting
                .drain(..)
                .map(|slot| HandlerConnection::new(slot, now, self.buffer_bytes / 2));
            self.clients.extend(new);
        }
    }

    /// Sends and receives data for each client in turn. If no request is running, stops at the first client whose
    /// request has arrived completely, and makes that request the current one.
    fn serve(&mut self, now: Instant) {
        let wasi = expect_instance(&mut self.instance).wasi_mut();
        let exchange = &wasi.exchange;
        let running = exchange.input.capacity() + exchange.output.as_ref().map_or(0, Vec::len);
        let buffered = running + waiting_bytes(&self.clients);

        for _ in 0..self.clients.len() {
            let mut client = invariant!(some self.clients.pop_front(), "a client is missing");
            let Ok(connection) = wasi.connections.get(client.slot) else {
                continue;
            };

            let has_capacity = buffered < self.buffer_bytes;
            if let Err(problem) = client.step(now, connection, has_capacity) {
                wasi.exchange.failed += 1;
                client.respond_with_error(now, problem, self.date.as_str());
                client.send(now, connection);
            }
            if connection.is_closed {
                continue;
            }

            if self.current.is_none()
                && let Some((variables, body)) = client.take_request()
            {
                wasi.environment.extend(variables);
                wasi.exchange.input = body.into();
                wasi.exchange.input.shrink_to_fit();
                self.current = Some((client, now));
                return;
            }
            self.clients.push_back(client);
        }
    }

    /// Runs the program on the current request for one time slice. The request fails if the time `until` has been
    /// reached. Returns `None` if the request has been answered, and otherwise the reason why the program has paused.
    fn run_request(&mut self, now: Instant, until: Instant) -> Option<SliceOutcome> {
        if now >= until {
            self.finish(now, Err((TIMED_OUT, TIMED_OUT.message)));
            return None;
        }

        let exchange = &mut expect_instance(&mut self.instance).wasi_mut().exchange;
        let taken = exchange.input.capacity() + waiting_bytes(&self.clients);
        exchange.output_budget_bytes = self.buffer_bytes.saturating_sub(taken);
        match expect_instance(&mut self.instance).run() {
            SliceOutcome::Preempted => return Some(SliceOutcome::Preempted),
            SliceOutcome::Blocked(at) => {
                let deadline = at.unwrap_or(until).min(until);
                return Some(self.blocked_until(Some(deadline)));
            }
            SliceOutcome::Exited(0) => self.finish(now, Ok(())),
            SliceOutcome::Exited(code) => {
                self.finish(now, Err((FAILED, &format!("exit code {code}"))))
            }
            SliceOutcome::MemoryTrap(error) | SliceOutcome::Failed(error) => {
                self.finish(now, Err((FAILED, &error)))
            }
        }
        None
    }

    /// Answers the current request and resets all state for the next one.
    fn finish(&mut self, now: Instant, result: Result<(), (HttpError, &str)>) {
        let (mut client, since) = invariant!(some self.current.take(), "no request is running");

        self.instance = self.instance.take().map(EngineInstance::renew);
        let wasi = expect_instance(&mut self.instance).wasi_mut();
        let variables = wasi.environment.get(self.variables..).unwrap_or_default();
        let served = served_request(since, variables);
        wasi.environment.truncate(self.variables);
        wasi.reset_descriptors(self.descriptors.clone());
        wasi.exchange.input = VecDeque::new();
        let output = wasi.exchange.output.replace(Vec::new());

        // Disable keep-alive if the table of connections is full, because other clients may be waiting for a place in
        // it.
        if !wasi.connections.has_free_slot() {
            client.http.disable_keep_alive();
        }

        let response = result.and_then(|()| {
            let output = output.ok_or((
                FAILED,
                "the response is larger than 1 MiB, or than --memory allows",
            ))?;
            cgi::build_response(&output, &mut client.http, self.date.as_str())
                .map_err(|why| (FAILED, why))
        });
        let end = wasi.now();
        match response {
            Ok(response) => {
                wasi.exchange.answered += 1;
                wasi.exchange
                    .queue_span(served.ended(end, cgi::status_of(&response), None));
                client.respond(now, response);
            }
            Err((problem, why)) => {
                wasi.exchange.failed += 1;
                let status = Some(problem.status.code());
                wasi.exchange
                    .queue_span(served.ended(end, status, Some(problem.message)));
                let line = format!("request failed: {why}\n");
                wasi.output.push_partial(line.as_bytes());
                client.respond_with_error(now, problem, self.date.as_str());
            }
        }

        if let Ok(connection) = wasi.connections.get(client.slot) {
            client.send(now, connection);
            if !connection.is_closed {
                self.clients.push_back(client);
            }
        }
    }

    /// Whether another client would find no free connection slot, or too little buffer space for a large response.
    fn is_crowded(&mut self) -> bool {
        self.buffered_bytes() > self.buffer_bytes / 2
            || !self.wasi_mut().connections.has_free_slot()
    }

    fn blocked_until(&mut self, until: Option<Instant>) -> SliceOutcome {
        let shed = match self.wasi_mut().connections.shed_deadline() {
            Some(deadline) if self.is_crowded() => Some(deadline),
            _ => None,
        };
        let deadlines = self.clients.iter().filter_map(HandlerConnection::deadline);
        SliceOutcome::Blocked(deadlines.chain(until).chain(shed).min())
    }

    pub fn buffered_bytes(&self) -> usize {
        waiting_bytes(&self.clients)
    }

    pub const fn has_stopped(&self) -> bool {
        self.is_held && self.current.is_none()
    }

    /// Takes over the clients that the handler had on another node, after its container has migrated to this node.
    pub fn adopt_clients(&mut self, now: Instant, clients: HandlerClients) {
        self.clients = clients;
        // Restart the timeouts, since the nodes' clocks differ.
        for client in &mut self.clients {
            client.deadline = now + TIMEOUT;
        }
    }

    pub fn wasi_mut(&mut self) -> &mut WasiContext {
        expect_instance(&mut self.instance).wasi_mut()
    }

    pub fn memory_bytes(&self) -> usize {
        self.instance.as_ref().map_or(0, |it| it.memory_bytes()) + waiting_bytes(&self.clients)
    }

    pub fn run_slice(&mut self) -> SliceOutcome {
        let started = self.wasi_mut().now();
        self.accept(started);
        if self.is_crowded() {
            self.wasi_mut().connections.shed_stalled_client(started);
        }

        let mut now = started;
        loop {
            if self.has_stopped() {
                return SliceOutcome::Blocked(None);
            }
            self.serve(now);
            let Some((_, since)) = self.current else {
                return self.blocked_until(None);
            };
            if now.since(started) >= slice() {
                return SliceOutcome::Preempted;
            }
            if let Some(outcome) = self.run_request(now, since + RUN_TIME_MAX) {
                return outcome;
            }
            now = self.wasi_mut().now();
        }
    }
}

#[derive(Serialize, Deserialize)]
pub struct HandlerConnection {
    /// The connection's index in the WASI context's table of connections.
    pub slot: usize,
    http: ServerConnection,
    stage: Stage,
    /// The head, the body or the response, depending on `stage`.
    bytes: Vec<u8>,
    variables: Vec<String>,
    #[serde(skip)]
    deadline: Instant,
    body_bytes_max: usize,
}

#[derive(Serialize, Deserialize)]
enum Stage {
    Head,
    Body,
    /// The request is queued or running.
    Complete,
    /// The response is being sent, and this many bytes have gone out.
    Response(usize),
}

impl HandlerConnection {
    pub fn new(slot: usize, now: Instant, body_bytes_max: usize) -> Self {
        Self {
            slot,
            http: ServerConnection::default(),
            stage: Stage::Head,
            bytes: Vec::new(),
            variables: Vec::new(),
            deadline: now + TIMEOUT,
            body_bytes_max,
        }
    }

    pub fn deadline(&self) -> Option<Instant> {
        match self.stage {
            Stage::Complete => None,
            _ => Some(self.deadline),
        }
    }

    /// Sends and receives pending data, and closes the connection when it is finished.
    pub fn step(
        &mut self,
        now: Instant,
        connection: &mut WasiConnection,
        has_capacity: bool,
    ) -> Result<(), HttpError> {
        self.send(now, connection);
        while self.is_receiving() && !connection.received.is_empty() {
            if !has_capacity {
                return Err(BUSY);
            }
            let count = self.receive(now, connection)?;
            connection.received.skip(count);
        }

        if self.deadline().is_some_and(|deadline| now >= deadline) {
            // The client has timed out. Mark the connection as broken, instead of only closing it. Otherwise a client
            // that never reads its response would keep its place in the table of connections.
            connection.is_broken = true;
        }
        if connection.is_broken || (connection.is_ended && self.is_receiving()) {
            connection.is_closed = true;
        }
        Ok(())
    }

    const fn is_receiving(&self) -> bool {
        !matches!(self.stage, Stage::Complete | Stage::Response(_))
    }

    /// Returns the number of input bytes consumed.
    fn receive(
        &mut self,
        now: Instant,
        connection: &mut WasiConnection,
    ) -> Result<usize, HttpError> {
        if matches!(self.stage, Stage::Head) {
            return self.receive_head(connection);
        }

        let input = connection.received.front_slice();
        let (framing_bytes, data) = self.http.body.next(input).map_err(|_| BAD_CHUNK)?;
        if self.bytes.len() + data > self.body_bytes_max {
            return Err(TOO_LARGE);
        }
        self.bytes.try_grow(data).map_err(|_| BUSY)?;
        self.bytes
            .extend_from_slice(&input[framing_bytes..][..data]);

        let earned = Duration::from_millis(data as u64 * BODY_BYTE_MS);
        self.deadline = (self.deadline + earned).min(now + TIMEOUT);
        if self.http.body.is_done() {
            self.variables
                .push(format!("CONTENT_LENGTH={}", self.bytes.len()));
            self.stage = Stage::Complete;
        }
        Ok(framing_bytes + data)
    }

    fn receive_head(&mut self, connection: &mut WasiConnection) -> Result<usize, HttpError> {
        let input = connection.received.front_slice();
        let before = self.bytes.len();
        // Some clients send an empty line after a body (RFC 9112, 2.2).
        if before == 0 && matches!(input, [b'\r' | b'\n', ..]) {
            return Ok(1);
        }

        // Read one byte more than the limit, to detect a head that is too long.
        let result = read_head(&mut self.bytes, input, HTTP_HEADER_BYTES_MAX + 1, |bytes| {
            let Some(end) = find_head_end(bytes, before)? else {
                return Ok(None);
            };
            let head = parse_head(&bytes[..end])?;
            self.http = ServerConnection::from(&head);
            let variables = cgi::request_variables(&head, &bytes[..end], connection.endpoints);
            variables.map(|it| Some((end, it)))
        });
        let (count, variables) = result?;
        let Some(variables) = variables else {
            return Ok(count);
        };

        self.variables = variables;
        self.bytes = Vec::new();
        self.stage = match self.http.body {
            BodyFraming::Length(0) => Stage::Complete,
            BodyFraming::Length(length) if length > self.body_bytes_max as u64 => {
                return Err(TOO_LARGE);
            }
            _ => Stage::Body,
        };

        let expects_continue = self.http.take_continue();
        // Send `100 Continue` only if the send buffer has room for it. A client that does not get it sends its body a
        // moment later anyway.
        if expects_continue && connection.sent.free_space() >= CONTINUE.len() {
            connection.sent.push_partial(CONTINUE);
        }
        Ok(count)
    }

    /// Takes the CGI variables and the body of a fully received request.
    pub fn take_request(&mut self) -> Option<(Vec<String>, Vec<u8>)> {
        use core::mem::take;
        match self.stage {
            Stage::Complete => Some((take(&mut self.variables), take(&mut self.bytes))),
            _ => None,
        }
    }

    pub fn respond(&mut self, now: Instant, response: Vec<u8>) {
        self.bytes = response;
        self.stage = Stage::Response(0);
        self.deadline = now + TIMEOUT;
    }

    pub fn respond_with_error(&mut self, now: Instant, problem: HttpError, date: &str) {
        let page = self.http.reject(problem, date);
        self.respond(now, page);
    }

    pub fn send(&mut self, now: Instant, connection: &mut WasiConnection) {
        let Stage::Response(sent) = &mut self.stage else {
            return;
        };
        let count = connection.sent.push_partial(&self.bytes[*sent..]);
        *sent += count;
        if *sent < self.bytes.len() {
            if count > 0 {
                self.deadline = now + TIMEOUT;
            }
        } else if self.http.keeps_alive() {
            *self = Self::new(self.slot, now, self.body_bytes_max);
        } else {
            connection.is_closed = true;
        }
    }
}
