//! The clients of this node: Redis clients over TCP, and lines of the shell.
//!
//! A client is looked at only when something has happened to it, so idle ones cost nothing but their memory.
//! Limits: TCP's connections; `UNAUTHENTICATED_MAX` of them that have not authenticated.

use super::reads::Reads;
use super::sharding::Sharding;
use super::writes::Writes;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::net::{IpAddr, SocketAddr};
use rayos_base::histogram::Histogram;
use rayos_base::offenders::household;
use rayos_base::oneshot::Reply;
use rayos_base::span::{Context, Open, Spans};
use rayos_base::time::Instant;
use rayos_redis::clients::{ClientId, Clients};
use rayos_redis::session::{Failure, Need, Node, Session, UNAUTHENTICATED_BYTES};
use rayos_socket::stream::{StreamId, StreamState, Streams};

pub const REDIS_PORT: u16 = 6379;
/// New connections of one step, so that the old ones are heard as well.
const ACCEPTS_A_STEP: usize = 256;
/// Fewer on a small machine. A client that sends the password first never counts.
const UNAUTHENTICATED_MAX: usize = 256;

/// What a step of the clients needs around it.
pub struct Serving<'a> {
    pub node: &'a Node<'a>,
    pub clients: &'a mut Clients,
    pub reads: &'a mut Reads,
    pub writes: &'a mut Writes,
    pub sharding: &'a mut Sharding,
    pub spans: &'a mut Spans,
}

#[derive(Default)]
pub struct Server {
    visitors: BTreeMap<ClientId, Box<Visitor>>,
    /// Who can go on, each once, in their turn.
    ready: VecDeque<ClientId>,
    /// More newcomers wait than one step takes.
    is_crowded: bool,
    timers: BTreeSet<(Instant, ClientId)>,
    /// Source and deadline of the connections that have not authenticated.
    unauthenticated: BTreeMap<ClientId, (IpAddr, Instant)>,
    lines: u64,
    /// From when commands were understood until they were executed.
    pub latency: Histogram,
}

struct Visitor {
    link: Link,
    session: Session,
    is_ready: bool,
    /// Since when it waits for the log, or for the leader, and what for.
    busy: Option<Open>,
    /// The trace of whoever has the line executed.
    cause: Option<Context>,
    deadline: Option<Instant>,
}

enum Link {
    Stream(StreamId),
    /// A line of the shell, what is not read of it, and who wants the answer.
    Line(Vec<u8>, Reply<Vec<u8>>),
}

/// No other connection has the same number before the node was restarted.
const fn id_of(stream: StreamId) -> ClientId {
    (stream.generation() as u64) << 20 | stream.slot() as u64
}

/// Lines have numbers that no connection has.
const FIRST_LINE: ClientId = 1 << 60;

impl Server {
    pub fn has_visitors(&self) -> bool {
        !self.visitors.is_empty()
    }

    /// Takes newcomers, or says why they may not come in, and finds out who can go on.
    pub fn hear(
        &mut self,
        now: Instant,
        denied: Option<&str>,
        streams: &mut dyn Streams,
        clients: &mut Clients,
    ) {
        self.is_crowded = true;
        for _ in 0..ACCEPTS_A_STEP {
            let Some(stream) = streams.accept(REDIS_PORT) else {
                self.is_crowded = false;
                break;
            };
            if let Some(reason) = denied {
                streams.write(stream, reason.as_bytes());
                streams.finish(stream);
                streams.release(stream);
            } else {
                let peer = streams.remote(stream);
                let peer = peer.map(|peer| SocketAddr::new(peer.address, peer.port));
                self.enter(id_of(stream), peer, Link::Stream(stream), clients);
            }
        }
        while let Some(stream) = streams.next_news() {
            self.wake(id_of(stream));
        }
        while let Some((_, id)) = self.timers.first().copied().filter(|(at, _)| *at <= now) {
            self.timers.pop_first();
            self.wake(id);
        }
    }

    /// Executes one line; the answer is what a Redis client would get.
    pub fn ask(
        &mut self,
        line: Vec<u8>,
        cause: Option<Context>,
        reply: Reply<Vec<u8>>,
        clients: &mut Clients,
    ) {
        self.lines += 1;
        let id = FIRST_LINE + self.lines;
        self.enter(id, None, Link::Line(line, reply), clients);
        if let Some(visitor) = self.visitors.get_mut(&id) {
            visitor.cause = cause;
        }
    }

