//! A lock that interrupt handlers may take, too.
//!
//! Interrupts are disabled on this core while the lock is held, so a handler that needs the lock cannot interrupt its
//! holder. Keep critical sections very short.

use crate::contention;
use core::panic::Location;

/// A spin lock that is held with interrupts off.
pub struct IrqLock<T: ?Sized> {
    inner: spin::Mutex<T>,
}

impl<T> IrqLock<T> {
    pub const fn new(value: T) -> Self {
        Self {
            inner: spin::Mutex::new(value),
        }
    }
}

impl<T: ?Sized> IrqLock<T> {
    /// Disables interrupts, takes the lock and calls `body` with the value.
    #[track_caller]
    pub fn with<R>(&self, body: impl FnOnce(&mut T) -> R) -> R {
        let location = Location::caller();
        without_interrupts(|| {
            let value = self.inner.try_lock();
            body(&mut value.unwrap_or_else(|| contention::wait(location, || self.inner.lock())))
        })
    }

    /// Like `with`, but returns `None` if the lock is already held. This is meant for use during a panic.
    pub fn try_with<R>(&self, body: impl FnOnce(&mut T) -> R) -> Option<R> {
        without_interrupts(|| self.inner.try_lock().map(|mut value| body(&mut value)))
    }
}

#[cfg(target_os = "none")]
pub fn without_interrupts<R>(body: impl FnOnce() -> R) -> R {
    x86_64::instructions::interrupts::without_interrupts(body)
}

#[cfg(not(target_os = "none"))]
pub fn without_interrupts<R>(body: impl FnOnce() -> R) -> R {
    body()
}
