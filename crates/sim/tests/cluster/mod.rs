//! Consensus and the replicated services.

mod bft;
mod joining;
mod limits;
mod pause;
mod raft;
mod shards;
mod store;
