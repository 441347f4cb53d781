//! A shell session: serves one console, one line and one report at a time.
//!
//! Limits: `SESSION_INPUT_BYTES` of type-ahead, `SESSION_OUTPUT_BYTES` of unsent output. Invariants: nothing here
//! blocks. Bytes that the console does not accept stay in `output`, and a report is rendered only as fast as `output`
//! drains.

mod complete;
mod editing;
mod framed;
mod frontend;
mod login;
mod output;
mod remote;
mod run;
mod typing;

pub(crate) use remote::RemoteSession;

use crate::cmdline::ShellMode;
use crate::subsystem::{ContextOwner, DeferredAction, Task, TaskPurpose, Terminal};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use editing::{EditSession, FileNameCache, InternalRequest};
use frontend::{CLEAR_SCREEN, ShellFrontend};
use output::{LogNotices, NOTICE_BYTES_MAX, SessionOutput};
use rayos_base::caller::Caller;
use rayos_base::console::Console;
use rayos_base::fixed::{Queue, Text};
use rayos_base::limits::LINE_MAX;
use rayos_base::metric::Usage;
use rayos_base::report::Report;
use rayos_base::subject::Subject;
use rayos_base::time::{Duration, Instant};
use rayos_base::verdict::Verdict;
use rayos_shell::filter::{self, OutputFormat};
use rayos_shell::keys::Key;
use rayos_shell::limits::{SESSION_INPUT_BYTES, SESSION_OUTPUT_BYTES};
use rayos_shell::line::TerminalSize;
use rayos_shell::pager::Pager;
use rayos_shell::parse::{ParsedLine, TokenBuffer};
use rayos_shell::render::{RenderMode, ReportRenderer};
use run::{CommandExecution, CommandInvocation, Script, audit_failure};

const CTRL_C: u8 = 0x03;
/// The number of report bytes rendered in one step.
const CHUNK: usize = 256;
/// The output space that is kept free for prompts and frames while a report is printed.
const OUTPUT_RESERVE: usize = 2 * LINE_MAX;
const _: () =
    assert!(SESSION_OUTPUT_BYTES >= 2 * (SessionOutput::output_bytes_max(CHUNK) + OUTPUT_RESERVE));
const _: () = assert!(SESSION_OUTPUT_BYTES >= 2 * NOTICE_BYTES_MAX);
/// Bounds a session's work per tick, so that it cannot stall the event loop.
const STEPS_PER_TICK: usize = 32;
/// How long a deferred action waits for the console to drain.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// The interval between checks of whether the console has sent all its output.
const DRAIN_POLL: Duration = Duration::from_micros(500);

/// The key that detaches the session. It is Ctrl-], as in telnet.
const DETACH_KEY: u8 = 0x1d;

enum State {
    /// No console is connected yet.
    Disconnected,
    /// A line is being typed or received.
    Editing,
    /// The line's next command is ready to run.
    Running(Progress),
    /// Waiting for a task to produce the report.
    Awaiting {
        execution: CommandExecution,
        task: Task,
    },
    Printing(CommandExecution),
    /// The user is paging through a report longer than the screen.
    Paging {
        execution: CommandExecution,
        pager: Box<Pager>,
    },
    /// The user is editing a file.
    EditingText,
    /// The session is attached to another terminal.
    Attached {
        progress: Progress,
        terminal: Box<dyn Terminal>,
    },
    /// A watched command is waiting for its next run.
    Waiting {
        progress: Progress,
        until: Instant,
    },
    /// Draining the output before running the deferred action.
    Draining {
        deferred: DeferredAction,
        deadline: Instant,
    },
    /// The remote session has ended.
    Ended,
}

/// The progress through the commands of a line.
#[derive(Clone, Copy, Default)]
struct Progress {
    command: usize,
    verdict: Verdict,
    /// Whether this is a repeated run of a command under `watch`.
    is_repeat: bool,
}

