//! Persistent settings and logs, and kernel updates.

pub mod log;
pub mod settings;
