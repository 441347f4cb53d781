//! Consensus and the replicated services.

mod crowd;
mod discovery;
mod diststore;
mod notary;
mod shards;
mod store;
