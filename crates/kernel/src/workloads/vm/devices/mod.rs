//! Connects a guest's devices to the node, and enforces the VM's quotas.
//!
//! A guest can issue device requests faster than the node can serve them, and they are served in the control loop. So
//! each device handles a limited batch of requests at a time, and asks to be served again if more are left.
//!
//! Each VM runs as a tenant. Disk, network, console, keyboard and GPU operations must be *admitted*: checked against
//! its capabilities and quotas. A *throttled* operation exceeds a quota for now, and may be retried later. A *refused*
//! operation gets no retry time. `VmAccount` holds the tenant and the time of the next retry.

pub(crate) mod console;
pub(crate) mod disk;
pub(crate) mod entropy;
pub(crate) mod gpu_quota;
pub(crate) mod keyboard;
pub(crate) mod link;
pub(crate) mod served_disk;

use crate::handlers::Operation;
use crate::subsystem::KernelContext;
use rayos_base::capability::ConcurrencyTicket;
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};

const BATCH_DELAY: Duration = Duration::from_millis(1);
/// The minimum time before a throttled operation is retried. The delay costs the VM no throughput: the quota's token
/// bucket keeps filling during the delay, and takes longer than this to become full.
const THROTTLE_DELAY: Duration = Duration::from_millis(16);

pub(crate) struct VmAccount {
    pub tenant: Tenant,
    /// When the control loop must serve the VM's devices again, even if the guest has made no new request by then.
    pub retry_at: Option<Instant>,
}

/// Proof that an operation was admitted. Some operations, such as disk transfers, occupy part of a quota while they
/// last. When such an operation ends, pass this value to `VmAccount::release`.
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

    /// Asks the control loop to serve the VM's devices again after `BATCH_DELAY`, because work is left.
    pub(crate) fn retry_soon(&mut self, cx: &KernelContext) {
        self.schedule_retry(cx.now() + BATCH_DELAY);
    }

    pub(crate) fn schedule_retry(&mut self, at: Instant) {
        self.retry_at = Some(self.retry_at.map_or(at, |other| other.min(at)));
    }
}
