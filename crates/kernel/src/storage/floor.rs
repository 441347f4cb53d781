//! All storage machines together, and the disk queues that they share.
//!
//! In a tick, `receive` collects the disks' answers, `step` hands them to their owners and
//! runs each of these, and `send` passes new requests to the disks.

use super::errands::Errands;
use super::home::{Change, Home};
use super::measure::Measure;
use super::pool::Pool;
use super::shelf::Shelf;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use rayos_base::disk::Disks;
use rayos_base::limits::{DISK_ERRAND_BYTES, DISK_ERRANDS_MAX, DISKS_MAX, LOAD_BUFFERS_MAX};
use rayos_base::log::Tell;
use rayos_base::metric::Usage;
use rayos_base::time::Instant;
use rayos_block::queues;
use rayos_block::{IoDone, Memory, Owner, Queues};
use rayos_fat::files::Files;
use rayos_partition::drafts;
use rayos_partition::{DiskState, Layouts};
use rayos_volumes::Volumes;
use rayos_wal::LogArea;
use rayos_wal::{Log, LogId, Lsn};

pub struct Storage {
    pub queues: Queues,
    pub errands: Errands,
    pub files: Box<Files>,
    pub layouts: Box<Layouts>,
    pub measure: Measure,
    pub home: Home,
    pub volumes: Box<Volumes>,
    pub pool: Box<Pool>,
    /// Answers of disks for whoever loads them on purpose.
    pub for_loads: VecDeque<IoDone>,
    /// The id of the next pool that is created.
    pool_id: u64,
    /// The logs that subsystems want on the disk in use.
    areas: Vec<&'static LogArea>,
    shelf: Shelf,
}

impl Storage {
    #[inline(never)]
    pub fn new(seed: u64, areas: Vec<&'static LogArea>, memory: &mut dyn Memory) -> Self {
        let mut errands = Errands::default();
        for _ in 0..DISK_ERRANDS_MAX {
            if let Some(buffer) = memory.take_buffer(DISK_ERRAND_BYTES) {
                errands.add_buffer(buffer);
            }
        }
        Self {
            queues: Queues::default(),
            errands,
            files: Files::boxed(),
            layouts: Box::new(Layouts::new(seed, drafts, memory)),
            measure: Measure::default(),
            home: Home::None,
            volumes: Volumes::boxed(),
            pool: Box::default(),
            for_loads: VecDeque::with_capacity(LOAD_BUFFERS_MAX),
            pool_id: seed,
            areas,
            shelf: Shelf::default(),
        }
    }

    pub fn step(&mut self, now: Instant, memory: &mut dyn Memory) {
        while let Some(done) = self.queues.take_done() {
            match done.request.tag.owner {
                Owner::Errand(_) => {
                    if done.request.operation.is_change() {
                        self.layouts.look_again(done.request.disk);
                    }
                    self.errands.on_done(done);
                }
                Owner::Update => self.errands.on_done(done),
                Owner::Load => self.for_loads.push_back(done),
                Owner::File => self.files.on_done(now, done),
                Owner::Layout => self.layouts.on_done(now, done, &mut self.queues),
                Owner::Bench(_) => self.measure.on_done(now, done),
                Owner::Log if LogId::of_tag(done.request.tag.number).disk().is_some() => {
                    self.pool.on_done(now, done);
                }
                Owner::Log => {
                    if let Some(logs) = self.home.any_logs_mut() {
                        logs.on_done(now, done);
                    }
                }
                Owner::Volume => self.volumes.on_done(done),
            }
        }
        self.layouts.step(now, &mut self.queues);
        if let Some((disk, policy)) = self.measure.take_scheduler_change() {
            // A disk that has gone needs none.
            let _ = self
                .queues
                .apply(now, queues::Change::Policy { disk, policy });
        }
        let layouts = &self.layouts;
        self.measure
            .step(now, &mut self.queues, &|disk| layouts.state(disk));
        self.mind_home(now, memory);
        self.files.step(now, &mut self.queues);
        self.step_pool(now, memory);
        // What was closed meanwhile makes room for the next in the same tick.
        self.mind_home(now, memory);
    }

