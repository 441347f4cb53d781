//! The cluster's scheduler: keeps replicas of services running on some node.
//!
//! The configuration holds the desired state; the leader's `planner` turns it into a plan; each node's `agent` follows
//! the plan and reports. The replicated store holds the plan, the reports and requests to move replicas (`state`).

pub mod agent;
mod amend;
mod changes;
mod claims;
mod commands;
pub mod images;
pub mod lease;
pub mod logs;
mod machines;
pub mod migrator;
mod moves;
pub(crate) mod overview;
pub mod placement;
pub mod planner;
mod referral;
mod resource;
pub mod state;
mod subsystem;

pub(super) use changes::apply_text;
pub use moves::{drain_this_node, has_replicas_here, movable_count};
pub(super) use resource::{all_services, exposed_port, running_services, service_key};
pub use subsystem::{ENTRY, Scheduler};

limits! {
    /// The maximum number of scheduled services. Each can have its own placement group.
    SCHEDULED_SERVICES_MAX = 128;
    /// The maximum number of scheduled containers in the cluster, including those being replaced.
    REPLICAS_MAX = 512;
    /// The maximum number of replicas of a mesh service. Updates need 2 of the mesh's 32 instances.
    SERVED_REPLICAS_MAX = 30;
    /// The maximum size of a service's options in bytes. Every plan includes the options.
    SERVICE_OPTIONS_BYTES_MAX = 2048;
}
