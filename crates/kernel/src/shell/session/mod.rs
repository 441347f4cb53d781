//! A shell session: one console, one line at a time, one answer at a time.
//!
//! Limits: `SESSION_INPUT_BYTES` typed ahead, `SESSION_OUTPUT_BYTES` not yet taken.
//! Invariants: nothing here waits; what the console does not take stays in `output`,
//! and a report is rendered only as fast as that empties.

mod aside;
mod asking;
mod attached;
mod complete;
mod editing;
mod framed;
mod front;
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
use crate::subsystem::{Last, Lender, Task, Terminal};
use alloc::boxed::Box;
use alloc::vec::Vec;
use aside::{Aside, FileNames};
use editing::Edit;
use front::{CLEAR_SCREEN, Front};
use notices::{NOTICE_BYTES_MAX, News};
use output::Output;
use rayos_base::asker::Asker;
use rayos_base::console::Console;
use rayos_base::fixed::{Queue, Text};
use rayos_base::limits::{LINE_MAX, SESSION_INPUT_BYTES, SESSION_OUTPUT_BYTES};
use rayos_base::metric::Usage;
use rayos_base::report::Report;
use rayos_base::subject::Subject;
use rayos_base::time::{Duration, Instant};
use rayos_base::verdict::Verdict;
use rayos_editor::filter::Form;
use rayos_editor::keys::Key;
use rayos_editor::line::Size;
use rayos_editor::pager::Pager;
use rayos_editor::parse::Scratch;
use rayos_editor::render::{Face, Rendering};
use run::{Asking, Ran};
use script::Script;

const CTRL_C: u8 = 0x03;
/// A report is rendered in pieces of so many bytes.
const CHUNK: usize = 256;
/// Kept free for prompts and frames while a report is printed.
const OUTPUT_RESERVE: usize = 2 * LINE_MAX;
const _: () = assert!(SESSION_OUTPUT_BYTES >= 2 * (Output::worst_case(CHUNK) + OUTPUT_RESERVE));
const _: () = assert!(SESSION_OUTPUT_BYTES >= 2 * NOTICE_BYTES_MAX);
/// What a session does in one tick at most, so that no session holds up the loop.
const STEPS_A_TICK: usize = 32;
/// How long what follows an answer waits for the console to take it.
const DRAIN_LIMIT: Duration = Duration::from_secs(2);
/// How often it looks whether the console has.
const DRAIN_POLL: Duration = Duration::from_micros(500);