pub(crate) struct ShellSession {
    mode: ShellMode,
    frontend: ShellFrontend,
    state: State,
    /// Type-ahead buffer.
    input: Box<Queue<u8, SESSION_INPUT_BYTES>>,
    /// Whether reading stopped because `input` was full. If so, the console may still hold unread bytes.
    has_more_input: bool,
    /// The line being run.
    line: Box<Text<LINE_MAX>>,
    scratch: Box<TokenBuffer>,
    report: Box<Report>,
    /// How far the report has been rendered.
    renderer: ReportRenderer,
    output: SessionOutput,
    /// Whether long reports are paged.
    is_paging: bool,
    /// The width that applies while the terminal reports none.
    width: Option<u16>,
    notices: LogNotices,
    shown_hint: Option<String>,
    /// Whether Ctrl-C was received while a line was running.
    is_interrupted: bool,
    /// Whether a line is waiting for `take_started_line` to collect it before it runs.
    has_started_line: bool,
    /// Stack of running scripts, innermost last.
    scripts: Vec<Script>,
    /// The pending internal request, whose report is not printed.
    internal_request: Option<InternalRequest>,
    files: FileNameCache,
    /// A key to process before the queued input.
    next_key: Option<u8>,
    edit: Option<Box<EditSession>>,
    /// The caller on whose behalf commands run.
    caller: Caller,
    /// The standard input of commands, if the client has one apart from its command lines.
    pub(crate) stdin: Option<crate::subsystem::SharedPipe>,
    login: Option<login::ConsoleLogin>,
    /// Whether the session serves API requests. Unlike consoles, API clients are told what kind of failure occurred.
    is_for_requests: bool,
    remote: Option<Box<remote::Remote>>,
}

impl ShellSession {
    pub(crate) fn new(mode: ShellMode) -> Self {
        Self {
            mode,
            frontend: ShellFrontend::new(mode),
            state: State::Disconnected,
            input: Box::default(),
            has_more_input: false,
            line: Box::default(),
            scratch: Box::default(),
            report: rayos_shell::filter::prefiltered_report(),
            renderer: ReportRenderer::new(RenderMode::Json),
            output: SessionOutput::new(mode == ShellMode::Interactive),
            is_paging: true,
            width: None,
            notices: LogNotices::default(),
            shown_hint: None,
            is_interrupted: false,
            has_started_line: false,
            scripts: Vec::new(),
            internal_request: None,
            files: FileNameCache::default(),
            next_key: None,
            edit: None,
            caller: Caller::new(Subject::KERNEL),
            login: None,
            stdin: None,
            is_for_requests: false,
            remote: None,
        }
    }

    /// Creates a session for API requests, whose callers have fewer rights than a local user and need to know the kind
    /// of failure.
    pub(crate) fn for_requests() -> Self {
        Self {
            is_for_requests: true,
            caller: Caller::read_only(Subject::Anonymous),
            ..Self::new(ShellMode::FramedJson)
        }
    }

    /// Sets the caller for subsequent lines.
    pub(crate) const fn set_caller(&mut self, caller: Caller) {
        self.caller = caller;
    }

    pub(crate) const fn mode(&self) -> ShellMode {
        self.mode
    }

    /// Whether the session has prompted for a line since its console connected.
    pub(crate) const fn has_been_ready(&self) -> bool {
        !matches!(self.state, State::Disconnected)
    }

    /// Whether the next step can run a command; false while waiting for a line.
    pub(crate) fn may_run(&self) -> bool {
        match self.state {
            State::Disconnected | State::Ended => false,
            State::Editing => self.has_input(),
            _ => true,
        }
    }

    /// Whether there is nothing to run or print.
    pub(crate) fn is_idle(&self) -> bool {
        !self.may_run() && self.output.is_empty()
    }

