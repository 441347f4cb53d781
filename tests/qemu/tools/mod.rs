//! xtask and the documentation.

mod docs;
mod guide;
mod xtask_commands;