enum State {
    /// The console has not been seen yet.
    Away,
    /// A line is being typed or received.
    Editing,
    /// A command of the line is to run.
    Running(Progress),
    /// The answer is what comes of a task.
    Awaiting {
        progress: Progress,
        ran: Ran,
        task: Task,
    },
    Printing {
        progress: Progress,
        ran: Ran,
    },
    /// A person reads an answer that is longer than the screen.
    Paging {
        progress: Progress,
        ran: Ran,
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
    Waiting {
        progress: Progress,
        until: Instant,
    },
    /// The answer goes out; then the last thing is done.
    Leaving {
        last: Last,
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
    is_again: bool,
}

pub struct Session {
    mode: ShellMode,
    front: Front,
    state: State,
    /// Typed ahead.
    input: Box<Queue<u8, SESSION_INPUT_BYTES>>,
    /// The console had more than `input` had room for.
    has_more_input: bool,
    /// The line that runs.
    line: Box<Text<LINE_MAX>>,
    scratch: Box<Scratch>,
    report: Box<Report>,
    /// How far the report has been rendered.
    rendering: Rendering,
    output: Output,
    /// Long answers are shown page by page.
    is_paging: bool,
    news: News,
    /// Ctrl-C was received while a line ran.
    is_interrupted: bool,
    /// A line begins to run, and nobody has asked for it yet.
    has_begun: bool,
    /// Scripts that run, each within the one before it.
    scripts: Vec<Script>,
    /// What it asks for meanwhile, without an answer that is printed.
    aside: Option<Aside>,
    files: FileNames,
    /// A key to take before those that wait.
    next_key: Option<u8>,
    edit: Option<Box<Edit>>,
    /// Whose commands these are.
    asker: Asker,
    /// Says in which way a command failed; hosts of a console know only that it did.
    is_for_requests: bool,
    remote: Option<Box<remote::Remote>>,
}

impl Session {
    pub fn new(mode: ShellMode) -> Self {
        Self {
            mode,
            front: Front::new(mode),
            state: State::Away,
            input: Box::default(),
            has_more_input: false,
            line: Box::default(),
            scratch: Box::default(),
            report: rayos_editor::select::report(),
            rendering: Rendering::new(Face::Json),
            output: Output::new(mode == ShellMode::Interactive),
            is_paging: true,
            news: News::new(),
            is_interrupted: false,
            has_begun: false,
            scripts: Vec::new(),
            aside: None,
            files: FileNames::default(),
            next_key: None,
            edit: None,
            asker: Asker::new(Subject::KERNEL),
            is_for_requests: false,
            remote: None,
        }
    }

    /// A session that runs commands of requests, whose senders may do less than a person
    /// at the machine, and want to know in which way a command failed.
    pub fn for_requests() -> Self {
        Self {
            is_for_requests: true,
            asker: Asker::looking(Subject::Visitor),
            ..Self::new(ShellMode::FramedJson)
        }
    }

    /// Whose commands the next lines are.
    pub const fn set_asker(&mut self, asker: Asker) {
        self.asker = asker;
    }

    pub const fn mode(&self) -> ShellMode {
        self.mode
    }

    /// Has it ever waited for a line?
    pub const fn has_been_ready(&self) -> bool {
        !matches!(self.state, State::Away)
    }

    /// Can its next step run a command? One that waits for a line cannot.
    pub fn may_run(&self) -> bool {
        match self.state {
            State::Away | State::Ended => false,
            State::Editing => self.has_input(),
            _ => true,
        }
    }

    /// Has it nothing to run and nothing to print?
    pub fn is_quiet(&self) -> bool {
        !self.may_run() && self.output.is_empty()
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        visit(&self.output.usage());
        let waiting = SESSION_INPUT_BYTES - self.input.space();
        visit(&usage!(SESSION_INPUT_BYTES, used: waiting).ring());
        self.report.usages().iter().for_each(&mut *visit);
        self.front.visit_usages(visit);
    }

    /// Takes what the console has received, as far as there is room for it.
    pub fn receive(&mut self, console: &mut dyn Console) {
        if let (Some(columns), Some(rows)) = (console.columns(), console.rows()) {
            self.front.set_size(Size { columns, rows });
        }
        let mut bytes = [0; 64];
        loop {
            self.has_more_input = self.input.space() == 0;
            if self.has_more_input {
                return;
            }
            let room = self.input.space().min(bytes.len());
            let count = console.read(&mut bytes[..room]);
            self.input.push_some(&bytes[..count]);
            self.watch_for_interrupt(&bytes[..count]);
            if count < room {
                return;
            }
        }
    }

    /// A Ctrl-C ends what runs, and what was typed before it is void.
    fn watch_for_interrupt(&mut self, received: &[u8]) {
        let is_typing = match self.state {
            State::Away | State::Editing | State::Attached { .. } => true,
            _ => self.edit.is_some(),
        };
        let Some(at) = received.iter().rposition(|byte| *byte == CTRL_C) else {
            return;
        };
        self.front.drop_pasted();
        if !is_typing {
            self.input.clear();
            self.input.push_some(&received[at + 1..]);
            self.is_interrupted = true;
        }
    }

    /// Gives the console what it takes; answers with what is to be done behind an answer that
    /// has gone out.
    pub fn send(&mut self, now: Instant, console: &mut dyn Console) -> Option<Last> {
        self.output.send(console);
        let State::Leaving { deadline, .. } = self.state else {
            return None;
        };
        let is_out = self.output.is_empty() && console.is_drained();
        if !is_out && now < deadline {
            return None;
        }
        let State::Leaving { last, .. } = core::mem::replace(&mut self.state, State::Editing)
        else {
            return None;
        };
        self.become_editing();
        Some(last)
    }

    /// Goes on with its line as far as one tick allows.
    pub fn step(&mut self, around: &mut Lender) {
        let now = around.now();
        // The line that is about to run is to be seen first.
        if self.has_begun {
            return;
        }
        for _ in 0..STEPS_A_TICK {
            if !self.maybe_step(now, around) {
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
            State::Away | State::Ended => None,
            State::Editing if !self.has_input() => self.front.next_deadline(),
            State::Editing => self.has_room_for_byte().then_some(now),
            State::Running(_) => Some(now),
            State::Printing { .. } => self.has_room_to_print().then_some(now),
            State::Paging { pager, .. } if pager.is_drawing() => {
                self.has_room_to_page().then_some(now)
            }
            State::Paging { .. } => self.front.next_deadline(),
            State::Waiting { until, .. } => {
                let silence = self.front.next_deadline().unwrap_or(*until);
                Some(silence.min(*until))
            }
            State::EditingText => self.next_edit_deadline(now),
            State::Attached { .. } => (!self.input.is_empty()).then_some(now),
            State::Awaiting { .. } if self.is_interrupted => Some(now),
            State::Awaiting { task, .. } => {
                let given_up = match self.aside {
                    Some(Aside::Names(until)) => Some(until),
                    _ => None,
                };
                task.next_deadline(now).into_iter().chain(given_up).min()
            }
            State::Leaving { deadline, .. } => Some((*deadline).min(now + DRAIN_POLL)),
        }
    }

    /// Does one thing; says whether there may be more to do now.
    fn maybe_step(&mut self, now: Instant, around: &mut Lender) -> bool {
        // By far the most frequent one, in which nothing has to be moved.
        if let State::Editing = self.state {
            self.maybe_show_news(around);
            return self.take_input(now, around);
        }
        match core::mem::replace(&mut self.state, State::Editing) {
            State::Editing => {}
            State::Away => {
                if self.front.is_person() && self.is_interactive() {
                    notices::greet(around.boot(), &mut self.output);
                }
                self.become_editing();
                // The prompt goes out before anything else is done.
                return false;
            }
            State::Running(progress) => {
                self.run(progress, around);
                // A line of a script waits for the next tick, as one that was typed.
                return !self.has_begun;
            }
            State::Printing { progress, ran } => return self.print(now, progress, ran),
            State::Paging {
                progress,
                ran,
                pager,
            } => return self.page(now, progress, ran, pager),
            State::Waiting { progress, until } => return self.wait(now, progress, until),
            State::EditingText => return self.edit_text(now, around),
            State::Attached { progress, terminal } => {
                return self.talk(progress, terminal, around);
            }
            State::Awaiting { .. } if self.maybe_give_names_up(now) => {}
            State::Awaiting { mut ran, .. } if self.is_interrupted => {
                ran.end_span(around, Some("interrupted"));
                self.stop();
            }
            State::Awaiting {
                progress,
                ran,
                task,
            } => return self.go_on(progress, ran, task, around),
            leaving @ (State::Leaving { .. } | State::Ended) => {
                self.state = leaving;
                return false;
            }
        }
        true
    }

    fn run(&mut self, progress: Progress, around: &mut Lender) {
        if self.is_interrupted {
            return self.stop();
        }
        let asking = Asking {
            line: &self.line,
            command: progress.command,
            history: self.front.history(),
            is_person: self.front.is_person(),
            has_screen: self.front.size().is_some(),
            scripts: self.scripts_running(),
            asker: self.asker,
        };
        match asking.run(&mut self.scratch, around, &mut self.report) {
            Some(ran) => self.on_ran(progress, ran),
            None if self.scripts.is_empty() => self.end_line(progress.verdict),
            None => self.on_script_line(progress.verdict),
        }
    }

    /// How many scripts run, where any may.
    fn scripts_running(&self) -> Option<usize> {
        (!self.is_for_requests).then_some(self.scripts.len())
    }

    fn become_printing(&mut self, progress: Progress, ran: Ran) {
        if let Some(aside) = self.aside.take() {
            return self.on_aside(aside);
        }
        let columns = self.front.size().map(|size| size.columns);
        let face = match (ran.form, self.mode) {
            (Some(Form::Json), _) | (None, ShellMode::FramedJson) => Face::Json,
            _ => Face::Text { columns },
        };
        self.fail_if_cut();
        if face != Face::Json && self.maybe_divert_error(progress, &ran) {
            return;
        }
        if let Some(pager) = self.pager_for(face, &ran) {
            self.state = State::Paging {
                progress,
                ran,
                pager,
            };
            return;
        }
        self.rendering = Rendering::new(face);
        if ran.watch.is_some() {
            self.output.set_overpainting(true);
            self.output.push(if progress.is_again {
                HOME
            } else {
                CLEAR_SCREEN
            });
        }
        self.state = State::Printing { progress, ran };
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
            return !self.has_begun;
        }
        if now >= until {
            self.state = State::Running(Progress {
                is_again: true,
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
        if self.front.is_person() {
            self.output.clear();
            self.output.push_lines(b"\n^C\n");
        }
        self.end_line(Verdict::Failed);
    }
}

const HOME: &[u8] = b"\x1b[H";
const ERASE_BELOW: &[u8] = b"\x1b[J";
