//! Models of a node's normal behaviour, in integer arithmetic.
//!
//! [`predict`] forecasts resources, [`health`] warns of failures, and [`threat`] detects attacks. They get samples and
//! the time as arguments, and act on nothing.
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

pub mod health;
pub mod predict;
pub mod threat;

use rayos_base::time::Duration;

/// The sampling interval of [`predict`] and [`health`].
pub const SAMPLE_PERIOD: Duration = Duration::from_secs(5);

/// Appends `item` to `list`, dropping the oldest item if the list already holds `capacity` items.
fn push_bounded<T>(list: &mut alloc::collections::VecDeque<T>, capacity: usize, item: T) {
    if list.len() == capacity {
        list.pop_front();
    }
    list.push_back(item);
}
