//! CoDel: drops from a queue whose delay stays high (RFC 8289).

use rayos_base::time::{Duration, Instant};

const TARGET: Duration = Duration::from_millis(5);
const INTERVAL: Duration = Duration::from_millis(100);
/// If dropping resumes within this time, it starts at the previous drop rate.
const RESUME_WINDOW: Duration = Duration::from_millis(1600);

#[derive(Clone, Copy, Default)]
pub struct Codel {
    above_since: Option<Instant>,
    drop_at: Option<Instant>,
    is_dropping: bool,
    count: u64,
    count_at_start: u64,
}

impl Codel {
    /// Whether to drop the packet that was just dequeued.
    pub fn should_drop(&mut self, now: Instant, sojourn: Duration, is_last: bool) -> bool {
        if sojourn < TARGET || is_last {
            (self.above_since, self.is_dropping) = (None, false);
            return false;
        }
        if now < *self.above_since.get_or_insert(now) + INTERVAL {
            return false;
        }
        let from = match self.drop_at.filter(|_| self.is_dropping) {
            Some(at) if now < at => return false,
            Some(at) => {
                self.count += 1;
                at
            }
            None => {
                let is_recent = self.drop_at.is_some_and(|at| now < at + RESUME_WINDOW);
                self.count = if is_recent {
                    (self.count - self.count_at_start).max(1)
                } else {
                    1
                };
                (self.count_at_start, self.is_dropping) = (self.count, true);
                now
            }
        };
        let pause = (INTERVAL.as_nanos().pow(2) / self.count).isqrt();
        self.drop_at = Some(from + Duration::from_nanos(pause));
        true
    }
}
