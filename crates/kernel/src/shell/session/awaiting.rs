//! Waiting for the task of a command.

use super::run::{CommandExecution, notify_failure};
use super::{ShellSession, State};
use crate::subsystem::{ContextOwner, Task, TaskPurpose};
use alloc::boxed::Box;
use rayos_editor::parse::ParsedLine;
use rayos_editor::select;

impl ShellSession {
    /// Returns the line that is about to run, at most once.
    pub fn take_started_line(&mut self) -> Option<&str> {
        core::mem::take(&mut self.has_started_line).then_some(&self.line)
    }

    /// Handles a started command, which has produced either its report or a task.
    pub(super) fn on_started(&mut self, mut execution: CommandExecution) {
        if let Some(terminal) = execution.terminal.take() {
            return self.attach(execution.progress, terminal);
        }
        if execution.is_exiting {
            if self.maybe_exit(execution.progress.verdict) {
                return;
            }
            self.report
                .text("")
                .line("not a remote session; poweroff switches the machine off");
        }
        match execution.task.take() {
            Some(task) => self.state = State::Awaiting { execution, task },
            None => self.start_printing(execution),
        }
    }

    /// Polls the task; returns whether there may be more to do now.
    pub(super) fn poll_task(
        &mut self,
        mut execution: CommandExecution,
        mut task: Task,
        cx: &mut ContextOwner,
    ) -> bool {
        let context = execution.span.map(|open| open.context());
        cx.spans.set_current(context);
        let result = task.advance(cx, &mut self.report);
        cx.spans.set_current(None);
        let permit = execution.permit.take();
        let Some(result) = result else {
            self.state = State::Awaiting { execution, task };
            return false;
        };
        if let Err(failure) = result {
            // A task that fails on its first poll counts as never started.
            if let Some(permit) = permit {
                notify_failure(cx, &permit, &failure);
            }
            self.report.fail(format_args!("{}", failure.text));
            execution.on_failure = failure.verdict;
        }
        execution.end_span(cx, self.report.error());
        let has_succeeded = self.report.error().is_none() && self.internal_request.is_none();
        if let (&TaskPurpose::Power(action), true) = (&task.purpose, has_succeeded) {
            execution.deferred = Some(Box::new(move |cx| cx.request_power(action)));
        }
        match task.purpose {
            TaskPurpose::Run if has_succeeded => self.begin_script(execution),
            TaskPurpose::Edit(path) if has_succeeded => self.begin_edit(execution, &path),
            _ => {
                if self.report.error().is_none()
                    && let Ok(line) = ParsedLine::parse(&self.line, &mut self.scratch)
                    && let Some(command) = line.commands().nth(execution.progress.command)
                {
                    select::apply(command.filters, &mut self.report);
                }
                self.start_printing(execution);
            }
        }
        true
    }

    /// Resets the session after its console disconnects, so that the next one starts afresh.
    pub fn disconnect(&mut self) {
        if let State::Disconnected = self.state {
            return;
        }
        self.state = State::Disconnected;
        self.scripts.clear();
        self.frontend.drop_pasted();
        (self.internal_request, self.edit, self.next_key) = (None, None, None);
        self.input.clear();
        self.has_more_input = false;
        self.output.set_overpainting(false);
        self.output.clear();
    }
}
