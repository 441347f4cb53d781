//! Background tasks, which subsystems start without a command or session.
//!
//! Limits: callers must bound the number of their tasks. The tasks' reports are discarded.

use super::{ContextOwner, KernelContext, Task, TaskContext, TaskPurpose};
use alloc::boxed::Box;
use rayos_base::failure::Failure;
use rayos_base::oneshot::{Receiver, channel};
use rayos_base::report::Report;
use rayos_base::time::{Duration, Instant};

impl KernelContext {
    /// Starts a background task. Dropping the receiver cancels it.
    pub fn start_task<W>(&mut self, timeout: Duration, work: W) -> Receiver<Result<(), Failure>>
    where
        W: AsyncFnOnce(TaskContext) -> Result<(), Failure> + 'static,
    {
        let (sender, receiver) = channel();
        self.background
            .push((Task::new(timeout, TaskPurpose::Show, work), sender));
        receiver
    }

    pub fn background_deadline(&self, now: Instant) -> Option<Instant> {
        self.background
            .iter()
            .filter_map(|(task, _)| task.next_deadline(now))
            .min()
    }
}

impl ContextOwner {
    pub fn step_background(&mut self) {
        for (mut task, sender) in core::mem::take(&mut self.background) {
            if sender.is_closed() {
                continue;
            }
            match task.advance(self, &mut Box::new(Report::placeholder())) {
                Some(result) => sender.send(result),
                None => self.background.push((task, sender)),
            }
        }
    }
}
