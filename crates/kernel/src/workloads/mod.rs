//! Containers, virtual machines and other work of tenants.

pub mod containers;
mod demand;
pub(crate) mod limits;
pub mod load;
mod loading;
pub(crate) mod logs;
pub(crate) mod name;
pub(crate) mod real_time;
pub(crate) mod reclaim;
pub mod schedule;
pub(crate) mod snapshots;
pub(crate) mod stdout;
pub(crate) mod support_files;
pub mod vm;
