//! Asynchronous tasks: command handlers, and background work of subsystems.
//!
//! A task is polled only after it has been woken. During a poll, the session lends it the kernel context and the
//! report; between polls it holds no kernel state.
//!
//! Limits: one task per session, each with a timeout.
//!
//! Limits: callers must bound the number of their background tasks, whose reports are discarded.

use super::context::KernelContext;
use super::{Call, CommandResult, CommandSlot, HandlerFn, SharedPipe};
use alloc::boxed::Box;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::task::Wake;
use alloc::vec::Vec;
use core::cell::{Cell, RefCell};
use core::fmt;
use core::ops::{Deref, DerefMut};
use core::sync::atomic::AtomicBool;
use core::sync::atomic::Ordering::Relaxed;
use core::task::{Context, Poll};
use rayos_base::failure::Failure;
use rayos_base::machine::PowerAction;
use rayos_base::oneshot::{Receiver, Sender, channel};
use rayos_base::pause::PauseCursor;
use rayos_base::report::Report;
use rayos_base::subject::Subject;
use rayos_base::task::{self, LocalBoxFuture};
use rayos_base::time::{Duration, Instant};

/// How long a command waits for a disk or an address that is not ready yet.
const READY_TIMEOUT: Duration = Duration::from_secs(10);
/// The shortest time between two lines of progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// The result of a handler, which determines what the session does next.
pub enum CommandOutcome {
    /// The command has finished, and the report is its output.
    Done,
    /// The command continues as a task.
    Wait(Task),
    /// The session sends the report and then runs this action. Used for actions after which no output is possible, such
    /// as a reboot.
    AfterOutput(DeferredAction),
    /// Attaches the user's terminal to another program.
    Attach(Box<dyn Terminal>),
}

/// A program attached to a user's terminal.
pub trait Terminal {
    /// Passes input to the program and returns up to `output_max` bytes of its output. Returns `None` if the program
    /// has ended.
    fn exchange(
        &mut self,
        cx: &mut KernelContext,
        keys: &[u8],
        output_max: usize,
    ) -> Option<TerminalOutput>;

    /// Precedes each `exchange` if the size of the user's terminal is known.
    fn set_size(&mut self, _columns: u16, _rows: u16) {}
}

pub struct TerminalOutput {
    /// Number of input bytes consumed.
    pub consumed: usize,
    pub output: Vec<u8>,
}

pub type DeferredAction = Box<dyn FnOnce(&mut KernelContext)>;

/// A command's handler together with its arguments.
type DeferredHandler = Box<dyn FnOnce(&mut KernelContext, &mut Report) -> CommandResult>;

/// How the output of a task is used.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TaskPurpose {
    Show,
    /// The lines are run as a script. A quiet one goes on after errors, and ends without a summary.
    Run {
        is_quiet: bool,
    },
    /// The output is the text of this file, to be opened in the editor.
    Edit(Box<str>),
    /// The output is shown, and then the power action is performed.
    Power(PowerAction),
}

/// A running asynchronous handler.
pub struct Task {
    pub purpose: TaskPurpose,
    /// Set if the task counts towards a user's share.
    pub(crate) slot: Option<CommandSlot>,
    timeout: Duration,
    /// When the task times out. This is set on the first poll.
    deadline: Option<Instant>,
    pause_cursor: PauseCursor,
    shared: Rc<Shared>,
    wake_flag: Arc<WakeFlag>,
    work: LocalBoxFuture<'static, Result<(), Failure>>,
    /// Runs once `work` has succeeded.
    handler: Option<DeferredHandler>,
}

/// A task's handle to the kernel context and the report, which are lent to the task during each poll.
#[derive(Clone)]
pub struct TaskContext(Rc<Shared>);

struct Shared {
    lent: RefCell<(ContextOwner, Box<Report>)>,
    /// If set, the task is polled on every tick until this time.
    polls_until: Cell<Option<Instant>>,
    stdin: Cell<Option<SharedPipe>>,
    caller: Cell<Subject>,
    progress: ProgressLine,
}

/// What a task is waiting for. Other tasks that work for it may set it too.
#[derive(Clone, Default)]
pub(crate) struct ProgressLine(Rc<RefCell<ProgressText>>);

