//! Files, volumes and logs.

mod encryption;
mod files;
pub mod log;
mod power_cut;
mod replicas;
mod schedulers;
mod waits;
