//! Consensus and the replicated services.

mod bft;
mod joining;
mod raft;
mod shards;
mod store;
