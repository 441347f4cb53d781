//! Keeps the audit trail and the kernel log on disk across boots.
//!
//! Audit entries and log messages wait in memory until a disk is in use. They are then written as fast as the disk's
//! logs accept them, without blocking. Audit entries that are dropped from memory before they are written are counted.
//!
//! Limits: one command reads the disk at a time; `PERSISTENT_LOG_SHOWN_MAX` records per response.

mod commands;
mod query;
mod subsystem;

pub use query::{LogQuery, LogQueryRequest};
pub use subsystem::ENTRY;

use crate::persist::limits::PERSISTENT_LOG_SHOWN_MAX;
use crate::security::Security;
use crate::storage::Storage;
use crate::storage::SubsystemLogs;
use crate::subsystem::uses;
use query::LogQueryRange;
use rayos_audit::stored::{StoredTrailSummary, TrailPosition, encode_entry, encode_start};
use rayos_audit::{AuditTrail, ChainLink, TrailEvent};
use rayos_base::fixed::Vec;
use rayos_base::limits::LOG_TEXT_MAX;
use rayos_base::log::{Level, Log as KernelLog, Record};
use rayos_base::oneshot::Sender;
use rayos_base::time::{Duration, Instant};
use rayos_wal::{Log, LogArea, Lsn};

uses!(PersistentLog: Security, Storage);

/// Timeout for reading from the disk.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// The maximum number of messages copied per batch. It is small because copying locks the message ring and disables
/// interrupts.
const MESSAGES_PER_BATCH: usize = 16;
const SOURCE_BYTES_MAX: usize = 32;
const HEADER_BYTES: usize = 3 * 8 + 2;

const ENTRIES_PER_TICK: usize = 64;

#[derive(Default)]
pub struct PersistentLog {
    trail: AuditTrailWriter,
    messages: KernelLogWriter,
    query: Option<LogQuery>,
}

impl PersistentLog {
    pub const BUSY_MESSAGE: &str = "another command is reading the log; try again";
    pub const NO_RECORDS_MESSAGE: &str = "no records of an earlier boot";

    /// Writes new records to the disk, and advances the current query.
    pub fn step(
        &mut self,
        now: Instant,
        logs: Option<&mut SubsystemLogs>,
        trail: &mut AuditTrail,
        messages: &KernelLog,
    ) {
        let Some(logs) = logs else {
            self.trail.detach();
            self.messages.detach();
            if let Some(query) = &mut self.query {
                query.on_disk_lost();
            }
            self.complete_query();
            return;
        };

        // After a disk failure, the log is replayed from scratch.
        if logs.get(&LogArea::AUDIT).has_failed() {
            self.trail.detach();
        }
        if logs.get(&LogArea::MESSAGES).has_failed() {
            self.messages.detach();
        }

        self.trail.step(now, logs.get_mut(&LogArea::AUDIT), trail);
        self.messages
            .step(logs.get_mut(&LogArea::MESSAGES), messages);

        if let Some(query) = &mut self.query {
            query.cancel_if_abandoned();
            let boot = self.trail.boot_number().unwrap_or(0);
            let range = range(query.request, &self.trail, &self.messages, logs);
            query.step(logs, range, boot, trail);
        }
        self.complete_query();
    }

    pub fn next_deadline(
        &self,
        logs: Option<&SubsystemLogs>,
        trail: &AuditTrail,
        messages: &KernelLog,
    ) -> Option<Instant> {
        let logs = logs?;
        let is_due = self.trail.is_due(logs.get(&LogArea::AUDIT), trail)
            || self.messages.is_due(logs.get(&LogArea::MESSAGES), messages)
            || self.query.as_ref().is_some_and(|query| {
                let range = range(query.request, &self.trail, &self.messages, logs);
                query.is_due(logs, range)
            });
        is_due.then_some(Instant::ZERO)
    }

    /// Whether everything that can be written is durable.
    pub fn is_quiesced(
        &self,
        logs: Option<&SubsystemLogs>,
        trail: &AuditTrail,
        messages: &KernelLog,
    ) -> bool {
        let Some(logs) = logs else {
            return true;
        };
        let is_durable = |log: &Log| !log.is_recovering() && (!log.is_open() || log.is_flushed());
        is_durable(logs.get(&LogArea::AUDIT))
            && is_durable(logs.get(&LogArea::MESSAGES))
            && !(logs.get(&LogArea::AUDIT).is_open()
                && self.trail.next_entry_number() < trail.head().entries)
            && !(logs.get(&LogArea::MESSAGES).is_open()
                && self.messages.next < messages.view().written)
    }

