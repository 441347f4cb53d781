//! The persistent log's subsystem and its registry entry.

use super::{Lookup, PersistentLog};
use crate::security::Security;
use crate::storage::Storage;
use crate::subsystem::{KernelContext, Subsystem, SubsystemEntry};
use alloc::boxed::Box;
use rayos_base::time::Instant;
use rayos_wal::LogArea;

pub const ENTRY: SubsystemEntry = SubsystemEntry {
    commands: &[super::commands::COMMANDS],
    logs: &[LogArea::AUDIT, LogArea::MESSAGES],
    limits: &[crate::persist::limits::LIMITS],
    ..SubsystemEntry::with_constructor(|_| Box::<PersistentLog>::default())
};

impl Subsystem for PersistentLog {
    fn step(&mut self, cx: &mut KernelContext) {
        let now = cx.now();
        cx.with(|storage: &mut Storage, cx| {
            let trail = &mut self.trail;
            let messages = &mut self.messages;
            storage.step_log(&LogArea::AUDIT, now, &mut |lsn, it| trail.replay(lsn, it));
            storage.step_log(&LogArea::MESSAGES, now, &mut |lsn, it| {
                messages.replay(lsn, it)
            });
            cx.with(|security: &mut Security, cx| {
                let logs = storage.system_disk.logs_mut();
                PersistentLog::step(self, now, logs, &mut security.audit, cx.log());
            });
        });
    }

    fn next_deadline(&self, cx: &KernelContext) -> Option<Instant> {
        let logs = cx.get::<Storage>().system_disk.logs();
        let trail = &cx.get::<Security>().audit;
        PersistentLog::next_deadline(self, logs, trail, cx.log())
    }

    fn is_idle(&self, _: &KernelContext) -> bool {
        true
    }

    fn is_quiesced(&self, cx: &KernelContext) -> bool {
        let logs = cx.get::<Storage>().system_disk.logs();
        let trail = &cx.get::<Security>().audit;
        PersistentLog::is_quiesced(self, logs, trail, cx.log())
    }
}
