//! Writes and replays each pool member's copy of the volume log.
//!
//! Invariants: a log that misses a record is marked as lost. A record is durable once every started log has made it
//! durable. Each log starts with a full copy of the volume table.

use super::DiskPool;
use crate::storage::system_disk::origin_of;
use alloc::boxed::Box;
use alloc::vec::Vec;
use rayos_base::limits::DISKS_MAX;
use rayos_base::time::Instant;
use rayos_block::IoMemory;
use rayos_block::retry::DiskBackoff;
use rayos_partition::{DiskLayout, log_setup};
use rayos_volumes::limits::{VOLUME_SNAPSHOTS_MAX, VOLUMES_MAX};
use rayos_volumes::{
    Journal, JournalError, Lsn, MemberLocation, PoolRow, RowError, VolumeName, VolumeTable,
};
use rayos_wal::{Log, LogArea, LogState};

impl DiskPool {
    /// Returns the logs that receive the pool's records, each with its disk number.
    fn joined(&mut self) -> impl Iterator<Item = (usize, &mut Log, &mut JournalMembership)> {
        let copies = self.copies.iter_mut().enumerate();
        copies.filter_map(|(disk, copy)| {
            let JournalCopy { log, state, .. } = copy.as_mut()?;
            match state {
                JournalCopyState::Joined(joined) => Some((disk, log.as_deref_mut()?, joined)),
                _ => None,
            }
        })
    }

    /// Appends the pending record again to each log that was too full or too busy to accept it.
    pub(super) fn retry_pending(&mut self) {
        let record = core::mem::take(&mut self.pending_record);
        let mut lost = [false; DISKS_MAX];
        for (disk, log, joined) in self.joined().filter(|(.., joined)| joined.is_behind) {
            match Journal::append(log, &record) {
                Ok(_) => joined.is_behind = false,
                Err(JournalError::Full) => {}
                Err(JournalError::Failed) => lost[disk] = true,
            }
        }
        self.pending_record = record;
        self.drop_copies(lost);
    }

    fn drop_copies(&mut self, lost: [bool; DISKS_MAX]) {
        for disk in (0..DISKS_MAX).filter(|disk| lost[*disk]) {
            self.drop_copy(disk, JournalCopyState::Failed);
        }
    }
}

impl Journal for DiskPool {
    fn append(&mut self, record: &[u8]) -> Result<Lsn, JournalError> {
        self.retry_pending();
        if self.joined().any(|(.., joined)| joined.is_behind) {
            return Err(JournalError::Full);
        }

        let next = self.next;
        let mut lost = [false; DISKS_MAX];
        let mut appended = 0;
        let mut behind = 0;
        for (disk, log, joined) in self.joined() {
            let Some(offset) = joined.offset else {
                continue;
            };
            match Journal::append(log, record) {
                Ok(lsn) => {
                    invariant!(
                        lsn.0 == next.wrapping_add(offset),
                        "a copy of the journal has another record at {lsn}"
                    );
                    appended += 1;
                }
                Err(JournalError::Full) => {
                    joined.is_behind = true;
                    behind += 1;
                }
                Err(JournalError::Failed) => lost[disk] = true,
            }
        }

        self.drop_copies(lost);
        if appended == 0 {
            self.joined()
                .for_each(|(.., joined)| joined.is_behind = false);
            return Err(match behind {
                0 => JournalError::Failed,
                _ => JournalError::Full,
            });
        }

        if behind > 0 {
            self.pending_record.clear();
            // This does not allocate, because the buffer was preallocated for the longest record.
            self.pending_record.extend_from_slice(record);
        }
        self.next += 1;
        Ok(Lsn(next))
    }

    fn is_durable(&self, lsn: Lsn) -> bool {
        let mut begun = self.all_joined().filter_map(|(log, joined)| {
            let own = lsn.0.wrapping_add(joined.offset?);
            Some(log.durable().covers(rayos_wal::Lsn(own)))
        });
        // The record is durable if at least one log has started and every started log has made it durable.
        begun.next() == Some(true) && begun.all(|is_durable| is_durable)
    }

    fn has_failed(&self) -> bool {
        self.all_joined().next().is_none()
    }

