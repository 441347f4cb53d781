//! Channel 2 of the 8254 timer, against which boot loaders calibrate the TSC.
//!
//! Limits: one countdown of 16 bits (mode 0), which starts when it is written and cannot be read back.

use serde::{Deserialize, Serialize};

pub(super) const COUNTER_PORT: u16 = 0x42;
pub(super) const STATUS_PORT: u16 = 0x61;

const HZ: u64 = 1_193_182;
const STATUS_OUTPUT: u8 = 1 << 5;

#[derive(Default, Serialize, Deserialize)]
pub struct GuestPit {
    count: u16,
    /// The guest's TSC at which the output goes high.
    deadline: u64,
}

impl GuestPit {
    /// Takes one byte of the count; the low byte comes first.
    pub fn write_counter(&mut self, byte: u8, tsc: u64, tsc_hz: u64) {
        self.count = self.count >> 8 | u16::from(byte) << 8;
        self.deadline = tsc.saturating_add(tsc_hz.saturating_mul(self.count.into()) / HZ);
    }

    pub const fn status(&self, tsc: u64) -> u8 {
        if tsc >= self.deadline {
            STATUS_OUTPUT
        } else {
            0
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_output_goes_high_when_the_count_has_run_out() {
        let mut pit = GuestPit::default();
        for byte in 1000_u16.to_le_bytes() {
            pit.write_counter(byte, 500, 2 * HZ);
        }
        assert_eq!((pit.status(2499), pit.status(2500)), (0, STATUS_OUTPUT));
    }
}
