//! The files of the exchange partition, and the commands on them.
//!
//! Works take turns. One that needs a sector which is not cached sleeps until the disk has
//! read it; while a change is written to the disk all others wait.
//!
//! Limits: `FILE_WORKS_MAX` commands at a time, and one work of the kernel's own.
//! Invariants: a work sees the volume as of the last whole change; there is one change at
//! a time; a power cut leaves the volume as before or after it, and at most clusters that
//! belong to no file, which `reclaiming` frees.

mod cache;
mod commit;
mod draft;
mod error;
mod file_work;
pub mod listing;
mod locate;
mod overlay;
mod performing;
mod reclaiming;
mod report;
mod sink;
mod tag;
#[cfg(test)]
mod tests;
mod view;
mod volume;
mod wish;
mod work;

pub use draft::FreshVolume;
pub use error::{FileError, Unusable};
pub use file_work::FileWork;
pub use view::{FilesState, FilesView};
pub use wish::{Act, LIMIT, Wish};

use crate::{Geometry, Search, Sectors, Stage, Stamp, Stop};
use alloc::boxed::Box;
use cache::{Cache, LINE_SECTORS};
use commit::{Around, Commit, Writes};
use overlay::{OVERLAY_BYTES, Overlay, View};
use rayos_base::buffer::Buffer;
use rayos_base::disk::{DiskOperation, SECTOR_BYTES};
use rayos_base::fixed::Vec;
use rayos_base::limits::{FILE_LINE_BYTES, FILE_WORK_BYTES, FILE_WORKS_MAX, FILE_WRITE_BYTES};
use rayos_base::time::Instant;
use rayos_base::wall_clock::WallClock;
use rayos_block::region::Region;
use rayos_block::{IoDone, IoError, Memory, Submit};
use reclaiming::Reclaiming;
use tag::Tag;
use volume::Volume;
use work::{Ground, Turn, Work};

/// Turns of all works in one step.
const TURNS_A_STEP: usize = 8;
/// The commands' works, and behind them the kernel's own.
const PLACES: usize = FILE_WORKS_MAX + 1;

enum State {
    /// No disk has an exchange partition.
    NoDisk,
    /// Its first sector is being read.
    Mounting(Volume),
    Mounted(Box<Mounted>),
    /// With the disk, if it may be worth another look.
    Failed(Unusable, Option<Volume>),
}

struct Mounted {
    volume: Volume,
    geometry: Geometry,
    search: Search,
    /// Clusters, once they were counted.
    free: Option<u32>,
    reclaiming: Reclaiming,
    generation: u64,
    /// A change on its way, and whose it is.
    commit: Option<(Box<Commit>, usize)>,
}

pub struct Files {
    /// For the times that files bear.
    pub clock: WallClock,
    state: State,
    mounts: u32,
    cache: Cache,
    overlay: Overlay,
    writes: Writes,
    /// Of works that are not there.
    spare: Vec<Buffer, PLACES>,
    works: [Option<Box<Work>>; PLACES],
    /// Whose turn is next.
    turn: usize,
    has_more: bool,
    counts: Counts,
}

counters! {
    /// What there was since boot.
    #[derive(Copy)]
    struct Counts: "files" {
        /// Operations on files.
        works,
        /// Most operations on files at a time.
        works_high_water: usize,
        /// Operations on files that were refused because there were too many.
        works_refused,
        /// Most buffers in use for writing files.
        writes_high_water: usize,
        /// Operations that changed a file or a directory.
        changes,
        /// Operations on files that failed.
        failures,
        /// Answers of a disk that no operation waits for.
        answers_ignored,
    }
}

impl Default for Files {
    fn default() -> Self {
        Self {
            clock: WallClock::default(),
            state: State::NoDisk,
            mounts: 0,
            cache: Cache::default(),
            overlay: Overlay::default(),
            writes: Writes::default(),
            spare: Vec::new(),
            works: [const { None }; PLACES],
            turn: 0,
            has_more: false,
            counts: Counts::default(),
        }
    }
}

