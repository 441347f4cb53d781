//! A session of a remote client: it has no frames, and it ends.
//!
//! With a terminal and without a script it is like any console. Otherwise it runs lines like `run`: the first one that
//! fails is the last.

use super::framed::LineError;
use super::front::{Refusal, Typed};
use super::notices::News;
use super::run::Ran;
use super::{Progress, Session, State};
use crate::config::ShellMode;
use crate::subsystem::{Around, Lender, Login, SharedPipe};
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use rayos_base::asker::Asker;
use rayos_base::limits::LINE_MAX;
use rayos_base::time::Instant;
use rayos_base::verdict::Verdict;
use rayos_editor::render::Escaped;

/// What only such a session has.
pub(super) struct Remote {
    pipe: SharedPipe,
    /// The lines that are left.
    script: Option<String>,
    is_interactive: bool,
    verdict: Verdict,
}

pub struct RemoteSession {
    session: Session,
    pipe: SharedPipe,
    is_last_line_ended: bool,
}

impl RemoteSession {
    pub fn new(login: Login, around: &Around) -> Self {
        let is_interactive = login.has_terminal && login.script.is_none();
        let mut session = Session::new(match login.has_terminal {
            true => ShellMode::Interactive,
            false => ShellMode::Framed,
        });
        session.output.has_frames = false;
        session.asker = Asker::new(login.subject);
        session.is_paging = is_interactive;
        session.news = News::from_now(around.log());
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

    pub const fn session(&self) -> &Session {
        &self.session
    }

    /// Goes on as far as one tick allows; says whether it still exists.
    pub fn step(&mut self, around: &mut Lender) -> bool {
        if self.pipe.borrow().is_gone || self.pipe.borrow().verdict.is_some() {
            return false;
        }
        self.receive();
        self.session.step(around);
        let mut pipe = self.pipe.borrow_mut();
        if let Some(line) = self.session.take_begun() {
            pipe.begun = Some(line.into());
        }
        let is_idle = matches!(self.session.state, State::Editing) && !self.session.has_input();
        if is_idle && pipe.has_input_ended && pipe.input.is_empty() {
            self.session.state = State::Ended;
        }
        true
    }

    fn receive(&mut self) {
        let pipe = &mut *self.pipe.borrow_mut();
        if pipe.has_input_ended && !core::mem::replace(&mut self.is_last_line_ended, true) {
            pipe.input.push_back(b'\n');
        }
        self.session.receive(pipe);
    }

    pub fn send(&mut self, around: &mut Around) {
        let last = self
            .session
            .send(around.now(), &mut *self.pipe.borrow_mut());
        if let (State::Ended, Some(remote)) = (&self.session.state, &self.session.remote)
            && self.session.output.is_empty()
        {
            self.pipe.borrow_mut().verdict = Some(remote.verdict);
        }
        if let Some(last) = last {
            last(around);
        }
    }

    pub fn next_deadline(&self, now: Instant) -> Option<Instant> {
        let pipe = self.pipe.borrow();
        // The end of the input is noticed in the step behind the last line's.
        let is_over = matches!(self.session.state, State::Editing)
            && !self.session.has_input()
            && pipe.has_input_ended;
        match is_over || pipe.is_gone {
            true => Some(now),
            false => self.session.next_deadline(now),
        }
    }
}

impl Session {
    /// Is there a prompt, or a program that waits for frames?
    pub(super) fn is_interactive(&self) -> bool {
        self.remote.as_ref().is_none_or(|it| it.is_interactive)
    }

    pub(super) fn note_verdict(&mut self, verdict: Verdict) {
        if let Some(remote) = self.remote.as_mut().filter(|it| !it.is_interactive) {
            remote.verdict = remote.verdict.and(verdict);
        }
    }

    /// Begins the next line of a client's script, or ends; false if a line is to be read instead.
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
            line if line.len() <= LINE_MAX => self.become_running(line),
            line => {
                let error = LineError::TooLong { bytes: line.len() };
                self.on_typed(Typed::Refused(Refusal::Framed(error)));
            }
        }
        true
    }

    /// Gives an answer that is only an error to a client's standard error; says whether it did.
    pub(super) fn maybe_divert_error(&mut self, progress: Progress, ran: &Ran) -> bool {
        let (Some(remote), Some(error)) = (&self.remote, self.report.error()) else {
            return false;
        };
        if self.front.is_person() || self.report.block_count() > 0 {
            return false;
        }
        let text = format!("error: {}\n", Escaped(error));
        remote.pipe.borrow_mut().errors.extend(text.as_bytes());
        self.state = State::Running(Progress {
            command: progress.command + 1,
            verdict: progress.verdict.and(ran.on_failure),
            is_again: false,
        });
        true
    }

    /// A script must not take a part of an answer for all of it.
    pub(super) fn fail_if_cut(&mut self) {
        let remote = self.remote.as_mut().filter(|it| !it.is_interactive);
        if let Some(remote) = remote.filter(|_| self.report.is_cut()) {
            let text = b"error: the answer was cut; copy large files with scp\n";
            remote.pipe.borrow_mut().errors.extend(text);
            remote.verdict = remote.verdict.and(Verdict::Failed);
        }
    }

    /// `exit`, or Ctrl-D; says whether this is a session that can end.
    pub(super) fn maybe_exit(&mut self, verdict: Verdict) -> bool {
        self.note_verdict(verdict);
        if self.remote.is_some() {
            self.state = State::Ended;
        }
        self.remote.is_some()
    }
}
