//! Recovery: reads the superblocks and the chain of batches.
//!
//! Nothing is written until the whole log has been checked, and nothing at all to a damaged log. Batches that one copy
//! lacks are repaired before the log opens.

use crate::area::{LogCursor, LogGeometry};
use crate::header::BatchHeader;
use crate::machine::{Log, LogState};
use crate::repair::LogRepairs;
use crate::requests::{LogIo, LogIoPurpose, Walker};
use crate::rules::ChainRules;
use crate::superblock::Superblock;
use crate::verdict::{BreakEvidence, BreakVerdict, ChainBreak, classify};
use crate::walk::{ChainWalk, WalkLimit, WalkStep};
use crate::{LogError, Lsn, WalEvent};
use rayos_base::buffer::Buffer;
use rayos_base::disk::{DiskError, DiskOperation, SECTOR_BYTES};
use rayos_base::time::Instant;
use rayos_block::{IoError, SubmitIo};

pub(crate) struct LogRecovery {
    pub(crate) stage: Stage,
    found: [Option<Superblock>; 2],
    /// Whether either slot may have held a superblock.
    has_trace: bool,
    /// The last error from reading a superblock.
    error: Option<IoError>,
    pub(crate) walk: Option<ChainWalk>,
    pub(crate) scan: Scan,
    pub(crate) repairs: LogRepairs,
    /// Whether a run is being read for repair.
    pub(crate) is_repair_read: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Reading the superblock in `slot`. After the last slot, the newest is selected.
    Superblock {
        slot: usize,
        is_submitted: bool,
    },
    Walking,
    /// Scanning past the break.
    Scanning(ChainBreak),
    /// Making the two copies identical.
    Repairing(ChainBreak),
    /// The new epoch is being written, unless the log is damaged.
    Classified(ChainBreak),
}

/// State of the scan past the end of the chain.
#[derive(Clone, Copy, Default)]
pub(crate) struct Scan {
    /// The next position to scan, and the sectors remaining.
    position: u64,
    left: u64,
    /// Batches below this number were durable, according to the headers found.
    durable_below: u64,
    later: u64,
    /// The first batch and the last LSN found.
    next: Option<LogCursor>,
    through: u64,
    pub(crate) newest_epoch: u64,
}

impl Scan {
    fn inspect(&mut self, sector: &[u8], rules: &ChainRules, expected: u64) {
        let Some(header) = BatchHeader::parse(sector) else {
            return;
        };
        let sectors = rules.area.sectors;
        // Record data may look like a header, so the identity and position must match.
        let is_here = header.position % sectors == self.position % sectors;
        if header.identity != rules.identity || !is_here || rules.is_stale(&header) {
            return;
        }
        self.newest_epoch = self.newest_epoch.max(header.epoch);
        if header.number > expected {
            self.later += 1;
            self.durable_below = self.durable_below.max(header.synced);
            self.through = self.through.max(header.lsn + u64::from(header.records) - 1);
            self.next.get_or_insert(header.cursor());
        }
    }
}

impl LogRecovery {
    pub(crate) fn new() -> Self {
        Self {
            stage: Stage::Superblock {
                slot: 0,
                is_submitted: false,
            },
            found: [None; 2],
            has_trace: false,
            error: None,
            walk: None,
            scan: Scan::default(),
            repairs: LogRepairs::default(),
            is_repair_read: false,
        }
    }

    /// Whether recovery can advance without waiting for the disk.
    pub(crate) fn is_pending(&self) -> bool {
        let walk = self.walk.as_ref();
        match self.stage {
            Stage::Superblock { is_submitted, .. } => !is_submitted,
            Stage::Walking | Stage::Scanning(_) | Stage::Repairing(_) => {
                walk.is_some_and(|walk| walk.is_pending() || !walk.is_waiting())
            }
            Stage::Classified(_) => false,
        }
    }

    /// Whether unreadable sectors may be treated as empty; not during repair.
    pub(crate) const fn may_salvage(&self) -> bool {
        !matches!(self.stage, Stage::Repairing(_))
    }

    /// Records a superblock read; `bytes` is `None` if it failed.
    pub(crate) fn on_superblock(&mut self, slot: usize, bytes: Option<&[u8]>) {
        self.found[slot & 1] = bytes.and_then(Superblock::parse);
        self.has_trace |= bytes.is_none_or(Superblock::has_magic);
        self.stage = Stage::Superblock {
            slot: slot + 1,
            is_submitted: false,
        };
    }

    /// Whether a new log may be created: there is none, or one of other sizes that was never opened (epoch 1).
    fn is_free(&self, area: &LogGeometry) -> bool {
        match self.newest() {
            Some((_, superblock)) => superblock.epoch == 1 && !superblock.fits(area),
            None => !self.has_trace,
        }
    }

