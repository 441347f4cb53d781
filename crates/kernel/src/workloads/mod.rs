//! Containers, virtual machines and other work of tenants.

pub mod compiler;
pub mod containers;
pub mod limits;
pub mod load;
pub mod name;
pub mod real_time;
pub mod reclaim;
pub mod schedule;
pub mod vm;
