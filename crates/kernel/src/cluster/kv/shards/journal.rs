//! All replicas of a node in one log, so that one flush serves all of them.
//!
//! A record of any shard but the first consists of version 3, a kind, the replica ID (4 bytes) and a Raft record. The
//! log is retained from the oldest record that any replica needs. When the log is half full, the replica that needs
//! that record writes a snapshot. If the replica has applied nothing new, it writes an image instead. An image is a
//! copy of all the replica's records, and is valid only once it is complete.

use super::{Replica, Shards};
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use rayos_base::codec::{DecodeError, WireReader, WireWriter};
use rayos_base::sorted::SortedMap;
use rayos_base::time::Instant;
use rayos_raft::{AppendRecordFn, Raft, RaftRecord, RaftRecovery, SnapshotFiles};
use rayos_wal::{Durable, Lsn};

const VERSION: u8 = 3;
const PLAIN: u8 = 0;
/// Record kind of an image; combined with the two flags below.
const IMAGE: u8 = 1;
const BEGINS: u8 = 2;
const ENDS: u8 = 4;
/// The log usage above which only one replica may write: the one whose snapshot would free log space. The remaining
/// space is reserved for that snapshot.
const HIGH_WATER_PERCENT: u64 = 65;

pub struct SharedLog<'a> {
    pub append: &'a mut AppendRecordFn<'a>,
    pub durable: Durable,
    pub used_percent: u64,
}

impl SharedLog<'_> {
    fn write(&mut self, kind: u8, replica_id: u32, parts: &[&[u8]]) -> Option<Lsn> {
        if (kind, replica_id) == (PLAIN, 0) {
            return (self.append)(parts);
        }
        let mut header = Vec::new();
        WireWriter::new(&mut header, VERSION)
            .u8(kind)
            .u32(replica_id);
        let with_header = [&[&header[..]], parts].concat();
        (self.append)(&with_header)
    }
}

/// State replayed from the log, by replica ID. The first shard has ID 0.
#[derive(Default)]
pub struct RecoveredReplicas {
    pub files: SnapshotFiles,
    pub(super) replicas: SortedMap<u32, RaftRecovery>,
    images: SortedMap<u32, (Lsn, RaftRecovery)>,
    pub(super) first_needed_from: Lsn,
}

impl RecoveredReplicas {
    pub fn replay(&mut self, lsn: Lsn, record: &[u8]) -> Result<(), DecodeError> {
        let (kind, replica_id, record) = match WireReader::new(record, VERSION) {
            Ok(mut reader) => (reader.u8()?, reader.u32()?, reader.rest()),
            Err(_) => (PLAIN, 0, record),
        };
        let empty = || RaftRecovery::new(self.files.clone());
        if kind == PLAIN {
            return self
                .replicas
                .entry(replica_id)
                .or_insert_with(empty)
                .replay(lsn, record);
        }
        if kind & BEGINS != 0 {
            self.images.insert(replica_id, (lsn, empty()));
        }
        // Ignore an image whose start was truncated from the log, because later records supersede it.
        if let Some((begin, mut image)) = self.images.remove(&replica_id) {
            image.replay(begin, record)?;
            if kind & ENDS == 0 {
                self.images.insert(replica_id, (begin, image));
            } else {
                self.replicas.insert(replica_id, image);
            }
        }
        Ok(())
    }

    /// The node numbers of the first shard's members.
    pub fn member_nodes(&self) -> impl Iterator<Item = u8> {
        let first = self.replicas.get(&0).into_iter();
        let members = first.flat_map(|it| it.membership().member_configs());
        members.map(|it| it.member.node.0)
    }

    /// Ends the replay, and returns the first shard's state.
    pub fn take_first_shard(&mut self) -> RaftRecovery {
        let first = self.replicas.remove(&0);
        let first = first.unwrap_or_else(|| RaftRecovery::new(self.files.clone()));
        self.first_needed_from = first.oldest_needed_lsn();
        self.images.clear();
        first
    }

