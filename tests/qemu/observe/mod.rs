//! Monitoring and threat detection.

mod threats;
