//! Sliding window for replay protection and acknowledgements.

/// How many of the most recent numbers are tracked.
pub(crate) const WINDOW_SPAN: u64 = u128::BITS as u64;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ReplayWindow {
    /// One past the highest number received.
    pub end: u64,
    /// Bit 0 stands for `end - 1`.
    pub bits: u128,
}

impl ReplayWindow {
    /// Whether `number` was received; `None` if it is older than the window.
    pub fn contains(&self, number: u64) -> Option<bool> {
        if number >= self.end {
            return Some(false);
        }
        let age = self.end - 1 - number;
        (age < WINDOW_SPAN).then(|| self.bits >> age & 1 == 1)
    }

    pub fn insert(&mut self, number: u64) {
        let end = number.saturating_add(1);
        if end > self.end {
            let ahead = u32::try_from(end - self.end).unwrap_or(u32::MAX);
            self.bits = self.bits.checked_shl(ahead).unwrap_or(0);
            self.end = end;
        }
        let age = self.end - end;
        if age < WINDOW_SPAN {
            self.bits |= 1 << age;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_base::prng::Prng;
    use std::collections::BTreeSet;

    #[test]
    fn behaves_like_a_set_within_its_span() {
        let mut prng = Prng::new(1);
        let (mut window, mut set) = (ReplayWindow::default(), BTreeSet::new());
        for _ in 0..20_000 {
            let number = window.end.saturating_sub(200) + prng.below(230);
            let expected = match window.end.saturating_sub(number) {
                age if age > WINDOW_SPAN => None,
                _ => Some(set.contains(&number)),
            };
            assert_eq!(window.contains(number), expected, "{number} of {window:?}");
            if expected.is_some() {
                window.insert(number);
                set.insert(number);
            }
        }
        window.insert(u64::MAX - 1);
        assert_eq!((window.bits, window.contains(0)), (1, None));
    }
}
