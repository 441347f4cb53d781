//! The volumes log of one disk, and what was read from it.

use alloc::boxed::Box;
use alloc::vec::Vec;
use rayos_base::limits::{VOLUME_SNAPSHOTS_MAX, VOLUMES_MAX};
use rayos_base::time::Instant;
use rayos_block::IoMemory;
use rayos_block::retry::DiskBackoff;
use rayos_partition::DiskLayout;
use rayos_partition::setup;
use rayos_volumes::{MemberLocation, PoolRow, RowError, VolumeName, VolumeTable};
use rayos_wal::LogArea;
use rayos_wal::{Log, LogError, LogStateView};

pub struct JournalCopy {
    pub layout: DiskLayout,
    pub state: JournalCopyState,
    /// When it is read anew after its disk has failed it.
    pub retry: DiskBackoff,
}

pub enum JournalCopyState {
    /// It is read, or was, or is damaged.
    Open(Box<Log>, JournalReplay),
    /// It is appended to.
    Joined(Box<Log>, Joined),
    /// Its disk is gone, but has requests of it.
    Closing(Box<Log>),
    /// It is read anew after a while.
    Failed(Box<Log>),
    /// There was no room for it.
    OpenFailed,
}

/// What is known of the records.
pub struct JournalReplay {
    /// Here until it is mounted, or of no use.
    pub table: Option<Box<VolumeTable>>,
    pub pool: Option<PoolRow>,
    pub generation: u64,
    pub error: Option<RowError>,
    /// Volumes and snapshots that the lost records changed.
    pub lost: Vec<VolumeName>,
}

#[derive(Clone, Copy, Debug)]
pub struct Joined {
    pub member: usize,
    /// What its numbers are greater by than those of the pool's journal, modulo 2^64;
    /// `None` until the next whole table, with which it begins.
    pub offset: Option<u64>,
    /// Is the last record not yet in it?
    pub is_behind: bool,
}

impl JournalReplay {
    fn new() -> Self {
        Self {
            table: Some(Box::new(VolumeTable::new())),
            pool: None,
            generation: 0,
            error: None,
            lost: Vec::new(),
        }
    }

    pub fn replay(&mut self, record: &[u8]) {
        let Some(table) = self.table.as_mut().filter(|_| self.error.is_none()) else {
            return;
        };
        self.error = table.replay(record).err();
        self.pool = table.pool().cloned();
        self.generation = table.generation();
    }

