//! A `u64` packed into 32 bits: a 27-bit mantissa and a shift.

const MANTISSA_BITS: u32 = 27;
const VALUE_MAX: u64 = 1 << 57;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct PackedU64(u32);

impl PackedU64 {
    /// The marker for an unknown value. It is greater than the encoding of any number.
    pub(super) const UNKNOWN: Self = Self(u32::MAX);

    pub(super) fn of(value: Option<u64>) -> Self {
        let Some(value) = value else {
            return Self::UNKNOWN;
        };
        let value = value.min(VALUE_MAX);
        let shift = value.bit_width().saturating_sub(MANTISSA_BITS);
        // The shifted value fits in 27 bits.
        Self((value >> shift) as u32 | shift << MANTISSA_BITS)
    }

    pub(super) fn get(self) -> Option<u64> {
        let value = u64::from(self.0 & ((1 << MANTISSA_BITS) - 1)) << (self.0 >> MANTISSA_BITS);
        (self != Self::UNKNOWN).then_some(value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_keeps_its_first_eight_digits() {
        for value in [
            0,
            1,
            254,
            (1 << MANTISSA_BITS) - 1,
            1 << MANTISSA_BITS,
            123_456_789_012,
            VALUE_MAX,
        ] {
            let unpacked = PackedU64::of(Some(value)).get().unwrap();
            assert!(
                value - unpacked <= value / 100_000_000,
                "{value} {unpacked}"
            );
        }
        assert_eq!(PackedU64::of(Some(u64::MAX)).get(), Some(VALUE_MAX));
        assert_eq!(PackedU64::of(None).get(), None);
    }
}
