//! The way back to whoever waits for something.
//!
//! Who is asked holds the `Reply`, who asks awaits the `Answer`. Neither can be forgotten:
//! a reply that is dropped ends the waiting, and one whose asker has gone says so.

use alloc::rc::Rc;
use core::cell::RefCell;
use core::fmt;
use core::pin::Pin;
use core::task::{Context, Poll, Waker};

/// Answers once, or several times where the asker wants to hear of each step.
pub struct Sender<T>(Rc<Slot<T>>);

/// What comes of a question.
pub struct Receiver<T>(Rc<Slot<T>>);

/// The question will not be answered any more.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Cancelled;

struct Slot<T>(RefCell<(Option<T>, Option<Waker>)>);

/// Both ends of a question.
pub fn channel<T>() -> (Sender<T>, Receiver<T>) {
    let slot = Rc::new(Slot(RefCell::new((None, None))));
    (Sender(slot.clone()), Receiver(slot))
}

impl<T> Sender<T> {
    pub fn send(self, value: T) {
        self.send_replace(value);
    }

    /// Answers, and may answer again; what was not taken by then is replaced.
    pub fn send_replace(&self, value: T) {
        self.0.0.borrow_mut().0 = Some(value);
        self.0.wake();
    }

    /// Has the asker yet to take what was offered?
    pub fn has_unread(&self) -> bool {
        self.0.0.borrow().0.is_some() && !self.is_closed()
    }

    /// Does nobody wait for it any more?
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
    /// What has come by now.
    pub fn try_recv(&self) -> Option<Result<T, Cancelled>> {
        let value = self.0.0.borrow_mut().0.take();
        let is_cancelled = Rc::strong_count(&self.0) == 1;
        value.map(Ok).or(is_cancelled.then_some(Err(Cancelled)))
    }

    /// Is there something to take?
    pub fn is_ready(&self) -> bool {
        self.0.0.borrow().0.is_some() || Rc::strong_count(&self.0) == 1
    }

    /// The next answer of several.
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

impl fmt::Display for Cancelled {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the operation was cancelled")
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
