//! Keeps the audit trail and the kernel log on disk across boots.
//!
//! Entries and messages wait in memory until a disk is in use, and are written as fast as its
//! logs accept them; nothing blocks. Audit entries that are dropped from memory before that are counted.
//!
//! Limits: one command reads the disk at a time; `CHRONICLE_SHOWN_MAX` records per response.

mod commands;
mod messages;
mod query;
mod subsystem;
mod trail;

pub use messages::{KernelLogWriter, PersistedMessage};
pub use query::{LogQuery, LogQueryRequest};
pub use subsystem::ENTRY;
pub use trail::AuditTrailWriter;

use crate::security::audit::AuditTrail;
use crate::storage::SubsystemLogs;
use query::LogQueryRange;
use rayos_base::log::Log as KernelLog;
use rayos_base::oneshot::Sender;
use rayos_base::time::{Duration, Instant};
use rayos_wal::Log;
use rayos_wal::LogArea;

/// Timeout for reading from the disk.
pub const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Default)]
pub struct PersistentLog {
    trail: AuditTrailWriter,
    messages: KernelLogWriter,
    query: Option<LogQuery>,
}

impl PersistentLog {
    pub const BUSY: &str = "another command is reading the log; try again";
    pub const NO_RECORDS: &str = "no records of an earlier boot";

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
            let boot = self.trail.boot().unwrap_or(0);
            let range = range(query.request(), &self.trail, &self.messages, logs);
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
                let range = range(query.request(), &self.trail, &self.messages, logs);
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
            && !(logs.get(&LogArea::AUDIT).is_open() && self.trail.next() < trail.head().entries)
            && !(logs.get(&LogArea::MESSAGES).is_open()
                && self.messages.next() < messages.view().written)
    }

    fn complete_query(&mut self) {
        if let Some(mut query) = self.query.take_if(|query| query.is_finished())
            && let Some(reply) = query.reply.take()
        {
            reply.send(query);
        }
    }

    /// Starts a query.
    pub fn start(
        &mut self,
        reply: Sender<LogQuery>,
        request: LogQueryRequest,
        logs: Option<&SubsystemLogs>,
    ) -> Result<(), &'static str> {
        let logs = logs.ok_or(SubsystemLogs::NO_DISK)?;
        if self.query.is_some() {
            return Err(Self::BUSY);
        }
        if range(request, &self.trail, &self.messages, logs) == LogQueryRange::NoRecords {
            return Err(Self::NO_RECORDS);
        }
        self.query = Some(LogQuery::new(reply, request));
        Ok(())
    }
}

/// The records that a request covers; `Unknown` until the log has been replayed.
fn range(
    request: LogQueryRequest,
    trail: &AuditTrailWriter,
    messages: &KernelLogWriter,
    logs: &SubsystemLogs,
) -> LogQueryRange {
    let (is_known, records) = match request {
        LogQueryRequest::Trail { count } => (
            trail.boot().is_some(),
            trail.earlier(logs.get(&LogArea::AUDIT), count),
        ),
        LogQueryRequest::Messages => (
            messages.is_replayed(),
            messages.earlier(logs.get(&LogArea::MESSAGES)),
        ),
        LogQueryRequest::Check => {
            let log = logs.get(&LogArea::AUDIT);
            let records = (log.first_lsn(), log.durable().through());
            (log.is_open(), Some(records))
        }
    };
    match records {
        _ if !is_known => LogQueryRange::Unknown,
        None => LogQueryRange::NoRecords,
        Some((from, through)) => LogQueryRange::Records(from, through),
    }
}
