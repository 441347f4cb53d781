//! Client connections: Redis clients over TCP, and local commands.
//!
//! A client is polled only after an event, so idle ones cost only memory.
//! Limits: TCP's connections, of which `UNAUTHENTICATED_MAX` may be unauthenticated.

use super::reads::ReadQueue;
use super::sharding::Sharding;
use super::writes::{TIMEOUT, WriteQueue};
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::net::{IpAddr, SocketAddr};
use rayos_base::histogram::Histogram;
use rayos_base::offenders::client_prefix;
use rayos_base::oneshot::Sender;
use rayos_base::sorted::SortedMap;
use rayos_base::span::{OpenSpan, SpanRecorder, TraceContext};
use rayos_base::time::Instant;
use rayos_redis::clients::{ClientId, RedisClients};
use rayos_redis::session::{
    BatchFailure, RedisSession, SessionAction, SessionContext, UNAUTHENTICATED_BYTES_MAX,
};
use rayos_socket::stream::{StreamId, StreamState, Streams};

pub(crate) const REDIS_PORT: u16 = 6379;
/// Connections to this port are accepted from `REDIS_PORT` once their handshake is done.
pub(crate) const REDIS_TLS_PORT: u16 = 6380;
/// The maximum number of connections accepted per step, so that new ones cannot starve established ones.
const ACCEPTS_PER_STEP: usize = 256;
/// The maximum number of unauthenticated connections; it is lower on small machines. A client whose first bytes already
/// hold the password is never counted.
const UNAUTHENTICATED_MAX: usize = 256;

/// The state needed to serve clients.
pub(super) struct ServeContext<'a> {
    pub node: &'a SessionContext<'a>,
    pub clients: &'a mut RedisClients,
    /// `None` while the log is being replayed.
    pub queues: Option<RequestQueues<'a>>,
    pub spans: &'a mut SpanRecorder,
}

pub(super) struct RequestQueues<'a> {
    pub reads: &'a mut ReadQueue,
    pub writes: &'a mut WriteQueue,
    pub sharding: &'a mut Sharding,
}

#[derive(Default)]
pub(super) struct RedisServer {
    connections: BTreeMap<ClientId, Box<Connection>>,
    /// The clients that are ready to run. Each appears at most once.
    ready: VecDeque<ClientId>,
    /// Whether the last step may have left some connections waiting to be accepted.
    has_accept_backlog: bool,
    timers: BTreeSet<(Instant, ClientId)>,
    /// The source address and login deadline of each unauthenticated connection.
    unauthenticated: SortedMap<ClientId, (IpAddr, Instant)>,
    local_commands: u64,
    /// Whether clients may be waiting in the queues of a store. They must be closed when that store is gone.
    pub has_used_queues: bool,
    /// Time from parsing a command to executing it.
    pub latency: Histogram,
    /// The latest error of a request that waited in vain, until the store's health takes it.
    pub fault: Option<BatchFailure>,
}

struct Connection {
    link: Link,
    session: RedisSession,
    is_ready: bool,
    /// Span of the request that is waiting for the log or the leader.
    pending: Option<OpenSpan>,
    /// Parent trace context of a local command.
    cause: Option<TraceContext>,
    /// The user of a local command, if they have a quota.
    user: Option<String>,
    deadline: Option<Instant>,
}

enum Link {
    Stream(StreamId),
    /// A local command: its unread input, and the sender for its reply.
    Local(Vec<u8>, Sender<Vec<u8>>),
}

/// Derives a connection's client ID, which is unique until the node restarts. As in Redis, it is never 0.
const fn id_of(stream: StreamId) -> ClientId {
    1 + ((stream.generation() as u64) << 20 | stream.slot() as u64)
}

/// The first client ID for local commands. It is higher than the ID of any connection.
const FIRST_LOCAL_ID: ClientId = 1 << 60;

impl RedisServer {
    pub(super) fn has_connections(&self) -> bool {
        !self.connections.is_empty()
    }

