//! Transactions: one is open for changes, one is being written.
//!
//! Invariants: pages are written and flushed before their record is appended; blocks released by a transaction are free
//! only once its record is durable.

use crate::error::PoolFailure;
use crate::journal::{Journal, JournalError, Lsn};
use crate::live::LiveVolume;
use crate::row::{JournalRecord, JournalRow, VolumeRow, WriteIntent};
use crate::transfers::TransferPurpose;
use crate::tree::seal;
use crate::{BlockPool, COMMIT_AFTER};
use alloc::boxed::Box;
use alloc::vec::Vec;
use rayos_base::crc32c::crc32c;
use rayos_base::disk::DiskOperation::{Flush, Read, Write};
use rayos_base::sorted::SortedSet;
use rayos_base::time::{Duration, Instant};
use rayos_block::IoPriority;

/// The maximum number of volumes whose `is_damaged` flag one transaction updates. Other volumes wait for a later
/// transaction.
const DAMAGED_ROWS_MAX: usize = 8;
/// The longest time that a transaction stays open if its writes are in the intent log.
const COMMIT_LOGGED_AFTER: Duration = Duration::from_secs(5);

/// The transaction that accepts changes.
pub(crate) struct OpenTransaction {
    pub generation: u64,
    /// When the transaction's first change was made.
    pub since: Option<Instant>,
    /// When the first change was made that is in no record.
    pub unlogged_since: Option<Instant>,
    /// The writes since the last record.
    pub unlogged: Vec<WriteIntent>,
    /// Whether intents describe all changes.
    pub has_only_intents: bool,
    /// The number of the table's intents that the transaction includes.
    pub mapped_intents: usize,
    /// Whether a caller is waiting for the changes to become durable, by intents or by a commit.
    pub is_flush_requested: bool,
    /// Whether a caller is waiting for the commit.
    pub is_commit_requested: bool,
    /// Whether the pool row has changed.
    pub is_pool_changed: bool,
    /// The slots of the volumes whose trees have changed.
    pub changed_trees: SortedSet<usize>,
    /// The slots of the volumes whose `is_damaged` flag may differ from that in the table.
    pub changed_flags: SortedSet<usize>,
}

/// The transaction being committed, or the intents being logged. Those have the last durable generation.
#[derive(Default)]
pub(crate) struct CommittingTransaction {
    stage: Stage,
    generation: u64,
    pub record: Box<JournalRecord>,
    /// The number of pages that are being written.
    writing: usize,
    started_at: Instant,
    /// Generation of the last durable transaction.
    pub durable: u64,
    /// The number of the last appended record.
    pub sequence: u64,
    /// The number of commits and records of intents that have become durable.
    pub count: u64,
    /// The longest time that a sealed transaction has taken to become durable.
    pub latency_max: Duration,
    /// First record of the checkpoint being appended.
    table: Option<Lsn>,
    table_rows: usize,
    pub checkpoints: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Stage {
    #[default]
    Idle,
    Pages,
    /// Waiting for a transfer slot, to flush the data of intents.
    Intents,
    Flushing,
    Record,
    Journal(Lsn),
    /// Appending the whole table to the journal.
    Table,
    TableDurable(Lsn),
}

impl OpenTransaction {
    pub(crate) fn new() -> Self {
        Self {
            generation: 1,
            since: None,
            unlogged_since: None,
            unlogged: Vec::new(),
            has_only_intents: true,
            mapped_intents: 0,
            is_flush_requested: false,
            is_commit_requested: false,
            is_pool_changed: false,
            changed_trees: SortedSet::new(),
            changed_flags: SortedSet::new(),
        }
    }

    /// Resets the state for a mount.
    pub(crate) fn reset(&mut self) {
        *self = Self::new();
    }

    pub(crate) fn has_changes(&self) -> bool {
        self.since.is_some()
    }

    /// Notes a change that only a commit makes durable.
    pub(crate) fn touch(&mut self, now: Instant) {
        self.has_only_intents = false;
        self.start_timers(now);
    }

    pub(crate) fn start_timers(&mut self, now: Instant) {
        self.since.get_or_insert(now);
        self.unlogged_since.get_or_insert(now);
    }

