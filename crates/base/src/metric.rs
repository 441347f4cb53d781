//! Atomic counters, and the usage of bounded resources.

use core::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// A monotonic counter.
#[derive(Default)]
pub struct Counter(AtomicU64);

impl Counter {
    pub const fn new() -> Self {
        Self(AtomicU64::new(0))
    }

    pub fn increment(&self) {
        self.0.fetch_add(1, Relaxed);
    }

    pub fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

/// The usage of a bounded resource: a row of `limits` and of `status`.
///
/// Fields that are not tracked are `None`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Usage {
    /// The name of the capacity in `limits!`.
    pub name: &'static str,
    pub used: Option<u64>,
    pub high_water: Option<u64>,
    pub capacity: u64,
    /// Number of items rejected or evicted because the resource was full.
    pub refused: Option<u64>,
    /// Whether new items evict the oldest, so that being full is normal.
    pub is_ring: bool,
}

/// Builds the `Usage` of a limit: `usage!(PORTS_MAX, used: 3, high_water: 5, refused: 0)`.
#[macro_export]
macro_rules! usage {
    ($name:ident $(, $fact:ident: $count:expr)+) => {
        $crate::metric::Usage::of(stringify!($name), $name)
            $(.$fact($crate::metric::UsageCount::amount($count)))+
    };
}

/// Converts a count to `u64` for `usage!`.
pub trait UsageCount {
    fn amount(self) -> u64;
}

impl UsageCount for u64 {
    fn amount(self) -> u64 {
        self
    }
}

impl UsageCount for usize {
    fn amount(self) -> u64 {
        self as u64
    }
}

impl Usage {
    /// Creates a `Usage` with only the name and capacity set.
    pub const fn of(name: &'static str, capacity: usize) -> Self {
        Self {
            name,
            used: None,
            high_water: None,
            capacity: capacity as u64,
            refused: None,
            is_ring: false,
        }
    }

    pub const fn used(self, used: u64) -> Self {
        Self {
            used: Some(used),
            ..self
        }
    }

    pub const fn high_water(self, high_water: u64) -> Self {
        Self {
            high_water: Some(high_water),
            ..self
        }
    }

    pub const fn refused(self, refused: u64) -> Self {
        Self {
            refused: Some(refused),
            ..self
        }
    }

    pub const fn evicting(self) -> Self {
        Self {
            is_ring: true,
            ..self
        }
    }

    /// Returns the high-water mark, or the current usage if that is higher.
    pub fn peak(&self) -> u64 {
        let high_water = self.high_water.unwrap_or_default();
        self.used.unwrap_or_default().max(high_water)
    }

    /// Returns whether any item was rejected, or usage has ever reached `percent` of the capacity. The percentage is
    /// ignored for rings.
    pub fn is_near_limit(&self, percent: u64) -> bool {
        let is_filled = self.peak().saturating_mul(100) >= self.capacity.saturating_mul(percent);
        self.refused.is_some_and(|refused| refused > 0) || (is_filled && !self.is_ring)
    }

    /// Combines the usage of two instances of a resource by taking the higher usage and adding up the rejections.
    pub fn merge(self, other: &Self) -> Self {
        let sum = |a: Option<u64>, b: Option<u64>| match (a, b) {
            (None, None) => None,
            _ => Some(a.unwrap_or_default() + b.unwrap_or_default()),
        };
        Self {
            used: self.used.max(other.used),
            high_water: self.high_water.max(other.high_water),
            refused: sum(self.refused, other.refused),
            ..self
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_is_near_its_limit_by_usage_but_a_ring_only_by_rejections() {
        let usage = Usage::of("THREADS_MAX", 10);
        assert!(!usage.used(7).is_near_limit(80) && usage.used(8).is_near_limit(80));
        assert!(usage.used(1).high_water(9).is_near_limit(80));
        assert!(!usage.used(10).evicting().is_near_limit(80));
        assert!(usage.refused(1).is_near_limit(80));
        let merged = usage.used(1).refused(2).merge(&usage.used(3).refused(4));
        assert_eq!(
            (merged.used, merged.high_water, merged.refused),
            (Some(3), None, Some(6))
        );
    }
}
