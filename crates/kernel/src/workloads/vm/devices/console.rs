//! Joins serial line and virtio console (virtio 1.2, 5.3) to one terminal.

use super::Kind;
use super::account::{Account, BATCH};
use crate::handlers::Operation;
use crate::security::Security;
use crate::subsystem::Around;
use crate::workloads::containers::printed::Printed;
use crate::workloads::vm::machine::Board;
use alloc::string::String;
use rayos_base::capability::{Asked, Capability};
use rayos_base::fixed::{Queue, Text};
use rayos_base::limits::LINE_MAX;
use rayos_base::subject::Subject;

const RECEIVE: usize = 0;
const SEND: usize = 1;
/// Keys that wait here, and again at the serial port.
const TYPED_BYTES: usize = 4096;
/// No more of the output is kept.
const MESSAGE_BYTES_MAX: usize = 16 << 10;

#[derive(Default)]
pub struct GuestConsole {
    typed: Queue<u8, TYPED_BYTES>,
    /// For the audit trail.
    line: Text<LINE_MAX>,
}

impl GuestConsole {
    /// Says how many keys found room.
    pub fn type_keys(
        &mut self,
        around: &mut Around,
        account: &mut Account,
        keys: &[u8],
    ) -> Result<usize, String> {
        let now = around.now();
        let asked = Asked::of(Subject::Tenant(account.tenant), Capability::ConsoleRead);
        around.with(|security: &mut Security, around| {
            security.check_capability(now, &mut around.handlers, &asked, "vm")
        })?;
        let count = self.typed.push_some(keys);
        for key in &keys[..count] {
            match key {
                b'\r' | b'\n' => around.handlers.on_console_line(
                    now,
                    account.tenant,
                    &core::mem::take(&mut self.line),
                ),
                b' '..=b'~' => self.line.push_cut(char::from(*key).encode_utf8(&mut [0])),
                _ => self.line.push_cut("?"),
            }
        }
        account.again(now);
        Ok(count)
    }

    pub fn serve(
        &mut self,
        around: &mut Around,
        account: &mut Account,
        Board { chips, memory, .. }: &mut Board,
        printed: &mut Printed,
    ) {
        let mut output = core::mem::take(&mut chips.serial.output);
        let uses_console = &mut chips.devices.uses_console;
        *uses_console &= output.is_empty();
        let transport = &mut chips.devices.transports[Kind::Console as usize];
        for left in (0..BATCH).rev() {
            let Some(message) = transport.take(SEND, memory) else {
                break;
            };
            output.extend(message.read(memory, 0, MESSAGE_BYTES_MAX));
            transport.answer(SEND, memory, message, &[]);
            *uses_console = true;
            if left == 0 {
                account.again_soon(around);
            }
        }
        if !output.is_empty()
            && account
                .admit(
                    around,
                    Operation::ConsoleWrite {
                        bytes: output.len(),
                    },
                )
                .is_ok()
        {
            printed.add(&output);
        }
        if !*uses_console {
            let room = TYPED_BYTES.saturating_sub(chips.serial.input.len());
            chips
                .serial
                .input
                .extend((0..room).map_while(|_| self.typed.pop()));
        } else if !self.typed.is_empty()
            && let Some(message) = transport.take(RECEIVE, memory)
        {
            let count = transport.answer(RECEIVE, memory, message, self.typed.oldest());
            self.typed.skip(count);
            account.again_soon(around);
        }
    }
}
