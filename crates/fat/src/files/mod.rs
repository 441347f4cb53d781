//! The files of the exchange partition, and the commands on them.
//!
//! Operations run round-robin. An operation that misses the cache sleeps until the disk has read the sector. While one
//! operation commits a transaction, all other operations wait.
//!
//! Limits: `FILE_COMMANDS_MAX` commands at a time, plus the kernel's reclaim operation. Invariants: only one transaction
//! runs at a time, and operations see the volume as of the last complete one. After a power cut, a transaction has
//! either taken effect or not, apart from lost clusters, which are reclaimed later.
//!
//! Reclaiming is an ordinary operation, except that no other operation may change the volume or hold unpublished
//! clusters while it runs. It has priority for at most a second after a mount. After that, it yields to every command
//! that changes files.

mod cache;
mod charges;
mod client;
mod commit;
mod image;
pub mod listing;
mod locate;
mod operation;
mod owner;
mod partition;
mod report;

pub use client::{
    FILE_COMMAND_TIMEOUT, FatMountError, FileAction, FileError, FileRequest, FileTask, append_chunk,
};
pub use image::EmptyFatImage;
pub use owner::{FileOwner, is_program_file, is_user_file};

use crate::limits::{
    FILE_COMMANDS_MAX, FILE_LINE_BYTES, FILE_LINES_MAX, FILE_WRITE_BYTES, FILE_WRITES_MAX,
};
use crate::{
    ClusterSearch, CommitStage, FatAbort, FatError, FatGeometry, FatTimestamp, FatVolume,
    ReclaimedClusters,
};
use alloc::boxed::Box;
use cache::{LINE_SECTORS, SectorCache};
use charges::ClusterCharges;
use commit::{CommitContext, FatCommit, OVERLAY_BYTES, OverlayView, SectorOverlay, WriteBuffers};
use operation::{FatContext, FileOperation};
use partition::{FatPartition, FileIoTag};
use rayos_base::buffer::Buffer;
use rayos_base::disk::SECTOR_BYTES;
use rayos_base::fixed::Vec;
use rayos_base::limits::FILE_BUFFER_BYTES;
use rayos_base::measurement::{MeasurementVisitor, Value, emit};
use rayos_base::metric::Usage;
use rayos_base::time::{Duration, Instant};
use rayos_base::wall_clock::WallClock;
use rayos_block::region::DiskRegion;
use rayos_block::{IoCompletion, IoError, IoMemory, SubmitIo};

/// The most steps that one call to `Files::step` runs across all operations.
const STEP_BUDGET: usize = 8;
/// The number of operation slots. There is one for each command and one for reclaiming.
const SLOTS: usize = FILE_COMMANDS_MAX + 1;

/// The slot of the reclaim operation.
pub(crate) const RECLAIM_SLOT: usize = FILE_COMMANDS_MAX;
/// The longest time that commands wait while lost clusters are reclaimed after a mount.
const PRIORITY_PERIOD: Duration = Duration::from_secs(1);

#[derive(Default)]
enum State {
    /// No disk has an exchange partition.
    #[default]
    NoDisk,
    /// The boot sector is being read.
    Mounting(FatPartition),
    Mounted(Box<Mounted>),
    /// The mount failed. The partition is kept if the mount can be retried.
    Failed(FatMountError, Option<FatPartition>),
}

struct Mounted {
    volume: FatPartition,
    geometry: FatGeometry,
    search: ClusterSearch,
    /// The number of free clusters, once counted.
    free: Option<u32>,
    charges: ClusterCharges,
    /// The latest sign of damage that an operation has run into.
    damage: Option<FatError>,
    reclaiming: ReclaimSchedule,
    generation: u64,
    /// The commit in progress and the slot of its operation.
    commit: Option<(Box<FatCommit>, usize)>,
}

#[derive(Default)]
pub struct Files {
    /// The source of file timestamps.
    pub clock: WallClock,
    state: State,
    mounts: u32,
    cache: SectorCache,
    overlay: SectorOverlay,
    writes: WriteBuffers,
    /// Buffers that no operation is using.
    spare: Vec<Buffer, SLOTS>,
    operations: [Option<Box<FileOperation>>; SLOTS],
    /// The slot to run next.
    next_slot: usize,
    has_more: bool,
    counts: Counts,
}

