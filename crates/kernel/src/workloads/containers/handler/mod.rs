//! HTTP handlers: a new instance of the program answers each request.
//!
//! To the rest of the subsystem a handler is a server like any other. One instance runs at a time, so the container's
//! limits hold as they are. Requests and responses are buffered whole, so no instance waits for a slow client.
//!
//! Limits: `RUN_TIME_MAX` for an instance; `Handler::buffer_bytes` for all requests and responses.

pub mod cgi;
mod client;

use self::client::Client;
use super::program::{Running, Turn, slice};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::vec::Vec;
use rayos_base::time::{Duration, Instant};
use rayos_http::{DateLine, Problem, Status};
use rayos_wasi::{Descriptors, World};

const RUN_TIME_MAX: Duration = Duration::from_secs(10);
/// Beyond that, requests are refused until clients have taken their responses.
const BUFFERED_BYTES_MAX: usize = 2 << 20;
/// The head of a request and a small page.
const BUFFERED_BYTES_MIN: usize = 16 << 10;

const FAILED: Problem = Problem {
    status: Status::BAD_GATEWAY,
    sentence: "the program failed; see containers logs",
};
const TIMED_OUT: Problem = Problem {
    status: Status::GATEWAY_TIMEOUT,
    sentence: "the program did not answer in 10 s",
};

pub type Clients = VecDeque<Client>;

pub struct Handler {
    /// `None` only while it is replaced.
    instance: Option<Box<dyn Running>>,
    /// What each instance finds open.
    descriptors: Descriptors,
    /// How many of the world's variables are the container's own.
    variables: usize,
    /// They take turns.
    pub clients: Clients,
    /// It is to migrate, and begins no further request.
    pub is_held: bool,
    /// Whose request runs, and until when it may.
    current: Option<(Client, Instant)>,
    date: DateLine,
    buffer_bytes: usize,
}

fn present(instance: &mut Option<Box<dyn Running>>) -> &mut dyn Running {
    match instance {
        Some(instance) => instance.as_mut(),
        None => panic!("a handler has lost its instance"),
    }
}

fn waiting_bytes(clients: &VecDeque<Client>) -> usize {
    clients.iter().map(Client::buffered_bytes).sum()
}

impl Handler {
    /// The part for buffers of the memory that the program does not need from the start.
    pub fn buffer_bytes(spare_bytes: usize) -> usize {
        (spare_bytes / 2).clamp(BUFFERED_BYTES_MIN, BUFFERED_BYTES_MAX)
    }

    /// The instance must not have begun.
    pub(super) fn new(mut instance: Box<dyn Running>, buffer_bytes: usize) -> Self {
        let world = instance.world_mut();
        let variables = &mut world.environment;
        variables.retain(|it| !it.starts_with("LISTEN_FDS="));
        world.open = world.open.for_requests();
        Self {
            descriptors: world.open.clone(),
            variables: world.environment.len(),
            instance: Some(instance),
            clients: VecDeque::new(),
            is_held: false,
            current: None,
            date: DateLine::default(),
            buffer_bytes,
        }
    }

    fn accept(&mut self, now: Instant) {
        let world = present(&mut self.instance).world_mut();
        self.date.renew(now, &world.wall);
        for waiting in &mut world.connections.waiting {
            let new = waiting
                .drain(..)
                .map(|place| Client::new(place, now, self.buffer_bytes / 2));
            self.clients.extend(new);
        }
    }

    /// Serves each client once, or until one has a request that can be started.
    fn serve(&mut self, now: Instant) {
        let world = present(&mut self.instance).world_mut();
        let exchange = &world.exchange;
        let running = exchange.input.capacity() + exchange.output.as_ref().map_or(0, Vec::len);
        let buffered = running + waiting_bytes(&self.clients);
        for _ in 0..self.clients.len() {
            let Some(mut client) = self.clients.pop_front() else {
                break;
            };
            let Ok(connection) = world.connections.get(client.place) else {
                continue;
            };
            let has_room = buffered < self.buffer_bytes;
            if let Err(problem) = client.step(now, connection, has_room) {
                world.exchange.failed += 1;
                client.refuse(now, problem, self.date.as_str());
                client.send(now, connection);
            }
            if connection.is_closed {
                continue;
            }
            if self.current.is_none()
                && let Some((variables, body)) = client.take_request()
            {
                world.environment.extend(variables);
                world.exchange.input = body.into();
                world.exchange.input.shrink_to_fit();
                self.current = Some((client, now + RUN_TIME_MAX));
                return;
            }
            self.clients.push_back(client);
        }
    }

