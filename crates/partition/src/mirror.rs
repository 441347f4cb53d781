//! Mirrors the subsystems' logs, sector by sector, to the disks of the pool.
//!
//! The mirror stores no state of its own: the pool's journal says which disks are stale. A power cut needs no resync,
//! because the disks then differ only in unflushed writes, which a log's recovery rewrites or voids.
//!
//! Limits: `LOG_REQUESTS_MAX` requests of each log, and one chunk of a resync.
//! Invariants: a write succeeds only when every member has it or is durably recorded as stale. No write overlaps the
//! chunk that is being copied.

use crate::limits::LAYOUT_BUFFER_BYTES;
use crate::plan::DiskLayout;
use alloc::vec::Vec;
use core::ops::Range;
use rayos_base::buffer::Buffer;
use rayos_base::disk::DiskOperation::{self, Flush, Read, Write};
use rayos_base::disk::{BLOCK_BYTES, DiskInfo, SECTOR_BYTES};
use rayos_base::fixed;
use rayos_base::limits::DISKS_MAX;
use rayos_base::time::Instant;
use rayos_block::{IoCompletion, IoError, IoMemory, IoOwner, IoRequest, SubmitIo};
use rayos_wal::{LogArea, LogId};

const CHUNK_SECTORS: u64 = (LAYOUT_BUFFER_BYTES / SECTOR_BYTES) as u64;
const PAGE_SECTORS: u64 = (BLOCK_BYTES / SECTOR_BYTES) as u64;
/// A resync skips this many unreadable pages, because logs have second copies. More mean that the source is failing.
const UNREADABLE_PAGES_MAX: u32 = 16;
/// The tag number of a resync's requests. Logs number theirs from 1.
const RESYNC_TAG: u64 = 0;

/// The disks to which the pool writes.
#[derive(Default)]
pub struct MirrorMembers {
    pub healthy: fixed::Vec<DiskLayout, DISKS_MAX>,
    pub resyncing: fixed::Vec<DiskLayout, DISKS_MAX>,
    /// Whether a member is not healthy, but would pass for it after a power cut.
    pub has_unrecorded_stale: bool,
}

pub struct LogMirror {
    /// The layout that the logs see. The areas of every disk are at least as large.
    logical: DiskLayout,
    areas: Vec<&'static LogArea>,
    disks: Vec<MirrorDisk>,
    has_unrecorded_stale: bool,
    is_pool_stopped: bool,
    /// The disks that the pool has yet to mark as stale.
    failed: [bool; DISKS_MAX],
    requests: Vec<MirroredRequest>,
    resync: Option<Resync>,
    resync_buffer: Option<Buffer>,
}

#[derive(Clone, Copy)]
struct MirrorDisk {
    layout: DiskLayout,
    state: MirrorState,
}

#[derive(Clone, Copy, PartialEq)]
enum MirrorState {
    Resyncing,
    /// The disk has all logs, but the pool is still copying its blocks.
    Resynced,
    Healthy,
}

struct MirroredRequest {
    /// Its buffer goes to one disk after the other.
    request: IoRequest,
    area: &'static LogArea,
    in_flight: [bool; DISKS_MAX],
    done: [bool; DISKS_MAX],
    /// Whether the request waits until the current chunk of the resync is copied.
    is_deferred: bool,
    error: Option<IoError>,
}

struct Resync {
    /// `None` if the disk has left the mirror.
    target: Option<DiskLayout>,
    area_index: usize,
    /// The logical sectors that are being copied.
    chunk: Range<u64>,
    /// The next request, or the one in flight.
    operation: DiskOperation,
    is_in_flight: bool,
    unreadable_pages: u32,
}

impl MirroredRequest {
    fn writes_to(&self, sectors: &Range<u64>) -> bool {
        let request = &self.request;
        let end = request.sector + request.sectors;
        request.operation == Write && request.sector < sectors.end && sectors.start < end
    }
}

