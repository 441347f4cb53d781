//! Many streams of messages on one byte stream, each with its own window.
//!
//! An idle stream sends nothing. Only one side of a multiplexer opens streams.
//!
//! Limits: `MUX_STREAMS_MAX` streams. Each queue of a stream holds `WINDOW_BYTES` and one more message.
//! Invariant: all input is accepted at once, so a stream that nobody reads delays no other.

use alloc::collections::VecDeque;
use alloc::rc::Rc;
use alloc::vec::Vec;
use core::cell::{Cell, RefCell};
use rayos_base::heap::{RESERVE_BYTES, can_allocate};

/// The kind of a frame, the number of its stream, and the size of its message or credit.
const HEADER_BYTES: usize = 1 + 8 + 4;
const OPEN: u8 = 0;
const MESSAGE: u8 = 1;
const CREDIT: u8 = 2;
const CLOSE: u8 = 3;
const WINDOW_BYTES: usize = 64 << 10;
/// What a message takes of the window besides its bytes, so that short messages are limited too.
const MESSAGE_OVERHEAD_BYTES: usize = 64;
const MESSAGE_BYTES_MAX: usize = 1 << 20;
const MUX_STREAMS_MAX: usize = 4096;

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum MuxError {
    #[error("the stream has ended")]
    Closed,
    #[error("the node does not answer; see cluster peers")]
    Unreachable,
    #[error("too many streams are open; try again")]
    Full,
    #[error("the message is too long")]
    TooLong,
    #[error("the node has sent an invalid message; see whether it needs an update")]
    Protocol,
}

/// Set whenever an end of a stream does something that the other end may be waiting for.
pub type MuxActivity = Rc<Cell<bool>>;

#[derive(Default)]
struct MessageQueue {
    messages: VecDeque<Vec<u8>>,
    window_used: usize,
    end: Option<MuxError>,
}

const fn window_cost(message: &[u8]) -> usize {
    message.len() + MESSAGE_OVERHEAD_BYTES
}

/// One end of a stream. Dropping it closes the stream, after the messages that it has sent.
pub struct MuxStream {
    tx: Rc<RefCell<MessageQueue>>,
    rx: Rc<RefCell<MessageQueue>>,
    activity: MuxActivity,
}

impl MuxStream {
    pub fn pair(activity: &MuxActivity) -> (Self, Self) {
        let first = Self {
            tx: Rc::default(),
            rx: Rc::default(),
            activity: activity.clone(),
        };
        let second = Self {
            tx: first.rx.clone(),
            rx: first.tx.clone(),
            activity: activity.clone(),
        };
        (first, second)
    }

    /// While the heap is short, there is room for only one message.
    pub fn has_room(&self) -> bool {
        let used = self.tx.borrow().window_used;
        used == 0 || (used < WINDOW_BYTES && can_allocate(RESERVE_BYTES as usize))
    }

    /// Why the other end is gone, if it is. Its last messages may still be unread.
    pub fn end(&self) -> Option<MuxError> {
        self.rx.borrow().end
    }

    /// Queues a message. The caller waits for `has_room` first.
    pub fn send(&self, message: Vec<u8>) {
        if message.len() > MESSAGE_BYTES_MAX {
            self.rx.borrow_mut().end.get_or_insert(MuxError::TooLong);
            self.close(MuxError::TooLong);
        }
        if self.end().is_some() {
            return;
        }
        let mut queue = self.tx.borrow_mut();
        queue.window_used += window_cost(&message);
        queue.messages.push_back(message);
        self.activity.set(true);
    }

    /// Takes the next message. The end is reported only after the last one.
    pub fn receive(&self) -> Result<Option<Vec<u8>>, MuxError> {
        let mut queue = self.rx.borrow_mut();
        let Some(message) = queue.messages.pop_front() else {
            return queue.end.map_or(Ok(None), Err);
        };
        queue.window_used -= window_cost(&message);
        self.activity.set(true);
        Ok(Some(message))
    }

