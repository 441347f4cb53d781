//! Consensus and the replicated services.

mod client;
mod crowd;
mod discovery;
mod diststore;
mod notary;
mod shards;
mod store;
