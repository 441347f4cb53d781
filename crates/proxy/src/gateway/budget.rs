//! Retry budget: one retry per five requests, with a burst of ten.
//!
//! Retries thus add at most a fifth to the load of a failing service.

/// Cost of a retry, in requests.
const COST: u32 = 5;
const CREDIT_MAX: u32 = 10 * COST;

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
    pub(crate) const fn take(&mut self) -> bool {
        let is_enough = self.credit >= COST;
        if is_enough {
            self.credit -= COST;
        }
        is_enough
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_that_always_fails_gets_a_fifth_more_requests() {
        let mut budget = RetryBudget::default();
        let retries = (0..10_000).filter(|_| {
            budget.on_request();
            budget.take()
        });
        assert_eq!(retries.count(), 10_000 / 5 + 9);
    }
}