counters! {
    /// File system counters since boot.
    #[derive(Copy)]
    struct Counts: "files" {
        /// The number of file operations started.
        operations,
        /// The peak number of concurrent file operations.
        operations_high_water: usize,
        /// The number of file operations refused because too many were in progress.
        operations_refused,
        /// The peak number of write buffers in use by the file system.
        writes_high_water: usize,
        /// The number of transactions that the file system has committed.
        changes,
        /// The number of failed reads and commits in the file system.
        failures,
        /// The number of disk completions ignored because no operation was waiting for them.
        answers_ignored,
    }
}

/// Size and usage of a mounted volume.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FatStats {
    pub geometry: FatGeometry,
    /// The number of free clusters, once counted.
    pub free: Option<u32>,
    /// The number of lost clusters freed; `None` until reclaiming has finished.
    pub reclaimed: Option<u32>,
}

impl FatStats {
    fn bytes(&self, clusters: u32) -> u64 {
        u64::from(clusters) * u64::from(self.geometry.cluster_bytes())
    }

    pub fn total_bytes(&self) -> u64 {
        self.bytes(self.geometry.clusters)
    }

    pub fn free_bytes(&self) -> Option<u64> {
        Some(self.bytes(self.free?))
    }
}

pub(crate) struct ReclaimSchedule {
    is_due: bool,
    /// Whether the volume has just been mounted. If so, reclaiming starts ahead of the waiting commands.
    is_fresh: bool,
    /// Until this time, reclaiming takes priority over commands that write.
    priority_until: Instant,
    /// The result of the last completed run, if any.
    pub last_result: Option<ReclaimedClusters>,
}

impl ReclaimSchedule {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            is_due: true,
            is_fresh: true,
            priority_until: now + PRIORITY_PERIOD,
            last_result: None,
        }
    }

    pub(crate) const fn reschedule(&mut self) {
        self.is_due = true;
    }
}

impl Files {
    /// Creates an unmounted file system. It is boxed because the struct is large.
    #[inline(never)]
    pub fn boxed() -> Box<Self> {
        Box::default()
    }

    /// Mounts a partition. Buffers are allocated on the first mount and never freed.
    pub fn mount(&mut self, region: DiskRegion, memory: &mut dyn IoMemory) {
        self.unmount();
        if self.allocate_buffers(memory).is_none() {
            self.state = State::Failed(FatMountError::NoMemory, None);
            return;
        }
        self.mounts += 1;
        self.state = State::Mounting(FatPartition {
            region,
            mount: self.mounts,
            transfer_bytes_max: SECTOR_BYTES,
            has_write_cache: true,
            needs_flush: false,
        });
        self.has_more = true;
    }

    pub const fn is_mounted(&self) -> bool {
        matches!(self.state, State::Mounted(_))
    }

    /// Why the last attempt to mount has failed.
    pub const fn mount_error(&self) -> Option<FatMountError> {
        match self.state {
            State::Failed(error, _) => Some(error),
            _ => None,
        }
    }

    /// The latest damage that an operation has run into since the mount.
    pub fn damage(&self) -> Option<FatError> {
        match &self.state {
            State::Mounted(mounted) => mounted.damage,
            _ => None,
        }
    }

    pub const fn is_mounting(&self) -> bool {
        matches!(self.state, State::Mounting(_))
    }

    /// Unmounts the partition, because its disk is gone or is being reformatted.
    pub fn unmount(&mut self) {
        self.state = State::NoDisk;
        self.cache.clear();
        self.overlay.clear();
        for operation in self.operations.iter_mut().flatten() {
            operation.abort();
        }
        self.drop_ended();
    }

    fn allocate_buffers(&mut self, memory: &mut dyn IoMemory) -> Option<()> {
        while !self.cache.is_full() {
            self.cache.add_buffer(memory.take_buffer(FILE_LINE_BYTES)?);
        }
        while !self.writes.is_full() {
            self.writes
                .add_buffer(memory.take_buffer(FILE_WRITE_BYTES)?);
        }
        if self.overlay.buffer.is_none() {
            self.overlay.buffer = Some(memory.take_buffer(OVERLAY_BYTES)?);
        }
        let running = self.operations.iter().flatten().count();
        for _ in running + self.spare.len()..SLOTS {
            // Cannot fail: `spare` holds one buffer per slot.
            let _ = self.spare.push(memory.take_buffer(FILE_BUFFER_BYTES)?);
        }
        Some(())
    }

    /// Makes progress without blocking.
    pub fn step(&mut self, now: Instant, io: &mut dyn SubmitIo) {
        self.has_more = false;
        self.drop_abandoned();
        self.advance(now, io);
        self.notify_callers();
    }

