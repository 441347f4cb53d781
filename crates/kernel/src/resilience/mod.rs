//! What keeps a machine's work over failures and restarts.

pub mod chronicle;
pub mod settings;
pub mod update;