    fn complete_query(&mut self) {
        if let Some(mut query) = self.query.take_if(|query| query.is_finished())
            && let Some(reply) = query.reply.take()
        {
            reply.send(query);
        }
    }

    /// Starts a query.
    pub fn start_query(
        &mut self,
        reply: Sender<LogQuery>,
        request: LogQueryRequest,
        logs: Option<&SubsystemLogs>,
    ) -> Result<(), &'static str> {
        let logs = logs.ok_or(SubsystemLogs::NO_DISK_MESSAGE)?;
        if self.query.is_some() {
            return Err(Self::BUSY_MESSAGE);
        }
        if range(request, &self.trail, &self.messages, logs) == LogQueryRange::NoRecords {
            return Err(Self::NO_RECORDS_MESSAGE);
        }
        self.query = Some(LogQuery::new(reply, request));
        Ok(())
    }
}

/// Returns the range of records that a request covers, or `Unknown` if the log has not been replayed yet.
fn range(
    request: LogQueryRequest,
    trail: &AuditTrailWriter,
    messages: &KernelLogWriter,
    logs: &SubsystemLogs,
) -> LogQueryRange {
    let (is_known, records) = match request {
        LogQueryRequest::Trail { count } => (
            trail.boot_number().is_some(),
            trail.earlier_boots_range(logs.get(&LogArea::AUDIT), count),
        ),
        LogQueryRequest::Messages => (
            messages.boot.is_some(),
            messages.previous_boot_range(logs.get(&LogArea::MESSAGES)),
        ),
        LogQueryRequest::Check => {
            let log = logs.get(&LogArea::AUDIT);
            let records = (log.first_lsn(), log.durable().last_lsn());
            (log.is_open(), Some(records))
        }
    };
    match records {
        _ if !is_known => LogQueryRange::Unknown,
        None => LogQueryRange::NoRecords,
        Some((from, through)) => LogQueryRange::Records(from, through),
    }
}

#[derive(Default)]
pub struct KernelLogWriter {
    /// The newest boot with messages on the disk.
    last: Option<Boot>,
    /// The sequence number of the newest message on the disk.
    newest: Option<u64>,
    before: Option<Boot>,
    /// The number of this boot, once the log is open.
    boot: Option<u64>,
    next: u64,
    /// The identity of the on-disk log. The number in `boot` is valid only for that log.
    identity: u64,
    /// Identity of the previously used log, and this boot's number in it.
    previous_log: Option<(u64, u64)>,
    is_blocked: bool,
}

#[derive(Clone, Copy)]
struct Boot {
    number: u64,
    first: Lsn,
    last: Lsn,
}

/// A log message as stored on disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PersistedMessage<'a> {
    /// The number of the boot that logged the message, counting from 1.
    pub boot: u64,
    pub number: u64,
    pub at: Instant,
    pub level: Level,
    pub source: &'a str,
    pub text: &'a str,
}

type Bytes = Vec<u8, { HEADER_BYTES + SOURCE_BYTES_MAX + LOG_TEXT_MAX }>;

impl<'a> PersistedMessage<'a> {
    /// Decodes a record; `None` if it is malformed.
    pub fn parse(bytes: &'a [u8]) -> Option<Self> {
        let (boot, rest) = bytes.split_first_chunk()?;
        let (number, rest) = rest.split_first_chunk()?;
        let (at, rest) = rest.split_first_chunk()?;
        let ([level, length], rest) = rest.split_first_chunk()?;
        let (source, text) = rest.split_at_checked(usize::from(*length))?;
        Some(Self {
            boot: u64::from_le_bytes(*boot),
            number: u64::from_le_bytes(*number),
            at: Instant::from_nanos(u64::from_le_bytes(*at)),
            level: Level::ALL.into_iter().find(|it| code(*it) == *level)?,
            source: str::from_utf8(source).ok()?,
            text: str::from_utf8(text).ok()?,
        })
    }
}

/// Returns a level's on-disk code, counting up from 0 for `error`.
const fn code(level: Level) -> u8 {
    (level as i8 - Level::Error as i8) as u8
}

fn encode_message(boot: u64, record: &Record) -> Bytes {
    let source = record.source.as_bytes();
    let source = &source[..source.len().min(SOURCE_BYTES_MAX)];
    let mut bytes = Bytes::new();
    let mut put = |part: &[u8]| {
        let appended = bytes.extend_from_slice(part);
        invariant!(appended.is_ok(), "a message exceeds its maximum size");
    };
    put(&boot.to_le_bytes());
    put(&record.number.to_le_bytes());
    put(&record.at.as_nanos().to_le_bytes());
    put(&[code(record.level), source.len() as u8]);
    put(source);
    put(record.text.as_str().as_bytes());
    bytes
}

