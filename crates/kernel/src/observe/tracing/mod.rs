//! What traces show: requests with all that was done for them, on every node.

mod commands;
mod render;
mod tree;

pub use commands::ROWS;
