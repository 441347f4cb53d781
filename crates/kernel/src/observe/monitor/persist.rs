//! Persists changes made in the shell on the system disk.
//!
//! Each log record holds all changes; only the newest is used.

use super::Monitor;
use crate::storage::Storage;
use crate::subsystem::KernelContext;
use alloc::string::String;
use rayos_wal::LogArea;

pub const LOG: LogArea = LogArea::small("alerts", 25, 1);

#[derive(Default)]
pub struct AlertPersistence {
    /// The newest record replayed from the disk.
    replayed: Option<String>,
    /// Whether this disk's log has been replayed.
    is_loaded: bool,
    /// Whether there are unsaved changes.
    pub is_changed: bool,
}

impl Monitor {
    pub(super) fn persist(&mut self, cx: &mut KernelContext) {
        let now = cx.now();
        cx.with(|storage: &mut Storage, cx| {
            let replayed = &mut self.persistence.replayed;
            let log = storage.step_log(&LOG, now, &mut |_, record| {
                *replayed = core::str::from_utf8(record).ok().map(String::from);
            });
            let Some(log) = log else {
                self.persistence.is_loaded = false;
                return;
            };
            if !log.is_open() {
                return;
            }
            if let Some(text) = self.persistence.replayed.take()
                && !self.persistence.is_loaded
            {
                self.restore(cx, &text);
            }
            self.persistence.is_loaded = true;
            if self.persistence.is_changed {
                let appended = log.append_evicting(self.changes().as_bytes());
                // If the log is busy, retry in the next tick.
                self.persistence.is_changed = appended.is_err();
            }
        });
    }

    /// Whether all changes are durable, or no log is available.
    pub(super) fn is_persisted(&self, cx: &KernelContext) -> bool {
        let logs = cx.get::<Storage>().system_disk.logs();
        logs.is_none_or(|logs| {
            let log = logs.get(&LOG);
            !log.is_open() || (!self.persistence.is_changed && log.is_flushed())
        })
    }
}