    pub(crate) fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        visit(&self.output.usage());
        let waiting = SESSION_INPUT_BYTES - self.input.free_space();
        visit(&usage!(SESSION_INPUT_BYTES, used: waiting).evicting());
        self.report.usages().iter().for_each(&mut *visit);
        self.frontend.visit_usages(visit);
    }

    /// Reads from the console until no bytes are left or `input` is full.
    pub(crate) fn receive(&mut self, console: &mut dyn Console) {
        if let (Some(columns), Some(rows)) = (console.columns(), console.rows()) {
            self.frontend.set_size(TerminalSize { columns, rows });
        }
        let mut bytes = [0; 64];
        loop {
            self.has_more_input = self.input.free_space() == 0;
            if self.has_more_input {
                return;
            }
            let space = self.input.free_space().min(bytes.len());
            let count = console.read(&mut bytes[..space]);
            self.input.push_partial(&bytes[..count]);
            self.watch_for_interrupt(&bytes[..count]);
            if count < space {
                return;
            }
        }
    }

    /// Ctrl-C interrupts the running line and discards earlier type-ahead.
    fn watch_for_interrupt(&mut self, received: &[u8]) {
        let is_typing = match self.state {
            State::Disconnected | State::Editing | State::Attached { .. } => true,
            _ => self.edit.is_some(),
        };
        let Some(at) = received.iter().rposition(|byte| *byte == CTRL_C) else {
            return;
        };
        self.frontend.drop_pasted();
        if !is_typing {
            self.input.clear();
            self.input.push_partial(&received[at + 1..]);
            self.is_interrupted = true;
        }
    }

    /// Writes output to the console. Returns the deferred action, if any, once the output has drained or timed out.
    pub(crate) fn send(
        &mut self,
        now: Instant,
        console: &mut dyn Console,
    ) -> Option<DeferredAction> {
        self.output.send(console);
        let State::Draining { deadline, .. } = self.state else {
            return None;
        };
        let is_drained = self.output.is_empty() && console.is_drained();
        if !is_drained && now < deadline {
            return None;
        }
        let State::Draining { deferred, .. } = core::mem::replace(&mut self.state, State::Editing)
        else {
            return None;
        };
        self.start_editing();
        Some(deferred)
    }

    /// Does up to one tick's work.
    pub(crate) fn step(&mut self, cx: &mut ContextOwner) {
        let now = cx.now();
        // Wait until the caller has taken the line for the audit trail.
        if self.has_started_line {
            return;
        }
        for _ in 0..STEPS_PER_TICK {
            if !self.maybe_step(now, cx) {
                return;
            }
        }
    }

    /// Returns when the session must run again even if no input arrives. A result of `now` means immediately.
    pub(crate) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        if self.has_more_input && self.input.free_space() > 0 {
            return Some(now);
        }
        match &self.state {
            State::Disconnected | State::Ended => None,
            State::Editing if self.is_locked() && !self.has_input() => None,
            State::Editing if !self.has_input() => self.frontend.next_deadline(),
            State::Editing => self.has_space_for_byte().then(|| self.input_due(now)),
            State::Running(_) => Some(now),
            State::Printing(_) => self.has_space_to_print().then_some(now),
            State::Paging { pager, .. } if pager.is_drawing() => {
                self.has_space_to_page().then_some(now)
            }
            State::Paging { .. } => self.frontend.next_deadline(),
            State::Waiting { until, .. } => {
                let key_deadline = self.frontend.next_deadline().unwrap_or(*until);
                Some(key_deadline.min(*until))
            }
            State::EditingText => self.next_edit_deadline(now),
            State::Attached { .. } => (!self.input.is_empty()).then_some(now),
            State::Awaiting { .. } if self.is_interrupted => Some(now),
            State::Awaiting { task, .. } => {
                let listing_deadline = match self.internal_request {
                    Some(InternalRequest::Listing(until)) => Some(until),
                    _ => None,
                };
                task.next_deadline(now)
                    .into_iter()
                    .chain(listing_deadline)
                    .chain(task.progress_deadline())
                    .min()
            }
            State::Draining { deadline, .. } => Some((*deadline).min(now + DRAIN_POLL)),
        }
    }

    /// Takes one step; returns whether there may be more to do now.
    fn maybe_step(&mut self, now: Instant, cx: &mut ContextOwner) -> bool {
        self.follow_login(cx);

        // Handle the most common state first, without moving it out of `self`.
        if let State::Editing = self.state {
            if self.is_locked() {
                return self.take_token(now, cx);
            }
            self.maybe_show_notices(cx);
            self.maybe_show_hint(cx);
            return self.take_input(now, cx);
        }

        match core::mem::replace(&mut self.state, State::Editing) {
            State::Editing => {}
            State::Disconnected => {
                if self.frontend.is_terminal() && self.is_interactive() {
                    output::print_banner(cx.boot_view(), &mut self.output);
                }
                self.start_editing();
                // The prompt goes out before anything else is done.
                return false;
            }
            State::Running(progress) => {
                self.run(progress, cx);
                // A script line waits for the next tick, like a typed one.
                return !self.has_started_line;
            }
            State::Printing(execution) => return self.print(now, execution),
            State::Paging { execution, pager } => return self.page(now, execution, pager),
            State::Waiting { progress, until } => return self.wait(now, progress, until),
            State::EditingText => return self.edit_text(now, cx),
            State::Attached { progress, terminal } => {
                return self.relay(progress, terminal, cx);
            }
            State::Awaiting { .. } if self.maybe_cancel_listing(now) => {}
            State::Awaiting { mut execution, .. } if self.is_interrupted => {
                execution.end_span(cx, Some("interrupted"));
                self.stop();
            }
            State::Awaiting { execution, task } => return self.poll_task(execution, task, cx),
            other @ (State::Draining { .. } | State::Ended) => {
                self.state = other;
                return false;
            }
        }
        true
    }

    fn run(&mut self, progress: Progress, cx: &mut ContextOwner) {
        if self.is_interrupted {
            return self.stop();
        }
        let invocation = CommandInvocation {
            line: &self.line,
            command: progress.command,
            history: self.frontend.history(),
            is_terminal: self.frontend.is_terminal(),
            has_screen: self.frontend.size().is_some(),
            script_depth: (!self.is_for_requests).then_some(self.scripts.len()),
            caller: self.caller,
        };
        match invocation.run(&mut self.scratch, cx, &mut self.report) {
            Some(execution) => self.on_started(CommandExecution {
                progress,
                ..execution
            }),
            None if self.scripts.is_empty() => self.end_line(progress.verdict),
            None => self.on_script_line(progress.verdict),
        }
    }

    fn start_printing(&mut self, execution: CommandExecution) {
        if let Some(internal_request) = self.internal_request.take() {
            return self.on_internal_response(internal_request);
        }
        self.width = execution.width.or(self.width);
        let columns = self.frontend.size().map(|size| size.columns).or(self.width);
        let mode = match (execution.format, self.mode) {
            (Some(OutputFormat::Json), _) | (None, ShellMode::FramedJson) => RenderMode::Json,
            _ => RenderMode::Text { columns },
        };
        self.fail_if_truncated();
        if mode != RenderMode::Json && self.maybe_divert_error(&execution) {
            return;
        }
        if let Some(pager) = self.pager_for(mode, &execution) {
            self.state = State::Paging { execution, pager };
            return;
        }
        self.renderer = ReportRenderer::new(mode);
        if execution.watch.is_some() {
            self.output.set_overpainting(true);
            self.output.push(if execution.progress.is_repeat {
                CURSOR_HOME
            } else {
                CLEAR_SCREEN
            });
        }
        self.state = State::Printing(execution);
    }

    /// Repeats a watched command when it is due, until a key is pressed.
    fn wait(&mut self, now: Instant, progress: Progress, until: Instant) -> bool {
        let key = self.take_key(now);
        if self.is_interrupted || key.is_some() {
            if key != Some(Key::PasteStart) {
                self.input.clear();
            }
            if self.scripts.is_empty() {
                self.end_line(progress.verdict);
            } else {
                self.on_script_line(progress.verdict);
            }
            return !self.has_started_line;
        }
        if now >= until {
            self.state = State::Running(Progress {
                is_repeat: true,
                ..progress
            });
            return true;
        }
        self.state = State::Waiting { progress, until };
        false
    }

    /// Handles Ctrl-C: abandons the rest of the output.
    fn stop(&mut self) {
        self.output.set_overpainting(false);
        if self.frontend.is_terminal() {
            self.output.clear();
            self.output.push_lines(b"\n^C\n");
        }
        self.end_line(Verdict::Failed);
    }

    fn attach(&mut self, progress: Progress, terminal: Box<dyn Terminal>) {
        if self.frontend.is_terminal() {
            self.output.push_lines(b"connected; Ctrl-] leaves\n");
        }
        self.state = State::Attached { progress, terminal };
    }

    /// Relays keys to the attached program, and its output to the user. New output wakes the event loop, so no deadline
    /// is needed.
    fn relay(
        &mut self,
        progress: Progress,
        mut terminal: Box<dyn Terminal>,
        cx: &mut ContextOwner,
    ) -> bool {
        if let Some(size) = self.frontend.size() {
            terminal.set_size(size.columns, size.rows);
        }

        let waiting = self.input.front_slice();
        let keys = waiting
            .split(|key| *key == DETACH_KEY)
            .next()
            .unwrap_or_default();
        let is_detaching = keys.is_empty() && !waiting.is_empty();
        let exchanged = if is_detaching {
            None
        } else {
            terminal.exchange(cx, keys, self.output.space())
        };

        let Some(mut exchanged) = exchanged else {
            // The key that has ended the program is not part of the next line.
            let interrupt = keys.iter().rposition(|key| *key == CTRL_C);
            let consumed = interrupt.map_or(usize::from(is_detaching), |at| at + 1);
            self.input.skip(consumed);
            if self.frontend.is_terminal() {
                self.output.push_lines(b"\ndisconnected\n");
            }
            self.end_line(progress.verdict);
            return true;
        };

        if !self.frontend.is_terminal() {
            // Control bytes are reserved for the framed protocol.
            exchanged
                .output
                .retain(|byte| !byte.is_ascii_control() || b"\n\t".contains(byte));
        }
        self.output.push(&exchanged.output);
        self.input.skip(exchanged.consumed);
        self.state = State::Attached { progress, terminal };
        false
    }

    /// Returns the line that is about to run. Each line is returned only once.
    fn take_started_line(&mut self) -> Option<&str> {
        core::mem::take(&mut self.has_started_line).then_some(&self.line)
    }

    /// Handles a started command, which has produced either its report or a task.
    fn on_started(&mut self, mut execution: CommandExecution) {
        if let Some(terminal) = execution.terminal.take() {
            return self.attach(execution.progress, terminal);
        }
        if execution.is_exiting && !self.maybe_log_out() {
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
    fn poll_task(
        &mut self,
        mut execution: CommandExecution,
        mut task: Task,
        cx: &mut ContextOwner,
    ) -> bool {
        let context = execution.span.map(|open| open.context());
        cx.spans.set_current_context(context);
        task.set_stdin(self.stdin.clone());
        task.set_caller(self.caller.subject);
        let result = task.advance(cx, &mut self.report);
        cx.spans.set_current_context(None);

        let permit = execution.permit.take();
        let Some(result) = result else {
            if let Some(text) = task.take_progress(cx.now()) {
                self.show_progress(&text, cx);
            }
            self.state = State::Awaiting { execution, task };
            return false;
        };

        if let Err(failure) = result {
            cx.on_request_failed(self.caller.subject, &failure);
            // A task that fails on its first poll counts as never started.
            if let Some(permit) = permit {
                audit_failure(cx, &permit, &failure);
            }
            // A task that has reported its own error may have added details.
            if self.report.error() != Some(failure.text.as_str()) {
                self.report.fail(format_args!("{}", failure.text));
            }
            execution.on_failure = failure.verdict;
        }
        execution.end_span(cx, self.report.error());

        let has_succeeded = self.report.error().is_none() && self.internal_request.is_none();
        if let (&TaskPurpose::Power(action), true) = (&task.purpose, has_succeeded) {
            execution.deferred = Some(Box::new(move |cx| cx.request_power_action(action)));
        }
        match task.purpose {
            TaskPurpose::Run { is_quiet } if has_succeeded => {
                self.begin_script(execution, is_quiet)
            }
            TaskPurpose::Edit(path) if has_succeeded => self.begin_edit(execution, &path),
            _ => {
                if self.report.error().is_none()
                    && let Ok(line) = ParsedLine::parse(&self.line, &mut self.scratch)
                    && let Some(command) = line.commands().nth(execution.progress.command)
                {
                    filter::apply(command.filters, &mut self.report);
                }
                self.start_printing(execution);
            }
        }
        true
    }

    /// Resets the session after its console disconnects, so that the next console starts afresh.
    pub(crate) fn disconnect(&mut self) {
        if let State::Disconnected = self.state {
            return;
        }
        self.state = State::Disconnected;
        self.maybe_log_out();
        self.scripts.clear();
        self.width = None;
        self.frontend.drop_pasted();
        self.internal_request = None;
        self.edit = None;
        self.next_key = None;
        self.input.clear();
        self.has_more_input = false;
        self.output.set_overpainting(false);
        self.output.clear();
    }
}

const CURSOR_HOME: &[u8] = b"\x1b[H";
const ERASE_BELOW: &[u8] = b"\x1b[J";
