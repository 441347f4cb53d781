//! All replicas of a node in one log, so that one flush serves all of them.
//!
//! A record of a further shard is the version 3, a kind, the seat (4 bytes) and a record of Raft. The log is needed from
//! the oldest record that any replica needs. When it is half full, that replica writes a snapshot. If it has applied
//! nothing new, it writes an image instead: a copy of all its records, which counts once it is complete.

use super::{Replica, Shards};
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use rayos_base::codec::{Reader, Unreadable, Writer};
use rayos_base::time::Instant;
use rayos_raft::{Raft, Record, Recovery};
use rayos_wal::{Durable, Lsn};

const VERSION: u8 = 3;
const PLAIN: u8 = 0;
/// The kind of an image's records, with two flags.
const IMAGE: u8 = 1;
const BEGINS: u8 = 2;
const ENDS: u8 = 4;
/// Above this, only the replica that can free the log may write: the rest is for its snapshot.
const TIGHT_PERCENT: u64 = 65;

pub struct SharedLog<'a> {
    pub append: &'a mut dyn FnMut(&[u8]) -> Option<Lsn>,
    pub durable: Durable,
    pub used_percent: u64,
}

impl SharedLog<'_> {
    fn write(&mut self, kind: u8, seat: u32, record: &[u8]) -> Option<Lsn> {
        if (kind, seat) == (PLAIN, 0) {
            return (self.append)(record);
        }
        let mut bytes = Vec::with_capacity(6 + record.len());
        Writer::new(&mut bytes, VERSION)
            .u8(kind)
            .u32(seat)
            .bytes(record);
        (self.append)(&bytes)
    }
}

/// What the log holds of each seat; that of the first shard is 0.
#[derive(Default)]
pub struct Recovered {
    pub(super) seats: BTreeMap<u32, Recovery>,
    images: BTreeMap<u32, (Lsn, Recovery)>,
    first_needs: Option<Lsn>,
}

impl Recovered {
    pub fn learn(&mut self, lsn: Lsn, record: &[u8]) -> Result<(), Unreadable> {
        let (kind, seat, record) = match Reader::new(record, VERSION) {
            Ok(mut reader) => (reader.u8()?, reader.u32()?, reader.rest()),
            Err(_) => (PLAIN, 0, record),
        };
        if kind == PLAIN {
            return self.seats.entry(seat).or_default().learn(lsn, record);
        }
        if kind & BEGINS != 0 {
            self.images.insert(seat, (lsn, Recovery::default()));
        }
        // An image whose beginning is gone was replaced by later records.
        if let Some((begin, mut image)) = self.images.remove(&seat) {
            image.learn(begin, record)?;
            match kind & ENDS {
                0 => drop(self.images.insert(seat, (begin, image))),
                _ => drop(self.seats.insert(seat, image)),
            }
        }
        Ok(())
    }

    /// Ends the reading, and takes out the first shard.
    pub fn take_first(&mut self) -> Recovery {
        let first = self.seats.remove(&0).unwrap_or_default();
        self.first_needs = Some(first.needed_from());
        self.images.clear();
        first
    }

    pub(super) fn first_needs(&self) -> Lsn {
        self.first_needs.unwrap_or(Lsn(0))
    }

    pub fn is_empty(&self) -> bool {
        self.seats.is_empty()
    }
}

/// What one replica needs of the log.
pub struct Keeping {
    needed_from: Lsn,
    /// What is left to write of an image, and its first and last record so far.
    image: VecDeque<Record>,
    written: Option<(Lsn, Lsn)>,
}

impl Keeping {
    pub const fn new(needed_from: Lsn) -> Self {
        Self {
            needed_from,
            image: VecDeque::new(),
            written: None,
        }
    }

    fn update(&mut self, raft: &Raft, durable: Durable) {
        let image = self
            .written
            .take_if(|(_, last)| self.image.is_empty() && durable.covers(*last));
        let newer = image.map(|(first, _)| first).max(raft.needed_from());
        self.needed_from = self.needed_from.max(newer.unwrap_or(Lsn(0)));
    }

    fn write_image(&mut self, seat: u32, log: &mut SharedLog<'_>) -> Option<()> {
        let mut bytes = Vec::new();
        loop {
            self.image.front()?.emit(&mut bytes);
            let begins = if self.written.is_none() { BEGINS } else { 0 };
            let ends = if self.image.len() == 1 { ENDS } else { 0 };
            let lsn = log.write(IMAGE | begins | ends, seat, &bytes)?;
            self.written = Some((self.written.map_or(lsn, |(first, _)| first), lsn));
            self.image.pop_front();
        }
    }
}

impl Shards {
    /// Writes the records and snapshots of all replicas, including the first. Returns the oldest record still needed.
    pub fn persist(&mut self, now: Instant, first: &mut Replica, log: &mut SharedLog<'_>) -> Lsn {
        let waiting = self.recovered.iter().flat_map(|it| it.seats.values());
        let waiting = waiting
            .map(Recovery::needed_from)
            .chain(self.unreadable.iter().map(|_| Lsn(0)))
            .min();
        let mut oldest = (waiting.unwrap_or(Lsn(u64::MAX)), None);
        for group in self.groups.values_mut() {
            let raft = &group.replica.as_deref().unwrap_or(first).raft;
            group.keeping.update(raft, log.durable);
            oldest = oldest.min((group.keeping.needed_from, Some(group.seat)));
        }
        // A long record fits only into an empty batch, so each replica comes first in turn.
        let (turn, count) = (self.turn % self.groups.len(), self.groups.len());
        let mut has_written = false;
        for (skip, take) in [(turn, count), (0, turn)] {
            for group in self.groups.values_mut().skip(skip).take(take) {
                let (seat, keeping) = (group.seat, &mut group.keeping);
                let replica = group.replica.as_deref_mut().unwrap_or(first);
                let is_oldest = oldest.1 == Some(seat);
                let is_copying = !keeping.image.is_empty();
                let needs_room =
                    is_oldest && log.used_percent >= 50 && !is_copying && keeping.written.is_none();
                replica.mind_snapshot(now, needs_room);
                if !is_copying
                    && (is_oldest || oldest.1.is_none() || log.used_percent < TIGHT_PERCENT)
                {
                    replica.raft.persist(&mut |record| {
                        log.write(PLAIN, seat, record)
                            .inspect(|_| has_written = true)
                    });
                }
                if needs_room && !replica.is_writing() && !replica.raft.is_saving() {
                    keeping.image = replica.raft.image().into();
                    self.link.hub().counters.images += 1;
                }
                let left = keeping.image.len();
                keeping.write_image(seat, log);
                has_written |= keeping.image.len() < left;
            }
        }
        self.turn += usize::from(has_written);
        oldest.0
    }
}
