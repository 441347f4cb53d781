//! Transactional clients, and checkers for the histories they observe.
//!
//! They know only the Redis protocol, and run against simulated and real nodes.

pub mod cycles;
mod reply;
mod workload;

pub use reply::Reply;
pub use workload::{Connection, Workload};