    fn wants_checkpoint(&self) -> bool {
        self.all_joined()
            .any(|(log, joined)| joined.offset.is_none() || Journal::wants_checkpoint(log))
    }

    fn checkpoint(&mut self, lsn: Lsn) {
        for (_, log, joined) in self.joined() {
            if let Some(offset) = joined.offset {
                Journal::checkpoint(log, Lsn(lsn.0.wrapping_add(offset)));
            }
        }
    }

    fn sectors(&self) -> u64 {
        let logs = self.all_joined().map(|(log, _)| Journal::sectors(log));
        logs.min().unwrap_or(0)
    }

    fn begin_table(&mut self) {
        let next = self.next;
        for (_, log, joined) in self.joined() {
            if joined.offset.is_none() {
                joined.offset = Some(log.next_lsn().0.wrapping_sub(next));
            }
        }
    }

    fn take_lost(&mut self) -> u8 {
        core::mem::take(&mut self.lost)
    }
}

pub(super) struct JournalCopy {
    pub layout: DiskLayout,
    /// The log, or `None` if it could not be opened for lack of memory or space.
    pub log: Option<Box<Log>>,
    pub state: JournalCopyState,
    /// Schedules reopening after a disk failure.
    pub retry: DiskBackoff,
}

pub(super) enum JournalCopyState {
    /// The log is open. It may still be recovering, have recovered, or be damaged.
    Open(JournalReplay),
    /// The log has joined the pool and receives its records.
    Joined(JournalMembership),
    /// The disk is gone, but requests are still in flight.
    Closing,
    /// Waiting to be reopened.
    Failed,
}

/// State built from the recovered records.
pub(super) struct JournalReplay {
    /// The replayed volume table. It is moved out when the pool is mounted.
    pub table: Option<Box<VolumeTable>>,
    pub pool: Option<PoolRow>,
    pub sequence: u64,
    pub error: Option<RowError>,
    /// The volumes and snapshots that are affected by the lost records.
    pub lost: Vec<VolumeName>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct JournalMembership {
    pub member: usize,
    /// The wrapping offset that converts a pool LSN to an LSN of this log. It is `None` until the volume table has been
    /// written to this log.
    pub offset: Option<u64>,
    /// Whether the log still lacks the last record.
    pub is_behind: bool,
}

impl JournalReplay {
    fn new() -> Self {
        Self {
            table: Some(Box::new(VolumeTable::new())),
            pool: None,
            sequence: 0,
            error: None,
            lost: Vec::new(),
        }
    }

    pub(super) fn replay(&mut self, record: &[u8]) {
        let Some(table) = self.table.as_mut().filter(|_| self.error.is_none()) else {
            return;
        };
        self.error = table.replay(record).err();
        self.pool = table.pool().cloned();
        self.sequence = table.sequence();
    }

    /// Notes which volumes `record` changed. The record is readable, but is lost because it follows a damaged one.
    pub(super) fn record_loss(&mut self, record: &[u8]) {
        let (Some(table), lost) = (&self.table, &mut self.lost) else {
            return;
        };
        table.visit_changed(record, &mut |name| {
            if !lost.contains(name) && lost.len() < VOLUMES_MAX + VOLUME_SNAPSHOTS_MAX {
                lost.push(name.clone());
            }
        });
    }
}

impl JournalCopy {
    #[inline(never)]
    pub(super) fn open(layout: DiskLayout, retry: DiskBackoff, memory: &mut dyn IoMemory) -> Self {
        let log = Log::open(&log_setup(&layout, &LogArea::VOLUMES), memory);
        let log = log.ok().map(Box::new);
        let state = match log {
            Some(_) => JournalCopyState::Open(JournalReplay::new()),
            None => JournalCopyState::Failed,
        };
        Self {
            layout,
            log,
            state,
            retry,
        }
    }

    /// The log and its replayed state, once recovery is complete.
    pub(super) fn recovered(&self) -> Option<(&Log, &JournalReplay)> {
        match (&self.state, self.log.as_deref()?) {
            (JournalCopyState::Open(replay), log) if log.is_open() => Some((log, replay)),
            _ => None,
        }
    }

    /// Whether the whole journal has been replayed.
    pub(super) fn is_replayed(&self) -> bool {
        self.joined().is_some() || self.recovered().is_some_and(|(_, it)| it.error.is_none())
    }

