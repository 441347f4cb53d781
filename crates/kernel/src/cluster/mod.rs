//! Cluster transport, consensus and replicated services.

mod commands;
mod echo;
mod join_client;
pub mod kv;
mod links;
pub mod notary;
pub(crate) mod objects;
pub mod overlays;
mod subsystem;
pub mod traces;

pub use subsystem::{Cluster, ENTRY};
