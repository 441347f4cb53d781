//! A single-slot channel that delivers a result to a waiting caller.
//!
//! The callee holds the `Sender` and the caller awaits the `Receiver`. Dropping the sender cancels the wait, and the
//! sender can detect that the receiver was dropped.

use alloc::rc::Rc;
use core::cell::RefCell;
use core::pin::Pin;
use core::task::{Context, Poll, Waker};

/// The sending half. Sends one value, or several to report progress.
pub struct Sender<T>(Rc<Slot<T>>);

/// The receiving half; a future that resolves to the value.
pub struct Receiver<T>(Rc<Slot<T>>);

/// The sender was dropped, so no further value will arrive.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the operation was cancelled")]
pub struct Cancelled;

struct Slot<T>(RefCell<(Option<T>, Option<Waker>)>);

pub fn channel<T>() -> (Sender<T>, Receiver<T>) {
    let slot = Rc::new(Slot(RefCell::new((None, None))));
    (Sender(slot.clone()), Receiver(slot))
}

impl<T> Sender<T> {
    pub fn send(self, value: T) {
        self.send_replace(value);
    }

    /// Sends a value without consuming the sender, replacing any unread value.
    pub fn send_replace(&self, value: T) {
        self.0.0.borrow_mut().0 = Some(value);
        self.0.wake();
    }

    /// Returns whether the receiver still exists and has not read the last value.
    pub fn has_unread(&self) -> bool {
        self.0.0.borrow().0.is_some() && !self.is_closed()
    }

    /// Whether the receiver was dropped.
    pub fn is_closed(&self) -> bool {
        Rc::strong_count(&self.0) == 1
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        self.0.wake();
    }
}

impl<T> Slot<T> {
    fn wake(&self) {
        let waker = self.0.borrow_mut().1.take();
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

impl<T> Receiver<T> {
    /// Returns the value or the cancellation, if either has arrived.
    pub fn try_recv(&self) -> Option<Result<T, Cancelled>> {
        let value = self.0.0.borrow_mut().0.take();
        let is_cancelled = Rc::strong_count(&self.0) == 1;
        value.map(Ok).or(is_cancelled.then_some(Err(Cancelled)))
    }

    /// Whether `try_recv` would return `Some`.
    pub fn is_ready(&self) -> bool {
        self.0.0.borrow().0.is_some() || Rc::strong_count(&self.0) == 1
    }

    /// Waits for the next of several values.
    pub async fn recv(&mut self) -> Result<T, Cancelled> {
        self.await
    }
}

impl<T> Future for Receiver<T> {
    type Output = Result<T, Cancelled>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match self.try_recv() {
            Some(result) => Poll::Ready(result),
            None => {
                self.0.0.borrow_mut().1 = Some(context.waker().clone());
                Poll::Pending
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delivers_a_value_and_cancels_when_the_sender_is_dropped() {
        let (sender, receiver) = channel();
        assert_eq!((receiver.try_recv(), receiver.is_ready()), (None, false));
        sender.send(7);
        assert!(receiver.is_ready());
        assert_eq!(receiver.try_recv(), Some(Ok(7)));
        let (sender, receiver) = channel::<u32>();
        drop(sender);
        assert_eq!(receiver.try_recv(), Some(Err(Cancelled)));
    }

    #[test]
    fn the_sender_detects_a_dropped_receiver() {
        let (sender, receiver) = channel::<u32>();
        assert!(!sender.is_closed());
        drop(receiver);
        assert!(sender.is_closed());
    }
}
