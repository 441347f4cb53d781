//! The HTTP server: gives places to requests and steps them in turn.
//!
//! Limits: `HTTP_CONNECTIONS_MAX` places. A connection has one only from the first byte of
//! a request to the last byte of its answer. When all are taken, one of the client with
//! most places makes room for a new client, or one that is slow or incomplete; else the new client is
//! told to come back. A busy server looks at stalled clients only once a round, so that they
//! do not slow the others down.

use crate::connection::{Around, Connection, Left};
use crate::date::DateLine;
use crate::response::{ConnectionLine, Delimiting, Header, HeaderBytes, Response};
use crate::service::Service;
use crate::status::Status;
use crate::view::{RequestRecord, ServerCounters, ServerView};
use alloc::boxed::Box;
use alloc::vec::Vec;
use rayos_base::fixed::Ring;
use rayos_base::limits::{HTTP_CONNECTIONS_MAX, HTTP_REQUESTS_SHOWN};
use rayos_base::metric::Usage;
use rayos_base::span::Spans;
use rayos_base::time::{Duration, Instant};
use rayos_base::wall_clock::WallClock;
use rayos_socket::fairness::{Client, greediest};
use rayos_socket::stream::Protection;
use rayos_socket::stream::{StreamId, Streams};

/// New connections of one step, so that the old ones are heard as well.
const ACCEPTS_A_STEP: usize = HTTP_CONNECTIONS_MAX;
/// How often slow readers are looked at while a request waits for somebody to answer it.
const LOOK_AGAIN: Duration = Duration::from_millis(100);
/// A stalled client that goes on is heard within this time.
const ROUND_EVERY: Duration = Duration::from_millis(20);
/// Steps so soon after a round belong to it. Else the second step of each tick would ask for another round.
const ROUND_LASTS: Duration = Duration::from_millis(1);

pub struct Server {
    /// For the answers' `Date`.
    pub clock: WallClock,
    date: DateLine,
    ports: &'static [u16],
    /// Those that are in use; the others keep their memory for the next.
    connections: Vec<Box<Connection>>,
    spare: Vec<Box<Connection>>,
    /// The first so many of `connections` are left out until the next round.
    set_aside: usize,
    last_round: Instant,
    high_water: usize,
    has_more: bool,
    counters: ServerCounters,
    records: Box<Ring<RequestRecord, HTTP_REQUESTS_SHOWN>>,
}

impl Server {
    /// Takes all the memory that it will ever use.
    pub fn new(ports: &'static [u16]) -> Self {
        let mut spare = Vec::with_capacity(HTTP_CONNECTIONS_MAX);
        spare.resize_with(HTTP_CONNECTIONS_MAX, Connection::spare);
        Self {
            clock: WallClock::default(),
            date: DateLine::default(),
            ports,
            connections: Vec::with_capacity(HTTP_CONNECTIONS_MAX),
            spare,
            set_aside: 0,
            last_round: Instant::ZERO,
            high_water: 0,
            has_more: false,
            counters: ServerCounters::default(),
            records: Box::default(),
        }
    }

    /// Goes on with every connection as far as it goes without waiting.
    pub fn step(
        &mut self,
        now: Instant,
        streams: &mut dyn Streams,
        service: &mut dyn Service,
        spans: &mut Spans,
    ) {
        self.date.renew(now, &self.clock);
        if now.since(self.last_round) >= ROUND_EVERY {
            (self.set_aside, self.last_round) = (0, now);
        }
        self.has_more = self.accept(now, streams, service, spans);
        if let Some(index) = self.first_in_line() {
            if !service.has_room() {
                self.interrupt_slow_reader(now, index, streams, service, spans);
            }
            self.step_one(index, now, streams, service, spans);
        }
        // Another one is the first each time.
        let active = self.set_aside..self.connections.len();
        self.connections[active.clone()].rotate_left(active.len().min(1));
        // From the last to the first, for one that is over is replaced by the last.
        for index in active.rev() {
            self.step_one(index, now, streams, service, spans);
        }
        if now.since(self.last_round) >= ROUND_LASTS {
            self.set_stalled_aside(now);
        }
    }

    fn set_stalled_aside(&mut self, now: Instant) {
        for index in self.set_aside..self.connections.len() {
            if self.connections[index].is_stalled(now) {
                self.connections.swap(self.set_aside, index);
                self.set_aside += 1;
            }
        }
    }

    fn step_one(
        &mut self,
        index: usize,
        now: Instant,
        streams: &mut dyn Streams,
        service: &mut dyn Service,
        spans: &mut Spans,
    ) {
        let connection = &mut self.connections[index];
        let left = connection.step(&mut Around {
            now,
            date: self.date.as_str(),
            streams,
            service,
            counters: &mut self.counters,
            records: &mut self.records,
            spans,
        });
        match left {
            Left::Nothing => return,
            Left::More => {
                self.has_more = true;
                return;
            }
            Left::Idle => streams.park(connection.stream(), connection.port()),
            Left::Given | Left::Over => {}
        }
        self.spare.push(self.connections.swap_remove(index));
    }

    /// `now` when there is more to do at once.
    pub fn next_deadline(&self, now: Instant) -> Option<Instant> {
        if self.has_more {
            return Some(now);
        }
        let active = &self.connections[self.set_aside..];
        let is_waiting = active.iter().any(|it| it.is_waiting());
        let deadlines = active.iter().filter_map(|it| it.next_deadline());
        let look_again = is_waiting.then(|| now + LOOK_AGAIN);
        let round = (self.set_aside > 0).then(|| self.last_round + ROUND_EVERY);
        deadlines.chain(look_again).chain(round).min()
    }

