//! Keeps settings, the kernel log and the audit trail on disk across boots.

pub mod limits;
pub mod log;
pub mod settings;