    /// Goes on with the log of a subsystem. What it held when it was opened goes to `recovered`.
    /// `None` when no disk is in use.
    pub fn step_log(
        &mut self,
        area: &LogArea,
        now: Instant,
        recovered: &mut dyn FnMut(Lsn, &[u8]),
    ) -> Option<&mut Log> {
        let logs = self.home.logs_mut()?;
        logs.step(area, now, &mut self.queues, recovered);
        Some(logs.get_mut(area))
    }

    /// Passes new requests to the disks.
    pub fn send(&mut self, now: Instant, disks: &mut dyn Disks) {
        if let Some(logs) = self.home.logs_mut() {
            logs.send(now, &mut self.queues);
        }
        self.queues.send(now, disks);
    }

    /// Runs the volumes and the pool.
    fn step_pool(&mut self, now: Instant, memory: &mut dyn Memory) {
        let (pool, volumes, queues) = (&mut *self.pool, &mut *self.volumes, &mut self.queues);
        pool.step(now, &self.layouts, &mut self.shelf, memory, queues);
        let home = self.home.layout().map(|layout| layout.pool.disk);
        pool.mind(now, volumes, &self.layouts, (home, self.pool_id), memory);
        volumes.step(now, queues, pool);
        pool.send(now, queues);
    }

    /// Mounts the files of the disk that has come into use, or unmounts them.
    fn mind_home(&mut self, now: Instant, memory: &mut dyn Memory) {
        // A disk that is formatted again must not take what its logs held before for theirs.
        let identity = self.pool_id ^ now.as_nanos();
        let wanted = (&self.areas[..], identity);
        let shelf = &mut self.shelf;
        match self.home.step(now, &self.layouts, wanted, shelf, memory) {
            Some(Change::Opened(layout)) => self.files.mount(layout.exchange, memory),
            Some(Change::Closed) => self.files.unmount(),
            None => {}
        }
    }

    /// Reports damaged and repaired logs to the kernel log.
    pub fn tell_news(&mut self, tell: &mut Tell<'_>) {
        self.pool.tell_news(tell);
        self.volumes.tell_news(tell);
        if let Some(logs) = self.home.logs_mut() {
            logs.tell_news(tell);
        }
    }

    /// Is a disk about to be in use? What is wanted of it may wait a little.
    pub fn is_preparing(&self) -> bool {
        match &self.home {
            Home::None => {
                let mut states = (0..DISKS_MAX).map(|disk| self.layouts.state(disk));
                states.any(|state| {
                    matches!(state, DiskState::Looking | DiskState::Formatting)
                        || state.layout().is_some()
                })
            }
            Home::Closing(_) => true,
            Home::Failed { .. } => false,
            Home::InUse { logs, .. } => {
                let is_read = logs.all().all(|(_, log)| !log.is_recovering());
                let has_pool = self.volumes.is_mounted() || !self.pool.is_preparing();
                let is_ready = has_pool && !self.volumes.is_mounting() && !self.files.is_mounting();
                !(is_read && is_ready)
            }
        }
    }

    pub fn next_deadline(&self, now: Instant) -> Option<Instant> {
        let deadlines = [
            self.queues.next_deadline(now),
            self.files.next_deadline(now),
            self.measure.next_deadline(now),
            self.volumes.next_deadline(),
            self.pool.next_deadline(),
            self.home.next_deadline(),
            self.layouts.next_deadline(),
        ];
        deadlines.into_iter().flatten().min()
    }

    pub(super) fn are_logs_idle(&self) -> bool {
        let logs = self.home.logs();
        logs.is_none_or(|it| it.are_idle() && it.next_deadline().is_none())
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        self.queues.visit_usages(visit);
        visit(&self.errands.usage());
        self.files.visit_usages(visit);
        visit(&self.measure.usage());
        self.volumes.visit_usages(visit);
        self.pool.visit_usages(visit);
        visit(&self.shelf.usage());
        if let Some(logs) = self.home.logs() {
            logs.visit_usages(visit);
        }
    }
}