    /// Accepts new connections, and wakes the clients that have a stream event or an expired timer. If `denied` is set,
    /// new connections are rejected with that error.
    pub(super) fn poll_events(
        &mut self,
        now: Instant,
        denied: Option<&str>,
        streams: &mut dyn Streams,
        clients: &mut RedisClients,
    ) {
        self.has_accept_backlog = true;
        for _ in 0..ACCEPTS_PER_STEP {
            let Some(stream) = streams.accept(REDIS_PORT) else {
                self.has_accept_backlog = false;
                break;
            };
            if let Some(reason) = denied {
                streams.write(stream, reason.as_bytes());
                streams.finish(stream);
                streams.release(stream);
            } else {
                let peer = streams.remote(stream);
                let peer = peer.map(|peer| SocketAddr::new(peer.address, peer.port));
                self.add_connection(id_of(stream), peer, Link::Stream(stream), None, clients);
                if let Some(info) = clients.connections.get_mut(&id_of(stream)) {
                    info.local = streams.local(stream).map(|it| (it.address, it.port).into());
                }
            }
        }

        while let Some(stream) = streams.next_event() {
            self.wake(id_of(stream));
        }

        while let Some(&(at, id)) = self.timers.first()
            && at <= now
        {
            self.timers.pop_first();
            self.wake(id);
        }
    }

    /// Executes one local command; the reply is what a Redis client would get.
    pub(super) fn execute_local(
        &mut self,
        request: Vec<u8>,
        user: Option<String>,
        cause: Option<TraceContext>,
        reply: Sender<Vec<u8>>,
        clients: &mut RedisClients,
    ) {
        self.local_commands += 1;
        let id = FIRST_LOCAL_ID + self.local_commands;
        self.add_connection(id, None, Link::Local(request, reply), cause, clients);
        if let Some(connection) = self.connections.get_mut(&id) {
            connection.user = user;
        }
        // Clients must not see or kill local commands.
        clients.connections.remove(&id);
    }

    fn add_connection(
        &mut self,
        id: ClientId,
        peer: Option<SocketAddr>,
        link: Link,
        cause: Option<TraceContext>,
        clients: &mut RedisClients,
    ) {
        let mut session = RedisSession::new(id, clients);
        session.peer = peer;
        // Shell users are already authenticated.
        session.is_authenticated = matches!(link, Link::Local(..));
        let connection = Connection {
            link,
            session,
            is_ready: false,
            pending: None,
            cause,
            user: None,
            deadline: None,
        };
        self.connections.insert(id, Box::new(connection));
        self.wake(id);
    }

    pub(super) fn wake(&mut self, id: ClientId) {
        if let Some(connection) = self.connections.get_mut(&id)
            && !connection.is_ready
        {
            connection.is_ready = true;
            self.ready.push_back(id);
        }
    }

    /// Ends the connections of users whose password or rights have changed.
    pub(super) fn drop_revoked(&mut self, clients: &mut RedisClients) {
        let mut revoked = Vec::new();
        for (id, connection) in &mut self.connections {
            if connection.session.maybe_revoke(clients) {
                revoked.push(*id);
            }
        }
        for id in revoked {
            self.wake(id);
        }
    }

    pub(super) fn has_pending_work(&self) -> bool {
        self.has_accept_backlog || !self.ready.is_empty()
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.timers.first().map(|(at, _)| *at)
    }

    /// Runs the ready clients until the work slice is used up.
    pub(super) fn step(&mut self, streams: &mut dyn Streams, serving: &mut ServeContext<'_>) {
        self.has_used_queues |= serving.queues.is_some();
        self.advance_script_gate(serving);

        let slice_end = serving.clients.work_slice_end();
        for _ in 0..self.ready.len() {
            let id = invariant!(some self.ready.pop_front(), "only this loop takes clients");
            let Some(connection) = self.connections.get_mut(&id) else {
                continue;
            };
            connection.is_ready = false;
            let is_finished = connection.advance(id, streams, serving, slice_end);

            let deadline = connection.session.next_deadline();
            if connection.deadline != deadline {
                if let Some(at) = connection.deadline {
                    self.timers.remove(&(at, id));
                }
                if let Some(at) = deadline {
                    self.timers.insert((at, id));
                }
                connection.deadline = deadline;
            }

            let source = connection.session.peer.map(|peer| client_prefix(peer.ip()));
            match source.zip(connection.session.auth_deadline()) {
                Some(entry) => self.unauthenticated.insert(id, entry),
                None => self.unauthenticated.remove(&id),
            };

            let closing = if is_finished {
                Some(id)
            } else {
                self.evict(serving.clients)
            };
            if let Some(id) = closing {
                if let Some(queues) = &mut serving.queues
                    && let Some(shards) = &mut queues.sharding.shards
                {
                    shards.on_client_disconnected(id);
                }
                let now = serving.node.now;
                self.close(now, id, streams, serving.clients, serving.spans);
            }

            if !serving.clients.signals.is_empty() {
                self.deliver_events(serving.clients);
            }
            if serving.clients.work >= slice_end {
                self.wake(id);
                break;
            }
        }

        // A client that has stopped waiting wakes the next.
        self.deliver_events(serving.clients);
    }

