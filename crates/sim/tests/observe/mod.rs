//! Monitoring and threat detection.

mod capacity;
mod measurements;
mod status;
mod syslog;
mod threats;
