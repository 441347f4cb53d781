//! Moves bytes between TCP and the tasks that answer S3 requests.

use super::exchange::Exchange;
use crate::cluster::diststore::S3_REQUESTS_MAX;
use crate::cluster::diststore::chunk::CHUNK_BYTES;
use crate::cluster::diststore::node::Node;
use crate::net::stream::{StreamId, StreamState, Streams};
use crate::subsystem::Answer;
use alloc::rc::Rc;
use alloc::vec::Vec;
use core::cell::RefCell;

pub const PORT: u16 = 9000;
/// The heap that a request may need.
const REQUEST_BYTES: usize = 6 * CHUNK_BYTES;

#[derive(Default)]
pub struct Socket {
    pub input: Vec<u8>,
    /// So much of it is read from TCP.
    pub wanted: usize,
    pub output: Vec<u8>,
    sent: usize,
    /// No more input comes.
    pub has_ended: bool,
    pub is_gone: bool,
}

struct Connection {
    stream: StreamId,
    socket: Rc<RefCell<Socket>>,
    /// Whether the connection can be used again.
    end: Answer<bool>,
}

#[derive(Default)]
pub struct Server {
    connections: Vec<Connection>,
}

impl Socket {
    /// Says whether the task has something new.
    fn pump(&mut self, stream: StreamId, streams: &mut dyn Streams) -> bool {
        let before = (
            self.input.len(),
            self.output.len(),
            self.has_ended,
            self.is_gone,
        );
        while self.input.len() < self.wanted
            && let bytes @ [_, ..] = streams.readable(stream)
        {
            let room = self.wanted - self.input.len();
            let count = bytes.len().min(room);
            self.input.reserve_exact(room);
            self.input.extend_from_slice(&bytes[..count]);
            streams.consume(stream, count);
        }
        if !self.output.is_empty() {
            self.sent += streams.write(stream, &self.output[self.sent..]);
        }
        if self.sent == self.output.len() {
            (self.output, self.sent) = (Vec::new(), 0);
        }
        self.is_gone = streams.state(stream) == StreamState::Gone;
        self.has_ended =
            streams.state(stream) != StreamState::Open && streams.readable(stream).is_empty();
        before
            != (
                self.input.len(),
                self.output.len(),
                self.has_ended,
                self.is_gone,
            )
    }
}

impl Server {
    pub fn requests(&self) -> usize {
        self.connections.len()
    }

    pub fn step(&mut self, node: &Node, streams: &mut dyn Streams, spare_bytes: usize) {
        self.connections.retain(|it| {
            let end = it.end.take();
            match end {
                None => node.state().has_news |= it.socket.borrow_mut().pump(it.stream, streams),
                Some(Ok(true)) => streams.park(it.stream, PORT),
                Some(_) => {
                    streams.finish(it.stream);
                    streams.release(it.stream);
                }
            }
            end.is_none()
        });
        while self.connections.len() < S3_REQUESTS_MAX.min(spare_bytes / REQUEST_BYTES)
            && let Some(stream) = streams.accept(PORT)
        {
            streams.set_no_delay(stream);
            let socket = Rc::<RefCell<Socket>>::default();
            let own = socket.clone();
            let end = node.spawn(async move |node| Exchange::serve(node, own).await);
            self.connections.push(Connection {
                stream,
                socket,
                end,
            });
        }
    }
}