    fn advance_script_gate(&mut self, serving: &mut ServeContext<'_>) {
        let is_pending = |id| {
            let connection = self.connections.get(&id);
            connection.is_some_and(|it| it.pending.is_some())
        };
        let gate = &mut serving.clients.script_gate;
        for id in gate.advance(serving.node.now, is_pending) {
            self.wake(id);
        }
    }

    /// Picks a connection to evict if too many are unauthenticated. It is the oldest one from the address that has the
    /// most unauthenticated connections.
    fn evict(&self, clients: &mut RedisClients) -> Option<ClientId> {
        let slots = clients.buffers.capacity_bytes / 4 / UNAUTHENTICATED_BYTES_MAX;
        if self.unauthenticated.len() <= slots.clamp(16, UNAUTHENTICATED_MAX) {
            return None;
        }
        clients.counters.dropped += 1;
        let mut counts = SortedMap::<IpAddr, usize>::new();
        for (source, _) in self.unauthenticated.values() {
            *counts.entry(*source).or_default() += 1;
        }
        let all = self.unauthenticated.iter();
        all.max_by_key(|(_, (source, deadline))| (counts.get(source), Reverse(*deadline)))
            .map(|(id, _)| *id)
    }

    fn close(
        &mut self,
        now: Instant,
        id: ClientId,
        streams: &mut dyn Streams,
        clients: &mut RedisClients,
        spans: &mut SpanRecorder,
    ) {
        let Some(connection) = self.connections.remove(&id) else {
            return;
        };
        self.unauthenticated.remove(&id);
        if let Some(at) = connection.deadline {
            self.timers.remove(&(at, id));
        }
        if let Some(open) = connection.pending {
            spans.fail(now, open, format_args!("the client has gone"));
        }
        if let Link::Stream(stream) = connection.link {
            streams.finish(stream);
            streams.release(stream);
        }
        connection.session.close(clients);
    }

    pub(super) fn close_all(
        &mut self,
        now: Instant,
        streams: &mut dyn Streams,
        clients: &mut RedisClients,
        spans: &mut SpanRecorder,
    ) {
        while let Some((id, _)) = self.connections.first_key_value() {
            self.close(now, *id, streams, clients, spans);
        }
        // No `step` follows that would take them, so the node would never sleep again.
        self.ready.clear();
        self.has_used_queues = false;
    }

    /// Delivers published messages, and wakes blocked clients.
    pub(super) fn deliver_events(&mut self, clients: &mut RedisClients) {
        clients.deliver_events(&mut |client, event| {
            if let Some(session) = self.session(client) {
                session.on_event(event);
                self.wake(client);
            }
        });
    }

    pub(super) fn session(&mut self, id: ClientId) -> Option<&mut RedisSession> {
        Some(&mut self.connections.get_mut(&id)?.session)
    }

    /// Completes a client's pending request with `respond`, and wakes the client.
    pub(super) fn complete(
        &mut self,
        now: Instant,
        id: ClientId,
        spans: &mut SpanRecorder,
        respond: impl FnOnce(&mut RedisSession),
    ) {
        if let Some(connection) = self.connections.get_mut(&id) {
            if let Some(open) = connection.pending.take() {
                self.latency.add(now.since(open.started_at()));
                spans.end(now, open);
            }
            respond(&mut connection.session);
            self.wake(id);
        }
    }

    /// Fails a client's pending request, and wakes the client.
    pub(super) fn fail(
        &mut self,
        now: Instant,
        id: ClientId,
        spans: &mut SpanRecorder,
        failure: BatchFailure,
    ) {
        // Clients can cause the errors that come at once, and can keep keys busy.
        let pending = self.connections.get(&id).and_then(|it| it.pending.as_ref());
        let has_waited = pending.is_none_or(|it| now.since(it.started_at()) >= TIMEOUT);
        if has_waited && !matches!(failure, BatchFailure::Busy | BatchFailure::Loading) {
            self.fault = Some(failure);
        }
        if let Some(connection) = self.connections.get_mut(&id) {
            if let Some(open) = connection.pending.take() {
                self.latency.add(now.since(open.started_at()));
                spans.fail(now, open, format_args!("{}", failure.text()));
            }
            connection.session.fail_batch(failure);
            self.wake(id);
        }
    }
}

