//! Consensus and the replicated services.

mod bft;
mod faults;
mod joining;
mod limits;
mod pause;
mod raft;
pub mod s3;
mod shards;
mod store;
mod system;
