//! Keeps the audit trail and the kernel log on disk across boots.
//!
//! Entries and messages wait in memory until a disk is in use, and are written as fast as its
//! logs accept them; nothing blocks. What is dropped from memory before that is counted.
//!
//! Limits: one command reads the disk at a time; `CHRONICLE_SHOWN_MAX` records an answer.

mod commands;
mod messages;
mod reading;
mod trail;
mod turn;

pub use messages::{Message, MessageKeeper};
pub use reading::{Run, Wish};
pub use trail::TrailKeeper;
pub use turn::ENTRY;

use crate::security::audit::AuditTrail;
use crate::storage::Logs;
use rayos_base::log::Log as Messages;
use rayos_base::oneshot::Reply;
use rayos_base::time::{Duration, Instant};
use rayos_wal::Log;
use rayos_wal::LogArea;
use reading::Range;

/// How long an answer from the disk is waited for.
pub const LIMIT: Duration = Duration::from_secs(30);

#[derive(Default)]
pub struct Chronicle {
    trail: TrailKeeper,
    messages: MessageKeeper,
    run: Option<Run>,
}

impl Chronicle {
    pub const BUSY: &str = "another command is reading the log; try again";
    pub const NOTHING: &str = "no records of an earlier boot";

    /// Gives the disk what it has not got, and goes on reading.
    pub fn step(
        &mut self,
        now: Instant,
        logs: Option<&mut Logs>,
        trail: &mut AuditTrail,
        messages: &Messages,
    ) {
        let Some(logs) = logs else {
            self.trail.leave();
            self.messages.leave();
            if let Some(run) = &mut self.run {
                run.on_gone();
            }
            self.answer();
            return;
        };
        // What its disk has failed is read and learned anew.
        if logs.get(&LogArea::AUDIT).has_failed() {
            self.trail.leave();
        }
        if logs.get(&LogArea::MESSAGES).has_failed() {
            self.messages.leave();
        }
        self.trail.step(now, logs.get_mut(&LogArea::AUDIT), trail);
        self.messages
            .step(logs.get_mut(&LogArea::MESSAGES), messages);
        if let Some(run) = &mut self.run {
            run.maybe_give_up();
            let boot = self.trail.boot().unwrap_or(0);
            let range = range(run.wish(), &self.trail, &self.messages, logs);
            run.step(logs, range, boot, trail);
        }
        self.answer();
    }

    pub fn next_deadline(
        &self,
        logs: Option<&Logs>,
        trail: &AuditTrail,
        messages: &Messages,
    ) -> Option<Instant> {
        let logs = logs?;
        let is_due = self.trail.is_due(logs.get(&LogArea::AUDIT), trail)
            || self.messages.is_due(logs.get(&LogArea::MESSAGES), messages)
            || self.run.as_ref().is_some_and(|run| {
                let range = range(run.wish(), &self.trail, &self.messages, logs);
                run.is_due(logs, range)
            });
        is_due.then_some(Instant::ZERO)
    }

    /// Is all on the disk that can be?
    pub fn is_settled(&self, logs: Option<&Logs>, trail: &AuditTrail, messages: &Messages) -> bool {
        let Some(logs) = logs else {
            return true;
        };
        let is_kept = |log: &Log| !log.is_recovering() && (!log.is_open() || log.is_safe());
        is_kept(logs.get(&LogArea::AUDIT))
            && is_kept(logs.get(&LogArea::MESSAGES))
            && !(logs.get(&LogArea::AUDIT).is_open() && self.trail.next() < trail.head().entries)
            && !(logs.get(&LogArea::MESSAGES).is_open()
                && self.messages.next() < messages.view().written)
    }

    fn answer(&mut self) {
        if let Some(mut run) = self.run.take_if(|run| run.is_over())
            && let Some(reply) = run.reply.take()
        {
            reply.send(run);
        }
    }

    /// Begins to read what somebody wants to see.
    pub fn start(
        &mut self,
        reply: Reply<Run>,
        wish: Wish,
        logs: Option<&Logs>,
    ) -> Result<(), &'static str> {
        let logs = logs.ok_or(Logs::NO_DISK)?;
        if self.run.is_some() {
            return Err(Self::BUSY);
        }
        if range(wish, &self.trail, &self.messages, logs) == Range::Nothing {
            return Err(Self::NOTHING);
        }
        self.run = Some(Run::new(reply, wish));
        Ok(())
    }

    pub const fn trail(&self) -> &TrailKeeper {
        &self.trail
    }

    pub const fn messages(&self) -> &MessageKeeper {
        &self.messages
    }
}

/// What is to be read now; unknown as long as what the disk has was not learned.
fn range(wish: Wish, trail: &TrailKeeper, messages: &MessageKeeper, logs: &Logs) -> Range {
    let (is_known, records) = match wish {
        Wish::Trail { count } => (
            trail.boot().is_some(),
            trail.earlier(logs.get(&LogArea::AUDIT), count),
        ),
        Wish::Messages => (
            messages.is_begun(),
            messages.earlier(logs.get(&LogArea::MESSAGES)),
        ),
        Wish::Check => {
            let log = logs.get(&LogArea::AUDIT);
            let records = (log.first_lsn(), log.durable().through());
            (log.is_open(), Some(records))
        }
    };
    match records {
        _ if !is_known => Range::Unknown,
        None => Range::Nothing,
        Some((from, through)) => Range::Records(from, through),
    }
}
