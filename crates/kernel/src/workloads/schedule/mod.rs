//! The scheduler: keeps the replicas of services running.
//!
//! The configuration holds the desired state. The Raft leader turns it into a plan, and each node's `Reconciler`
//! follows the plan and reports back. The plan and the reports are in the replicated store, so any node can become the
//! leader and go on. The hard case is a node that is cut off: the leader cannot see whether its containers still run,
//! yet must not start a second copy that writes to the same volume. The planner and the state are in `rayos_planner`.
//!
//! - A *service* is like a Kubernetes Deployment, and a *replica* is one of its containers or virtual machines.
//! - A *template* is one version of a service: its image and options. Its *revision* is a hash of those.
//! - The *plan* assigns replicas to nodes. A *report* is a node's capacity and the status of its replicas.
//! - A node renews its *lease* with each report, and starts the cluster's replicas only while it holds the lease.
//! - A service's `Binding` says who places it. The leader places a *scheduled* service. A *bound* service belongs to
//!   one node and needs no quorum, like a static pod of Kubernetes.
//! - A *retained* service stands for one container of the Docker API, which keeps its ID and its files while it is
//!   stopped. Each start that a client requests is a numbered *run*.
//! - A *job* is a service that runs on a cron schedule. A *project* is a group of services, as in Docker Compose.
//! - A *program* is the content of an image, identified by its digest.
//! - A *machine* is a virtual machine: one of a user, or one in which Linux containers run.
//! - A *user with limits* may use only certain projects and a share of the cluster's resources.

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
