//! Tests of the resolver against simulated servers.

mod hostile;
mod lookups;
mod messages;