    /// Lets the current request run. `None` once it is answered.
    fn run_request(&mut self, now: Instant, until: Instant) -> Option<Turn> {
        if now >= until {
            self.finish(now, Err((TIMED_OUT, TIMED_OUT.sentence)));
            return None;
        }
        let exchange = &mut present(&mut self.instance).world_mut().exchange;
        let taken = exchange.input.capacity() + waiting_bytes(&self.clients);
        exchange.room_bytes = self.buffer_bytes.saturating_sub(taken);
        match present(&mut self.instance).run() {
            Turn::Spent => return Some(Turn::Spent),
            Turn::Waits(at) => return Some(self.waits(Some(at.map_or(until, |at| at.min(until))))),
            Turn::Exited(0) => self.finish(now, Ok(())),
            Turn::Exited(code) => self.finish(now, Err((FAILED, &format!("exit code {code}")))),
            Turn::Failed(trouble) => self.finish(now, Err((FAILED, &trouble))),
        }
        None
    }

    /// Answers the current request, and leaves nothing of it for the next one.
    fn finish(&mut self, now: Instant, ending: Result<(), (Problem, &str)>) {
        let Some((mut client, _)) = self.current.take() else {
            return;
        };
        self.instance = self.instance.take().map(Running::renew);
        let world = present(&mut self.instance).world_mut();
        world.environment.truncate(self.variables);
        world.reopen(self.descriptors.clone());
        world.exchange.input = VecDeque::new();
        let output = world.exchange.output.replace(Vec::new());
        // Others may be waiting for a connection.
        client.delivery.keeps_alive &= world.connections.has_room();
        let response = ending.and_then(|()| {
            let output = output.ok_or((
                FAILED,
                "the response is larger than 1 MiB, or than --memory allows",
            ))?;
            cgi::response(&output, client.delivery, self.date.as_str()).map_err(|why| (FAILED, why))
        });
        match response {
            Ok(response) => {
                world.exchange.answered += 1;
                client.respond(now, response);
            }
            Err((problem, why)) => {
                world.exchange.failed += 1;
                let line = format!("request failed: {why}\n");
                world.output.push_some(line.as_bytes());
                client.refuse(now, problem, self.date.as_str());
            }
        }
        if let Ok(connection) = world.connections.get(client.place) {
            client.send(now, connection);
            if !connection.is_closed {
                self.clients.push_back(client);
            }
        }
    }

    fn waits(&self, until: Option<Instant>) -> Turn {
        let deadlines = self.clients.iter().filter_map(Client::deadline);
        Turn::Waits(deadlines.chain(until).min())
    }

    pub fn buffered_bytes(&self) -> usize {
        waiting_bytes(&self.clients)
    }

    pub const fn has_stopped(&self) -> bool {
        self.is_held && self.current.is_none()
    }

    /// Goes on with the clients of a handler that has migrated here.
    pub fn adopt(&mut self, now: Instant, clients: Clients) {
        self.clients = clients;
        self.clients
            .iter_mut()
            .for_each(|it| it.renew_deadline(now));
    }

    pub fn world_mut(&mut self) -> &mut World {
        present(&mut self.instance).world_mut()
    }

    pub fn memory_bytes(&self) -> usize {
        self.instance.as_ref().map_or(0, |it| it.memory_bytes()) + waiting_bytes(&self.clients)
    }

    pub fn run(&mut self) -> Turn {
        let begun = self.world_mut().now();
        self.accept(begun);
        let mut now = begun;
        loop {
            if self.has_stopped() {
                return Turn::Waits(None);
            }
            self.serve(now);
            let Some((_, until)) = self.current else {
                return self.waits(None);
            };
            if now.since(begun) >= slice() {
                return Turn::Spent;
            }
            if let Some(turn) = self.run_request(now, until) {
                return turn;
            }
            now = self.world_mut().now();
        }
    }
}
