//! Transactional clients, and checkers for the histories they observe.
//!
//! They know only the Redis protocol, and run against simulated and real nodes.

pub mod cycles;
mod workload;

pub use workload::Reply;
pub use workload::{Connection, Workload};
