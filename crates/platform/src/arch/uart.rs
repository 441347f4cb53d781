//! The registers of the first serial port, with a single owner.

use core::sync::atomic::{AtomicBool, Ordering::AcqRel};
use uart_16550::Uart16550;
use uart_16550::backend::PioBackend;

pub type Uart = Uart16550<PioBackend>;

const COM1: u16 = 0x3f8;
static IS_TAKEN: AtomicBool = AtomicBool::new(false);

/// Returns COM1 on the first call, and `None` afterwards. The driver checks whether the device exists.
pub fn take_com1() -> Option<Uart> {
    if IS_TAKEN.swap(true, AcqRel) {
        return None;
    }
    // SAFETY: nothing else uses COM1's eight ports, and the flag above ensures a single owner.
    unsafe { Uart16550::new_port(COM1).ok() }
}
