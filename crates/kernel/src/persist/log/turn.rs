//! The chronicle's turn in a tick, and its entry in the roster.

use super::Chronicle;
use crate::security::Security;
use crate::storage::Storage;
use crate::subsystem::{Around, Entry, Subsystem};
use alloc::boxed::Box;
use rayos_base::time::Instant;
use rayos_wal::LogArea;

pub const ENTRY: Entry = Entry {
    commands: &[super::commands::ROWS],
    logs: &[LogArea::AUDIT, LogArea::MESSAGES],
    ..Entry::of(|_| Box::<Chronicle>::default())
};

impl Subsystem for Chronicle {
    fn step(&mut self, around: &mut Around) {
        let now = around.now();
        around.with(|storage: &mut Storage, around| {
            let (trail, messages) = (&mut self.trail, &mut self.messages);
            storage.step_log(&LogArea::AUDIT, now, &mut |lsn, it| trail.learn(lsn, it));
            storage.step_log(&LogArea::MESSAGES, now, &mut |lsn, it| {
                messages.learn(lsn, it)
            });
            around.with(|security: &mut Security, around| {
                let logs = storage.home.logs_mut();
                Chronicle::step(self, now, logs, &mut security.audit, around.log());
            });
        });
    }

    fn next_deadline(&self, around: &Around) -> Option<Instant> {
        let logs = around.get::<Storage>().home.logs();
        let trail = &around.get::<Security>().audit;
        Chronicle::next_deadline(self, logs, trail, around.log())
    }

    fn is_at_rest(&self, _: &Around) -> bool {
        true
    }

    fn is_settled(&self, around: &Around) -> bool {
        let logs = around.get::<Storage>().home.logs();
        let trail = &around.get::<Security>().audit;
        Chronicle::is_settled(self, logs, trail, around.log())
    }
}