    pub fn close(&self, reason: MuxError) {
        self.tx.borrow_mut().end.get_or_insert(reason);
        self.activity.set(true);
    }
}

impl Drop for MuxStream {
    fn drop(&mut self) {
        self.close(MuxError::Closed);
    }
}

/// Stands in for the end of a stream that is on the other node.
struct Relay {
    number: u64,
    stream: MuxStream,
    /// The part of each direction's window for which no credit has been given yet.
    sent: usize,
    received: usize,
}

impl Relay {
    const fn new(number: u64, stream: MuxStream) -> Self {
        Self {
            number,
            stream,
            sent: 0,
            received: 0,
        }
    }

    /// Returns whether the stream stays open.
    fn transmit(&mut self, output: &mut Vec<u8>) -> bool {
        let consumed = self.received - self.stream.tx.borrow().window_used;
        if consumed >= WINDOW_BYTES / 2 {
            self.received -= consumed;
            push_header(output, CREDIT, self.number, consumed);
        }
        // The rest of a closed stream needs no credit, or a reader that has stalled would never learn of the end.
        let is_closed = self.stream.end().is_some();
        while (is_closed || self.sent < WINDOW_BYTES)
            && let Ok(Some(message)) = self.stream.receive()
        {
            self.sent += window_cost(&message);
            push_header(output, MESSAGE, self.number, message.len());
            output.extend(message);
        }
        if is_closed {
            push_header(output, CLOSE, self.number, 0);
        }
        !is_closed
    }
}

fn push_header(output: &mut Vec<u8>, kind: u8, number: u64, size: usize) {
    output.push(kind);
    output.extend(number.to_le_bytes());
    output.extend((size as u32).to_le_bytes());
}

pub struct Multiplexer {
    relays: VecDeque<Relay>,
    next_number: u64,
    /// The start of a frame.
    input: Vec<u8>,
    output: Vec<u8>,
    activity: MuxActivity,
}

impl Multiplexer {
    pub const fn new(activity: MuxActivity) -> Self {
        Self {
            relays: VecDeque::new(),
            next_number: 0,
            input: Vec::new(),
            output: Vec::new(),
            activity,
        }
    }

    /// Hands an end of a stream to the other node.
    pub fn open(&mut self, stream: MuxStream) {
        if self.relays.len() == MUX_STREAMS_MAX {
            return stream.close(MuxError::Full);
        }
        push_header(&mut self.output, OPEN, self.next_number, 0);
        self.relays.push_back(Relay::new(self.next_number, stream));
        self.next_number += 1;
    }

    pub fn is_idle(&self) -> bool {
        self.relays.is_empty() && self.output.is_empty()
    }

    /// Handles bytes from the other node, and adds the streams that it opens to `accepted`.
    pub fn receive(&mut self, bytes: &[u8], accepted: &mut Vec<MuxStream>) -> Result<(), MuxError> {
        let mut input = core::mem::take(&mut self.input);
        input.extend_from_slice(bytes);
        let mut start = 0;
        while let Some(size) = self.on_frame(&input[start..], accepted)? {
            start += size;
        }
        input.drain(..start);
        self.input = input;
        Ok(())
    }

