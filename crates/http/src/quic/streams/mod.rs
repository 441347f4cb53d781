//! The streams of a connection, with their flow control (RFC 9000, 2 to 4).
//!
//! Each stream's window is reserved when it is offered. So the connection needs no window of its own, and a stream that
//! nobody reads holds up no other.
//! Invariant: `charged` is what the streams have taken from the account.

mod frames;

use super::QuicShared;
use super::buffers::{QuicReceiveBuffer, QuicSendBuffer};
use super::space::ControlFrame;
use crate::http2::memory::{PeerAccount, ReservePurpose};
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};

/// Of windows and send buffers, which double while they are the bottleneck.
pub const BUFFER_INITIAL: usize = 16 * 1024;
const BUFFER_LARGEST: usize = 1 << 20;
/// The window of a stream with one direction; the connection pays for it.
pub const UNI_WINDOW: usize = 1024;
/// What the layer above may hold of a message while it arrives.
pub const READER_BYTES: usize = 32 * 1024;
const STREAM_BYTES: usize = 1024 + 2 * BUFFER_INITIAL + READER_BYTES;

/// The bit of an id that says that a stream has one direction.
pub const UNIDIRECTIONAL: u64 = 2;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum SendState {
    Open,
    /// The end must be sent, is on its way, has arrived.
    Finishing,
    Finished,
    Delivered,
    /// With its code.
    Resetting(u64),
    Reset,
}

pub struct QuicStream {
    receive_buffer: QuicReceiveBuffer,
    window: usize,
    /// What the peer may send, what it has sent, and where it has said that it ends.
    limit: u64,
    highest_received: u64,
    final_size: Option<u64>,
    /// The code with which we have asked the peer to stop.
    stopped: Option<u64>,
    /// The peer has broken off what it sends.
    pub is_reset: bool,
    send_buffer: QuicSendBuffer,
    capacity: usize,
    peer_limit: u64,
    send_state: SendState,
    /// There was no memory for it; it must be released.
    pub is_refused: bool,
    charged: usize,
}

impl QuicStream {
    pub fn readable(&self) -> &[u8] {
        self.receive_buffer.readable()
    }

    pub fn is_fully_read(&self) -> bool {
        self.ends_after(0)
    }

    pub fn ends_after(&self, count: usize) -> bool {
        !self.is_reset && self.final_size == Some(self.receive_buffer.read + count as u64)
    }

    /// Either side has broken off what we send.
    pub const fn is_cancelled(&self) -> bool {
        matches!(self.send_state, SendState::Resetting(_) | SendState::Reset)
    }

    pub fn unacknowledged(&self) -> usize {
        self.send_buffer.unacknowledged()
    }

    pub fn write_space(&self) -> usize {
        match self.send_state {
            SendState::Open => self.capacity.saturating_sub(self.unacknowledged()),
            _ => 0,
        }
    }

    fn is_delivered(&self) -> bool {
        self.send_state == SendState::Reset
            || self.send_state == SendState::Delivered && self.unacknowledged() == 0
    }
}

pub struct StreamTable {
    all: BTreeMap<u64, Box<QuicStream>>,
    /// The lowest bit of our own ids.
    side: u64,
    /// By the two lowest bits of ids: how many were opened, and how many may be.
    opened: [u64; 4],
    allowed: [u64; 4],
    peer_windows: [u64; 3],
    peer_limit: u64,
    sent_bytes: u64,
    /// Those that may have something to send; they take turns.
    sendable: BTreeSet<u64>,
    last_sent: u64,
    pub controls: BTreeSet<ControlFrame>,
    /// Those of which the layer above has news.
    pub changed: BTreeSet<u64>,
    pub(super) account: PeerAccount,
    pub(super) charged: usize,
}

impl StreamTable {
    /// `allowed` says how many streams the peer may have open: with two directions, and with one.
    pub(super) fn new(is_client: bool, [bidi, uni]: [u64; 2], account: PeerAccount) -> Self {
        Self {
            all: BTreeMap::new(),
            side: u64::from(!is_client),
            opened: [0; 4],
            allowed: if is_client {
                [0, bidi, 0, uni]
            } else {
                [bidi, 0, uni, 0]
            },
            peer_windows: [0; 3],
            peer_limit: 0,
            sent_bytes: 0,
            sendable: BTreeSet::new(),
            last_sent: 0,
            controls: BTreeSet::new(),
            changed: BTreeSet::new(),
            account,
            charged: 0,
        }
    }

    /// `None` once it is released.
    pub fn get(&self, id: u64) -> Option<&QuicStream> {
        self.all
            .get(&id)
            .map(|it| &**it)
            .filter(|it| it.stopped.is_none())
    }

    /// Have we opened one with two directions?
    pub const fn has_opened(&self) -> bool {
        self.opened[self.side as usize] > 0
    }

    /// `kind` is `ONE_WAY` or 0. `None` while the peer allows no more.
    pub fn open(&mut self, kind: u64, shared: &mut QuicShared) -> Option<u64> {
        let kind = (kind | self.side) as usize;
        (self.opened[kind] < self.allowed[kind]).then(|| self.add(kind, shared))
    }

