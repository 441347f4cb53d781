//! Failure prediction: the readings of the node, and the commands.

pub(crate) mod commands;
pub mod signals;
