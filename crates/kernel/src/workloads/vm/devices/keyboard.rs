//! The guest's keyboard (virtio 1.2, 5.8).

use super::{AdmittedOperation, BATCH_CHAINS, VmAccount, VmDeviceKind, bytes_of};
use crate::handlers::{InputKind, Operation};
use crate::subsystem::KernelContext;
use crate::workloads::vm::machine::VmBoard;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use rayos_base::input::{InputEvent, event};

/// The maximum number of queued key events. It applies even if the tenant has no quota.
const QUEUED_MAX: usize = 1024;

/// Returns the contents of the configuration space for the `select` and `subsel` values that the driver has set.
pub(crate) fn configuration(select: [u8; 2]) -> Vec<u8> {
    const NAME: u8 = 1;
    const EVENTS: u8 = 0x11;
    const KEYS: u8 = 1;
    const REPEATS: u8 = 0x14;
    let data: &[u8] = match select {
        [NAME, 0] => b"RayOS keyboard",
        [EVENTS, KEYS] => &[0xff; 16],
        [EVENTS, REPEATS] => &[0],
        _ => &[],
    };
    [&select[..], &[data.len() as u8, 0, 0, 0, 0, 0], data].concat()
}

/// Key events waiting for a guest buffer.
#[derive(Default)]
pub(crate) struct KeyQueue(VecDeque<(InputEvent, AdmittedOperation)>);

impl KeyQueue {
    pub(crate) fn add(&mut self, cx: &mut KernelContext, account: &mut VmAccount, key: InputEvent) {
        if self.0.len() < QUEUED_MAX
            && let Ok(admitted) = account.admit(cx, Operation::Input(InputKind::Key))
        {
            self.0.push_back((key, admitted));
            account.schedule_retry(cx.now());
        }
    }

    pub(crate) fn serve(
        &mut self,
        cx: &mut KernelContext,
        account: &mut VmAccount,
        VmBoard {
            chipset, memory, ..
        }: &mut VmBoard,
    ) {
        const EVENTS: usize = 0;
        const STATUS: usize = 1;
        let transport = chipset.devices.transport(VmDeviceKind::Keyboard);
        for _ in 0..BATCH_CHAINS {
            let Some(chain) = transport.pop_available(STATUS, memory) else {
                break;
            };
            transport.complete(STATUS, memory, chain, &[]);
            account.retry_soon(cx);
        }
        while !self.0.is_empty()
            && let Some(first) = transport.pop_available(EVENTS, memory)
        {
            let next = transport
                .pop_available(EVENTS, memory)
                .and_then(|second| Some((second, self.0.pop_front()?)));
            let Some((second, (key, admitted))) = next else {
                return transport.put_back(EVENTS, 1);
            };
            let words = [
                u32::from(key.code) << 16 | u32::from(key.kind),
                key.value as u32,
            ];
            transport.complete(EVENTS, memory, first, &bytes_of(&words));
            transport.complete(
                EVENTS,
                memory,
                second,
                &bytes_of(&[event::EV_SYN.into(), 0]),
            );
            account.release(cx, admitted);
        }
    }

    pub(crate) fn release(&mut self, cx: &mut KernelContext, account: &VmAccount) {
        self.0
            .drain(..)
            .for_each(|(_, admitted)| account.release(cx, admitted));
    }
}