impl KernelLogWriter {
    /// Replays a record found when the log was opened.
    pub fn replay(&mut self, lsn: Lsn, record: &[u8]) {
        let Some(message) = PersistedMessage::parse(record) else {
            return;
        };
        let first = match self.last.filter(|last| last.number == message.boot) {
            Some(last) => last.first,
            None => {
                self.before = self.last;
                lsn
            }
        };
        self.newest = Some(message.number);
        self.last = Some(Boot {
            number: message.boot,
            first,
            last: lsn,
        });
    }

    /// Forgets the current disk. The next disk's log is replayed from the beginning.
    pub fn detach(&mut self) {
        self.last = None;
        self.newest = None;
        self.before = None;
        let previous_log = self.boot.take().map(|boot| (self.identity, boot));
        self.previous_log = previous_log.or(self.previous_log);
    }

    /// Resumes after a temporary disk failure without duplicating this boot's messages. Returns this boot's number on
    /// that disk.
    fn resume(&mut self, log: &Log) -> Option<u64> {
        let is_own = |last: &Boot| self.previous_log == Some((log.identity(), last.number));
        let last = self.last.filter(is_own)?;
        self.next = self.newest? + 1;
        self.last = self.before;
        Some(last.number)
    }

    pub fn step(&mut self, log: &mut Log, messages: &KernelLog) {
        self.is_blocked = false;
        if !log.is_open() {
            return;
        }
        let known = self.boot.or_else(|| self.resume(log));
        let boot = known.unwrap_or_else(|| {
            self.next = 0;
            self.last.map_or(0, |last| last.number) + 1
        });
        self.boot = Some(boot);
        self.identity = log.identity();
        let mut visited = 0;
        messages.visit_from(self.next, |record| {
            if visited == MESSAGES_PER_BATCH || self.is_blocked {
                return;
            }
            visited += 1;
            if log.append_evicting(&encode_message(boot, record)).is_err() {
                self.is_blocked = true;
                return;
            }
            self.next = record.number + 1;
        });
    }

    /// Whether `step` can make progress.
    pub fn is_due(&self, log: &Log, messages: &KernelLog) -> bool {
        log.is_open() && !self.is_blocked && self.next < messages.view().written
    }

    /// Returns the first and last LSN of the previous boot's newest messages.
    pub fn previous_boot_range(&self, log: &Log) -> Option<(Lsn, Lsn)> {
        let last = self.last?;
        let shown = last
            .last
            .0
            .saturating_sub(PERSISTENT_LOG_SHOWN_MAX as u64 - 1);
        // The oldest of that boot's messages may have been overwritten in the meantime.
        let first = last.first.max(Lsn(shown)).max(log.first_lsn());
        (first <= last.last).then_some((first, last.last))
    }
}

#[derive(Default)]
pub struct AuditTrailWriter {
    /// Summary of the earlier boots found when the log was opened.
    past: StoredTrailSummary,
    /// The newest boot found in the log.
    newest: Option<NewestBoot>,
    /// This boot's number and position, once its start record is in the log.
    current: Option<CurrentBoot>,
    /// Number of this boot's entries that the ring overwrote before they reached the disk.
    missed: u64,
    /// All entries below this number were written or counted as missed.
    accounted: u64,
    persisted: u64,
    /// Whether the log rejected the last append.
    is_blocked: bool,
}

/// The first record of a boot, and the summary of everything before it.
#[derive(Clone, Copy)]
struct NewestBoot {
    lsn: Lsn,
    before: StoredTrailSummary,
}

#[derive(Clone, Copy)]
struct CurrentBoot {
    boot: u64,
    lsn: Lsn,
    /// The LSN of this boot's start record. If the log evicts that record, a new one is written.
    marker_lsn: Lsn,
    /// The state of the hash chain, including the newest entry in the log.
    at: ChainLink,
}

impl AuditTrailWriter {
    pub fn replay(&mut self, lsn: Lsn, record: &[u8]) {
        let before = self.past;
        self.past.replay(record);
        if self.past.boots != before.boots {
            self.newest = Some(NewestBoot { lsn, before });
        }
    }

    /// Forgets the current disk. The next disk's log is replayed from the beginning.
    pub fn detach(&mut self) {
        self.past = StoredTrailSummary::default();
        self.newest = None;
        self.current = None;
    }

