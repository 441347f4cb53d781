//! Admits a VM's operations on behalf of its tenant.

use crate::handlers::Operation;
use crate::subsystem::KernelContext;
use rayos_base::capability::ConcurrencyTicket;
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};

/// Descriptor chains that the control loop serves per queue and tick.
pub const BATCH: usize = 16;
const BATCH_DELAY: Duration = Duration::from_millis(1);
/// Minimum retry delay for a VM over its quota; shorter than a quota's burst.
const THROTTLE_DELAY: Duration = Duration::from_millis(16);

pub struct VmAccount {
    pub tenant: Tenant,
    /// When to serve the devices again, even without an event.
    pub retry_at: Option<Instant>,
}

/// An admitted operation. Long-lived operations must be released.
pub struct Admitted(Operation, Option<ConcurrencyTicket>);

#[derive(PartialEq, Eq)]
pub enum VmDenial {
    /// May be retried at `retry_at`.
    Throttled,
    Refused,
}

impl VmAccount {
    pub fn admit(
        &mut self,
        cx: &mut KernelContext,
        operation: Operation,
    ) -> Result<Admitted, VmDenial> {
        self.admit_frame(cx, operation, || None)
    }

    pub fn admit_frame(
        &mut self,
        cx: &mut KernelContext,
        operation: Operation,
        port: impl FnOnce() -> Option<u16>,
    ) -> Result<Admitted, VmDenial> {
        let now = cx.now();
        match cx.handlers.admit_frame(now, self.tenant, operation, port) {
            Ok(ticket) => Ok(Admitted(operation, ticket)),
            Err(error) => {
                self.schedule_retry(
                    error
                        .ready_at()
                        .ok_or(VmDenial::Refused)?
                        .max(now + THROTTLE_DELAY),
                );
                Err(VmDenial::Throttled)
            }
        }
    }

    pub fn release(&self, cx: &mut KernelContext, Admitted(operation, ticket): Admitted) {
        cx.handlers.release(self.tenant, operation, ticket);
    }

    /// Schedules another batch for the remaining work.
    pub fn retry_soon(&mut self, cx: &KernelContext) {
        self.schedule_retry(cx.now() + BATCH_DELAY);
    }

    pub fn schedule_retry(&mut self, at: Instant) {
        self.retry_at = Some(self.retry_at.map_or(at, |other| other.min(at)));
    }
}
