//! The streams of a connection, with their flow control (RFC 9000, 2 to 4).
//!
//! Each stream's window is reserved when it is offered. So the connection needs no window of its own, and a stream that
//! nobody reads holds up no other.
//! Invariant: `charged` is what the streams have taken from the account.

mod frames;

use super::Shared;
use super::buffers::{Inbox, Outbox};
use super::space::Control;
use crate::http2::memory::{Account, Purpose};
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};

/// Of windows and send buffers, which double while they are the bottleneck.
pub const BUFFER_FIRST: usize = 16 * 1024;
const BUFFER_LARGEST: usize = 1 << 20;
/// The window of a stream with one direction; the connection pays for it.
pub const ONE_WAY_WINDOW: usize = 1024;
/// What the layer above may hold of a message while it arrives.
pub const READER_BYTES: usize = 32 * 1024;
const STREAM_BYTES: usize = 1024 + 2 * BUFFER_FIRST + READER_BYTES;

/// The bit of an id that says that a stream has one direction.
pub const ONE_WAY: u64 = 2;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Writing {
    Open,
    /// The end must be sent, is on its way, has arrived.
    Finishing,
    Finished,
    Delivered,
    /// With its code.
    Resetting(u64),
    Reset,
}

pub struct Stream {
    inbox: Inbox,
    window: usize,
    /// What the peer may send, what it has sent, and where it has said that it ends.
    limit: u64,
    highest: u64,
    size: Option<u64>,
    /// The code with which we have asked the peer to stop.
    stopped: Option<u64>,
    /// The peer has broken off what it sends.
    pub is_reset: bool,
    outbox: Outbox,
    capacity: usize,
    peer_limit: u64,
    writing: Writing,
    /// There was no memory for it; it must be released.
    pub is_refused: bool,
    charged: usize,
}

impl Stream {
    pub fn readable(&self) -> &[u8] {
        self.inbox.readable()
    }

    pub fn is_read_out(&self) -> bool {
        self.ends_after(0)
    }

    pub fn ends_after(&self, count: usize) -> bool {
        !self.is_reset && self.size == Some(self.inbox.read + count as u64)
    }

    /// Either side has broken off what we send.
    pub const fn is_cancelled(&self) -> bool {
        matches!(self.writing, Writing::Resetting(_) | Writing::Reset)
    }

    pub fn unconfirmed(&self) -> usize {
        self.outbox.unconfirmed()
    }

    pub fn room(&self) -> usize {
        match self.writing {
            Writing::Open => self.capacity.saturating_sub(self.unconfirmed()),
            _ => 0,
        }
    }

    fn is_delivered(&self) -> bool {
        self.writing == Writing::Reset
            || self.writing == Writing::Delivered && self.unconfirmed() == 0
    }
}

pub struct StreamTable {
    all: BTreeMap<u64, Box<Stream>>,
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
    pub controls: BTreeSet<Control>,
    /// Those of which the layer above has news.
    pub changed: BTreeSet<u64>,
    pub(super) account: Account,
    pub(super) charged: usize,
}

