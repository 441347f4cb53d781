//! Threads and real-time scheduling.

mod pause;
pub mod real_time;
pub mod selftest;
mod throttle;
