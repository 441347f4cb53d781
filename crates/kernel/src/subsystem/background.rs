//! Tasks that a subsystem starts by itself, without a command and a session.
//!
//! Limits: whoever starts them bounds their number. Their reports are dropped.

use super::{Around, Cx, Lender, Purpose, Task};
use alloc::boxed::Box;
use rayos_base::failure::Failure;
use rayos_base::oneshot::{Answer, question};
use rayos_base::report::Report;
use rayos_base::time::{Duration, Instant};

impl Around {
    /// The task takes no further step once the answer is dropped.
    pub fn start_task<W>(&mut self, limit: Duration, work: W) -> Answer<Result<(), Failure>>
    where
        W: AsyncFnOnce(Cx) -> Result<(), Failure> + 'static,
    {
        let (reply, answer) = question();
        self.background
            .push((Task::new(limit, Purpose::Shown, work), reply));
        answer
    }

    pub fn background_deadline(&self, now: Instant) -> Option<Instant> {
        self.background
            .iter()
            .filter_map(|(task, _)| task.next_deadline(now))
            .min()
    }
}

impl Lender {
    pub fn step_background(&mut self) {
        for (mut task, reply) in core::mem::take(&mut self.background) {
            if reply.is_abandoned() {
                continue;
            }
            match task.go_on(self, &mut Box::new(Report::hollow())) {
                Some(result) => reply.send(result),
                None => self.background.push((task, reply)),
            }
        }
    }
}
