//! Repairs batches that only one copy has, from that copy.
//!
//! Limits: `RUNS_MAX` runs of neighbouring batches at each opening; the next one repairs more.

use crate::area::Area;
use crate::fetch::Run;
use crate::judgement::Break;
use crate::machine::Log;
use crate::recovery::{Recovery, Stage};
use crate::walk::Whole;
use crate::{LogError, LogNews};
use rayos_base::fixed::Vec;
use rayos_base::limits::LOG_BATCHES_MAX;

const RUNS_MAX: usize = 32;

#[derive(Default)]
pub struct Mends {
    runs: Vec<Run, RUNS_MAX>,
    /// The newest batches. A power cut may have left them in one copy only.
    unsure: Vec<Unsure, LOG_BATCHES_MAX>,
    /// Durable batches that were damaged in one copy.
    pub damaged: u64,
}

struct Unsure {
    number: u64,
    run: Run,
    is_last_copy: bool,
    is_spare: bool,
}

impl Mends {
    /// The next batch of the chain.
    pub fn on_whole(&mut self, whole: &Whole, area: &Area) {
        if area.copies < 2 {
            return;
        }
        self.settle(whole.header.synced, area);
        if self.unsure.is_full() {
            // A log never has that many batches in flight.
            self.settle(self.unsure[0].number + 1, area);
        }
        let kept = self.unsure.push(Unsure {
            number: whole.header.number,
            run: whole.run,
            is_last_copy: whole.is_last_copy,
            is_spare: whole.is_spare,
        });
        invariant!(kept.is_ok(), "a batch has no place among the newest");
    }

    /// Batches below that number were written to both copies.
    fn settle(&mut self, below: u64, area: &Area) {
        while let Some(oldest) = self.unsure.first().filter(|oldest| oldest.number < below) {
            let (run, is_damaged, is_spare) = (oldest.run, oldest.is_last_copy, oldest.is_spare);
            self.unsure.remove(0);
            self.damaged += u64::from(is_damaged);
            if is_damaged || is_spare {
                self.add(run, area);
            }
        }
    }

    /// The chain has ended.
    pub fn end(&mut self, synced: u64, area: &Area) {
        self.settle(synced, area);
        while let Some(newest) = self.unsure.pop() {
            self.add(newest.run, area);
        }
    }

    fn add(&mut self, run: Run, area: &Area) {
        if let Some(last) = self.runs.last_mut() {
            let sectors = last.sectors + run.sectors;
            let is_next = run.copy == last.copy && run.position == last.position + last.sectors;
            if is_next && sectors <= area.batch_sectors.min(area.run(last.position)) {
                last.sectors = sectors;
                return;
            }
        }
        // The next opening finds what does not fit.
        let _ = self.runs.push(run);
    }

    pub fn next(&mut self) -> Option<Run> {
        self.runs.pop()
    }
}

impl Log {
    /// The chain ends at `broken`: nothing is lost, or the loss was accepted.
    pub(crate) fn begin_mending(&mut self, recovery: &mut Recovery, broken: Break) {
        recovery.mends.end(self.superblock.synced, &self.area);
        let batches = recovery.mends.damaged;
        self.counters.batches_mended += batches;
        if batches > 0 {
            self.news = Some(LogNews::Mended { batches });
        }
        recovery.stage = Stage::Mending(broken);
        self.mend_next(recovery, broken);
    }

    /// Each run is read from the good copy, then written to the other.
    pub(crate) fn mend_on(
        &mut self,
        recovery: &mut Recovery,
        broken: Break,
    ) -> Result<(), LogError> {
        let Some(walk) = recovery.walk.as_mut().filter(|walk| !walk.is_waiting()) else {
            return Ok(());
        };
        match core::mem::take(&mut recovery.is_mending) {
            true => walk.newest_mut().copy_over(),
            false => self.mend_next(recovery, broken),
        }
        Ok(())
    }

    fn mend_next(&mut self, recovery: &mut Recovery, broken: Break) {
        if let (Some(run), Some(walk)) = (recovery.mends.next(), &mut recovery.walk) {
            let fetch = walk.newest_mut();
            fetch.want_of(&self.area, run.copy, run.position, run.sectors);
            recovery.is_mending = true;
            return;
        }
        if let Some(walk) = recovery.walk.take() {
            self.take_back(walk);
        }
        recovery.stage = Stage::Judged(broken);
        let epoch = self.superblock.epoch.max(recovery.scan.newest_epoch);
        self.begin_epoch(broken.at, epoch);
    }
}
