//! Handles input typed or pasted at the prompt.

use super::complete::SessionCompleter;
use super::frontend::{CLEAR_SCREEN, InputOutcome};
use super::output::NOTICE_BYTES_MAX;
use super::run::CommandExecution;
use super::{Progress, ShellSession, State, framed};
use crate::subsystem::KernelContext;
use rayos_base::time::Instant;
use rayos_base::verdict::Verdict;
use rayos_shell::limits::SESSION_OUTPUT_BYTES;

impl ShellSession {
    pub(super) fn start_editing(&mut self) {
        self.is_interrupted = false;
        self.scripts.clear();
        if self.is_locked() && self.frontend.is_terminal() {
            self.output.push(super::login::PROMPT);
            self.state = State::Editing;
        } else if !self.maybe_follow_script() {
            self.frontend.begin_line(&mut self.output);
            self.state = State::Editing;
        }
    }

    pub(super) fn start_running(&mut self, line: &str) {
        self.line.set_truncated(line);
        self.has_started_line = true;
        self.state = State::Running(Progress::default());
    }

    pub(super) fn end_response(&mut self, verdict: Verdict) {
        self.record_verdict(verdict);
        let verdict = if self.is_for_requests {
            verdict
        } else {
            verdict.success_or_failure()
        };
        self.output.push_frame(&[framed::END, verdict.digit()]);
    }

    pub(super) fn end_line(&mut self, verdict: Verdict) {
        self.end_response(verdict);
        self.start_editing();
    }

    /// Prints logged warnings and errors above the line being typed.
    pub(super) fn maybe_show_notices(&mut self, cx: &KernelContext) {
        let needed = NOTICE_BYTES_MAX + self.frontend.space_per_byte();
        let has_space = self.output.space() >= needed.min(SESSION_OUTPUT_BYTES);
        if self.frontend.is_terminal() && has_space && self.notices.has_pending(cx.log()) {
            self.frontend.hide(&mut self.output);
            self.notices.show(cx.log(), &mut self.output);
            self.frontend.redraw(&mut self.output);
        }
    }

    pub(super) fn maybe_show_hint(&mut self, cx: &KernelContext) {
        let Some(hint) = &cx.console_hint else {
            return;
        };
        // The hint is for admins. Behind a login, the user might have a lesser role.
        let is_open_console = self.login.is_some() && self.caller.credential.is_none();
        if is_open_console
            && self.frontend.is_terminal()
            && self.output.is_empty()
            && self.shown_hint != cx.console_hint
        {
            self.frontend.hide(&mut self.output);
            let shown = self.shown_hint.as_deref().unwrap_or_default();
            for line in hint.split_inclusive('\n').filter(|it| !shown.contains(it)) {
                self.output.push_lines(line.as_bytes());
            }
            self.frontend.redraw(&mut self.output);
            self.shown_hint = Some(hint.clone());
        }
    }

    /// Whether typed or pasted input is pending.
    pub(super) fn has_input(&self) -> bool {
        !self.input.is_empty() || self.next_key.is_some() || self.frontend.has_pasted()
    }

    pub(super) fn has_space_for_byte(&self) -> bool {
        self.output.space() >= self.frontend.space_per_byte()
    }

    /// Processes input bytes, and stops after the first byte that does more than edit the line.
    pub(super) fn take_input(&mut self, now: Instant, cx: &mut KernelContext) -> bool {
        if self.has_space_for_byte()
            && let Some(outcome) = self.frontend.take_pasted(&mut self.output)
        {
            self.on_input(outcome);
            return !self.has_started_line;
        }
        while self.has_space_for_byte()
            && let Some(byte) = self.next_key.take().or_else(|| self.input.pop())
        {
            let complete = SessionCompleter::new(cx, &mut self.report, &self.files);
            let outcome = self.frontend.feed(now, byte, &complete, &mut self.output);
            if let Some(directory) = complete.directory_to_list() {
                self.request_listing(now, directory, cx);
                return true;
            }
            if !matches!(outcome, InputOutcome::Nothing) {
                self.on_input(outcome);
                // A line waits for the next tick, so that it is recorded before it runs.
                return !self.has_started_line;
            }
        }
        if self.input.is_empty() {
            self.frontend.on_time(now, &mut self.output);
        }
        false
    }

    pub(super) fn on_input(&mut self, outcome: InputOutcome) {
        match outcome {
            InputOutcome::Nothing => {}
            InputOutcome::Line => {
                self.files.invalidate();
                self.output.push_frame(framed::START);
                self.line.set_truncated(self.frontend.line());
                self.has_started_line = true;
                self.state = State::Running(Progress::default());
            }
            InputOutcome::Rejected(reason) => {
                self.output.push_frame(framed::START);
                self.line.clear();
                self.report.begin("");
                let execution =
                    CommandExecution::failed(Verdict::Malformed, &reason.text, &mut self.report);
                self.start_printing(execution);
            }
            InputOutcome::Abandoned => self.start_editing(),
            InputOutcome::EndOfInput if self.maybe_exit(Verdict::Succeeded) => {}
            InputOutcome::EndOfInput if self.maybe_log_out() => self.start_editing(),
            InputOutcome::EndOfInput => {
                self.output
                    .push_lines(b"type poweroff to switch the machine off\n");
                self.start_editing();
            }
            InputOutcome::ClearScreen => {
                self.output.push(CLEAR_SCREEN);
                self.frontend.redraw(&mut self.output);
            }
        }
    }
}
