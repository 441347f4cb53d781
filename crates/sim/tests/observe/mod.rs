//! Monitoring and threat detection.

mod alerts;
mod capacity;
mod health;
mod history;
mod measurements;
mod status;
mod syslog;
mod threats;
mod tracing;
