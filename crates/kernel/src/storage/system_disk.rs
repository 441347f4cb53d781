//! The system disk, and the subsystems' write-ahead logs on it.
//!
//! The logs are mirrored to all disks of the pool. They are opened once the pool knows which disks are stale, and closed
//! when the last healthy one is unplugged or reformatted. If there was no memory for the logs, opening is retried later.
//!
//! A subsystem declares its log in its registry entry, then calls `step` and appends to the log. Records appended
//! during a tick are submitted at the end of that tick.

use super::buffer_pool::DmaBufferPool;
use alloc::boxed::Box;
use alloc::vec::Vec;
use rayos_base::buffer::Buffer;
use rayos_base::log::{Level, LogFn};
use rayos_base::metric::Usage;
use rayos_base::time::Instant;
use rayos_block::retry::DiskBackoff;
use rayos_block::{IoMemory, SubmitIo};
use rayos_partition::{DiskLayout, DiskLayouts, LogMirror, MirrorMembers, log_setup};
use rayos_volumes::PoolOrigin;
use rayos_wal::{Log, LogArea, LogError, LogId, Lsn, WalEvent};

/// Disks on which the logs can be opened. At least one is healthy.
pub struct LogDisks {
    pub members: MirrorMembers,
    pub origin: PoolOrigin,
    /// The disk for files and updates, which are not mirrored. It may be stale.
    pub system: DiskLayout,
}

impl LogDisks {
    pub fn single(layout: DiskLayout) -> Self {
        let mut members = MirrorMembers::default();
        // The list has room for all disks.
        let _ = members.healthy.push(layout);
        Self {
            members,
            origin: origin_of(&layout),
            system: layout,
        }
    }
}

pub(super) const fn origin_of(layout: &DiskLayout) -> PoolOrigin {
    PoolOrigin {
        log_sectors: layout.log.sectors,
        is_installed: layout.boot.is_some(),
    }
}

#[derive(Default)]
pub enum SystemDisk {
    #[default]
    None,
    InUse {
        layout: DiskLayout,
        logs: SubsystemLogs,
    },
    /// No longer in use, but log requests are still in flight.
    Closing(SubsystemLogs),
    /// None of the formatted disks could be opened.
    Failed {
        /// A bit for each disk that was tried.
        tried: u32,
        error: LogError,
        retry: DiskBackoff,
    },
}

/// Reports that the system disk was opened or closed.
pub enum SystemDiskChange {
    Opened(DiskLayout),
    Closed,
}

impl SystemDisk {
    /// Closes the system disk if it has gone. If no system disk is open, opens the first usable disk. Returns what
    /// changed.
    pub fn step(
        &mut self,
        now: Instant,
        layouts: &DiskLayouts,
        buffers: &mut DmaBufferPool,
        candidates: impl FnOnce() -> Vec<LogDisks>,
        mut open: impl FnMut(&LogDisks, &mut DmaBufferPool) -> Result<SubsystemLogs, LogError>,
    ) -> Option<SystemDiskChange> {
        match core::mem::take(self) {
            Self::None => {
                let retry = DiskBackoff::default();
                self.open_first(now, &candidates(), retry, |it| open(it, buffers))
            }
            Self::InUse { layout, logs } => {
                let Some(primary) = logs.mirror.primary() else {
                    *self = Self::Closing(logs);
                    return Some(SystemDiskChange::Closed);
                };
                let current = Some(layout).filter(|it| is_present(it, layouts));
                let installed = current.filter(|it| it.boot.is_some());
                let installed = installed.or_else(|| logs.mirror.boot_disk());
                let next = installed.or(current).unwrap_or(primary);
                *self = Self::InUse { layout: next, logs };
                (next != layout).then_some(SystemDiskChange::Opened(next))
            }
            Self::Closing(logs) => {
                if logs.are_idle() {
                    logs.close(&mut |buffer| buffers.put(buffer));
                } else {
                    *self = Self::Closing(logs);
                }
                None
            }
            Self::Failed {
                tried,
                error,
                mut retry,
            } => {
                let candidates = candidates();
                let has_changed = tried != bits(&candidates);
                if has_changed || error == LogError::NoMemory && retry.is_due(now) {
                    return self.open_first(now, &candidates, retry, |it| open(it, buffers));
                }
                *self = Self::Failed {
                    tried,
                    error,
                    retry,
                };
                None
            }
        }
    }

