//! Handlers that wait: `async` functions that a session runs to their end.
//!
//! A task is polled only when what it waits for has come. While it is, the session lends it
//! everything around and its report; in between it holds nothing of the kernel.
//!
//! Limits: one task for each session, each with a time in which it has to end.

use super::context::KernelContext;
use alloc::boxed::Box;
use alloc::rc::Rc;
use alloc::sync::Arc;
use alloc::task::Wake;
use alloc::vec::Vec;
use core::cell::{Cell, RefCell};
use core::fmt;
use core::future::poll_fn;
use core::ops::{Deref, DerefMut};
use core::pin::Pin;
use core::sync::atomic::{AtomicBool, Ordering::Relaxed};
use core::task::{Context, Poll};
use rayos_base::failure::Failure;
use rayos_base::machine::PowerAction;
use rayos_base::oneshot::{Receiver, Sender, channel};
use rayos_base::pause::PauseCursor;
use rayos_base::report::Report;
use rayos_base::time::{Duration, Instant};

/// How long a command waits for a disk or an address that is not ready yet.
const READY_TIMEOUT: Duration = Duration::from_secs(10);

/// What follows from a change.
pub enum CommandOutcome {
    /// It is done, and the report is the answer.
    Done,
    /// The answer comes later.
    Wait(Task),
    /// Done once the answer is out, for nothing can be said behind it.
    AfterOutput(DeferredAction),
    /// From now on the person speaks with somebody else.
    Attach(Box<dyn Terminal>),
}

/// Somebody else at the other end of a person's terminal.
pub trait Terminal {
    /// Takes keys, and shows at most so many bytes; `None` when nobody is there any more.
    fn exchange(
        &mut self,
        cx: &mut KernelContext,
        keys: &[u8],
        output_max: usize,
    ) -> Option<TerminalOutput>;
}

pub struct TerminalOutput {
    /// Keys that were taken.
    pub consumed: usize,
    pub output: Vec<u8>,
}

pub type DeferredAction = Box<dyn FnOnce(&mut KernelContext)>;

/// What the answer of a task is for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TaskPurpose {
    Show,
    /// Its lines are to be run.
    Run,
    /// It is the text of this file, which is to be edited.
    Edit(Box<str>),
    /// It is shown, and then the power goes.
    Power(PowerAction),
}

/// A handler that goes on later.
pub struct Task {
    pub purpose: TaskPurpose,
    timeout: Duration,
    /// Once it has begun.
    deadline: Option<Instant>,
    pause_cursor: PauseCursor,
    shared: Rc<Shared>,
    wake_flag: Arc<WakeFlag>,
    work: Pin<Box<dyn Future<Output = Result<(), Failure>>>>,
}

/// A task's hold on what it is lent.
pub struct TaskContext(Rc<Shared>);

struct Shared {
    lent: RefCell<(ContextOwner, Box<Report>)>,
    /// It looks in every tick whether something is ready, until then.
    polls_until: Cell<Option<Instant>>,
}

struct WakeFlag(AtomicBool);

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Relaxed);
    }
}

impl CommandOutcome {
    /// Waits for an answer that takes at most that long once all is ready for it.
    pub fn wait<W>(timeout: Duration, work: W) -> Self
    where
        W: AsyncFnOnce(TaskContext) -> Result<(), Failure> + 'static,
    {
        Self::Wait(Task::new(timeout, TaskPurpose::Show, work))
    }
}

impl Task {
    pub fn new<W>(timeout: Duration, purpose: TaskPurpose, work: W) -> Self
    where
        W: AsyncFnOnce(TaskContext) -> Result<(), Failure> + 'static,
    {
        let shared = Rc::new(Shared {
            lent: RefCell::new((ContextOwner(None), Box::new(Report::placeholder()))),
            polls_until: Cell::new(None),
        });
        let cx = TaskContext(shared.clone());
        Self {
            purpose,
            timeout,
            deadline: None,
            pause_cursor: PauseCursor::default(),
            shared,
            wake_flag: Arc::new(WakeFlag(AtomicBool::new(true))),
            work: Box::pin(async move { work(cx).await }),
        }
    }

