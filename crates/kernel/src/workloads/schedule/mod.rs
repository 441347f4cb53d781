//! The scheduler: keeps the replicas of services running.
//!
//! The configuration holds the desired state. The Raft leader turns it into a plan, and each node's `Reconciler`
//! follows the plan and reports back. The plan and the reports are in the replicated store, so any node can become the
//! leader and go on. The hard case is a node that is cut off: the leader cannot see whether its containers still run,
//! yet must not start a second copy that writes to the same volume. The planner and the state are in `rayos_planner`.

mod bound;
pub(crate) mod changes;
mod claims;
pub(crate) mod commands;
mod confinement;
pub(crate) mod cron;
pub(crate) mod events;
pub mod gauge;
pub(crate) mod inventory;
mod outage;
pub(crate) mod overview;
pub(crate) mod power;
mod reconciler;
mod referral;
pub(crate) mod resource;
pub(crate) mod rollout;
mod runs;
mod subsystem;
pub(crate) mod usage;
mod view;

use crate::cluster::Cluster;
use crate::cluster::kv::Database;
use crate::cluster::objects::ObjectStore;
pub(crate) use crate::cluster::streams::local_node as node;
use crate::net::Network;
use crate::storage::Storage;
use crate::subsystem::uses;
use crate::workloads::containers::Containers;
use crate::workloads::networking::Networking;
use crate::workloads::real_time::RealTime;
use crate::workloads::vm::Guests;
pub(crate) use cron::report_jobs;
pub use subsystem::{ENTRY, Scheduler};
pub(crate) use subsystem::{IDLE_ROUND, ROUND, RoundCursor, record_of_service};

uses!(Scheduler: Storage, Network, Cluster, Containers, Guests, RealTime, Database, ObjectStore, Networking);