    /// Requests a commit that includes the pool row.
    pub(crate) fn touch_pool(&mut self, now: Instant) {
        self.is_pool_changed = true;
        self.is_commit_requested = true;
        self.touch(now);
    }

    fn is_expired(&self, now: Instant) -> bool {
        self.next_deadline().is_some_and(|at| at <= now)
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let latest = self.since? + COMMIT_LOGGED_AFTER;
        let unlogged = self.unlogged_since.map(|since| since + COMMIT_AFTER);
        Some(unlogged.map_or(latest, |at| at.min(latest)))
    }
}

impl CommittingTransaction {
    pub(crate) fn is_idle(&self) -> bool {
        self.stage == Stage::Idle
    }

    /// Resets the state for a mount.
    pub(crate) fn reset(&mut self, generation: u64) {
        self.stage = Stage::Idle;
        self.writing = 0;
        self.durable = generation;
        self.table = None;
    }

    fn append(&mut self, journal: &mut dyn Journal) -> Result<Lsn, JournalError> {
        let sequence = self.sequence.saturating_add(1);
        self.record.set_sequence(sequence);
        let lsn = journal.append(self.record.as_bytes())?;
        self.sequence = sequence;
        Ok(lsn)
    }

    /// What `count` will be when the record under way, if any, is durable.
    pub(crate) fn started_count(&self) -> u64 {
        self.count + u64::from(self.generation().is_some())
    }

    /// Generation of the transaction being committed, if any.
    pub(crate) fn generation(&self) -> Option<u64> {
        let is_under_way = !matches!(
            self.stage,
            Stage::Idle | Stage::Table | Stage::TableDurable(_)
        );
        is_under_way.then_some(self.generation)
    }
}

impl BlockPool {
    pub(crate) fn is_commit_due(&self) -> bool {
        let is_due = self.open.is_expired(self.now) && self.open.unlogged_since.is_some();
        let is_large = self.counts.is_large();
        let is_requested = self.open.is_commit_requested
            || self.open.is_flush_requested && !self.can_log_intents();
        self.open.has_changes() && (is_requested || is_due || is_large)
    }

    /// A failed commit stops the pool. One whose writes are all logged can wait, so it first reads a header.
    pub(crate) fn probe_before_commit(&mut self) {
        if !self.open.is_expired(self.now) || self.open.unlogged_since.is_some() {
            return;
        }
        self.open.since = Some(self.now);
        for member in Vec::from_iter(self.members.healthy()) {
            if self.transfers.space() > 0 {
                self.begin_header(member, Read);
            }
        }
    }

    /// Starts logging the writes since the last record. The transaction stays open.
    pub(crate) fn log_intents(&mut self) {
        self.commit.generation = self.commit.durable;
        self.commit.record.begin(self.commit.generation);
        for intent in core::mem::take(&mut self.open.unlogged) {
            self.put_row(JournalRow::Intent(intent));
            self.open.mapped_intents += 1;
        }
        self.open.unlogged_since = None;
        self.open.is_flush_requested = false;
        self.commit.started_at = self.now;
        self.commit.stage = Stage::Intents;
    }

    /// Starts committing the open transaction. `apply_changes` may add rows to its record.
    pub(crate) fn seal(&mut self, apply_changes: impl FnOnce(&mut Self)) {
        let generation = self.open.generation;
        self.table.begin(generation);
        self.commit.record.begin(generation);

        self.seal_pages();
        if self.open.mapped_intents > 0 {
            self.put_row(JournalRow::IntentsCommitted(
                self.open.mapped_intents as u32,
            ));
        }
        if self.open.is_pool_changed
            && let Some(pool) = self.pool_row()
        {
            self.put_row(JournalRow::Pool(pool));
        }

        while let Some(slot) = self.open.changed_trees.pop_first() {
            self.seal_tree(slot);
        }
        for _ in 0..DAMAGED_ROWS_MAX {
            if let Some(slot) = self.open.changed_flags.pop_first() {
                self.seal_flag(slot);
            }
        }

        apply_changes(self);
        self.counts.seal(self.reaper.remaining());

        self.open = OpenTransaction {
            generation: generation + 1,
            changed_flags: core::mem::take(&mut self.open.changed_flags),
            ..OpenTransaction::new()
        };
        if !self.open.changed_flags.is_empty() {
            self.open.touch(self.now);
        }

        self.commit.generation = generation;
        self.commit.started_at = self.now;
        self.commit.stage = Stage::Pages;
    }

