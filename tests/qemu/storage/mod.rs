//! Files, volumes and logs.

mod backup;
mod encryption;
pub mod files;
mod power_cut;
mod replicas;
mod stick;