    /// The valid superblock with the highest generation, and its slot.
    fn newest(&self) -> Option<(usize, Superblock)> {
        let slots = self.found.into_iter().enumerate();
        let found = slots.filter_map(|(slot, found)| Some((slot, found?)));
        found.max_by_key(|(_, superblock)| superblock.generation)
    }
}

impl Log {
    /// Processes the data read so far, and delivers the recovered records.
    pub(crate) fn step_recovery(
        &mut self,
        now: Instant,
        io: &mut dyn SubmitIo,
        recovered: &mut dyn FnMut(Lsn, &[u8]),
    ) {
        // Failed reads are not retried.
        let broken = self
            .recovery
            .as_ref()
            .and_then(|recovery| recovery.walk.as_ref());
        if let Some(error) = broken.and_then(ChainWalk::error) {
            self.fail(LogError::Disk(error));
            return;
        }
        let Some(mut recovery) = self.recovery.take() else {
            return;
        };
        let result = match recovery.stage {
            Stage::Superblock { slot, is_submitted } => match (slot, is_submitted) {
                (2.., _) => self.select_superblock(&mut recovery),
                (_, false) => self.read_superblock(now, &mut recovery, slot, io),
                _ => Ok(()),
            },
            Stage::Walking => self.advance_walk(&mut recovery, recovered),
            Stage::Scanning(broken) => self.advance_scan(&mut recovery, broken),
            Stage::Repairing(broken) => self.advance_repair(&mut recovery, broken),
            Stage::Classified(_) => Ok(()),
        };
        if let Some(walk) = &mut recovery.walk {
            let rules = self.rules();
            let (requests, block) = (&mut self.requests, &mut self.block);
            walk.step(now, &rules, Walker::Recovery, requests, block, io);
        }
        let broken = recovery.walk.as_ref().and_then(ChainWalk::error);
        self.recovery = Some(recovery);
        if let Some(error) = result.err().or(broken.map(LogError::Disk)) {
            self.fail(error);
        }
    }

    fn read_superblock(
        &mut self,
        now: Instant,
        recovery: &mut LogRecovery,
        slot: usize,
        io: &mut dyn SubmitIo,
    ) -> Result<(), LogError> {
        let Some(block) = self.block.take() else {
            return Ok(());
        };
        let job = LogIo {
            purpose: LogIoPurpose::Superblock(slot),
            operation: DiskOperation::Read,
            sector: self.area.superblock(slot),
            sectors: 1,
            data: Some(block),
        };
        match self.requests.submit(now, io, job) {
            Ok(()) => {
                let is_submitted = true;
                recovery.stage = Stage::Superblock { slot, is_submitted };
            }
            Err(refused) => {
                self.block = refused.data;
                if let Some(error) = refused.error {
                    return Err(LogError::Disk(error));
                }
            }
        }
        Ok(())
    }

    /// Handles a superblock read. An unreadable one counts as corrupt, unless the disk is gone or the log is strict.
    pub(crate) fn on_superblock(
        &mut self,
        slot: usize,
        buffer: Option<Buffer>,
        result: Result<(), IoError>,
    ) {
        let is_gone = matches!(
            result,
            Err(IoError::NoDisk | IoError::Disk(DiskError::Gone | DiskError::OutOfRange { .. }))
        );
        let bytes = buffer.as_ref().filter(|_| result.is_ok());
        if let Some(recovery) = &mut self.recovery {
            recovery.on_superblock(slot, bytes.map(|buffer| &buffer.bytes()[..SECTOR_BYTES]));
            recovery.error = result.err().or(recovery.error);
        }
        self.block = buffer;
        if let Err(error) = result {
            self.counters.unreadable_sectors += 1;
            if is_gone || self.is_strict {
                self.fail(LogError::Disk(error));
            }
        }
    }

    fn select_superblock(&mut self, recovery: &mut LogRecovery) -> Result<(), LogError> {
        if let Some(identity) = self.new_identity.filter(|_| recovery.is_free(&self.area)) {
            recovery.found = [Some(Superblock::fresh(identity, &self.area)); 2];
        }
        let error = recovery
            .error
            .map_or(LogError::NotFormatted, LogError::Disk);
        let (slot, superblock) = recovery.newest().ok_or(error)?;
        self.area = self.area.with_copies(superblock.copies);
        if !superblock.fits(&self.area) {
            return Err(LogError::GeometryMismatch);
        }
        if !superblock.is_consistent(&self.area) {
            return Err(LogError::NotFormatted);
        }
        let bad = recovery.found.iter().filter(|found| found.is_none());
        self.counters.superblocks_bad += bad.count() as u64;
        self.superblock = superblock;
        self.persisted = superblock;
        self.superblock_writer.set_newest(slot);
        let walk = self.walk_from(superblock.head, WalkLimit::Never);
        recovery.walk = Some(walk.ok_or(LogError::NoMemory)?);
        recovery.stage = Stage::Walking;
        Ok(())
    }

