//! The scheduler: keeps the replicas of services running.
//!
//! The configuration holds the desired state; the leader's `planner` turns it into a plan; each node's `reconciler`
//! follows the plan and reports. The replicated store holds the plan, the reports and requests to move replicas
//! (`state`). A node plans its `bound` services by itself, for the same reconciler. The planner and the state are in
//! `rayos_workloads`.

mod address;
mod amend;
mod apply;
mod bound;
mod changes;
mod claims;
mod commands;
pub(crate) mod compose_ports;
mod compose_source;
mod confinement;
mod cron;
pub mod directory;
pub(crate) mod events;
pub mod gauge;
pub mod images;
pub(crate) mod inventory;
mod leftovers;
pub(crate) mod lifecycle;
mod logs;
mod machines;
pub(crate) mod maintenance;
mod moves;
pub(crate) mod networks;
pub(crate) mod overview;
mod ports;
mod projects;
mod reconciler;
mod referral;
pub mod remote;
mod removal;
mod resource;
mod runs;
mod subsystem;
mod udp_ports;
pub(crate) mod usage;
mod view;
pub(crate) mod volumes;

use crate::cluster::Cluster;
use crate::cluster::kv::Database;
use crate::cluster::notary::Notary;
use crate::cluster::objects::ObjectStore;
use crate::net::Network;
use crate::security::Security;
use crate::storage::Storage;
use crate::subsystem::uses;
use crate::workloads::containers::Containers;
use crate::workloads::vm::Guests;
pub(crate) use cron::report_jobs;
pub use moves::{drain_this_node, has_replicas_here, movable_replicas};
pub use subsystem::{ENTRY, Scheduler};

uses!(Scheduler: Security, Storage, Network, Cluster, Containers, Guests, Database, Notary, ObjectStore);