    fn advance(&mut self, now: Instant, io: &mut dyn SubmitIo) {
        if let State::Mounting(volume) = &self.state {
            let volume = *volume;
            self.continue_mounting(now, volume, io);
        }
        self.step_commit(now, io);
        self.maybe_reclaim(now);
        for _ in 0..STEP_BUDGET {
            if !self.step_operations(now, io) {
                return;
            }
            self.step_commit(now, io);
        }
        self.has_more = true;
    }

    /// Returns the time at which `step` must next be called, even if no disk request completes.
    pub fn next_deadline(&self, now: Instant) -> Option<Instant> {
        let mut operations = self.operations.iter().flatten();
        let has_output = operations.any(|operation| operation.needs_notification());
        (self.has_more || has_output || self.may_reclaim()).then_some(now)
    }

    fn continue_mounting(&mut self, now: Instant, mut volume: FatPartition, io: &mut dyn SubmitIo) {
        let Some(facts) = io.facts(volume.region.disk) else {
            self.state = State::Failed(FatMountError::Disk(IoError::NoDisk), None);
            self.fail_operations();
            return;
        };
        volume.transfer_bytes_max = facts.transfer_bytes_max;
        volume.has_write_cache = facts.has_write_cache;
        let Some(sector) = self.cache.sector(0) else {
            self.fetch(now, &volume, 0, io);
            return;
        };
        self.state = match FatGeometry::parse(sector, volume.region.sectors) {
            Ok(geometry) => State::Mounted(Box::new(Mounted {
                volume,
                geometry,
                search: ClusterSearch::default(),
                free: None,
                charges: ClusterCharges::default(),
                damage: None,
                reclaiming: ReclaimSchedule::new(now),
                generation: 0,
                commit: None,
            })),
            Err(error) => State::Failed(FatMountError::Fat(error), None),
        };
        if matches!(self.state, State::Failed(..)) {
            self.fail_operations();
        }
    }

    /// Loads the cache line of `sector`, unless it is already being loaded.
    fn fetch(&mut self, now: Instant, volume: &FatPartition, sector: u64, io: &mut dyn SubmitIo) {
        if self.cache.is_loading_sector(sector) || io.space(volume.region.disk) == 0 {
            return;
        }
        let first = sector / LINE_SECTORS * LINE_SECTORS;
        let end = volume.region.sectors.clamp(first, first + LINE_SECTORS);
        let mut failure = None;
        self.cache.load(sector, |slot, buffer| {
            let tag = FileIoTag::Line(slot);
            let sent = volume.submit(now, io, tag, first..end, Some(buffer));
            sent.map_err(|(error, buffer)| {
                failure = Some(error);
                buffer
            })
        });
        if let Some(error) = failure.filter(|error| *error != IoError::Full) {
            self.on_read_error(sector / LINE_SECTORS, error);
        }
    }

    /// Handles a failed read of a cache line. Fails the mount or the operations that were waiting for the line.
    fn on_read_error(&mut self, line: u64, error: IoError) {
        self.counts.failures += 1;
        if let State::Mounting(volume) = self.state {
            self.state = State::Failed(FatMountError::Disk(error), Some(volume));
            self.fail_operations();
            return;
        }
        let is_waiting = |operation: &&mut Box<FileOperation>| {
            operation
                .waits_for
                .is_some_and(|sector| sector / LINE_SECTORS == line)
        };
        for operation in self.operations.iter_mut().flatten().filter(is_waiting) {
            operation.waits_for = None;
            operation.fail(FileError::Disk(error));
        }
        self.has_more = true;
    }

    /// Fails the operations that were accepted before the mount failed.
    fn fail_operations(&mut self) {
        if let State::Failed(reason, _) = self.state {
            for operation in self.operations.iter_mut().flatten() {
                operation.abort();
                operation.result = Err(FileError::NotMounted(reason));
            }
        }
        self.drop_ended();
    }

    /// Handles a completed disk request.
    pub fn on_done(&mut self, _now: Instant, done: IoCompletion) {
        let Some((tag, mount)) = FileIoTag::parse(done.request.tag.number) else {
            self.counts.answers_ignored += 1;
            return;
        };
        let is_current = mount == self.mounts;
        match (tag, done.request.data) {
            (FileIoTag::Line(slot), Some(buffer)) => {
                let is_read = done.result.is_ok();
                let line = self.cache.on_loaded(slot, buffer, is_read);
                if let (Some(line), Err(error)) = (line.filter(|_| is_current), done.result) {
                    self.on_read_error(line, error);
                }
            }
            (FileIoTag::Write(slot), Some(buffer)) => {
                self.writes.release(slot, buffer);
                if let Some((commit, _)) = self.commit_of(is_current) {
                    commit.on_done(done.result);
                }
            }
            (FileIoTag::Flush, _) => {
                if let Some((commit, volume)) = self.commit_of(is_current) {
                    volume.needs_flush &= done.result.is_err();
                    commit.on_done(done.result);
                }
            }
            (FileIoTag::Line(_) | FileIoTag::Write(_), None) => self.counts.answers_ignored += 1,
        }
        self.has_more = true;
    }

