//! Tests the planner, the leases and migrations on a modelled log.

mod colocation;
mod memory;
mod migration;
mod model;
mod outage;
mod pauses;
mod retained;
mod runs;
mod shared_path;