    fn enter(&mut self, id: ClientId, peer: Option<SocketAddr>, link: Link, clients: &mut Clients) {
        let mut session = Session::new(id, clients);
        session.peer = peer;
        // Who may use the shell has shown that elsewhere.
        session.is_authenticated = matches!(link, Link::Line(..));
        let visitor = Visitor {
            link,
            session,
            is_ready: false,
            busy: None,
            cause: None,
            deadline: None,
        };
        self.visitors.insert(id, Box::new(visitor));
        self.wake(id);
    }

    pub fn wake(&mut self, id: ClientId) {
        if let Some(visitor) = self.visitors.get_mut(&id)
            && !core::mem::replace(&mut visitor.is_ready, true)
        {
            self.ready.push_back(id);
        }
    }

    pub fn has_more(&self) -> bool {
        self.is_crowded || !self.ready.is_empty()
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        self.timers.first().map(|(at, _)| *at)
    }

    /// Lets everybody go on who can.
    pub fn step(&mut self, streams: &mut dyn Streams, serving: &mut Serving<'_>) {
        let slice_end = serving.clients.slice_end();
        for _ in 0..self.ready.len() {
            let Some(id) = self.ready.pop_front() else {
                return;
            };
            let Some(visitor) = self.visitors.get_mut(&id) else {
                continue;
            };
            visitor.is_ready = false;
            let is_over = visitor.go_on(id, streams, serving, slice_end);
            let deadline = visitor.session.next_deadline();
            if visitor.deadline != deadline {
                let before = core::mem::replace(&mut visitor.deadline, deadline);
                before.map(|at| self.timers.remove(&(at, id)));
                deadline.map(|at| self.timers.insert((at, id)));
            }
            let source = visitor.session.peer.map(|peer| household(peer.ip()));
            match source.zip(visitor.session.auth_deadline()) {
                Some(entry) => self.unauthenticated.insert(id, entry),
                None => self.unauthenticated.remove(&id),
            };
            if let Some(id) = is_over
                .then_some(id)
                .or_else(|| self.evict(serving.clients))
            {
                if let Some(shards) = &mut serving.sharding.shards {
                    shards.on_client_gone(id);
                }
                let now = serving.node.now;
                self.leave(now, id, streams, (serving.clients, serving.spans));
            }
            if serving.clients.work >= slice_end {
                return self.wake(id);
            }
        }
    }

    /// If too many connections have not authenticated, picks the oldest one of the source that has the most.
    fn evict(&self, clients: &mut Clients) -> Option<ClientId> {
        let slots = clients.memory_max / 4 / UNAUTHENTICATED_BYTES;
        if self.unauthenticated.len() <= slots.clamp(16, UNAUTHENTICATED_MAX) {
            return None;
        }
        clients.counters.dropped += 1;
        let mut counts = BTreeMap::<IpAddr, usize>::new();
        for (source, _) in self.unauthenticated.values() {
            *counts.entry(*source).or_default() += 1;
        }
        let all = self.unauthenticated.iter();
        all.max_by_key(|(_, (source, deadline))| (counts.get(source), Reverse(*deadline)))
            .map(|(id, _)| *id)
    }

    fn leave(
        &mut self,
        now: Instant,
        id: ClientId,
        streams: &mut dyn Streams,
        (clients, spans): (&mut Clients, &mut Spans),
    ) {
        let Some(visitor) = self.visitors.remove(&id) else {
            return;
        };
        self.unauthenticated.remove(&id);
        if let Some(at) = visitor.deadline {
            self.timers.remove(&(at, id));
        }
        if let Some(open) = visitor.busy {
            spans.fail(now, open, format_args!("the client has gone"));
        }
        if let Link::Stream(stream) = visitor.link {
            streams.finish(stream);
            streams.release(stream);
        }
        visitor.session.close(clients);
    }

    /// Nothing can be answered any more.
    pub fn leave_all(
        &mut self,
        now: Instant,
        streams: &mut dyn Streams,
        (clients, spans): (&mut Clients, &mut Spans),
    ) {
        while let Some((id, _)) = self.visitors.first_key_value() {
            self.leave(now, *id, streams, (clients, spans));
        }
    }

