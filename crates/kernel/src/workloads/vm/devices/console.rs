//! One terminal for the serial line and virtio console (virtio 1.2, 5.3).

use super::VmAccount;
use crate::handlers::Operation;
use crate::security::Security;
use crate::subsystem::KernelContext;
use crate::workloads::stdout::StdoutBuffer;
use crate::workloads::vm::Lookup;
use alloc::string::String;
use rayos_base::capability::{Capability, CapabilityRequest};
use rayos_base::fixed::{Queue, Text};
use rayos_base::limits::LINE_MAX;
use rayos_base::subject::Subject;
use rayos_vmm::VmBoard;
use rayos_vmm::devices::{BATCH_CHAINS, VmDeviceKind};

const RECEIVE: usize = 0;
const SEND: usize = 1;
/// The size of the terminal's input buffer. The serial port's input buffer has the same size.
const INPUT_BYTES: usize = 4096;
/// Maximum output per descriptor chain. Longer output is truncated.
const MESSAGE_BYTES_MAX: usize = 16 << 10;

#[derive(Default)]
pub(crate) struct GuestConsole {
    input: Queue<u8, INPUT_BYTES>,
    /// The line that is being typed. When it is complete, it is recorded in the node's audit trail.
    line: Text<LINE_MAX>,
}

impl GuestConsole {
    /// Queues input; returns the number of bytes accepted.
    pub(crate) fn type_keys(
        &mut self,
        cx: &mut KernelContext,
        account: &mut VmAccount,
        keys: &[u8],
    ) -> Result<usize, String> {
        let now = cx.now();
        let request =
            CapabilityRequest::of(Subject::Tenant(account.tenant), Capability::ConsoleRead);
        cx.with(|security: &mut Security, cx| {
            security.check_capability(now, &mut cx.handlers, &request, "vm")
        })?;
        let count = self.input.push_partial(keys);
        for key in &keys[..count] {
            match key {
                b'\r' | b'\n' => cx.handlers.on_console_line(
                    now,
                    account.tenant,
                    &core::mem::take(&mut self.line),
                ),
                b' '..=b'~' => self
                    .line
                    .push_truncated(char::from(*key).encode_utf8(&mut [0])),
                _ => self.line.push_truncated("?"),
            }
        }
        account.schedule_retry(now);
        Ok(count)
    }

    pub(crate) fn serve(
        &mut self,
        cx: &mut KernelContext,
        account: &mut VmAccount,
        VmBoard {
            chipset, memory, ..
        }: &mut VmBoard,
        console_log: &mut StdoutBuffer,
    ) {
        let mut output = core::mem::take(&mut chipset.serial.output);
        let uses_console = &mut chipset.devices.uses_console;
        if !output.is_empty() {
            *uses_console = false;
        }

        let transport = &mut chipset.devices.transports[VmDeviceKind::Console as usize];
        for left in (0..BATCH_CHAINS).rev() {
            let Some(chain) = transport.pop_available(SEND, memory) else {
                break;
            };
            output.extend(chain.read(memory, 0, MESSAGE_BYTES_MAX));
            transport.complete(SEND, memory, chain, &[]);
            *uses_console = true;
            if left == 0 {
                account.retry_soon(cx);
            }
        }

        if !output.is_empty() {
            let write = Operation::ConsoleWrite {
                bytes: output.len(),
            };
            if account.admit(cx, write).is_ok() {
                console_log.append(&output);
            }
        }

        // The guest has both a serial port and a virtio console. Send the input to the one to which the guest wrote
        // last.
        if !*uses_console {
            while chipset.serial.input.len() < INPUT_BYTES
                && let Some(key) = self.input.pop()
            {
                chipset.serial.input.push_back(key);
            }
        } else if !self.input.is_empty()
            && let Some(chain) = transport.pop_available(RECEIVE, memory)
        {
            let count = transport.complete(RECEIVE, memory, chain, self.input.front_slice());
            self.input.skip(count);
            account.retry_soon(cx);
        }
    }
}
