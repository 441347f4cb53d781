//! A shell session: one console, one line at a time, one answer at a time.
//!
//! Limits: `SESSION_INPUT_BYTES` typed ahead, `SESSION_OUTPUT_BYTES` not yet taken.
//! Invariants: nothing here waits; what the console does not take stays in `output`,
//! and a report is rendered only as fast as that empties.

mod attached;
mod awaiting;
mod complete;
mod editing;
mod framed;
mod frontend;
mod internal_request;
mod notices;
mod output;
mod paging;
mod printing;
mod remote;
mod run;
mod script;
mod typing;

pub use remote::RemoteSession;

use crate::config::ShellMode;
use crate::subsystem::{ContextOwner, DeferredAction, Task, Terminal};
use alloc::boxed::Box;
use alloc::vec::Vec;
use editing::EditSession;
use frontend::{CLEAR_SCREEN, ShellFrontend};
use internal_request::{FileNameCache, InternalRequest};
use notices::{LogNotices, NOTICE_BYTES_MAX};
use output::SessionOutput;
use rayos_base::caller::Caller;
use rayos_base::console::Console;
use rayos_base::fixed::{Queue, Text};
use rayos_base::limits::{LINE_MAX, SESSION_INPUT_BYTES, SESSION_OUTPUT_BYTES};
use rayos_base::metric::Usage;
use rayos_base::report::Report;
use rayos_base::subject::Subject;
use rayos_base::time::{Duration, Instant};
use rayos_base::verdict::Verdict;
use rayos_editor::filter::OutputFormat;
use rayos_editor::keys::Key;
use rayos_editor::line::TerminalSize;
use rayos_editor::pager::Pager;
use rayos_editor::parse::TokenBuffer;
use rayos_editor::render::{RenderMode, ReportRenderer};
use run::{CommandExecution, CommandInvocation};
use script::Script;

const CTRL_C: u8 = 0x03;
/// A report is rendered in pieces of so many bytes.
const CHUNK: usize = 256;
/// Kept free for prompts and frames while a report is printed.
const OUTPUT_RESERVE: usize = 2 * LINE_MAX;
const _: () =
    assert!(SESSION_OUTPUT_BYTES >= 2 * (SessionOutput::worst_case(CHUNK) + OUTPUT_RESERVE));
const _: () = assert!(SESSION_OUTPUT_BYTES >= 2 * NOTICE_BYTES_MAX);
/// What a session does in one tick at most, so that no session holds up the loop.
const STEPS_PER_TICK: usize = 32;
/// How long what follows an answer waits for the console to take it.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// How often it looks whether the console has.
const DRAIN_POLL: Duration = Duration::from_micros(500);

enum State {
    /// The console has not been seen yet.
    Disconnected,
    /// A line is being typed or received.
    Editing,
    /// A command of the line is to run.
    Running(Progress),
    /// The answer is what comes of a task.
    Awaiting {
        progress: Progress,
        execution: CommandExecution,
        task: Task,
    },
    Printing {
        progress: Progress,
        execution: CommandExecution,
    },
    /// A person reads an answer that is longer than the screen.
    Paging {
        progress: Progress,
        execution: CommandExecution,
        pager: Box<Pager>,
    },
    /// A person edits a file.
    EditingText,
    /// A person speaks with somebody else.
    Attached {
        progress: Progress,
        terminal: Box<dyn Terminal>,
    },
    /// A watched command waits for its next turn.
    Waiting { progress: Progress, until: Instant },
    /// The answer goes out; then the last thing is done.
    Draining {
        deferred: DeferredAction,
        deadline: Instant,
    },
    /// A remote session is over.
    Ended,
}

/// How far a line has been run.
#[derive(Clone, Copy, Default)]
struct Progress {
    command: usize,
    verdict: Verdict,
    /// The command is watched and has been shown before.
    is_repeat: bool,
}

