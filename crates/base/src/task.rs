//! A single-threaded executor without wakers: its owner decides when to poll.
//!
//! If the executor's owner knows which task an event is for, it calls [`ExecutorHandle::wake`] and
//! [`LocalSet::poll_ready`]. If tasks instead wait for conditions on shared state, the owner calls
//! [`ExecutorHandle::notify`] and [`LocalSet::poll_all`].

use crate::oneshot::Receiver;
use crate::time::{Duration, Instant};
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::rc::Rc;
use alloc::vec::Vec;
use core::cell::RefCell;
use core::future::poll_fn;
use core::mem::take;
use core::pin::{Pin, pin};
use core::task::{Context, Poll, Waker};

pub type LocalBoxFuture<'a, T = ()> = Pin<Box<dyn Future<Output = T> + 'a>>;

/// A set of unfinished tasks, each with an ID. IDs start at 1 and are never reused.
#[derive(Default)]
pub struct LocalSet {
    tasks: BTreeMap<u64, LocalBoxFuture<'static>>,
    handle: ExecutorHandle,
}

/// A handle to the clock, timers and run queue of a [`LocalSet`]. The set's own tasks can use it too.
#[derive(Clone, Default)]
pub struct ExecutorHandle(Rc<RefCell<Shared>>);

#[derive(Default)]
struct Shared {
    now: Instant,
    last_id: u64,
    current_id: u64,
    /// Tasks that join the set at its next poll.
    spawned: Vec<(u64, LocalBoxFuture<'static>)>,
    ready: Vec<u64>,
    timers: BTreeSet<(Instant, u64)>,
    is_notified: bool,
}

impl LocalSet {
    pub const fn handle(&self) -> &ExecutorHandle {
        &self.handle
    }

    pub fn spawn(&mut self, task: LocalBoxFuture<'static>) -> u64 {
        let id = self.handle.spawn(task);
        self.tasks.extend(self.handle.0.borrow_mut().spawned.pop());
        id
    }

    pub fn next_id(&self) -> u64 {
        self.handle.0.borrow().last_id + 1
    }

    pub fn count(&self) -> usize {
        self.tasks.len()
    }

    pub fn contains(&self, id: u64) -> bool {
        self.tasks.contains_key(&id)
    }

    /// Polls the tasks that are new, were woken, or have an expired timer.
    pub fn poll_ready(&mut self) {
        for id in self.take_ready() {
            self.handle.0.borrow_mut().current_id = id;
            if self.tasks.get_mut(&id).and_then(poll_once).is_some() {
                self.tasks.remove(&id);
            }
        }
    }

    /// Polls every task, oldest first.
    pub fn poll_all(&mut self) {
        self.take_ready();
        self.tasks.retain(|id, task| {
            self.handle.0.borrow_mut().current_id = *id;
            poll_once(task).inspect(|()| self.handle.notify()).is_none()
        });
    }

    fn take_ready(&mut self) -> Vec<u64> {
        let shared = &mut *self.handle.0.borrow_mut();
        self.tasks.extend(shared.spawned.drain(..));
        while let Some(&(_, id)) = shared.timers.first().filter(|it| it.0 <= shared.now) {
            shared.timers.pop_first();
            shared.ready.push(id);
        }
        shared.is_notified = false;
        take(&mut shared.ready)
    }
}

impl Drop for LocalSet {
    /// Breaks the reference cycle between the handle and the tasks that have not started.
    fn drop(&mut self) {
        self.take_ready();
    }
}

impl ExecutorHandle {
    pub fn now(&self) -> Instant {
        self.0.borrow().now
    }

    pub fn set_now(&self, now: Instant) {
        self.0.borrow_mut().now = now;
    }

    pub fn spawn(&self, task: LocalBoxFuture<'static>) -> u64 {
        let shared = &mut *self.0.borrow_mut();
        shared.last_id += 1;
        shared.spawned.push((shared.last_id, task));
        shared.ready.push(shared.last_id);
        shared.is_notified = true;
        shared.last_id
    }

    /// The ID of the task that is being polled.
    pub fn current_id(&self) -> u64 {
        self.0.borrow().current_id
    }

    pub fn wake(&self, id: u64) {
        self.0.borrow_mut().ready.push(id);
    }

    /// Signals that shared state has changed. This happens automatically when a task is spawned, stops waiting or ends.
    pub fn notify(&self) {
        self.0.borrow_mut().is_notified = true;
    }

    /// Whether [`LocalSet::poll_all`] may make progress.
    pub fn is_notified(&self) -> bool {
        self.0.borrow().is_notified
    }

    /// When the next task becomes ready.
    pub fn next_deadline(&self) -> Option<Instant> {
        let shared = self.0.borrow();
        if shared.ready.is_empty() {
            shared.timers.first().map(|(at, _)| *at)
        } else {
            Some(shared.now)
        }
    }

    /// Waits until `check` returns a value, or returns `None` at the deadline. A task may have only one timeout at a
    /// time.
    pub fn timeout_at<T>(
        &self,
        deadline: Instant,
        mut check: impl FnMut() -> Option<T>,
    ) -> impl Future<Output = Option<T>> {
        let mut has_timer = false;
        poll_fn(move |_| {
            let found = check();
            let poll = self.poll_timer(deadline, found.is_some(), &mut has_timer);
            poll.map(|()| found)
        })
    }

    fn poll_timer(&self, deadline: Instant, is_found: bool, has_timer: &mut bool) -> Poll<()> {
        let shared = &mut *self.0.borrow_mut();
        let timer = (deadline, shared.current_id);
        if is_found || shared.now >= deadline {
            if *has_timer {
                shared.timers.remove(&timer);
            }
            shared.is_notified = true;
            return Poll::Ready(());
        }
        if !*has_timer && deadline != Instant::FAR_FUTURE {
            *has_timer = shared.timers.insert(timer);
        }
        Poll::Pending
    }

    pub fn timeout<T>(
        &self,
        duration: Duration,
        check: impl FnMut() -> Option<T>,
    ) -> impl Future<Output = Option<T>> {
        self.timeout_at(self.now() + duration, check)
    }

    pub async fn sleep(&self, duration: Duration) {
        self.timeout(duration, || None::<()>).await;
    }

    /// Waits for the value of `receiver`. Returns `None` if the sender was dropped.
    pub async fn wait<T>(&self, receiver: Receiver<T>) -> Option<T> {
        let received = self.timeout_at(Instant::FAR_FUTURE, || receiver.try_recv());
        received.await?.ok()
    }
}

/// A semaphore with `N` permits, for the tasks of one thread.
#[derive(Default)]
pub struct LocalSemaphore<const N: usize>(Rc<()>);

/// A permit that is returned to its semaphore when dropped.
pub struct SemaphorePermit {
    _held: Rc<()>,
}

impl<const N: usize> LocalSemaphore<N> {
    pub fn used_permits(&self) -> usize {
        Rc::strong_count(&self.0) - 1
    }

    pub fn try_acquire(&self) -> Option<SemaphorePermit> {
        (self.used_permits() < N).then(|| SemaphorePermit {
            _held: self.0.clone(),
        })
    }
}

/// Polls with a no-op waker; `None` if the future is pending.
pub fn poll_once<F: Future>(future: F) -> Option<F::Output> {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => Some(output),
        Poll::Pending => None,
    }
}

/// Waits for a condition, which is checked at each poll. Registers no waker.
pub fn wait_until(mut is_true: impl FnMut() -> bool) -> impl Future<Output = ()> {
    poll_fn(move |_| is_true().then_some(()).map_or(Poll::Pending, Poll::Ready))
}