impl LogMirror {
    /// `logical` is a healthy member's layout, with the size of the log partition on which the logs were created.
    pub fn new(logical: DiskLayout, areas: &[&'static LogArea], members: &MirrorMembers) -> Self {
        let healthy = members.healthy.iter().map(|layout| MirrorDisk {
            layout: *layout,
            state: MirrorState::Healthy,
        });
        Self {
            logical,
            areas: areas.into(),
            disks: healthy.collect(),
            has_unrecorded_stale: members.has_unrecorded_stale,
            is_pool_stopped: false,
            failed: [false; DISKS_MAX],
            requests: Vec::new(),
            resync: None,
            resync_buffer: None,
        }
    }

    /// The disk that the logs see.
    pub fn over<'a>(&'a mut self, io: &'a mut dyn SubmitIo) -> impl SubmitIo + 'a {
        MirroredIo { mirror: self, io }
    }

    /// The disk that serves all reads, or `None` if no healthy one is left.
    pub fn primary(&self) -> Option<DiskLayout> {
        self.in_state(MirrorState::Healthy).next()
    }

    /// Whether a disk has all that the logs have written.
    pub fn is_synced(&self, disk: usize) -> bool {
        self.state(disk)
            .is_some_and(|it| it != MirrorState::Resyncing)
    }

    /// Returns which disks have failed since the last call.
    pub fn take_failed(&mut self) -> [bool; DISKS_MAX] {
        core::mem::take(&mut self.failed)
    }

    /// Whether writes wait until the pool has recorded a stale member.
    pub const fn waits_for_pool(&self) -> bool {
        self.has_unrecorded_stale
    }

    /// A stopped pool records nothing, so the writes that wait for it fail.
    pub const fn set_pool_stopped(&mut self, is_stopped: bool) {
        self.is_pool_stopped = is_stopped;
    }

    /// The member that has a boot partition.
    pub fn boot_disk(&self) -> Option<DiskLayout> {
        let mut layouts = self.disks.iter().map(|it| it.layout);
        layouts.find(|it| it.boot.is_some())
    }

    /// Fails the primary if another disk is healthy. Returns whether it did.
    pub fn maybe_fail_over(&mut self) -> bool {
        let has_other = self.in_state(MirrorState::Healthy).count() > 1;
        if has_other && let Some(primary) = self.primary() {
            self.fail(primary.log.disk);
        }
        has_other
    }

    fn in_state(&self, state: MirrorState) -> impl Iterator<Item = DiskLayout> {
        let disks = self.disks.iter().filter(move |it| it.state == state);
        disks.map(|it| it.layout)
    }

    fn state(&self, disk: usize) -> Option<MirrorState> {
        let found = self.disks.iter().find(|it| it.layout.log.disk == disk);
        found.map(|it| it.state)
    }

    fn set_state(&mut self, layout: DiskLayout, state: MirrorState) {
        match self.disks.iter_mut().find(|it| it.layout == layout) {
            Some(disk) => disk.state = state,
            None => self.disks.push(MirrorDisk { layout, state }),
        }
    }

    /// Stops using the disks that `keeps` rejects.
    pub fn retain(&mut self, keeps: impl Fn(&DiskLayout) -> bool) {
        for removed in self.disks.extract_if(.., |it| !keeps(&it.layout)) {
            self.has_unrecorded_stale |= removed.state != MirrorState::Resyncing;
        }
        if let Some(resync) = &mut self.resync {
            resync.target.take_if(|it| !keeps(it));
        }
    }

    fn fail(&mut self, disk: usize) {
        self.failed[disk] = true;
        self.retain(|it| it.log.disk != disk);
    }

    /// Adopts the members of the mounted pool.
    pub fn follow(&mut self, members: &MirrorMembers) {
        self.retain(|it| members.healthy.contains(it) || members.resyncing.contains(it));
        self.has_unrecorded_stale = members.has_unrecorded_stale;
        for layout in members.healthy.iter() {
            if self.is_synced(layout.log.disk) {
                self.set_state(*layout, MirrorState::Healthy);
            } else {
                self.fail(layout.log.disk);
                self.has_unrecorded_stale = true;
            }
        }
        for layout in members.resyncing.iter() {
            if self.is_synced(layout.log.disk) {
                self.set_state(*layout, MirrorState::Resynced);
            } else {
                self.set_state(*layout, MirrorState::Resyncing);
            }
        }
    }

    pub fn step(&mut self, now: Instant, io: &mut dyn SubmitIo, memory: &mut dyn IoMemory) {
        for index in 0..self.requests.len() {
            self.send(index, now, io);
        }
        self.resync
            .take_if(|it| it.target.is_none() && !it.is_in_flight);
        if self.resync.is_none() {
            self.start_resync(memory);
        }
        self.send_resync(now, io);
    }

    fn physical_sector(&self, layout: &DiskLayout, area: &LogArea, sector: u64) -> u64 {
        sector - self.logical.log_area(area).first + layout.log_area(area).first
    }

    /// The next disk that has to get a request.
    fn next_disk(&self, pending: &MirroredRequest) -> Option<DiskLayout> {
        let primary = self.primary().filter(|_| pending.error.is_none())?;
        if pending.request.operation == Read {
            return (!pending.done.contains(&true)).then_some(primary);
        }
        let mut layouts = self.disks.iter().map(|it| it.layout);
        layouts.find(|it| !pending.done[it.log.disk] && !pending.in_flight[it.log.disk])
    }

    fn send(&mut self, index: usize, now: Instant, io: &mut dyn SubmitIo) {
        let resync = self.resync.as_ref().filter(|it| it.target.is_some());
        let pending = &mut self.requests[index];
        pending.is_deferred &= resync.is_some_and(|it| pending.writes_to(&it.chunk));
        if pending.is_deferred {
            return;
        }

        while let Some(layout) = self.next_disk(&self.requests[index]) {
            let MirroredRequest { request, area, .. } = &self.requests[index];
            let sector = match request.operation {
                Flush => 0,
                _ if request.data.is_none() => return,
                _ => self.physical_sector(&layout, area, request.sector),
            };

            let disk = layout.log.disk;
            let pending = &mut self.requests[index];
            let request = IoRequest {
                disk,
                sector,
                data: pending.request.data.take(),
                ..pending.request
            };

            match io.submit(now, request) {
                Ok(()) => pending.in_flight[disk] = true,
                Err((IoError::Full, request)) => {
                    pending.request.data = request.data;
                    return;
                }
                Err((error, request)) => self.on_done(IoCompletion {
                    request,
                    result: Err(error),
                }),
            }
        }
    }

    pub fn on_done(&mut self, done: IoCompletion) {
        let IoRequest { disk, tag, .. } = done.request;
        if tag.number == RESYNC_TAG {
            return self.on_resync_done(done);
        }
        let has_other = self
            .in_state(MirrorState::Healthy)
            .any(|it| it.log.disk != disk);
        let pending = self.requests.iter_mut().find(|it| it.request.tag == tag);
        let pending = invariant!(some pending, "a request outlives its transfers");
        pending.request.data = done.request.data;
        pending.in_flight[disk] = false;
        match done.result {
            Ok(()) => pending.done[disk] = true,
            Err(_) if has_other => self.fail(disk),
            // The last healthy disk stays, and the log handles the error.
            Err(error) => pending.error = Some(error),
        }
    }

    /// The result of a request, once its log may know it.
    fn result(&self, pending: &MirroredRequest) -> Option<Result<(), IoError>> {
        if pending.in_flight.contains(&true) || self.next_disk(pending).is_some() {
            return None;
        }
        match pending.error {
            Some(error) => Some(Err(error)),
            None if self.primary().is_none() => Some(Err(IoError::NoDisk)),
            None if self.has_unrecorded_stale && pending.request.operation != Read => {
                self.is_pool_stopped.then_some(Err(IoError::NoDisk))
            }
            None => Some(Ok(())),
        }
    }

    pub fn take_completion(&mut self) -> Option<IoCompletion> {
        let mut requests = self.requests.iter().enumerate();
        let (index, result) = requests.find_map(|(index, it)| Some((index, self.result(it)?)))?;
        let request = self.requests.remove(index).request;
        Some(IoCompletion { request, result })
    }

    /// Whether a failure or a completion is waiting to be taken.
    pub fn has_events(&self) -> bool {
        self.failed.contains(&true) || self.requests.iter().any(|it| self.result(it).is_some())
    }

    fn start_resync(&mut self, memory: &mut dyn IoMemory) {
        let Some(target) = self.in_state(MirrorState::Resyncing).next() else {
            return;
        };
        if self.resync_buffer.is_none() {
            self.resync_buffer = memory.take_buffer(LAYOUT_BUFFER_BYTES);
        }
        if self.resync_buffer.is_none() {
            return self.fail(target.log.disk);
        }
        let mut resync = Resync {
            target: Some(target),
            area_index: 0,
            chunk: 0..0,
            operation: Read,
            is_in_flight: false,
            unreadable_pages: 0,
        };
        self.next_chunk(&mut resync);
        self.resync = Some(resync);
    }

    /// Unused sectors are copied too, because the target may have valid batches of a discarded history there.
    fn next_chunk(&self, resync: &mut Resync) {
        while let Some(area) = self.areas.get(resync.area_index) {
            let region = self.logical.log_area(area);
            let first = resync.chunk.end.max(region.first);
            let end = region.first + region.sectors;
            if first < end {
                resync.chunk = first..end.min(first + CHUNK_SECTORS);
                resync.operation = Read;
                return;
            }
            resync.area_index += 1;
            resync.chunk = 0..0;
        }
        resync.operation = Flush;
    }

    fn next_resync_request(&self) -> Option<IoRequest> {
        let resync = self.resync.as_ref().filter(|it| !it.is_in_flight)?;
        let Resync {
            chunk, operation, ..
        } = resync;
        let mut started = self.requests.iter().filter(|it| !it.is_deferred);
        if started.any(|it| it.writes_to(chunk) && self.result(it).is_none()) {
            return None;
        }
        let layout = match operation {
            Read => self.primary()?,
            _ => resync.target?,
        };
        let area = self.areas.get(resync.area_index);
        let sector = area.map_or(0, |it| self.physical_sector(&layout, it, chunk.start));
        let sectors = chunk.end - chunk.start;
        Some(IoRequest::for_kernel(
            IoOwner::Log,
            layout.log.disk,
            *operation,
            sector,
            sectors,
        ))
    }

    fn send_resync(&mut self, now: Instant, io: &mut dyn SubmitIo) {
        let next = self
            .next_resync_request()
            .filter(|it| io.space(it.disk) > 0);
        let (Some(mut request), Some(resync)) = (next, &mut self.resync) else {
            return;
        };
        if request.operation != Flush {
            request.data = self.resync_buffer.take();
        }
        resync.is_in_flight = true;
        if let Err((error, request)) = io.submit(now, request) {
            let result = Err(error);
            self.on_resync_done(IoCompletion { request, result });
        }
    }

    fn on_resync_done(&mut self, IoCompletion { request, result }: IoCompletion) {
        let mut resync = invariant!(some self.resync.take(), "a resync outlives its request");
        resync.is_in_flight = false;
        if request.data.is_some() {
            self.resync_buffer = request.data;
        }
        let (Some(target), Some(buffer)) = (resync.target, &mut self.resync_buffer) else {
            return;
        };
        let may_skip = result.is_err_and(|it| it.is_medium_error())
            && resync.unreadable_pages < UNREADABLE_PAGES_MAX;
        match (request.operation, result) {
            (Read, Ok(())) => resync.operation = Write,
            (Write, Ok(())) => self.next_chunk(&mut resync),
            (Flush, Ok(())) => return self.set_state(target, MirrorState::Resynced),
            (Read, _) if may_skip && request.sectors > PAGE_SECTORS => {
                resync.chunk.end = resync.chunk.start + PAGE_SECTORS;
            }
            (Read, _) if may_skip => {
                buffer.bytes_mut().fill(0);
                resync.unreadable_pages += 1;
                resync.operation = Write;
            }
            _ => return self.fail(target.log.disk),
        }
        self.resync = Some(resync);
    }

    pub fn is_idle(&self) -> bool {
        self.requests.is_empty() && self.resync.as_ref().is_none_or(|it| !it.is_in_flight)
    }

    /// Releases the buffer of a mirror that is idle.
    pub fn close(self, release: &mut dyn FnMut(Buffer)) {
        self.resync_buffer.into_iter().for_each(release);
    }
}

struct MirroredIo<'a> {
    mirror: &'a mut LogMirror,
    io: &'a mut dyn SubmitIo,
}

impl SubmitIo for MirroredIo<'_> {
    fn facts(&self, _: usize) -> Option<DiskInfo> {
        let disks = self.mirror.disks.iter();
        let facts = disks.filter_map(|it| self.io.facts(it.layout.log.disk));
        // The logs must flush if any disk has a cache.
        facts.max_by_key(|it| it.has_write_cache)
    }

    fn space(&self, _: usize) -> usize {
        let primary = self.mirror.primary();
        primary.map_or(0, |it| self.io.space(it.log.disk))
    }

    fn submit(&mut self, now: Instant, request: IoRequest) -> Result<(), (IoError, IoRequest)> {
        let mirror = &mut *self.mirror;
        let log = LogId::from_tag(request.tag.number);
        let area = mirror.areas.iter().find(|it| LogId::for_area(it) == log);
        mirror.requests.push(MirroredRequest {
            request,
            area: invariant!(some area.copied(), "every log has an area"),
            in_flight: [false; DISKS_MAX],
            done: [false; DISKS_MAX],
            is_deferred: true,
            error: None,
        });
        mirror.send(mirror.requests.len() - 1, now, self.io);
        Ok(())
    }
}
