//! Connects a guest's devices to the node, and charges the VM's tenant.
//!
//! A guest can issue device requests faster than the node can serve them, and they are served in the control loop. So
//! each device handles a limited batch of requests at a time, and asks to be served again if more are left.
//!
//! Disk, network, console, keyboard and GPU operations must be *admitted*: checked against the capabilities and quotas
//! of the VM's *tenant*, the identity that it runs as. A *throttled* operation is over a quota and may be retried
//! later; a *refused* one may not. `VmAccount` holds the tenant and the time of the next retry.

pub(crate) mod console;
pub(crate) mod disk;
pub(crate) mod entropy;
pub(crate) mod gpu_quota;
pub(crate) mod keyboard;
pub(crate) mod link;

use crate::handlers::Operation;
use crate::subsystem::KernelContext;
use rayos_base::capability::ConcurrencyTicket;
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};

const BATCH_DELAY: Duration = Duration::from_millis(1);
/// The minimum time that a VM waits after exceeding its quota. It is shorter than a quota's token bucket takes to fill
/// up, so the wait costs the VM no throughput.
const THROTTLE_DELAY: Duration = Duration::from_millis(16);

pub(crate) struct VmAccount {
    pub tenant: Tenant,
    /// When to serve the devices again, even without an event.
    pub retry_at: Option<Instant>,
}

/// An admitted operation. One that holds quota while it lasts, such as a disk transfer, must be passed to
/// `VmAccount::release` when it ends.
pub(crate) struct AdmittedOperation(Operation, Option<ConcurrencyTicket>);

#[derive(PartialEq, Eq)]
pub(crate) enum VmDenial {
    /// The operation was throttled, and may be retried at `retry_at`.
    Throttled,
    Refused,
}

impl VmAccount {
    pub(crate) fn admit(
        &mut self,
        cx: &mut KernelContext,
        operation: Operation,
    ) -> Result<AdmittedOperation, VmDenial> {
        self.admit_frame(cx, operation, || None)
    }

    pub(crate) fn admit_frame(
        &mut self,
        cx: &mut KernelContext,
        operation: Operation,
        port: impl FnOnce() -> Option<u16>,
    ) -> Result<AdmittedOperation, VmDenial> {
        let now = cx.now();
        match cx.handlers.admit_frame(now, self.tenant, operation, port) {
            Ok(ticket) => Ok(AdmittedOperation(operation, ticket)),
            Err(error) => {
                let ready_at = error.ready_at().ok_or(VmDenial::Refused)?;
                self.schedule_retry(ready_at.max(now + THROTTLE_DELAY));
                Err(VmDenial::Throttled)
            }
        }
    }

    pub(crate) fn release(
        &self,
        cx: &mut KernelContext,
        AdmittedOperation(operation, ticket): AdmittedOperation,
    ) {
        cx.handlers.release(self.tenant, operation, ticket);
    }

    /// Schedules another batch for the remaining work.
    pub(crate) fn retry_soon(&mut self, cx: &KernelContext) {
        self.schedule_retry(cx.now() + BATCH_DELAY);
    }

    pub(crate) fn schedule_retry(&mut self, at: Instant) {
        self.retry_at = Some(self.retry_at.map_or(at, |other| other.min(at)));
    }
}