    fn advance_walk(
        &mut self,
        recovery: &mut LogRecovery,
        recovered: &mut dyn FnMut(Lsn, &[u8]),
    ) -> Result<(), LogError> {
        let rules = self.rules();
        let Some(walk) = recovery.walk.as_mut().filter(|walk| !walk.is_waiting()) else {
            return Ok(());
        };
        let (index, counters) = (&mut self.index, &mut self.counters);
        let repairs = &mut recovery.repairs;
        let keep_from = self.superblock.keep_from;
        let step = walk.advance(
            &rules,
            &mut |batch| {
                index.push(batch.cursor);
                repairs.on_valid_batch(batch, &rules.area);
            },
            &mut |lsn, record| {
                if lsn.0 >= keep_from {
                    counters.records_recovered += 1;
                    recovered(lsn, record);
                }
            },
        );
        if let WalkStep::Broken(broken) = step {
            // No batch is written further than this past the superblock's durable position.
            let end = self.superblock.synced_position + self.area.scan_sectors();
            let end = end.min(self.superblock.head.position + self.area.sectors);
            let left = end.saturating_sub(broken.at.position);
            recovery.scan.position = broken.at.position;
            recovery.scan.left = left.min(self.area.sectors);
            recovery.stage = Stage::Scanning(broken);
            self.request_scan(recovery);
        }
        Ok(())
    }

    fn request_scan(&self, recovery: &mut LogRecovery) {
        let scan = recovery.scan;
        if let Some(walk) = recovery.walk.as_mut().filter(|_| scan.left > 0) {
            let fetch = walk.newest_mut();
            fetch.request(&self.rules(), scan.position, scan.left);
        }
    }

    fn advance_scan(
        &mut self,
        recovery: &mut LogRecovery,
        broken: ChainBreak,
    ) -> Result<(), LogError> {
        let rules = self.rules();
        let Some(walk) = recovery.walk.as_mut().filter(|walk| !walk.is_waiting()) else {
            return Ok(());
        };
        let scan = &mut recovery.scan;
        if let Some(bytes) = walk.newest_mut().bytes_at(scan.position) {
            for sector in bytes.chunks_exact(SECTOR_BYTES).take(scan.left as usize) {
                scan.inspect(sector, &rules, broken.at.number);
                scan.position += 1;
                scan.left -= 1;
            }
        }
        match scan.left {
            0 => self.classify_break(recovery, broken),
            _ => self.request_scan(recovery),
        }
        Ok(())
    }

    fn classify_break(&mut self, recovery: &mut LogRecovery, broken: ChainBreak) {
        let (scan, number) = (recovery.scan, broken.at.number);
        let superblock = &self.superblock;
        let proven = self
            .known_durable
            .filter(|(identity, _)| *identity == superblock.identity);
        let proven = proven.map_or(0, |(_, number)| number);
        let known = [
            superblock.fork.number,
            superblock.synced,
            scan.durable_below,
            proven,
        ];
        let evidence = BreakEvidence {
            part: broken.part,
            was_durable: known.into_iter().any(|proven| number < proven),
            has_later: scan.later > 0,
            has_newer_epoch: scan.newest_epoch > superblock.epoch,
        };
        match classify(&evidence) {
            BreakVerdict::Damaged(part) => {
                let damage = broken.damage(&self.area, part, scan.later, scan.through);
                recovery.stage = Stage::Classified(broken);
                self.state = LogState::Damaged(damage);
                self.event = Some(WalEvent::Damaged(damage));
                self.begin_survey(recovery.walk.take(), recovery.scan.next);
                return;
            }
            BreakVerdict::Dropped => {
                self.counters.batches_dropped += scan.later;
                self.counters.batches_dropped += u64::from(broken.records.is_some());
                self.counters.records_dropped += u64::from(broken.records.unwrap_or(0));
            }
            BreakVerdict::End => {}
        }
        self.begin_repair(recovery, broken);
    }

    /// Starts a new epoch, which invalidates older batches from `fork` on.
    pub(crate) fn begin_epoch(&mut self, fork: LogCursor, epoch: u64) {
        self.next = fork;
        self.synced = fork;
        self.superblock.epoch = epoch + 1;
        self.superblock.fork = fork;
        self.superblock.set_synced(fork);
        // Released records may never have become durable; their LSNs are reused.
        self.superblock.keep_from = self.superblock.keep_from.min(fork.lsn);
        // Recovered data may be only in the disk's cache, so flush first.
        self.superblock_writer.begin(self.superblock, false);
    }

    /// Both superblocks have the new epoch.
    pub(crate) fn become_open(&mut self) {
        self.recovery = None;
        self.state = LogState::Open;
    }
}
