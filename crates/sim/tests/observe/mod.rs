//! Monitoring and threat detection.

mod capacity;
mod measurements;
mod syslog;
mod threats;
