//! Moves bytes between TCP and the tasks that answer S3 requests.
//!
//! A request needs a slot, which stands for its buffers, and waits in a queue until its access key may have one. The
//! server never stops accepting because of that queue, so no client waits behind the requests of another key.
//!
//! - A key may hold three quarters of the slots that the others do not use.
//! - A full queue refuses the newest request of the key that has the most in it.
//! - A connection without a valid signature stays only while it makes progress or no other client needs its place.

use super::AccessKey;
use super::exchange::S3Exchange;
use super::xml::XmlWriter;
use crate::S3_QUEUED_MAX;
use crate::chunk::CHUNK_BYTES;
use crate::node::ObjectNode;
use alloc::format;
use alloc::rc::Rc;
use alloc::vec::Vec;
use core::cell::{Ref, RefCell};
use core::cmp::Reverse;
use rayos_base::metric::Usage;
use rayos_base::oneshot::Receiver;
use rayos_base::sorted::{SortedMap, SortedSet};
use rayos_base::time::{Duration, Instant};
use rayos_socket::fairness::ClientKey;
use rayos_socket::stream::{StreamId, StreamState, Streams};

pub const PORT: u16 = 9000;
/// The TLS layer hands the connections of this port to the listener of `PORT`.
pub const TLS_PORT: u16 = 9443;
/// Heap memory that one request may need.
pub(super) const REQUEST_BYTES: usize = 6 * CHUNK_BYTES;
/// The spare heap that each place in the queue needs. A request with the longest head takes a third of it.
const QUEUED_BYTES: usize = CHUNK_BYTES;
/// A key may hold this many times the slots that are free.
const HELD_PER_FREE: usize = 3;
/// A request is refused when its key has got no further slot for this long.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);
/// A key that has had no slot for this long takes one from the key that has the most.
const PREEMPT_AFTER: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Default, PartialEq)]
pub(crate) enum Admission {
    /// The request has no valid signature yet, or was refused.
    #[default]
    Outside,
    Queued {
        slots: usize,
        /// When the request arrived, or its key last got a slot.
        since: Instant,
    },
    Admitted {
        slots: usize,
    },
}

#[derive(Default)]
pub(crate) struct S3Socket {
    pub input: Vec<u8>,
    /// The length that `input` should reach. No more is read from TCP beyond this length.
    pub wanted: usize,
    pub output: Vec<u8>,
    sent: usize,
    /// When a byte last moved in either direction.
    pub active_at: Instant,
    /// The input has reached its end.
    pub has_ended: bool,
    pub is_gone: bool,
    /// The task has processed all input and is waiting for the client.
    pub is_stalled: bool,
    /// The access key that made the first valid signature on this connection. It is charged for the slots.
    pub access_key: Rc<str>,
    pub admission: Admission,
    /// The key that has authorised the current request.
    pub signer: Option<Rc<AccessKey>>,
}

struct Connection {
    stream: StreamId,
    socket: Rc<RefCell<S3Socket>>,
    /// Receives the task's result: whether the connection can be reused.
    end: Receiver<bool>,
}

pub struct S3Server {
    requests_max: usize,
    connections: Vec<Connection>,
}

/// Answers every request with an error that clients retry. The node cannot serve any until it has loaded the catalog.
pub fn answer_loading(streams: &mut dyn Streams) {
    let mut xml = XmlWriter::new("Error");
    xml.add("Code", &"ServiceUnavailable")
        .add("Message", &"this node is loading its data; try again");
    let body = xml.finish();
    let response = format!(
        "HTTP/1.1 503 Service Unavailable\r\nContent-Type: application/xml\r\nContent-Length: {}\r\n\
        Retry-After: 1\r\nConnection: close\r\n\r\n{body}",
        body.len()
    );
    while let Some(stream) = streams.accept(PORT) {
        // Closing with unread input would reset the connection.
        while let count @ 1.. = streams.readable(stream).len() {
            streams.consume(stream, count);
        }
        streams.write(stream, response.as_bytes());
        streams.finish(stream);
        streams.release(stream);
    }
}