    fn open_first(
        &mut self,
        now: Instant,
        candidates: &[LogDisks],
        mut retry: DiskBackoff,
        mut open: impl FnMut(&LogDisks) -> Result<SubsystemLogs, LogError>,
    ) -> Option<SystemDiskChange> {
        let mut failed = None;
        for disks in candidates {
            let layout = disks.system;
            match open(disks) {
                Ok(logs) => {
                    *self = Self::InUse { layout, logs };
                    return Some(SystemDiskChange::Opened(layout));
                }
                // This error takes precedence, because it is worth retrying.
                Err(LogError::NoMemory) => failed = Some(LogError::NoMemory),
                Err(error) => drop(failed.get_or_insert(error)),
            }
        }

        if let Some(error) = failed {
            retry.record_attempt(now);
            retry.is_due(now);
            let tried = bits(candidates);
            *self = Self::Failed {
                tried,
                error,
                retry,
            };
        }
        None
    }

    /// Returns when `step` must next be called, even if no disk request completes.
    pub fn next_deadline(&self) -> Option<Instant> {
        match self {
            Self::InUse { logs, .. } => logs.next_deadline(),
            // Only an out-of-memory error is retried; other errors are permanent.
            Self::Failed { retry, error, .. } if *error == LogError::NoMemory => {
                retry.next_deadline()
            }
            Self::Closing(_) | Self::Failed { .. } | Self::None => None,
        }
    }

    /// Why the disk is not in use.
    pub const fn error(&self) -> Option<LogError> {
        match self {
            Self::Failed { error, .. } => Some(*error),
            _ => None,
        }
    }

    pub const fn layout(&self) -> Option<&DiskLayout> {
        match self {
            Self::InUse { layout, .. } => Some(layout),
            _ => None,
        }
    }

    /// The logs of the disk in use.
    pub const fn logs(&self) -> Option<&SubsystemLogs> {
        match self {
            Self::InUse { logs, .. } => Some(logs),
            _ => None,
        }
    }

    pub const fn logs_mut(&mut self) -> Option<&mut SubsystemLogs> {
        match self {
            Self::InUse { logs, .. } => Some(logs),
            _ => None,
        }
    }

    /// Discards the lost records of a damaged log, unless a mirror may have them.
    pub fn accept_loss(&mut self, name: &str) -> Result<AcceptedLoss, &'static str> {
        let logs = self.logs_mut().ok_or(SubsystemLogs::NO_DISK_MESSAGE)?;
        let mut entries = logs.entries.iter_mut();
        let found = entries.find(|it| it.area.name == name && it.log.damage().is_some());
        let entry = found.ok_or(accept_loss_message(LogError::NotDamaged))?;
        if logs.mirror.maybe_fail_over() {
            return Ok(AcceptedLoss::FailedOver);
        }

        entry.log.accept_loss().map_err(accept_loss_message)?;
        Ok(AcceptedLoss::Deleted)
    }

    /// Returns the logs even while they are being closed, because they still receive completions.
    pub const fn open_or_closing_logs(&mut self) -> Option<&mut SubsystemLogs> {
        match self {
            Self::InUse { logs, .. } | Self::Closing(logs) => Some(logs),
            _ => None,
        }
    }
}

fn is_present(layout: &DiskLayout, layouts: &DiskLayouts) -> bool {
    layouts.state(layout.pool.disk).layout() == Some(layout)
}

fn bits(candidates: &[LogDisks]) -> u32 {
    let disks = candidates.iter().map(|it| it.system.log.disk);
    disks.fold(0, |bits, disk| bits | 1 << disk)
}

