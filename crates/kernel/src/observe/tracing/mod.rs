//! Displays distributed traces: requests and their spans on all nodes.

mod commands;

pub(super) use commands::{COMMANDS, TraceConfig, apply_sampling};
