//! The guest's keyboard (virtio 1.2, 5.8).

use super::virtio::GuestTransport;
use super::{BATCH_CHAINS, bytes_of};
use alloc::vec::Vec;
use rayos_base::input::{InputEvent, event};
use rayos_platform::memory::guest::GuestMemory;

const EVENT_QUEUE: usize = 0;
const STATUS_QUEUE: usize = 1;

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

/// Discards a batch of the driver's status updates, such as those for LEDs. Returns whether there were any.
pub fn discard_status(transport: &mut GuestTransport, memory: &mut GuestMemory) -> bool {
    for discarded in 0..BATCH_CHAINS {
        let Some(chain) = transport.pop_available(STATUS_QUEUE, memory) else {
            return discarded > 0;
        };
        transport.complete(STATUS_QUEUE, memory, chain, &[]);
    }
    true
}

/// Sends a key event followed by `EV_SYN`. Returns `false` unless the guest has buffers for both.
pub fn maybe_send_key(
    transport: &mut GuestTransport,
    memory: &mut GuestMemory,
    key: &InputEvent,
) -> bool {
    let Some(first) = transport.pop_available(EVENT_QUEUE, memory) else {
        return false;
    };
    let Some(second) = transport.pop_available(EVENT_QUEUE, memory) else {
        transport.put_back(EVENT_QUEUE, 1);
        return false;
    };
    let words = [
        u32::from(key.code) << 16 | u32::from(key.kind),
        key.value as u32,
    ];
    transport.complete(EVENT_QUEUE, memory, first, &bytes_of(&words));
    let sync = [event::EV_SYN.into(), 0];
    transport.complete(EVENT_QUEUE, memory, second, &bytes_of(&sync));
    true
}
