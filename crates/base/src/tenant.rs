//! Tenants: the owners of quotas and counters; the first one is the kernel.

use crate::limits::TENANTS_MAX;
use core::fmt;

/// A tenant's number; 0 is the kernel itself.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Tenant(u8);

const _: () = assert!(TENANTS_MAX <= 1 << u8::BITS);

impl Tenant {
    pub const KERNEL: Self = Self(0);
    pub const LAST: Self = Self((TENANTS_MAX - 1) as u8);
    /// The number of standard tenants, which always appear in listings. Other tenants take no memory until they are
    /// used.
    pub const STANDARD_COUNT: usize = 8;
    /// Tenants from this number on are temporary: the node allocates them to pods and virtual machines.
    pub(crate) const FIRST_TEMPORARY: usize = 64;

    /// Returns the tenant with this number, or `None` if the number is out of range.
    pub const fn new(number: usize) -> Option<Self> {
        if number < TENANTS_MAX {
            Some(Self(number as u8))
        } else {
            None
        }
    }

    /// Parses `1` or `tenant-1`. All commands parse tenants with this function.
    pub fn parse(word: &str) -> Option<Self> {
        let number = word.trim_prefix("tenant-");
        number.parse().ok().and_then(Self::new)
    }

    /// The index in a table of tenants.
    pub const fn index(self) -> usize {
        self.0 as usize
    }

    pub const fn is_temporary(self) -> bool {
        self.index() >= Self::FIRST_TEMPORARY
    }

    pub fn all() -> impl Iterator<Item = Self> {
        (0..TENANTS_MAX).filter_map(Self::new)
    }
}

impl fmt::Display for Tenant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tenant_numbers_are_bounded_and_parsed() {
        assert_eq!(Tenant::all().count(), TENANTS_MAX);
        assert_eq!(Tenant::new(TENANTS_MAX), None);
        assert_eq!(Tenant::new(0), Some(Tenant::KERNEL));
        for word in ["1", "tenant-1"] {
            assert_eq!(Tenant::parse(word), Tenant::new(1));
        }
        for word in ["", "tenant-", "tenant1", "-1", "tenant-256"] {
            assert_eq!(Tenant::parse(word), None, "{word}");
        }
    }
}
