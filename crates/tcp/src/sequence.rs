//! Sequence numbers: 32 bits that wrap (RFC 9293, section 3.4).

use core::ops::{Add, Sub};
use serde::{Deserialize, Serialize};

/// A position in the byte stream of one direction.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Sequence(u32);

impl Sequence {
    pub(crate) const fn new(number: u32) -> Self {
        Self(number)
    }

    pub(crate) const fn number(self) -> u32 {
        self.0
    }

    pub(crate) const fn is_before(self, other: Self) -> bool {
        (self.0.wrapping_sub(other.0) as i32) < 0
    }

    pub(crate) const fn is_after(self, other: Self) -> bool {
        other.is_before(self)
    }

    /// Distance from `earlier`, which must not be after `self`.
    pub(crate) const fn since(self, earlier: Self) -> usize {
        self.0.wrapping_sub(earlier.0) as usize
    }

    /// The distance from `earlier`, or 0 if `earlier` is after `self`.
    pub(crate) const fn saturating_since(self, earlier: Self) -> usize {
        if self.is_after(earlier) {
            self.since(earlier)
        } else {
            0
        }
    }

    /// The `const` equivalent of `+`.
    pub(crate) const fn wrapping_add(self, bytes: usize) -> Self {
        Self(self.0.wrapping_add(bytes as u32))
    }

    pub(crate) const fn later(self, other: Self) -> Self {
        if self.is_before(other) { other } else { self }
    }

    pub(crate) const fn earlier(self, other: Self) -> Self {
        if self.is_before(other) { self } else { other }
    }
}

impl Add<usize> for Sequence {
    type Output = Self;

    fn add(self, bytes: usize) -> Self {
        self.wrapping_add(bytes)
    }
}

impl Sub<usize> for Sequence {
    type Output = Self;

    fn sub(self, bytes: usize) -> Self {
        Self(self.0.wrapping_sub(bytes as u32))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn order_holds_across_the_wrap() {
        let before = Sequence::new(u32::MAX - 2);
        let after = Sequence::new(u32::MAX - 2) + 5;
        assert_eq!(after.number(), 2);
        assert!(before.is_before(after) && after.is_after(before));
        assert_eq!((after.since(before), after - 5), (5, before));
        assert_eq!(
            (
                before.saturating_since(after),
                after.saturating_since(before)
            ),
            (0, 5)
        );
        assert_eq!(before.later(after), after.later(before));
        assert_eq!(before.earlier(after), before);
    }
}
