//! Timers and combinators for tasks that run in simulated time.
//!
//! There are no wakers. The world runs until the earliest timer, or for `STEP_MAX`, and then all tasks are polled in a
//! fixed order. The cost therefore does not depend on how often the kernels tick.

use rayos_base::time::{Duration, Instant};
use std::cell::Cell;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::Poll;

const STEP_MAX: Duration = Duration::from_millis(2);
/// Probes start at this interval and back off, so that a client's next request can race with replication.
const PROBE_INTERVAL_MIN: Duration = Duration::from_micros(100);
/// Every sleep yields, so that a loop of sleeps cannot stop the clock.
const SLEEP_MIN: Duration = Duration::from_micros(1);

pub(crate) type Task<'a, T = ()> = Pin<Box<dyn Future<Output = T> + 'a>>;

#[derive(Default)]
pub(super) struct Timers {
    now: Cell<Instant>,
    next_poll: Cell<Instant>,
}

impl Timers {
    pub fn now(&self) -> Instant {
        self.now.get()
    }

    pub fn next_poll(&self) -> Instant {
        self.next_poll.get()
    }

    /// Forgets all timers. Each waiting task sets its own again when it is polled.
    pub fn advance_to(&self, now: Instant) {
        self.now.set(now);
        self.next_poll.set(now + STEP_MAX);
    }

    fn poll_at(&self, at: Instant) {
        self.next_poll.set(self.next_poll().min(at));
    }

    /// Drops `task` and returns `None` if it has not ended in time.
    pub async fn timeout<T>(&self, within: Duration, task: impl Future<Output = T>) -> Option<T> {
        let deadline = self.now() + within;
        let mut task = pin!(task);
        poll_fn(|cx| match task.as_mut().poll(cx) {
            Poll::Ready(output) => Poll::Ready(Some(output)),
            Poll::Pending if self.now() >= deadline => Poll::Ready(None),
            Poll::Pending => {
                self.poll_at(deadline);
                Poll::Pending
            }
        })
        .await
    }

    pub async fn sleep(&self, span: Duration) {
        let never = std::future::pending::<()>();
        self.timeout(span.max(SLEEP_MIN), never).await;
    }

    pub async fn until<T>(
        &self,
        within: Duration,
        mut probe: impl FnMut() -> Option<T>,
    ) -> Option<T> {
        let start = self.now();
        let probing = poll_fn(|_| {
            if let Some(found) = probe() {
                return Poll::Ready(found);
            }
            let waited = self.now().since(start);
            self.poll_at(self.now() + waited.max(PROBE_INTERVAL_MIN));
            Poll::Pending
        });
        self.timeout(within, probing).await
    }
}

/// Runs the tasks concurrently, and returns their outputs in the same order.
pub(crate) async fn join_all<T>(mut tasks: Vec<Task<'_, T>>) -> Vec<T> {
    let mut outputs: Vec<Option<T>> = tasks.iter().map(|_| None).collect();
    poll_fn(|cx| {
        for (task, output) in tasks.iter_mut().zip(&mut outputs) {
            if output.is_none()
                && let Poll::Ready(value) = task.as_mut().poll(cx)
            {
                *output = Some(value);
            }
        }
        if outputs.iter().all(Option::is_some) {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    })
    .await;
    outputs.into_iter().flatten().collect()
}

/// Runs `main`, and the `background` tasks for as long as it takes.
pub(super) async fn with_background<T>(mut main: Task<'_, T>, mut background: Vec<Task<'_>>) -> T {
    poll_fn(|cx| {
        background.retain_mut(|task| task.as_mut().poll(cx).is_pending());
        main.as_mut().poll(cx)
    })
    .await
}
