//! Which requests are traced: a share of them, up to so many in a second.

use crate::prng::Prng;
use crate::time::Instant;
use crate::token_bucket::TokenBucket;

const PERCENT: u8 = 10;
/// A trace has about ten spans, so that the latest half a minute of a busy node is kept.
const TRACES_PER_SECOND: u64 = 8;
/// Somebody who tries something out sees all of it.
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

    /// Traces that are recorded in a second, once the first ones are.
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
