//! Consensus and the replicated services.

mod administration;
mod client;
mod discovery;
mod diststore;
mod large_store;
mod many_clients;
mod notary;
mod shards;
mod store;
mod upgrade;
