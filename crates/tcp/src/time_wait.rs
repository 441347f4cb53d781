//! The TIME-WAIT table, which handles late segments of closed connections.
//!
//! RFC 9293, section 3.6.1; RFC 7323; RFC 1337. Invariant: the oldest entry is first; a full table drops it early.

use crate::flow::Flow;
use crate::header::{Header, Timestamps, flags};
use crate::sequence::Sequence;
use alloc::boxed::Box;
use rayos_base::limits::TCP_TIME_WAIT_MAX;
use rayos_base::metric::Usage;
use rayos_base::time::{Duration, Instant};

/// Twice the maximum segment lifetime, taken as 30 s.
const WAIT: Duration = Duration::from_secs(60);
const NONE: u16 = u16::MAX;

/// The state needed to reply for a closed connection.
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
                value: crate::context::clock_at(now, offset),
                echo: recent,
            }),
            ..Header::default()
        }
    }
}

#[derive(Clone, Copy)]
struct Slot {
    entry: Option<TimeWait>,
    previous: u16,
    next: u16,
}

/// A fixed table with entries linked in order of expiry, and a free list.
pub(crate) struct TimeWaitTable {
    slots: Box<[Slot]>,
    oldest: u16,
    newest: u16,
    free: u16,
    count: usize,
    high_water: usize,
}

impl TimeWaitTable {
    pub(crate) fn new() -> Self {
        let slots = (0..TCP_TIME_WAIT_MAX).map(|index| Slot {
            entry: None,
            previous: NONE,
            next: match index + 1 < TCP_TIME_WAIT_MAX {
                true => index as u16 + 1,
                false => NONE,
            },
        });
        Self {
            slots: slots.collect(),
            oldest: NONE,
            newest: NONE,
            free: 0,
            count: 0,
            high_water: 0,
        }
    }

    pub(crate) fn get(&self, index: u16) -> Option<&TimeWait> {
        self.slots.get(usize::from(index))?.entry.as_ref()
    }

    /// The oldest entry, if the table is full.
    pub(crate) fn eviction_candidate(&self) -> Option<u16> {
        (self.free == NONE).then_some(self.oldest)
    }

    /// The oldest entry, if it has expired.
    pub(crate) fn due(&self, now: Instant) -> Option<u16> {
        let until = self.next_deadline()?;
        (until <= now).then_some(self.oldest)
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        Some(self.get(self.oldest)?.until)
    }

    /// Returns `None` if the table is full.
    pub(crate) fn insert(&mut self, now: Instant, entry: TimeWait) -> Option<u16> {
        let index = self.free;
        let slot = self.slots.get_mut(usize::from(index))?;
        self.free = slot.next;
        slot.entry = Some(TimeWait {
            until: now + WAIT,
            ..entry
        });
        self.link(index);
        self.count += 1;
        self.high_water = self.high_water.max(self.count);
        Some(index)
    }

    pub(crate) fn remove(&mut self, index: u16) -> Option<TimeWait> {
        let entry = self.slots.get_mut(usize::from(index))?.entry.take()?;
        self.unlink(index);
        self.slots[usize::from(index)].next = self.free;
        self.free = index;
        self.count -= 1;
        Some(entry)
    }

    /// Restarts the timer after a retransmitted FIN.
    pub(crate) fn restart(&mut self, now: Instant, index: u16) {
        if let Some(slot) = self.slots.get_mut(usize::from(index))
            && let Some(entry) = &mut slot.entry
        {
            entry.until = now + WAIT;
            self.unlink(index);
            self.link(index);
        }
    }

    pub(crate) const fn count(&self) -> usize {
        self.count
    }

    pub(crate) fn usage(&self) -> Usage {
        usage!(TCP_TIME_WAIT_MAX, used: self.count(), high_water: self.high_water).ring()
    }

    fn link(&mut self, index: u16) {
        let newest = core::mem::replace(&mut self.newest, index);
        let slot = &mut self.slots[usize::from(index)];
        (slot.previous, slot.next) = (newest, NONE);
        match self.slots.get_mut(usize::from(newest)) {
            Some(previous) => previous.next = index,
            None => self.oldest = index,
        }
    }

    fn unlink(&mut self, index: u16) {
        let Slot { previous, next, .. } = self.slots[usize::from(index)];
        match self.slots.get_mut(usize::from(previous)) {
            Some(slot) => slot.next = next,
            None => self.oldest = next,
        }
        match self.slots.get_mut(usize::from(next)) {
            Some(slot) => slot.previous = previous,
            None => self.newest = previous,
        }
    }
}
