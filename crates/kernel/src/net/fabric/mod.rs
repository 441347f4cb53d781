//! The commands and resources of virtual networks and of the data path.

mod bench;
pub(super) mod commands;
mod containers;
mod reconcile;
mod resources;
mod shaping;
mod subsystem;

pub use containers::NetworkAttachment;
pub(super) use reconcile::NETWORKS;
pub(super) use shaping::NETIO;