impl Files {
    /// In a box, for it is large.
    #[inline(never)]
    pub fn boxed() -> Box<Self> {
        Box::default()
    }

    /// Takes a partition into use. Its memory is taken at the first time and kept.
    pub fn mount(&mut self, region: Region, memory: &mut dyn Memory) {
        self.unmount();
        if self.take_memory(memory).is_none() {
            self.state = State::Failed(Unusable::NoMemory, None);
            return;
        }
        self.mounts += 1;
        self.state = State::Mounting(Volume {
            region,
            mount: self.mounts,
            transfer_bytes_max: SECTOR_BYTES,
            has_write_cache: true,
            is_unsafe: false,
        });
        self.has_more = true;
    }

    pub const fn is_mounted(&self) -> bool {
        matches!(self.state, State::Mounted(_))
    }

    pub const fn is_mounting(&self) -> bool {
        matches!(self.state, State::Mounting(_))
    }

    /// Lets go of the partition, because its disk is gone or is laid out anew.
    pub fn unmount(&mut self) {
        self.state = State::NoDisk;
        self.cache.clear();
        self.overlay.clear();
        for work in self.works.iter_mut().flatten() {
            work.cut_off();
        }
        self.drop_ended();
    }

    fn take_memory(&mut self, memory: &mut dyn Memory) -> Option<()> {
        while !self.cache.is_full() {
            self.cache.add_buffer(memory.take_buffer(FILE_LINE_BYTES)?);
        }
        while !self.writes.is_full() {
            self.writes
                .add_buffer(memory.take_buffer(FILE_WRITE_BYTES)?);
        }
        if !self.overlay.has_buffer() {
            self.overlay.set_buffer(memory.take_buffer(OVERLAY_BYTES)?);
        }
        let running = self.works.iter().flatten().count();
        for _ in running + self.spare.len()..PLACES {
            // There is room for one of each work.
            let _ = self.spare.push(memory.take_buffer(FILE_WORK_BYTES)?);
        }
        Some(())
    }

    /// Does what can be done without waiting.
    pub fn step(&mut self, now: Instant, io: &mut dyn Submit) {
        self.has_more = false;
        self.drop_abandoned();
        self.go_on(now, io);
        self.ring();
    }

    fn go_on(&mut self, now: Instant, io: &mut dyn Submit) {
        if let State::Mounting(volume) = &self.state {
            let volume = *volume;
            self.continue_mounting(now, volume, io);
        }
        self.step_commit(now, io);
        self.maybe_reclaim(now);
        for _ in 0..TURNS_A_STEP {
            if !self.step_works(now, io) {
                return;
            }
            self.step_commit(now, io);
        }
        self.has_more = true;
    }

    /// When it wants the next step though no disk has answered.
    pub fn next_deadline(&self, now: Instant) -> Option<Instant> {
        let mut works = self.works.iter().flatten();
        let has_answer = works.any(|work| work.has_news());
        (self.has_more || has_answer || self.may_reclaim()).then_some(now)
    }

    fn continue_mounting(&mut self, now: Instant, mut volume: Volume, io: &mut dyn Submit) {
        let Some(facts) = io.facts(volume.region.disk) else {
            self.state = State::Failed(Unusable::Disk(IoError::NoDisk), None);
            self.end_works();
            return;
        };
        volume.transfer_bytes_max = facts.transfer_bytes_max;
        volume.has_write_cache = facts.has_write_cache;
        let Some(sector) = self.cache.sector(0) else {
            self.fetch(now, &volume, 0, io);
            return;
        };
        self.state = match Geometry::parse(sector, volume.region.sectors) {
            Ok(geometry) => State::Mounted(Box::new(Mounted {
                volume,
                geometry,
                search: Search::default(),
                free: None,
                reclaiming: Reclaiming::new(now),
                generation: 0,
                commit: None,
            })),
            Err(error) => State::Failed(Unusable::Fat(error), None),
        };
        if matches!(self.state, State::Failed(..)) {
            self.end_works();
        }
    }

