//! Consensus and the replicated services.

mod bft;
mod joining;
mod pause;
mod raft;
mod shards;
mod store;
mod system;