    /// Whether the disk is known to have no pool.
    pub(super) fn is_spare(&self) -> bool {
        self.is_replayed() && self.recovered().is_some_and(|(_, it)| it.pool.is_none())
    }

    pub(super) fn is_recovering(&self) -> bool {
        match (&self.state, &self.log) {
            (JournalCopyState::Open(_), Some(log)) => {
                matches!(log.view().state, LogState::Recovering)
            }
            (JournalCopyState::Closing, _) => true,
            _ => false,
        }
    }

    pub(super) const fn joined(&self) -> Option<&JournalMembership> {
        match &self.state {
            JournalCopyState::Joined(joined) => Some(joined),
            _ => None,
        }
    }

    /// Returns the pool region of this disk and the identity of its journal.
    pub(super) fn location(&self) -> Option<MemberLocation> {
        Some(MemberLocation {
            region: self.layout.pool,
            journal: self.log.as_ref()?.identity(),
            origin: origin_of(&self.layout),
        })
    }

    /// Starts appending the pool's records to this log.
    pub(super) fn join(&mut self, member: usize, offset: Option<u64>) {
        self.state = JournalCopyState::Joined(JournalMembership {
            member,
            offset,
            is_behind: false,
        });
    }

    /// Reopens a failed log if a retry is due.
    pub(super) fn maybe_reopen(&mut self, now: Instant) {
        if let (JournalCopyState::Failed, Some(log)) = (&self.state, &mut self.log)
            && log.may_reopen()
            && self.retry.is_due(now)
        {
            let is_strict = self.retry.record_attempt(now);
            log.reopen(is_strict);
            self.state = JournalCopyState::Open(JournalReplay::new());
        }
    }

    /// Whether it is time to retry a failed open.
    pub(super) fn should_retry_open(&mut self, now: Instant) -> bool {
        self.log.is_none() && self.retry.is_due(now)
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        match (&self.state, &self.log) {
            (JournalCopyState::Closing, _) => None,
            // No timer is needed: either I/O is still in flight, or the error is permanent.
            (JournalCopyState::Failed, Some(log)) if !log.may_reopen() => None,
            // If no retry is scheduled yet, request an immediate step to schedule one.
            (JournalCopyState::Failed, _) => self.retry.next_deadline().or(Some(Instant::ZERO)),
            (_, log) => log.as_ref()?.next_deadline(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_base::buffer::Buffer;
    use rayos_base::time::Duration;
    use rayos_block::rig::RamDisks;

    const SECTORS: u64 = 24 << 11;

    /// An allocator that always fails.
    struct NoMemory;

    impl IoMemory for NoMemory {
        fn take_buffer(&mut self, _: usize) -> Option<Buffer> {
            None
        }
    }

    #[test]
    fn a_failed_open_is_retried_after_a_delay() {
        let layout = DiskLayout::plan(0, SECTORS).expect("it is large enough");
        let mut copy = JournalCopy::open(layout, DiskBackoff::default(), &mut NoMemory);
        let now = Instant::from_nanos(1);
        assert!(copy.next_deadline().is_some() && !copy.should_retry_open(now));
        let due = copy.next_deadline().expect("it is tried again");
        assert!(due > now && due < now + Duration::from_secs(10));
        assert!(copy.should_retry_open(due));
    }

    #[test]
    fn a_failed_log_is_reopened_by_its_timer() {
        let layout = DiskLayout::plan(0, SECTORS).expect("it is large enough");
        let mut rig = RamDisks::new(&[SECTORS]);
        rig.bad_sectors = (0..SECTORS).collect();
        let mut copy = JournalCopy::open(layout, DiskBackoff::default(), &mut rig);
        let now = Instant::from_nanos(1);
        let log = copy.log.as_mut().expect("there is room for it");
        while !log.may_reopen() {
            log.step(now, &mut rig, &mut |_, _| {});
            if let Some(done) = rig.complete_next() {
                log.on_done(now, done);
            }
        }
        copy.state = JournalCopyState::Failed;
        assert!(copy.next_deadline().is_some());
        copy.maybe_reopen(now);
        let due = copy.next_deadline().expect("it is tried again");
        copy.maybe_reopen(due);
        assert!(copy.is_recovering());
    }
}