    fn seal_pages(&mut self) {
        while let Some((frame, volume)) = self.cache.next_dirty() {
            let crc = crc32c(self.cache.bytes(frame));
            match self.live[volume].as_mut() {
                Some(live) => {
                    seal(&mut self.cache, frame, crc, &mut live.tree, live.levels);
                }
                // The volume is gone; its page is still written and released as usual.
                None => drop(self.cache.seal(frame, crc)),
            }
        }
    }

    /// A volume and its row, unless it was deleted.
    fn live_with_row(&self, slot: usize) -> Option<(&LiveVolume, &VolumeRow)> {
        let found = self.live[slot].as_ref().zip(self.table.volume(slot));
        found.filter(|(live, row)| live.id == row.id)
    }

    fn seal_tree(&mut self, slot: usize) {
        if let Some((live, _)) = self.live_with_row(slot) {
            self.put_row(JournalRow::Tree(slot, live.id, live.tree));
            self.put_charge(slot);
            self.needs_recheck |= self.live_mut(slot).awaits_repair();
        }
    }

    fn seal_flag(&mut self, slot: usize) {
        if let Some((live, row)) = self.live_with_row(slot)
            && row.is_damaged != live.is_damaged
        {
            let mut row = row.clone();
            row.is_damaged = live.is_damaged;
            self.put_row(JournalRow::Volume(slot, row));
        }
    }

    /// Adds a row to the table and the record. The caller ensures that it fits.
    pub(crate) fn put_row(&mut self, row: JournalRow) {
        let is_pushed = self.commit.record.push(&row).is_ok();
        let result = self.table.apply(row);
        invariant!(
            is_pushed && result.is_ok(),
            "a row of the volumes does not fit: {result:?}"
        );
    }

    pub(crate) fn advance_commit(&mut self, journal: &mut dyn Journal) -> bool {
        let lost = journal.take_lost();
        self.drop_members(lost);
        let is_last_member_lost = lost != 0 && self.members.healthy().next().is_none();
        if journal.has_failed() || is_last_member_lost {
            self.fail(PoolFailure::Journal);
            return true;
        }

        let before = self.commit.stage;
        let mut has_progressed = false;
        match before {
            Stage::Idle => self.maybe_begin_checkpoint(journal),
            Stage::Pages => {
                has_progressed = self.counts.write_sealed(&mut self.transfers, &self.members);
                self.write_pages();
            }
            Stage::Intents if self.transfers.space() > 0 => self.start_flush(),
            Stage::Intents | Stage::Flushing => {}
            Stage::Record => match self.append_transaction(journal) {
                Ok(lsn) => self.commit.stage = Stage::Journal(lsn),
                Err(JournalError::Full) => {}
                Err(JournalError::Failed) => self.fail(PoolFailure::Journal),
            },
            Stage::Journal(lsn) => match self.unrecorded_stale_members() {
                0 if journal.is_durable(lsn) => self.become_durable(journal),
                0 => {}
                missed => self.log_stale_members(missed, journal),
            },
            Stage::Table => self.append_table(journal),
            Stage::TableDurable(last) => {
                if journal.is_durable(last) {
                    if let Some(first) = self.commit.table {
                        journal.checkpoint(first);
                    }
                    self.commit.checkpoints += 1;
                    self.commit.stage = Stage::Idle;
                }
            }
        }
        has_progressed || self.commit.stage != before
    }

    fn maybe_begin_checkpoint(&mut self, journal: &dyn Journal) {
        if journal.wants_checkpoint() {
            self.commit.stage = Stage::Table;
            self.commit.table_rows = 0;
            self.commit.table = None;
        }
    }

    fn write_pages(&mut self) {
        while self.transfers.space() > 0
            && let Some(frame) = self.cache.next_sealed()
            && let Some((pointer, buffer)) = self.cache.begin_writing(frame)
        {
            self.commit.writing += 1;
            let spec =
                TransferPurpose::PageOut(frame).spec(Write, pointer.block, IoPriority::URGENT);
            self.transfers.start(spec, Some(buffer), &self.members);
        }
        let is_written = self.commit.writing == 0 && self.cache.next_sealed().is_none();
        if is_written && self.counts.is_written() && self.transfers.space() > 0 {
            self.put_row(JournalRow::SpaceMap(self.counts.row()));
            self.start_flush();
        }
    }

