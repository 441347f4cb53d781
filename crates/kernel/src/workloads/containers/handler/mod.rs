//! HTTP handlers: a new instance of the program answers each request.
//!
//! To the rest of the subsystem a handler is a server like any other. One instance runs at a time, so the container's
//! limits hold as they are. Requests and responses are buffered whole, so no instance waits for a slow client.
//!
//! Limits: `RUN_TIME_MAX` for an instance; `Handler::buffer_bytes` for all requests and responses.

pub mod cgi;
mod client;

use self::client::HandlerConnection;
use super::program::{EngineInstance, SliceOutcome, slice};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::vec::Vec;
use rayos_base::time::{Duration, Instant};
use rayos_http::{DateLine, HttpError, StatusCode};
use rayos_wasi::{DescriptorTable, WasiContext};

const RUN_TIME_MAX: Duration = Duration::from_secs(10);
/// Above this, requests are refused until clients have read their responses.
const BUFFERED_BYTES_MAX: usize = 2 << 20;
/// Enough for a request head and a small page.
const BUFFERED_BYTES_MIN: usize = 16 << 10;

const FAILED: HttpError = HttpError {
    status: StatusCode::BAD_GATEWAY,
    message: "the program failed; see containers logs",
};
const TIMED_OUT: HttpError = HttpError {
    status: StatusCode::GATEWAY_TIMEOUT,
    message: "the program did not answer in 10 s",
};

pub type HandlerClients = VecDeque<HandlerConnection>;

pub struct HttpHandler {
    /// `None` only while the instance is being replaced.
    instance: Option<Box<dyn EngineInstance>>,
    /// The descriptors that each instance starts with.
    descriptors: DescriptorTable,
    /// Number of environment variables that belong to the container, not the request.
    variables: usize,
    /// Served round-robin.
    pub clients: HandlerClients,
    /// A migration is pending, so no new request is started.
    pub is_held: bool,
    /// The client whose request is running, and its deadline.
    current: Option<(HandlerConnection, Instant)>,
    date: DateLine,
    buffer_bytes: usize,
}

fn expect_instance(instance: &mut Option<Box<dyn EngineInstance>>) -> &mut dyn EngineInstance {
    match instance {
        Some(instance) => instance.as_mut(),
        None => panic!("a handler has lost its instance"),
    }
}

fn waiting_bytes(clients: &VecDeque<HandlerConnection>) -> usize {
    clients.iter().map(HandlerConnection::buffered_bytes).sum()
}

impl HttpHandler {
    /// Buffer budget, given the memory that the program does not need initially.
    pub fn buffer_bytes(spare_bytes: usize) -> usize {
        (spare_bytes / 2).clamp(BUFFERED_BYTES_MIN, BUFFERED_BYTES_MAX)
    }

    /// The instance must not have run yet.
    pub(super) fn new(mut instance: Box<dyn EngineInstance>, buffer_bytes: usize) -> Self {
        let wasi = instance.wasi_mut();
        let variables = &mut wasi.environment;
        variables.retain(|it| !it.starts_with("LISTEN_FDS="));
        wasi.descriptors = wasi.descriptors.for_requests();
        Self {
            descriptors: wasi.descriptors.clone(),
            variables: wasi.environment.len(),
            instance: Some(instance),
            clients: VecDeque::new(),
            is_held: false,
            current: None,
            date: DateLine::default(),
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

    /// Serves each client once, or until one has a request that can be started.
    fn serve(&mut self, now: Instant) {
        let wasi = expect_instance(&mut self.instance).wasi_mut();
        let exchange = &wasi.exchange;
        let running = exchange.input.capacity() + exchange.output.as_ref().map_or(0, Vec::len);
        let buffered = running + waiting_bytes(&self.clients);
        for _ in 0..self.clients.len() {
            let Some(mut client) = self.clients.pop_front() else {
                break;
            };
            let Ok(connection) = wasi.connections.get(client.slot) else {
                continue;
            };
            let has_capacity = buffered < self.buffer_bytes;
            if let Err(problem) = client.step(now, connection, has_capacity) {
                wasi.exchange.failed += 1;
                client.refuse(now, problem, self.date.as_str());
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
                self.current = Some((client, now + RUN_TIME_MAX));
                return;
            }
            self.clients.push_back(client);
        }
    }

    /// Runs the current request. Returns `None` once it is answered.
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
                return Some(self.blocked_until(Some(at.map_or(until, |at| at.min(until)))));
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
        let Some((mut client, _)) = self.current.take() else {
            return;
        };
        self.instance = self.instance.take().map(EngineInstance::renew);
        let wasi = expect_instance(&mut self.instance).wasi_mut();
        wasi.environment.truncate(self.variables);
        wasi.reopen(self.descriptors.clone());
        wasi.exchange.input = VecDeque::new();
        let output = wasi.exchange.output.replace(Vec::new());
        // Disable keep-alive if no connection slot is free, because other clients may be waiting.
        client.options.keeps_alive &= wasi.connections.has_free_slot();
        let response = result.and_then(|()| {
            let output = output.ok_or((
                FAILED,
                "the response is larger than 1 MiB, or than --memory allows",
            ))?;
            cgi::response(&output, client.options, self.date.as_str()).map_err(|why| (FAILED, why))
        });
        match response {
            Ok(response) => {
                wasi.exchange.answered += 1;
                client.respond(now, response);
            }
            Err((problem, why)) => {
                wasi.exchange.failed += 1;
                let line = format!("request failed: {why}\n");
                wasi.output.push_some(line.as_bytes());
                client.refuse(now, problem, self.date.as_str());
            }
        }
        if let Ok(connection) = wasi.connections.get(client.slot) {
            client.send(now, connection);
            if !connection.is_closed {
                self.clients.push_back(client);
            }
        }
    }

    fn blocked_until(&self, until: Option<Instant>) -> SliceOutcome {
        let deadlines = self.clients.iter().filter_map(HandlerConnection::deadline);
        SliceOutcome::Blocked(deadlines.chain(until).min())
    }

    pub fn buffered_bytes(&self) -> usize {
        waiting_bytes(&self.clients)
    }

    pub const fn has_stopped(&self) -> bool {
        self.is_held && self.current.is_none()
    }

    /// Takes over the clients of a handler that has migrated here.
    pub fn adopt(&mut self, now: Instant, clients: HandlerClients) {
        self.clients = clients;
        self.clients
            .iter_mut()
            .for_each(|it| it.renew_deadline(now));
    }

    pub fn wasi_mut(&mut self) -> &mut WasiContext {
        expect_instance(&mut self.instance).wasi_mut()
    }

    pub fn memory_bytes(&self) -> usize {
        self.instance.as_ref().map_or(0, |it| it.memory_bytes()) + waiting_bytes(&self.clients)
    }

    pub fn run(&mut self) -> SliceOutcome {
        let started = self.wasi_mut().now();
        self.accept(started);
        let mut now = started;
        loop {
            if self.has_stopped() {
                return SliceOutcome::Blocked(None);
            }
            self.serve(now);
            let Some((_, until)) = self.current else {
                return self.blocked_until(None);
            };
            if now.since(started) >= slice() {
                return SliceOutcome::Preempted;
            }
            if let Some(outcome) = self.run_request(now, until) {
                return outcome;
            }
            now = self.wasi_mut().now();
        }
    }
}
