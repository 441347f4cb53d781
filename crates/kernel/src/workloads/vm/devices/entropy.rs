//! The guest's entropy device (virtio 1.2, 5.4).

use super::{BATCH_CHAINS, VmAccount, VmDeviceKind};
use crate::subsystem::KernelContext;
use crate::workloads::vm::machine::VmBoard;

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