    /// A valid record behind the damage.
    pub fn record_loss(&mut self, record: &[u8]) {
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
    pub fn open(layout: DiskLayout, retry: DiskBackoff, memory: &mut dyn IoMemory) -> Self {
        let state = match Log::open(&setup(&layout, &LogArea::VOLUMES), memory) {
            Ok(log) => JournalCopyState::Open(Box::new(log), JournalReplay::new()),
            Err(_) => JournalCopyState::OpenFailed,
        };
        Self {
            layout,
            state,
            retry,
        }
    }

    pub const fn log(&self) -> Option<&Log> {
        match &self.state {
            JournalCopyState::Open(log, _) | JournalCopyState::Joined(log, _) => Some(log),
            JournalCopyState::Closing(_)
            | JournalCopyState::Failed(..)
            | JournalCopyState::OpenFailed => None,
        }
    }

    /// Also one that its disk has failed.
    pub const fn visible_log(&self) -> Option<&Log> {
        match &self.state {
            JournalCopyState::Failed(log) => Some(log),
            _ => self.log(),
        }
    }

    /// Also one that is given up: it gets its answers.
    pub const fn log_mut(&mut self) -> Option<&mut Log> {
        match &mut self.state {
            JournalCopyState::Open(log, _) | JournalCopyState::Joined(log, _) => Some(log),
            JournalCopyState::Closing(log) | JournalCopyState::Failed(log) => Some(log),
            JournalCopyState::OpenFailed => None,
        }
    }

    /// What was read, once all was.
    pub fn recovered(&self) -> Option<(&Log, &JournalReplay)> {
        match &self.state {
            JournalCopyState::Open(log, replay) if log.is_open() => Some((log, replay)),
            _ => None,
        }
    }

    /// What the lost records changed.
    pub fn lost(&self) -> &[VolumeName] {
        match &self.state {
            JournalCopyState::Open(_, replay) => &replay.lost,
            _ => &[],
        }
    }

    pub fn is_recovering(&self) -> bool {
        match &self.state {
            JournalCopyState::Open(log, _) => matches!(log.view().state, LogStateView::Recovering),
            JournalCopyState::Closing(_) => true,
            _ => false,
        }
    }

    pub const fn joined(&self) -> Option<&Joined> {
        match &self.state {
            JournalCopyState::Joined(_, joined) => Some(joined),
            _ => None,
        }
    }

    /// Where it is a member.
    pub fn location(&self) -> Option<MemberLocation> {
        Some(MemberLocation {
            region: self.layout.pool,
            journal: self.log()?.identity(),
        })
    }

    /// From now on it is appended to.
    pub fn join(&mut self, member: usize, offset: Option<u64>) {
        self.change(|state| match state {
            JournalCopyState::Open(log, _) => JournalCopyState::Joined(
                log,
                Joined {
                    member,
                    offset,
                    is_behind: false,
                },
            ),
            other => other,
        });
    }

    /// Nothing more is read from it or appended to it; without an error its disk is gone.
    pub fn abandon(&mut self, error: Option<LogError>) {
        self.change(|state| match (state, error) {
            (JournalCopyState::Open(log, _) | JournalCopyState::Joined(log, _), Some(_)) => {
                JournalCopyState::Failed(log)
            }
            (
                JournalCopyState::Open(log, _)
                | JournalCopyState::Joined(log, _)
                | JournalCopyState::Failed(log),
                None,
            ) => JournalCopyState::Closing(log),
            (other, _) => other,
        });
    }

    /// Reads it anew, if it is time for that.
    pub fn maybe_reopen(&mut self, now: Instant) {
        let may_reopen = match &self.state {
            JournalCopyState::Failed(log) => log.may_reopen(),
            _ => false,
        };
        if may_reopen && self.retry.is_due(now) {
            let is_strict = self.retry.begin(now);
            self.change(|state| match state {
                JournalCopyState::Failed(mut log) => {
                    log.reopen(is_strict);
                    JournalCopyState::Open(log, JournalReplay::new())
                }
                other => other,
            });
        }
    }

    /// Is it time to look again whether there is room for it?
    pub fn should_retry_open(&mut self, now: Instant) -> bool {
        matches!(self.state, JournalCopyState::OpenFailed) && self.retry.is_due(now)
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        match &self.state {
            JournalCopyState::Open(log, _) | JournalCopyState::Joined(log, _) => {
                log.next_deadline()
            }
            JournalCopyState::Closing(_) => None,
            // Its disk has something of it, or another try would not help.
            JournalCopyState::Failed(log) if !log.may_reopen() => None,
            // When it is tried again is said by the next step.
            JournalCopyState::Failed(_) | JournalCopyState::OpenFailed => {
                self.retry.next_deadline().or(Some(Instant::ZERO))
            }
        }
    }

    fn change(&mut self, to: impl FnOnce(JournalCopyState) -> JournalCopyState) {
        // Never seen: it is replaced at once.
        let placeholder = JournalCopyState::OpenFailed;
        self.state = to(core::mem::replace(&mut self.state, placeholder));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_base::buffer::Buffer;
    use rayos_base::time::Duration;
    use rayos_block::rig::Rig;

    const SECTORS: u64 = 24 << 11;

    /// Memory that is all taken.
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
        let mut rig = Rig::new(&[SECTORS]);
        rig.bad_sectors = (0..SECTORS).collect();
        let mut copy = JournalCopy::open(layout, DiskBackoff::default(), &mut rig);
        let now = Instant::from_nanos(1);
        let log = copy.log_mut().expect("there is room for it");
        while !log.may_reopen() {
            log.step(now, &mut rig, &mut |_, _| {});
            if let Some(done) = rig.complete_next() {
                log.on_done(now, done);
            }
        }
        copy.abandon(Some(LogError::NotFormatted));
        assert!(copy.next_deadline().is_some());
        copy.maybe_reopen(now);
        let due = copy.next_deadline().expect("it is tried again");
        copy.maybe_reopen(due);
        assert!(copy.is_recovering());
    }
}