    /// Asks for the line of a sector; one that is under way is not asked for twice.
    fn fetch(&mut self, now: Instant, volume: &Volume, sector: u64, io: &mut dyn Submit) {
        if self.cache.is_loading_sector(sector) || io.space(volume.region.disk) == 0 {
            return;
        }
        let first = sector / LINE_SECTORS * LINE_SECTORS;
        let count = volume
            .region
            .sectors
            .saturating_sub(first)
            .min(LINE_SECTORS);
        let mut failure = None;
        self.cache.load(sector, |place, buffer| {
            let data = Some(buffer);
            let request = volume.request(DiskOperation::Read, first, count, data);
            let sent = request.tagged(Tag::Line(place)).submit(now, io);
            sent.map_err(|(error, buffer)| {
                failure = Some(error);
                buffer
            })
        });
        if let Some(error) = failure.filter(|error| *error != IoError::Full) {
            self.on_unreadable(sector / LINE_SECTORS, error);
        }
    }

    /// A line cannot be read: whoever waits for it waits in vain.
    fn on_unreadable(&mut self, line: u64, error: IoError) {
        self.counts.failures += 1;
        if let State::Mounting(volume) = self.state {
            self.state = State::Failed(Unusable::Disk(error), Some(volume));
            self.end_works();
            return;
        }
        let is_it = |work: &&mut Box<Work>| {
            work.waits_for
                .is_some_and(|sector| sector / LINE_SECTORS == line)
        };
        for work in self.works.iter_mut().flatten().filter(is_it) {
            work.waits_for = None;
            work.fail(FileError::Disk(error));
        }
        self.has_more = true;
    }

    /// Works that were taken on before it was known that nothing can be done.
    fn end_works(&mut self) {
        if let State::Failed(reason, _) = self.state {
            for work in self.works.iter_mut().flatten() {
                work.cut_off();
                work.result = Err(FileError::NotMounted(reason));
            }
        }
        self.drop_ended();
    }

    /// The disk has answered.
    pub fn on_done(&mut self, _now: Instant, done: IoDone) {
        let Some((tag, mount)) = Tag::parse(done.request.tag.number) else {
            self.counts.answers_ignored += 1;
            return;
        };
        let is_current = mount == self.mounts;
        match (tag, done.request.data) {
            (Tag::Line(place), Some(buffer)) => {
                let is_read = done.result.is_ok();
                let line = self.cache.on_loaded(place, buffer, is_read);
                if let (Some(line), Err(error)) = (line.filter(|_| is_current), done.result) {
                    self.on_unreadable(line, error);
                }
            }
            (Tag::Write(place), Some(buffer)) => {
                self.writes.give_back(place, buffer);
                if let Some((commit, _)) = self.commit_of(is_current) {
                    commit.on_written(done.result);
                }
            }
            (Tag::Flush, _) => {
                if let Some((commit, volume)) = self.commit_of(is_current) {
                    commit.on_flushed(done.result, volume);
                }
            }
            (Tag::Line(_) | Tag::Write(_), None) => self.counts.answers_ignored += 1,
        }
        self.has_more = true;
    }

    fn commit_of(&mut self, is_current: bool) -> Option<(&mut Commit, &mut Volume)> {
        match &mut self.state {
            State::Mounted(mounted) if is_current => {
                let Mounted { volume, commit, .. } = &mut **mounted;
                Some((&mut commit.as_mut()?.0, volume))
            }
            _ => None,
        }
    }

