//! Files, volumes and logs.

pub mod files;
mod power_cut;
mod replicas;
