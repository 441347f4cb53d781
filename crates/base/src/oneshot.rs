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
pub struct Reply<T>(Rc<Slot<T>>);

/// What comes of a question.
pub struct Answer<T>(Rc<Slot<T>>);

/// The question will not be answered any more.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Cancelled;

struct Slot<T>(RefCell<(Option<T>, Option<Waker>)>);

/// Both ends of a question.
pub fn question<T>() -> (Reply<T>, Answer<T>) {
    let slot = Rc::new(Slot(RefCell::new((None, None))));
    (Reply(slot.clone()), Answer(slot))
}

impl<T> Reply<T> {
    pub fn send(self, answer: T) {
        self.offer(answer);
    }

    /// Answers, and may answer again; what was not taken by then is replaced.
    pub fn offer(&self, answer: T) {
        self.0.0.borrow_mut().0 = Some(answer);
        self.0.wake();
    }

    /// Has the asker yet to take what was offered?
    pub fn is_untaken(&self) -> bool {
        self.0.0.borrow().0.is_some() && !self.is_abandoned()
    }

    /// Does nobody wait for it any more?
    pub fn is_abandoned(&self) -> bool {
        Rc::strong_count(&self.0) == 1
    }
}

impl<T> Drop for Reply<T> {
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

impl<T> Answer<T> {
    /// What has come by now.
    pub fn take(&self) -> Option<Result<T, Cancelled>> {
        let answer = self.0.0.borrow_mut().0.take();
        let is_cancelled = Rc::strong_count(&self.0) == 1;
        answer.map(Ok).or(is_cancelled.then_some(Err(Cancelled)))
    }

    /// Is there something to take?
    pub fn has_come(&self) -> bool {
        self.0.0.borrow().0.is_some() || Rc::strong_count(&self.0) == 1
    }

    /// The next answer of several.
    pub async fn next(&mut self) -> Result<T, Cancelled> {
        self.await
    }
}

impl<T> Future for Answer<T> {
    type Output = Result<T, Cancelled>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match self.take() {
            Some(answer) => Poll::Ready(answer),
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
    fn an_answer_comes_once_and_a_dropped_reply_ends_the_waiting() {
        let (reply, answer) = question();
        assert_eq!((answer.take(), answer.has_come()), (None, false));
        reply.send(7);
        assert!(answer.has_come());
        assert_eq!(answer.take(), Some(Ok(7)));
        let (reply, answer) = question::<u32>();
        drop(reply);
        assert_eq!(answer.take(), Some(Err(Cancelled)));
    }

    #[test]
    fn who_is_asked_learns_that_nobody_waits() {
        let (reply, answer) = question::<u32>();
        assert!(!reply.is_abandoned());
        drop(answer);
        assert!(reply.is_abandoned());
    }
}
