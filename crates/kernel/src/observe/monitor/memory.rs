//! Keeps what the shell has changed on the disk in use, across restarts.
//!
//! Each record of the log is all of it; the newest one counts.

use super::Monitor;
use crate::storage::Storage;
use crate::subsystem::Around;
use alloc::string::String;
use rayos_wal::LogArea;

pub const LOG: LogArea = LogArea::small("alerts", 25, 1);

#[derive(Default)]
pub struct Memory {
    /// The newest record that the disk had.
    learned: Option<String>,
    /// Has this disk been asked?
    is_known: bool,
    /// There is something that the disk does not have.
    pub is_changed: bool,
}

impl Monitor {
    pub(super) fn remember(&mut self, around: &mut Around) {
        let now = around.now();
        around.with(|storage: &mut Storage, around| {
            let learned = &mut self.memory.learned;
            let log = storage.step_log(&LOG, now, &mut |_, record| {
                *learned = core::str::from_utf8(record).ok().map(String::from);
            });
            let Some(log) = log else {
                self.memory.is_known = false;
                return;
            };
            if !log.is_open() {
                return;
            }
            if let Some(text) = self.memory.learned.take()
                && !self.memory.is_known
            {
                self.restore(around, &text);
            }
            self.memory.is_known = true;
            if self.memory.is_changed {
                let kept = log.append_newest(self.changes().as_bytes());
                // What a busy log does not take is tried again in the next tick.
                self.memory.is_changed = kept.is_err();
            }
        });
    }

    /// Is all on the disk that can be?
    pub(super) fn is_remembered(&self, around: &Around) -> bool {
        let logs = around.get::<Storage>().home.logs();
        logs.is_none_or(|logs| {
            let log = logs.get(&LOG);
            !log.is_open() || (!self.memory.is_changed && log.is_safe())
        })
    }
}