#[derive(Default)]
struct ProgressText {
    text: String,
    /// When to show it, unless it has been shown.
    due: Option<Instant>,
}

impl ProgressLine {
    pub(crate) fn set(&self, now: Instant, text: String) {
        let mut progress = self.0.borrow_mut();
        if progress.text != text {
            progress.text = text;
            progress.due.get_or_insert(now + PROGRESS_INTERVAL);
        }
    }
}

/// A task that belongs to no session.
pub(super) struct BackgroundTask {
    task: Task,
    reply: Rc<dyn TaskReply>,
}

/// The sender of a background task's result, without the type of its value. The task itself sends the value.
trait TaskReply {
    fn is_cancelled(&self) -> bool;
    fn fail(&self, failure: Failure);
}

impl<T> TaskReply for Sender<Result<T, Failure>> {
    fn is_cancelled(&self) -> bool {
        self.is_closed()
    }

    fn fail(&self, failure: Failure) {
        self.send_replace(Err(failure));
    }
}

impl BackgroundTask {
    fn new<T: 'static, W>(
        timeout: Duration,
        progress: ProgressLine,
        work: W,
        sender: Sender<Result<T, Failure>>,
    ) -> Self
    where
        W: AsyncFnOnce(TaskContext) -> Result<T, Failure> + 'static,
    {
        let sender = Rc::new(sender);
        let reply = sender.clone();
        let deliver = move |value: T| sender.send_replace(Ok(value));
        let task = Task::with_progress(timeout, TaskPurpose::Show, progress, work, deliver);
        Self { task, reply }
    }
}

struct WakeFlag(AtomicBool);

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Relaxed);
    }
}

impl CommandOutcome {
    /// Continues the command as a task. Time spent in `TaskContext::wait_until` does not count towards `timeout`.
    pub fn wait<W>(timeout: Duration, work: W) -> Self
    where
        W: AsyncFnOnce(TaskContext) -> Result<(), Failure> + 'static,
    {
        Self::Wait(Task::new(timeout, TaskPurpose::Show, work))
    }

    /// Like `wait`, and passes `call` to `handler` if `work` succeeds. The handler must return `Done` or `Wait`.
    pub(crate) fn wait_before<W>(
        call: &Call,
        handler: HandlerFn,
        timeout: Duration,
        work: W,
    ) -> Self
    where
        W: AsyncFnOnce(TaskContext) -> Result<(), Failure> + 'static,
    {
        let Call {
            command,
            action,
            subject,
            ..
        } = *call;
        let words = Vec::from_iter(call.arguments.iter().copied().map(String::from));

        let mut task = Task::new(timeout, TaskPurpose::Show, work);
        task.handler = Some(Box::new(move |cx, report| {
            let arguments = Vec::from_iter(words.iter().map(String::as_str));
            let call = Call {
                command,
                action,
                arguments: &arguments,
                subject,
            };
            handler(&call, cx, report)
        }));
        Self::Wait(task)
    }
}

impl Task {
    pub fn new<W>(timeout: Duration, purpose: TaskPurpose, work: W) -> Self
    where
        W: AsyncFnOnce(TaskContext) -> Result<(), Failure> + 'static,
    {
        Self::with_progress(timeout, purpose, ProgressLine::default(), work, drop)
    }

    /// `deliver` gets the value of `work`.
    fn with_progress<T, W>(
        timeout: Duration,
        purpose: TaskPurpose,
        progress: ProgressLine,
        work: W,
        deliver: impl FnOnce(T) + 'static,
    ) -> Self
    where
        W: AsyncFnOnce(TaskContext) -> Result<T, Failure> + 'static,
    {
        let shared = Rc::new(Shared {
            lent: RefCell::new((ContextOwner(None), Box::new(Report::placeholder()))),
            polls_until: Cell::new(None),
            stdin: Cell::new(None),
            caller: Cell::new(Subject::KERNEL),
            progress,
        });
        let cx = TaskContext(shared.clone());
        Self {
            purpose,
            slot: None,
            timeout,
            deadline: None,
            pause_cursor: PauseCursor::default(),
            shared,
            wake_flag: Arc::new(WakeFlag(AtomicBool::new(true))),
            work: Box::pin(async move { work(cx).await.map(deliver) }),
            handler: None,
        }
    }

