//! A single-threaded executor without wakers: its owner decides when to poll.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use core::future::poll_fn;
use core::pin::{Pin, pin};
use core::task::{Context, Poll, Waker};

pub type LocalBoxFuture<'a, T = ()> = Pin<Box<dyn Future<Output = T> + 'a>>;

/// Unfinished tasks by ID. IDs start at 1 and are never reused.
#[derive(Default)]
pub struct LocalSet {
    tasks: BTreeMap<u64, LocalBoxFuture<'static>>,
    last_id: u64,
}

impl LocalSet {
    pub fn spawn(&mut self, task: LocalBoxFuture<'static>) {
        self.last_id += 1;
        self.tasks.insert(self.last_id, task);
    }

    pub const fn next_id(&self) -> u64 {
        self.last_id + 1
    }

    pub fn count(&self) -> usize {
        self.tasks.len()
    }

    pub fn contains(&self, id: u64) -> bool {
        self.tasks.contains_key(&id)
    }

    pub fn poll(&mut self, id: u64) {
        if self.tasks.get_mut(&id).and_then(poll_once).is_some() {
            self.tasks.remove(&id);
        }
    }

    /// Polls every task, oldest first.
    pub fn poll_all(&mut self) {
        self.tasks.retain(|_, task| poll_once(task).is_none());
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
pub fn until(mut is_true: impl FnMut() -> bool) -> impl Future<Output = ()> {
    poll_fn(move |_| is_true().then_some(()).map_or(Poll::Pending, Poll::Ready))
}
