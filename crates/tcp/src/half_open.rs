//! Half-open connections: SYN received, final ACK outstanding.
//!
//! They use no buffers. While the table is full, SYNs are answered with cookies, so a SYN flood cannot lock clients
//! out.

use crate::flow::Flow;
use crate::header::{Header, Timestamps, flags};
use crate::limits::TCP_HALF_OPEN_MAX;
use crate::sequence::Sequence;
use crate::timers::Timers;
use alloc::boxed::Box;
use rayos_base::metric::Usage;
use rayos_base::time::{Duration, Instant};

/// SYN-ACK retransmissions before the entry is dropped: after 1, 2, 4, 8 and 16 s.
const RETRIES_MAX: u32 = 5;

#[derive(Clone, Copy, Debug)]
pub(crate) struct HalfOpen {
    pub flow: Flow,
    pub listener: u16,
    pub syn: Header,
    pub initial_sequence: Sequence,
    pub clock_offset: u32,
    /// The window advertised in the SYN-ACK, and the MTU of its route.
    pub window: u16,
    pub mtu: usize,
    /// When the SYN-ACK was last sent.
    pub sent: Instant,
    pub was_retransmitted: bool,
    pub is_due: bool,
    pub retries: u32,
}

impl HalfOpen {
    /// Builds the SYN-ACK with the options that the peer offered.
    pub(crate) fn syn_ack(&self, clock: u32, mss: u16) -> Header {
        Header {
            sequence: self.initial_sequence,
            acknowledgement: self.syn.sequence + 1,
            flags: flags::SYN | flags::ACK,
            window: self.window,
            mss: Some(mss),
            window_shift: self
                .syn
                .window_shift
                .map(|_| crate::connection::WINDOW_SHIFT),
            is_sack_permitted: self.syn.is_sack_permitted,
            timestamps: self.syn.timestamps.map(|theirs| Timestamps {
                value: clock,
                echo: theirs.value,
            }),
            ..Header::default()
        }
    }
}

pub(crate) struct HalfOpenTable {
    entries: Box<[Option<HalfOpen>]>,
    pub timers: Timers,
    count: usize,
    high_water: usize,
}

impl HalfOpenTable {
    pub(crate) fn new() -> Self {
        Self {
            entries: alloc::vec![None; TCP_HALF_OPEN_MAX].into_boxed_slice(),
            timers: Timers::new(TCP_HALF_OPEN_MAX),
            count: 0,
            high_water: 0,
        }
    }

    pub(crate) fn get(&self, index: u16) -> Option<&HalfOpen> {
        self.entries.get(usize::from(index))?.as_ref()
    }

    pub(crate) fn get_mut(&mut self, index: u16) -> Option<&mut HalfOpen> {
        self.entries.get_mut(usize::from(index))?.as_mut()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.count == self.entries.len()
    }

    pub(crate) fn insert(&mut self, half_open: HalfOpen) -> Option<u16> {
        let index = self.entries.iter().position(Option::is_none)?;
        self.entries[index] = Some(half_open);
        self.count += 1;
        self.high_water = self.high_water.max(self.count);
        Some(index as u16)
    }

    pub(crate) fn remove(&mut self, index: u16) -> Option<HalfOpen> {
        let entry = self.entries.get_mut(usize::from(index))?.take()?;
        self.count -= 1;
        self.timers.disarm(index);
        Some(entry)
    }

    /// Records that the SYN-ACK was sent and arms its retransmission timer.
    pub(crate) fn on_sent(&mut self, index: u16, now: Instant) {
        let Some(entry) = self.get_mut(index) else {
            return;
        };
        entry.is_due = false;
        entry.sent = now;
        let wait = Duration::from_secs(1).doubled(entry.retries.min(RETRIES_MAX));
        self.timers.arm(index, now + wait);
    }

    /// Marks the SYN-ACK for retransmission. Returns false if the retries are used up.
    pub(crate) fn on_deadline(&mut self, index: u16) -> bool {
        let Some(entry) = self.get_mut(index) else {
            return false;
        };
        entry.retries += 1;
        entry.was_retransmitted = true;
        entry.is_due = true;
        entry.retries <= RETRIES_MAX
    }

    /// Finds any entry that belongs to `listener`.
    pub(crate) fn find_by_listener(&self, listener: u16) -> Option<u16> {
        let mut entries = self.entries.iter();
        entries
            .position(|entry| entry.is_some_and(|entry| entry.listener == listener))
            .map(|index| index as u16)
    }

    pub(crate) const fn count(&self) -> usize {
        self.count
    }

    pub(crate) fn usage(&self) -> Usage {
        usage!(TCP_HALF_OPEN_MAX, used: self.count(), high_water: self.high_water).ring()
    }
}
