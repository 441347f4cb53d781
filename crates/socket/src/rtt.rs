//! RTT estimation and the retransmission timeout (RFC 6298).

use rayos_base::time::{Duration, Instant};

/// The RTO before the first sample (section 2.1).
const INITIAL_RTO: Duration = Duration::from_secs(1);
/// The minimum RTO. With a shorter one, delayed ACKs would be mistaken for losses.
const RTO_MIN: Duration = Duration::from_millis(200);
pub const RTO_MAX: Duration = Duration::from_secs(120);
/// The minimum RTT is taken over the last two windows of this length.
const MIN_RTT_WINDOW: Duration = Duration::from_secs(60);

#[derive(Clone, Debug)]
pub struct RttEstimator {
    smoothed: Option<Duration>,
    variation: Duration,
    minimum: Duration,
    previous_minimum: Duration,
    minimum_since: Instant,
    /// The number of times that the RTO has been doubled since the connection last made progress.
    backoffs: u32,
}

impl Default for RttEstimator {
    fn default() -> Self {
        let unknown = Duration::from_nanos(u64::MAX);
        Self {
            smoothed: None,
            variation: Duration::ZERO,
            minimum: unknown,
            previous_minimum: unknown,
            minimum_since: Instant::ZERO,
            backoffs: 0,
        }
    }
}

impl RttEstimator {
    /// Adds an RTT sample. A sample from retransmitted data is valid only if a timestamp shows which transmission was
    /// acknowledged.
    pub fn add_sample(&mut self, now: Instant, rtt: Duration) {
        let sample = rtt.as_nanos().max(1);
        self.smoothed = Some(match self.smoothed {
            None => {
                self.variation = Duration::from_nanos(sample / 2);
                rtt
            }
            Some(smoothed) => {
                let smoothed = smoothed.as_nanos();
                let variation = self.variation.as_nanos();
                self.variation =
                    Duration::from_nanos(variation - variation / 4 + smoothed.abs_diff(sample) / 4);
                Duration::from_nanos(smoothed - smoothed / 8 + sample / 8)
            }
        });
        if now.since(self.minimum_since) > MIN_RTT_WINDOW {
            self.previous_minimum = self.minimum;
            self.minimum = rtt;
            self.minimum_since = now;
        }
        self.minimum = self.minimum.min(rtt);
    }

    pub const fn smoothed(&self) -> Option<Duration> {
        self.smoothed
    }

    /// The minimum RTT over the last two windows of `MIN_RTT_WINDOW`, or `None` before the first sample.
    pub fn minimum(&self) -> Option<Duration> {
        self.smoothed?;
        Some(self.minimum.min(self.previous_minimum))
    }

    /// The retransmission timeout, including backoff.
    pub fn rto(&self) -> Duration {
        let base = self.smoothed.map_or(INITIAL_RTO, |smoothed| {
            let spread = (4 * self.variation.as_nanos()).max(RTO_MIN.as_nanos());
            Duration::from_nanos(smoothed.as_nanos().saturating_add(spread))
        });
        base.doubled(self.backoffs).min(RTO_MAX)
    }

    pub const fn back_off(&mut self) {
        self.backoffs = self.backoffs.saturating_add(1);
    }

    pub const fn backoff_count(&self) -> u32 {
        self.backoffs
    }

    pub const fn reset_backoff(&mut self) {
        self.backoffs = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rto_follows_rfc_6298() {
        let mut round_trip = RttEstimator::default();
        assert_eq!(round_trip.rto(), Duration::from_secs(1));
        round_trip.add_sample(Instant::ZERO, Duration::from_millis(800));
        // The RTO is 800 + 4 * 400 ms. Each later sample has a weight of 1/4 in the variation and 1/8 in the mean.
        assert_eq!(round_trip.rto(), Duration::from_millis(2_400));
        round_trip.add_sample(Instant::ZERO, Duration::from_millis(400));
        assert_eq!(round_trip.smoothed(), Some(Duration::from_millis(750)));
        assert_eq!(round_trip.rto(), Duration::from_millis(750 + 4 * 400));
        assert_eq!(round_trip.minimum(), Some(Duration::from_millis(400)));
        round_trip.back_off();
        assert_eq!(round_trip.rto(), Duration::from_millis(2 * 2_350));
        for _ in 0..40 {
            round_trip.back_off();
        }
        assert_eq!(round_trip.rto(), RTO_MAX);
        round_trip.reset_backoff();
        assert_eq!(round_trip.rto(), Duration::from_millis(2_350));
    }

    #[test]
    fn the_minimum_rtt_expires() {
        let mut round_trip = RttEstimator::default();
        round_trip.add_sample(Instant::ZERO, Duration::from_millis(1));
        for minute in 1..4 {
            let now = Instant::ZERO + Duration::from_secs(61 * minute);
            round_trip.add_sample(now, Duration::from_millis(50));
        }
        assert_eq!(round_trip.minimum(), Some(Duration::from_millis(50)));
    }
}
