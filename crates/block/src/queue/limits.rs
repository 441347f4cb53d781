//! Bandwidth limits of tenants on one disk.

use crate::IoRequest;
use crate::limits::IO_MERGED_BYTES_MAX;
use rayos_base::disk::SECTOR_BYTES;
use rayos_base::sparse::SparseTable;
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};
use rayos_base::token_bucket::TokenBucket;

#[derive(Default)]
pub struct IoThrottle {
    buckets: SparseTable<Option<TokenBucket>>,
    /// The number of throttled requests per tenant. While it is non-zero, the tenant's new requests are throttled too.
    throttled: SparseTable<usize>,
    due_at: Option<Instant>,
}

impl IoThrottle {
    /// Sets a tenant's bandwidth limit. `None` removes the limit.
    pub fn set_limit(&mut self, now: Instant, tenant: Tenant, bytes_per_s: Option<u64>) {
        // Allow a burst of 100 ms at the full rate, but never less than the largest request.
        let burst = |rate: u64| (rate / 10).max(IO_MERGED_BYTES_MAX as u64);
        self.buckets[tenant.index()] = bytes_per_s.map(|rate| TokenBucket::new(rate, burst(rate)));
        self.due_at = Some(now);
    }

    /// Admits a new request, or counts it as throttled and returns false.
    pub(crate) fn try_admit(&mut self, now: Instant, request: &IoRequest) -> bool {
        let index = request.tenant.index();
        if self.throttled[index] == 0 && self.take(now, request).is_ok() {
            return true;
        }
        self.throttled[index] += 1;
        self.arm(now);
        false
    }

    pub(crate) fn is_throttled(&self, tenant: Tenant) -> bool {
        self.throttled[tenant.index()] > 0
    }

    /// Tries again to admit a throttled request.
    pub(crate) fn try_admit_throttled(&mut self, now: Instant, request: &IoRequest) -> bool {
        match self.take(now, request) {
            Ok(()) => self.release(request.tenant),
            Err(at) => {
                self.arm(at);
                return false;
            }
        }
        true
    }

    /// Cancels the timer once nothing is throttled.
    pub(crate) const fn disarm(&mut self) {
        self.due_at = None;
    }

    /// Stops counting one of the tenant's requests as throttled.
    pub(crate) fn release(&mut self, tenant: Tenant) {
        self.throttled[tenant.index()] -= 1;
    }

    fn arm(&mut self, at: Instant) {
        self.due_at = Some(self.due_at.map_or(at, |due| due.min(at)));
    }

    /// Clears the timer and returns true if it has expired. Requests that stay throttled arm it again.
    pub(crate) fn take_due(&mut self, now: Instant) -> bool {
        self.due_at.take_if(|at| *at <= now).is_some()
    }

    pub(crate) const fn next_deadline(&self) -> Option<Instant> {
        self.due_at
    }

    fn take(&mut self, now: Instant, request: &IoRequest) -> Result<(), Instant> {
        let Some(bucket) = &mut self.buckets[request.tenant.index()] else {
            return Ok(());
        };
        let bytes = request.sectors.saturating_mul(SECTOR_BYTES as u64);
        let taken = bucket.take(now, bytes.min(IO_MERGED_BYTES_MAX as u64));
        taken.map_err(|at| at.unwrap_or(now + Duration::from_secs(1)))
    }
}