    /// Returns the size of the first frame, or `None` if it is incomplete.
    fn on_frame(
        &mut self,
        input: &[u8],
        accepted: &mut Vec<MuxStream>,
    ) -> Result<Option<usize>, MuxError> {
        let Some((header, rest)) = input.split_first_chunk::<HEADER_BYTES>() else {
            return Ok(None);
        };
        let [kind, number @ .., size0, size1, size2, size3] = *header;
        let number = u64::from_le_bytes(number);
        let size = u32::from_le_bytes([size0, size1, size2, size3]) as usize;

        let is_full = self.relays.len() == MUX_STREAMS_MAX;
        // A stream is unknown if this side has closed it in the meantime.
        let relay = self.relays.iter_mut().find(|it| it.number == number);
        match (kind, relay) {
            (OPEN, None) if !is_full => {
                let (near, far) = MuxStream::pair(&self.activity);
                self.relays.push_back(Relay::new(number, far));
                accepted.push(near);
            }
            (MESSAGE, relay) if size <= MESSAGE_BYTES_MAX => {
                let Some(message) = rest.get(..size) else {
                    return Ok(None);
                };
                if let Some(relay) = relay {
                    // A window, and the queue of a sender that closes.
                    if relay.received > 2 * (WINDOW_BYTES + MESSAGE_BYTES_MAX) {
                        return Err(MuxError::Protocol);
                    }
                    relay.received += window_cost(message);
                    relay.stream.send(message.to_vec());
                }
                return Ok(Some(HEADER_BYTES + size));
            }
            (CREDIT, Some(relay)) => relay.sent = relay.sent.saturating_sub(size),
            (CREDIT, None) => {}
            (CLOSE, _) => self.relays.retain(|it| it.number != number),
            _ => return Err(MuxError::Protocol),
        }
        Ok(Some(HEADER_BYTES))
    }

    /// Passes output to `write`, which returns how much it has taken. The streams take turns.
    pub fn transmit(&mut self, write: &mut dyn FnMut(&[u8]) -> usize) {
        let mut turns = self.relays.len();
        loop {
            if !self.output.is_empty() {
                let count = write(&self.output);
                self.output.drain(..count);
            }
            if turns == 0 || !self.output.is_empty() {
                return;
            }
            turns -= 1;
            if let Some(mut relay) = self.relays.pop_front()
                && relay.transmit(&mut self.output)
            {
                self.relays.push_back(relay);
            }
        }
    }

    /// Ends all streams with an error.
    pub fn fail(&mut self, error: MuxError) {
        for relay in self.relays.drain(..) {
            relay.stream.close(error);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Moves all output in small pieces, and returns the new streams.
    fn deliver(from: &mut Multiplexer, to: &mut Multiplexer) -> Vec<MuxStream> {
        let mut accepted = Vec::new();
        from.transmit(&mut |bytes| {
            for piece in bytes.chunks(100) {
                to.receive(piece, &mut accepted).unwrap();
            }
            bytes.len()
        });
        accepted
    }

    fn connect(client: &mut Multiplexer, server: &mut Multiplexer) -> (MuxStream, MuxStream) {
        let (near, far) = MuxStream::pair(&client.activity);
        client.open(far);
        (near, deliver(client, server).remove(0))
    }

    fn multiplexers() -> [Multiplexer; 2] {
        core::array::from_fn(|_| Multiplexer::new(Rc::default()))
    }

    #[test]
    fn a_stream_that_nobody_reads_stops_its_writer_and_no_other() {
        let [client, server] = &mut multiplexers();
        let (stalled_reader, stalled_writer) = connect(client, server);
        let (reader, writer) = connect(client, server);
        let mut queued = 0;
        for round in 0..=u8::MAX {
            let message = vec![round; 4096];
            if stalled_writer.has_room() {
                stalled_writer.send(message.clone());
                queued += 1;
            }
            writer.send(message.clone());
            deliver(server, client);
            assert_eq!(reader.receive(), Ok(Some(message)));
            deliver(client, server);
        }
        assert_eq!(queued * 4096, 2 * WINDOW_BYTES);
        drop(stalled_writer);
        deliver(server, client);
        for round in 0..queued {
            assert_eq!(stalled_reader.receive(), Ok(Some(vec![round as u8; 4096])));
        }
        assert_eq!(stalled_reader.receive(), Err(MuxError::Closed));
    }

    #[test]
    fn idle_streams_send_nothing_and_end_with_the_error_of_their_connection() {
        let [client, server] = &mut multiplexers();
        let streams = Vec::from_iter((0..100).map(|_| connect(client, server)));
        client.activity.set(false);
        client.transmit(&mut |bytes| panic!("sent {bytes:?}"));
        assert!(!client.activity.get());
        client.fail(MuxError::Unreachable);
        for (stream, _) in streams {
            assert_eq!(stream.receive(), Err(MuxError::Unreachable));
        }
    }
}
