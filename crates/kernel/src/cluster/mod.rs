//! What nodes do together.

pub mod bft;
pub mod bulk;
mod commands;
pub mod database;
pub mod diststore;
mod echo;
mod guest;
mod messenger;
pub mod notary;
pub mod overlays;
pub mod raft;
pub mod store;
pub mod traces;
pub mod transport;

pub use messenger::{Cluster, ENTRY};
