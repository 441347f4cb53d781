//! Recovery: reads the superblocks and the chain of batches.
//!
//! Nothing is written until the whole log has been checked, and a damaged log is not written to at all. Batches that
//! one copy lacks are repaired before the log opens.

use crate::area::{LogCursor, LogGeometry};
use crate::batch::{BadRecord, BatchHeader};
use crate::machine::{Log, LogState};
use crate::repair::LogRepairs;
use crate::requests::{LogIo, LogIoPurpose, Walker};
use crate::superblock::{Superblock, VERSION};
use crate::walk::{ChainRules, ChainWalk, WalkLimit, WalkStep};
use crate::{LogError, Lsn, WalEvent};
use core::fmt;
use rayos_base::buffer::Buffer;
use rayos_base::disk::{DiskError, DiskOperation, SECTOR_BYTES};
use rayos_base::time::Instant;
use rayos_block::{IoError, SubmitIo};

pub(crate) struct LogRecovery {
    pub(crate) stage: Stage,
    found: [Option<Superblock>; 2],
    /// The number of superblocks that are missing or damaged, even if only in their ends of epochs.
    bad_superblocks: u64,
    /// Whether either slot may have held a superblock.
    has_trace: bool,
    /// The version of a superblock that this kernel cannot read.
    other_version: Option<u32>,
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
    /// Recovery is reading the superblock in `slot`. Once both slots are read, it selects the newer superblock.
    Superblock {
        slot: usize,
        is_submitted: bool,
    },
    Walking,
    /// Scanning past the break in the chain of batches.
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
    /// The first batch that the scan found. The next field is the last LSN that it found.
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
            bad_superblocks: 0,
            has_trace: false,
            other_version: None,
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
                walk.is_some_and(ChainWalk::can_advance)
            }
            Stage::Classified(_) => false,
        }
    }

    /// Whether unreadable sectors may be treated as empty. This is not allowed during repair.
    pub(crate) const fn may_salvage(&self) -> bool {
        !matches!(self.stage, Stage::Repairing(_))
    }

    /// Records a superblock read; `bytes` is `None` if it failed.
    pub(crate) fn on_superblock(&mut self, slot: usize, bytes: Option<&[u8]>) {
        self.found[slot & 1] = bytes.and_then(Superblock::parse);
        if self.found[slot & 1].is_none() || bytes.is_some_and(Superblock::has_damaged_epoch_ends) {
            self.bad_superblocks += 1;
        }
        self.has_trace |= bytes.is_none_or(Superblock::has_magic);
        if let Some(version) = bytes.and_then(Superblock::version_of)
            && version != VERSION
        {
            self.other_version = Some(version);
        }
        self.stage = Stage::Superblock {
            slot: slot + 1,
            is_submitted: false,
        };
    }

    /// Whether both superblocks are gone. Formatting writes them in every region, so that means a loss.
    const fn is_destroyed(&self) -> bool {
        !self.has_trace
    }

    /// Whether a new log may be created. That is so if the region has a log of a different geometry that was never
    /// opened (epoch 1). A destroyed log is replaced too, but only after `accept_loss`.
    fn is_free(&self, area: &LogGeometry) -> bool {
        match self.newest() {
            Some((_, superblock)) => superblock.epoch == 1 && !superblock.matches_geometry(area),
            None => self.is_destroyed(),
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
        if let Some(error) = self.walk_of(Walker::Recovery).and_then(|it| it.error()) {
            return self.fail(LogError::Disk(error));
        }
        let Some(mut recovery) = self.recovery.take() else {
            return;
        };

        let mut result = Ok(());
        match recovery.stage {
            Stage::Superblock { slot, is_submitted } => match (slot, is_submitted) {
                (2.., _) => result = self.select_superblock(&mut recovery),
                (_, false) => result = self.read_superblock(now, &mut recovery, slot, io),
                _ => {}
            },
            Stage::Walking => self.advance_walk(&mut recovery, recovered),
            Stage::Scanning(broken) => self.advance_scan(&mut recovery, broken),
            Stage::Repairing(broken) => self.advance_repair(&mut recovery, broken),
            Stage::Classified(_) => {}
        }

        if let Some(walk) = &mut recovery.walk {
            let rules = self.rules();
            let requests = &mut self.requests;
            let block = &mut self.block;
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
        if self.block.is_none() {
            return Ok(());
        }
        let job = LogIo {
            purpose: LogIoPurpose::Superblock(slot),
            operation: DiskOperation::Read,
            sector: self.area.superblock(slot),
            sectors: 1,
        };
        let submitted = self.requests.submit(now, io, job, &mut self.block);
        let is_submitted = submitted.map_err(LogError::Disk)?;
        recovery.stage = Stage::Superblock { slot, is_submitted };
        Ok(())
    }

    /// Handles a superblock read. An unreadable superblock counts as corrupt, unless the disk is gone or the log is
    /// strict.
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
        if let Some(version) = recovery.other_version {
            return Err(LogError::Version(version));
        }
        if let Some(identity) = self.new_identity.filter(|_| recovery.is_free(&self.area)) {
            recovery.found = [Some(Superblock::fresh(identity, &self.area)); 2];
        }
        let error = recovery
            .error
            .map_or(LogError::NotFormatted, LogError::Disk);
        let (slot, superblock) = recovery.newest().ok_or(error)?;
        if !superblock.matches_geometry(&self.area) {
            return Err(LogError::GeometryMismatch);
        }
        if !superblock.is_consistent(&self.area) {
            return Err(LogError::NotFormatted);
        }
        self.counters.superblocks_bad += recovery.bad_superblocks;
        self.superblock = superblock;
        self.persisted = superblock;
        self.superblock_writer.newest = slot;
        let walk = self.walk_from(superblock.head, WalkLimit::Never);
        recovery.walk = Some(walk.ok_or(LogError::NoMemory)?);
        recovery.stage = Stage::Walking;
        Ok(())
    }

    fn advance_walk(&mut self, recovery: &mut LogRecovery, recovered: &mut dyn FnMut(Lsn, &[u8])) {
        let rules = self.rules();
        let Some(walk) = recovery.walk.as_mut().filter(|walk| !walk.is_waiting()) else {
            return;
        };

        let index = &mut self.index;
        let counters = &mut self.counters;
        let repairs = &mut recovery.repairs;
        let keep_from = self.superblock.keep_from;
        let step = walk.advance(
            &rules,
            &mut |batch| {
                index.push(batch.header.cursor());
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
            // No batch is ever written more than `scan_sectors` after the superblock's durable position.
            let end = self.superblock.synced_position + self.area.scan_sectors();
            let end = end.min(self.superblock.head.position + self.area.sectors);
            let left = end.saturating_sub(broken.at.position);
            recovery.scan.position = broken.at.position;
            recovery.scan.left = left.min(self.area.sectors);
            recovery.stage = Stage::Scanning(broken);
            self.request_scan(recovery);
        }
    }

    fn request_scan(&self, recovery: &mut LogRecovery) {
        let scan = recovery.scan;
        if let Some(walk) = recovery.walk.as_mut().filter(|_| scan.left > 0) {
            let fetch = walk.newest_mut();
            fetch.request(&self.rules(), scan.position, scan.left);
        }
    }

    fn advance_scan(&mut self, recovery: &mut LogRecovery, broken: ChainBreak) {
        let rules = self.rules();
        let Some(walk) = recovery.walk.as_mut().filter(|walk| !walk.is_waiting()) else {
            return;
        };
        let scan = &mut recovery.scan;
        if let Some(bytes) = walk.newest_mut().bytes_at(scan.position) {
            let (sectors, _) = bytes.as_chunks::<SECTOR_BYTES>();
            for sector in sectors.iter().take(scan.left as usize) {
                scan.inspect(sector, &rules, broken.at.number);
                scan.position += 1;
                scan.left -= 1;
            }
        }
        match scan.left {
            0 => self.classify_break(recovery, broken),
            _ => self.request_scan(recovery),
        }
    }

    fn classify_break(&mut self, recovery: &mut LogRecovery, broken: ChainBreak) {
        let scan = recovery.scan;
        let number = broken.at.number;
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

        let part = if recovery.is_destroyed() {
            DamagedPart::BothSuperblocks
        } else {
            broken.part
        };
        let evidence = BreakEvidence {
            part,
            was_durable: known.into_iter().any(|proven| number < proven),
            has_later: scan.later > 0,
            has_newer_epoch: scan.newest_epoch > superblock.epoch,
        };

        match classify(&evidence) {
            BreakVerdict::Damaged(part) => {
                let damage = ChainBreak { part, ..broken }.damage(&self.area, scan.through);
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
        self.superblock.begin_epoch(epoch + 1, fork);
        // Released records may never have become durable; their LSNs are reused.
        self.superblock.keep_from = self.superblock.keep_from.min(fork.lsn);
        // Recovered data may be only in the disk's cache, so flush first.
        self.superblock_writer.begin(self.superblock, false);
    }

    /// Opens the log, once both superblocks have the new epoch.
    pub(crate) fn become_open(&mut self) {
        self.recovery = None;
        self.state = LogState::Open;
    }

    /// Reads the valid records after the damage, so that users can see what those records changed.
    pub(crate) fn begin_survey(&mut self, before: Option<ChainWalk>, from: Option<LogCursor>) {
        self.release_walk(before);
        self.survey = from.and_then(|from| self.walk_from(from, WalkLimit::Never));
    }

    /// Starts a walk, if two buffers are free.
    pub(crate) fn walk_from(&mut self, from: LogCursor, stop: WalkLimit) -> Option<ChainWalk> {
        if self.buffers.len() < 2 {
            return None;
        }
        let (first, second) = self.buffers.pop().zip(self.buffers.pop())?;
        Some(ChainWalk::new(from, stop, &self.rules(), [first, second]))
    }

    pub(crate) fn step_survey(
        &mut self,
        now: Instant,
        io: &mut dyn SubmitIo,
        lost: &mut dyn FnMut(Lsn, &[u8]),
    ) {
        let rules = self.rules();
        let Some(walk) = &mut self.survey else {
            return;
        };
        let has_ended = walk.error().is_some()
            || !walk.is_waiting()
                && !matches!(walk.advance(&rules, &mut |_| {}, lost), WalkStep::Read);
        if !has_ended {
            let requests = &mut self.requests;
            let block = &mut self.block;
            walk.step(now, &rules, Walker::Survey, requests, block, io);
        } else if let Some(walk) = self.survey.take() {
            self.release_walk(Some(walk));
        }
    }

    /// How many records `accept_loss` has deleted since the last checkpoint, even before a reboot.
    pub const fn lost_records(&self) -> u64 {
        self.superblock.lost_records
    }

    /// Resets `lost_records`, once the log's user has dealt with the loss.
    pub const fn forget_loss(&mut self) {
        self.needs_seal |= self.superblock.lost_records > 0;
        self.superblock.lost_records = 0;
    }

    /// Deletes the damaged batch and all later ones. New records are appended in their place.
    pub fn accept_loss(&mut self) -> Result<(), LogError> {
        let stage = self.recovery.as_ref().map(|recovery| recovery.stage);
        let (LogState::Damaged(damage), Some(Stage::Classified(broken))) = (&self.state, stage)
        else {
            return Err(LogError::NotDamaged);
        };
        if self.survey.is_some() {
            return Err(LogError::Recovering);
        }
        // The superblock that voids the records also counts them, so no power cut separates the two.
        let count = damage.through.0.saturating_sub(broken.at.lsn) + 1;
        self.superblock.lost_records = self.superblock.lost_records.saturating_add(count);
        let walk = self.walk_from(broken.at, WalkLimit::Never);
        self.counters.losses_accepted += 1;
        self.known_durable = None;
        self.state = LogState::Recovering;
        if let Some(mut recovery) = self.recovery.take() {
            recovery.walk = walk;
            self.begin_repair(&mut recovery, broken);
            self.recovery = Some(recovery);
        }
        Ok(())
    }
}

/// Where a chain of batches ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ChainBreak {
    pub at: LogCursor,
    pub part: DamagedPart,
    /// The number of records according to the batch's header, or `None` if the header is unreadable.
    pub records: Option<u32>,
    /// Offset of the batch's first invalid byte, and the LSN of the first lost record.
    pub offset: usize,
    pub lsn: u64,
}

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum DamagedPart {
        /// There is no header, or it is that of another batch.
        Header => "header",
        Records => "records",
        /// The batch is valid but stale, because a newer batch should have overwritten it.
        Link => "link",
        /// The superblock is older than the batches.
        Superblock => "superblock",
        /// Neither superblock is left, so nothing is known about the records.
        BothSuperblocks => "superblocks",
    }
}

/// What recovery knows about the point where the chain of batches ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct BreakEvidence {
    pub part: DamagedPart,
    /// A superblock or a later batch records the batch as durable.
    pub was_durable: bool,
    /// A batch with a higher number exists.
    pub has_later: bool,
    /// A batch has a newer epoch than both superblocks.
    pub has_newer_epoch: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum BreakVerdict {
    /// The log ends here, and nothing was ever written at this position.
    End,
    /// The batch was in flight at a power cut, and never acknowledged.
    Dropped,
    /// Acknowledged records are gone.
    Damaged(DamagedPart),
}

/// Decides whether a break in the chain is the end of the log, an interrupted write, or damage.
pub(crate) const fn classify(evidence: &BreakEvidence) -> BreakVerdict {
    match evidence.part {
        _ if evidence.has_newer_epoch => BreakVerdict::Damaged(DamagedPart::Superblock),
        part @ (DamagedPart::Link | DamagedPart::Superblock | DamagedPart::BothSuperblocks) => {
            BreakVerdict::Damaged(part)
        }
        part if evidence.was_durable => BreakVerdict::Damaged(part),
        DamagedPart::Header if !evidence.has_later => BreakVerdict::End,
        DamagedPart::Header | DamagedPart::Records => BreakVerdict::Dropped,
    }
}

/// Location and extent of lost records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogDamage {
    pub part: DamagedPart,
    /// Absolute disk sector.
    pub sector: u64,
    /// The first record that is lost.
    pub lsn: Lsn,
    /// The last record that is known to be lost.
    pub through: Lsn,
}

