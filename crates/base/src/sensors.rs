//! Hardware health sensors.

/// Sensor readings; a field is `None` if the processor lacks the register.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Sensors {
    /// The number of machine-check errors corrected since the last reading.
    pub corrected_errors: Option<u64>,
    /// The margin to the throttling temperature in degrees Celsius. It is 0 while the processor is throttling.
    pub thermal_margin: Option<u8>,
}

/// Decodes the number of corrected errors from `IA32_MCi_STATUS` (Intel SDM 3B, 17.3.2.2).
pub const fn decode_corrected_errors(status: u64, has_counter: bool) -> u64 {
    let is_valid = status >> 63 != 0;
    let has_overflowed = status >> 62 & 1 != 0;
    let is_uncorrected = status >> 61 & 1 != 0;
    let counted = status >> 38 & 0x7fff;
    if !is_valid || is_uncorrected {
        0
    } else if has_counter && counted > 0 {
        counted
    } else {
        1 + has_overflowed as u64
    }
}

/// Decodes the degrees left before throttling from `IA32_THERM_STATUS` (Intel SDM 3B, 16.8.5.2).
pub fn decode_thermal_margin(status: u64) -> Option<u8> {
    let is_valid = status >> 31 & 1 != 0;
    let is_throttling = status & 1 != 0;
    is_valid.then_some(if is_throttling {
        0
    } else {
        (status >> 16 & 0x7f) as u8
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_valid_and_corrected_errors_count() {
        assert_eq!(decode_corrected_errors(0x1000_0000_0000_009f, true), 0);
        assert_eq!(decode_corrected_errors(0xb000_0000_0000_009f, true), 0);
        assert_eq!(decode_corrected_errors(0x9000_0000_0000_009f, true), 1);
        assert_eq!(decode_corrected_errors(0xd000_0140_0000_009f, true), 5);
        assert_eq!(decode_corrected_errors(0xd000_0140_0000_009f, false), 2);
    }

    #[test]
    fn a_processor_that_throttles_has_no_margin() {
        assert_eq!(decode_thermal_margin(0x8837_0000), Some(55));
        assert_eq!(decode_thermal_margin(0x8802_0001), Some(0));
        assert_eq!(decode_thermal_margin(0x0837_0000), None);
    }
}