pub struct ShellSession {
    mode: ShellMode,
    frontend: ShellFrontend,
    state: State,
    /// Typed ahead.
    input: Box<Queue<u8, SESSION_INPUT_BYTES>>,
    /// The console had more than `input` had room for.
    has_more_input: bool,
    /// The line that runs.
    line: Box<Text<LINE_MAX>>,
    scratch: Box<TokenBuffer>,
    report: Box<Report>,
    /// How far the report has been rendered.
    renderer: ReportRenderer,
    output: SessionOutput,
    /// Long answers are shown page by page.
    is_paging: bool,
    notices: LogNotices,
    /// Ctrl-C was received while a line ran.
    is_interrupted: bool,
    /// A line begins to run, and nobody has asked for it yet.
    has_started_line: bool,
    /// Scripts that run, each within the one before it.
    scripts: Vec<Script>,
    /// What it asks for meanwhile, without an answer that is printed.
    internal_request: Option<InternalRequest>,
    files: FileNameCache,
    /// A key to take before those that wait.
    next_key: Option<u8>,
    edit: Option<Box<EditSession>>,
    /// Whose commands these are.
    caller: Caller,
    /// Says in which way a command failed; hosts of a console know only that it did.
    is_for_requests: bool,
    remote: Option<Box<remote::Remote>>,
}

impl ShellSession {
    pub fn new(mode: ShellMode) -> Self {
        Self {
            mode,
            frontend: ShellFrontend::new(mode),
            state: State::Disconnected,
            input: Box::default(),
            has_more_input: false,
            line: Box::default(),
            scratch: Box::default(),
            report: rayos_editor::select::report(),
            renderer: ReportRenderer::new(RenderMode::Json),
            output: SessionOutput::new(mode == ShellMode::Interactive),
            is_paging: true,
            notices: LogNotices::new(),
            is_interrupted: false,
            has_started_line: false,
            scripts: Vec::new(),
            internal_request: None,
            files: FileNameCache::default(),
            next_key: None,
            edit: None,
            caller: Caller::new(Subject::KERNEL),
            is_for_requests: false,
            remote: None,
        }
    }

    /// A session that runs commands of requests, whose senders may do less than a person
    /// at the machine, and want to know in which way a command failed.
    pub fn for_requests() -> Self {
        Self {
            is_for_requests: true,
            caller: Caller::read_only(Subject::Anonymous),
            ..Self::new(ShellMode::FramedJson)
        }
    }

    /// Whose commands the next lines are.
    pub const fn set_caller(&mut self, caller: Caller) {
        self.caller = caller;
    }

    pub const fn mode(&self) -> ShellMode {
        self.mode
    }

    /// Has it ever waited for a line?
    pub const fn has_been_ready(&self) -> bool {
        !matches!(self.state, State::Disconnected)
    }

    /// Can its next step run a command? One that waits for a line cannot.
    pub fn may_run(&self) -> bool {
        match self.state {
            State::Disconnected | State::Ended => false,
            State::Editing => self.has_input(),
            _ => true,
        }
    }

    /// Has it nothing to run and nothing to print?
    pub fn is_idle(&self) -> bool {
        !self.may_run() && self.output.is_empty()
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        visit(&self.output.usage());
        let waiting = SESSION_INPUT_BYTES - self.input.space();
        visit(&usage!(SESSION_INPUT_BYTES, used: waiting).ring());
        self.report.usages().iter().for_each(&mut *visit);
        self.frontend.visit_usages(visit);
    }

    /// Takes what the console has received, as far as there is room for it.
    pub fn receive(&mut self, console: &mut dyn Console) {
        if let (Some(columns), Some(rows)) = (console.columns(), console.rows()) {
            self.frontend.set_size(TerminalSize { columns, rows });
        }
        let mut bytes = [0; 64];
        loop {
            self.has_more_input = self.input.space() == 0;
            if self.has_more_input {
                return;
            }
            let space = self.input.space().min(bytes.len());
            let count = console.read(&mut bytes[..space]);
            self.input.push_some(&bytes[..count]);
            self.watch_for_interrupt(&bytes[..count]);
            if count < space {
                return;
            }
        }
    }

