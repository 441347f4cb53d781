//! All storage state machines, and the disk queues that they share.
//!
//! In a tick, `receive` collects the disks' completions, `step` dispatches them to their owners and runs each owner,
//! and `send_requests` passes new requests to the disks.

use super::Lookup;
use super::benchmark::DiskBenchmark;
use super::buffer_pool::DmaBufferPool;
use super::bundle_source::Bundle;
use super::maintenance::PoolMaintenance;
use super::pool::DiskPool;
use super::raw_runner::{RawDiskResult, RawDiskRunner};
use super::system_disk::{SubsystemLogs, SystemDisk, SystemDiskChange};
use crate::storage::limits::LOAD_BUFFERS_MAX;
use crate::subsystem::{Failure, RequestHealth, TaskContext};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::vec::Vec;
use rayos_base::disk::Disks;
use rayos_base::limits::DISKS_MAX;
use rayos_base::log::LogFn;
use rayos_base::metric::Usage;
use rayos_base::task::LocalBoxFuture;
use rayos_base::time::Instant;
use rayos_block::{BlockQueues, IoCompletion, IoMemory, IoOwner, IoRequest};
use rayos_fat::files::Files;
use rayos_partition::keys::DiskKeys;
use rayos_partition::{DiskContents, DiskLayouts, DiskState};
use rayos_volumes::Volumes;
use rayos_wal::{Log, LogArea, LogId, Lsn};

/// Adds the key slot that opens a new disk at boot. The flag says whether RayOS is being installed on the disk.
type SealKeysFn = for<'a> fn(
    &'a mut TaskContext,
    &'a mut DiskKeys,
    bool,
) -> LocalBoxFuture<'a, Result<(), Failure>>;

pub struct Storage {
    pub queues: BlockQueues,
    pub raw_runner: RawDiskRunner,
    pub files: Box<Files>,
    pub layouts: DiskLayouts,
    pub benchmark: DiskBenchmark,
    pub system_disk: SystemDisk,
    pub volumes: Box<Volumes>,
    pub pool: Box<DiskPool>,
    /// Completions for the load generator.
    pub load_completions: VecDeque<IoCompletion>,
    /// Set by `encryption`, which can use the TPM.
    pub(crate) seal_keys: Option<SealKeysFn>,
    /// Whether `encryption` is trying to unlock a disk.
    pub(crate) is_unlocking: bool,
    /// Whether `install` has succeeded since the boot.
    pub(crate) has_run_install: bool,
    pub(crate) bundle: Bundle,
    /// By disk index. Logs, volumes and files all wait for these requests.
    pub(super) disk_health: Vec<RequestHealth>,
    pub(super) maintenance: PoolMaintenance,
    /// Whether a system disk has been in use since the boot.
    had_system_disk: bool,
    /// The id of the next pool that is created.
    pool_id: u64,
    /// The logs that subsystems need on the system disk.
    areas: Vec<&'static LogArea>,
    buffers: DmaBufferPool,
}

impl Storage {
    #[inline(never)]
    pub fn new(seed: u64, areas: Vec<&'static LogArea>, memory: &mut dyn IoMemory) -> Self {
        Self {
            queues: BlockQueues::default(),
            raw_runner: RawDiskRunner::new(memory),
            files: Files::boxed(),
            layouts: DiskLayouts::new(seed, memory),
            benchmark: DiskBenchmark::default(),
            system_disk: SystemDisk::None,
            volumes: Volumes::boxed(),
            pool: Box::default(),
            load_completions: VecDeque::with_capacity(LOAD_BUFFERS_MAX),
            seal_keys: None,
            is_unlocking: false,
            has_run_install: false,
            bundle: Bundle::default(),
            disk_health: (0..DISKS_MAX)
                .map(|disk| RequestHealth::new(&format!("disk{disk}"), "io"))
                .collect(),
            maintenance: PoolMaintenance::new(),
            had_system_disk: false,
            pool_id: seed,
            areas,
            buffers: DmaBufferPool::default(),
        }
    }

