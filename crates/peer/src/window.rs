//! Which numbers have come: against replays, and to confirm them.

/// How far behind the highest number one can be told from the others.
pub const WINDOW_SPAN: u64 = u128::BITS as u64;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Window {
    /// Behind the highest number that has come.
    pub end: u64,
    /// The lowest bit is that of the number before `end`.
    pub bits: u128,
}

impl Window {
    /// Has the number come? `None`: too long ago to know.
    pub fn has(&self, number: u64) -> Option<bool> {
        if number >= self.end {
            return Some(false);
        }
        let age = self.end - 1 - number;
        (age < WINDOW_SPAN).then(|| self.bits >> age & 1 == 1)
    }

    pub fn add(&mut self, number: u64) {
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
    fn a_window_knows_what_a_set_knows_as_far_back_as_it_reaches() {
        let mut prng = Prng::new(1);
        let (mut window, mut set) = (Window::default(), BTreeSet::new());
        for _ in 0..20_000 {
            let number = window.end.saturating_sub(200) + prng.below(230);
            let expected = match window.end.saturating_sub(number) {
                behind if behind > WINDOW_SPAN => None,
                _ => Some(set.contains(&number)),
            };
            assert_eq!(window.has(number), expected, "{number} of {window:?}");
            if expected.is_some() {
                window.add(number);
                set.insert(number);
            }
        }
        window.add(u64::MAX - 1);
        assert_eq!((window.bits, window.has(0)), (1, None));
    }
}