    fn add(&mut self, kind: usize, shared: &mut QuicShared) -> u64 {
        let id = self.opened[kind] << 2 | kind as u64;
        self.opened[kind] += 1;
        let (is_own, is_uni) = (id & 1 == self.side, id & UNIDIRECTIONAL != 0);
        let is_refused = !is_uni
            && !shared
                .memory
                .try_reserve(self.account, STREAM_BYTES, ReservePurpose::Start);
        shared.counters.out_of_memory += u64::from(is_refused);
        let charged = if is_uni || is_refused {
            0
        } else {
            STREAM_BYTES
        };
        let window = if is_uni { UNI_WINDOW } else { BUFFER_INITIAL };
        let stream = QuicStream {
            receive_buffer: QuicReceiveBuffer::default(),
            window,
            limit: window as u64,
            highest_received: 0,
            final_size: (is_uni && is_own).then_some(0),
            stopped: None,
            is_reset: false,
            send_buffer: QuicSendBuffer::default(),
            capacity: window,
            peer_limit: self.peer_windows[if is_uni { 2 } else { usize::from(is_own) }],
            send_state: if is_uni && !is_own {
                SendState::Delivered
            } else {
                SendState::Open
            },
            is_refused,
            charged,
        };
        self.charged += charged;
        self.all.insert(id, Box::new(stream));
        self.changed.insert(id);
        id
    }

    /// Lets the peer send more once half of the window has been read.
    pub fn consume(&mut self, id: u64, count: usize, shared: &mut QuicShared) {
        let Some(stream) = self.all.get_mut(&id) else {
            return;
        };
        stream.receive_buffer.consume(count);
        if stream.final_size.is_some()
            || stream.limit - stream.receive_buffer.read > stream.window as u64 / 2
        {
            return;
        }
        let more = stream.window;
        if id & UNIDIRECTIONAL == 0
            && more < BUFFER_LARGEST
            && shared
                .memory
                .try_reserve(self.account, more, ReservePurpose::GrowWindow)
        {
            stream.window += more;
            stream.charged += more;
            self.charged += more;
        }
        stream.limit = stream.receive_buffer.read + stream.window as u64;
        self.controls.insert(ControlFrame::MaxStreamData(id));
    }

    /// Gives back the memory for reading a stream that is read out, except what the reader still holds.
    pub fn end_reading(&mut self, id: u64, held: usize, shared: &mut QuicShared) {
        if let Some(stream) = self.all.get_mut(&id) {
            let spare = (stream.window + READER_BYTES)
                .saturating_sub(held)
                .min(stream.charged);
            stream.receive_buffer.discard();
            stream.charged -= spare;
            self.charged -= spare;
            shared.memory.release(self.account, spare);
        }
    }

    /// The caller has asked for `room`.
    pub fn write(&mut self, id: u64, bytes: &[u8]) {
        if let Some(stream) = self
            .all
            .get_mut(&id)
            .filter(|it| it.send_state == SendState::Open)
        {
            stream.send_buffer.write(bytes);
            self.sendable.insert(id);
        }
    }

    pub fn finish(&mut self, id: u64) {
        if let Some(stream) = self
            .all
            .get_mut(&id)
            .filter(|it| it.send_state == SendState::Open)
        {
            stream.send_state = SendState::Finishing;
            self.sendable.insert(id);
        }
    }

    /// Reads no more, and breaks off what is not finished. The stream is gone once the peer knows.
    pub fn release(&mut self, id: u64, code: u64, shared: &mut QuicShared) {
        let Some(stream) = self.all.get_mut(&id) else {
            return;
        };
        stream.stopped = Some(code);
        stream.receive_buffer.discard();
        if stream.final_size.is_none() {
            self.controls.insert(ControlFrame::StopSending(id));
        }
        if stream.send_state == SendState::Open {
            self.reset(id, code);
        }
        self.on_change(id, shared);
    }

    fn reset(&mut self, id: u64, code: u64) {
        if let Some(stream) = self
            .all
            .get_mut(&id)
            .filter(|it| !it.is_delivered() && !it.is_cancelled())
        {
            stream.send_state = SendState::Resetting(code);
            self.controls.insert(ControlFrame::ResetStream(id));
        }
    }

    /// After any change: tells the layer above, or forgets a stream that is over and allows the peer another.
    fn on_change(&mut self, id: u64, shared: &mut QuicShared) {
        match self.all.get(&id) {
            Some(stream) if stream.stopped.is_none() => _ = self.changed.insert(id),
            Some(stream) if stream.final_size.is_some() && stream.is_delivered() => {
                self.charged -= stream.charged;
                shared.memory.release(self.account, stream.charged);
                self.all.remove(&id);
                self.sendable.remove(&id);
                for control in [
                    ControlFrame::MaxStreamData,
                    ControlFrame::ResetStream,
                    ControlFrame::StopSending,
                ] {
                    self.controls.remove(&control(id));
                }
                // The layer above counts streams in 32 bits.
                let kind = id as usize & 3;
                if id & 1 != self.side && self.allowed[kind] < u64::from(u32::MAX) {
                    self.allowed[kind] += 1;
                    self.controls.insert(ControlFrame::MaxStreams(kind));
                }
            }
            _ => {}
        }
    }
}
