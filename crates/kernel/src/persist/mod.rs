//! Keeps settings, the kernel log and the audit trail on disk across boots.

pub(crate) mod limits;
pub mod log;
pub(crate) mod settings;
