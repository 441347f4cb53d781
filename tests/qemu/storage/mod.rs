//! Files, volumes and logs.

mod compatibility;
mod encryption;
pub mod files;
mod power_cut;
mod replicas;
mod stick;