    /// Gives the task the input of its SSH session, or the body of its HTTP request.
    pub fn set_stdin(&self, stdin: Option<SharedPipe>) {
        self.shared.stdin.set(stdin);
    }

    pub fn set_caller(&self, caller: Subject) {
        self.shared.caller.set(caller);
    }

    /// Polls the task if it was woken; returns the result once it has finished or timed out.
    pub fn advance(
        &mut self,
        cx: &mut ContextOwner,
        report: &mut Box<Report>,
    ) -> Option<Result<(), Failure>> {
        let now = cx.now();
        if let Some(pause) = cx.pauses.pause_since(now, &mut self.pause_cursor) {
            self.deadline
                .iter_mut()
                .for_each(|it| pause.extend_deadline(it));
        }
        let polls_until = self.shared.polls_until.get();
        let deadline = match polls_until {
            Some(_) => *self.deadline.insert(now + self.timeout),
            None => *self.deadline.get_or_insert(now + self.timeout),
        };

        if self.wake_flag.0.swap(false, Relaxed) || polls_until.is_some() {
            cx.user_commands.current.clone_from(&self.slot);
            self.swap(cx, report);
            let waker = self.wake_flag.clone().into();
            let polled = self.work.as_mut().poll(&mut Context::from_waker(&waker));
            self.swap(cx, report);
            cx.user_commands.current = None;
            if let Poll::Ready(result) = polled {
                return match self.handler.take() {
                    Some(handler) if result.is_ok() => self.continue_with(handler, cx, report),
                    _ => Some(result),
                };
            }
        }

        let timeout = self.timeout;
        let failure = || Failure::new(format_args!("timed out after {timeout}; try again"));
        (now >= deadline).then(|| Err(failure()))
    }

    /// Runs `handler`. If that starts a task, the new task takes the place of this one.
    fn continue_with(
        &mut self,
        handler: DeferredHandler,
        cx: &mut ContextOwner,
        report: &mut Box<Report>,
    ) -> Option<Result<(), Failure>> {
        let mut next = match handler(cx, report) {
            Ok(CommandOutcome::Wait(next)) => next,
            outcome => return Some(outcome.map(drop)),
        };

        next.slot = self.slot.take();
        next.set_stdin(self.shared.stdin.take());
        next.set_caller(self.shared.caller.get());
        *self = next;
        self.advance(cx, report)
    }

    pub(crate) fn progress_deadline(&self) -> Option<Instant> {
        self.shared.progress.0.borrow().due
    }

    /// Returns the latest line of progress once, when it is due.
    pub(crate) fn take_progress(&self, now: Instant) -> Option<String> {
        let mut progress = self.shared.progress.0.borrow_mut();
        progress.due.take_if(|due| *due <= now)?;
        Some(progress.text.clone())
    }

    /// Moves the context and the report into the task, or back out.
    fn swap(&self, cx: &mut ContextOwner, report: &mut Box<Report>) {
        let lent = &mut *self.shared.lent.borrow_mut();
        core::mem::swap(&mut lent.0, cx);
        core::mem::swap(&mut lent.1, report);
    }

    /// When the task must next be advanced.
    pub fn next_deadline(&self, now: Instant) -> Option<Instant> {
        if self.wake_flag.0.load(Relaxed) {
            Some(now)
        } else {
            self.shared.polls_until.get().or(self.deadline)
        }
    }
}

impl TaskContext {
    /// Runs `work` with the kernel context and the report. `work` must not block.
    pub fn with<R>(&mut self, work: impl FnOnce(&mut KernelContext, &mut Report) -> R) -> R {
        let lent = &mut *self.0.lent.borrow_mut();
        work(&mut lent.0, &mut lent.1)
    }

    /// On whose behalf the task runs: the subject of its session, or the kernel for a background task.
    pub fn caller(&self) -> Subject {
        self.0.caller.get()
    }

    /// For a background task that serves a client.
    pub fn set_caller(&self, caller: Subject) {
        self.0.caller.set(caller);
    }

    /// Runs the closure with the command's report.
    pub fn with_report<R>(&mut self, show: impl FnOnce(&mut Report) -> R) -> R {
        self.with(|_, report| show(report))
    }