    pub fn is_empty(&self) -> bool {
        self.replicas.is_empty()
    }
}

/// The part of the log that one replica still needs.
#[derive(Default)]
pub struct LogRetention {
    needed_from: Lsn,
    /// The unwritten records of the replica's image. `written` holds the first and last LSN written so far.
    image: VecDeque<RaftRecord>,
    written: Option<(Lsn, Lsn)>,
}

impl LogRetention {
    pub fn new(needed_from: Lsn) -> Self {
        Self {
            needed_from,
            ..Self::default()
        }
    }

    fn update(&mut self, raft: &Raft, durable: Durable) {
        if let Some((first, last)) = self.written
            && self.image.is_empty()
            && durable.covers(last)
        {
            self.written = None;
            self.needed_from = self.needed_from.max(first);
        }
        if let Some(oldest) = raft.oldest_needed_lsn() {
            self.needed_from = self.needed_from.max(oldest);
        }
    }

    fn write_image(&mut self, replica_id: u32, log: &mut SharedLog<'_>) -> Option<()> {
        let mut bytes = Vec::new();
        loop {
            self.image.front()?.emit(&mut bytes);
            let begins = if self.written.is_none() { BEGINS } else { 0 };
            let ends = if self.image.len() == 1 { ENDS } else { 0 };
            let lsn = log.write(IMAGE | begins | ends, replica_id, &[&bytes])?;
            let first = self.written.map_or(lsn, |(first, _)| first);
            self.written = Some((first, lsn));
            self.image.pop_front();
        }
    }
}

impl Shards {
    /// Writes the records and snapshots of all replicas, including that of the first shard. Returns the LSN of the
    /// oldest record still needed.
    pub fn persist(&mut self, now: Instant, first: &mut Replica, log: &mut SharedLog<'_>) -> Lsn {
        let waiting = self.recovered.iter().flat_map(|it| it.replicas.values());
        let waiting = waiting
            .map(RaftRecovery::oldest_needed_lsn)
            .chain(self.corrupt.iter().map(|_| Lsn(0)))
            .min();
        let mut oldest = (waiting.unwrap_or(Lsn(u64::MAX)), None);
        for group in self.groups.values_mut() {
            let raft = &group.replica.as_deref().unwrap_or(first).raft;
            group.retention.update(raft, log.durable);
            oldest = oldest.min((group.retention.needed_from, Some(group.replica_id)));
        }
        let (needed_from, oldest_replica) = oldest;

        // A long record fits only into an empty batch, so the replicas take turns at writing first.
        let start = self.write_cursor % self.groups.len();
        let count = self.groups.len();
        let mut has_written = false;
        for (skip, take) in [(start, count), (0, start)] {
            for group in self.groups.values_mut().skip(skip).take(take) {
                let replica_id = group.replica_id;
                let retention = &mut group.retention;
                let replica = group.replica.as_deref_mut().unwrap_or(first);
                let is_oldest = oldest_replica == Some(replica_id);
                let is_copying = !retention.image.is_empty();
                let needs_space = is_oldest
                    && log.used_percent >= 50
                    && !is_copying
                    && retention.written.is_none();
                replica.advance_snapshot(now, needs_space, log.used_percent);

                if !is_copying
                    && (is_oldest
                        || oldest_replica.is_none()
                        || log.used_percent < HIGH_WATER_PERCENT)
                {
                    replica.raft.persist(&mut |record| {
                        let lsn = log.write(PLAIN, replica_id, record)?;
                        has_written = true;
                        Some(lsn)
                    });
                }

                if needs_space
                    && !replica.is_writing_snapshot()
                    && !replica.awaits_file(now)
                    && !replica.raft.is_saving_snapshot()
                {
                    retention.image = replica.raft.to_records().into();
                    self.handle.hub_mut().counters.images += 1;
                }

                let left = retention.image.len();
                retention.write_image(replica_id, log);
                if retention.image.len() < left {
                    has_written = true;
                }
            }
        }

        if has_written {
            self.write_cursor += 1;
        }
        needed_from
    }
}