    fn commit_of(&mut self, is_current: bool) -> Option<(&mut FatCommit, &mut FatPartition)> {
        match &mut self.state {
            State::Mounted(mounted) if is_current => {
                let Mounted { volume, commit, .. } = &mut **mounted;
                Some((&mut commit.as_mut()?.0, volume))
            }
            _ => None,
        }
    }

    /// Advances the commit in progress.
    fn step_commit(&mut self, now: Instant, io: &mut dyn SubmitIo) {
        let State::Mounted(mounted) = &mut self.state else {
            return;
        };
        // Wait for reads in flight; they could race with writes to the same sectors.
        let Some((commit, operation)) =
            mounted.commit.as_mut().filter(|_| !self.cache.is_loading())
        else {
            return;
        };

        let operation = *operation;
        let overlay = &self.overlay;
        let ended = commit.step(&mut CommitContext {
            now,
            io,
            volume: &mut mounted.volume,
            overlay,
            writes: &mut self.writes,
        });
        let in_use = &mut self.counts.writes_high_water;
        *in_use = (*in_use).max(self.writes.in_use());
        let Some(result) = ended else {
            return;
        };

        mounted.commit = None;
        if let Some(operation) = &mut self.operations[operation] {
            match result {
                Ok(()) => operation.on_committed(),
                Err(error) => operation.on_commit_failed(FileError::Disk(error)),
            }
        }

        let slots = self.overlay.slots().iter().enumerate();
        let mut is_visible = false;
        for (slot, (sector, stage)) in slots {
            is_visible |= matches!(stage, CommitStage::Visible | CommitStage::Last);
            self.cache.on_written(*sector, self.overlay.bytes(slot));
        }
        self.counts.changes += u64::from(result.is_ok());
        mounted.generation += u64::from(is_visible || result.is_err());
        self.overlay.clear();

        if result.is_err() {
            // Some of the sectors may have been written, so the cache and the free count are no longer valid.
            self.counts.failures += 1;
            self.cache.clear();
            mounted.free = None;
            if operation != RECLAIM_SLOT {
                mounted.reclaiming.reschedule();
            }
        }
        self.drop_ended();
    }

    /// Runs one step of one operation. Returns whether there may be more to do.
    fn step_operations(&mut self, now: Instant, io: &mut dyn SubmitIo) -> bool {
        let is_reclaiming = self.operations[RECLAIM_SLOT].is_some();
        for offset in 0..SLOTS {
            let State::Mounted(mounted) = &mut self.state else {
                return false;
            };
            if mounted.commit.is_some() {
                return false;
            }

            let index = (self.next_slot + offset) % SLOTS;
            let Some(operation) = &mut self.operations[index] else {
                continue;
            };
            let is_held =
                is_reclaiming && index != RECLAIM_SLOT && !operation.request.is_read_only();
            let is_loading = |sector| self.cache.is_loading_sector(sector);
            if is_held
                || operation.is_ended()
                || operation.is_waiting_for_caller()
                || operation.waits_for.is_some_and(is_loading)
            {
                continue;
            }

            let mut view = OverlayView {
                cache: &mut self.cache,
                overlay: &mut self.overlay,
                timestamp: self
                    .clock
                    .at(now)
                    .map_or(FatTimestamp::EPOCH, FatTimestamp::from_wall_time),
            };
            let sectors = &mut view;
            let geometry = &mounted.geometry;
            let status = operation.step(&mut FatContext {
                fat: &mut FatVolume { sectors, geometry },
                search: &mut mounted.search,
                free: &mut mounted.free,
                charges: &mut mounted.charges,
                payer: operation.payer,
                reclaimed: &mut mounted.reclaiming.last_result,
                generation: mounted.generation,
                changes: self.counts.changes + self.counts.failures,
            });

            operation.waits_for = None;
            match status {
                Ok(()) if self.overlay.is_empty() => {}
                Ok(()) => {
                    let commit = Box::new(FatCommit::new(&self.overlay));
                    mounted.commit = Some((commit, index));
                    operation.is_committing = true;
                }
                Err(FatAbort::CacheMiss(sector)) => {
                    self.overlay.clear();
                    operation.waits_for = Some(sector);
                    let volume = mounted.volume;
                    let is_streaming = operation.request.action == FileAction::Send;
                    self.fetch(now, &volume, sector, io);
                    // Read ahead only if this is the sole operation, to avoid evicting cache lines that other
                    // operations are waiting for.
                    if is_streaming && self.operations.iter().flatten().count() == 1 {
                        for sector in self.cache.read_ahead(sector, volume.region.sectors) {
                            self.fetch(now, &volume, sector, io);
                        }
                    }
                    continue;
                }
                Err(FatAbort::Failed(error)) => {
                    self.overlay.clear();
                    if matches!(error, FatError::BrokenChain { .. }) {
                        mounted.damage = Some(error);
                    }
                    operation.fail(FileError::Fat(error));
                }
            }

            self.next_slot = index + 1;
            self.drop_ended();
            return true;
        }
        false
    }

