//! Threads and real-time scheduling.

pub mod real_time;
mod selftest;
