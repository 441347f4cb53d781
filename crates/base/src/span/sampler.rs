//! Trace sampling: a percentage of requests, with a rate limit.

use crate::prng::Prng;
use crate::time::Instant;
use crate::token_bucket::TokenBucket;

const PERCENT: u8 = 10;
/// At this rate and about ten spans per trace, a busy node retains roughly the last 30 seconds of traces.
const TRACES_PER_SECOND: u64 = 8;
/// Large enough that a manual experiment is traced completely.
const BURST: u64 = 64;

pub struct TraceSampler {
    percent: u8,
    bucket: TokenBucket,
}

impl Default for TraceSampler {
    fn default() -> Self {
        Self {
            percent: PERCENT,
            bucket: TokenBucket::new(TRACES_PER_SECOND, BURST),
        }
    }
}

impl TraceSampler {
    pub const fn percent(&self) -> u8 {
        self.percent
    }

    pub fn set_percent(&mut self, percent: u8) {
        self.percent = percent.min(100);
    }

    /// The sustained rate of recorded traces, after the initial burst.
    pub const fn traces_per_second(&self) -> u64 {
        self.bucket.rate_per_s()
    }

    pub(super) fn should_sample(&self, prng: &mut Prng) -> bool {
        prng.below(100) < self.percent.into()
    }

    pub(super) fn try_acquire(&mut self, now: Instant) -> bool {
        self.bucket.take(now, 1).is_ok()
    }
}
