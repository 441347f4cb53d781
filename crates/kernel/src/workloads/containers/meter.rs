//! Enforces a container's bandwidth limit and its tenant's network rights.

use super::behaviour::UploadStats;
use crate::handlers::{DeviceHandlers, Operation};
use rayos_base::tenant::Tenant;
use rayos_base::time::Instant;
use rayos_base::token_bucket::TokenBucket;

/// Maximum bytes taken at once, and the minimum burst.
const CHUNK_BYTES: usize = 8 << 10;
/// The burst size is the rate divided by this.
const BURSTS_PER_S: u64 = 10;

pub struct TrafficMeter {
    tenant: Tenant,
    bucket: Option<TokenBucket>,
    /// Traffic is held back until then.
    pub held_until: Option<Instant>,
    pub bytes: u64,
    pub uploads: UploadStats,
}

/// The tenant may not use this connection, and waiting does not help.
pub struct Forbidden;

impl Default for TrafficMeter {
    fn default() -> Self {
        Self {
            tenant: Tenant::KERNEL,
            bucket: None,
            held_until: None,
            bytes: 0,
            uploads: UploadStats::default(),
        }
    }
}

impl TrafficMeter {
    pub fn set(&mut self, tenant: Tenant, bytes_per_s: Option<u64>) {
        let bucket = |rate| TokenBucket::new(rate, (rate / BURSTS_PER_S).max(CHUNK_BYTES as u64));
        (self.tenant, self.bucket, self.held_until) = (tenant, bytes_per_s.map(bucket), None);
    }

    /// How many of the wanted bytes may pass now.
    pub fn take(
        &mut self,
        now: Instant,
        handlers: &mut DeviceHandlers,
        port: u16,
        wanted: usize,
        operation: fn(usize) -> Operation,
    ) -> Result<usize, Forbidden> {
        let bytes = wanted.min(CHUNK_BYTES);
        if bytes == 0 || self.held_until.is_some() {
            return Ok(0);
        }
        if let Some(Err(at)) = self.bucket.as_mut().map(|it| it.take(now, bytes as u64)) {
            self.held_until = at;
            return Ok(0);
        }
        // Skip the kernel's tenant, which is already charged for the underlying frames.
        if self.tenant != Tenant::KERNEL
            && let Err(error) =
                handlers.admit_frame(now, self.tenant, operation(bytes), || Some(port))
        {
            if let Some(bucket) = &mut self.bucket {
                bucket.refund(bytes as u64);
            }
            self.held_until = Some(error.ready_at().ok_or(Forbidden)?);
            return Ok(0);
        }
        self.bytes += bytes as u64;
        Ok(bytes)
    }
}
