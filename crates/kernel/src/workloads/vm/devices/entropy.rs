//! Random bytes of the node for the guest (virtio 1.2, 5.4).

use super::Kind;
use super::account::{Account, BATCH};
use crate::subsystem::Around;
use crate::workloads::vm::machine::Board;

pub fn serve(around: &mut Around, account: &mut Account, board: &mut Board) {
    let transport = board.chips.devices.transport(Kind::Entropy);
    for _ in 0..BATCH {
        let Some(message) = transport.take(0, &board.memory) else {
            return;
        };
        let bytes = around.seed::<64>();
        transport.answer(0, &mut board.memory, message, &bytes);
    }
    account.again_soon(around);
}
