//! The logs of subsystems on the disk that is in use.
//!
//! Whoever has asked for one in its `Entry` lets it go on in its turn (`step`) and appends to it;
//! what was appended in a tick is on its way to the disk at the end of it.

use alloc::boxed::Box;
use alloc::vec::Vec;
use rayos_base::buffer::Buffer;
use rayos_base::log::Level;
use rayos_base::log::Tell;
use rayos_base::metric::Usage;
use rayos_base::time::Instant;
use rayos_block::retry::Retry;
use rayos_block::{IoDone, Memory, Submit};
use rayos_partition::Layout;
use rayos_partition::setup;
use rayos_wal::LogArea;
use rayos_wal::{Log, LogError, LogId, LogNews, Lsn};

pub struct Logs {
    kept: Vec<Kept>,
}

struct Kept {
    area: &'static LogArea,
    log: Box<Log>,
    /// When it is read anew after its disk has failed it.
    retry: Retry,
}

/// Reports damage to the kernel log, once.
pub fn tell_news(log: &mut Log, name: &str, tell: &mut Tell<'_>) {
    let Some(news) = log.take_news() else { return };
    let disk = log.view().region.disk;
    match news {
        LogNews::Damaged(damage) => tell(
            Level::Error,
            format_args!("{name} log on disk{disk}: {damage}; see storage accept-loss"),
        ),
        LogNews::Mended { batches } => tell(
            Level::Warn,
            format_args!(
                "{name} log on disk{disk}: repaired from its second copy (batches: {batches})"
            ),
        ),
    }
}

pub const fn why_not_accepted(error: LogError) -> &'static str {
    match error {
        LogError::Recovering => "the log is still being read; try again",
        _ => "the log is not damaged; see storage logs",
    }
}

impl Logs {
    pub const NO_DISK: &str = "nothing is stored: no disk is in use; see storage format";

    /// `identity` is random, for those that the disk does not have yet.
    #[inline(never)]
    pub fn open(
        layout: &Layout,
        areas: &[&'static LogArea],
        identity: u64,
        memory: &mut dyn Memory,
    ) -> Result<Self, LogError> {
        let mut kept = Vec::with_capacity(areas.len());
        for area in areas {
            let mut setup = setup(layout, area);
            setup.fresh = (area.first >= LogArea::FREE_FIRST).then_some(identity ^ area.first);
            match Log::open(&setup, memory) {
                Ok(log) => kept.push(Kept {
                    area,
                    log: Box::new(log),
                    retry: Retry::default(),
                }),
                Err(error) => {
                    Self { kept }.close(&mut |buffer| memory.give_back(buffer));
                    return Err(error);
                }
            }
        }
        Ok(Self { kept })
    }

    /// One that a subsystem has asked for.
    pub fn get(&self, area: &LogArea) -> &Log {
        let found = self.kept.iter().find(|kept| kept.area == area);
        found.map_or_else(|| absent(area), |kept| &kept.log)
    }

    pub fn get_mut(&mut self, area: &LogArea) -> &mut Log {
        &mut self.kept_mut(area).log
    }

    fn kept_mut(&mut self, area: &LogArea) -> &mut Kept {
        let found = self.kept.iter_mut().find(|kept| kept.area == area);
        found.unwrap_or_else(|| absent(area))
    }

    /// Lets a log go on. `recovered` gets what was in it when it was opened; if its disk has
    /// failed it, it is read anew after a while, and its owner learns anew what is in it.
    pub fn step(
        &mut self,
        area: &LogArea,
        now: Instant,
        io: &mut dyn Submit,
        recovered: &mut dyn FnMut(Lsn, &[u8]),
    ) {
        let Kept { log, retry, .. } = self.kept_mut(area);
        let is_lost = log.damage().is_some();
        log.step(now, io, &mut |lsn, record| {
            if !is_lost {
                recovered(lsn, record);
            }
        });
        if log.may_reopen() && retry.is_due(now) {
            let is_patient = retry.begin(now);
            log.reopen(is_patient);
        }
    }

    /// What was appended goes to the disk.
    pub fn send(&mut self, now: Instant, io: &mut dyn Submit) {
        let open = self.kept.iter_mut().filter(|kept| kept.log.is_open());
        open.for_each(|kept| kept.log.step(now, io, &mut |_, _| {}));
    }

    /// When the disks have nothing of them: their memory goes to the next ones.
    pub fn close(self, give: &mut dyn FnMut(Buffer)) {
        self.kept.into_iter().for_each(|kept| kept.log.close(give));
    }

    pub fn tell_news(&mut self, tell: &mut Tell<'_>) {
        for kept in &mut self.kept {
            tell_news(&mut kept.log, kept.area.name, tell);
        }
    }

    pub fn on_done(&mut self, now: Instant, done: IoDone) {
        let id = LogId::of_tag(done.request.tag.number);
        let mut kept = self.kept.iter_mut();
        if let Some(kept) = kept.find(|kept| LogId::of(kept.area) == id) {
            kept.log.on_done(now, done);
        }
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        let deadlines = self
            .kept
            .iter()
            .filter_map(|kept| match kept.log.may_reopen() {
                // When it is tried again is said by the next step.
                true => kept.retry.next_deadline().or(Some(Instant::ZERO)),
                false => kept.log.next_deadline(),
            });
        deadlines.min()
    }

    pub fn accept_loss(&mut self, name: &str) -> Result<(), LogError> {
        let mut kept = self.kept.iter_mut();
        let found = kept.find(|kept| kept.area.name == name);
        found.map_or(Err(LogError::NotDamaged), |kept| kept.log.accept_loss())
    }

    /// Have the disks nothing of them?
    pub fn are_idle(&self) -> bool {
        self.kept.iter().all(|kept| kept.log.is_idle())
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        for (_, log) in self.all() {
            log.visit_usages(visit);
        }
    }

    pub fn all(&self) -> impl Iterator<Item = (&'static LogArea, &Log)> {
        self.kept.iter().map(|kept| (kept.area, &*kept.log))
    }
}

#[cold]
fn absent(area: &LogArea) -> ! {
    panic!("no subsystem has asked for the log {}", area.name)
}
