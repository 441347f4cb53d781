//! The login of a console, which asks for a user's token.
//!
//! Invariant: what is typed at a locked console reaches neither the screen, nor the history, nor the audit trail.

use super::frontend::{CLEAR_SCREEN, InputOutcome, ShellFrontend};
use super::run::CommandExecution;
use super::{ShellSession, State, framed};
use crate::registry::Lookup;
use crate::security::Security;
use crate::security::users::Authenticator;
use crate::subsystem::KernelContext;
use alloc::string::{String, ToString};
use rayos_audit::{Kind, Level, Outcome, TrailEvent, Verb};
use rayos_base::caller::Caller;
use rayos_base::limits::TOKEN_BYTES_MAX;
use rayos_base::subject::Subject;
use rayos_base::time::{Duration, Instant};
use rayos_base::verdict::Verdict;
use rayos_shell::keys::Key;

pub(super) const PROMPT: &[u8] = b"token: ";
/// How long a console reads nothing after a wrong token.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The state of one of the machine's consoles.
pub(super) struct ConsoleLogin {
    console: Subject,
    /// What has been typed of the token, or `None` if the console is not locked.
    typed: Option<String>,
    not_before: Instant,
}

impl ShellSession {
    /// Makes this the session of one of the machine's consoles.
    pub(crate) fn at_console(mut self, index: usize) -> Self {
        self.login = Subject::console(index).map(|console| ConsoleLogin {
            console,
            typed: None,
            not_before: Instant::ZERO,
        });
        self.maybe_log_out();
        self
    }

    /// Takes the line that is about to run, and records it if this is a console.
    pub(crate) fn audit_started_line(&mut self, cx: &mut KernelContext) {
        let console = self.login.as_ref().map(|it| it.console);
        let by = self.caller.subject;
        if let Some(line) = self.take_started_line()
            && let Some(console) = console
        {
            cx.with(|security: &mut Security, cx| security.audit_line(cx, console, by, line));
        }
    }

    pub(super) fn is_locked(&self) -> bool {
        self.login.as_ref().is_some_and(|it| it.typed.is_some())
    }

    /// The earliest time at which input is read.
    pub(super) fn input_due(&self, now: Instant) -> Instant {
        self.login.as_ref().map_or(now, |it| it.not_before.max(now))
    }

    /// Returns whether a user was logged in at this console.
    pub(super) fn maybe_log_out(&mut self) -> bool {
        let console = self.login.as_ref().map(|it| Caller::new(it.console));
        console.is_some_and(|it| core::mem::replace(&mut self.caller, it) != it)
    }

    /// Locks or unlocks the console as the users and settings require. A running command still gets its answer.
    pub(super) fn follow_login(&mut self, cx: &KernelContext) {
        let is_prompting = match self.state {
            _ if self.login.is_none() => return,
            State::Editing => true,
            State::Paging { .. }
            | State::Waiting { .. }
            | State::EditingText
            | State::Attached { .. } => false,
            _ => return,
        };

        // This runs in every tick, so the usual case does not read the clock.
        let has_login = cx.get::<Security>().users.has_console_login;
        let is_current = match self.caller.credential {
            Some(_) => Authenticator::new(cx).is_valid(&self.caller),
            None => has_login == self.is_locked(),
        };
        if is_current {
            return;
        }

        self.maybe_log_out();
        if let Some(login) = &mut self.login {
            login.typed = has_login.then(String::new);
        }

        // The next user must not see this one's history, screen or file names.
        self.frontend = ShellFrontend::new(self.mode);
        self.files.invalidate();
        self.internal_request = None;
        self.edit = None;
        self.next_key = None;

        if self.frontend.is_terminal() {
            self.output.set_overpainting(false);
            self.output.clear();
            self.output.push(CLEAR_SCREEN);
            self.start_editing();
        } else if !is_prompting {
            self.end_line(Verdict::Failed);
        }
    }

    /// Reads input at a locked console, and returns whether it has answered a line.
    pub(super) fn take_token(&mut self, now: Instant, cx: &mut KernelContext) -> bool {
        while self.input_due(now) == now
            && let Some(key) = self.take_login_key(now)
            && let Some(login) = &mut self.login
            && let Some(typed) = &mut login.typed
        {
            match key {
                Key::Char(it) if typed.len() < TOKEN_BYTES_MAX => typed.push(it),
                Key::Backspace => drop(typed.pop()),
                Key::Enter => {
                    let caller = login.attempt(cx);
                    self.answer_login(caller);
                    return true;
                }
                _ => {}
            }
        }
        false
    }

    fn take_login_key(&mut self, now: Instant) -> Option<Key> {
        if self.frontend.is_terminal() {
            return self.take_key(now);
        }
        match self.has_space_for_byte().then(|| self.input.pop())?? {
            b'\n' => Some(Key::Enter),
            byte => Some(Key::Char(byte.into())),
        }
    }

    fn answer_login(&mut self, caller: Option<Caller>) {
        if self.frontend.is_terminal() {
            self.output.push_lines(b"\n");
        }
        let Some(caller) = caller else {
            return self.on_input(InputOutcome::Rejected(
                "login required; enter a valid token".into(),
            ));
        };
        self.caller = caller;
        self.output.push_frame(framed::START);
        self.line.clear();
        self.report.begin("");
        let text = format_args!("logged in as {}", caller.subject);
        self.report.text("").line(text);
        self.start_printing(CommandExecution::default());
    }
}

impl ConsoleLogin {
    /// Checks the typed token, and unlocks the console if it is valid.
    fn attempt(&mut self, cx: &mut KernelContext) -> Option<Caller> {
        let now = cx.now();
        let console = self.console.to_string();
        let caller = Authenticator::new(cx).by_token(self.typed.take()?.trim().as_bytes());
        let event = match caller {
            Some(caller) => TrailEvent::new(Kind::Security, Verb::LogIn, &console)
                .with_subject(caller.subject)
                .with_level(Level::Notice)
                .with_outcome(Outcome::Allowed),
            None => {
                self.typed = Some(String::new());
                self.not_before = now + RETRY_DELAY;
                TrailEvent::login_denied(format_args!("{console}"), "wrong token")
            }
        };
        cx.get_mut::<Security>().audit.append(now, event);
        caller
    }
}
