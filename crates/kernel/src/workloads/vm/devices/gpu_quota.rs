//! Charges a guest's GPU commands and resources to its tenant.

use super::{AdmittedOperation, VmAccount};
use crate::handlers::Operation;
use crate::subsystem::KernelContext;
use rayos_base::sorted::SortedMap;
use rayos_vmm::VmBoard;
use rayos_vmm::devices::VmDeviceKind;
use rayos_vmm::devices::gpu::{GpuQuota, GuestGpu};

/// Maps the ID of each of the guest's GPU resources to the share of the tenant's GPU memory quota that it occupies.
#[derive(Default)]
pub(crate) struct GpuResourceQuota(SortedMap<u32, AdmittedOperation>);

impl GpuResourceQuota {
    pub(crate) fn serve(
        &mut self,
        cx: &mut KernelContext,
        account: &mut VmAccount,
        board: &mut VmBoard,
    ) {
        let devices = &mut board.chipset.devices;
        let transport = &mut devices.transports[VmDeviceKind::Gpu as usize];
        let mut quota = TenantGpuQuota {
            cx,
            account,
            held: &mut self.0,
        };
        let has_more = devices.gpu.serve(transport, &mut board.memory, &mut quota);
        if has_more {
            account.retry_soon(cx);
        }
    }

    pub(crate) fn release(&mut self, cx: &mut KernelContext, account: &VmAccount) {
        for admitted in core::mem::take(&mut self.0).into_values() {
            account.release(cx, admitted);
        }
    }
}

struct TenantGpuQuota<'a> {
    cx: &'a mut KernelContext,
    account: &'a mut VmAccount,
    held: &'a mut SortedMap<u32, AdmittedOperation>,
}

impl GpuQuota for TenantGpuQuota<'_> {
    fn admit_command(&mut self) -> bool {
        let Ok(admitted) = self.account.admit(self.cx, Operation::GpuRender) else {
            return false;
        };
        self.account.release(self.cx, admitted);
        true
    }

    fn charge(&mut self, gpu: &mut GuestGpu) -> bool {
        for (_, admitted) in self.held.extract_if(.., |id, _| !gpu.has_resource(*id)) {
            self.account.release(self.cx, admitted);
        }
        gpu.retain_resources(|id, bytes| {
            if self.held.contains_key(&id) {
                return true;
            }
            let allocation = Operation::GpuAllocate { bytes };
            let Ok(admitted) = self.account.admit(self.cx, allocation) else {
                return false;
            };
            self.held.insert(id, admitted);
            true
        })
    }
}