    /// Frees the slots of finished operations that no caller waits for.
    fn drop_ended(&mut self) {
        for slot in &mut self.operations {
            if let Some(operation) = slot.take_if(|it| it.is_ended() && it.id.is_none()) {
                // Cannot fail: `spare` holds one buffer per slot.
                let _ = self.spare.push(operation.buffer);
            }
        }
    }

    pub fn stats(&self) -> Option<FatStats> {
        let State::Mounted(mounted) = &self.state else {
            return None;
        };
        Some(FatStats {
            geometry: mounted.geometry,
            free: mounted.free,
            reclaimed: mounted.reclaiming.last_result.map(|found| found.clusters),
        })
    }

    pub fn visit_measurements(&self, visit: &mut MeasurementVisitor<'_>) {
        self.counts.visit(&[], visit);
        let Some((total, free)) = self
            .stats()
            .and_then(|it| Some((it.total_bytes(), it.free_bytes()?)))
        else {
            return;
        };
        let stats = [
            (
                "files_total_bytes",
                "Size of the file system.",
                Value::Gauge(total),
            ),
            (
                "files_free_bytes",
                "Room for more files.",
                Value::Gauge(free),
            ),
        ];
        emit(&[], visit, &stats);
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        let counts = &self.counts;
        let operations = self.operations[..FILE_COMMANDS_MAX]
            .iter()
            .flatten()
            .count();
        visit(&usage!(
            FILE_COMMANDS_MAX, used: operations, high_water: counts.operations_high_water,
            refused: counts.operations_refused
        ));
        visit(&usage!(FILE_LINES_MAX, used: self.cache.used()).evicting());
        visit(&self.overlay.usage());
        // Large writes use every buffer, so being full is normal and not worth a warning.
        visit(&usage!(FILE_WRITES_MAX, used: self.writes.in_use()).evicting());
    }

    /// Whether any waiting or running command may change the volume.
    fn has_writers(&self) -> bool {
        let mut commands = self.operations[..RECLAIM_SLOT].iter().flatten();
        commands.any(|operation| !operation.request.is_read_only())
    }

    /// Whether reclaiming can start now.
    fn may_reclaim(&self) -> bool {
        let State::Mounted(mounted) = &self.state else {
            return false;
        };
        let Mounted {
            reclaiming, commit, ..
        } = &**mounted;
        let is_quiet = reclaiming.is_fresh || !self.has_writers();
        reclaiming.is_due && is_quiet && commit.is_none() && self.operations[RECLAIM_SLOT].is_none()
    }

    /// Starts reclaiming when it is due, or aborts it when commands have waited long enough.
    fn maybe_reclaim(&mut self, now: Instant) {
        let may_begin = self.may_reclaim();
        let has_writers = self.has_writers();
        let State::Mounted(mounted) = &mut self.state else {
            return;
        };
        let reclaiming = &mut mounted.reclaiming;
        reclaiming.is_fresh = false;
        if may_begin && let Some(buffer) = self.spare.pop() {
            reclaiming.is_due = false;
            let request = FileRequest {
                path: Box::default(),
                action: FileAction::Reclaim,
            };
            let operation = FileOperation::new(None, request, buffer, mounted.generation);
            self.operations[RECLAIM_SLOT] = Some(Box::new(operation));
        } else if let Some(operation) = &mut self.operations[RECLAIM_SLOT]
            && has_writers
            && now >= reclaiming.priority_until
            && !operation.is_committing
        {
            reclaiming.is_due |= !operation.is_ended();
            operation.abort();
            self.drop_ended();
        }
    }
}

#[cfg(test)]
mod tests;
