//! State that survives a reboot.

mod chronicle;
