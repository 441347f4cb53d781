//! Containers, virtual machines and other work of tenants.
//!
//! A workload is code that the node runs for a user. Workloads compete for memory, cores and devices, and the node
//! trusts none of them. The cluster scheduler decides where they run; the other modules run them on this node.
//!
//! Terms:
//! - A *tenant* is the identity that holds a workload's capabilities and device quotas. Tenant 0 is the kernel.
//! - A *program* is what an image names: a WebAssembly module or component, or the description of a Linux image.
//! - A *machine* or *guest* is a virtual machine (VM). A *sandbox* is a VM in which Linux containers run.
//! - The *control loop* steps the kernel's subsystems, and one iteration is a *tick*. A step must not block.
//! - A *task* is a future that the control loop polls. A *job* is a closure that runs outside of the control loop.

pub mod containers;
mod demand;
pub(crate) mod limits;
pub mod load;
mod loading;
pub(crate) mod logs;
pub mod networking;
pub mod nodes;
pub mod operations;
pub(crate) mod real_time;
pub(crate) mod reclaim;
pub mod remote;
pub mod schedule;
pub(crate) mod snapshots;
pub(crate) mod stdout;
pub(crate) mod support_files;
pub mod vm;
pub mod volumes;

pub(crate) use rayos_service_spec::name;
