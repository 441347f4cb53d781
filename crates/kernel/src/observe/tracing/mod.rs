//! Displays distributed traces: requests and their spans on all nodes.

mod commands;

pub use commands::COMMANDS;
