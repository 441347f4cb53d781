//! The thread scheduler and its real-time classes.
//!
//! `policy` and `rayos_realtime` make the scheduling decisions without touching hardware. `threads` and `real_time`
//! carry them out.

pub mod policy;
#[cfg(target_os = "none")]
pub mod real_time;
#[cfg(target_os = "none")]
mod thread_metric;
pub mod throttle;
pub mod view;

#[cfg(target_os = "none")]
pub mod core_test;
#[cfg(target_os = "none")]
pub mod guests;
#[cfg(target_os = "none")]
mod hierarchy;
#[cfg(target_os = "none")]
mod isolation;
#[cfg(target_os = "none")]
pub mod jobs;
#[cfg(target_os = "none")]
pub mod pollers;
#[cfg(target_os = "none")]
pub mod sampling;
#[cfg(target_os = "none")]
pub mod selftest;
#[cfg(target_os = "none")]
mod semaphore;
#[cfg(target_os = "none")]
mod table;
#[cfg(target_os = "none")]
mod threads;
#[cfg(target_os = "none")]
pub use table::{SpawnError, SpawnOptions, become_idle_thread, spawn};
#[cfg(target_os = "none")]
pub use table::{ThreadId, ThreadLocation, current, current_name, locate, view};
#[cfg(target_os = "none")]
pub use threads::*;