    pub fn view(&self) -> ServerView {
        ServerView {
            connections: self.connections.len(),
            connections_high_water: self.high_water,
            counters: self.counters.clone(),
        }
    }

    /// The last requests, oldest first.
    pub fn records(&self) -> impl Iterator<Item = &RequestRecord> {
        self.records.iter()
    }

    pub fn usage(&self) -> Usage {
        usage!(
            HTTP_CONNECTIONS_MAX, used: self.connections.len(), high_water: self.high_water,
            refused: self.counters.connections_refused + self.counters.made_room
        )
    }

    /// Gives places to requests that have begun. Are there more?
    fn accept(
        &mut self,
        now: Instant,
        streams: &mut dyn Streams,
        service: &mut dyn Service,
        spans: &mut Spans,
    ) -> bool {
        for turn in 0..ACCEPTS_A_STEP {
            // Each port is the first in its turn, so that none keeps the others waiting.
            let (before, after) = self.ports.split_at(turn % self.ports.len());
            let mut ports = after.iter().chain(before);
            let come = ports.find_map(|port| Some((streams.accept(*port)?, *port)));
            let Some((stream, port)) = come else {
                return false;
            };
            let Some(remote) = streams.remote(stream) else {
                streams.release(stream);
                continue;
            };
            if self.spare.is_empty()
                && let Some(index) = self.in_the_way(now, Client::of(remote.address))
            {
                self.counters.made_room += 1;
                self.end(index, now, streams, service, spans);
            }
            let Some(mut connection) = self.spare.pop() else {
                self.turn_away(stream, streams);
                continue;
            };
            let room = streams.write_space(stream);
            connection.begin(now, (stream, room), (remote.address, port));
            connection.is_encrypted = !streams.has_protection(stream, &Protection::None);
            self.connections.push(connection);
            self.counters.accepted += 1;
            self.high_water = self.high_water.max(self.connections.len());
        }
        true
    }

    /// Who gives way to a new client: the stalest connection of the greediest client, or else
    /// the stalest that is slow or incomplete. The few that have a job have passed the service's
    /// access check, which the new client has not, so they stay.
    fn in_the_way(&self, now: Instant, incoming: Client) -> Option<usize> {
        let clients = self.connections.iter().filter(|it| !it.is_answered());
        let greedy = greediest(clients.map(|it| it.client()), incoming);
        self.stalest(|connection| match greedy {
            _ if connection.is_answered() => false,
            Some(greedy) => connection.client() == greedy,
            None => connection.is_incomplete() || connection.is_slow(now, false),
        })
    }

    fn stalest(&self, is_meant: impl Fn(&Connection) -> bool) -> Option<usize> {
        let all = self.connections.iter().enumerate();
        let meant = all.filter(|(_, connection)| is_meant(connection));
        let stalest = meant.min_by_key(|(_, connection)| connection.since());
        stalest.map(|(index, _)| index)
    }

    /// Of the requests that wait for somebody to answer them: the oldest one of the client
    /// with fewest places.
    fn first_in_line(&self) -> Option<usize> {
        let active = self.connections.iter().enumerate().skip(self.set_aside);
        let waiting = active.filter(|(_, connection)| connection.is_waiting());
        let first = waiting.min_by_key(|(_, connection)| {
            let clients = self.connections.iter().map(|it| it.client());
            let held = clients.filter(|it| *it == connection.client()).count();
            (held, connection.since())
        });
        first.map(|(index, _)| index)
    }

    /// All workers are busy. One whose client does not take its answer is freed for the
    /// request at `waiting`.
    fn interrupt_slow_reader(
        &mut self,
        now: Instant,
        waiting: usize,
        streams: &mut dyn Streams,
        service: &mut dyn Service,
        spans: &mut Spans,
    ) {
        let incoming = self.connections[waiting].client();
        let answered = self.connections.iter().filter(|it| it.is_answered());
        let greedy = greediest(answered.map(|it| it.client()), incoming);
        let slow = || {
            self.stalest(|connection| {
                let is_greedy = Some(connection.client()) == greedy;
                connection.is_answered() && connection.is_slow(now, is_greedy)
            })
        };
        let left = self.stalest(|connection| connection.has_left(now, streams));
        if let Some(index) = left.or_else(slow) {
            self.counters.stalled += 1;
            self.connections[index].give_way(&mut Around {
                now,
                date: self.date.as_str(),
                streams,
                service,
                counters: &mut self.counters,
                records: &mut self.records,
                spans,
            });
        }
    }

    fn end(
        &mut self,
        index: usize,
        now: Instant,
        streams: &mut dyn Streams,
        service: &mut dyn Service,
        spans: &mut Spans,
    ) {
        let mut connection = self.connections.remove(index);
        self.set_aside -= usize::from(index < self.set_aside);
        connection.give_way(&mut Around {
            now,
            date: self.date.as_str(),
            streams,
            service,
            counters: &mut self.counters,
            records: &mut self.records,
            spans,
        });
        self.spare.push(connection);
    }

    /// Says that all places are taken, as far as that fits at once.
    fn turn_away(&mut self, stream: StreamId, streams: &mut dyn Streams) {
        self.counters.connections_refused += 1;
        let response = Response::error(
            Status::UNAVAILABLE,
            "too many requests at the same time; try again",
        );
        let mut header = HeaderBytes::new();
        Header {
            status: response.status,
            content_type: response.content_type,
            headers: response.headers,
            mark: response.mark,
            retry_after_secs: Some(1),
            date: self.date.as_str(),
            delimiting: Delimiting::Length(response.length()),
            trace: None,
            connection: ConnectionLine::Close,
        }
        .write(None, &mut header);
        streams.write(stream, &header);
        for piece in response.body {
            streams.write(stream, piece);
        }
        streams.finish(stream);
        streams.release(stream);
    }
}