    /// Goes on if something has come; answers once it has ended.
    pub fn advance(
        &mut self,
        cx: &mut ContextOwner,
        report: &mut Box<Report>,
    ) -> Option<Result<(), Failure>> {
        let now = cx.now();
        if let Some(pause) = cx.pauses.take(now, &mut self.pause_cursor) {
            self.deadline.iter_mut().for_each(|it| pause.postpone(it));
        }
        let polls_until = self.shared.polls_until.get();
        let deadline = match polls_until {
            Some(_) => *self.deadline.insert(now + self.timeout),
            None => *self.deadline.get_or_insert(now + self.timeout),
        };
        if self.wake_flag.0.swap(false, Relaxed) || polls_until.is_some() {
            self.swap(cx, report);
            let waker = self.wake_flag.clone().into();
            let polled = self.work.as_mut().poll(&mut Context::from_waker(&waker));
            self.swap(cx, report);
            if let Poll::Ready(result) = polled {
                return Some(result);
            }
        }
        let timeout = self.timeout;
        let failure = || Failure::new(format_args!("timed out after {timeout}; try again"));
        (now >= deadline).then(|| Err(failure()))
    }

    /// Lends what a task works with, and takes it back.
    fn swap(&self, cx: &mut ContextOwner, report: &mut Box<Report>) {
        let lent = &mut *self.shared.lent.borrow_mut();
        core::mem::swap(&mut lent.0, cx);
        core::mem::swap(&mut lent.1, report);
    }

    /// When it wants to go on.
    pub fn next_deadline(&self, now: Instant) -> Option<Instant> {
        match self.wake_flag.0.load(Relaxed) {
            true => Some(now),
            false => self.shared.polls_until.get().or(self.deadline),
        }
    }
}

impl TaskContext {
    /// Works with everything around. What has to be waited for is waited for behind it.
    pub fn with<R>(&mut self, work: impl FnOnce(&mut KernelContext, &mut Report) -> R) -> R {
        let lent = &mut *self.0.lent.borrow_mut();
        work(&mut lent.0, &mut lent.1)
    }

    /// Adds to the answer.
    pub fn show<R>(&mut self, show: impl FnOnce(&mut Report) -> R) -> R {
        self.with(|_, report| show(report))
    }

    /// Adds a line to the answer.
    pub fn print_line(&mut self, line: fmt::Arguments<'_>) {
        self.show(|report| {
            report.continue_text("").line(line);
        });
    }

    /// Asks somebody who can refuse at once, and gives the answer that comes later.
    pub fn start_request<T, E: Into<Failure>>(
        &mut self,
        submit: impl FnOnce(&mut KernelContext, Sender<T>) -> Result<(), E>,
    ) -> Result<Receiver<T>, Failure> {
        let (sender, receiver) = channel();
        self.with(|cx, _| submit(cx, sender)).map_err(Into::into)?;
        Ok(receiver)
    }

    /// Asks somebody and waits for the answer.
    pub async fn request<T, E: Into<Failure>>(
        &mut self,
        submit: impl FnOnce(&mut KernelContext, Sender<T>) -> Result<(), E>,
    ) -> Result<T, Failure> {
        Ok(self.start_request(submit)?.await?)
    }

    /// Waits until something is ready, or has had its time: a command right after the boot is
    /// not refused. The task's own time begins behind it.
    pub async fn until(&mut self, is_ready: impl Fn(&KernelContext) -> bool) {
        let until = self.with(|cx, _| cx.now() + READY_TIMEOUT);
        self.0.polls_until.set(Some(until));
        poll_fn(|_| {
            let is_done = self.with(|cx, _| cx.now() >= until || is_ready(cx));
            if is_done {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
        self.0.polls_until.set(None);
    }
}

/// Everything around, which a task has while it goes on.
pub struct ContextOwner(Option<Box<KernelContext>>);

impl ContextOwner {
    pub const fn new(cx: Box<KernelContext>) -> Self {
        Self(Some(cx))
    }
}

impl Deref for ContextOwner {
    type Target = KernelContext;

    fn deref(&self) -> &KernelContext {
        self.0.as_deref().unwrap_or_else(|| lent())
    }
}

impl DerefMut for ContextOwner {
    fn deref_mut(&mut self) -> &mut KernelContext {
        self.0.as_deref_mut().unwrap_or_else(|| lent())
    }
}

#[cold]
fn lent() -> ! {
    panic!("a task has what is around")
}
