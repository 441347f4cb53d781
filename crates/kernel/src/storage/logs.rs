//! The subsystems' write-ahead logs on the system disk.
//!
//! A subsystem that declares a log in its registry entry calls `step` and appends to it. Records appended during a tick
//! are submitted at the end of that tick.

use alloc::boxed::Box;
use alloc::vec::Vec;
use rayos_base::buffer::Buffer;
use rayos_base::log::Level;
use rayos_base::log::LogFn;
use rayos_base::metric::Usage;
use rayos_base::time::Instant;
use rayos_block::retry::DiskBackoff;
use rayos_block::{IoDone, IoMemory, SubmitIo};
use rayos_partition::DiskLayout;
use rayos_partition::setup;
use rayos_wal::LogArea;
use rayos_wal::{Log, LogError, LogId, Lsn, WalEvent};

pub struct SubsystemLogs {
    entries: Vec<OpenLog>,
}

struct OpenLog {
    area: &'static LogArea,
    log: Box<Log>,
    /// Schedules reopening after a disk failure.
    retry: DiskBackoff,
}

/// Reports damage to the kernel log, once.
pub fn log_events(log: &mut Log, name: &str, emit: &mut LogFn<'_>) {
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

pub const fn accept_loss_message(error: LogError) -> &'static str {
    match error {
        LogError::Recovering => "the log is still being read; try again",
        _ => "the log is not damaged; see storage logs",
    }
}

impl SubsystemLogs {
    pub const NO_DISK: &str = "nothing is stored: no disk is in use; see storage format";

    /// `identity` is random, and used for logs that do not exist yet.
    #[inline(never)]
    pub fn open(
        layout: &DiskLayout,
        areas: &[&'static LogArea],
        identity: u64,
        memory: &mut dyn IoMemory,
    ) -> Result<Self, LogError> {
        let mut entries = Vec::with_capacity(areas.len());
        for area in areas {
            let mut setup = setup(layout, area);
            setup.new_identity =
                (area.first >= LogArea::FREE_FIRST).then_some(identity ^ area.first);
            match Log::open(&setup, memory) {
                Ok(log) => entries.push(OpenLog {
                    area,
                    log: Box::new(log),
                    retry: DiskBackoff::default(),
                }),
                Err(error) => {
                    Self { entries }.close(&mut |buffer| memory.release_buffer(buffer));
                    return Err(error);
                }
            }
        }
        Ok(Self { entries })
    }

    /// Panics if no subsystem declared this log.
    pub fn get(&self, area: &LogArea) -> &Log {
        let found = self.entries.iter().find(|entries| entries.area == area);
        found.map_or_else(|| absent(area), |entries| &entries.log)
    }

    pub fn get_mut(&mut self, area: &LogArea) -> &mut Log {
        &mut self.entry_mut(area).log
    }

    fn entry_mut(&mut self, area: &LogArea) -> &mut OpenLog {
        let found = self.entries.iter_mut().find(|entries| entries.area == area);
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
        let OpenLog { log, retry, .. } = self.entry_mut(area);
        let is_lost = log.damage().is_some();
        log.step(now, io, &mut |lsn, record| {
            if !is_lost {
                recovered(lsn, record);
            }
        });
        if log.may_reopen() && retry.is_due(now) {
            let is_strict = retry.begin(now);
            log.reopen(is_strict);
        }
    }

    /// Submits the appended records.
    pub fn send(&mut self, now: Instant, io: &mut dyn SubmitIo) {
        let open = self
            .entries
            .iter_mut()
            .filter(|entries| entries.log.is_open());
        open.for_each(|entries| entries.log.step(now, io, &mut |_, _| {}));
    }

    /// Releases the buffers of all logs, which must be idle.
    pub fn close(self, release: &mut dyn FnMut(Buffer)) {
        self.entries
            .into_iter()
            .for_each(|entries| entries.log.close(release));
    }

    pub fn log_events(&mut self, emit: &mut LogFn<'_>) {
        for entries in &mut self.entries {
            log_events(&mut entries.log, entries.area.name, emit);
        }
    }

    pub fn on_done(&mut self, now: Instant, done: IoDone) {
        let id = LogId::of_tag(done.request.tag.number);
        let mut entries = self.entries.iter_mut();
        if let Some(entries) = entries.find(|entries| LogId::of(entries.area) == id) {
            entries.log.on_done(now, done);
        }
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        let deadlines = self
            .entries
            .iter()
            .filter_map(|entries| match entries.log.may_reopen() {
                // The next step schedules the retry.
                true => entries.retry.next_deadline().or(Some(Instant::ZERO)),
                false => entries.log.next_deadline(),
            });
        deadlines.min()
    }

    pub fn accept_loss(&mut self, name: &str) -> Result<(), LogError> {
        let mut entries = self.entries.iter_mut();
        let found = entries.find(|entries| entries.area.name == name);
        found.map_or(Err(LogError::NotDamaged), |entries| {
            entries.log.accept_loss()
        })
    }

    /// Whether no log has I/O in flight.
    pub fn are_idle(&self) -> bool {
        self.entries.iter().all(|entries| entries.log.is_idle())
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        for (_, log) in self.all() {
            log.visit_usages(visit);
        }
    }

    pub fn all(&self) -> impl Iterator<Item = (&'static LogArea, &Log)> {
        self.entries
            .iter()
            .map(|entries| (entries.area, &*entries.log))
    }
}

#[cold]
fn absent(area: &LogArea) -> ! {
    panic!("no subsystem has asked for the log {}", area.name)
}