    pub fn step(&mut self, now: Instant, log: &mut Log, trail: &mut AuditTrail) {
        self.is_blocked = false;
        if !log.is_open() {
            return;
        }
        if self.current.is_none() && !self.resume(trail) {
            self.begin(now, log, trail);
        }
        for _ in 0..ENTRIES_PER_TICK {
            if self.is_blocked || !self.write_next(log, trail) {
                return;
            }
        }
    }

    /// Resumes after a temporary disk failure without duplicating entries. Returns whether the disk already holds
    /// entries from this boot.
    fn resume(&mut self, trail: &AuditTrail) -> bool {
        let (Some(last), Some(newest)) = (self.past.last, self.newest) else {
            return false;
        };
        if trail.chain().hash_at(last.link.entries) != Some(&last.link.hash) {
            return false;
        }
        self.current = Some(CurrentBoot {
            boot: last.boot.max(1),
            lsn: newest.lsn,
            marker_lsn: newest.lsn,
            at: last.link,
        });
        self.past = newest.before;
        true
    }

    /// Appends this boot's start record.
    fn begin(&mut self, now: Instant, log: &mut Log, trail: &mut AuditTrail) {
        let before = self.past.last;
        let boot = before.map_or(0, |point| point.boot) + 1;
        let link = trail.chain().base();
        if let Some(lsn) = self.append(
            log,
            &encode_start(&TrailPosition { boot, link }, before.as_ref()),
        ) {
            let at = link;
            self.miss(link.entries);
            let marker_lsn = lsn;
            self.current = Some(CurrentBoot {
                boot,
                lsn,
                marker_lsn,
                at,
            });
            // Also record the previous boot's last hash in an audit entry, so that the hash chain covers the link
            // between the boots.
            trail.append(now, TrailEvent::trail_linked(before.as_ref()));
        }
    }

    /// Tries to append the next record; returns whether there was one.
    fn write_next(&mut self, log: &mut Log, trail: &AuditTrail) -> bool {
        let Some(mut current) = self.current else {
            return false;
        };

        let boot = current.boot;
        let link = current.at;
        let base = trail.chain().base();
        let has_gap = link.entries < base.entries;
        // Write a new start record if entries were missed, or if this boot's start record was overwritten.
        if has_gap || current.marker_lsn < log.first_lsn() {
            let before = TrailPosition { boot, link };
            let link = if has_gap { base } else { link };
            let record = encode_start(&TrailPosition { boot, link }, Some(&before));
            if let Some(marker_lsn) = self.append(log, &record) {
                if has_gap {
                    self.miss(base.entries);
                }
                current.marker_lsn = marker_lsn;
                current.at = link;
                self.current = Some(current);
            }
            return true;
        }

        let Some(sealed) = trail.chain().iter_from(current.at.entries).next() else {
            return false;
        };
        if self.append(log, &encode_entry(sealed)).is_some() {
            self.persisted += 1;
            let at = ChainLink::after(&sealed.entry, sealed.hash);
            self.accounted = self.accounted.max(at.entries);
            self.current = Some(CurrentBoot { at, ..current });
        }
        true
    }

    /// Counts as missed every unwritten entry whose number is less than `below`.
    fn miss(&mut self, below: u64) {
        self.missed += below.saturating_sub(self.accounted);
        self.accounted = self.accounted.max(below);
    }

    fn append(&mut self, log: &mut Log, record: &[u8]) -> Option<Lsn> {
        let appended = log.append_evicting(record);
        self.is_blocked = appended.is_err();
        appended.ok()
    }

    /// Whether `step` can make progress.
    pub fn is_due(&self, log: &Log, trail: &AuditTrail) -> bool {
        let has_more = self.current.is_none() || self.next_entry_number() < trail.head().entries;
        log.is_open() && has_more && !self.is_blocked
    }

    /// The number of the next entry to write.
    pub fn next_entry_number(&self) -> u64 {
        self.current.map_or(0, |current| current.at.entries)
    }

    /// Returns the first and last LSN of the newest `count` records of earlier boots.
    pub fn earlier_boots_range(&self, log: &Log, count: u64) -> Option<(Lsn, Lsn)> {
        let end = self.current?.lsn.0;
        let first = log.first_lsn().0.max(end.saturating_sub(count));
        (first < end).then(|| (Lsn(first), Lsn(end - 1)))
    }

    pub fn boot_number(&self) -> Option<u64> {
        Some(self.current?.boot)
    }
}
