//! Chooses the name server for the queries of a container or a switch port.
//!
//! Each container and port has its own choice, so that it cannot move others to another server.

use rayos_base::time::{Duration, Instant};

/// Less than resolvers wait before they repeat a query: 2.5 s in musl, 5 s in glibc and Go.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// The first server may know names that the others do not.
const FAILBACK_DELAY: Duration = Duration::from_secs(60);

#[derive(Default)]
pub struct NameServerFailover {
    skip_count: usize,
    unanswered_since: Option<Instant>,
    failback_at: Instant,
}

impl NameServerFailover {
    /// Returns how many servers this query skips.
    pub(super) fn on_query(&mut self, now: Instant) -> usize {
        match self.unanswered_since {
            Some(since) if now < since + ANSWER_TIMEOUT => return self.skip_count,
            Some(_) => {
                self.skip_count += 1;
                self.failback_at = now + FAILBACK_DELAY;
            }
            None if now >= self.failback_at => self.skip_count = 0,
            None => {}
        }
        self.unanswered_since = Some(now);
        self.skip_count
    }

    pub(super) const fn on_answer(&mut self) {
        self.unanswered_since = None;
    }
}
