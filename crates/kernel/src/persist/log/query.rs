//! Reads the records of earlier boots for commands.

use super::{PersistedMessage, PersistentLog};
use crate::persist::limits::{PERSISTENT_LOG_SHOWN_BYTES, PERSISTENT_LOG_SHOWN_MAX};
use crate::storage::SubsystemLogs;
use alloc::vec::Vec;
use rayos_audit::AuditTrail;
use rayos_audit::stored::{StoredTrailCheck, StoredTrailFinding, TrailRecord};
use rayos_base::heap::TryGrow;
use rayos_base::oneshot::Sender;
use rayos_base::report::{Report, Value};
use rayos_block::IoError;
use rayos_wal::LogArea;
use rayos_wal::{Log, LogDamage, LogError, LogReadOutcome, Lsn};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LogQueryRequest {
    /// Reads the newest `count` audit entries from earlier boots.
    Trail { count: u64 },
    /// Reads the log messages of the previous boot.
    Messages,
    /// Verifies the hash chain of the stored audit trail.
    Check,
}

/// The records that a request covers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LogQueryRange {
    /// The log has not been replayed yet.
    Unknown,
    NoRecords,
    Records(Lsn, Lsn),
}

#[derive(Clone, Copy, Debug, thiserror::Error)]
enum QueryError {
    #[error("{}", PersistentLog::NO_RECORDS_MESSAGE)]
    NoRecords,
    #[error("the stored log cannot be read: {0}")]
    Log(LogError),
    #[error("the stored log is damaged: {0}")]
    Damaged(LogDamage),
}

pub struct LogQuery {
    /// The channel for the result. It is `None` once the result has been sent or the caller has stopped waiting.
    pub(super) reply: Option<Sender<Self>>,
    pub(super) request: LogQueryRequest,
    is_reading: bool,
    /// Length-prefixed records.
    records: Vec<u8>,
    check: StoredTrailCheck,
    finding: Option<StoredTrailFinding>,
    end: Option<Result<(), QueryError>>,
}

impl LogQuery {
    pub(super) fn new(reply: Sender<Self>, request: LogQueryRequest) -> Self {
        Self {
            reply: Some(reply),
            request,
            is_reading: false,
            records: Vec::new(),
            check: StoredTrailCheck::default(),
            finding: None,
            end: None,
        }
    }

