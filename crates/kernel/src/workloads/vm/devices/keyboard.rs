//! The guest's keyboard (virtio 1.2, 5.8).

use super::account::{Account, Admitted, BATCH};
use super::{Kind, bytes_of};
use crate::handlers::{InputKind, Operation};
use crate::subsystem::Around;
use crate::workloads::vm::machine::Board;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use rayos_base::input::{InputEvent, event};

/// Also without a quota.
const WAITING_MAX: usize = 1024;

/// The answer to what the driver has selected.
pub fn configuration(question: [u8; 2]) -> Vec<u8> {
    const NAME: u8 = 1;
    const EVENTS: u8 = 0x11;
    const KEYS: u8 = 1;
    const REPEATS: u8 = 0x14;
    let answer: &[u8] = match question {
        [NAME, 0] => b"RayOS keyboard",
        [EVENTS, KEYS] => &[0xff; 16],
        [EVENTS, REPEATS] => &[0],
        _ => &[],
    };
    [&question[..], &[answer.len() as u8, 0, 0, 0, 0, 0], answer].concat()
}

/// Keys that wait for a buffer of the guest.
#[derive(Default)]
pub struct Keys(VecDeque<(InputEvent, Admitted)>);

impl Keys {
    pub fn add(&mut self, around: &mut Around, account: &mut Account, key: InputEvent) {
        if self.0.len() < WAITING_MAX
            && let Ok(admitted) = account.admit(around, Operation::Input(InputKind::Key))
        {
            self.0.push_back((key, admitted));
            account.again(around.now());
        }
    }

    pub fn serve(
        &mut self,
        around: &mut Around,
        account: &mut Account,
        Board { chips, memory, .. }: &mut Board,
    ) {
        const EVENTS: usize = 0;
        const LIGHTS: usize = 1;
        let transport = chips.devices.transport(Kind::Keyboard);
        for _ in 0..BATCH {
            let Some(message) = transport.take(LIGHTS, memory) else {
                break;
            };
            transport.answer(LIGHTS, memory, message, &[]);
            account.again_soon(around);
        }
        while !self.0.is_empty()
            && let Some(first) = transport.take(EVENTS, memory)
        {
            let next = transport
                .take(EVENTS, memory)
                .and_then(|second| Some((second, self.0.pop_front()?)));
            let Some((second, (key, admitted))) = next else {
                return transport.put_back(EVENTS, 1);
            };
            let words = [
                u32::from(key.code) << 16 | u32::from(key.kind),
                key.value as u32,
            ];
            transport.answer(EVENTS, memory, first, &bytes_of(&words));
            transport.answer(
                EVENTS,
                memory,
                second,
                &bytes_of(&[event::SYNCHRONIZE.into(), 0]),
            );
            account.release(around, admitted);
        }
    }

    pub fn release(&mut self, around: &mut Around, account: &Account) {
        self.0
            .drain(..)
            .for_each(|(_, admitted)| account.release(around, admitted));
    }
}