impl Connection {
    /// Runs until the client would block or the slice ends. Returns whether the connection is finished.
    fn advance(
        &mut self,
        id: ClientId,
        streams: &mut dyn Streams,
        serving: &mut ServeContext<'_>,
        slice_end: usize,
    ) -> bool {
        loop {
            let taken = self.read(streams, serving);
            let refusal = self.submit(id, serving).err();
            if let Some(failure) = refusal {
                self.session.fail_batch(failure);
            }
            let sent = self.write(streams);
            if taken == 0 && sent == 0 && refusal.is_none() {
                return self.is_finished(streams);
            }
            if serving.clients.work >= slice_end {
                return false;
            }
        }
    }

    /// Queues the session's batch, if one is ready.
    fn submit(&mut self, id: ClientId, serving: &mut ServeContext<'_>) -> Result<(), BatchFailure> {
        let Some(queues) = &mut serving.queues else {
            return match self.session.take_action() {
                Some(_) => Err(BatchFailure::Loading),
                None => Ok(()),
            };
        };

        let now = serving.node.now;
        let (command, count) = self.session.batch_summary();
        let gate = &mut serving.clients.script_gate;
        if !gate.admits(id, || self.session.script_account()) {
            // The gate wakes the client when it is its turn.
            return Ok(());
        }

        if let Some(mut request) = self
            .session
            .take_routed_batch(serving.node, serving.clients)
        {
            self.pending = Some(serving.spans.begin_child_or_root(now, command, self.cause));
            request.user = request.user.or_else(|| self.user.clone());
            queues.sharding.get_or_start().submit(id, request);
            return Ok(());
        }

        let account = self.session.buffer_account();
        let Some(action) = self.session.take_action() else {
            return Ok(());
        };

        let open = serving.spans.begin_child_or_root(now, command, self.cause);
        serving.spans.set_attribute(&open, "commands", count as u64);
        match action {
            SessionAction::Read => queues.reads.add(id),
            SessionAction::Write(entry) => {
                let cause = Some(open.context());
                if let Err(failure) = queues.writes.add_for(account, now, id, entry, cause) {
                    serving
                        .spans
                        .fail(now, open, format_args!("{}", failure.text()));
                    return Err(failure);
                }
                if self.session.is_in_blocking_command() {
                    queues.writes.mark_as_pop();
                }
            }
        }
        self.pending = Some(open);
        Ok(())
    }

    fn read(&mut self, streams: &mut dyn Streams, serving: &mut ServeContext<'_>) -> usize {
        let session = &mut self.session;
        match &mut self.link {
            Link::Stream(stream) => {
                session.close_if_abandoned(|| streams.state(*stream) != StreamState::Open);
                let input = streams.readable(*stream);
                let taken = session.step(input, serving.node, serving.clients);
                streams.consume(*stream, taken);
                taken
            }
            Link::Local(request, _) => {
                let taken = session.step(request, serving.node, serving.clients);
                request.drain(..taken);
                taken
            }
        }
    }

    fn write(&mut self, streams: &mut dyn Streams) -> usize {
        let output = self.session.output();
        let sent = match &self.link {
            Link::Stream(stream) if !output.is_empty() => streams.write(*stream, output),
            _ => 0,
        };
        self.session.on_sent(sent);
        sent
    }

    fn is_finished(&mut self, streams: &dyn Streams) -> bool {
        let output = self.session.output();
        match &self.link {
            Link::Stream(stream) => match streams.state(*stream) {
                StreamState::Closed => true,
                _ if self.session.is_closing() => output.is_empty(),
                // A half-closed connection still gets its outstanding replies.
                StreamState::Ended => {
                    self.pending.is_none()
                        && !self.session.has_script_ready()
                        && output.is_empty()
                        && streams.readable(*stream).is_empty()
                }
                StreamState::Connecting | StreamState::Open => false,
            },
            Link::Local(_, reply) => {
                if self.pending.is_none() && !output.is_empty() {
                    reply.send_replace(output.to_vec());
                    return true;
                }
                reply.is_closed()
            }
        }
    }
}
