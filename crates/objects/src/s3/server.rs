//! Moves bytes between TCP and the tasks that answer S3 requests.
//!
//! An unauthenticated client keeps its slot only while it makes progress or no other client needs it. One access key
//! gets at most three quarters of the slots.

use super::AccessKey;
use super::exchange::S3Exchange;
use super::xml::XmlWriter;
use crate::chunk::CHUNK_BYTES;
use crate::node::ObjectNode;
use alloc::format;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;
use core::cell::RefCell;
use rayos_base::metric::Usage;
use rayos_base::oneshot::Receiver;
use rayos_base::time::Instant;
use rayos_socket::stream::{StreamId, StreamState, Streams};

pub const PORT: u16 = 9000;
/// The TLS layer hands the connections of this port to the listener of `PORT`.
pub const TLS_PORT: u16 = 9443;
/// Heap memory that one request may need.
const REQUEST_BYTES: usize = 6 * CHUNK_BYTES;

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
    /// The access key that made the first valid signature on this connection.
    pub access_key: Option<String>,
    /// Whether the connection counts towards the quota of `access_key`.
    pub is_admitted: bool,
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
        let (before, sent) = (self.progress(), self.sent);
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
            (self.output, self.sent) = (Vec::new(), 0);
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
        let (input, output) = (self.input.len(), self.output.len());
        (input, output, self.has_ended, self.is_gone)
    }

    fn is_evictable(&self) -> bool {
        self.is_stalled && !self.is_admitted
    }
}

impl Connection {
    /// Aborts the connection. Its task ends at the next poll, as if the client had disconnected.
    fn abort(self, node: &ObjectNode, streams: &mut dyn Streams) {
        streams.abort(self.stream);
        streams.release(self.stream);
        let mut socket = self.socket.borrow_mut();
        (socket.has_ended, socket.is_gone) = (true, true);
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

    pub const fn usage(&self) -> Usage {
        Usage::of("S3_REQUESTS_MAX", self.requests_max).used(self.connections.len() as u64)
    }

    /// Admits authenticated connections, oldest first, up to `quota` per access key.
    fn admit(&self, node: &ObjectNode, quota: usize) {
        let sockets = || self.connections.iter().map(|it| &it.socket);
        let is_waiting = |it: &S3Socket| it.access_key.is_some() && !it.is_admitted;
        for socket in sockets().filter(|it| is_waiting(&it.borrow())) {
            let shares_quota =
                |it: &S3Socket| it.is_admitted && it.access_key == socket.borrow().access_key;
            if sockets().filter(|it| shares_quota(&it.borrow())).count() < quota {
                socket.borrow_mut().is_admitted = true;
                node.tasks.notify();
            }
        }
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
        self.admit(node, (slots * 3 / 4).max(1));
        loop {
            let is_full = self.connections.len() >= slots;
            let mut sockets = self.connections.iter().map(|it| it.socket.borrow());
            let stalled = sockets.position(|it| is_full && it.is_evictable());
            if is_full && stalled.is_none() {
                return;
            }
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
