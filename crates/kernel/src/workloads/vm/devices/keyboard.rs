//! Queues key events for the guest's keyboard.

use super::{AdmittedOperation, VmAccount};
use crate::handlers::{InputKind, Operation};
use crate::subsystem::KernelContext;
use alloc::collections::VecDeque;
use rayos_base::input::InputEvent;
use rayos_vmm::VmBoard;
use rayos_vmm::devices::{VmDeviceKind, keyboard};

/// The maximum number of queued key events. It applies even if no quota limits the VM's input.
const QUEUED_MAX: usize = 1024;

/// Key events that wait until the guest's keyboard driver provides a buffer for them.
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
        let transport = chipset.devices.transport(VmDeviceKind::Keyboard);
        if keyboard::discard_status(transport, memory) {
            account.retry_soon(cx);
        }
        while let Some((key, admitted)) = self.0.pop_front() {
            if !keyboard::maybe_send_key(transport, memory, &key) {
                self.0.push_front((key, admitted));
                return;
            }
            account.release(cx, admitted);
        }
    }

    pub(crate) fn release(&mut self, cx: &mut KernelContext, account: &VmAccount) {
        for (_, admitted) in self.0.drain(..) {
            account.release(cx, admitted);
        }
    }
}
