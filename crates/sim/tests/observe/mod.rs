//! Monitoring and threat detection.

mod capacity;
mod health;
mod measurements;
mod status;
mod syslog;
mod threats;
