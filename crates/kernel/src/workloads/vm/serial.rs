//! The guest's serial port, as a 16550 has it.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

/// The first of its eight ports, and its interrupt: those of COM1.
pub const FIRST_PORT: u16 = 0x3f8;
pub const PORTS: u16 = 8;
pub const PIN: usize = 4;

/// Text of one slice; a guest writes some hundred bytes in that time.
const OUTPUT_BYTES_MAX: usize = 64 << 10;

const ON_INPUT: u8 = 1 << 0;
const ON_ROOM: u8 = 1 << 1;
const LOOPS_BACK: u8 = 1 << 4;
const SHOWS_DIVISOR: u8 = 1 << 7;

#[derive(Default, Serialize, Deserialize)]
pub struct Serial {
    pub input: VecDeque<u8>,
    pub output: Vec<u8>,
    /// On what it interrupts.
    enabled: u8,
    is_buffered: bool,
    line: u8,
    modem: u8,
    scratch: u8,
    divisor: [u8; 2],
    /// The last byte has left, and the guest does not know it yet.
    has_room_news: bool,
    is_asking: bool,
}

impl Serial {
    pub fn read(&mut self, register: u16) -> u8 {
        let value = self.look(register);
        self.is_asking &= self.has_reason();
        value
    }

    fn look(&mut self, register: u16) -> u8 {
        match register {
            0 | 1 if self.line & SHOWS_DIVISOR != 0 => self.divisor[usize::from(register)],
            0 => self.input.pop_front().unwrap_or(0),
            1 => self.enabled,
            2 => self.identify(),
            3 => self.line,
            4 => self.modem,
            // It can always take a byte, and has sent all.
            5 => 0x60 | u8::from(!self.input.is_empty()),
            6 if self.modem & LOOPS_BACK != 0 => {
                (self.modem & 0x0c) << 4 | (self.modem & 2) << 3 | (self.modem & 1) << 5
            }
            // Somebody is there.
            6 => 0xb0,
            _ => self.scratch,
        }
    }

    pub fn write(&mut self, register: u16, value: u8) {
        match register {
            0 | 1 if self.line & SHOWS_DIVISOR != 0 => self.divisor[usize::from(register)] = value,
            0 if self.modem & LOOPS_BACK != 0 => {}
            0 => {
                if self.output.len() < OUTPUT_BYTES_MAX {
                    self.output.push(value);
                }
                self.has_room_news = true;
            }
            1 => {
                self.has_room_news |= value & ON_ROOM != 0 && self.enabled & ON_ROOM == 0;
                self.enabled = value & 0x0f;
            }
            2 => self.is_buffered = value & 1 != 0,
            3 => self.line = value,
            4 => self.modem = value,
            7 => self.scratch = value,
            _ => {}
        }
    }

    /// Why it interrupts; the guest knows it from then on.
    fn identify(&mut self) -> u8 {
        let cause = if self.enabled & ON_INPUT != 0 && !self.input.is_empty() {
            4
        } else if self.enabled & ON_ROOM != 0 && self.has_room_news {
            self.has_room_news = false;
            2
        } else {
            1
        };
        cause | if self.is_buffered { 0xc0 } else { 0 }
    }

    /// Does it begin to interrupt? It does so once until its reasons are gone.
    pub fn interrupts(&mut self) -> bool {
        let is_asking = self.has_reason();
        let was_asking = core::mem::replace(&mut self.is_asking, is_asking);
        is_asking && !was_asking
    }

    fn has_reason(&self) -> bool {
        self.enabled & ON_INPUT != 0 && !self.input.is_empty()
            || self.enabled & ON_ROOM != 0 && self.has_room_news
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_interrupts_once_for_each_reason() {
        let mut serial = Serial::default();
        assert!(!serial.interrupts());
        serial.write(1, ON_INPUT | ON_ROOM);
        assert!(serial.interrupts() && !serial.interrupts());
        assert_eq!((serial.read(2), serial.read(2)), (2, 1));
        assert!(!serial.interrupts());
        serial.input.push_back(b'a');
        assert!(serial.interrupts());
        assert_eq!((serial.read(5), serial.read(2)), (0x61, 4));
        assert_eq!((serial.read(0), serial.read(5)), (b'a', 0x60));
        serial.input.push_back(b'c');
        assert!(serial.interrupts(), "it has asked anew meanwhile");
        serial.read(0);
        serial.write(0, b'b');
        assert!(serial.interrupts());
        assert_eq!(serial.output, b"b");
    }

    /// What Linux looks for before it believes in a port.
    #[test]
    fn drivers_find_a_16550() {
        let mut serial = Serial::default();
        serial.write(1, 0xff);
        assert_eq!(serial.read(1), 0x0f);
        serial.write(4, 0x1a);
        assert_eq!(serial.read(6) & 0xf0, 0x90);
        serial.write(2, 1);
        assert_eq!(serial.read(2) >> 6, 3);
        serial.write(3, SHOWS_DIVISOR);
        serial.write(0, 12);
        assert_eq!((serial.read(0), serial.output.len()), (12, 0));
    }
}
