//! State that survives a reboot.

mod persistent_log;
