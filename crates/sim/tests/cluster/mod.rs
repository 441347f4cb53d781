//! Consensus and the replicated services.

mod faults;
mod joining;
mod limits;
mod pause;
pub mod s3;
mod shards;
mod store;
mod system;
