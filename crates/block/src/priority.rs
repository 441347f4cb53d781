//! The 18 priorities of requests; 0 is the most urgent.

use core::fmt;

/// 0 is for urgent kernel requests, 1 to 8 are real time, 9 to 16 are best effort, and 17 is served when the disk is
/// otherwise idle.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct IoPriority(u8);

impl IoPriority {
    pub const COUNT: usize = 18;
    /// Class names, highest priority first.
    pub const CLASSES: [&'static str; 4] = ["urgent", "real-time", "best-effort", "idle"];
    /// For logs, and flushes that acknowledgements wait for.
    pub const URGENT: Self = Self(0);
    /// For tenants that have a real-time task.
    pub const REAL_TIME: Self = Self::real_time(4);
    pub const DEFAULT: Self = Self(13);
    /// For background work such as scrubbing and resynchronising.
    pub const IDLE: Self = Self(17);

    pub(crate) const fn new(index: usize) -> Option<Self> {
        if index < Self::COUNT {
            Some(Self(index as u8))
        } else {
            None
        }
    }

    /// Level 0 to 7 of real time.
    pub(crate) const fn real_time(level: u8) -> Self {
        Self(1 + if level > 7 { 7 } else { level })
    }

    /// Level 0 to 7 of best effort.
    pub const fn best_effort(level: u8) -> Self {
        Self(9 + if level > 7 { 7 } else { level })
    }

    pub const fn index(self) -> usize {
        self.0 as usize
    }

    /// The relative share of a disk: 8 down to 1 within a class.
    pub const fn weight(self) -> u32 {
        match self.0 {
            0 => 8,
            index @ 1..=16 => 8 - (index as u32 - 1) % 8,
            _ => 1,
        }
    }

    pub const fn class(self) -> &'static str {
        Self::CLASSES[self.class_index()]
    }

    /// The index into `CLASSES`.
    pub(crate) const fn class_index(self) -> usize {
        match self.0 {
            0 => 0,
            1..=8 => 1,
            9..=16 => 2,
            _ => 3,
        }
    }
}

impl fmt::Display for IoPriority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn there_are_eighteen_and_each_has_a_class_and_a_weight() {
        let all: Vec<_> = (0..=IoPriority::COUNT)
            .filter_map(IoPriority::new)
            .collect();
        assert_eq!(all.len(), 18);
        assert!(all.is_sorted());
        let of = |class| all.iter().filter(|each| each.class() == class).count();
        assert_eq!(
            ["urgent", "real-time", "best-effort", "idle"].map(of),
            [1, 8, 8, 1]
        );
        assert_eq!(IoPriority::best_effort(0).weight(), 8);
        assert_eq!(IoPriority::best_effort(7).weight(), 1);
        assert_eq!(IoPriority::best_effort(4), IoPriority::DEFAULT);
    }
}