impl S3Socket {
    /// Moves bytes in both directions; returns whether the task needs polling.
    fn pump(&mut self, now: Instant, stream: StreamId, streams: &mut dyn Streams) -> bool {
        let before = self.progress();
        let sent = self.sent;
        while self.input.len() < self.wanted
            && let bytes @ [_, ..] = streams.readable(stream)
        {
            let space = self.wanted - self.input.len();
            let count = bytes.len().min(space);
            self.input.reserve_exact(space);
            self.input.extend_from_slice(&bytes[..count]);
            streams.consume(stream, count);
        }
        if !self.output.is_empty() {
            self.sent += streams.write(stream, &self.output[self.sent..]);
        }
        if self.sent == self.output.len() {
            self.output = Vec::new();
            self.sent = 0;
        }
        self.is_gone = streams.state(stream) == StreamState::Closed;
        self.has_ended =
            streams.state(stream) != StreamState::Open && streams.readable(stream).is_empty();
        let has_progress = before != self.progress();
        if has_progress || sent != self.sent {
            self.active_at = now;
        }
        self.is_stalled &= !has_progress;
        has_progress
    }

    fn progress(&self) -> (usize, usize, bool, bool) {
        let input = self.input.len();
        let output = self.output.len();
        (input, output, self.has_ended, self.is_gone)
    }

    pub(super) const fn is_admitted(&self) -> bool {
        matches!(self.admission, Admission::Admitted { .. })
    }

    pub(super) const fn is_queued(&self) -> bool {
        matches!(self.admission, Admission::Queued { .. })
    }

    const fn held_slots(&self) -> usize {
        match self.admission {
            Admission::Admitted { slots } => slots,
            _ => 0,
        }
    }

    const fn is_waiting_for_client(&self) -> bool {
        self.is_stalled || !self.output.is_empty()
    }
}

impl Connection {
    /// Aborts the connection. Its task ends at the next poll, as if the client had disconnected.
    fn abort(self, node: &ObjectNode, streams: &mut dyn Streams) {
        streams.abort(self.stream);
        streams.release(self.stream);
        let mut socket = self.socket.borrow_mut();
        socket.has_ended = true;
        socket.is_gone = true;
        node.tasks.notify();
    }
}

impl S3Server {
    pub const fn new(requests_max: usize) -> Self {
        Self {
            requests_max,
            connections: Vec::new(),
        }
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        let held: usize = self.sockets().map(|it| it.held_slots()).sum();
        visit(&Usage::of("S3_REQUESTS_MAX", self.requests_max).used(held as u64));
        let queued = self.sockets().filter(|it| it.is_queued()).count();
        visit(&usage!(S3_QUEUED_MAX, used: queued));
    }

