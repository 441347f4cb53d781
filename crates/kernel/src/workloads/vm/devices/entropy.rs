//! The guest's entropy device (virtio 1.2, 5.4).

use super::VmAccount;
use crate::subsystem::KernelContext;
use rayos_vmm::VmBoard;
use rayos_vmm::devices::{BATCH_CHAINS, VmDeviceKind};

pub(crate) fn serve(cx: &mut KernelContext, account: &mut VmAccount, board: &mut VmBoard) {
    let transport = board.chipset.devices.transport(VmDeviceKind::Entropy);
    for _ in 0..BATCH_CHAINS {
        let Some(chain) = transport.pop_available(0, &board.memory) else {
            return;
        };
        let bytes = cx.random_bytes::<64>();
        transport.complete(0, &mut board.memory, chain, &bytes);
    }
    account.retry_soon(cx);
}