    /// The standard streams of the command, if it came from a script.
    pub fn pipe(&self) -> Result<SharedPipe, Failure> {
        let pipe = self.0.stdin.take().ok_or(
            "no input came with the command; use ssh NODE COMMAND < FILE, or curl -T FILE",
        )?;
        self.0.stdin.set(Some(pipe.clone()));
        Ok(pipe)
    }

    /// Returns the next bytes of the command's standard input, or `None` at its end.
    pub async fn read_stdin(&mut self) -> Result<Option<Vec<u8>>, Failure> {
        let pipe = self.pipe()?;
        let read = self.poll_each_tick(|cx| {
            let mut pipe = pipe.borrow_mut();
            if pipe.input.is_empty() {
                return pipe.has_input_ended.then_some(None);
            }
            // The server must tell the client that there is room again.
            cx.wake_all();
            Some(Some(Vec::from(core::mem::take(&mut pipe.input))))
        });
        Ok(read.await)
    }

    /// Adds a line to the report.
    pub fn print_line(&mut self, line: fmt::Arguments<'_>) {
        self.with_report(|report| {
            report.continue_text("").line(line);
        });
    }

    /// Replaces the output with an error and lines that explain it. The task must return the result.
    pub(crate) fn fail_with_details(&mut self, text: String, details: &[String]) -> Failure {
        self.with_report(|report| report.fail(format_args!("{text}")));
        for line in details {
            self.print_line(format_args!("{line}"));
        }
        text.into()
    }

    /// Tells the user what the command is waiting for, if that takes a while. It is no part of the report.
    pub(crate) fn set_progress(&mut self, text: String) {
        let now = self.with(|cx, _| cx.now());
        self.0.progress.set(now, text);
    }

    pub(crate) fn progress_line(&self) -> ProgressLine {
        self.0.progress.clone()
    }

