//! Budgets of the gateway: for retries and for buffered message heads.
//!
//! A retry costs the credit of five requests, so retries add at most a fifth to a failing service's load.
//!
//! The first `SHORT_BYTES` of each head are not counted, so clients with long heads cannot lock others out.

use super::LONG_HEADS_BYTES_MAX;
use super::session::{GatewayContext, Session};
use crate::sessions::SessionPoll;
use rayos_base::metric::Usage;
use rayos_socket::stream::Streams;

/// The number of requests that it takes to earn one retry.
const COST: u32 = 5;
const CREDIT_MAX: u32 = 10 * COST;

const SHORT_BYTES: usize = 2048;
/// Buffered message heads may use at most 1/32 of the heap.
const HEAP_DIVISOR: usize = 32;

pub struct RetryBudget {
    credit: u32,
}

impl Default for RetryBudget {
    fn default() -> Self {
        Self { credit: CREDIT_MAX }
    }
}

impl RetryBudget {
    pub(crate) fn on_request(&mut self) {
        self.credit = (self.credit + 1).min(CREDIT_MAX);
    }

    /// Spends credit for one retry, if there is enough.
    pub(crate) const fn try_spend(&mut self) -> bool {
        let is_enough = self.credit >= COST;
        if is_enough {
            self.credit -= COST;
        }
        is_enough
    }
}

pub(crate) struct HeadBudget {
    bytes_max: usize,
    bytes: usize,
    high_water: usize,
    refused: u64,
}

impl HeadBudget {
    pub(crate) fn new(heap_bytes: usize) -> Self {
        Self {
            bytes_max: LONG_HEADS_BYTES_MAX.min(heap_bytes / HEAP_DIVISOR),
            bytes: 0,
            high_water: 0,
            refused: 0,
        }
    }

    /// Counts the bytes that a new session starts with. Its first step enforces the limit.
    pub(crate) fn charge(&mut self, session: &Session) {
        self.bytes += excess(session);
    }

    /// Advances a session, and aborts it if its buffered message heads exceed the remaining budget.
    pub(crate) fn step(
        &mut self,
        session: &mut Session,
        cx: &mut GatewayContext<'_>,
        streams: &mut dyn Streams,
    ) -> SessionPoll {
        self.bytes -= excess(session);
        let next = session.step(cx, streams);
        if next == SessionPoll::Done {
            return next;
        }
        if excess(session) > 0 && self.bytes + excess(session) > self.bytes_max {
            self.refused += 1;
            return session.abort(cx, streams);
        }
        self.bytes += excess(session);
        self.high_water = self.high_water.max(self.bytes);
        next
    }

    pub(crate) fn usage(&self) -> Usage {
        usage!(LONG_HEADS_BYTES_MAX, used: self.bytes, high_water: self.high_water, refused: self.refused)
    }
}

fn excess(session: &Session) -> usize {
    session.head_bytes().saturating_sub(SHORT_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_that_always_fails_gets_a_fifth_more_requests() {
        let mut budget = RetryBudget::default();
        let retries = (0..10_000).filter(|_| {
            budget.on_request();
            budget.try_spend()
        });
        assert_eq!(retries.count(), 10_000 / 5 + 9);
    }
}
