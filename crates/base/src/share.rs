//! How much of a capacity one user may hold.
//!
//! The share is a dynamic threshold (Choudhury and Hahne, 1998): a multiple of what is still free. So it needs no list
//! of users, and whatever they take, some is left for the next one.

use crate::failure::Failure;
use crate::time::Duration;
use crate::verdict::Verdict;
use alloc::format;

/// One part in this many of each capacity is left to the admins and the kernel.
const RESERVE_DIVISOR: u64 = 8;
/// A user may hold this many times what is still free, which is three quarters of what the others do not use.
const HELD_PER_FREE: u64 = 3;

/// How long `status` warns after a share has refused a request.
pub const SHARE_WARNING_TIME: Duration = Duration::from_secs(300);

const OVER_SHARE: Refusal = Refusal {
    before: "quota exceeded: you have your share of the ",
    after: "; remove something first",
};
const BUSY: Refusal = Refusal {
    after: "; try again later",
    ..OVER_SHARE
};
const IN_RESERVE: Refusal = Refusal {
    before: "quota exceeded: the remaining ",
    after: " are reserved for admins",
};

/// The text of an error, around the name of what is counted.
struct Refusal {
    before: &'static str,
    after: &'static str,
}

impl Refusal {
    fn of(&self, what: &str) -> Failure {
        format!("{}{what}{}", self.before, self.after).into()
    }

    fn find<'a>(&self, error: &'a str) -> Option<&'a str> {
        let (_, rest) = error.split_once(self.before)?;
        let (what, _) = rest.split_once(self.after)?;
        Some(what)
    }
}

/// Returns what is counted, if `error` contains the refusal of a share. Only its text passes all layers above a check.
pub fn refused_share(error: &str) -> Option<&str> {
    let mut refusals = [OVER_SHARE, BUSY, IN_RESERVE].into_iter();
    refusals.find_map(|it| it.find(error))
}

/// The refusal of a share that becomes free by itself.
pub fn share_is_busy(what: &str) -> Failure {
    Failure {
        verdict: Verdict::Unavailable,
        ..BUSY.of(what)
    }
}

/// The use of one capacity.
#[derive(Clone, Copy, Debug)]
pub struct ShareUsage {
    /// What is counted, in the plural.
    pub what: &'static str,
    pub capacity: u64,
    pub total: u64,
    /// The part of `total` that is charged to the user.
    pub own: u64,
}

impl ShareUsage {
    /// What is free outside the reserve. `None` if the reserve is in use.
    fn free(&self) -> Option<u64> {
        let usable = self.capacity - self.capacity.div_ceil(RESERVE_DIVISOR);
        usable.checked_sub(self.total)
    }

    /// The use after the user has taken `amount` more.
    pub const fn plus(self, amount: u64) -> Self {
        Self {
            total: self.total.saturating_add(amount),
            own: self.own.saturating_add(amount),
            ..self
        }
    }

    /// How much more the user may take, for things that are counted in bytes.
    pub fn room(&self) -> u64 {
        let allowed = self.free().unwrap_or(0).saturating_mul(HELD_PER_FREE);
        allowed.saturating_sub(self.own) / (HELD_PER_FREE + 1)
    }

    /// Fails if the user has more than their share, or has reached into the reserve. A single unit is within every
    /// share, or nobody could take the last entry of a small table.
    pub fn check(&self) -> Result<(), Failure> {
        let free = self.free().ok_or_else(|| IN_RESERVE.of(self.what))?;
        if self.own > 1 && self.own > free.saturating_mul(HELD_PER_FREE) {
            return Err(OVER_SHARE.of(self.what));
        }
        Ok(())
    }
}

/// Whether `user` may take another entry of a table. `holders` has the holder of each entry that is in use.
pub fn has_share_left<T: PartialEq>(
    capacity: usize,
    holders: impl Iterator<Item = T>,
    user: &T,
) -> bool {
    let mut usage = ShareUsage {
        what: "entries",
        capacity: capacity as u64,
        total: 0,
        own: 0,
    };
    for holder in holders {
        usage.total += 1;
        usage.own += u64::from(holder == *user);
    }
    usage.plus(1).check().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;

    /// Lets users, one after the other, take all that they can.
    fn greedy_users(capacity: u64) -> Vec<u64> {
        let mut held = Vec::new();
        loop {
            let mut usage = ShareUsage {
                what: "things",
                capacity,
                total: held.iter().sum(),
                own: 0,
            };
            while usage.plus(1).check().is_ok() {
                usage = usage.plus(1);
            }
            if usage.own == 0 {
                return held;
            }
            held.push(usage.own);
        }
    }

    #[test]
    fn the_room_is_the_most_that_passes_the_check() {
        for (own, total) in [(0, 0), (10, 10), (10, 500), (600, 650)] {
            let usage = ShareUsage {
                what: "bytes",
                capacity: 1000,
                total,
                own,
            };
            assert!(usage.plus(usage.room()).check().is_ok());
            assert!(usage.plus(usage.room() + 1).check().is_err());
        }
    }

    #[test]
    fn each_user_leaves_some_for_the_next_and_all_leave_the_reserve() {
        assert_eq!(greedy_users(256), [168, 42, 10, 3, 1]);
        assert_eq!(greedy_users(8), [5, 1, 1]);
        assert_eq!(greedy_users(4), [2, 1]);
    }
}