impl StreamTable {
    /// `allowed` says how many streams the peer may have open: with two directions, and with one.
    pub(super) fn new(is_client: bool, [both, one]: [u64; 2], account: Account) -> Self {
        Self {
            all: BTreeMap::new(),
            side: u64::from(!is_client),
            opened: [0; 4],
            allowed: if is_client {
                [0, both, 0, one]
            } else {
                [both, 0, one, 0]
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
    pub fn get(&self, id: u64) -> Option<&Stream> {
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
    pub fn open(&mut self, kind: u64, shared: &mut Shared) -> Option<u64> {
        let kind = (kind | self.side) as usize;
        (self.opened[kind] < self.allowed[kind]).then(|| self.add(kind, shared))
    }

    fn add(&mut self, kind: usize, shared: &mut Shared) -> u64 {
        let id = self.opened[kind] << 2 | kind as u64;
        self.opened[kind] += 1;
        let (is_own, is_one_way) = (id & 1 == self.side, id & ONE_WAY != 0);
        let is_refused = !is_one_way
            && !shared
                .memory
                .maybe_take(self.account, STREAM_BYTES, Purpose::Start);
        shared.counters.out_of_memory += u64::from(is_refused);
        let charged = if is_one_way || is_refused {
            0
        } else {
            STREAM_BYTES
        };
        let window = if is_one_way {
            ONE_WAY_WINDOW
        } else {
            BUFFER_FIRST
        };
        let stream = Stream {
            inbox: Inbox::default(),
            window,
            limit: window as u64,
            highest: 0,
            size: (is_one_way && is_own).then_some(0),
            stopped: None,
            is_reset: false,
            outbox: Outbox::default(),
            capacity: window,
            peer_limit: self.peer_windows[if is_one_way { 2 } else { usize::from(is_own) }],
            writing: if is_one_way && !is_own {
                Writing::Delivered
            } else {
                Writing::Open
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
    pub fn consume(&mut self, id: u64, count: usize, shared: &mut Shared) {
        let Some(stream) = self.all.get_mut(&id) else {
            return;
        };
        stream.inbox.consume(count);
        if stream.size.is_some() || stream.limit - stream.inbox.read > stream.window as u64 / 2 {
            return;
        }
        let more = stream.window;
        if id & ONE_WAY == 0
            && more < BUFFER_LARGEST
            && shared.memory.maybe_take(self.account, more, Purpose::Speed)
        {
            stream.window += more;
            stream.charged += more;
            self.charged += more;
        }
        stream.limit = stream.inbox.read + stream.window as u64;
        self.controls.insert(Control::Window(id));
    }

    /// Gives back the memory for reading a stream that is read out, except what the reader still holds.
    pub fn end_reading(&mut self, id: u64, held: usize, shared: &mut Shared) {
        if let Some(stream) = self.all.get_mut(&id) {
            let spare = (stream.window + READER_BYTES)
                .saturating_sub(held)
                .min(stream.charged);
            stream.inbox.discard();
            stream.charged -= spare;
            self.charged -= spare;
            shared.memory.give_back(self.account, spare);
        }
    }

    /// The caller has asked for `room`.
    pub fn write(&mut self, id: u64, bytes: &[u8]) {
        if let Some(stream) = self
            .all
            .get_mut(&id)
            .filter(|it| it.writing == Writing::Open)
        {
            stream.outbox.write(bytes);
            self.sendable.insert(id);
        }
    }

    pub fn finish(&mut self, id: u64) {
        if let Some(stream) = self
            .all
            .get_mut(&id)
            .filter(|it| it.writing == Writing::Open)
        {
            stream.writing = Writing::Finishing;
            self.sendable.insert(id);
        }
    }

    /// Reads no more, and breaks off what is not finished. The stream is gone once the peer knows.
    pub fn release(&mut self, id: u64, code: u64, shared: &mut Shared) {
        let Some(stream) = self.all.get_mut(&id) else {
            return;
        };
        stream.stopped = Some(code);
        stream.inbox.discard();
        if stream.size.is_none() {
            self.controls.insert(Control::Stop(id));
        }
        if stream.writing == Writing::Open {
            self.reset(id, code);
        }
        self.settle(id, shared);
    }

    fn reset(&mut self, id: u64, code: u64) {
        if let Some(stream) = self
            .all
            .get_mut(&id)
            .filter(|it| !it.is_delivered() && !it.is_cancelled())
        {
            stream.writing = Writing::Resetting(code);
            self.controls.insert(Control::Reset(id));
        }
    }

    /// After any change: tells the layer above, or forgets a stream that is over and allows the peer another.
    fn settle(&mut self, id: u64, shared: &mut Shared) {
        match self.all.get(&id) {
            Some(stream) if stream.stopped.is_none() => _ = self.changed.insert(id),
            Some(stream) if stream.size.is_some() && stream.is_delivered() => {
                self.charged -= stream.charged;
                shared.memory.give_back(self.account, stream.charged);
                self.all.remove(&id);
                self.sendable.remove(&id);
                for control in [Control::Window, Control::Reset, Control::Stop] {
                    self.controls.remove(&control(id));
                }
                // The layer above counts streams in 32 bits.
                let kind = id as usize & 3;
                if id & 1 != self.side && self.allowed[kind] < u64::from(u32::MAX) {
                    self.allowed[kind] += 1;
                    self.controls.insert(Control::MaxStreams(kind));
                }
            }
            _ => {}
        }
    }
}
