//! Repairs batches that are intact in only one copy.
//!
//! Limits: `RUNS_MAX` runs of adjacent batches per recovery; the next recovery repairs more.

use crate::WalEvent;
use crate::area::LogGeometry;
use crate::fetch::SectorRun;
use crate::limits::LOG_BATCHES_MAX;
use crate::machine::Log;
use crate::recovery::{ChainBreak, LogRecovery, Stage};
use crate::walk::ValidBatch;
use rayos_base::fixed::Vec;

const RUNS_MAX: usize = 32;

#[derive(Default)]
pub(crate) struct LogRepairs {
    runs: Vec<SectorRun, RUNS_MAX>,
    /// The newest batches. A power cut may have left them in one copy only.
    recent: Vec<ValidBatch, LOG_BATCHES_MAX>,
    /// The number of durable batches that were damaged in one copy.
    pub damaged: u64,
}

impl LogRepairs {
    /// Records the next valid batch of the chain.
    pub(crate) fn on_valid_batch(&mut self, batch: ValidBatch, area: &LogGeometry) {
        self.retire(batch.header.synced, area);
        if self.recent.is_full() {
            // A log never has more batches in flight than `recent` holds, so the oldest can be retired.
            self.retire(self.recent[0].header.number + 1, area);
        }
        let pushed = self.recent.push(batch);
        invariant!(pushed.is_ok(), "the list of recent batches overflowed");
    }

    /// Removes the batches with numbers less than `below` from `recent`. Queues a repair for each one that has a bad
    /// copy.
    fn retire(&mut self, below: u64, area: &LogGeometry) {
        while self
            .recent
            .first()
            .is_some_and(|it| it.header.number < below)
            && let Some(oldest) = self.recent.remove(0)
        {
            self.damaged += u64::from(oldest.is_last_copy);
            if oldest.is_last_copy || oldest.is_fallback {
                self.add(oldest.run, area);
            }
        }
    }

    /// Called at the end of the chain. Queues the newest batches for repair, as they may be in one copy only.
    pub(crate) fn end(&mut self, synced: u64, area: &LogGeometry) {
        self.retire(synced, area);
        // These repairs cannot wait for the next recovery: a mirror may have neither copy.
        self.runs.truncate(RUNS_MAX - self.recent.len());
        while let Some(newest) = self.recent.pop() {
            self.add(newest.run, area);
        }
    }

    fn add(&mut self, run: SectorRun, area: &LogGeometry) {
        if let Some(last) = self.runs.last_mut() {
            let sectors = last.sectors + run.sectors;
            let is_next = run.copy == last.copy && run.position == last.position + last.sectors;
            if is_next && sectors <= area.batch_sectors.min(area.sectors_to_end(last.position)) {
                last.sectors = sectors;
                return;
            }
        }
        // Runs that do not fit are found by the next recovery.
        let _ = self.runs.push(run);
    }
}

impl Log {
    /// Starts repairing the chain that ends at `broken`. Either nothing was lost, or the loss has been accepted.
    pub(crate) fn begin_repair(&mut self, recovery: &mut LogRecovery, broken: ChainBreak) {
        recovery.repairs.end(self.superblock.synced, &self.area);
        let batches = recovery.repairs.damaged;
        self.counters.batches_repaired += batches;
        if batches > 0 {
            self.event = Some(WalEvent::Repaired { batches });
        }
        recovery.stage = Stage::Repairing(broken);
        self.repair_next(recovery, broken);
    }

    /// Advances the repair: each run is read from the good copy, then written to the other.
    pub(crate) fn advance_repair(&mut self, recovery: &mut LogRecovery, broken: ChainBreak) {
        let Some(walk) = recovery.walk.as_mut().filter(|walk| !walk.is_waiting()) else {
            return;
        };
        if core::mem::take(&mut recovery.is_repair_read) {
            walk.newest_mut().copy_over()
        } else {
            self.repair_next(recovery, broken)
        }
    }

    fn repair_next(&mut self, recovery: &mut LogRecovery, broken: ChainBreak) {
        if let (Some(run), Some(walk)) = (recovery.repairs.runs.pop(), &mut recovery.walk) {
            let fetch = walk.newest_mut();
            fetch.request_from(&self.area, run.copy, run.position, run.sectors);
            recovery.is_repair_read = true;
            return;
        }
        self.release_walk(recovery.walk.take());
        recovery.stage = Stage::Classified(broken);
        let epoch = self.superblock.epoch.max(recovery.scan.newest_epoch);
        self.begin_epoch(broken.at, epoch);
    }
}
