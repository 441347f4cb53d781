//! Consensus and the replicated services.

mod bft;
mod faults;
mod joining;
mod pause;
mod raft;
mod shards;
mod store;
