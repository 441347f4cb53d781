//! Displays distributed traces: requests and their spans on all nodes.

mod commands;
mod render;
mod tree;

pub use commands::ROWS;