pub enum AcceptedLoss {
    Deleted,
    /// Nothing was deleted. The logs are read from another disk.
    FailedOver,
}

pub struct SubsystemLogs {
    entries: Vec<OpenLog>,
    pub(super) mirror: Box<LogMirror>,
    /// Whether the logs were created on a disk on which RayOS is installed.
    pub(crate) is_installed: bool,
}

struct OpenLog {
    area: &'static LogArea,
    log: Box<Log>,
    /// Schedules reopening after a disk failure.
    retry: DiskBackoff,
}

impl OpenLog {
    fn next_deadline(&self) -> Option<Instant> {
        if self.log.may_reopen() {
            // If no retry is scheduled yet, request an immediate step to schedule one.
            self.retry.next_deadline().or(Some(Instant::ZERO))
        } else {
            self.log.next_deadline()
        }
    }
}

/// Writes the log's pending damage or repair event, if any, to the kernel log.
pub(super) fn log_events(log: &mut Log, name: &str, emit: &mut LogFn<'_>) {
    let Some(event) = log.take_event() else {
        return;
    };
    let disk = log.view().region.disk;
    match event {
        WalEvent::Damaged(damage) => emit(
            Level::Error,
            format_args!("{name} log on disk{disk}: {damage}; see storage accept-loss"),
        ),
        WalEvent::Repaired { batches } => emit(
            Level::Warn,
            format_args!(
                "{name} log on disk{disk}: repaired from its second copy (batches: {batches})"
            ),
        ),
    }
}

pub(super) const fn accept_loss_message(error: LogError) -> &'static str {
    match error {
        LogError::Recovering => "the log is still being read; try again",
        _ => "the log is not damaged; see storage logs",
    }
}

impl SubsystemLogs {
    pub const NO_DISK_MESSAGE: &str = "nothing is stored: no disk is in use; see storage format";

