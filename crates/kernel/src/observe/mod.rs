//! Observability: metrics, logs, traces, profiles and alerts.

pub(crate) mod archive;
pub(crate) mod commands;
pub(crate) mod exporter;
pub(crate) mod history;
pub(crate) mod metrics;
pub(crate) mod monitor;
pub mod optimize;
mod panel;
mod problems;
pub(crate) mod profile;
pub(crate) mod protobuf;
pub(crate) mod rejections;
mod subsystem;
mod tracing;

use crate::backup::Backups;
use crate::clients::NetClients;
use crate::cluster::Cluster;
use crate::cluster::kv::Database;
use crate::cluster::notary::Notary;
use crate::cluster::objects::ObjectStore;
use crate::net::Network;
use crate::observe::exporter::Exporter;
use crate::security::Security;
use crate::storage::Storage;
use crate::storage::chunks::Chunks;
use crate::subsystem::uses;
pub use subsystem::ENTRY;

use panel::PanelWriter;
use rayos_drivers::input_queue::InputQueue;
use rejections::RejectionTracker;

uses!(Observer: Security, Storage, Chunks, Network, NetClients, Cluster, Database, Notary, ObjectStore, Backups, Exporter);

#[derive(Default)]
pub struct Observer {
    /// Events from pointing devices and touch screens.
    pub pointers: InputQueue,
    /// Which tables were full, and since when.
    pub rejections: RejectionTracker,
    panel: PanelWriter,
}
