//! The guest's serial port: an emulated 16550 UART.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

/// The first I/O port of COM1.
pub(crate) const FIRST_PORT: u16 = 0x3f8;
pub(crate) const PORT_COUNT: u16 = 8;
pub(crate) const INTERRUPT_PIN: usize = 4;

/// The maximum number of output bytes in one slice. A guest normally writes at most a few hundred.
const OUTPUT_BYTES_MAX: usize = 64 << 10;

const IER_RX_READY: u8 = 1 << 0;
const IER_TX_EMPTY: u8 = 1 << 1;
const MCR_LOOPBACK: u8 = 1 << 4;
const LCR_DLAB: u8 = 1 << 7;

#[derive(Default, Serialize, Deserialize)]
pub struct GuestUart {
    pub input: VecDeque<u8>,
    pub output: Vec<u8>,
    interrupt_enable: u8,
    is_fifo_enabled: bool,
    line_control: u8,
    modem_control: u8,
    scratch: u8,
    divisor: [u8; 2],
    /// Whether a transmitter-empty interrupt is pending.
    is_tx_empty_pending: bool,
    is_asserted: bool,
}

impl GuestUart {
    pub fn read(&mut self, register: u16) -> u8 {
        let value = self.read_register(register);
        if !self.has_pending_interrupt() {
            self.is_asserted = false;
        }
        value
    }

    fn read_register(&mut self, register: u16) -> u8 {
        match register {
            0 | 1 if self.line_control & LCR_DLAB != 0 => self.divisor[usize::from(register)],
            0 => self.input.pop_front().unwrap_or(0),
            1 => self.interrupt_enable,
            2 => self.identify(),
            3 => self.line_control,
            4 => self.modem_control,
            // The transmitter is always empty.
            5 => 0x60 | u8::from(!self.input.is_empty()),
            6 if self.modem_control & MCR_LOOPBACK != 0 => {
                (self.modem_control & 0x0c) << 4
                    | (self.modem_control & 2) << 3
                    | (self.modem_control & 1) << 5
            }
            // DCD, DSR and CTS are asserted.
            6 => 0xb0,
            _ => self.scratch,
        }
    }

    pub fn write(&mut self, register: u16, value: u8) {
        match register {
            0 | 1 if self.line_control & LCR_DLAB != 0 => {
                self.divisor[usize::from(register)] = value
            }
            0 if self.modem_control & MCR_LOOPBACK != 0 => {}
            0 => {
                if self.output.len() < OUTPUT_BYTES_MAX {
                    self.output.push(value);
                }
                self.is_tx_empty_pending = true;
            }
            1 => {
                if value & IER_TX_EMPTY != 0 && self.interrupt_enable & IER_TX_EMPTY == 0 {
                    self.is_tx_empty_pending = true;
                }
                self.interrupt_enable = value & 0x0f;
            }
            2 => self.is_fifo_enabled = value & 1 != 0,
            3 => self.line_control = value,
            4 => self.modem_control = value,
            7 => self.scratch = value,
            _ => {}
        }
    }

    /// Reads the interrupt identification register. If it reports that the transmitter is empty, the read clears that
    /// interrupt.
    fn identify(&mut self) -> u8 {
        let cause = if self.interrupt_enable & IER_RX_READY != 0 && !self.input.is_empty() {
            4
        } else if self.interrupt_enable & IER_TX_EMPTY != 0 && self.is_tx_empty_pending {
            self.is_tx_empty_pending = false;
            2
        } else {
            1
        };
        cause | if self.is_fifo_enabled { 0xc0 } else { 0 }
    }

    /// Returns whether to raise an interrupt. After returning `true`, it returns `false` until all causes of the
    /// interrupt have been cleared.
    pub fn take_interrupt(&mut self) -> bool {
        let was_asserted = self.is_asserted;
        self.is_asserted = self.has_pending_interrupt();
        self.is_asserted && !was_asserted
    }

    fn has_pending_interrupt(&self) -> bool {
        self.interrupt_enable & IER_RX_READY != 0 && !self.input.is_empty()
            || self.interrupt_enable & IER_TX_EMPTY != 0 && self.is_tx_empty_pending
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_interrupts_once_for_each_reason() {
        let mut serial = GuestUart::default();
        assert!(!serial.take_interrupt());
        serial.write(1, IER_RX_READY | IER_TX_EMPTY);
        assert!(serial.take_interrupt() && !serial.take_interrupt());
        assert_eq!((serial.read(2), serial.read(2)), (2, 1));
        assert!(!serial.take_interrupt());
        serial.input.push_back(b'a');
        assert!(serial.take_interrupt());
        assert_eq!((serial.read(5), serial.read(2)), (0x61, 4));
        assert_eq!((serial.read(0), serial.read(5)), (b'a', 0x60));
        serial.input.push_back(b'c');
        assert!(serial.take_interrupt(), "it has asked anew meanwhile");
        serial.read(0);
        serial.write(0, b'b');
        assert!(serial.take_interrupt());
        assert_eq!(serial.output, b"b");
    }

    /// The checks with which Linux probes for a UART.
    #[test]
    fn drivers_find_a_16550() {
        let mut serial = GuestUart::default();
        serial.write(1, 0xff);
        assert_eq!(serial.read(1), 0x0f);
        serial.write(4, 0x1a);
        assert_eq!(serial.read(6) & 0xf0, 0x90);
        serial.write(2, 1);
        assert_eq!(serial.read(2) >> 6, 3);
        serial.write(3, LCR_DLAB);
        serial.write(0, 12);
        assert_eq!((serial.read(0), serial.output.len()), (12, 0));
    }
}