    /// Like `start_task`, with the caller, the share and the line of progress of this task.
    pub(crate) fn start_subtask<T: 'static, W>(
        &mut self,
        timeout: Duration,
        work: W,
    ) -> Receiver<Result<T, Failure>>
    where
        W: AsyncFnOnce(Self) -> Result<T, Failure> + 'static,
    {
        let (sender, receiver) = channel();
        let mut subtask = BackgroundTask::new(timeout, self.progress_line(), work, sender);
        subtask.task.set_caller(self.caller());
        subtask.task.slot = self.with(|cx, _| cx.user_commands.current.clone());
        self.with(|cx, _| cx.background.push(subtask));
        receiver
    }

    /// Runs `work` as a subtask that goes on even if this task is cancelled.
    pub(crate) async fn run_to_completion<W>(
        &mut self,
        timeout: Duration,
        work: W,
    ) -> Result<(), Failure>
    where
        W: AsyncFnOnce(Self) -> Result<(), Failure> + 'static,
    {
        // Dropping a subtask's receiver cancels the subtask. So the subtask owns that receiver, and sends its result
        // through another channel.
        let handle = Rc::new(Cell::new(None::<Receiver<Result<(), Failure>>>));
        let own_handle = handle.clone();
        let (sender, result) = channel();
        let subtask = self.start_subtask(timeout, async move |cx: Self| {
            sender.send(work(cx).await);
            drop(own_handle);
            Ok(())
        });
        handle.set(Some(subtask));
        result.await?
    }

    /// Submits a request, which may be rejected immediately, and returns the receiver for its response.
    pub fn start_request<T, E: Into<Failure>>(
        &mut self,
        submit: impl FnOnce(&mut KernelContext, Sender<T>) -> Result<(), E>,
    ) -> Result<Receiver<T>, Failure> {
        let (sender, receiver) = channel();
        self.with(|cx, _| submit(cx, sender)).map_err(Into::into)?;
        Ok(receiver)
    }

    /// Submits a request and waits for the response.
    pub async fn request<T, E: Into<Failure>>(
        &mut self,
        submit: impl FnOnce(&mut KernelContext, Sender<T>) -> Result<(), E>,
    ) -> Result<T, Failure> {
        Ok(self.start_request(submit)?.await?)
    }

    /// Waits until `is_ready` holds or `READY_TIMEOUT` passes, so that a command right after boot is not rejected. The
    /// task's own timeout restarts afterwards.
    pub async fn wait_until(&mut self, is_ready: impl Fn(&KernelContext) -> bool) {
        self.wait_at_most(READY_TIMEOUT, &is_ready).await;
    }

    pub async fn wait_at_most(
        &mut self,
        timeout: Duration,
        is_ready: &dyn Fn(&KernelContext) -> bool,
    ) {
        let until = self.with(|cx, _| cx.now() + timeout);
        self.0.polls_until.set(Some(until));
        task::wait_until(|| self.with(|cx, _| cx.now() >= until || is_ready(cx))).await;
        self.0.polls_until.set(None);
    }

    /// Calls the closure on every tick until it returns a value. The task's timeout restarts afterwards.
    pub async fn poll_each_tick<T>(
        &mut self,
        mut poll: impl FnMut(&mut KernelContext) -> Option<T>,
    ) -> T {
        core::future::poll_fn(|_| {
            let (value, until) = self.with(|cx, _| (poll(cx), cx.now() + READY_TIMEOUT));
            self.0.polls_until.set(value.is_none().then_some(until));
            value.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    /// Repeats `attempt` every `interval` until it succeeds. Once `deadline` has passed, returns the attempt's error.
    pub async fn retry<T, E>(
        &mut self,
        interval: Duration,
        deadline: Instant,
        mut attempt: impl FnMut(&mut KernelContext) -> Result<T, E>,
    ) -> Result<T, E> {
        loop {
            match self.with(|cx, _| (attempt(cx), cx.now())) {
                (Err(_), now) if now < deadline => self.sleep(interval).await,
                (result, _) => return result,
            }
        }
    }

    /// Continues in the next tick, so that long work does not hold up the control loop.
    pub(crate) async fn yield_now(&mut self) {
        let mut has_yielded = false;
        let pause = core::future::poll_fn(|context| {
            if has_yielded {
                return Poll::Ready(());
            }
            has_yielded = true;
            context.waker().wake_by_ref();
            Poll::Pending
        });
        pause.await;
    }

    pub async fn sleep(&mut self, duration: Duration) {
        let until = self.with(|cx, _| cx.now() + duration);
        self.0.polls_until.set(Some(until));
        task::wait_until(|| self.with(|cx, _| cx.now() >= until)).await;
        self.0.polls_until.set(None);
    }
}

impl KernelContext {
    /// Starts a background task. Dropping the receiver cancels it.
    pub fn start_task<T: 'static, W>(
        &mut self,
        timeout: Duration,
        work: W,
    ) -> Receiver<Result<T, Failure>>
    where
        W: AsyncFnOnce(TaskContext) -> Result<T, Failure> + 'static,
    {
        let (sender, receiver) = channel();
        let task = BackgroundTask::new(timeout, ProgressLine::default(), work, sender);
        self.background.push(task);
        receiver
    }

    pub fn background_deadline(&self, now: Instant) -> Option<Instant> {
        self.background
            .iter()
            .filter_map(|it| it.task.next_deadline(now))
            .min()
    }
}

/// Owns the kernel context, and lends it to a task while the task is being polled.
pub struct ContextOwner(Option<Box<KernelContext>>);

impl ContextOwner {
    pub const fn new(cx: Box<KernelContext>) -> Self {
        Self(Some(cx))
    }

    pub fn poll_background_tasks(&mut self) {
        for BackgroundTask { mut task, reply } in core::mem::take(&mut self.background) {
            if reply.is_cancelled() {
                continue;
            }
            match task.advance(self, &mut Box::new(Report::placeholder())) {
                Some(Ok(())) => {}
                Some(Err(failure)) => reply.fail(failure),
                None => self.background.push(BackgroundTask { task, reply }),
            }
        }
    }
}

impl Deref for ContextOwner {
    type Target = KernelContext;

    #[inline]
    fn deref(&self) -> &KernelContext {
        self.0.as_deref().unwrap_or_else(|| lent())
    }
}

impl DerefMut for ContextOwner {
    #[inline]
    fn deref_mut(&mut self) -> &mut KernelContext {
        self.0.as_deref_mut().unwrap_or_else(|| lent())
    }
}

#[cold]
fn lent() -> ! {
    panic!("the kernel context is lent to a task")
}
