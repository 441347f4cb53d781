//! Transactional clients, and checkers for the histories they observe.
//!
//! The clients use only the Redis protocol, so they run against both simulated and real nodes.

pub mod cycles;
mod digests;
mod workload;

pub use digests::state_digests;
pub use workload::Reply;
pub use workload::{Connection, Workload};