    pub fn step(&mut self, now: Instant, memory: &mut dyn IoMemory) {
        while let Some(done) = self.queues.take_completion() {
            match done.request.tag.owner {
                IoOwner::Raw(_) => {
                    if done.request.operation.is_mutating() {
                        self.layouts.reprobe(done.request.disk);
                    }
                    self.raw_runner.on_done(done);
                }
                IoOwner::Update | IoOwner::BootLog => self.raw_runner.on_done(done),
                IoOwner::Load => self.load_completions.push_back(done),
                IoOwner::File => self.files.on_done(now, done),
                IoOwner::Layout => self.layouts.on_done(now, done, &mut self.queues),
                IoOwner::Bench(_) => self.benchmark.on_done(now, done),
                IoOwner::Log if LogId::from_tag(done.request.tag.number).disk().is_some() => {
                    self.pool.on_done(now, done);
                }
                IoOwner::Log => {
                    if let Some(logs) = self.system_disk.open_or_closing_logs() {
                        logs.mirror.on_done(done);
                    }
                }
                IoOwner::Volume => self.volumes.on_done(done),
            }
        }

        self.layouts.step(now, &mut self.queues);
        if let Some((disk, cipher)) = self.layouts.take_cipher_change() {
            invariant!(some self.queues.queue_mut(disk), "the disk was read").set_cipher(cipher);
        }

        if let Some((disk, policy)) = self.benchmark.take_scheduler_change() {
            // Fails only if the disk is gone, and then it needs no scheduler.
            self.queues.set_policy(now, disk, policy);
        }
        let layouts = &self.layouts;
        self.benchmark
            .step(now, &mut self.queues, &|disk| layouts.state(disk));

        self.step_pool(now, memory);
        if let Some(logs) = self.system_disk.open_or_closing_logs() {
            let memory = &mut self.buffers.with_fallback(memory);
            logs.step_mirror(now, &mut self.queues, memory);
        }

        self.update_system_disk(now, memory);
        self.files.step(now, &mut self.queues);
        // If the system disk was closed meanwhile, open the next one in the same tick.
        self.update_system_disk(now, memory);
    }

    /// Advances a subsystem's log. While the log is being opened, its existing records are passed to `recovered`.
    /// Returns `None` if there is no system disk.
    pub fn step_log(
        &mut self,
        area: &LogArea,
        now: Instant,
        recovered: &mut dyn FnMut(Lsn, &[u8]),
    ) -> Option<&mut Log> {
        let logs = self.system_disk.logs_mut()?;
        logs.step(area, now, &mut self.queues, recovered);
        Some(logs.get_mut(area))
    }

    /// Passes new requests to the disks.
    pub fn send_requests(&mut self, now: Instant, disks: &mut dyn Disks) {
        if let Some(logs) = self.system_disk.logs_mut() {
            logs.submit_appended(now, &mut self.queues);
        }
        self.queues.dispatch(now, disks);
    }

    /// Runs the volumes and the pool.
    pub(crate) fn step_pool(&mut self, now: Instant, memory: &mut dyn IoMemory) {
        let pool = &mut *self.pool;
        let volumes = &mut *self.volumes;
        let queues = &mut self.queues;
        pool.step(now, &self.layouts, &mut self.buffers, memory, queues);
        let layout = self.system_disk.layout();
        let system_disk = layout.map(|layout| layout.pool.disk);
        pool.update_mount(
            now,
            volumes,
            &self.layouts,
            system_disk,
            self.pool_id,
            memory,
        );
        let mirror = self.system_disk.logs_mut().map(|it| &mut *it.mirror);
        pool.follow_mirror(volumes, mirror);
        volumes.grow_cache(memory);
        volumes.step(now, queues, pool);
        if pool.maybe_remount(now, volumes) {
            // No I/O is in flight that would cause another tick.
            pool.step(now, &self.layouts, &mut self.buffers, memory, queues);
            volumes.step(now, queues, pool);
        }
        if let Some(logs) = self.system_disk.logs_mut() {
            logs.drop_absent_disks(&self.layouts);
            pool.update_mirror(volumes, &mut logs.mirror);
        }
        pool.submit_appended(now, queues);
    }

    /// Opens or closes the system disk, and mounts or unmounts its files.
    fn update_system_disk(&mut self, now: Instant, memory: &mut dyn IoMemory) {
        // Give new logs a fresh identity, so that they reject records left on the disk from before it was reformatted.
        let identity = self.pool_id ^ now.as_nanos();
        let open = |disks: &_, buffers: &mut DmaBufferPool| {
            let memory = &mut buffers.with_fallback(memory);
            SubsystemLogs::open(disks, &self.areas, identity, memory)
        };
        let buffers = &mut self.buffers;
        let candidates = || self.pool.log_disks(&self.volumes, &self.layouts);
        match self
            .system_disk
            .step(now, &self.layouts, buffers, candidates, open)
        {
            Some(SystemDiskChange::Opened(layout)) => {
                self.had_system_disk = true;
                self.files.mount(layout.exchange, memory);
            }
            Some(SystemDiskChange::Closed) => self.files.unmount(),
            None => {}
        }
    }

