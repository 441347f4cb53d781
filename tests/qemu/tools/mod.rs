//! xtask, the documentation, and the strength of the simulation.

mod docs;
mod guide;
mod planted;
mod tree_copy;
mod xtask_commands;