    /// Opens the logs. `identity` is a random number that is assigned to logs that do not exist yet.
    #[inline(never)]
    pub fn open(
        disks: &LogDisks,
        areas: &[&'static LogArea],
        identity: u64,
        memory: &mut dyn IoMemory,
    ) -> Result<Self, LogError> {
        let mut logical = disks.members.healthy[0];
        logical.log.sectors = disks.origin.log_sectors;
        let mut logs = Self {
            entries: Vec::with_capacity(areas.len()),
            mirror: Box::new(LogMirror::new(logical, areas, &disks.members)),
            is_installed: disks.origin.is_installed,
        };

        for area in areas {
            let mut setup = log_setup(&logical, area);
            setup.new_identity =
                (area.first >= LogArea::FIRST_UNFORMATTED_PART).then_some(identity ^ area.first);
            match Log::open(&setup, memory) {
                Ok(log) => logs.entries.push(OpenLog {
                    area,
                    log: Box::new(log),
                    retry: DiskBackoff::default(),
                }),
                Err(error) => {
                    logs.close(&mut |buffer| memory.release_buffer(buffer));
                    return Err(error);
                }
            }
        }
        Ok(logs)
    }

    /// Returns the log in `area`. Panics if no subsystem has declared it.
    pub fn get(&self, area: &LogArea) -> &Log {
        let found = self.entries.iter().find(|it| it.area == area);
        found.map_or_else(|| absent(area), |it| &it.log)
    }

    pub fn get_mut(&mut self, area: &LogArea) -> &mut Log {
        &mut Self::entry_mut(&mut self.entries, area).log
    }

    fn entry_mut<'a>(entries: &'a mut [OpenLog], area: &LogArea) -> &'a mut OpenLog {
        let found = entries.iter_mut().find(|it| it.area == area);
        found.unwrap_or_else(|| absent(area))
    }

    /// Advances a log, passing recovered records to `recovered`. After a disk failure, the log is reopened with a delay
    /// and its records are replayed.
    pub fn step(
        &mut self,
        area: &LogArea,
        now: Instant,
        io: &mut dyn SubmitIo,
        recovered: &mut dyn FnMut(Lsn, &[u8]),
    ) {
        let OpenLog { log, retry, .. } = Self::entry_mut(&mut self.entries, area);
        let io = &mut self.mirror.over(io);
        let is_lost = log.damage().is_some();
        log.step(now, io, &mut |lsn, record| {
            if !is_lost {
                recovered(lsn, record);
            }
        });
        if log.may_reopen() && retry.is_due(now) {
            let is_strict = retry.record_attempt(now);
            log.reopen(is_strict);
        }
    }

    /// Submits the appended records.
    pub fn submit_appended(&mut self, now: Instant, io: &mut dyn SubmitIo) {
        let io = &mut self.mirror.over(io);
        let open = self.entries.iter_mut().filter(|it| it.log.is_open());
        open.for_each(|it| it.log.step(now, io, &mut |_, _| {}));
    }

    /// Releases the buffers of all logs, which must be idle.
    pub fn close(self, release: &mut dyn FnMut(Buffer)) {
        self.entries
            .into_iter()
            .for_each(|it| it.log.close(release));
        self.mirror.close(release);
    }

    pub fn write_events_to_log(&mut self, emit: &mut LogFn<'_>) {
        for entry in &mut self.entries {
            log_events(&mut entry.log, entry.area.name, emit);
        }
    }

    /// Stops writing to disks that were unplugged or are being formatted.
    pub(super) fn drop_absent_disks(&mut self, layouts: &DiskLayouts) {
        self.mirror.retain(|layout| is_present(layout, layouts));
    }

    /// Advances the mirror, and passes its completions to the logs.
    pub(super) fn step_mirror(
        &mut self,
        now: Instant,
        io: &mut dyn SubmitIo,
        memory: &mut dyn IoMemory,
    ) {
        self.mirror.step(now, io, memory);
        if let Some(primary) = self.mirror.primary() {
            for entry in &mut self.entries {
                entry.log.set_disk(primary.log.disk);
            }
        }
        while let Some(done) = self.mirror.take_completion() {
            let id = LogId::from_tag(done.request.tag.number);
            let mut entries = self.entries.iter_mut();
            if let Some(entry) = entries.find(|it| LogId::for_area(it.area) == id) {
                entry.log.on_done(now, done);
            }
        }
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        if self.mirror.has_events() {
            return Some(Instant::ZERO);
        }
        self.entries.iter().filter_map(OpenLog::next_deadline).min()
    }

    /// The logs that have I/O in flight or a deadline, as a bit set indexed by the first part of their area.
    pub fn busy_areas(&self) -> u64 {
        const _: () = assert!(LogArea::PART_COUNT <= u64::BITS as u64);
        let is_busy = |it: &&OpenLog| !it.log.is_idle() || it.next_deadline().is_some();
        self.entries
            .iter()
            .filter(is_busy)
            .fold(0, |set, it| set | 1 << it.area.first)
    }

    /// Whether no log has I/O in flight.
    pub fn are_idle(&self) -> bool {
        self.mirror.is_idle()
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        for (_, log) in self.iter() {
            log.visit_usages(visit);
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = (&'static LogArea, &Log)> {
        self.entries.iter().map(|it| (it.area, &*it.log))
    }
}

#[cold]
fn absent(area: &LogArea) -> ! {
    panic!("no subsystem declares the log {}", area.name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_base::disk::SECTOR_BYTES;
    use rayos_block::rig::RamDisks;
    use rayos_partition::log_setup;
    use rayos_wal::{Log, LogArea, LogState, Lsn};

    const SECTORS: u64 = 24 << 11;
    const NOW: Instant = Instant::from_nanos(1);
    const AREAS: &[&LogArea] = &[&LogArea::AUDIT, &LogArea::MESSAGES];

    fn opened(layout: DiskLayout, rig: &mut RamDisks) -> SystemDisk {
        opened_first(&[layout], rig)
    }

    fn opened_first(layouts: &[DiskLayout], rig: &mut RamDisks) -> SystemDisk {
        let candidates: Vec<_> = layouts.iter().copied().map(LogDisks::single).collect();
        let mut system_disk = SystemDisk::None;
        let retry = DiskBackoff::default();
        let open = |disks: &_| SubsystemLogs::open(disks, AREAS, 1, rig);
        let opened = system_disk.open_first(NOW, &candidates, retry, open);
        assert_eq!(opened.is_some(), system_disk.logs().is_some());
        system_disk
    }

    /// Sets up a system disk and opens its audit log.
    fn in_use(rig: &mut RamDisks) -> (DiskLayout, SubsystemLogs) {
        let layout = DiskLayout::plan(0, SECTORS).expect("it is large enough");
        rig.disks = std::vec![std::vec![0; SECTORS as usize * SECTOR_BYTES]];
        for area in AREAS {
            let disk = &mut rig.disks[0];
            Log::format(&log_setup(&layout, area), 7, &mut |sector, bytes| {
                disk[sector as usize * SECTOR_BYTES..][..SECTOR_BYTES].copy_from_slice(bytes);
            })
            .expect("there is room for it");
        }
        let SystemDisk::InUse { layout, mut logs } = opened(layout, rig) else {
            panic!("it is in use");
        };
        while !logs.get(&LogArea::AUDIT).is_open() {
            step(&mut logs, rig);
        }
        (layout, logs)
    }

    fn audit(logs: &mut SubsystemLogs) -> &mut Log {
        logs.get_mut(&LogArea::AUDIT)
    }

    fn complete_next(logs: &mut SubsystemLogs, rig: &mut RamDisks) {
        if let Some(done) = rig.complete_next() {
            logs.mirror.on_done(done);
        }
        logs.step_mirror(NOW, rig, &mut RamDisks::default());
    }

    fn step(logs: &mut SubsystemLogs, rig: &mut RamDisks) {
        complete_next(logs, rig);
        for area in AREAS {
            logs.step(area, NOW, rig, &mut |_, _| {});
        }
    }

    #[test]
    fn closing_logs_wait_for_the_disk_without_a_deadline() {
        let mut rig = RamDisks::default();
        let (_, mut logs) = in_use(&mut rig);
        audit(&mut logs).append(b"on its way").expect("it is open");
        logs.submit_appended(NOW, &mut rig);
        audit(&mut logs).append(b"not sent").expect("it is open");
        assert!(!logs.are_idle());
        assert_eq!(SystemDisk::Closing(logs).next_deadline(), None);
    }

    #[test]
    fn a_log_that_fails_during_a_read_schedules_its_reopening() {
        let mut rig = RamDisks::default();
        let (layout, mut logs) = in_use(&mut rig);
        let lsn = audit(&mut logs).append(b"to be read").expect("it is open");
        (0..10).for_each(|_| step(&mut logs, &mut rig));
        audit(&mut logs).start_read(lsn, lsn).expect("it is safe");
        rig.bad_sectors = (0..SECTORS).collect();
        audit(&mut logs).append(b"lost").expect("it is open");
        (0..10).for_each(|_| step(&mut logs, &mut rig));
        assert!(logs.get(&LogArea::AUDIT).has_failed() && !logs.get(&LogArea::AUDIT).may_reopen());
        assert!(audit(&mut logs).poll_read(&mut |_, _| {}).is_some());
        let system_disk = SystemDisk::InUse { layout, logs };
        assert!(system_disk.next_deadline().is_some());
    }

    #[test]
    fn a_write_that_waits_for_the_pool_fails_when_the_pool_stops() {
        let mut rig = RamDisks::default();
        let (layout, mut logs) = in_use(&mut rig);
        let mut members = LogDisks::single(layout).members;
        members.has_unrecorded_stale = true;
        logs.mirror.follow(&members);
        audit(&mut logs).append(b"held").expect("it is open");
        for is_stopped in [false, true] {
            logs.mirror.set_pool_stopped(is_stopped);
            (0..10).for_each(|_| step(&mut logs, &mut rig));
            assert_eq!(audit(&mut logs).has_failed(), is_stopped);
        }
    }

    #[test]
    fn a_disk_whose_log_partition_is_too_small_is_not_tried_again() {
        let mut layout = DiskLayout::plan(0, SECTORS).expect("it is large enough");
        layout.log.sectors = 64;
        let system_disk = opened(layout, &mut RamDisks::new(&[SECTORS]));
        assert_eq!(system_disk.error(), Some(LogError::RegionTooSmall));
        assert_eq!(system_disk.next_deadline(), None);
        let system_disk = opened(layout, &mut RamDisks::new(&[SECTORS]));
        let SystemDisk::Failed { tried, retry, .. } = system_disk else {
            panic!("it has failed");
        };
        let error = LogError::NoMemory;
        let out_of_memory = SystemDisk::Failed {
            tried,
            error,
            retry,
        };
        assert!(out_of_memory.next_deadline().is_some_and(|at| at > NOW));
    }

    #[test]
    fn an_unusable_disk_does_not_keep_a_good_one_from_becoming_the_system_disk() {
        let mut useless = DiskLayout::plan(0, SECTORS).expect("it is large enough");
        useless.log.sectors = 64;
        let good = DiskLayout::plan(1, SECTORS).expect("it is large enough");
        let mut rig = RamDisks::new(&[SECTORS, SECTORS]);
        let system_disk = opened_first(&[useless, good], &mut rig);
        assert_eq!(system_disk.layout(), Some(&good));
    }

    /// Opens the log and appends to it; returns the number of records recovered.
    fn open_and_append(area: &'static LogArea, rig: &mut RamDisks) -> Result<usize, LogError> {
        let layout = DiskLayout::plan(0, SECTORS).expect("it is large enough");
        let mut logs = SubsystemLogs::open(&LogDisks::single(layout), &[area], 1, rig)?;
        let mut recovered = 0;
        while !logs.get(area).is_open() {
            logs.step(area, NOW, rig, &mut |_, _| recovered += 1);
            if let LogState::Failed(error) = logs.get(area).view().state {
                return Err(error);
            }
            complete_next(&mut logs, rig);
        }
        logs.get_mut(area).append(b"a knock")?;
        while !logs.are_idle() || logs.get(area).durable().last_lsn() == Lsn(0) {
            logs.submit_appended(NOW, rig);
            complete_next(&mut logs, rig);
        }
        Ok(recovered)
    }

    #[test]
    fn a_missing_log_is_created_but_a_damaged_one_is_never_overwritten() {
        const NEW: &LogArea = &LogArea::small("new", LogArea::FIRST_UNFORMATTED_PART, 2);
        let mut rig = RamDisks::new(&[SECTORS]);
        // Formatting gives each part an empty log of its own.
        let layout = DiskLayout::plan(0, SECTORS).expect("it is large enough");
        let part = LogArea::small("", NEW.first, 1);
        Log::format(&log_setup(&layout, &part), 7, &mut |sector, bytes| {
            rig.disks[0][sector as usize * SECTOR_BYTES..][..SECTOR_BYTES].copy_from_slice(bytes);
        })
        .expect("there is room for it");
        assert_eq!(open_and_append(NEW, &mut rig), Ok(0));
        assert_eq!(open_and_append(NEW, &mut rig), Ok(1));
        // If a later kernel version puts a longer log in this area, it must not overwrite the existing log.
        const LONGER: &LogArea = &LogArea::small("longer", LogArea::FIRST_UNFORMATTED_PART, 4);
        assert_eq!(
            open_and_append(LONGER, &mut rig),
            Err(LogError::GeometryMismatch)
        );
        for sector in 0..32 {
            let at = (log_setup(&layout, NEW).region.first + sector) as usize * SECTOR_BYTES;
            rig.disks[0][at + 100] ^= 1;
        }
        assert_eq!(open_and_append(NEW, &mut rig), Err(LogError::NotFormatted));
    }
}