    /// The sockets of all connections, oldest first.
    fn sockets(&self) -> impl Iterator<Item = Ref<'_, S3Socket>> {
        self.connections.iter().map(|it| it.socket.borrow())
    }

    /// Sums `amount` over the connections of each access key.
    fn sum_by_key(&self, amount: fn(&S3Socket) -> usize) -> SortedMap<Rc<str>, usize> {
        let mut sums = SortedMap::new();
        for socket in self.sockets() {
            *sums.entry(socket.access_key.clone()).or_default() += amount(&socket);
        }
        sums
    }

    /// Gives free slots to queued requests: first to the key that holds the fewest, and there to the oldest request.
    fn admit(&self, now: Instant, node: &ObjectNode, slots_max: usize) {
        loop {
            let held = self.sum_by_key(S3Socket::held_slots);
            let free = slots_max.saturating_sub(held.values().sum());

            let mut seen = SortedSet::new();
            let mut rank = |connection: &Connection| {
                let socket = connection.socket.borrow();
                let Admission::Queued { slots, .. } = socket.admission else {
                    return None;
                };
                // Small requests must not keep overtaking a large one.
                if !seen.insert(socket.access_key.clone()) {
                    return None;
                }
                let own = held[&socket.access_key];
                // Even the largest request can run if it is its key's only one.
                let extra = if own == 0 { 0 } else { slots - 1 };
                (own + extra < HELD_PER_FREE * free.saturating_sub(extra)).then_some(own)
            };

            let ranked = self
                .connections
                .iter()
                .filter_map(|it| Some((rank(it)?, it)));
            let Some((_, next)) = ranked.min_by_key(|it| it.0) else {
                return;
            };

            let key = next.socket.borrow().access_key.clone();
            for connection in &self.connections {
                let mut socket = connection.socket.borrow_mut();
                let Admission::Queued { slots, .. } = socket.admission else {
                    continue;
                };
                if connection.stream == next.stream {
                    socket.admission = Admission::Admitted { slots };
                } else if socket.access_key == key {
                    socket.admission = Admission::Queued { slots, since: now };
                }
            }
            node.tasks.notify();
        }
    }

    /// Frees a slot for a key that has waited in vain. The key with the most slots loses its quietest request.
    fn maybe_preempt(&mut self, now: Instant, node: &ObjectNode, streams: &mut dyn Streams) {
        let held = self.sum_by_key(|it| usize::from(it.is_admitted()));
        let is_starved = self.sockets().any(|socket| match socket.admission {
            Admission::Queued { since, .. } => {
                held[&socket.access_key] == 0 && now >= since + PREEMPT_AFTER
            }
            _ => false,
        });
        if !is_starved {
            return;
        }
        let candidates = self.sockets().enumerate().filter(|(_, it)| {
            it.is_admitted() && it.is_waiting_for_client() && held[&it.access_key] > 1
        });
        let victim = candidates.min_by_key(|(_, it)| (Reverse(held[&it.access_key]), it.active_at));
        if let Some(index) = victim.map(|it| it.0) {
            self.connections.remove(index).abort(node, streams);
        }
    }

    /// Refuses the requests that have waited too long, and those for which the queue has no room.
    fn trim_queue(&self, now: Instant, node: &ObjectNode, queued_max: usize) {
        let mut queued = self.sum_by_key(|it| usize::from(it.is_queued()));
        let mut total: usize = queued.values().sum();
        for connection in self.connections.iter().rev() {
            let mut socket = connection.socket.borrow_mut();
            let Admission::Queued { since, .. } = socket.admission else {
                continue;
            };
            let own = queued[&socket.access_key];
            let is_excess = total > queued_max && queued.values().all(|it| *it <= own);
            if is_excess || now >= since + QUEUE_TIMEOUT {
                socket.admission = Admission::Outside;
                queued.insert(socket.access_key.clone(), own - 1);
                total -= 1;
                node.tasks.notify();
            }
        }
    }

    /// Finds the address with the most connections that are neither queued nor admitted, and its oldest stalled one.
    fn eviction_candidate(&self, streams: &dyn Streams) -> Option<usize> {
        let mut outside = SortedMap::<_, Vec<usize>>::new();
        for (index, connection) in self.connections.iter().enumerate() {
            if connection.socket.borrow().admission == Admission::Outside {
                let remote = streams.remote(connection.stream);
                let client = remote.map(|it| ClientKey::of(it.address));
                outside.entry(client).or_default().push(index);
            }
        }
        let most = outside.values().map(Vec::len).max()?;
        let candidates = outside
            .into_values()
            .filter(|it| it.len() == most)
            .flatten();
        candidates
            .filter(|it| self.connections[*it].socket.borrow().is_stalled)
            .min()
    }

    pub fn step(
        &mut self,
        now: Instant,
        node: &ObjectNode,
        streams: &mut dyn Streams,
        spare_bytes: usize,
    ) {
        let is_revoked = |it: &mut Connection| {
            let signer = &it.socket.borrow().signer;
            signer
                .as_ref()
                .is_some_and(|key| node.state().access_keys.get(&key.name) != Some(key))
        };
        for connection in self.connections.extract_if(.., is_revoked) {
            connection.abort(node, streams);
        }

        self.connections.retain(|it| {
            let end = it.end.try_recv();
            match end {
                None => {
                    if it.socket.borrow_mut().pump(now, it.stream, streams) {
                        node.tasks.notify();
                    }
                }
                Some(Ok(true)) => streams.park(it.stream, PORT),
                Some(_) => {
                    streams.finish(it.stream);
                    streams.release(it.stream);
                }
            }
            end.is_none()
        });

        let slots = self.requests_max.min(spare_bytes / REQUEST_BYTES);
        if self.sockets().any(|it| it.is_queued()) {
            self.admit(now, node, slots);
            self.maybe_preempt(now, node, streams);
            self.trim_queue(now, node, S3_QUEUED_MAX.min(spare_bytes / QUEUED_BYTES));
        }
        self.accept(node, streams, slots);
    }

    /// Accepts connections until `outside_max` are neither queued nor admitted, and then in place of stalled ones.
    fn accept(&mut self, node: &ObjectNode, streams: &mut dyn Streams, outside_max: usize) {
        loop {
            let outside = self
                .sockets()
                .filter(|it| it.admission == Admission::Outside);
            let stalled = if outside.count() < outside_max {
                None
            } else if let Some(index) = self.eviction_candidate(streams) {
                Some(index)
            } else {
                return;
            };
            let Some(stream) = streams.accept(PORT) else {
                return;
            };
            if let Some(index) = stalled {
                self.connections.remove(index).abort(node, streams);
                node.state().counters.s3_evicted += 1;
            }
            streams.set_no_delay(stream);
            let socket = Rc::<RefCell<S3Socket>>::default();
            let own = socket.clone();
            let end = node.spawn(async move |node| S3Exchange::serve(node, own).await);
            self.connections.push(Connection {
                stream,
                socket,
                end,
            });
        }
    }
}
