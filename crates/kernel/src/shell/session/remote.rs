//! Sessions of remote clients, which are unframed and can end.
//!
//! With a terminal and no script, the session behaves like any console. Otherwise it runs lines like `run`, stopping at
//! the first failure.

use super::framed::FramedLineError;
use super::frontend::InputOutcome;
use super::output::LogNotices;
use super::run::CommandExecution;
use super::{OUTPUT_RESERVE, Progress, ShellSession, State};
use crate::cmdline::ShellMode;
use crate::subsystem::{ContextOwner, KernelContext, Login, SharedPipe};
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use rayos_base::console::Console;
use rayos_base::limits::LINE_MAX;
use rayos_base::time::Instant;
use rayos_base::verdict::Verdict;
use rayos_shell::render::EscapedText;

/// State specific to remote sessions.
pub(super) struct Remote {
    pipe: SharedPipe,
    /// The script lines that have not run yet.
    script: Option<String>,
    is_interactive: bool,
    verdict: Verdict,
}

pub(crate) struct RemoteSession {
    session: ShellSession,
    pipe: SharedPipe,
    is_last_line_ended: bool,
}

impl RemoteSession {
    pub(crate) fn new(login: Login, cx: &KernelContext) -> Self {
        let is_interactive = login.has_terminal && login.script.is_none();
        let mut session = ShellSession::new(if login.has_terminal {
            ShellMode::Interactive
        } else {
            ShellMode::Framed
        });
        session.output.has_frames = false;
        session.caller = login.caller;
        session.stdin = (login.script.is_some() && !login.has_terminal).then(|| login.pipe.clone());
        session.is_paging = is_interactive;
        session.notices = LogNotices::from_now(cx.log());
        session.remote = Some(Box::new(Remote {
            pipe: login.pipe.clone(),
            script: login.script,
            is_interactive,
            verdict: Verdict::Succeeded,
        }));
        Self {
            session,
            pipe: login.pipe,
            is_last_line_ended: login.has_terminal,
        }
    }

    pub(crate) const fn session(&self) -> &ShellSession {
        &self.session
    }

    /// Does up to one tick's work; returns whether the session is still alive.
    pub(crate) fn step(&mut self, cx: &mut ContextOwner) -> bool {
        if self.pipe.borrow().is_disconnected || self.pipe.borrow().verdict.is_some() {
            return false;
        }
        self.receive();
        self.session.step(cx);
        let mut pipe = self.pipe.borrow_mut();
        if let Some(line) = self.session.take_started_line() {
            pipe.started_line = Some(line.into());
        }
        let is_idle = matches!(self.session.state, State::Editing) && !self.session.has_input();
        if is_idle && pipe.has_input_ended && pipe.input.is_empty() {
            self.session.state = State::Ended;
        }
        true
    }

    fn receive(&mut self) {
        if self.session.stdin.is_some() && !matches!(self.session.state, State::Attached { .. }) {
            return;
        }
        let pipe = &mut *self.pipe.borrow_mut();
        if pipe.has_input_ended && !self.is_last_line_ended {
            self.is_last_line_ended = true;
            pipe.input.push_back(b'\n');
        }
        self.session.receive(pipe);
    }

    pub(crate) fn send(&mut self, cx: &mut KernelContext) {
        let deferred = self.session.send(cx.now(), &mut *self.pipe.borrow_mut());
        if let (State::Ended, Some(remote)) = (&self.session.state, &self.session.remote)
            && self.session.output.is_empty()
        {
            self.pipe.borrow_mut().verdict = Some(remote.verdict);
        }
        if let Some(deferred) = deferred {
            deferred(cx);
        }
    }

    pub(crate) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        let pipe = self.pipe.borrow();
        // End of input is detected one step after the last line finishes.
        let is_at_eof = matches!(self.session.state, State::Editing)
            && !self.session.has_input()
            && pipe.has_input_ended;
        if is_at_eof || pipe.is_disconnected {
            Some(now)
        } else {
            self.session.next_deadline(now)
        }
    }
}

impl ShellSession {
    /// Whether the peer expects a prompt or frames.
    pub(super) fn is_interactive(&self) -> bool {
        self.remote.as_ref().is_none_or(|it| it.is_interactive)
    }

    pub(super) fn record_verdict(&mut self, verdict: Verdict) {
        if let Some(remote) = self.remote.as_mut().filter(|it| !it.is_interactive) {
            remote.verdict = remote.verdict.and(verdict);
        }
    }

    /// Starts the next line of the client's script, or ends the session. Returns false if a line should be read
    /// instead.
    pub(super) fn maybe_follow_script(&mut self) -> bool {
        let Some(remote) = &mut self.remote else {
            return false;
        };
        if remote.verdict != Verdict::Succeeded || remote.script.as_deref() == Some("") {
            self.state = State::Ended;
            return true;
        }
        let Some(script) = &mut remote.script else {
            return false;
        };
        let end = script.find('\n').map_or(script.len(), |at| at + 1);
        let line: String = script.drain(..end).collect();
        match line.trim_end_matches(['\r', '\n']) {
            line if line.len() <= LINE_MAX => self.start_running(line),
            line => {
                let error = FramedLineError::TooLong { bytes: line.len() };
                self.on_input(InputOutcome::Rejected(error.into()));
            }
        }
        true
    }

    /// If the report contains only an error, sends it to the client's standard error and returns true.
    pub(super) fn maybe_divert_error(&mut self, execution: &CommandExecution) -> bool {
        let (Some(remote), Some(error)) = (&self.remote, self.report.error()) else {
            return false;
        };
        if self.frontend.is_terminal() || self.report.block_count() > 0 {
            return false;
        }
        let text = format!("error: {}\n", EscapedText(error));
        remote.pipe.borrow_mut().errors.extend(text.as_bytes());
        self.state = State::Running(Progress {
            command: execution.progress.command + 1,
            verdict: execution.progress.verdict.and(execution.on_failure),
            is_repeat: false,
        });
        true
    }

    /// Writes to the terminal, or else to the client's standard error. A slow reader misses lines.
    pub(super) fn show_progress(&mut self, text: &str, cx: &mut KernelContext) {
        let line = format!("{}\n", EscapedText(text));
        if self.frontend.is_terminal() {
            if self.output.space() >= line.len() + OUTPUT_RESERVE {
                self.output.push_lines(line.as_bytes());
            }
        } else if let Some(remote) = &self.remote {
            let mut pipe = remote.pipe.borrow_mut();
            if pipe.write_space() >= line.len() {
                pipe.errors.extend(line.as_bytes());
                // The server must send it.
                cx.wake_all();
            }
        }
    }

    /// Fails on a truncated report, so that a script cannot mistake it for a complete one.
    pub(super) fn fail_if_truncated(&mut self) {
        let remote = self.remote.as_mut().filter(|it| !it.is_interactive);
        if let Some(remote) = remote.filter(|_| self.report.is_truncated()) {
            let text = b"error: the answer was cut; copy large files with scp\n";
            remote.pipe.borrow_mut().errors.extend(text);
            remote.verdict = remote.verdict.and(Verdict::Failed);
        }
    }

    /// Handles `exit` or Ctrl-D; returns whether the session ended.
    pub(super) fn maybe_exit(&mut self, verdict: Verdict) -> bool {
        self.record_verdict(verdict);
        if self.remote.is_some() {
            self.state = State::Ended;
        }
        self.remote.is_some()
    }
}
