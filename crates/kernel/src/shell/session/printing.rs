//! Printing a report and moving on to the next command.

use super::frontend::CLEAR_SCREEN;
use super::output::SessionOutput;
use super::run::CommandExecution;
use super::{CHUNK, DRAIN_TIMEOUT, ERASE_BELOW, OUTPUT_RESERVE, Progress, ShellSession, State};
use rayos_base::time::Instant;
use rayos_base::verdict::Verdict;

impl ShellSession {
    pub(super) fn has_space_to_print(&self) -> bool {
        self.output.space() >= SessionOutput::worst_case(CHUNK) + OUTPUT_RESERVE
    }

    /// Renders a chunk if it fits in the output; moves on once the report is done.
    pub(super) fn print(&mut self, now: Instant, execution: CommandExecution) -> bool {
        if self.is_interrupted {
            self.stop();
            return true;
        }
        if self.renderer.is_done() {
            self.on_printed(now, execution);
            return true;
        }
        let has_space = self.has_space_to_print();
        if has_space {
            let mut chunk = [0; CHUNK];
            let count = self.renderer.render(&self.report, &mut chunk);
            self.output.push_lines(&chunk[..count]);
        }
        self.state = State::Printing(execution);
        has_space
    }

    pub(super) fn on_printed(&mut self, now: Instant, execution: CommandExecution) {
        let progress = execution.progress;
        let verdict = progress.verdict.and(match self.report.error() {
            Some(_) => execution.on_failure,
            None => Verdict::Succeeded,
        });
        if let Some(period) = execution.watch {
            self.output.set_overpainting(false);
            self.output.push(ERASE_BELOW);
            self.state = State::Waiting {
                progress,
                until: now + period,
            };
            return;
        }
        if let Some(deferred) = execution.deferred {
            self.end_response(verdict);
            self.state = State::Draining {
                deferred,
                deadline: now + DRAIN_TIMEOUT,
            };
            return;
        }
        self.is_paging = execution.paging.unwrap_or(self.is_paging);
        if execution.is_clearing && self.frontend.is_terminal() {
            self.output.push(CLEAR_SCREEN);
        }
        self.state = State::Running(Progress {
            command: progress.command + 1,
            verdict,
            is_repeat: false,
        });
    }
}
