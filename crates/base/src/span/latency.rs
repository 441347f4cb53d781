//! How long spans of one name take, and which of them are slow.

use crate::histogram::Histogram;
use crate::time::Duration;

/// So many decide what is slow, and after as many again it is decided anew.
const SAMPLES: u64 = 128;
/// Slower than so many of a thousand.
const SLOW_PER_MILLE: u64 = 990;

pub struct SpanLatency {
    pub name: &'static str,
    pub times: Histogram,
    count: u64,
    slow_threshold: Option<Duration>,
}

impl SpanLatency {
    pub fn new(name: &'static str) -> Self {
        Self {
            name,
            times: Histogram::default(),
            count: 0,
            slow_threshold: None,
        }
    }

    /// Is it slow, compared with those before it?
    pub fn add(&mut self, duration: Duration) -> bool {
        let is_slow = self
            .slow_threshold
            .is_some_and(|threshold| duration > threshold);
        self.times.add(duration);
        self.count += 1;
        if self.count.is_multiple_of(SAMPLES) {
            self.slow_threshold = self.times.per_mille(SLOW_PER_MILLE);
        }
        is_slow
    }

    /// What takes longer is slow; `None` as long as too few are known.
    pub const fn slow_threshold(&self) -> Option<Duration> {
        self.slow_threshold
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_outliers_are_slow() {
        let mut latency = SpanLatency::new("GET");
        let fast = Duration::from_micros(10);
        assert!(!latency.add(Duration::from_secs(1)), "nothing is known yet");
        (0..10 * SAMPLES).for_each(|_| assert!(!latency.add(fast)));
        assert!(latency.add(Duration::from_millis(1)));
    }
}
