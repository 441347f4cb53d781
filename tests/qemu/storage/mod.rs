//! Files, volumes and logs.

mod backup;
mod compatibility;
pub mod files;
mod power_cut;
mod replicas;
mod stick;