    /// A Ctrl-C ends what runs, and what was typed before it is void.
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
            self.input.push_some(&received[at + 1..]);
            self.is_interrupted = true;
        }
    }

    /// Gives the console what it takes; answers with what is to be done behind an answer that
    /// has gone out.
    pub fn send(&mut self, now: Instant, console: &mut dyn Console) -> Option<DeferredAction> {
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

    /// Goes on with its line as far as one tick allows.
    pub fn step(&mut self, cx: &mut ContextOwner) {
        let now = cx.now();
        // The line that is about to run is to be seen first.
        if self.has_started_line {
            return;
        }
        for _ in 0..STEPS_PER_TICK {
            if !self.maybe_step(now, cx) {
                return;
            }
        }
    }

    /// When it wants the next tick though nothing arrives; `now` for at once.
    pub fn next_deadline(&self, now: Instant) -> Option<Instant> {
        if self.has_more_input && self.input.space() > 0 {
            return Some(now);
        }
        match &self.state {
            State::Disconnected | State::Ended => None,
            State::Editing if !self.has_input() => self.frontend.next_deadline(),
            State::Editing => self.has_space_for_byte().then_some(now),
            State::Running(_) => Some(now),
            State::Printing { .. } => self.has_space_to_print().then_some(now),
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
                    .min()
            }
            State::Draining { deadline, .. } => Some((*deadline).min(now + DRAIN_POLL)),
        }
    }

    /// Does one thing; says whether there may be more to do now.
    fn maybe_step(&mut self, now: Instant, cx: &mut ContextOwner) -> bool {
        // By far the most frequent one, in which nothing has to be moved.
        if let State::Editing = self.state {
            self.maybe_show_notices(cx);
            return self.take_input(now, cx);
        }
        match core::mem::replace(&mut self.state, State::Editing) {
            State::Editing => {}
            State::Disconnected => {
                if self.frontend.is_terminal() && self.is_interactive() {
                    notices::greet(cx.boot(), &mut self.output);
                }
                self.start_editing();
                // The prompt goes out before anything else is done.
                return false;
            }
            State::Running(progress) => {
                self.run(progress, cx);
                // A line of a script waits for the next tick, as one that was typed.
                return !self.has_started_line;
            }
            State::Printing {
                progress,
                execution,
            } => return self.print(now, progress, execution),
            State::Paging {
                progress,
                execution,
                pager,
            } => return self.page(now, progress, execution, pager),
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
            State::Awaiting {
                progress,
                execution,
                task,
            } => return self.poll_task(progress, execution, task, cx),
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
            script_depth: self.script_depth(),
            caller: self.caller,
        };
        match invocation.run(&mut self.scratch, cx, &mut self.report) {
            Some(execution) => self.on_started(progress, execution),
            None if self.scripts.is_empty() => self.end_line(progress.verdict),
            None => self.on_script_line(progress.verdict),
        }
    }

    /// How many scripts run, where any may.
    fn script_depth(&self) -> Option<usize> {
        (!self.is_for_requests).then_some(self.scripts.len())
    }

    fn start_printing(&mut self, progress: Progress, execution: CommandExecution) {
        if let Some(internal_request) = self.internal_request.take() {
            return self.on_internal_response(internal_request);
        }
        let columns = self.frontend.size().map(|size| size.columns);
        let mode = match (execution.format, self.mode) {
            (Some(OutputFormat::Json), _) | (None, ShellMode::FramedJson) => RenderMode::Json,
            _ => RenderMode::Text { columns },
        };
        self.fail_if_truncated();
        if mode != RenderMode::Json && self.maybe_divert_error(progress, &execution) {
            return;
        }
        if let Some(pager) = self.pager_for(mode, &execution) {
            self.state = State::Paging {
                progress,
                execution,
                pager,
            };
            return;
        }
        self.renderer = ReportRenderer::new(mode);
        if execution.watch.is_some() {
            self.output.set_overpainting(true);
            self.output.push(if progress.is_repeat {
                CURSOR_HOME
            } else {
                CLEAR_SCREEN
            });
        }
        self.state = State::Printing {
            progress,
            execution,
        };
    }

    /// A watched command is shown again when it is time, until any key.
    fn wait(&mut self, now: Instant, progress: Progress, until: Instant) -> bool {
        let key = self.take_key(now);
        if self.is_interrupted || key.is_some() {
            if key != Some(Key::PasteStart) {
                self.input.clear();
            }
            match self.scripts.is_empty() {
                true => self.end_line(progress.verdict),
                false => self.on_script_line(progress.verdict),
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

    /// Ctrl-C: what has not been shown is not going to be.
    fn stop(&mut self) {
        self.output.set_overpainting(false);
        if self.frontend.is_terminal() {
            self.output.clear();
            self.output.push_lines(b"\n^C\n");
        }
        self.end_line(Verdict::Failed);
    }
}

const CURSOR_HOME: &[u8] = b"\x1b[H";
const ERASE_BELOW: &[u8] = b"\x1b[J";