    fn start_flush(&mut self) {
        self.commit.stage = Stage::Flushing;
        let spec = TransferPurpose::Flush.spec(Flush, 0, IoPriority::URGENT);
        self.transfers.start(spec, None, &self.members);
    }

    pub(crate) fn on_page_written(&mut self) {
        self.commit.writing -= 1;
    }

    pub(crate) fn on_flushed(&mut self) {
        if self.commit.stage == Stage::Flushing {
            self.commit.stage = Stage::Record;
        }
    }

    fn become_durable(&mut self, journal: &dyn Journal) {
        let is_commit = self.commit.generation > self.commit.durable;
        self.commit.durable = self.commit.generation;
        self.commit.count += 1;
        // A changed row may name stale members that no record has yet.
        if let Some(row) = self.table.pool().filter(|_| !self.open.is_pool_changed) {
            self.members.durably_stale = row.stale & self.stale_members();
        }
        let took = self.now.since(self.commit.started_at);
        self.commit.latency_max = self.commit.latency_max.max(took);
        self.counts.on_durable(self.now);
        self.commit.stage = Stage::Idle;
        if is_commit {
            // Under load, the next transaction is sealed at once, so this is the only chance.
            self.maybe_begin_checkpoint(journal);
        } else if journal.wants_checkpoint() {
            // After a commit, the checkpoint has no intents to copy.
            self.open.is_commit_requested = true;
        }
    }

    fn append_transaction(&mut self, journal: &mut dyn Journal) -> Result<Lsn, JournalError> {
        // If a member missed one of this transaction's writes, record that it is stale. The extra row fits, because
        // `can_fit_change` reserves more space than a change needs.
        let missed = self.unrecorded_stale_members();
        if missed != 0 {
            self.table.mark_stale(missed);
            if let Some(pool) = self.table.pool().cloned() {
                self.put_row(JournalRow::Pool(pool));
            }
        }
        self.commit.append(journal)
    }

    /// Records in the journal that the members in `missed` are stale.
    ///
    /// This must happen before a write is acknowledged, because those members may not have the written data.
    fn log_stale_members(&mut self, missed: u8, journal: &mut dyn Journal) {
        let mut pool = invariant!(some self.table.pool(), "the pool is mounted").clone();
        pool.stale |= missed;
        self.commit.record.begin(self.commit.generation);
        // A row always fits into an empty record.
        let _ = self.commit.record.push(&JournalRow::Pool(pool));
        match self.commit.append(journal) {
            Ok(lsn) => {
                self.table.mark_stale(missed);
                self.commit.stage = Stage::Journal(lsn);
            }
            Err(JournalError::Full) => {}
            Err(JournalError::Failed) => self.fail(PoolFailure::Journal),
        }
    }

    /// Appends the whole table, so that the journal can drop earlier records.
    fn append_table(&mut self, journal: &mut dyn Journal) {
        let mut rows = self.table.rows().skip(self.commit.table_rows).peekable();
        let error = loop {
            let record = &mut self.commit.record;
            record.begin(self.table.generation());
            // The marker rows always fit: table rows leave spare space.
            let first = match self.commit.table {
                None => JournalRow::TableBegin,
                Some(_) => JournalRow::TableContinue,
            };
            let _ = record.push(&first);

            let mut fits = |row: &JournalRow| record.can_fit_change() && record.push(row).is_ok();
            let taken = core::iter::from_fn(|| rows.next_if(&mut fits)).count();
            let is_last = rows.peek().is_none();
            if is_last {
                let _ = record.push(&JournalRow::TableEnd);
            }

            if self.commit.table.is_none() {
                journal.begin_table();
            }
            match self.commit.append(journal) {
                Ok(lsn) => {
                    self.commit.table.get_or_insert(lsn);
                    self.commit.table_rows += taken;
                    if is_last {
                        self.commit.stage = Stage::TableDurable(lsn);
                        return;
                    }
                }
                Err(error) => break error,
            }
        };

        drop(rows);
        if error == JournalError::Failed {
            self.fail(PoolFailure::Journal);
        }
    }
}
