//! Containers, virtual machines and other work of tenants.
//!
//! A workload is code that the node runs for a user. Workloads compete for memory, cores and devices, and the node
//! trusts none of them. The cluster scheduler decides where they run; the other modules run them on this node.
//!
//! `docs/design/glossary.md` defines the terms that these modules share.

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