impl LogDamage {
    /// The last record that is lost, unless that is unknown.
    pub fn last_record(&self) -> Option<u64> {
        (self.part != DamagedPart::BothSuperblocks).then_some(self.through.0)
    }
}

impl fmt::Display for LogDamage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            part, sector, lsn, ..
        } = self;
        match self.last_record() {
            Some(last) => write!(
                f,
                "records {lsn} to {last} are lost (damaged {} at sector {sector})",
                part.name()
            ),
            None => f.write_str("all records are lost (both superblocks are destroyed)"),
        }
    }
}

impl ChainBreak {
    pub(crate) const fn at(at: LogCursor, part: DamagedPart) -> Self {
        Self {
            at,
            part,
            records: None,
            offset: 0,
            lsn: at.lsn,
        }
    }

    pub(crate) const fn of_records(at: LogCursor, header: &BatchHeader, bad: BadRecord) -> Self {
        Self {
            at,
            part: DamagedPart::Records,
            records: Some(header.records),
            offset: bad.at,
            lsn: bad.lsn,
        }
    }

    /// Describes the damage. `later_lsn` is the last LSN that was found after the break.
    pub(crate) fn damage(&self, area: &LogGeometry, later_lsn: u64) -> LogDamage {
        let own = self.at.lsn + u64::from(self.records.unwrap_or(1)) - 1;
        LogDamage {
            part: self.part,
            sector: area.sector(0, self.at.position) + (self.offset / SECTOR_BYTES) as u64,
            lsn: Lsn(self.lsn),
            through: Lsn(own.max(later_lsn).max(self.lsn)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_break_is_classified_by_its_evidence() {
        use BreakVerdict::{Damaged, Dropped, End};
        use DamagedPart::{Header, Link, Records, Superblock};
        for (part, was_durable, has_later, has_newer_epoch, verdict) in [
            // An unwritten position.
            (Header, false, false, false, End),
            // A torn batch.
            (Records, false, false, false, Dropped),
            // An unacknowledged batch is missing, but later batches exist.
            (Header, false, true, false, Dropped),
            // A durable batch without a header, or with bad records.
            (Header, true, false, false, Damaged(Header)),
            (Records, true, true, false, Damaged(Records)),
            // A stale batch is found where a durable batch should be.
            (Link, false, false, false, Damaged(Link)),
            // Some batches have a newer epoch than both superblocks.
            (Header, false, false, true, Damaged(Superblock)),
        ] {
            let evidence = BreakEvidence {
                part,
                was_durable,
                has_later,
                has_newer_epoch,
            };
            assert_eq!(classify(&evidence), verdict, "{evidence:?}");
        }
    }
}