    /// Goes on with the change that is on its way.
    fn step_commit(&mut self, now: Instant, io: &mut dyn Submit) {
        let State::Mounted(mounted) = &mut self.state else {
            return;
        };
        // Reads and writes of the same sectors would meet on the way.
        let Some((commit, work)) = mounted.commit.as_mut().filter(|_| !self.cache.is_loading())
        else {
            return;
        };
        let (work, overlay) = (*work, &self.overlay);
        let ended = commit.step(&mut Around {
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
        if let Some(work) = &mut self.works[work] {
            match result {
                Ok(()) => work.on_committed(),
                Err(error) => work.on_torn(FileError::Disk(error)),
            }
        }
        let slots = self.overlay.slots().iter().enumerate();
        let mut is_visible = false;
        for (slot, (sector, stage)) in slots {
            is_visible |= matches!(stage, Stage::Visible | Stage::Last);
            if let Some(bytes) = self.overlay.bytes(slot) {
                self.cache.on_written(*sector, bytes);
            }
        }
        self.counts.changes += u64::from(result.is_ok());
        mounted.generation += u64::from(is_visible || result.is_err());
        self.overlay.clear();
        if result.is_err() {
            // Nobody knows what of it is on the disk.
            self.counts.failures += 1;
            self.cache.clear();
            mounted.free = None;
            if work != reclaiming::PLACE {
                mounted.reclaiming.begin_again();
            }
        }
        self.drop_ended();
    }

    /// Gives one work its turn; says whether there may be more to do now.
    fn step_works(&mut self, now: Instant, io: &mut dyn Submit) -> bool {
        let is_reclaiming = self.works[reclaiming::PLACE].is_some();
        for offset in 0..PLACES {
            let State::Mounted(mounted) = &mut self.state else {
                return false;
            };
            if mounted.commit.is_some() {
                return false;
            }
            let index = (self.turn + offset) % PLACES;
            let Some(work) = &mut self.works[index] else {
                continue;
            };
            let is_held = is_reclaiming && index != reclaiming::PLACE && !work.wish.is_look();
            let is_loading = |sector| self.cache.is_loading_sector(sector);
            if is_held
                || work.is_ended()
                || work.is_idle()
                || work.waits_for.is_some_and(is_loading)
            {
                continue;
            }
            let mut view = View {
                cache: &mut self.cache,
                overlay: &mut self.overlay,
                stamp: self.clock.at(now).map_or(Stamp::FIRST, Stamp::of),
            };
            let sectors: &mut dyn Sectors = &mut view;
            let turn = work.turn(&mut Ground {
                sectors,
                geometry: &mounted.geometry,
                search: &mut mounted.search,
                free: &mut mounted.free,
                reclaimed: &mut mounted.reclaiming.found,
                generation: mounted.generation,
                changes: self.counts.changes + self.counts.failures,
            });
            work.waits_for = None;
            match turn {
                Ok(Turn::Idle) => continue,
                Ok(Turn::More) if self.overlay.is_empty() => {}
                Ok(Turn::More) => {
                    let commit = Box::new(Commit::new(&self.overlay));
                    mounted.commit = Some((commit, index));
                    work.is_committing = true;
                }
                Err(Stop::Miss(sector)) => {
                    self.overlay.clear();
                    work.waits_for = Some(sector);
                    let (volume, is_whole) = (mounted.volume, work.wish.act == Act::Send);
                    self.fetch(now, &volume, sector, io);
                    // With other works, it could push out the lines that they wait for.
                    if is_whole && self.works.iter().flatten().count() == 1 {
                        for sector in self.cache.ahead_of(sector, volume.region.sectors) {
                            self.fetch(now, &volume, sector, io);
                        }
                    }
                    continue;
                }
                Err(Stop::Failed(error)) => {
                    self.overlay.clear();
                    work.fail(FileError::Fat(error));
                }
            }
            self.turn = index + 1;
            self.drop_ended();
            return true;
        }
        false
    }

    /// Works that have ended and that nobody waits for give their places back.
    fn drop_ended(&mut self) {
        for place in &mut self.works {
            if place
                .as_ref()
                .is_some_and(|work| work.is_ended() && work.by.is_none())
                && let Some(work) = place.take()
            {
                // There is room for one of each work.
                let _ = self.spare.push(work.buffer);
            }
        }
    }
}
