//! Latency per span name, and detection of slow spans.

use crate::histogram::Histogram;
use crate::time::Duration;

/// Number of samples between updates of the slow threshold.
const SAMPLES: u64 = 128;
/// The quantile above which a span is slow.
const SLOW_PER_MILLE: u64 = 990;

pub struct SpanLatency {
    pub name: &'static str,
    pub times: Histogram,
    count: u64,
    slow_threshold: Option<Duration>,
}

impl SpanLatency {
    pub(crate) fn new(name: &'static str) -> Self {
        Self {
            name,
            times: Histogram::default(),
            count: 0,
            slow_threshold: None,
        }
    }

    /// Records a duration; returns whether it is slow compared with earlier ones.
    pub(crate) fn add(&mut self, duration: Duration) -> bool {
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
