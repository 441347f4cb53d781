//! Counting semaphores, and bounded mailboxes made of them.
//!
//! Semaphores have no owner, so there is no priority inheritance.

use super::table::{THREADS, ThreadId, current};
use super::threads::{park, unpark};
use core::sync::atomic::{
    AtomicIsize,
    Ordering::{AcqRel, Relaxed},
};
use rayos_base::fixed::{Queue, Vec};
use rayos_base::limits::THREADS_MAX;
use rayos_base::sync::IrqLock;

pub(crate) struct Semaphore {
    /// Available permits. A negative value counts the threads that are waiting or about to wait.
    count: AtomicIsize,
    waiting: IrqLock<Waiting>,
}

struct Waiting {
    threads: Vec<ThreadId, THREADS_MAX>,
    /// The number of permits released for threads that had not yet joined the wait list.
    early: usize,
}

impl Semaphore {
    pub(crate) const fn new(count: usize) -> Self {
        Self {
            count: AtomicIsize::new(count as isize),
            waiting: IrqLock::new(Waiting {
                threads: Vec::new(),
                early: 0,
            }),
        }
    }

    #[inline]
    pub(crate) fn acquire(&self) {
        if self.count.fetch_sub(1, AcqRel) <= 0 {
            self.wait();
        }
    }

    /// Wakes the waiting thread with the highest priority. Interrupt handlers may call it.
    #[inline]
    pub(crate) fn release(&self) {
        if self.count.fetch_add(1, AcqRel) < 0 {
            self.wake();
        }
    }

    fn wait(&self) {
        let own = current();
        self.waiting.with(|waiting| match waiting.early {
            0 => invariant!(
                waiting.threads.push(own).is_ok(),
                "more waiters than threads"
            ),
            _ => waiting.early -= 1,
        });
        while self.waiting.with(|waiting| waiting.threads.contains(&own)) {
            park();
        }
    }

    fn wake(&self) {
        let next = self.waiting.with(|Waiting { threads, early }| {
            let first = (0..threads.len())
                .min_by_key(|it| !THREADS[threads[*it].slot].priority.load(Relaxed));
            *early += usize::from(first.is_none());
            threads.remove(first?)
        });
        next.into_iter().for_each(unpark);
    }
}

/// A bounded message queue. Senders wait while it is full, and receivers wait while it is empty.
pub(crate) struct Mailbox<T, const N: usize> {
    messages: IrqLock<Queue<T, N>>,
    free: Semaphore,
    filled: Semaphore,
}

impl<T, const N: usize> Mailbox<T, N> {
    pub(crate) const fn new() -> Self {
        Self {
            messages: IrqLock::new(Queue::new()),
            free: Semaphore::new(N),
            filled: Semaphore::new(0),
        }
    }

    pub(crate) fn send(&self, message: T) {
        self.free.acquire();
        let pushed = self.messages.with(|messages| messages.push(message));
        invariant!(pushed.is_ok(), "a mailbox has lost a slot");
        self.filled.release();
    }

    pub(crate) fn receive(&self) -> T {
        self.filled.acquire();
        let message =
            invariant!(some self.messages.with(Queue::pop), "a mailbox has lost a message");
        self.free.release();
        message
    }
}