    /// Hands out published messages, and wakes clients that wait for elements.
    pub fn deliver(&mut self, clients: &mut Clients) {
        clients.deliver(&mut |client, event| {
            if let Some(session) = self.session(client) {
                session.on_event(event);
                self.wake(client);
            }
        });
    }

    /// The session whose entry is executed now.
    pub fn session(&mut self, id: ClientId) -> Option<&mut Session> {
        Some(&mut self.visitors.get_mut(&id)?.session)
    }

    /// What a client has waited for has come: it goes on.
    pub fn answer(
        &mut self,
        now: Instant,
        id: ClientId,
        spans: &mut Spans,
        answer: impl FnOnce(&mut Session),
    ) {
        if let Some(visitor) = self.visitors.get_mut(&id) {
            if let Some(open) = visitor.busy.take() {
                self.latency.add(now.since(open.start()));
                spans.end(now, open);
            }
            answer(&mut visitor.session);
            self.wake(id);
        }
    }

    /// It will not come.
    pub fn fail(&mut self, now: Instant, id: ClientId, spans: &mut Spans, failure: Failure) {
        if let Some(visitor) = self.visitors.get_mut(&id) {
            if let Some(open) = visitor.busy.take() {
                self.latency.add(now.since(open.start()));
                spans.fail(now, open, format_args!("{}", failure.text()));
            }
            visitor.session.fail(failure);
            self.wake(id);
        }
    }
}

impl Visitor {
    /// Goes on as far as it goes without waiting. Is the visit over?
    fn go_on(
        &mut self,
        id: ClientId,
        streams: &mut dyn Streams,
        serving: &mut Serving<'_>,
        slice_end: usize,
    ) -> bool {
        loop {
            let taken = self.hear(streams, serving);
            let mut is_refused = false;
            let (now, (command, count)) = (serving.node.now, self.session.under_way());
            if let Some(request) = self.session.route(serving.node, serving.clients) {
                self.busy = Some(serving.spans.begin_for(now, command, self.cause));
                serving.sharding.started().submit(id, request);
            } else if let Some(need) = self.session.need() {
                let open = serving.spans.begin_for(now, command, self.cause);
                serving.spans.set(&open, "commands", count as u64);
                let refusal = match need {
                    Need::Read => {
                        serving.reads.add(id);
                        None
                    }
                    Need::Write(entry) => {
                        let cause = Some(open.context());
                        serving.writes.add(now, id, entry, cause).err()
                    }
                };
                match refusal {
                    None => self.busy = Some(open),
                    Some(failure) => {
                        let reason = format_args!("{}", failure.text());
                        serving.spans.fail(now, open, reason);
                        self.session.fail(failure);
                        is_refused = true;
                    }
                }
            }
            let sent = self.talk(streams);
            if taken == 0 && sent == 0 && !is_refused {
                return self.is_over(streams);
            }
            if serving.clients.work >= slice_end {
                return false;
            }
        }
    }

    fn hear(&mut self, streams: &mut dyn Streams, serving: &mut Serving<'_>) -> usize {
        let session = &mut self.session;
        match &mut self.link {
            Link::Stream(stream) => {
                let input = streams.readable(*stream);
                let taken = session.step(input, serving.node, serving.clients);
                streams.consume(*stream, taken);
                taken
            }
            Link::Line(line, _) => {
                let taken = session.step(line, serving.node, serving.clients);
                line.drain(..taken);
                taken
            }
        }
    }

    fn talk(&mut self, streams: &mut dyn Streams) -> usize {
        let output = self.session.output();
        let sent = match &self.link {
            Link::Stream(stream) if !output.is_empty() => streams.write(*stream, output),
            _ => 0,
        };
        self.session.on_sent(sent);
        sent
    }

    fn is_over(&mut self, streams: &dyn Streams) -> bool {
        let output = self.session.output();
        match &self.link {
            Link::Stream(stream) => match streams.state(*stream) {
                StreamState::Gone => true,
                _ if self.session.is_closing() => output.is_empty(),
                // Whoever has hung up gets the answers to what it had asked.
                StreamState::Ended => {
                    self.busy.is_none() && output.is_empty() && streams.readable(*stream).is_empty()
                }
                StreamState::Connecting | StreamState::Open => false,
            },
            Link::Line(_, reply) => {
                if self.busy.is_none() && !output.is_empty() {
                    reply.offer(output.to_vec());
                    return true;
                }
                reply.is_abandoned()
            }
        }
    }
}
