//! Keeps settings, the kernel log and the audit trail on disk across boots.

pub mod log;
pub mod settings;
