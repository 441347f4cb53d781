//! All replicas of a node in one log, so that one flush serves all of them.
//!
//! The log is retained from the oldest record that any replica needs. When the log is half full, the replica that needs
//! that record writes a snapshot. If the replica has applied nothing new, it writes an image instead.

use super::{Replica, Shards};
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use rayos_base::time::Instant;
use rayos_raft::{Raft, RaftRecord, RaftRecovery, SharedLog};
use rayos_wal::{Durable, Lsn};

/// The log usage above which only one replica may write: the one whose snapshot would free log space. The remaining
/// space is reserved for that snapshot.
const HIGH_WATER_PERCENT: u64 = 65;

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
            let is_first = self.written.is_none();
            let is_last = self.image.len() == 1;
            let lsn = log.write_image_record(replica_id, &bytes, is_first, is_last)?;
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
                        let lsn = log.write_record(replica_id, record)?;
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
