//! The guest's I/O APIC, which routes device interrupts to vectors.

use super::apic::ApicMessage;
use super::devices::{DEVICE_COUNT, FIRST_PIN};
use serde::{Deserialize, Serialize};

/// The standard base address.
pub(crate) const MMIO_ADDRESS: u64 = 0xfec0_0000;
pub(crate) const MMIO_BYTES: u64 = 0x1000;
const PINS_MAX: usize = FIRST_PIN + DEVICE_COUNT;

const SELECT: u64 = 0;
const WINDOW: u64 = 0x10;
const VERSION: u32 = 0x11;
const MASKED: u64 = 1 << 16;

#[derive(Serialize, Deserialize)]
pub struct IoApic {
    selected: u32,
    last_pin: u8,
    pins: [u64; PINS_MAX],
}

impl IoApic {
    /// Linux reads each pin several times at boot, so it is told only of those that the machine's devices need.
    pub const fn new(device_pins: usize) -> Self {
        Self {
            selected: 0,
            last_pin: (FIRST_PIN + device_pins - 1) as u8,
            pins: [MASKED; PINS_MAX],
        }
    }

    pub fn read(&self, offset: u64) -> u32 {
        match (offset, self.selected) {
            (SELECT, selected) => selected,
            (WINDOW, 1) => VERSION | u32::from(self.last_pin) << 16,
            (WINDOW, _) => self
                .entry()
                .map_or(0, |(pin, shift)| (self.pins[pin] >> shift) as u32),
            _ => 0,
        }
    }

    pub fn write(&mut self, offset: u64, value: u32) {
        match offset {
            SELECT => self.selected = value & 0xff,
            WINDOW => {
                if let Some((pin, shift)) = self.entry() {
                    let other_half = self.pins[pin] & !(0xffff_ffff << shift);
                    self.pins[pin] = other_half | u64::from(value) << shift;
                }
            }
            _ => {}
        }
    }

    /// Returns the pin whose redirection entry is selected, and the bit offset of the selected half of that entry.
    fn entry(&self) -> Option<(usize, u32)> {
        let half = self.selected.checked_sub(0x10)?;
        let pin = half as usize / 2;
        (pin < PINS_MAX).then_some((pin, half % 2 * 32))
    }

    /// The message for an interrupt on `pin`, unless the pin is masked.
    pub fn message_for(&self, pin: usize) -> Option<ApicMessage> {
        let entry = *self.pins.get(pin)?;
        (entry & MASKED == 0).then_some(ApicMessage(entry >> 56 << 32 | entry & 0x8ff))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pin_has_the_vector_that_the_guest_gives_it() {
        let mut io_apic = IoApic::new(3);
        assert_eq!(io_apic.message_for(4), None);
        for (selected, value) in [(0x18, 0x0000_0024), (0x19, 0x0100_0000), (0xff, 1)] {
            io_apic.write(SELECT, selected);
            io_apic.write(WINDOW, value);
        }
        assert_eq!(io_apic.message_for(4), Some(ApicMessage(1 << 32 | 0x24)));
        io_apic.write(SELECT, 0x19);
        assert_eq!(io_apic.read(WINDOW), 0x0100_0000);
        io_apic.write(SELECT, 1);
        assert_eq!(io_apic.read(WINDOW) >> 16, 7);
        assert_eq!(io_apic.message_for(PINS_MAX), None);
    }
}