    /// Reports damaged and repaired logs to the kernel log.
    pub fn write_events_to_log(&mut self, log: &mut LogFn<'_>) {
        self.pool.write_events_to_log(log);
        self.volumes.log_events(log);
        if let Some(logs) = self.system_disk.logs_mut() {
            logs.write_events_to_log(log);
        }
    }

    /// Whether a disk is formatted for RayOS, even if it cannot be used.
    pub fn has_system_disk(&self) -> bool {
        (0..DISKS_MAX).any(|disk| self.layouts.state(disk).partitions().is_some())
    }

    /// Whether the machine has had no system disk since it booted, and is not preparing one.
    pub(crate) fn awaits_install(&self) -> bool {
        !self.had_system_disk && !self.has_system_disk() && !self.is_preparing()
    }

    /// The disk to suggest for `install`, if there is a boot stick and no system disk. Blank disks come first.
    pub(crate) fn install_target(&self) -> Option<usize> {
        let stick = self.layouts.find_boot_volume(|_| true)?.disk;
        if self.had_system_disk || self.has_system_disk() {
            return None;
        }
        let mut used = None;
        for disk in (0..DISKS_MAX).filter(|disk| *disk != stick) {
            match self.layouts.state(disk) {
                DiskState::Known(DiskContents::Blank) => return Some(disk),
                DiskState::Known(
                    DiskContents::Foreign { .. }
                    | DiskContents::Unpartitioned { .. }
                    | DiskContents::Damaged(_),
                ) => used = used.or(Some(disk)),
                _ => {}
            }
        }
        used
    }

    /// Whether the system disk was unplugged or overwritten, and no other has taken its place.
    pub(crate) fn has_lost_system_disk(&self) -> bool {
        self.had_system_disk && self.system_disk.layout().is_none() && !self.is_preparing()
    }

    /// The used and total bytes of the pool, if it is mounted.
    pub(crate) fn pool_space(&self) -> Option<(u64, u64)> {
        let pool = self.volumes.is_mounted().then(|| self.volumes.view())?;
        Some((pool.used_bytes, pool.size_bytes))
    }

    /// Whether the logs and the pool in use are encrypted. Users' files never are.
    pub fn is_encrypted(&self) -> bool {
        self.system_disk
            .layout()
            .is_some_and(|it| it.keys.is_some())
    }

    pub(crate) fn is_formatting(&self) -> bool {
        (0..DISKS_MAX).any(|disk| self.layouts.state(disk) == DiskState::Formatting)
    }

    /// Whether a disk is about to become usable, so that commands should wait for it.
    pub fn is_preparing(&self) -> bool {
        match &self.system_disk {
            SystemDisk::None if self.is_unlocking => true,
            SystemDisk::None => {
                self.is_formatting()
                    || self.pool.is_reading(&self.layouts)
                    || !self.pool.log_disks(&self.volumes, &self.layouts).is_empty()
            }
            SystemDisk::Closing(_) => true,
            SystemDisk::Failed { .. } => false,
            SystemDisk::InUse { logs, .. } => {
                let is_read = logs.iter().all(|(_, log)| !log.is_recovering());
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
            self.benchmark.next_deadline(now),
            self.volumes.next_deadline(),
            self.pool.next_deadline(),
            self.maintenance.next_deadline(),
            self.system_disk.next_deadline(),
            self.layouts.next_deadline(),
        ];
        deadlines.into_iter().flatten().min()
    }

    pub(super) fn busy_logs(&self) -> u64 {
        let logs = self.system_disk.logs();
        logs.map_or(0, |it| it.busy_areas())
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        self.queues.visit_usages(visit);
        visit(&self.raw_runner.usage());
        self.files.visit_usages(visit);
        visit(&self.benchmark.usage());
        self.volumes.visit_usages(visit);
        self.pool.visit_usages(visit);
        visit(&self.buffers.usage());
        if let Some(logs) = self.system_disk.logs() {
            logs.visit_usages(visit);
        }
    }
}

/// Runs a request; fails if it cannot be started. A write stores `bytes`, padded with zeroes.
pub(crate) async fn run_raw_request(
    cx: &mut TaskContext,
    request: IoRequest,
    bytes: &[u8],
) -> Result<RawDiskResult, Failure> {
    // Otherwise a few sessions that repeat `update status` could fail an update.
    if matches!(request.tag.owner, IoOwner::Update | IoOwner::BootLog) {
        cx.wait_until(|kernel| !kernel.get::<Storage>().raw_runner.is_busy())
            .await;
    }
    let result = cx.request(|kernel, reply| {
        let now = kernel.now();
        let storage = kernel.get_mut::<Storage>();
        let io = &mut storage.queues;
        storage.raw_runner.start(now, reply, request, bytes, io)
    });
    result.await
}
