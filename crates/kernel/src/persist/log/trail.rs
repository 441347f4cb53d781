//! Appends the audit trail to the entries of earlier boots on disk.

use crate::security::audit::stored::{
    StoredTrailSummary, TrailPosition, encode_entry, encode_start,
};
use crate::security::audit::{AuditTrail, ChainLink, TrailEvent};
use rayos_base::time::Instant;
use rayos_wal::{Log, Lsn};

const ENTRIES_PER_TICK: usize = 64;

#[derive(Default)]
pub struct AuditTrailWriter {
    /// Summary of the earlier boots found when the log was opened.
    past: StoredTrailSummary,
    /// The newest boot found in the log.
    newest: Option<NewestBoot>,
    /// This boot's number and position, once its start record is in the log.
    current: Option<CurrentBoot>,
    /// Entries of this boot overwritten in the ring before they could be written.
    missed: u64,
    /// All entries below this number were written or counted as missed.
    accounted: u64,
    persisted: u64,
    /// Whether the log rejected the last append.
    is_blocked: bool,
}

/// The first record of a boot, and the summary of everything before it.
#[derive(Clone, Copy)]
struct NewestBoot {
    lsn: Lsn,
    before: StoredTrailSummary,
}

#[derive(Clone, Copy)]
struct CurrentBoot {
    boot: u64,
    lsn: Lsn,
    /// A record at or after this LSN carries this boot's number.
    marker_lsn: Lsn,
    /// The chain link after the newest entry in the log.
    at: ChainLink,
}

impl AuditTrailWriter {
    pub fn replay(&mut self, lsn: Lsn, record: &[u8]) {
        let before = self.past;
        self.past.replay(record);
        if self.past.boots != before.boots {
            self.newest = Some(NewestBoot { lsn, before });
        }
    }

    /// Forgets the current disk; the next one is replayed from scratch.
    pub fn detach(&mut self) {
        self.past = StoredTrailSummary::default();
        self.newest = None;
        self.current = None;
    }

    pub fn step(&mut self, now: Instant, log: &mut Log, trail: &mut AuditTrail) {
        self.is_blocked = false;
        if !log.is_open() {
            return;
        }
        if self.current.is_none() && !self.resume(trail) {
            self.begin(now, log, trail);
        }
        for _ in 0..ENTRIES_PER_TICK {
            if self.is_blocked || !self.write_next(log, trail) {
                return;
            }
        }
    }

    /// Resumes after a temporary disk failure without duplicating this boot's entries. Returns whether the disk has
    /// such entries.
    fn resume(&mut self, trail: &AuditTrail) -> bool {
        let (Some(last), Some(newest)) = (self.past.last, self.newest) else {
            return false;
        };
        if trail.chain().hash_at(last.link.entries) != Some(&last.link.hash) {
            return false;
        }
        self.current = Some(CurrentBoot {
            boot: last.boot.max(1),
            lsn: newest.lsn,
            marker_lsn: newest.lsn,
            at: last.link,
        });
        self.past = newest.before;
        true
    }

    /// Appends this boot's start record.
    fn begin(&mut self, now: Instant, log: &mut Log, trail: &mut AuditTrail) {
        let before = self.past.last;
        let boot = before.map_or(0, |point| point.boot) + 1;
        let link = trail.chain().base();
        if let Some(lsn) = self.append(
            log,
            &encode_start(&TrailPosition { boot, link }, before.as_ref()),
        ) {
            let at = link;
            self.miss(link.entries);
            let marker_lsn = lsn;
            self.current = Some(CurrentBoot {
                boot,
                lsn,
                marker_lsn,
                at,
            });
            // Record the link as a chain entry too, so that it cannot be altered.
            trail.append(now, TrailEvent::joined(before.as_ref()));
        }
    }

    /// Tries to append the next record; returns whether there was one.
    fn write_next(&mut self, log: &mut Log, trail: &AuditTrail) -> bool {
        let Some(current) = self.current else {
            return false;
        };
        let (boot, base) = (current.boot, trail.chain().base());
        if current.at.entries < base.entries {
            let before = TrailPosition {
                boot,
                link: current.at,
            };
            let from = TrailPosition { boot, link: base };
            if let Some(marker_lsn) = self.append(log, &encode_start(&from, Some(&before))) {
                self.miss(base.entries);
                let at = base;
                self.current = Some(CurrentBoot {
                    marker_lsn,
                    at,
                    ..current
                });
            }
            return true;
        }
        // The record with this boot's number was overwritten, so write it again.
        if current.marker_lsn < log.first_lsn() {
            let link = current.at;
            let here = TrailPosition { boot, link };
            if let Some(marker_lsn) = self.append(log, &encode_start(&here, Some(&here))) {
                self.current = Some(CurrentBoot {
                    marker_lsn,
                    ..current
                });
            }
            return true;
        }
        let Some(sealed) = trail.chain().iter_from(current.at.entries).next() else {
            return false;
        };
        if self.append(log, &encode_entry(sealed)).is_some() {
            self.persisted += 1;
            let at = ChainLink::after(&sealed.entry, sealed.hash);
            self.accounted = self.accounted.max(at.entries);
            self.current = Some(CurrentBoot { at, ..current });
        }
        true
    }

    /// Counts the unwritten entries before `below` as missed.
    fn miss(&mut self, below: u64) {
        self.missed += below.saturating_sub(self.accounted);
        self.accounted = self.accounted.max(below);
    }

    fn append(&mut self, log: &mut Log, record: &[u8]) -> Option<Lsn> {
        let appended = log.append_evicting(record);
        self.is_blocked = appended.is_err();
        appended.ok()
    }

    /// Whether `step` can make progress.
    pub fn is_due(&self, log: &Log, trail: &AuditTrail) -> bool {
        let has_more = self.current.is_none() || self.next() < trail.head().entries;
        log.is_open() && has_more && !self.is_blocked
    }

    /// The number of the next entry to write.
    pub fn next(&self) -> u64 {
        self.current.map_or(0, |current| current.at.entries)
    }

    /// The newest `count` records of earlier boots.
    pub fn earlier(&self, log: &Log, count: u64) -> Option<(Lsn, Lsn)> {
        let end = self.current?.lsn.0;
        let first = log.first_lsn().0.max(end.saturating_sub(count));
        (first < end).then(|| (Lsn(first), Lsn(end - 1)))
    }

    pub fn boot(&self) -> Option<u64> {
        Some(self.current?.boot)
    }

    pub const fn past(&self) -> &StoredTrailSummary {
        &self.past
    }

    pub const fn persisted(&self) -> u64 {
        self.persisted
    }

    pub const fn missed(&self) -> u64 {
        self.missed
    }
}
