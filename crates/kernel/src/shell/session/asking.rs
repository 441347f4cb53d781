//! How a session waits for what comes of a task.

use super::run::{Asking, Ran, note_refusal};
use super::{Progress, Session, State};
use crate::subsystem::{Lender, Purpose, Task};
use alloc::boxed::Box;

impl Session {
    /// The line that is about to run, once.
    pub fn take_begun(&mut self) -> Option<&str> {
        core::mem::take(&mut self.has_begun).then_some(&self.line)
    }

    /// A command has been begun: its answer is there, or a task that brings it.
    pub(super) fn on_ran(&mut self, progress: Progress, mut ran: Ran) {
        if let Some(terminal) = ran.terminal.take() {
            return self.attach(progress, terminal);
        }
        if ran.is_exiting {
            if self.maybe_exit(progress.verdict) {
                return;
            }
            self.report
                .text("")
                .line("not a remote session; poweroff switches the machine off");
        }
        match ran.task.take() {
            Some(task) => {
                self.state = State::Awaiting {
                    progress,
                    ran,
                    task,
                }
            }
            None => self.become_printing(progress, ran),
        }
    }

    /// Lets the task go on; says whether there may be more to do now.
    pub(super) fn go_on(
        &mut self,
        progress: Progress,
        mut ran: Ran,
        mut task: Task,
        around: &mut Lender,
    ) -> bool {
        let context = ran.span.map(|open| open.context());
        around.spans.work_on(context);
        let result = task.go_on(around, &mut self.report);
        around.spans.work_on(None);
        let permit = ran.permit.take();
        let Some(result) = result else {
            self.state = State::Awaiting {
                progress,
                ran,
                task,
            };
            return false;
        };
        if let Err(failure) = result {
            // What is refused before it was waited for has not been begun.
            if let Some(permit) = permit {
                note_refusal(around, &permit, &failure);
            }
            self.report.fail(format_args!("{}", failure.text));
            ran.on_failure = failure.verdict;
        }
        ran.end_span(around, self.report.error());
        let has_succeeded = self.report.error().is_none() && self.aside.is_none();
        if let (&Purpose::Power(action), true) = (&task.purpose, has_succeeded) {
            ran.last = Some(Box::new(move |around| around.want_power(action)));
        }
        match task.purpose {
            Purpose::Run if has_succeeded => self.begin_script(progress, ran),
            Purpose::Edited(path) if has_succeeded => self.begin_edit(progress, ran, &path),
            _ => {
                let asking = Asking {
                    line: &self.line,
                    command: progress.command,
                    history: self.front.history(),
                    is_person: self.front.is_person(),
                    has_screen: self.front.size().is_some(),
                    scripts: self.scripts_running(),
                    asker: self.asker,
                };
                asking.select(&mut self.scratch, &mut self.report);
                self.become_printing(progress, ran);
            }
        }
        true
    }

    /// Its console is gone; one that comes back finds it as at boot.
    pub fn leave(&mut self) {
        if let State::Away = self.state {
            return;
        }
        self.state = State::Away;
        self.scripts.clear();
        self.front.drop_pasted();
        (self.aside, self.edit, self.next_key) = (None, None, None);
        self.input.clear();
        self.has_more_input = false;
        self.output.set_overpainting(false);
        self.output.clear();
    }
}
