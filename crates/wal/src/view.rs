//! State and counters of a log.

use crate::limits::{LOG_BATCHES_MAX, LOG_INDEX_MAX};
use crate::machine::{Log, LogState};
use crate::{LogDamage, Lsn};
use rayos_base::metric::Usage;
use rayos_block::region::DiskRegion;

counters! {
    /// Counters of a write-ahead log since it was opened.
    #[derive(Copy)]
    pub struct Counters: "journal" {
        /// Records appended to a write-ahead log.
        records,
        /// Bytes of records appended to a write-ahead log.
        record_bytes,
        /// Batches of records written to a log.
        batches,
        /// Sectors written for a log.
        sectors,
        /// Disk flushes requested by a log.
        flushes,
        /// Superblock updates, each of which writes both copies.
        superblocks,
        /// Truncations that deleted the newest records of a log.
        truncations,
        /// Appends rejected because the log was full.
        full,
        /// Appends rejected because the log was waiting for a buffer or for free space.
        busy,
        /// Records evicted to make room for newer ones.
        evicted,
        /// Records that were read when a log was opened.
        records_recovered,
        /// Unacknowledged batches dropped by recovery because they were in flight at a power cut.
        batches_dropped,
        /// Unacknowledged records dropped by recovery because they were in flight at a power cut.
        records_dropped,
        /// Superblocks that could not be read.
        superblocks_bad,
        /// Batches that were damaged in one copy and repaired from the other.
        batches_repaired,
        /// Sectors of a log that could not be read.
        unreadable_sectors,
        /// Times that an operator accepted the loss of records.
        losses_accepted,
        /// Reads that found damaged records.
        damaged_reads,
        /// Times that a log was reopened after a disk failure.
        reopened,
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogView {
    pub region: DiskRegion,
    pub state: LogState,
    /// The LSN of the oldest retained record. The LSNs in this view are valid only after recovery.
    pub first: Lsn,
    pub next: Lsn,
    pub durable: Lsn,
    pub used_sectors: u64,
    pub area_sectors: u64,
    pub counters: Counters,
}

/// Events for the kernel log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WalEvent {
    Damaged(LogDamage),
    /// Batches were damaged in one copy and have been repaired.
    Repaired {
        batches: u64,
    },
}

impl LogState {
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Recovering => "recovering",
            Self::Open => "open",
            Self::Damaged(_) => "damaged",
            Self::Failed(_) => "failed",
        }
    }
}

impl Log {
    pub fn view(&self) -> LogView {
        let end = self.next.position;
        LogView {
            region: self.area.region,
            state: self.state,
            first: self.first_lsn(),
            next: self.next_lsn(),
            durable: self.durable().last_lsn(),
            used_sectors: end.saturating_sub(self.persisted.head.position),
            area_sectors: self.area.sectors,
            counters: self.counters,
        }
    }

    /// The random id assigned at creation; known once the superblock is read.
    pub const fn identity(&self) -> u64 {
        self.superblock.identity
    }

    pub const fn is_open(&self) -> bool {
        matches!(self.state, LogState::Open)
    }

    /// Returns the damage found in the log, or `None` once the loss has been accepted.
    pub const fn damage(&self) -> Option<&LogDamage> {
        match &self.state {
            LogState::Damaged(damage) => Some(damage),
            _ => None,
        }
    }

    pub const fn take_event(&mut self) -> Option<WalEvent> {
        self.event.take()
    }

    pub const fn is_recovering(&self) -> bool {
        matches!(self.state, LogState::Recovering)
    }

    /// Whether no I/O is in flight, so that the log may be dropped.
    pub fn is_idle(&self) -> bool {
        self.requests.is_empty()
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        let batches = self.in_flight.len() as u64;
        visit(&usage!(LOG_BATCHES_MAX, used: batches));
        let entries = self.index.len() as u64;
        visit(&usage!(LOG_INDEX_MAX, used: entries));
    }
}
