//! Handlers that wait: `async` functions that a session runs to their end.
//!
//! A task is polled only when what it waits for has come. While it is, the session lends it
//! everything around and its report; in between it holds nothing of the kernel.
//!
//! Limits: one task for each session, each with a time in which it has to end.

use super::around::Around;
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
use rayos_base::oneshot::{Answer, Reply, question};
use rayos_base::pause::PauseCursor;
use rayos_base::report::Report;
use rayos_base::time::{Duration, Instant};

/// How long a command waits for a disk or an address that is not ready yet.
const PATIENCE: Duration = Duration::from_secs(10);

/// What follows from a change.
pub enum Then {
    /// It is done, and the report is the answer.
    Done,
    /// The answer comes later.
    Wait(Task),
    /// Done once the answer is out, for nothing can be said behind it.
    Last(Last),
    /// From now on the person speaks with somebody else.
    Attach(Box<dyn Terminal>),
}

/// Somebody else at the other end of a person's terminal.
pub trait Terminal {
    /// Takes keys, and shows at most so many bytes; `None` when nobody is there any more.
    fn talk(&mut self, around: &mut Around, keys: &[u8], room: usize) -> Option<Said>;
}

pub struct Said {
    /// Keys that were taken.
    pub taken: usize,
    pub shown: Vec<u8>,
}

pub type Last = Box<dyn FnOnce(&mut Around)>;

/// What the answer of a task is for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Purpose {
    Shown,
    /// Its lines are to be run.
    Run,
    /// It is the text of this file, which is to be edited.
    Edited(Box<str>),
    /// It is shown, and then the power goes.
    Power(PowerAction),
}

/// A handler that goes on later.
pub struct Task {
    pub purpose: Purpose,
    limit: Duration,
    /// Once it has begun.
    deadline: Option<Instant>,
    pause_cursor: PauseCursor,
    shared: Rc<Shared>,
    bell: Arc<Bell>,
    work: Pin<Box<dyn Future<Output = Result<(), Failure>>>>,
}

/// A task's hold on what it is lent.
pub struct Cx(Rc<Shared>);

struct Shared {
    lent: RefCell<(Lender, Box<Report>)>,
    /// It looks in every tick whether something is ready, until then.
    looks_until: Cell<Option<Instant>>,
}

struct Bell(AtomicBool);

impl Wake for Bell {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Relaxed);
    }
}

impl Then {
    /// Waits for an answer that takes at most that long once all is ready for it.
    pub fn wait<W>(limit: Duration, work: W) -> Self
    where
        W: AsyncFnOnce(Cx) -> Result<(), Failure> + 'static,
    {
        Self::Wait(Task::new(limit, Purpose::Shown, work))
    }
}

impl Task {
    pub fn new<W>(limit: Duration, purpose: Purpose, work: W) -> Self
    where
        W: AsyncFnOnce(Cx) -> Result<(), Failure> + 'static,
    {
        let shared = Rc::new(Shared {
            lent: RefCell::new((Lender(None), Box::new(Report::hollow()))),
            looks_until: Cell::new(None),
        });
        let cx = Cx(shared.clone());
        Self {
            purpose,
            limit,
            deadline: None,
            pause_cursor: PauseCursor::default(),
            shared,
            bell: Arc::new(Bell(AtomicBool::new(true))),
            work: Box::pin(async move { work(cx).await }),
        }
    }

    /// Goes on if something has come; answers once it has ended.
    pub fn go_on(
        &mut self,
        around: &mut Lender,
        report: &mut Box<Report>,
    ) -> Option<Result<(), Failure>> {
        let now = around.now();
        if let Some(pause) = around.pauses.take(now, &mut self.pause_cursor) {
            self.deadline.iter_mut().for_each(|it| pause.postpone(it));
        }
        let looks_until = self.shared.looks_until.get();
        let deadline = match looks_until {
            Some(_) => *self.deadline.insert(now + self.limit),
            None => *self.deadline.get_or_insert(now + self.limit),
        };
        if self.bell.0.swap(false, Relaxed) || looks_until.is_some() {
            self.swap(around, report);
            let waker = self.bell.clone().into();
            let polled = self.work.as_mut().poll(&mut Context::from_waker(&waker));
            self.swap(around, report);
            if let Poll::Ready(result) = polled {
                return Some(result);
            }
        }
        let limit = self.limit;
        let failure = || Failure::new(format_args!("timed out after {limit}; try again"));
        (now >= deadline).then(|| Err(failure()))
    }

    /// Lends what a task works with, and takes it back.
    fn swap(&self, around: &mut Lender, report: &mut Box<Report>) {
        let lent = &mut *self.shared.lent.borrow_mut();
        core::mem::swap(&mut lent.0, around);
        core::mem::swap(&mut lent.1, report);
    }

    /// When it wants to go on.
    pub fn next_deadline(&self, now: Instant) -> Option<Instant> {
        match self.bell.0.load(Relaxed) {
            true => Some(now),
            false => self.shared.looks_until.get().or(self.deadline),
        }
    }
}

impl Cx {
    /// Works with everything around. What has to be waited for is waited for behind it.
    pub fn with<R>(&mut self, work: impl FnOnce(&mut Around, &mut Report) -> R) -> R {
        let lent = &mut *self.0.lent.borrow_mut();
        work(&mut lent.0, &mut lent.1)
    }

    /// Adds to the answer.
    pub fn show<R>(&mut self, show: impl FnOnce(&mut Report) -> R) -> R {
        self.with(|_, report| show(report))
    }

    /// Adds a line to the answer.
    pub fn say(&mut self, line: fmt::Arguments<'_>) {
        self.show(|report| {
            report.text_again("").line(line);
        });
    }

    /// Asks somebody who can refuse at once, and gives the answer that comes later.
    pub fn begin<T, E: Into<Failure>>(
        &mut self,
        ask: impl FnOnce(&mut Around, Reply<T>) -> Result<(), E>,
    ) -> Result<Answer<T>, Failure> {
        let (reply, answer) = question();
        self.with(|around, _| ask(around, reply))
            .map_err(Into::into)?;
        Ok(answer)
    }

    /// Asks somebody and waits for the answer.
    pub async fn ask<T, E: Into<Failure>>(
        &mut self,
        ask: impl FnOnce(&mut Around, Reply<T>) -> Result<(), E>,
    ) -> Result<T, Failure> {
        Ok(self.begin(ask)?.await?)
    }

    /// Waits until something is ready, or has had its time: a command right after the boot is
    /// not refused. The task's own time begins behind it.
    pub async fn until(&mut self, is_ready: impl Fn(&Around) -> bool) {
        let until = self.with(|around, _| around.now() + PATIENCE);
        self.0.looks_until.set(Some(until));
        poll_fn(|_| {
            let may_go = self.with(|around, _| around.now() >= until || is_ready(around));
            if may_go {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
        self.0.looks_until.set(None);
    }
}

/// Everything around, which a task has while it goes on.
pub struct Lender(Option<Box<Around>>);

impl Lender {
    pub const fn new(around: Box<Around>) -> Self {
        Self(Some(around))
    }
}

impl Deref for Lender {
    type Target = Around;

    fn deref(&self) -> &Around {
        self.0.as_deref().unwrap_or_else(|| lent())
    }
}

impl DerefMut for Lender {
    fn deref_mut(&mut self) -> &mut Around {
        self.0.as_deref_mut().unwrap_or_else(|| lent())
    }
}

#[cold]
fn lent() -> ! {
    panic!("a task has what is around")
}
