//! Cluster transport, consensus and replicated services.

mod commands;
mod echo;
pub mod fetch;
mod fetch_streams;
mod join_client;
pub mod kv;
mod links;
pub mod notary;
pub(crate) mod objects;
pub mod overlays;
pub(crate) mod rescue;
mod standby;
pub(crate) mod streams;
mod subsystem;
pub mod timeline;
pub mod traces;

pub use subsystem::Cluster;

use crate::net::Network;
use crate::storage::Storage;
use crate::subsystem::{KernelContext, SubsystemEntry, uses};
use alloc::boxed::Box;
use rayos_transport::bulk;

uses!(Cluster: Network);

pub const ENTRY: SubsystemEntry = SubsystemEntry {
    commands: &[commands::COMMANDS],
    controllers: &[subsystem::CONTROLLER],
    limits: &[rayos_transport::LIMITS, traces::LIMITS, bulk::LIMITS],
    ..SubsystemEntry::with_constructor(|cx| Box::new(Cluster::new(cx)))
};

/// Whether this node keeps its number and its cluster key on its disk: it is installed, and has no `node=`.
pub(crate) fn is_enrollable(storage: &Storage, cx: &KernelContext) -> bool {
    let logs = storage.system_disk.logs();
    logs.is_some_and(|it| it.is_installed) && cx.boot_view().config.cluster.node.is_none()
}
