//! Services and their replicas: which replica runs on which node.
//!
//! [`planner::next_plan`] computes the next plan from the desired state and the nodes' reports ([`state`]). A node
//! starts replicas only while it holds a [`lease`], and moves them with a [`migrator::Migrator`].
//!
//! # Example
//!
//! ```
//! use rayos_planner::planner::next_plan;
//! use rayos_planner::state::{ScheduleState, Service};
//!
//! let mut state = ScheduleState::default();
//! for node in [1, 2] {
//!     state.reports.entry(node).or_default().capacity.containers = 8;
//! }
//! let mut web = Service { replicas: 2, ..Service::default() };
//! web.template.needs.resources.containers = 1;
//! state.desired.services.insert("web".into(), web);
//!
//! let plan = next_plan(&state).unwrap();
//! assert!(plan.replicas_of("web").map(|replica| replica.node).eq([1, 2]));
//! ```
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

pub mod address;
mod colocation;
pub mod dependency;
mod homes;
pub mod lease;
pub mod memory;
pub mod migrator;
pub mod outage;
pub mod peers;
pub mod placement;
pub mod planner;
mod power_off;
pub mod progress;
pub mod rebalance;
pub mod retained;
pub mod run;
pub mod shared_path;
pub mod state;
#[cfg(test)]
mod tests;
pub mod update;
pub mod virtual_address;

limits! {
    /// The maximum number of scheduled services. Each can have its own placement group.
    SCHEDULED_SERVICES_MAX = 128;
    /// The maximum number of scheduled containers in the cluster, including those being replaced.
    REPLICAS_MAX = 512;
    /// The maximum number of replicas of a mesh service. Updates need 2 of the mesh's 32 instances.
    SERVED_REPLICAS_MAX = 30;
    /// The maximum number of TCP ports that scheduled services publish, and also that of UDP ports.
    PUBLISHED_PORTS_MAX = 1024;
    /// The maximum number of published ports with a load balancer on every node, as WebAssembly and IPv6 need.
    BALANCED_PORTS_MAX = 64;
    /// The maximum size of a service's encoded options in bytes. Every plan includes the options.
    SERVICE_OPTIONS_BYTES_MAX = 16 << 10;
}
