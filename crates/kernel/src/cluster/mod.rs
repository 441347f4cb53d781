//! What nodes do together.

mod commands;
mod echo;
mod guest;
pub mod kv;
mod messenger;
pub mod notary;
pub mod objects;
pub mod overlays;
pub mod traces;

pub use messenger::{Cluster, ENTRY};
