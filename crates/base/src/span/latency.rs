//! How long spans of one name take, and which of them are slow.

use crate::histogram::Histogram;
use crate::time::Duration;

/// So many decide what is slow, and after as many again it is decided anew.
const SAMPLES: u64 = 128;
/// Slower than so many of a thousand.
const SLOW_PER_MILLE: u64 = 990;

pub struct Latency {
    pub name: &'static str,
    pub times: Histogram,
    count: u64,
    slow: Option<Duration>,
}

impl Latency {
    pub fn new(name: &'static str) -> Self {
        Self {
            name,
            times: Histogram::default(),
            count: 0,
            slow: None,
        }
    }

    /// Is it slow, compared with those before it?
    pub fn add(&mut self, taken: Duration) -> bool {
        let is_slow = self.slow.is_some_and(|slow| taken > slow);
        self.times.add(taken);
        self.count += 1;
        if self.count.is_multiple_of(SAMPLES) {
            self.slow = self.times.per_mille(SLOW_PER_MILLE);
        }
        is_slow
    }

    /// What takes longer is slow; `None` as long as too few are known.
    pub const fn slow(&self) -> Option<Duration> {
        self.slow
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_is_what_takes_longer_than_almost_all() {
        let mut latency = Latency::new("GET");
        let fast = Duration::from_micros(10);
        assert!(!latency.add(Duration::from_secs(1)), "nothing is known yet");
        (0..10 * SAMPLES).for_each(|_| assert!(!latency.add(fast)));
        assert!(latency.add(Duration::from_millis(1)));
    }
}