    const fn area(&self) -> &'static LogArea {
        match self.request {
            LogQueryRequest::Messages => &LogArea::MESSAGES,
            LogQueryRequest::Trail { .. } | LogQueryRequest::Check => &LogArea::AUDIT,
        }
    }

    /// Fails the query because the disk is gone.
    pub fn on_disk_lost(&mut self) {
        let error = LogError::Disk(IoError::NoDisk);
        self.end = self.end.or(Some(Err(QueryError::Log(error))));
    }

    /// Cancels the query if the caller has gone. A read in progress runs to its end, and the result is discarded.
    pub(super) fn cancel_if_abandoned(&mut self) {
        let abandoned = self.reply.take_if(|reply| reply.is_closed());
        if abandoned.is_some() && !self.is_reading {
            self.end = Some(Ok(()));
        }
    }

    pub(super) const fn is_finished(&self) -> bool {
        self.end.is_some()
    }

    pub fn step(
        &mut self,
        logs: &mut SubsystemLogs,
        range: LogQueryRange,
        boot: u64,
        trail: &AuditTrail,
    ) {
        if self.end.is_some() {
            return;
        }

        let log = logs.get_mut(self.area());
        if !self.is_reading {
            match self.begin(log, range) {
                Ok(()) => self.is_reading = true,
                Err(QueryError::Log(LogError::Busy | LogError::Reading | LogError::Recovering)) => {
                }
                Err(error) => self.end = Some(Err(error)),
            }
            return;
        }

        let end = log.poll_read(&mut |lsn, record| self.on_record(lsn, record));
        match end {
            None => {}
            Some(LogReadOutcome::Through(_)) => {
                if self.request == LogQueryRequest::Check && self.finding.is_none() {
                    self.finding = self.check.check_end(boot, trail.chain()).err();
                }
                self.end = Some(Ok(()));
            }
            Some(LogReadOutcome::Damaged(damage)) => {
                self.end = Some(Err(QueryError::Damaged(damage)))
            }
            Some(LogReadOutcome::Failed(error)) => self.end = Some(Err(QueryError::Log(error))),
            Some(LogReadOutcome::Truncated | LogReadOutcome::Compacted) => {
                self.end = Some(Err(QueryError::Log(LogError::OutOfRange)));
            }
        }
    }

    fn begin(&mut self, log: &mut Log, range: LogQueryRange) -> Result<(), QueryError> {
        let (from, through) = match range {
            LogQueryRange::Unknown if log.is_open() => return Err(QueryError::Log(LogError::Busy)),
            // Let the log report why it cannot be read.
            LogQueryRange::Unknown => (log.first_lsn(), log.first_lsn()),
            LogQueryRange::NoRecords => return Err(QueryError::NoRecords),
            LogQueryRange::Records(from, through) => (from, through),
        };
        let capacity = match self.request {
            LogQueryRequest::Check => 0,
            LogQueryRequest::Trail { .. } | LogQueryRequest::Messages => PERSISTENT_LOG_SHOWN_BYTES,
        };
        // Allocate before starting the read, because a read that is never consumed would block all other reads.
        let reserved = self.records.try_grow_exact(capacity);
        reserved.map_err(|_| QueryError::Log(LogError::NoMemory))?;
        log.start_read(from, through).map_err(QueryError::Log)
    }

    fn on_record(&mut self, lsn: Lsn, record: &[u8]) {
        if self.request == LogQueryRequest::Check {
            if self.finding.is_none() {
                self.finding = self.check.check_record(lsn.0, record).err();
            }
            return;
        }
        let bytes = 2 + record.len();
        if self.records.len() + bytes <= self.records.capacity() {
            self.records
                .extend_from_slice(&(record.len() as u16).to_le_bytes());
            self.records.extend_from_slice(record);
        }
    }

    /// Whether the query can make progress without waiting for the disk.
    pub fn is_due(&self, logs: &SubsystemLogs, range: LogQueryRange) -> bool {
        let log = logs.get(self.area());
        let may_advance = if self.is_reading {
            log.is_read_ready()
        } else {
            log.may_read() && (range != LogQueryRange::Unknown || !log.is_open())
        };
        self.end.is_none() && may_advance
    }

    pub fn write_report(&self, report: &mut Report) {
        match (self.end, &self.finding) {
            (Some(Err(error)), _) => report.fail(format_args!("{error}")),
            (_, Some(finding)) => {
                report.fail(format_args!("the stored audit trail is invalid: {finding}"));
            }
            _ => match self.request {
                LogQueryRequest::Check => self.report_check(report),
                LogQueryRequest::Trail { .. } => self.report_trail(report),
                LogQueryRequest::Messages => self.report_messages(report),
            },
        }
    }

    fn report_check(&self, report: &mut Report) {
        report
            .fields("on disk")
            .text("result", "the chain is intact")
            .count("entries", self.check.entries)
            .count("boots", self.check.boots);
    }

    fn report_trail(&self, report: &mut Report) {
        let columns = columns![
            boot number at_ns level kind subject verb object outcome count text
        ];
        let mut table = report.table("entries of earlier boots", columns);
        let mut boot = None;
        for record in self.records() {
            match TrailRecord::parse(record) {
                Some(TrailRecord::Start { from, .. }) => boot = Some(from.boot),
                Some(TrailRecord::Entry { bytes, .. }) => {
                    let [level, kind, subject, verb, object, outcome, text] = bytes.texts;
                    table.row(cells! {
                        boot, bytes.number, bytes.at, level, kind, subject, verb, object, outcome,
                        bytes.times, text
                    });
                }
                None => {}
            }
        }
    }

    fn report_messages(&self, report: &mut Report) {
        let columns = columns![at_ns level source text];
        let mut table = report.table("log of the previous boot", columns);
        for message in self.records().filter_map(PersistedMessage::parse) {
            table.row(cells! {
                message.at, message.level.name(), message.source, Value::from(message.text)
            });
        }
    }

    fn records(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = &self.records[..];
        let records = core::iter::from_fn(move || {
            let (length, tail) = rest.split_first_chunk()?;
            let length = usize::from(u16::from_le_bytes(*length));
            let (record, tail) = tail.split_at_checked(length)?;
            rest = tail;
            Some(record)
        });
        records.take(PERSISTENT_LOG_SHOWN_MAX)
    }
}
