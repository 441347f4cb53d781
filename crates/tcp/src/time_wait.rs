//! The TIME-WAIT table, which handles late segments of closed connections.
//!
//! See RFC 9293, section 3.6.1, RFC 7323 and RFC 1337. Invariant: the oldest entry comes first, and is dropped early if
//! the table is full.

use crate::header::{Header, Timestamps, flags};
use crate::limits::TCP_TIME_WAIT_MAX;
use crate::sequence::Sequence;
use crate::table::Flow;
use alloc::boxed::Box;
use alloc::vec::Vec;
use rayos_base::metric::Usage;
use rayos_base::time::{Duration, Instant};
use rayos_socket::lists::{LinkTable, List};

/// The duration of TIME-WAIT. It is twice the maximum segment lifetime, which is taken to be 30 s.
const WAIT: Duration = Duration::from_secs(60);

/// The state needed to answer late segments of a closed connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TimeWait {
    pub flow: Flow,
    pub hash: u32,
    pub next_send: Sequence,
    pub next_receive: Sequence,
    pub window: u16,
    /// Our clock offset and the peer's latest timestamp, if timestamps were in use.
    pub clock: Option<(u32, u32)>,
    pub until: Instant,
}

impl TimeWait {
    /// Whether this is a SYN that may reuse the endpoints (RFC 6191).
    pub(crate) fn allows_reuse(&self, header: &Header) -> bool {
        if header.flags & (flags::SYN | flags::ACK | flags::RST) != flags::SYN {
            return false;
        }
        match (self.clock, header.timestamps) {
            (Some((_, recent)), Some(timestamps)) if timestamps.value != recent => {
                Sequence::new(timestamps.value).is_after(Sequence::new(recent))
            }
            _ => header.sequence.is_after(self.next_receive),
        }
    }

    pub(crate) fn ack(&self, now: Instant) -> Header {
        Header {
            sequence: self.next_send,
            acknowledgement: self.next_receive,
            flags: flags::ACK,
            window: self.window,
            timestamps: self.clock.map(|(offset, recent)| Timestamps {
                value: crate::connection::clock_at(now, offset),
                echo: recent,
            }),
            ..Header::default()
        }
    }
}

/// A fixed table with entries linked in order of expiry, and a free list.
pub(crate) struct TimeWaitTable {
    slots: Box<[Option<TimeWait>]>,
    links: LinkTable,
    by_expiry: List,
    free: Vec<u16>,
    high_water: usize,
}

impl TimeWaitTable {
    pub(crate) fn new() -> Self {
        Self {
            slots: alloc::vec![None; TCP_TIME_WAIT_MAX].into_boxed_slice(),
            links: LinkTable::new(TCP_TIME_WAIT_MAX),
            by_expiry: List::EMPTY,
            free: (0..TCP_TIME_WAIT_MAX as u16).rev().collect(),
            high_water: 0,
        }
    }

    pub(crate) fn get(&self, index: u16) -> Option<&TimeWait> {
        self.slots.get(usize::from(index))?.as_ref()
    }

    /// The oldest entry, if the table is full.
    pub(crate) fn eviction_candidate(&self) -> Option<u16> {
        self.by_expiry.first().filter(|_| self.free.is_empty())
    }

    /// The oldest entry, if it has expired.
    pub(crate) fn due(&self, now: Instant) -> Option<u16> {
        let until = self.next_deadline()?;
        self.by_expiry.first().filter(|_| until <= now)
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        Some(self.get(self.by_expiry.first()?)?.until)
    }

    /// Adds an entry and returns its index, or `None` if the table is full.
    pub(crate) fn insert(&mut self, now: Instant, entry: TimeWait) -> Option<u16> {
        let index = self.free.pop()?;
        self.slots[usize::from(index)] = Some(TimeWait {
            until: now + WAIT,
            ..entry
        });
        self.links.append(&mut self.by_expiry, index);
        self.high_water = self.high_water.max(self.count());
        Some(index)
    }

    pub(crate) fn remove(&mut self, index: u16) -> Option<TimeWait> {
        let entry = self.slots.get_mut(usize::from(index))?.take()?;
        self.links.remove(&mut self.by_expiry, index);
        self.free.push(index);
        Some(entry)
    }

    /// Restarts the timer after a retransmitted FIN.
    pub(crate) fn restart(&mut self, now: Instant, index: u16) {
        if let Some(Some(entry)) = self.slots.get_mut(usize::from(index)) {
            entry.until = now + WAIT;
            self.links.move_to_back(&mut self.by_expiry, index);
        }
    }

    pub(crate) const fn count(&self) -> usize {
        self.by_expiry.count()
    }

    pub(crate) fn usage(&self) -> Usage {
        usage!(TCP_TIME_WAIT_MAX, used: self.count(), high_water: self.high_water).evicting()
    }
}
